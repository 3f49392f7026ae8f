"""The rollout of an instance's servers, for both a cluster and a replication group.

`plan.rollout` chooses the steps. An `Updater` starts a rollout only if a Pod is outdated, and lends it the reconcile
loop, because each new Pod must join and synchronize before the next one may stop. Both run under the Lease of
`pulumi up`. In the meantime the agents only guard their own servers and fail over a lost primary.
"""

import time
from abc import abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Protocol

from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded, plan_roles
from valkeyctl.dataplane.cluster.steps import Action
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.loop import SETTLE_S
from valkeyctl.dataplane.reconcile.plan import BaseStep, Done, Plan, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import plan as plan_group
from valkeyctl.dataplane.replication.steps import Action as GroupAction
from valkeyctl.dataplane.view import ClusterView
from valkeyctl.kube.avoided_nodes import read_avoided_nodes
from valkeyctl.operations.inputs.session import ClusterSession
from valkeyctl.operations.plan.rollout import plan_rollout
from valkeyctl.operations.plan.rollout_model import (
    Await,
    Finished,
    Hold,
    ObservedCluster,
    ObservedGroup,
    ObservedInstance,
    Replace,
    RolloutOptions,
    RolloutStep,
    SwitchPrimaries,
    copy_flaw,
    rollout_pods,
    serving_primary,
)
from valkeyctl.operations.steps.primary.switchover import GroupLoop
from valkeyctl.operations.steps.rollout.evict import EVICTION_RETRY_S
from valkeyctl.operations.steps.rollout.loop import Rollout
from valkeyctl.operations.steps.rollout.replacer import PodReplacer

MAX_STEP_AGE_S = 0.5
"""Seconds after which a replacement is planned again, because its Pod may have the only copy by then."""


