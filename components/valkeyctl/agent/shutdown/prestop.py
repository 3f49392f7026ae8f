"""The preStop hook of all topologies. Its script sends a request over an `IpcChannel`, and returns on any answer."""

import time
from typing import Protocol

from valkeyctl.agent.env import PRESTOP_SWITCHOVER_S, THROTTLE_PAUSE_MS
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.failover.switchover import SOURCE, SwitchoverRequest
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.client import info_fields
from valkeyctl.agent.shutdown.last_copy import QUERY_S, LastCopyGuard
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.objects import terminating
from valkeyctl.kube.records.status import read_status

TEARDOWN_OUTCOME = "switchover skipped: the instance is being destroyed"


class Shutdown(Protocol):
    """The topology-specific part of the hook."""

    def switch_over(self, request: SwitchoverRequest) -> str:
        """Switch a primary over, and return the outcome. Never raises."""
        ...

    def prepare_exit(self) -> None:
        """Prepare a server whose switchover has failed or was skipped for its shutdown. Never raises."""
        ...

    def prepare_teardown(self) -> None:
        """Make the local server stop without a switchover. Raises OSError or MalformedReplyError."""
        ...


class ReplicationShutdown:
    """The `Shutdown` of a replication group's member."""

    def __init__(self, local: LocalMember, status: StatusReporter, mode: FailoverMode) -> None:
        self._local = local
        self._status = status
        self._mode = mode

    def switch_over(self, request: SwitchoverRequest) -> str:
        """Switch over through the failover mode."""
        self._status.stopping = True
        if _writes_paused(self._local):
            self._mode.prepare_shutdown()
            return "switchover skipped: CLIENT PAUSE is in effect because all members are about to stop"
        return self._mode.switch_over(request)

    def prepare_exit(self) -> None:
        """Keep fencing from interrupting the shutdown of a server that is still the primary."""
        if self._local.monitor.last_response.is_primary:
            self._mode.prepare_shutdown()

    def prepare_teardown(self) -> None:
        """Report the server as stopping, and keep fencing from interrupting its shutdown."""
        self._status.stopping = True
        self._mode.prepare_shutdown()


def _writes_paused(local: LocalMember) -> bool:
    """Return whether `CLIENT PAUSE` is in effect, as before an instance is paused. False on a connection error.

    The shorter pause of the memory guard or of a `WriteHold` does not count.
    """
    try:
        with local.connect() as link:
            info = info_fields(link.execute(("INFO", "clients"))[0])
    except OSError, MalformedReplyError:
        return False
    return info.get("paused_reason") == "client_pause" and int(info["paused_timeout_milliseconds"]) > THROTTLE_PAUSE_MS


class PreStop:
    """The handler of preStop requests."""

    def __init__(self, local: LocalMember, shutdown: Shutdown) -> None:
        """Create the IPC channel for the hook. Raises OSError."""
        self._local = local
        self._shutdown = shutdown
        self._channel = IpcChannel(local.environment.run / "prestop")

    def run(self, worker: Worker) -> None:
        """Handle requests until the agent stops."""
        while worker.keep_running():
            if token := self._channel.pending_token():
                self._local.in_prestop.set()
                self._channel.answer(token, self._handle_request(worker))
                self._local.in_prestop.clear()
            self._channel.wait(1.0)

    def _handle_request(self, worker: Worker) -> str:
        if self.prepare_if_destroyed():
            return TEARDOWN_OUTCOME
        guard = LastCopyGuard(self._local, self._channel, worker)
        outcome = self._switch_over(guard)
        was_promoted = guard.await_clients()
        return self._switch_over(guard) if was_promoted else outcome

    def _switch_over(self, guard: LastCopyGuard) -> str:
        guard.before_switchover()
        request = SwitchoverRequest(
            deadline=time.monotonic() + PRESTOP_SWITCHOVER_S,
            excluded=guard.unfit_targets(),
            is_urgent=self._local.pod_deleted.is_set(),  # The hook of a force-deleted Pod gets only a second.
        )
        outcome = self._shutdown.switch_over(request)
        self._local.log.info(SOURCE, outcome)
        guard.after_switchover()
        self._shutdown.prepare_exit()
        return outcome

    def prepare_if_destroyed(self) -> bool:
        """Return whether this Pod stops as part of a destroy, and if so prepare the server. Never raises.

        No member remains after a destroy, so a switchover or a wait for a replica would only delay it. A failed request
        counts as no destroy: a needless switchover is harmless, and a missing one is not.
        """
        try:
            if not self._is_destroyed():
                return False
        except ValkeyctlError:
            return False
        self._local.log.info(SOURCE, TEARDOWN_OUTCOME)
        try:
            self._shutdown.prepare_teardown()
        except (OSError, MalformedReplyError) as error:
            self._local.log.warning(SOURCE, f"cannot prepare the server to stop without a switchover: {error}")
        return True

    def _is_destroyed(self) -> bool:
        """Return whether the status has the mark of a destroy, and this Pod's workload is deleted. Raises KubeError.

        The mark alone is not enough: an interrupted or targeted destroy leaves it on an instance that keeps serving.
        """
        env = self._local.environment
        api = self._local.api().with_timeout(QUERY_S)
        status = read_status(api, env.namespace, env.instance)
        if status is None or not status.destroying:
            return False
        return all(terminating(workload) for workload in env.discovery(api, [env.member]).workloads())
