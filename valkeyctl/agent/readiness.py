"""The checks behind the server container's readiness and startup probes."""

from __future__ import annotations

from valkeyctl.agent.desired_state import has_source, read_mounted_state
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.state import ServerPhase, ServerState, is_unattached_primary
from valkeyctl.agent.startup.gate import StartupGate


class Readiness:
    """The probes of the local server. They use the latest poll, and send no command."""

    def __init__(self, local: LocalMember, gate: StartupGate) -> None:
        self._local, self._gate = local, gate
        self._disk_error = ""

    def started(self) -> tuple[bool, str]:
        """Return whether the server responds, even if it is still loading, and the reason."""
        state = self._local.monitor.state
        if state.phase in (ServerPhase.SERVING, ServerPhase.LOADING, ServerPhase.REJECTING):
            return True, f"the server is {state.phase}"
        return False, self._gate.hold_reason or f"the server is {state.phase}"

    def ready(self) -> tuple[bool, str]:
        """Return whether the server can serve clients and counts as a copy of the data, and the reason."""
        state = self._local.monitor.state
        # A drain may evict Pods that are not ready, so a replica stays ready while a failover may need its data.
        is_needed = state.may_be_promoted or self._is_copy_of_source(state)
        reason = ("" if is_needed else state.not_ready_reason) or self._write_refusal(state)
        if (
            not reason
            and not state.is_replica
            and is_unattached_primary(state.nodes, self._local.environment.member_name)
        ):
            reason = "is not yet a replica of its shard's primary"
        return not reason, reason or "ready"

    def _is_copy_of_source(self, state: ServerState) -> bool:
        """Return whether the server has data of a source that it cannot reach, and that may be lost for good."""
        if state.link_up or not state.has_keys or state.fields.get("master_sync_in_progress") != "0":
            return False
        return has_source(self._local.environment, read_mounted_state(self._local.environment))

    def _write_refusal(self, state: ServerState) -> str:
        """Return why the server refuses writes, or "". Changes are logged, since Kubernetes shows no reason."""
        error = self._local.disk_error(state)
        if error != self._disk_error:
            self._disk_error = error
            if error:
                self._local.log.warning("disk", f"failing the readiness probe: the server refuses writes: {error}")
            else:
                self._local.log.info("disk", "disk error cleared: the server accepts writes again")
        return f"refuses writes: {error}" if error else ""