class ServerRollout[SpecT, ViewT: (ClusterView, ReplicationView), StepT: BaseStep](Rollout[Replace | SwitchPrimaries]):
    """The rolling update of an instance. Subclasses connect it to a topology's reconcile loop and switchover."""

    _view: ViewT

    def __init__(self, replacer: PodReplacer, options: RolloutOptions) -> None:
        super().__init__(replacer.operation, replacer.reporter.engine, where=replacer.ref.instance)
        self._replacer = replacer
        self._options = options
        self._extra = replacer.session.desired.extra_members
        self._only_for_migration = False

    def run(self, *, only_for_migration: bool = False) -> ViewT:
        """Replace Pods until none is outdated, and return the final observed state. Raises like `roll_out`.

        A primary moves only if its Pod must be replaced. With `only_for_migration`, the rollout ends as soon as no
        outdated Pod holds up the reconcile loop. Call `PodReplacer.begin` first.
        """
        self._only_for_migration = only_for_migration
        self.roll_out()
        return self._view

    def _reconcile_until_due(self) -> bool:
        self._view = self._reconcile(self._plan_until_replaceable)
        return bool(self._replacer.outdated) and not (self._only_for_migration and self._is_reconciled())

    def _next_step(self, *, listed: bool) -> RolloutStep:
        self._replacer.maintain(listed=listed)
        step = self._plan_step(self._current_spec(), self._view, reads_quotas=listed)
        if isinstance(step, Finished) and not self._is_reconciled():
            return Await("waiting for the last new Pods to be in sync")
        return step

    def _execute(self, step: Replace | SwitchPrimaries) -> None:
        if isinstance(step, SwitchPrimaries):
            self._switch_over(step.primaries)
        elif not self._replacer.replace(step):
            self._reconcile(self._retry_eviction)

    def _check_progress(self, step: RolloutStep) -> None:
        if self._replacer.outdated and self._replacer.reporter.deadline.has_passed:
            cause = step.reason if isinstance(step, Await) else ""
            raise self._replacer.timeout_error("slots remain to migrate" if self._only_for_migration else cause)

    def _is_reconciled(self) -> bool:
        return isinstance(self._plan(self._current_spec(), self._view), Done)

    def _plan_until_replaceable(self, spec: SpecT, view: ViewT) -> Plan[StepT]:
        """Return the reconcile plan, or Done to end the reconcile loop as soon as an outdated Pod can be replaced."""
        self._replacer.watch(self._observed(spec, view), members_missing=bool(view.missing))
        planned = self._plan(spec, view)
        if isinstance(planned, Done) or not self._replacer.outdated:
            return planned
        return Done() if isinstance(self._plan_step(spec, view), Replace) else planned

    def _plan_step(self, spec: SpecT, view: ViewT, *, reads_quotas: bool = False) -> RolloutStep:
        """Return the planner's step, and show a `Hold` as progress. A step to execute needs `reads_quotas`."""
        replacer = self._replacer
        instance = self._observed(spec, view)
        pods = rollout_pods(replacer.pods)
        waits = replacer.waits(instance)
        are_copies_in_sync = all(copy_flaw(instance, pods, member) is None for member in self._extra)
        if are_copies_in_sync and (reason := self._pending_failover()):
            waits = replace(waits, failover=Hold(reason))
        options = self._options
        step = plan_rollout(instance, pods, options, waits)
        if isinstance(step, SwitchPrimaries):  # Only this step depends on the nodes, so only now are they read.
            avoided = read_avoided_nodes(replacer.api, replacer.ref.namespace, replacer.ref.instance)
            options = replace(options, spread=replace(options.spread, avoided=avoided))
            step = plan_rollout(instance, pods, options, waits)
        if reads_quotas and isinstance(step, Replace) and not step.not_running:
            step = plan_rollout(instance, pods, options, replace(waits, shortfall=replacer.find_shortfall()))
        if isinstance(step, Hold):
            replacer.canary.record_hold(step)
            replacer.operation.progress(step.reason)
        return step

    def _pending_failover(self) -> str:
        """Return what to wait for before a failover could promote the extra copies, once they are in sync, or ""."""
        return ""

    def _retry_eviction(self, spec: SpecT, view: ViewT) -> Plan[StepT]:
        """Retry a refused eviction for as long as the planner still calls for a replacement.

        Returns Done when a Pod is removed or when another step takes priority. Replanning on every attempt matters:
        another member may have failed or restarted empty, which leaves this Pod with the only copy.
        """
        self._replacer.maintain(listed=True, if_older_than_s=EVICTION_RETRY_S)
        step = self._plan_step(spec, view, reads_quotas=True)
        if not isinstance(step, Replace) or self._replacer.replace(step):
            return Done()
        return Steps((), (Wait(step.members[0], "the PodDisruptionBudget allows its eviction"),))

    @abstractmethod
    def _current_spec(self) -> SpecT:
        """Return the spec to reconcile to. It names no desired primary: primaries are placed after the rollout."""

    @abstractmethod
    def _reconcile(self, planner: Callable[[SpecT, ViewT], Plan[StepT]]) -> ViewT:
        """Run the reconcile loop until `planner` returns Done, and return the last observation."""

    @abstractmethod
    def _plan(self, spec: SpecT, view: ViewT) -> Plan[StepT]:
        """Return the reconcile plan."""

    @abstractmethod
    def _observed(self, spec: SpecT, view: ViewT) -> ObservedInstance:
        """Return the rollout planner's input, with the desired primaries as the preferred switchover targets."""

    @abstractmethod
    def _switch_over(self, primaries: Mapping[int, int]) -> None:
        """Switch each shard in `primaries` over to the member with the given ordinal."""


