"""The startup gate: holds the server's start until starting is safe.

The server container requests each start over an `IpcChannel`. `StartupGate` holds the request, asks the topology's
`StartPolicy` for a decision until it permits the start, and reports the reason in the log and the startup probe. The
policies collect the inputs of the startup rules, which are in `agent.failover`, and render the configuration.
"""

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass

from valkeyctl.agent.config import acl, render
from valkeyctl.agent.env import Environment
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.client import RecentStatusCache
from valkeyctl.agent.recovery.failed_starts import FailedStarts
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.kube.records.desired_state import CommonState

IDLE_WAIT_S = 1.0
RETRY_S = 0.1
"""Seconds between decisions while a start is held."""
EXIT_CHECK_S = 0.02
"""Seconds between checks of whether the monitor has noticed the server's exit."""


@dataclass(frozen=True)
class StartDecision:
    """A policy's answer to a start request.

    Attributes:
        message: The decision and its reason, for the log and the startup probe.
        prepare: Writes the files that the server starts with, or is None to hold the start. Raises
            `render.RenderError` or OSError.
        warning: Whether starting may lose newer data.
        max_age_s: Seconds, from when the policy was called, after which the decision must be made again.
    """

    message: str
    prepare: Callable[[], None] | None = None
    warning: bool = False
    max_age_s: float = math.inf


class StartPolicy(ABC):
    """The topology-specific part of the gate. All methods but `on_serving` run in the gate's thread."""

    def __init__(self, local: LocalMember, status: StatusReporter) -> None:
        self._local = local
        self._environment = local.environment
        self._log = local.log
        self._status = status
        self._failed_starts = FailedStarts(local.environment, local.log)
        self._recent = RecentStatusCache[MemberStatus]()

    @abstractmethod
    def decide(self, waited_s: float) -> StartDecision:
        """Decide whether the server may start, `waited_s` seconds after the request."""

    def on_request(self) -> None:
        """Count the previous start if it failed. Called with a new start request, before the first decision."""
        self._failed_starts.record_request()

    def on_serving(self) -> None:
        """Reset the count of failed starts. Called with each poll in which the server is serving."""
        self._failed_starts.reset()

    @abstractmethod
    def on_exit(self) -> None:
        """Handle the server's exit."""

    def _check_repair(self, waited_s: float) -> str:
        """Return why the start is held for a repair, or "". Call it before the local status is read.

        A repair changes the files, so a status from before its end could let an emptied member start as the primary.
        """
        reason = self._failed_starts.hold_reason(waited_s)
        if not reason:
            self._status.clear_disk_cache()
        return reason


class StartupGate:
    """The handler of start requests. Call `on_poll` with every poll, and `run` in its own thread."""

    def __init__(self, local: LocalMember, policy: StartPolicy) -> None:
        self._local = local
        self._monitor = local.monitor
        self._log = local.log
        self._channel = local.start_channel
        self._failsafe = local.failsafe
        self._policy = policy
        self._server_seen = False
        self._exit_poll: int | None = None
        self._changes = ChangeLog(local.log, "gate")
        self.held_since: float | None = None
        """The monotonic time since which a start has been held, or None if no start is pending."""

    @property
    def hold_reason(self) -> str:
        """Return why the pending start is not permitted yet, or "" if no start is pending."""
        return self._changes.last if self.held_since is not None else ""

    def on_poll(self, state: ServerState) -> None:
        """Process a poll, and revoke the permission to start once the server has exited."""
        if state.serving:
            self._end_replay()
            self._policy.on_serving()
        if state.phase is not ServerPhase.DOWN:
            self._server_seen = True
        elif self._server_seen:
            self._server_seen = False
            self._failsafe.revoke()
            self._channel.revoke()
            self._exit_poll = state.number
            self._channel.wake_agent()

    def run(self, worker: Worker) -> None:
        """Handle start requests until the agent stops."""
        while worker.keep_running():
            self._report_exit()
            token = self._channel.pending_token()
            if token:
                self._handle_request(token, worker)
                continue
            if not self._failsafe.held and self._monitor.state.phase is ServerPhase.DOWN:
                self._channel.wake_script()  # The previous agent may have exited before it woke the script.
            self._channel.wait(IDLE_WAIT_S)

    def _end_replay(self) -> None:
        """Admit `default` before the monitor publishes the poll on which readiness and routing act."""
        if acl.is_replaying(self._local.environment):
            try:
                with self._local.connect() as link:
                    acl.end_replay(self._local.environment, link)
            except (OSError, MalformedReplyError, ValueError) as error:
                self._log.warning("gate", f"cannot enable the user default, retrying at the next poll: {error}")

    def _report_exit(self) -> None:
        exit_poll, self._exit_poll = self._exit_poll, None
        if exit_poll is not None:
            self._monitor.wait(exit_poll - 1, 1.0)  # Listeners run before the state is published, so wait for that.
            self._policy.on_exit()

    def _handle_request(self, token: str, worker: Worker) -> None:
        """Evaluate one start request until it is answered or replaced by another."""
        self._failsafe.revoke()
        self._policy.on_request()
        self._changes.last = ""
        requested_at = time.monotonic()
        self.held_since = requested_at
        while worker.keep_running() and self._channel.pending_token() == token:
            if self._monitor.state.phase is not ServerPhase.DOWN:
                # The requesting script is the container's only process, so the previous server has exited. Wait for the
                # monitor to notice, rather than decide on that server's stale state.
                self._monitor.request_poll()
                self._channel.wait(EXIT_CHECK_S)
                continue
            self._report_exit()
            began_at = time.monotonic()
            decision = self._policy.decide(began_at - requested_at)
            self._changes.write(decision.message, warning=decision.warning)
            # Once a start is intended, peers no longer see `held`. Decide again if a peer may still act on an earlier
            # guarantee, or if this decision took so long that its inputs may be stale.
            may_start = self._failsafe.intend(start=decision.prepare is not None)
            if decision.prepare is not None and may_start and time.monotonic() - began_at <= decision.max_age_s:
                self._permit(token, decision.prepare)
            else:
                self._channel.wait(RETRY_S)
        self._failsafe.intend(start=False)
        self.held_since = None

    def _permit(self, token: str, prepare: Callable[[], None]) -> None:
        try:
            prepare()
        except (render.RenderError, OSError) as error:
            # The container exits with this message, which then appears in the Pod's status.
            self._log.error("gate", f"cannot start the server: {error}")
            self._channel.answer(token, str(error))
        else:
            self._failsafe.permit()
            self._channel.answer(token)
            self._monitor.request_poll()


def announce_external_address(environment: Environment, desired: CommonState | None) -> None:
    """Make the server start with its external address. If `desired` lacks it yet, the next reconcile sets it."""
    render.set_external_address(environment, desired.external_members.get(environment.member) if desired else None)
