"""The switchover of a replication group whose Sentinels promote the target (ADR 0016).

`SENTINEL FAILOVER` alone would leave the old primary writable for about 8 s. With `COORDINATED`, it would demote that
server first, which then replies READONLY and UNBLOCKED. So it is only the promotion step of `SwitchoverDriver`.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.dataplane.errors import ReplyError, ReplyTimeoutError, UnreachableError, ValkeyctlError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.clients import Server
from valkeyctl.dataplane.replication.switchover import POLL_S, SwitchoverDriver
from valkeyctl.dataplane.sentinel.parse import pairs
from valkeyctl.dataplane.wait import Poll

_DISCOVERY_POLL_S = 0.02


@dataclass(kw_only=True)
class SentinelSwitchoverDriver(SwitchoverDriver):
    """A switchover in which the Sentinel `leader`, one of `sentinels`, fails over the monitored `name`.

    The replica priorities must already make the leader select the target.
    """

    name: str
    leader: Member
    sentinels: Mapping[Member, Server]

    def _promote(self) -> None:
        try:
            self.sentinels[self.leader].call(("SENTINEL", "FAILOVER", self.name))
        except ReplyError as error:
            self.may_have_promoted = "INPROG" in error.problem
            if not self.may_have_promoted:
                raise
        for _ in Poll("the promotion", self._remaining_s, POLL_S):
            with suppress(UnreachableError):  # The Sentinel closes the connections of the server that it promotes.
                if self._info(self.target).is_primary:
                    return
        raise ReplyTimeoutError(f"{self.leader} did not promote {self.target} in time")

    def _await_discovery(self) -> None:
        """Wait until the other Sentinels list the target as the primary.

        The leader gives the target's address to clients before they do. Only its `SENTINEL MASTERS` takes longer, until
        it has seen all replicas follow.
        """
        pending = [sentinel for member, sentinel in self.sentinels.items() if member != self.leader]
        for sentinel in pending or [self.sentinels[self.leader]]:
            with suppress(ValkeyctlError):
                for _ in Poll("the Sentinels", self._remaining_s, _DISCOVERY_POLL_S):
                    listed = pairs(sentinel.call(("SENTINEL", "MASTER", self.name))[0])
                    if self.address.is_same(Address(listed["ip"], int(listed["port"]))):
                        break