class GroupRollout(ServerRollout[ReplicationSpec, ReplicationView, GroupAction]):
    """The rolling update of a replication group.

    `desired_primary` is the ordinal of the preferred switchover target. The caller sets it before `run`.
    """

    def __init__(self, loop: GroupLoop, options: RolloutOptions, replacer: PodReplacer) -> None:
        super().__init__(replacer, options)
        self.desired_primary: int | None = None
        self._loop = loop

    def _pending_failover(self) -> str:
        return self._loop.mode.pending_discovery(self._extra[0]) if self._extra else ""

    def _execute(self, step: Replace | SwitchPrimaries) -> None:
        # A Pod takes its EndpointSlices with it, and the rollout would end at the switchover anyway.
        if isinstance(step, Replace) and not step.not_running:
            planned_at = time.monotonic()
            self._loop.require_routing(f"replace the Pod of {step.members[0]}")
            if time.monotonic() - planned_at > MAX_STEP_AGE_S:
                self._reconcile(self._retry_eviction)
                return
        super()._execute(step)

    def _current_spec(self) -> ReplicationSpec:
        return self._loop.mode.with_primary(self._loop.group.spec)

    def _reconcile(self, planner: Callable[[ReplicationSpec, ReplicationView], Plan[GroupAction]]) -> ReplicationView:
        return self._loop.reconcile(planner)

    def _plan(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[GroupAction]:
        return plan_group(spec, view)

    def _observed(self, spec: ReplicationSpec, view: ReplicationView) -> ObservedInstance:
        return ObservedGroup(replace(spec, primary=self.desired_primary), view, self._extra)

    def _switch_over(self, primaries: Mapping[int, int]) -> None:
        if (primary := serving_primary(self._current_spec(), self._view)) is not None:
            self._loop.switch_over(Member(0, primaries[0]), primary)


ClusterPlanner = Callable[[ClusterSpec, ClusterView], Plan[Action]]


class ClusterLoop(Protocol):
    """The reconcile loop of a cluster within one update."""

    def run_loop(self, spec: ClusterSpec, decide: ClusterPlanner, timeout_s: float) -> ClusterView:
        """Reconcile until `decide` returns Done, for at most `timeout_s` seconds, and return the last observation."""
        ...


SWITCHOVER_TIMEOUT_S = 60.0
"""Seconds allowed for one `CLUSTER FAILOVER`, including the wait for an eligible replica."""
EXTRA_SWITCHOVER_S = 6.0
"""Additional seconds for each further shard. Switchovers run sequentially, and the servers may have to retry one."""


class ClusterRollout(ServerRollout[ClusterSpec, ClusterView, Action]):
    """The rolling update of a cluster. While `keeps_slots` is set, its reconcile loop migrates no slot."""

    def __init__(
        self, session: ClusterSession, options: RolloutOptions, replacer: PodReplacer, loop: ClusterLoop
    ) -> None:
        super().__init__(replacer, options)
        self._session = session
        self._loop = loop
        self.keeps_slots = False

    def _current_spec(self) -> ClusterSpec:
        return replace(self._session.spec, primaries={}, keep_slots=self.keeps_slots)

    def _reconcile(self, planner: ClusterPlanner) -> ClusterView:
        return self._loop.run_loop(self._current_spec(), planner, float("inf"))

    def _plan(self, spec: ClusterSpec, view: ClusterView) -> Plan[Action]:
        return plan(defer_migration_until_upgraded(spec, view, outdated=bool(self._replacer.outdated)), view)

    def _observed(self, spec: ClusterSpec, view: ClusterView) -> ObservedInstance:
        return ObservedCluster(replace(spec, primaries=self._session.spec.primaries), view, self._extra)

    def _switch_over(self, primaries: Mapping[int, int]) -> None:
        timeout_s = SWITCHOVER_TIMEOUT_S + (len(primaries) - 1) * EXTRA_SWITCHOVER_S
        self._loop.run_loop(replace(self._current_spec(), primaries=dict(primaries)), SwitchoverPlanner(), timeout_s)


@dataclass
class SwitchoverPlanner:
    """A cluster planner that performs only switchovers. Use one instance per reconcile loop.

    It also returns Done if the switchovers are only waiting while the cluster needs another repair. The rollout then
    reconciles the cluster and picks the candidates again. Otherwise it could wait forever for a Pod that restarted
    empty and that nothing attaches as a replica. It gives up only after `SETTLE_S` seconds, because every switchover
    passes through brief idle states and the next switchover should follow immediately.
    """

    _stalled_since: float | None = None

    def __call__(self, spec: ClusterSpec, view: ClusterView) -> Plan[Action]:
        """Return the plan of `plan_roles`, or Done if that has stalled."""
        planned = plan_roles(spec, view)
        only_waits = isinstance(planned, Steps) and not planned.actions
        if not only_waits or isinstance(plan(replace(spec, primaries={}, keep_slots=True), view), Done):
            self._stalled_since = None
            return planned
        now = time.monotonic()
        self._stalled_since = self._stalled_since or now
        return Done() if now - self._stalled_since >= SETTLE_S else planned
