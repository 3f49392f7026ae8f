"""The shutdown of a member whose Pod object is gone, although no kubelet stops its containers (ADR 14).

That follows a force-deletion while the kubelet is down. The Services and DNS no longer lead to the server, but its
replicas, the Sentinels and the cluster bus keep their connections to it, so nothing would replace it.
"""

import time
from contextlib import suppress

from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.failover.switchover import POLL_TIMEOUT_S, SwitchoverRequest
from valkeyctl.agent.local_member import POLL_WAIT_S, LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.server.state import MAX_ACK_AGE_S, ServerPhase, ServerState
from valkeyctl.agent.shutdown.prestop import Shutdown
from valkeyctl.agent.shutdown.rules import is_dispensable
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.watch import ObjectWatch

KUBELET_S = 2.0
"""Seconds within which a working kubelet starts the preStop hook, and between attempts to stop the server."""
SWITCHOVER_S = 3.0
"""Seconds for a switchover. It needs access that a deleted Pod may have lost, and a failover then follows instead."""
LINGER_S = 3.0
"""Seconds for which the agent outlives the server, so that its peers learn of the exit."""
SOURCE = "deleted-pod"


class DeletedPodShutdown:
    """The loop that watches the agent's own Pod, and stops the member in place of the kubelet."""

    def __init__(self, local: LocalMember, shutdown: Shutdown, mode: FailoverMode | None = None) -> None:
        self._local = local
        self._shutdown = shutdown
        self._mode = mode
        self._changes = ChangeLog(local.log, SOURCE)

    def run(self, worker: Worker) -> None:
        """Wait for the Pod's deletion. Then stop the server as soon as that loses no data, and the agent after it."""
        self._start_watch()
        while not self._local.pod_deleted.wait(POLL_WAIT_S):
            if not worker.keep_running():
                return
        while worker.keep_running(KUBELET_S):
            if not self._local.in_prestop.is_set() and self._stop_server():
                if self._mode is not None:
                    self._mode.before_agent_exit()
                worker.stopping.wait(LINGER_S)
                worker.stopping.set()

    def _start_watch(self) -> None:
        """Watch the Pod. A request after its deletion would be rejected, just as after that of the ServiceAccount."""
        env = self._local.environment
        try:
            api = self._local.api()
        except KubeError as error:
            self._on_error(error)
            return
        pods = path_of("v1", "pods", env.namespace)
        ObjectWatch(api, pods, env.pod, on_change=self._on_change, on_error=self._on_error).start()

    def _on_change(self, pod: Object | None) -> None:
        if pod is None:
            self._local.pod_deleted.set()

    def _on_error(self, error: KubeError) -> None:
        self._changes.write(f"cannot watch this Pod: {error.problem}")

    def _stop_server(self) -> bool:
        """Switch over, shut the server down unless it has the last good copy, and return whether it is down."""
        monitor = self._local.monitor
        if monitor.state.is_primary and monitor.state.online_replicas:
            request = SwitchoverRequest(time.monotonic() + SWITCHOVER_S, is_urgent=True)
            self._local.log.warning(SOURCE, f"this Pod was deleted: {self._shutdown.switch_over(request)}")
        state = monitor.refresh(POLL_TIMEOUT_S)
        if state.serving and self._is_dispensable(state):
            self._changes.write("stopping the server: its Pod was deleted, and no kubelet has stopped it", warning=True)
            # The server pauses writes until its replicas have them all. The volume may belong to the next Pod by now.
            with suppress(OSError, MalformedReplyError), self._local.connect() as link:
                link.execute(("SHUTDOWN", "NOSAVE", "FORCE"))
        elif state.serving:
            self._changes.write("not stopping the server of this deleted Pod: it may have the last good copy")
        return monitor.refresh(POLL_TIMEOUT_S).phase is ServerPhase.DOWN

    def _is_dispensable(self, first: ServerState) -> bool:
        if is_dispensable(first, first.offset):
            return True
        time.sleep(MAX_ACK_AGE_S)  # Under load, a replica seems to be behind until its next acknowledgment.
        return is_dispensable(self._local.monitor.refresh(POLL_TIMEOUT_S), first.offset)
