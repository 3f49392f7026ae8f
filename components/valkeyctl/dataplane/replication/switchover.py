"""The switchover of a replication group, for `pulumi up` and the agents in all failover modes (ADR 14).

A replica replies READONLY even while it is paused, and a demotion replies UNBLOCKED to blocked clients. So the old
primary keeps its role, with writes suspended, until its clients have somewhere else to go:

1. Pause writes until the target has all of them. The pause expires, so an interruption here changes nothing.
2. Fence the old primary: start `FAILOVER TO` and disconnect the replicas, in one transaction. The server refuses
   replicas during a `FAILOVER`, so this one never completes. Its pause has no timeout, and ignores `CLIENT UNPAUSE`.
3. Promote the target, attach the other replicas to it, and move the primary Service.
4. Close the old primary's clients. One that returns through an outdated route waits, and is closed again.
5. Demote the old primary.

Once the target may have been promoted, only a demotion ends the fence. `INFO` shows it (`ServerInfo.is_fenced`), so
after an interruption the server's agent or the next reconcile demotes the server.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import cast

from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.errors import ConnectFailedError, ReplyError, UnreachableError, ValkeyctlError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.clients import (
    MAX_FENCE_S,
    NO_ROUTING,
    Routing,
    Server,
    close_clients,
    demote,
    transaction,
)
from valkeyctl.dataplane.replication.model import GET_MIN_REPLICAS, NO_PRIMARY
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import CLOCK, Clock, Poll

CATCH_UP_S = 4.0
"""Seconds for the target to catch up. After that, the primary keeps its role."""
PAUSE_MS = 1000
"""The duration of the pause in step 1, which is renewed at every poll."""
FENCE_S = MAX_FENCE_S - 1.0
"""Seconds for steps 3 and 4, so that they end before the fence counts as abandoned."""
ROUTE_S = 2.0
"""Seconds to wait for the primary Service to move."""
ATTACH_S = 1.0
"""Seconds to wait for the replicas that `min-replicas-to-write` requires."""
PROXY_SYNC_S = 1.2
"""Seconds within which kube-proxy applies a change of a Service. Its default `minSyncPeriod` is 1 s."""
ROUNDS_S = (0.02, 0.4, PROXY_SYNC_S, 2.0, 3.0)
"""Seconds from the change of the route to each closing of the clients. A repetition that finds none is the last."""
POLL_S, WATCH_S = 0.005, 0.025
"""Seconds between queries while clients wait, and between the rounds."""
_INFO: Command = ("INFO", "replication")


@dataclass
class SwitchoverDriver:
    """One switchover from `primary` to `target`.

    Attributes:
        address: The target's address as the primary lists it in `INFO replication`.
        servers: The connections to both, and to the other replicas that are to follow the target.
        may_have_promoted: Whether the target may have become the primary, even if `run` has raised.
    """

    primary: Member
    target: Member
    address: Address
    servers: Mapping[Member, Server]
    routing: Routing = NO_ROUTING
    clock: Clock = CLOCK
    may_have_promoted: bool = field(default=False, init=False)
    _owns_fence: bool = field(default=True, init=False)
    _stream: str = field(default="", init=False)
    _ends_at: float = field(default=0.0, init=False)

    def run(self, catch_up_s: float = CATCH_UP_S) -> None:
        """Switch over, and return when the old primary is a replica. Does nothing if it is one, or is becoming one.

        `catch_up_s` can shorten the seconds for the target to catch up.

        Raises ValkeyctlError. The old primary then accepts writes again, or else it is fenced or demoted.
        """
        old = self.servers[self.primary]
        if not (first := self._info(self.primary)).is_primary or first.failing_over:
            return
        self._stream = first.fields["master_replid"]
        min_replicas = int(cast("list[bytes]", old.call(GET_MIN_REPLICAS)[0])[1])
        restore: Command = ("CONFIG", "SET", "min-replicas-to-write", min_replicas)
        offset = self._catch_up(first, min(catch_up_s, CATCH_UP_S))
        upstream = NO_PRIMARY
        try:
            self._fence(offset)
            self.may_have_promoted = True
            self._promote()
            upstream = self.address
            with suppress(UnreachableError):  # A Sentinel may close the connection. The demotion closes the clients.
                self._move_clients(offset, min_replicas)
        finally:
            try:
                self._end_fence(upstream, restore)
            except ConnectFailedError:  # A Sentinel may have closed the connection since the last command.
                self._end_fence(upstream, restore)

    def _end_fence(self, upstream: Address, restore: Command) -> None:
        """Demote the old primary, or let it resume, and send it `restore`. Idempotent. Raises ValkeyctlError."""
        old = self.servers[self.primary]
        # If the server is not fenced, its agent may have demoted and promoted it, or its `FAILOVER` has completed.
        if not (self._owns_fence and self._info(self.primary).is_fenced):
            old.call(restore)
        elif self.may_have_promoted:
            demote(old, upstream if self._can_follow_target() else NO_PRIMARY, restore, ("CLIENT", "UNPAUSE"))
        else:
            transaction(old, ("FAILOVER", "ABORT"), restore)

    def _catch_up(self, first: ServerInfo, timeout_s: float) -> int:
        """Pause writes until the target has all of them, and return its offset. Raises ValkeyctlError."""
        is_close = False
        for _ in Poll("the target to catch up", timeout_s, POLL_S, clock=self.clock):
            # Writes continue until the target has reached the offset in `first`, so a stalled target delays no client.
            is_close = is_close or self._target_has(first)
            if is_close:
                reply = self.servers[self.primary].call(("CLIENT", "PAUSE", PAUSE_MS, "WRITE"), _INFO)[1]
                if self._target_has(paused := ServerInfo(parse_info(reply))):
                    return paused.offset
        raise ReplyError(f"{self.primary} remains the primary", cause=f"{self.target} did not catch up in time")

    def _target_has(self, primary: ServerInfo) -> bool:
        target = self._info(self.target)
        return target.is_replica and target.fields["master_replid"] == self._stream and target.offset >= primary.offset

    def _fence(self, offset: int) -> None:
        """Fence the old primary, and check that its offset is still `offset`. Raises ValkeyctlError."""
        self._ends_at = self.clock.now() + FENCE_S
        replies = transaction(
            self.servers[self.primary],
            ("FAILOVER", "TO", self.address.host, self.address.port),
            ("CLIENT", "KILL", "TYPE", "replica"),
            # Without replicas, the server would reply NOREPLICAS before it pauses a write.
            ("CONFIG", "SET", "min-replicas-to-write", 0),
            _INFO,
        )
        fenced = ServerInfo(parse_info(replies[-1]))
        self._owns_fence = replies[0] == b"OK"
        if not self._owns_fence:
            raise ReplyError(f"{self.primary} rejected FAILOVER TO {self.target}", cause=str(replies[0]))
        # A server with I/O threads may disconnect the target only after the transaction, or even after the `FAILOVER`.
        if not (fenced.is_fenced or self._info(self.primary).is_fenced):
            self.may_have_promoted = True
            raise ReplyError(f"{self.primary} is switching over by itself", cause="its replicas stayed connected")
        # The pause may have expired. It also does not stop the primary's periodic PING to its replicas.
        if (fenced.offset != offset and not self._target_has(fenced)) or not self._remaining_s:
            raise ReplyError(f"{self.primary} remains the primary", cause="the switchover was too slow")

    def _promote(self) -> None:
        """Promote the target. Raises ValkeyctlError."""
        self.servers[self.target].call(("REPLICAOF", "NO", "ONE"))

    def _can_follow_target(self) -> bool:
        """Return whether the old primary should follow the promoted target. Without Sentinels, it does even if lost.

        Its upstream then keeps the agents from promoting it while the target may still accept writes.
        """
        return True

    def _await_discovery(self) -> None:
        """Wait for the ways other than the Service by which clients find the primary. Never raises."""

    def _is_still_discoverable(self) -> bool:
        """Return whether such a way still leads some clients to the old primary. Never raises."""
        return False

    def _move_clients(self, offset: int, min_replicas: int) -> None:
        """Route clients to the target, and close the connections that still lead to the old primary."""
        others = [server for member, server in self.servers.items() if member not in (self.primary, self.target)]
        for server in others:
            with suppress(ValkeyctlError):
                server.call(("REPLICAOF", self.address.host, self.address.port))
        if 0 < min_replicas <= len(others):
            attaching = Poll("the replicas", ATTACH_S, POLL_S, clock=self.clock)
            attaching.until(lambda: not self._needs_replica(offset, min_replicas))
        self.routing.route_to(self.target, min(ROUTE_S, self._remaining_s))
        routed_at = self.clock.now()
        rounds = ROUNDS_S
        self._await_discovery()
        for _ in Poll("the clients to move", self._remaining_s, WATCH_S, clock=self.clock):
            if (elapsed_s := self.clock.now() - routed_at) < ROUNDS_S[0]:
                continue
            if not rounds or self._needs_replica(offset, min_replicas):
                return
            if elapsed_s >= rounds[0]:
                rounds = tuple(after_s for after_s in rounds if after_s > elapsed_s)
                is_last = elapsed_s >= PROXY_SYNC_S and not self._is_still_discoverable()
                if not close_clients(self.servers[self.primary]) and is_last:
                    return

    def _needs_replica(self, offset: int, min_replicas: int) -> bool:
        """Return whether the target rejects writes without the old primary, or its backlog may soon lack `offset`."""
        try:
            target = self._info(self.target)
        except UnreachableError:
            return True
        too_few = int(target.fields.get("min_slaves_good_slaves", min_replicas)) < min_replicas
        return too_few or target.offset - offset > int(target.fields["repl_backlog_size"]) // 4

    @property
    def _remaining_s(self) -> float:
        return max(0.0, self._ends_at - self.clock.now())

    def _info(self, member: Member) -> ServerInfo:
        return ServerInfo(parse_info(self.servers[member].call(_INFO)[0]))
