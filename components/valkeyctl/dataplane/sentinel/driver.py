"""The switchover of a replication group whose Sentinels promote the target (ADR 16).

`SENTINEL FAILOVER` alone would leave the old primary writable for about 8 s. With `COORDINATED`, it would demote that
server first, which then replies READONLY and UNBLOCKED. So it is only the promotion step of `SwitchoverDriver`.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import cast

from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import ReplyError, ReplyTimeoutError, ValkeyctlError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.clients import Server
from valkeyctl.dataplane.replication.switchover import CATCH_UP_S, POLL_S, SwitchoverDriver
from valkeyctl.dataplane.settings import parse_config_get
from valkeyctl.dataplane.wait import Poll

START_AT_INFO_AGE_MS = range(550, 650)
"""The age of the leader's last `INFO` from the target at which a switchover starts.

The leader promotes within 300 ms, and notices that at its next `INFO`, which it sends once a second. Clients wait
for both, so that `INFO` should come just after the promotion.
"""
_START_TIMEOUT_S = 2.4
"""Seconds to wait for that age, while writes continue. It comes twice in this time, because a slow poll can miss it."""
_SENTINEL_POLL_S = 0.02
_SELECTING = ("wait_start", "select_slave", "send_slaveof_noone")
"""The values of `failover-state` before the leader has sent the promotion."""


@dataclass(kw_only=True)
class SentinelSwitchoverDriver(SwitchoverDriver):
    """A switchover in which the Sentinel `leader`, one of `sentinels`, fails over the monitored `name`.

    The replica priorities must already make the leader select the target. `pool` has the connections to `servers`.
    """

    name: str
    leader: Member
    sentinels: Mapping[Member, Server]
    pool: ConnectionPool
    is_urgent: bool = False

    def run(self, catch_up_s: float = CATCH_UP_S) -> None:
        """Switch over as `SwitchoverDriver.run` does. Unless `is_urgent`, await the moment of the shortest gap."""
        if not self.is_urgent:
            Poll("the Sentinel's next INFO", _START_TIMEOUT_S, _SENTINEL_POLL_S).until(self._is_info_due_soon)
        super().run(catch_up_s)

    def _is_info_due_soon(self) -> bool:
        (listed,) = self.sentinels[self.leader].call(("SENTINEL", "REPLICAS", self.name))
        replicas = map(parse_config_get, cast("list[object]", listed))
        return any(self._is_target(entry) and int(entry["info-refresh"]) in START_AT_INFO_AGE_MS for entry in replicas)

    def _is_target(self, entry: Mapping[str, str]) -> bool:
        return self.address.is_same(Address(entry["ip"], int(entry["port"])))

    def _promote(self) -> None:
        try:
            self.sentinels[self.leader].call(("SENTINEL", "FAILOVER", self.name))
        except ReplyError as error:
            self.may_have_promoted = "INPROG" in error.problem
            if not self.may_have_promoted:
                raise
        with suppress(ValkeyctlError):
            Poll("the selection", self._remaining_s, POLL_S).until(
                lambda: self._monitored(self.leader).get("failover-state") not in _SELECTING
            )
        # The leader closes the replicas' connections, which a port-forward reports only a second later.
        self.pool.disconnect(self.servers.keys() - {self.primary})
        if not Poll("the promotion", self._remaining_s, POLL_S).until(self._can_follow_target):
            raise ReplyTimeoutError(f"{self.leader} did not promote {self.target} in time")

    def _can_follow_target(self) -> bool:
        """Return whether the target is a primary that continues the old one's stream, and so has not restarted."""
        with suppress(ValkeyctlError):  # The Sentinel closes the connections of the server that it promotes.
            target = self._info(self.target)
            return target.is_primary and target.fields["master_replid2"] == self._stream
        return False

    def _await_discovery(self) -> None:
        """Wait until the other Sentinels list the target as the primary.

        The leader gives the target's address to clients before they do. Only its `SENTINEL MASTERS` takes longer, until
        it has seen all replicas follow.
        """
        for member in [member for member in self.sentinels if member != self.leader] or [self.leader]:
            Poll("the Sentinels", self._remaining_s, _SENTINEL_POLL_S).until(partial(self._lists_target, member))

    def _is_still_discoverable(self) -> bool:
        return not self._lists_target(self.leader)

    def _lists_target(self, sentinel: Member) -> bool:
        """Return whether a Sentinel's `SENTINEL MASTERS` has the target, or else the Sentinel does not respond."""
        try:
            return self._is_target(self._monitored(sentinel))
        except ValkeyctlError:
            return True

    def _monitored(self, sentinel: Member) -> Mapping[str, str]:
        return parse_config_get(self.sentinels[sentinel].call(("SENTINEL", "MASTER", self.name))[0])
