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
from valkeyctl.agent.monitor import ServerState, Watch, of_dataset
from valkeyctl.agent.replication.desired_state import DesiredStateCache
from valkeyctl.dataplane.candidates import (
    Candidate,
    best_first,
)
from valkeyctl.dataplane.cluster.parse import SAY_HOW_FAR
from valkeyctl.dataplane.errors import Interrupted, ValkeyctlError
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.replication.model import ListedReplica, failover_to, switchover_result

if TYPE_CHECKING:
    from valkeyctl.agent.replication.heal import Watchers

# ----------------------------------------------------------------------------------------------------------------------
# Switchover before shutdown with `FAILOVER TO`, which all server versions need.
#
# The server container's preStop hook sends a request over an `IpcChannel`, and returns on any answer.

WITHIN_S = 10.0
"""Seconds allowed for the switchover. The server then stops in any case."""
TRY_MS = 4000
"""Milliseconds for a replica to catch up while writes are paused. After that, the primary keeps its role."""
LOOK_S = 0.02
HURRY_S = 1.0


def in_sync(
    state: ServerState, member_at: Callable[[str], Member | None], *, silent_s: float = math.inf
) -> dict[Member, ListedReplica]:
    """Return the online replicas of the local primary, best candidate first. Empty if the server is no primary.

    Replicas that have not acknowledged an offset for `silent_s` seconds are omitted.
    """
    live = of_dataset(state)
    if live is None or not live.is_primary:
        return {}
    listed = live.view(Endpoint(Member(0, 0), "", "", "")).replicas
    responsive = (one for one in listed if one.online and (one.lag_s or 0) < silent_s)
    online = best_first(responsive, lambda one: Candidate(member_at(one.at.host), one.offset))
    named = ((member_at(one.at.host), one) for one in online)
    return {member: one for member, one in named if member is not None}


class ReplicationSwitchover:
    """A switchover from the local server to one of its replicas, by `FAILOVER TO`."""

    def __init__(
        self,
        watch: Watch,
        own_server: Callable[[], Link],
        server_of: Callable[[Member], Link],
        member_at: Callable[[str], Member | None],
        log: Log,
    ) -> None:
        """Create the switchover. `own_server` and `server_of` return authenticated connections, or raise OSError."""
        self._watch = watch
        self._own_server = own_server
        self._server_of = server_of
        self._member_at = member_at
        self._log = log

    def to_best(self, deadline: float) -> str:
        """Try the online replicas, best candidate first, until one takes over. Return a human-readable outcome.

        `deadline` is a monotonic time. Never raises.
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
        """Switch over to `member`, which the local server lists as `at`. Return whether the server is now a replica."""
        try:
            with self._own_server() as link:
                reply = link.ask(failover_to(at, TRY_MS))[0]
        except (OSError, MalformedReply) as error:
            self._log.warning("handover", f"the own server can't be asked: {error}")
            return False
        if isinstance(reply, ErrorReply):
            self._log.warning("handover", f"the own server refuses to hand over to {member}: {reply.text}")
            return False
        ack_thread = threading.Thread(target=self._request_acks, args=(member,), name="hurry", daemon=True)
        ack_thread.start()
        deadline = min(deadline, time.monotonic() + TRY_MS / 1000 + 1.0)
        while time.monotonic() < deadline:
            live = of_dataset(self._watch.look_again(1.0))
            if live is None:
                return False
            if (switched := switchover_result(live.facts)) is not None:
                return switched
            time.sleep(LOOK_S)
        return False

    def _request_acks(self, member: Member) -> None:
        """Make the replica acknowledge its offset now. `FAILOVER` waits for that, and it happens only once a second.

        The replica sends the acknowledgment only to its primary, so no reply is read on this connection.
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
    """The handler of preStop requests on a member of a replication group."""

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
        """Create the handler.

        Args:
            door: The channel on which the hook sends its request.
            hand_over: Performs the switchover (see `FailoverMode.hand_over`).
            wait: `LastCopy.wait`, which is called first.
            before: Called before the switchover.
            after: Called after the switchover, whatever its outcome.
        """
        self._channel = door
        self._hand_over = hand_over
        self._before = before
        self._after = after
        self._log = log
        self._wait = wait

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Handle requests until `stopping` is set."""
        while not stopping.is_set():
            beat()
            token = self._channel.asked()
            if token:
                self._wait(self._channel.still(beat))
                self._before()
                outcome = self._hand_over(time.monotonic() + WITHIN_S)
                self._log.info("handover", outcome)
                self._after()
                self._channel.answer(token, outcome)
            self._channel.wait(1.0)


def holds_writes(own_server: Callable[[], Link]) -> bool:
    """Return whether `CLIENT PAUSE` is in effect, as before an instance is paused. False on a connection error."""
    try:
        with own_server() as link:
            reply = link.ask(("INFO", "clients"))[0]
    except (OSError, MalformedReply):
        return False
    return isinstance(reply, bytes) and b"paused_reason:client_pause" in reply


# ----------------------------------------------------------------------------------------------------------------------
# Switchover before shutdown in the `failover` topology, where Sentinels select the primary.

LEAST_S = 1.0
"""The minimum number of seconds that must remain to start another attempt."""


@dataclass(frozen=True)
class SentinelSwitchover:
    """A switchover through the Sentinels, with the same planner that `pulumi up` uses."""

    environment: Environment
    watch: Watch
    known: DesiredStateCache
    addresses: Callable[[], Mapping[Member, str]]
    named: Callable[[], Member | None]
    watchers: Callable[[], Watchers]
    log: Log

    def __call__(self, deadline: float) -> str:
        """Try the online replicas, best candidate first, until one takes over. Return a human-readable outcome.

        `deadline` is a monotonic time. Never raises.
        """
        tried: set[Member] = set()
        while (state := self.watch.look_again(1.0)).serving:
            if state.is_replica:
                return "handed over: the server is a replica now" if tried else "the server is a replica"
            best = next((one for one in in_sync(state, self.known.member_at) if one not in tried), None)
            if best is None or time.monotonic() > deadline - LEAST_S:
                return "no replica took over" if tried else "there is no replica in sync to hand over to"
            tried.add(best)
            self._switch_to(best, deadline)
        return f"the server is {state.phase}"

    def _switch_to(self, best: Member, deadline: float) -> None:
        declared = self.known.declared
        if declared is None:
            return
        try:
            self.watchers().hand_over(
                declared,
                self._endpoints,
                best,
                deadline_s=deadline - time.monotonic(),
                may_go_on=lambda: self._interrupt_when_done(best),
            )
        except Interrupted:
            pass
        except (ValkeyctlError, OSError) as error:
            self.log.warning("handover", f"the role couldn't be handed over to {best}: {error}")

    def _interrupt_when_done(self, best: Member) -> None:
        live = of_dataset(self.watch.look_again(0.2))
        if live is None or (live.is_replica and self.named() == best):
            raise Interrupted("the role was handed over")

    def _endpoints(self) -> dict[Member, Endpoint]:
        env = self.environment
        known = {**self.addresses(), env.member: env.address}
        return {
            member: Endpoint(member, f"{env.instance}-{member}", env.host_of(member), address, env.client_port)
            for member, address in known.items()
            if member in self.known.members
        }
