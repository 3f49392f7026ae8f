"""The preStop hook of a replication group: switchover by `FAILOVER` or through the Sentinels."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from valkeyctl.agent.client import ErrorReply, Link, MalformedReply
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.monitor import ServerState, Watch
from valkeyctl.agent.replication.desired_state import DesiredStateCache
from valkeyctl.agent.replication.member_status import of_dataset
from valkeyctl.dataplane.cluster.parse import SAY_HOW_FAR
from valkeyctl.dataplane.errors import Interrupted, ValkeyctlError
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.replication.model import ListedReplica

if TYPE_CHECKING:
    from valkeyctl.agent.replication.heal import Watchers

# ----------------------------------------------------------------------------------------------------------------------
# Handing the primary's role over before its server stops, for all versions: the server does it by `FAILOVER TO`.
#
# The server container's preStop hook asks through a `Door`, and goes on when it is answered, whatever became of it.

WITHIN_S = 10.0
"""Then the server stops as it is."""
TRY_MS = 4000
"""How long a replica has to catch up, while the server takes no writes; then it goes on as the primary."""
LOOK_S = 0.02
HURRY_S = 1.0


def in_sync(
    state: ServerState, member_at: Callable[[str], Member | None], *, silent_s: float = math.inf
) -> dict[Member, ListedReplica]:
    """The replicas that the own server, a primary, lists as online, the one that has most first; without those that
    haven't said for `silent_s` how far they are.
    """
    live = of_dataset(state)
    if live is None or not live.is_primary:
        return {}
    listed = live.view(Endpoint(Member(0, 0), "", "", "")).replicas
    heard = (one for one in listed if one.online and (one.lag_s or 0) < silent_s)
    online = sorted(heard, key=lambda one: one.offset, reverse=True)
    named = ((member_at(one.at.host), one) for one in online)
    return {member: one for member, one in named if member is not None}


class ReplicationSwitchover:
    """Has the own server give its role to one of its replicas."""

    def __init__(
        self,
        watch: Watch,
        own_server: Callable[[], Link],
        server_of: Callable[[Member], Link],
        member_at: Callable[[str], Member | None],
        log: Log,
    ) -> None:
        """`own_server` and `server_of` give signed-in connections, or raise OSError."""
        self._watch = watch
        self._own_server = own_server
        self._server_of = server_of
        self._member_at = member_at
        self._log = log

    def to_best(self, deadline: float) -> str:
        """Hand over to the best replica in sync, one after the other until one has it; what became of it. `deadline` is
        of the monotonic clock. Never raises.
        """
        tried: set[Member] = set()
        while (state := self._watch.look_again(1.0)).serving:
            if state.is_replica:
                return "the server is a replica" if not tried else "handed over: the server is a replica now"
            best = next((one for one in in_sync(state, self._member_at).items() if one[0] not in tried), None)
            if time.monotonic() > deadline or best is None:
                return "no replica took over" if tried else "there is no replica in sync to hand over to"
            tried.add(best[0])
            self.to(best[0], best[1].at, deadline)
        return f"the server is {state.phase}"

    def to(self, member: Member, at: Address, deadline: float) -> bool:
        """Hand over to a replica, which the own server lists as `at`; whether the server is a replica now."""
        try:
            with self._own_server() as link:
                reply = link.ask(("FAILOVER", "TO", at.host, at.port, "TIMEOUT", TRY_MS))[0]
        except (OSError, MalformedReply) as error:
            self._log.warning("handover", f"the own server can't be asked: {error}")
            return False
        if isinstance(reply, ErrorReply):
            self._log.warning("handover", f"the own server refuses to hand over to {member}: {reply.text}")
            return False
        hurry = threading.Thread(target=self._hurry, args=(member,), name="hurry", daemon=True)
        hurry.start()
        deadline = min(deadline, time.monotonic() + TRY_MS / 1000 + 1.0)
        while time.monotonic() < deadline:
            live = of_dataset(self._watch.look_again(1.0))
            if live is None:
                return False
            if live.facts.get("master_failover_state", "no-failover") == "no-failover":
                return live.is_replica
            time.sleep(LOOK_S)
        return False

    def _hurry(self, member: Member) -> None:
        """Have the replica say how far it is, which it does by itself once a second: its primary waits for just that.

        It answers that to nobody but its primary, so that this connection is of no more use.
        """
        deadline = time.monotonic() + HURRY_S
        try:
            with self._server_of(member) as link:
                while time.monotonic() < deadline:
                    link.tell(SAY_HOW_FAR)
                    time.sleep(LOOK_S)
        except (OSError, MalformedReply):
            pass


class PreStop:
    """The thread that answers the hook."""

    def __init__(
        self,
        door: IpcChannel,
        hand_over: Callable[[float], str],
        log: Log,
        *,
        wait: Callable[[Callable[[], None]], None],
        before: Callable[[], None],
        after: Callable[[], None],
    ) -> None:
        """`before` is called when the server is about to stop, `after` when `hand_over` (see `Decider`) has ended.
        `wait`, which comes first, is that of `LastCopy`.
        """
        self._door = door
        self._hand_over = hand_over
        self._before = before
        self._after = after
        self._log = log
        self._wait = wait

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Answer until `stopping` is set."""
        while not stopping.is_set():
            beat()
            token = self._door.asked()
            if token:
                self._wait(self._door.still(beat))
                self._before()
                became = self._hand_over(time.monotonic() + WITHIN_S)
                self._log.info("handover", became)
                self._after()
                self._door.answer(token, became)
            self._door.wait(1.0)


