"""The switchover that an agent starts in the Sentinel failover mode."""

import time
from contextlib import closing, suppress
from dataclasses import replace

from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.failover.sentinel.reconcile import sentinel_reconciler
from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet
from valkeyctl.agent.failover.switchover import SOURCE, GroupSwitchover, SwitchoverRequest
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile import loop
from valkeyctl.dataplane.sentinel.switchover import plan_defaults
from valkeyctl.kube.records.desired_state import read_desired_state


class SentinelSwitchover(GroupSwitchover, Operation):
    """A switchover through the Sentinels, with the same planner that `pulumi up` uses."""

    _MIN_ATTEMPT_S = _API_TIMEOUT_S = 1.0
    _CLEANUP_S = 5.0

    def __init__(self, local: LocalMember, group: ReplicationGroup, mode: FailoverMode, sentinels: SentinelSet) -> None:
        super().__init__(local, group)
        self._mode = mode
        self._sentinels = sentinels
        self._target: Member | None = None

    def _switch_to(self, replica: ListedReplica, request: SwitchoverRequest) -> None:
        member = self._group.desired.member_at(replica.at.host)
        if member is None:
            return
        try:
            self._reconcile(member, request)
        except ReconcileInterruptedError:
            pass
        except (ValkeyctlError, OSError) as error:
            cause = error.problem if isinstance(error, ValkeyctlError) else error
            self._log.warning(SOURCE, f"switchover to {member} through the Sentinels failed: {cause}")

    def _reconcile(self, target: Member, request: SwitchoverRequest) -> None:
        self._target = target
        env = self._local.environment
        group = self._group
        desired = self._group.desired
        if desired.current is None:
            # The mount lags by a minute after a first `pulumi up`.
            api = self._local.api().with_timeout(self._API_TIMEOUT_S)
            desired.store(read_desired_state(api, env.namespace, env.instance))
        if (state := desired.current) is not None:
            work = sentinel_reconciler(self._local, group.dns, state, group.endpoints, self._mode.primary)
            spec = replace(work.spec, requested_primary=target)
            work = replace(work, spec=spec, routing=group.routing, is_urgent=request.is_urgent)
            with closing(work):
                try:
                    loop.run(work, deadline_s=request.deadline - time.monotonic(), operation=self)
                finally:
                    if request.server_stays:
                        with suppress(ValkeyctlError):  # The agents reset what remains, half a minute later.
                            loop.run(replace(work, planner=plan_defaults), deadline_s=self._CLEANUP_S)

    def check_interrupted(self) -> None:
        """End the reconcile once the server has stopped, or is a replica and the Sentinels report its successor."""
        state = self._monitor.refresh(0.2)
        desired = self._group.desired
        if not state.serving or (
            state.is_replica and desired.member_at(self._sentinels.query().certain_host) == self._target
        ):
            raise ReconcileInterruptedError("the switchover is complete")
