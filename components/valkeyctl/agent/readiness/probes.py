"""The startup and readiness probes. A Pod is Ready if it serves clients and is a good copy of its shard's data."""

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.desired_state import has_source, read_mounted_state
from valkeyctl.agent.readiness.lag import LagMeter
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.dataplane.copies import flaw_of
from valkeyctl.dataplane.replication.switchover import CATCH_UP_S

DRAINED_S = 30.0
"""Seconds for which a member is not ready after its shard has given up its last slot.

In a scale-in, it must leave the Service before `pulumi up` resets it, which may precede the update of the mounted
desired state. Afterward, a member that remains in that state becomes ready again, or it would block evictions.
"""


class Readiness:
    """The probes of the local server. They use the latest poll, and send no command."""

    def __init__(self, local: LocalMember, gate: StartupGate, lag: LagMeter) -> None:
        self._lag = lag
        self._local = local
        self._gate = gate
        self._disk_error = ""
        self._had_slots_at: float | None = None

    def started(self) -> tuple[bool, str]:
        """Return whether the server responds, even if it is still loading, and the reason."""
        state = self._local.monitor.state
        if state.phase in (ServerPhase.SERVING, ServerPhase.LOADING, ServerPhase.REJECTING):
            return True, f"the server is {state.phase}"
        return False, self._gate.hold_reason or f"the server is {state.phase}"

    def ready(self) -> tuple[bool, str]:
        """Return whether the server can serve clients and counts as a copy of the data, and the reason."""
        state = self._local.monitor.state
        reason = self._replica_problem(state) if state.is_replica else self._primary_problem(state)
        if not reason:
            reason = self._drained(state) or self._write_refusal(state)
        return not reason, reason or "ready"

    def _replica_problem(self, state: ServerState) -> str:
        """Return why the replica is not a good copy for a switchover, or is not in a working cluster; otherwise ""."""
        if self._is_copy_of_source(state):
            return ""
        flaw = flaw_of(self._lag.copy, time_left_s=CATCH_UP_S)
        if flaw is not None:
            return state.not_ready_reason or f"is a replica that {flaw}"
        # The link of a good copy may be down for a moment, as in a switchover.
        return state.not_ready_reason if state.link_up else ""

    def _primary_problem(self, state: ServerState) -> str:
        """Return why a server that is a primary, or does not report its role, is not ready; otherwise ""."""
        if not state.not_ready_reason and state.is_unattached_primary(self._local.environment.member_name):
            return "is not yet a replica of its shard's primary"
        return state.not_ready_reason

    def _drained(self, state: ServerState) -> str:
        """Return a reason if the shard has given up its last slot, and may be leaving the cluster; otherwise ""."""
        if state.shard_has_slots:
            self._had_slots_at = state.at
        elif self._had_slots_at is not None:
            desired = read_mounted_state(self._local.environment)
            is_leaving = desired is not None and self._local.environment.member.shard >= desired.shards
            if is_leaving or state.at - self._had_slots_at < DRAINED_S:
                return "is in a shard that has given up its slots"
        return ""

    def _is_copy_of_source(self, state: ServerState) -> bool:
        """Return whether the server has data of a source that it cannot reach, and that may be lost for good."""
        if state.link_up or not state.has_keys or not state.outside_full_sync:
            return False
        mounted = read_mounted_state(self._local.environment)
        return has_source(self._local.environment, mounted and mounted.source)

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