def holds_writes(own_server: Callable[[], Link]) -> bool:
    """Whether the own server lets clients' writes wait, as before all members stop for a pause; no where it can't be
    asked.
    """
    try:
        with own_server() as link:
            told = link.ask(("INFO", "clients"))[0]
    except (OSError, MalformedReply):
        return False
    return isinstance(told, bytes) and b"paused_reason:client_pause" in told


# ----------------------------------------------------------------------------------------------------------------------
# Handing the primary's role over before its server stops, where Sentinels decide who has it.

LEAST_S = 1.0
"""Less time than this is none to begin another try in."""


@dataclass(frozen=True)
class SentinelSwitchover:
    """Has the Sentinels and the servers hand the role over, with the very plan that `up` uses."""

    environment: Environment
    watch: Watch
    known: DesiredStateCache
    addresses: Callable[[], Mapping[Member, str]]
    named: Callable[[], Member | None]
    watchers: Callable[[], Watchers]
    log: Log

    def __call__(self, deadline: float) -> str:
        """Hand over to the best replica, one after the other; what became of it. `deadline` is of the monotonic clock.

        Never raises.
        """
        tried: set[Member] = set()
        while (state := self.watch.look_again(1.0)).serving:
            if state.is_replica:
                return "handed over: the server is a replica now" if tried else "the server is a replica"
            best = next((one for one in in_sync(state, self.known.member_at) if one not in tried), None)
            if best is None or time.monotonic() > deadline - LEAST_S:
                return "no replica took over" if tried else "there is no replica in sync to hand over to"
            tried.add(best)
            self._to(best, deadline)
        return f"the server is {state.phase}"

    def _to(self, best: Member, deadline: float) -> None:
        declared = self.known.declared
        if declared is None:
            return
        try:
            self.watchers().hand_over(
                declared,
                self._places,
                best,
                deadline_s=deadline - time.monotonic(),
                may_go_on=lambda: self._until_done(best),
            )
        except Interrupted:
            pass
        except (ValkeyctlError, OSError) as error:
            self.log.warning("handover", f"the role couldn't be handed over to {best}: {error}")

    def _until_done(self, best: Member) -> None:
        live = of_dataset(self.watch.look_again(0.2))
        if live is None or (live.is_replica and self.named() == best):
            raise Interrupted("the role was handed over")

    def _places(self) -> dict[Member, Endpoint]:
        place = self.environment
        known = {**self.addresses(), place.member: place.address}
        return {
            member: Endpoint(member, f"{place.instance}-{member}", place.host_of(member), address, place.client_port)
            for member, address in known.items()
            if member in self.known.members
        }
