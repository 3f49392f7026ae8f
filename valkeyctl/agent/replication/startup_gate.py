"""The startup gate of a replication group's member: holds the server's start and selects its primary.

The server container requests each start over an `IpcChannel`, as in a cluster. `FailoverMode.start_as` selects the
role, and the gate renders the configuration just before it permits the start.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass

from valkeyctl.agent.config import acl, render
from valkeyctl.agent.datadir import Unreadable
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.base import FailoverMode, StartAs, Told, Wait
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.monitor import Phase, ServerState, Watch
from valkeyctl.agent.peers import Peers, RecentStatusCache, loads
from valkeyctl.agent.self_report import ReplicationStatusReporter
from valkeyctl.dataplane.model import Address, Member

AT_REST_S = 1.0
ASK_AGAIN_S = 0.1
NOTICED_S = 0.02
"""Seconds between checks of whether the monitor has noticed the server's exit."""
ASK_S = 0.5
"""The timeout of requests to peers, in seconds."""


@dataclass(frozen=True)
class GateContext:
    """The inputs of the gate's decision.

    Attributes:
        decider: The failover mode, which selects the role.
        telling: The source of the local status.
        peers: The peer API client.
        declared: Returns the members to query.
    """

    decider: FailoverMode
    telling: ReplicationStatusReporter
    peers: Peers
    declared: Callable[[], Collection[Member]]


class ReplicationStartupGate:
    """The gate that decides each start request. Call `listen` with every poll, and `run` in its own thread."""

    def __init__(self, environment: Environment, watch: Watch, log: Log) -> None:
        """Create the IPC channel for the server container."""
        self._environment = environment
        self._watch = watch
        self._log = log
        self._channel = IpcChannel(environment.run / "start")
        # After an agent restart, a previously permitted server may be running or about to start.
        self._permitted = bool(self._channel.answered())
        self._server_seen = False
        self._recent = RecentStatusCache[MemberStatus](loads)
        self._verdict = ""
        self.holding_since: float | None = None

    @property
    def held(self) -> bool:
        """Return whether no server is running and none can start until the gate permits it."""
        return not self._permitted

    @property
    def waits_for(self) -> str:
        """Return why the pending start is not permitted yet, or "" if no start is pending."""
        return self._verdict if self.holding_since is not None else ""

    def listen(self, state: ServerState) -> None:
        """Process a poll, and revoke the permission to start once the server has exited."""
        if state.phase is not Phase.DOWN:
            self._server_seen = True
        elif self._server_seen:
            self._server_seen = self._permitted = False
            self._channel.take_back()
            self._channel.knock()

    def run(self, court: GateContext, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Handle start requests until `stopping` is set."""
        while not stopping.is_set():
            beat()
            token = self._channel.asked()
            if token:
                self._handle_request(token, court, stopping, beat)
                continue
            if self._permitted and self._watch.state.phase is Phase.DOWN:
                self._channel.ring()  # The previous agent may have exited before it woke the script.
            self._channel.wait(AT_REST_S)

    def _handle_request(
        self, token: str, court: GateContext, stopping: threading.Event, beat: Callable[[], None]
    ) -> None:
        """Evaluate one start request until it is answered or replaced by another."""
        self._permitted = False
        self._verdict = ""
        requested_at = self.holding_since = time.monotonic()
        while not stopping.is_set() and self._channel.asked() == token:
            beat()
            if self._watch.state.phase is not Phase.DOWN:
                # The requesting script is the container's only process, so the previous server has exited. Wait for the
                # monitor to notice.
                self._watch.poke()
                self._channel.wait(NOTICED_S)
                continue
            statuses = court.peers.ask(court.declared(), ASK_S)
            with_cached = self._recent.added_to(statuses)
            verdict = _evaluate(court, statuses, time.monotonic() - requested_at)
            if isinstance(verdict, StartAs) and verdict.writable and len(with_cached) > len(statuses):
                verdict = _evaluate(court, with_cached, time.monotonic() - requested_at)
            self._log_verdict(verdict)
            if isinstance(verdict, StartAs):
                self._permit(token, verdict)
            else:
                self._channel.wait(ASK_AGAIN_S)
        self.holding_since = None

    def _permit(self, token: str, verdict: StartAs) -> None:
        env = self._environment
        primary = None if verdict.follow is None else Address(env.host_of(verdict.follow), env.client_port)
        try:
            render.follow(env, primary, writable=verdict.writable)
            sentinels = acl.wanted(env)
            render.write(env)
            acl.note(env, sentinels)
        except (render.NotRendered, OSError) as error:
            # The container exits with this message, which then appears in the Pod's status.
            self._log.error("gate", f"the server can't start: {error}")
            self._channel.answer(token, str(error))
        else:
            self._permitted = True
            self._channel.answer(token)
            self._watch.poke()

    def _log_verdict(self, verdict: StartAs | Wait) -> None:
        """Log the verdict if it has changed."""
        if str(verdict) != self._verdict:
            self._verdict = str(verdict)
            warning = isinstance(verdict, StartAs) and verdict.warning
            (self._log.warning if warning else self._log.info)("gate", self._verdict)


def _evaluate(court: GateContext, told: Told, waited_s: float) -> StartAs | Wait:
    try:
        me = court.telling.now()
    except (OSError, Unreadable) as error:
        return StartAs(f"its disk tells nothing ({error}), and its own server will say why", warning=True)
    return court.decider.start_as(me, told, waited_s)
