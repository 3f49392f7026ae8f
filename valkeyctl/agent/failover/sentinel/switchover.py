"""The shutdown of a primary that Sentinels monitor."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from valkeyctl.agent.failover.switchover import SOURCE, GroupSwitchover
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.kube.records.desired_state import read_desired_state

if TYPE_CHECKING:
    from valkeyctl.agent.failover.sentinel.mode import SentinelMode


class SentinelSwitchover(GroupSwitchover, Operation):
    """A switchover through the Sentinels, with the same planner that `pulumi up` uses."""

    _MIN_ATTEMPT_S = _API_TIMEOUT_S = 1.0

    def __init__(self, local: LocalMember, group: ReplicationGroup, mode: SentinelMode) -> None:
        super().__init__(local, group)
        self._mode = mode
        self._target: Member | None = None

    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        member = self._group.desired.member_at(replica.at.host)
        if member is None:
            return
        try:
            self._reconcile(member, deadline - time.monotonic())
        except ReconcileInterruptedError:
            pass
        except (ValkeyctlError, OSError) as error:
            self._log.warning(SOURCE, f"switchover to {member} through the Sentinels failed: {_problem(error)}")

    def _reconcile(self, target: Member, timeout_s: float) -> None:
        from valkeyctl.agent.failover.sentinel.reconcile import SentinelReconciler  # noqa: PLC0415 - slow import

        self._target = target
        env, desired = self._local.environment, self._group.desired
        if desired.current is None:
            # The mount lags by a minute after a first `pulumi up`.
            desired.store(
                read_desired_state(self._local.api().with_timeout(self._API_TIMEOUT_S), env.namespace, env.instance)
            )
        if (state := desired.current) is not None:
            SentinelReconciler(self._local, self._mode, self._group.dns).reconcile(
                state, self._group.endpoints, wanted=target, deadline_s=timeout_s, operation=self
            )

    def check_interrupted(self) -> None:
        """End the reconcile once the server has stopped, or is a replica and the Sentinels report its successor."""
        state, desired = self._monitor.refresh(0.2), self._group.desired
        if not state.serving or (
            state.is_replica and desired.member_at(self._mode.query().certain_host) == self._target
        ):
            raise ReconcileInterruptedError("the switchover is complete")


def _problem(error: Exception) -> str:
    return error.problem if isinstance(error, ValkeyctlError) else str(error)
