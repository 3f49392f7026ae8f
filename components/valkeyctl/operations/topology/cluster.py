"""The cluster topology: slot migration, capacity checks and the removal of drained shards."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from valkeyctl.dataplane.cluster.conditions import Report, report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded
from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.slots.capacity import (
    MAXMEMORY_POLICY,
    CapacityCheck,
    ShardSettings,
    capacity_blocked,
    capacity_warning,
    eviction_blocked,
    overfull_shards,
)
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, describe_layout, union
from valkeyctl.dataplane.cluster.slots.migrate import measure_slots, outgoing_slots
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S, ClusterState
from valkeyctl.dataplane.cluster.steps import (
    AssignSlots,
    ClusterSwitchover,
    ForceFailover,
    MigrateKeys,
    MigrateSlots,
    TakeOver,
)
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import BlockedError, ValkeyctlError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.model import MAX_SHARDS, ClusterSpec, Endpoint, Member, join_names, pluralize
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.dataplane.reconcile.plan import Done, PlanLine, Steps
from valkeyctl.dataplane.reconcile.progress import SlotSizes
from valkeyctl.dataplane.view import ClusterView, Role
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.diagnosis import pod_conditions
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState, mark_members_without_data
from valkeyctl.kube.pods.workloads import kind_of, name_of
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.props import ClusterInputs, Props, endpoint_outputs
from valkeyctl.operations.inputs.session import REPLY_TIMEOUT_S, ClusterSession, kube_client, open_session
from valkeyctl.operations.observe.canaries import observe_canaries
from valkeyctl.operations.observe.instance import ObservedPods
from valkeyctl.operations.observe.limits import read_limits, settings_by_shard
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.plan.model import PendingMigration, SpecOverrides, UpdatePlan
from valkeyctl.operations.plan.rollout import migration_waits_for_rollout
from valkeyctl.operations.plan.rollout_model import (
    ObservedCluster,
    Pods,
    RolloutOptions,
    SpreadOptions,
    default_parallel_shards,
    rollout_pods,
)
from valkeyctl.operations.plan.rollout_preview import preview_rollout, restart_warning
from valkeyctl.operations.plan.update import plan_update
from valkeyctl.operations.steps.pods.repair import drained_workloads, scale_down_drained_shards
from valkeyctl.operations.steps.pods.watch import check_overloaded
from valkeyctl.operations.steps.primary.placement import with_placed_primaries
from valkeyctl.operations.steps.progress import Health
from valkeyctl.operations.steps.rollout.servers import ClusterPlanner, ClusterRollout
from valkeyctl.operations.steps.updater import (
    DriftObservation,
    DriftQuery,
    MigrationEstimate,
    Topology,
    UpdateContext,
    Updater,
    UpdateResult,
    data_loss_blocker,
    health_outputs,
    tolerance_of,
)

_PLACEMENT_ATTEMPTS = 3
"""Maximum rounds of primary placement in one update, in case Pods are rescheduled in between."""


@dataclass(frozen=True)
class ClusterTopology(Topology):
    """The `Topology` of a Valkey cluster."""

    desired: ClusterInputs

    def rollout_options(self, status: InstanceStatus | None) -> RolloutOptions:
        """Return the options of a rollout to the desired state. `status` has the zones of the Kubernetes nodes."""
        desired = self.desired
        # With an extra copy, no shard loses redundancy.
        default = (
            desired.shards if desired.has_extra_copy else default_parallel_shards(desired.shards, desired.replicas)
        )
        axes = desired.cluster.spread_primaries
        spread = SpreadOptions(axes, desired.prefer_ordinal_zero, status.zones if status else {})
        return RolloutOptions(desired.parallel_shards or default, minor_version_tuple(desired.version), spread)

    def connect(self, api: Api, *, formed: bool, watched: MemberDiscovery | None = None) -> ClusterSession:
        """Open a session whose spec includes the shards that are being removed. Raises a KubeError."""
        desired = self.desired
        consent = desired.consent_to(Loss.LOST_DATA)
        return open_session(
            desired,
            api,
            # Agents get none of these fields: they never accept data loss, migrate slots or enforce a pin.
            lambda discovery: replace(
                desired.spec,
                formed=formed,
                accept_data_loss=consent.is_given,
                consent_line=consent.line,
                primaries=desired.cluster.primary_ordinals,
                leaving=discovery.members_from_shard(desired.shards),
                migration=desired.migration,
            ),
            watched,
        )

    def outputs(self, health: Report, pods: list[PodState]) -> dict[str, Any]:
        """Return the resource's outputs for a health report."""
        conditions = (*health.conditions, *pod_conditions(pods), *self.desired.conditions)
        return {
            **health_outputs(health.phase, conditions, health.server_version),
            **endpoint_outputs(self.desired),
            "primaries": dict(health.primaries),
            **({"layout": describe_layout(health.layout)} if any(health.layout) else {}),
        }

    def compare(self, status: InstanceStatus | None, query: DriftQuery, pods: ObservedPods) -> DriftObservation:
        """Compare the cluster with the desired state, and estimate the slot migration."""
        current = self.with_overrides(SpecOverrides(pods.state.temporary_replicas))
        session = current.connect(kube_client(self.desired.ref), formed=query.formed)
        endpoints = session.discovery()
        view = observe(session.spec, endpoints, session.dialer, timeout_s=query.timeout_s)

        update = self._plan_stages(session, view, pods, query.pending)
        spec, planned = _plan_first_pass(session, view, pods, is_update=query.spec_changed)
        repairs = (*_describe_drained_shards(session.discovery, spec, view, planned), *pods.repairs)
        migration = _estimate_migration(session, view, endpoints, query.moving)
        data_loss = data_loss_blocker(lambda allowed: plan(replace(spec, accept_data_loss=allowed), view))
        shown = planned.actions if isinstance(planned, Steps) and not query.spec_changed else ()
        cluster = ObservedCluster(spec, view, session.desired.extra_members)
        # A misplaced primary is pending work, but does not make the cluster unhealthy.
        health = report(replace(spec, primaries={}), view)

        return DriftObservation(
            up_to_date=isinstance(planned, Done) and update.only_reconciles and not repairs,
            todo=(*_plan_lines(planned, migration), *map(PlanLine, repairs)),
            plan=update,
            resize=pods.resize.preview(),
            rollout=self._preview_rollout(cluster, pods, update, status),
            data_loss=data_loss,
            promotion=describe_forced_steps(spec, view, shown, is_loss_shown=data_loss is not None),
            migration=migration,
            outputs=self.outputs(health, pods.live),
            tolerance=tolerance_of(session, health, pods.live),
        )

    def _plan_stages(
        self, session: ClusterSession, view: ClusterView, pods: ObservedPods, pending: PendingWrites
    ) -> UpdatePlan:
        migration = _pending_migration(session, view, pods.after_resize, pending)
        return plan_update(self.desired, replace(pods.state, migration=migration))

    def _preview_rollout(
        self, cluster: ObservedCluster, pods: ObservedPods, update: UpdatePlan, status: InstanceStatus | None
    ) -> tuple[str, ...]:
        """Describe the rollout of `update`. Its temporary replicas may let more shards roll out at the same time."""
        added = update.temporary_replicas.total
        parallel_shards = self.with_overrides(SpecOverrides(added)).rollout_options(status).parallel_shards
        options = replace(self.rollout_options(status), parallel_shards=parallel_shards)
        return preview_rollout(cluster, pods.in_rollout(update), options, adds_replica=added > 0)

    def start_update(self, context: UpdateContext) -> ClusterUpdater:
        """Open a session, and return the updater of one update."""
        return ClusterUpdater(self, context)

    def finish_pause(self, context: UpdateContext, status: InstanceStatus) -> tuple[InstanceStatus, Props]:  # noqa: ARG002
        """Record the planned layout unless the status has one: slots cannot move while no Pod runs."""
        status = replace(status, layout=status.layout or describe_layout(self.desired.layout))
        return status, {"layout": dict(status.layout), "primaries": dict(status.primaries)}


def _plan_first_pass(
    session: ClusterSession, view: ClusterView, pods: ObservedPods, *, is_update: bool
) -> tuple[ClusterSpec, ClusterPlan]:
    """Return the spec that an update would reconcile to, and its first plan. Raises KubeError."""
    outdated = any(pod.needs_replacement for pod in pods.after_resize.values())
    spec = session.spec
    if not outdated:  # Otherwise the primaries move in the rollout, whose preview covers their placement.
        spec = with_placed_primaries(session, view, pods.live, is_update=is_update)
    return spec, plan(defer_migration_until_upgraded(spec, view, outdated=outdated), view)


def _describe_drained_shards(
    discovery: MemberDiscovery, spec: ClusterSpec, view: ClusterView, planned: ClusterPlan
) -> list[str]:
    """Return a line for each workload of a removed shard that still has Pods, once nothing else is planned."""
    if isinstance(planned, Done) and spec.leaving:
        with suppress(ValkeyctlError):  # A failure here would also fail the refresh and `pulumi destroy`.
            drained = drained_workloads(discovery, ClusterState(spec, view), unreachable_after_s=0.0)
            return [f"scale {kind_of(item)} {name_of(item)} to 0: its shard has been removed" for item in drained]
    return []


def describe_forced_steps(
    spec: ClusterSpec, view: ClusterView, shown: Collection[object], *, is_loss_shown: bool
) -> str:
    """Return `DriftObservation.promotion`, assuming that no missing member returns. Pure.

    It has a line for each repair that promotes a replica or gives up the data of slots, except the steps in `shown`.
    """
    for_s = max(MISSING_MEMBER_TIMEOUT_S, spec.takeover_after_s or 0)
    overdue = {member: replace(outcome, for_s=for_s) for member, outcome in view.missing.items()}
    later = replace(view, outcomes={**view.outcomes, **overdue})
    planned = plan(spec, later)
    condition = f"if {join_names([str(member) for member in overdue])} cannot be reached: " if overdue else ""
    if not isinstance(planned, Steps):
        return ""
    lines: list[str] = []
    if spec.formed and not is_loss_shown:
        emptied = (shard.index for shard in decide_shards(ClusterState(spec, later)) if shard.abandoned_ids)
        consent = "accept DATA LOSS because `allowDataLoss` is set"
        lines += [f"{condition}{consent}: shard {index} starts empty" for index in emptied]
    for step in planned.actions:
        is_forced = isinstance(step, TakeOver | ForceFailover)
        is_unreported_loss = isinstance(step, AssignSlots) and step.lost and not is_loss_shown
        if (is_forced or is_unreported_loss) and step not in shown:
            lines.append(condition + step.describe())
    return "\n".join(lines)


def _plan_lines(planned: ClusterPlan, migration: MigrationEstimate) -> tuple[PlanLine, ...]:
    """Describe a plan, except the steps that the previews of the rollout and of the migration cover."""
    covered = (
        (ClusterSwitchover, MigrateSlots, MigrateKeys)
        if migration.size and migration.size.sizes
        else (ClusterSwitchover,)
    )
    if isinstance(planned, Done):
        return ()
    if isinstance(planned, Steps):
        return tuple(PlanLine(step.describe()) for step in planned.steps if not isinstance(step, covered))
    return (PlanLine(f"{planned.reason}. {planned.remedy}", blocked=planned),)


def _pending_migration(
    session: ClusterSession, view: ClusterView, pods: Pods, pending: PendingWrites
) -> PendingMigration:
    """Return whether slots must migrate, and whether they need the template or the memory of new Pods. Read-only."""
    desired = session.desired
    state = ClusterState(session.spec, view)
    if not session.spec.formed or not outgoing_slots(state):
        return PendingMigration.NONE
    if not any(pod.needs_replacement for pod in pods.values()):
        return PendingMigration.READY
    has_unproven_template = _may_fill_unproven_pods(session, pods, pending)
    if has_unproven_template or migration_waits_for_rollout(session.spec, view, desired.version):
        return PendingMigration.NEEDS_NEW_PODS
    if desired.maxmemory_raised and not _keeps_memory_limit(session):
        with suppress(BlockedError):  # The slots fit into no Pod, which the preview and `prepare` report.
            if CapacityCheck(session.dialer, _shard_settings(session), SILENT).needs_more_memory(session.spec, view):
                return PendingMigration.NEEDS_NEW_PODS
    return PendingMigration.READY


def _may_fill_unproven_pods(session: ClusterSession, pods: Pods, pending: PendingWrites) -> bool:
    """Return whether slots could migrate to Pods whose code or containers the rollout has yet to prove. Read-only.

    Every Pod of an added shard has the new template, which could restart them all. A scale-in fills only old shards.
    """
    desired = session.desired
    if session.spec.leaving_shards:
        return False
    states = list(pods.values())
    changes_code = any(pod.uid and pod.code != desired.code_version for pod in states)
    return changes_code or (
        desired.min_ready_s > 0 and observe_canaries(session.discovery, states, pending).needs_canary
    )


def _keeps_memory_limit(session: ClusterSession) -> bool:
    """Return whether the remaining Pods have the desired limit, so that their agents raise `maxmemory` at once."""
    desired = session.desired
    limits = {pod.spec for member, pod in read_limits(session.discovery).items() if member.shard < desired.shards}
    return desired.memory_limit is not None and limits == {desired.memory_limit}


def _estimate_migration(
    session: ClusterSession, view: ClusterView, endpoints: Mapping[Member, Endpoint], moving: SlotSet | None
) -> MigrationEstimate:
    """Return the size of the pending migration, and whether it fits."""
    state = ClusterState(session.spec, view)
    size, migrated = (None, EMPTY) if moving is None else _measure_slots(session, state, endpoints, moving)
    keys = size.keys if size else {}
    # The desired settings are applied before slots migrate, so check the capacity with them.
    over_capacity = overfull_shards(state, keys, _shard_settings(session)) if size else ()
    problem = capacity_warning(over_capacity)
    if blocked := capacity_blocked(over_capacity) or eviction_blocked(over_capacity, _eviction_line(session.desired)):
        problem = f"`pulumi up` will not migrate any slots: {blocked.reason}. {blocked.remedy}"
    return MigrationEstimate(size, migrated, problem)


def _eviction_line(desired: ClusterInputs) -> str:
    return desired.consent_to(Loss.EVICTION, desired.eviction_subject).missing_line


def _shard_settings(session: ClusterSession) -> ShardSettings:
    desired = session.desired
    return settings_by_shard(session.discovery, desired.live_settings, desired.shards, desired.workload_revision)


def _measure_slots(
    session: ClusterSession, state: ClusterState, endpoints: Mapping[Member, Endpoint], moving: SlotSet
) -> tuple[SlotSizes, SlotSet]:
    """Return the size of the slots that remain to migrate, and the part of `moving` that has already migrated."""
    outgoing = outgoing_slots(state)
    owned = union(state.owned.values())
    with ConnectionPool(session.dialer, timeout_s=REPLY_TIMEOUT_S, max_parallel=MAX_SHARDS) as pool:
        size = measure_slots(pool, outgoing, endpoints)
    remaining = union(outgoing.values())
    # After drift, the slots that migrate differ from the planned ones, so only their count measures progress.
    migrated = ((moving & owned) - remaining).lowest(max(0, len(moving & owned) - len(remaining)))
    return replace(size, unknown=size.unknown | (moving - owned)), migrated


class ClusterUpdater(Updater[ClusterInputs, ClusterSpec]):
    """The `Updater` of one update of a cluster."""

    def __init__(self, topology: ClusterTopology, context: UpdateContext) -> None:
        """Open a session. Raises SecretMissingError or another KubeError."""
        super().__init__(topology.connect(context.api, formed=context.formed, watched=context.discovery), context)
        session = self.session
        self._topology = topology
        self._spec = replace(session.spec, primaries={})  # The primaries are placed last.
        self._rollout = ClusterRollout(session, topology.rollout_options(context.previous), self._pods, self)
        self._capacity = CapacityCheck(
            session.dialer,
            {},
            context.engine,
            consent_line=_eviction_line(self._desired),
            allows_full_shards=not self._desired.layout_changed,
        )
        self._pods_lack_capacity = False
        self._last_view: ClusterView | None = None
        self._final_view: ClusterView | None = None

    def prepare(self) -> None:
        """Raise BlockedError if the slots to migrate do not fit. The agents must not receive an impossible spec."""
        if self._desired.layout_changed:
            self._capacity.settings = _shard_settings(self.session)
            self._capacity.needs_more_memory(self.session.spec, self._observe())

    def pending_migration(self, pods: Pods) -> PendingMigration:
        """Query the nodes for their slots, unless the cluster is new."""
        if not self.session.spec.formed:
            return PendingMigration.NONE
        return _pending_migration(self.session, self._observe(), pods, PendingWrites())

    def replace_pods(self) -> None:
        """Replace the outdated Pods, while every shard keeps its slots."""
        self._pods.begin()
        self._rollout.keeps_slots = True
        self._rollout.run()
        self._rollout.keeps_slots = False

    def migrate_slots(self) -> None:
        """Join the new shards, and migrate the slots. Only an outdated Pod that holds this up is replaced."""
        self._pods.begin()
        self.run_loop(self._spec, plan, until_outdated=True)
        if self._pods.outdated:
            self._rollout.run(only_for_migration=True)

    def reconcile(self) -> None:
        """Form or repair the cluster, and place its primaries.

        A new cluster gets its slots in the first `run_loop`: `assign_slots`, a rule of `plan`, plans them, and
        `apply_all` in `dataplane/cluster/apply.py` sends `CLUSTER ADDSLOTSRANGE`.
        """
        self._pods.begin()
        view = self.run_loop(self._spec, plan, until_outdated=True)
        if self._pods.outdated:
            view = self._rollout.run()
        self._pods.pause_deployments()
        self._final_view = self._place_primaries(view)

    def run_loop(
        self,
        spec: ClusterSpec,
        decide: ClusterPlanner,
        timeout_s: float = float("inf"),
        *,
        until_outdated: bool = False,
    ) -> ClusterView:
        """Run the reconcile loop for at most `timeout_s` seconds, within the update's deadline. See `_plan_pass`."""
        return reconcile_cluster(
            spec,
            self.session.discovery,
            self.session.dialer,
            deadline_s=timeout_s,
            deadline=self._reporter.deadline,
            operation=self,
            planner=partial(self._plan_pass, decide=decide, until_outdated=until_outdated),
        )

    def _plan_pass(
        self, spec: ClusterSpec, view: ClusterView, *, decide: ClusterPlanner, until_outdated: bool
    ) -> ClusterPlan:
        """Plan one pass of the reconcile loop. These are all the steps from an observation to a plan, in order.

        1. Record the view, for the progress line and for `check_interrupted`.
        2. Add what only Kubernetes shows: that new Pods lack capacity, and which missing members have no data.
        3. With `until_outdated`, end the loop if a Pod is outdated, because that takes a rollout.
        4. Call the pure planner `decide`: `plan`, or one of a rollout.
        5. Hold back the slot migrations that do not fit into their target's memory.

        `reconcile_cluster` then holds back the migrations of keys that are too large, as it does for the agents.
        """
        self._last_view = view
        self._reporter.phases.observe(view)
        self.watch.start_deadline.reset(view.nodes)

        spec = replace(spec, no_spare_capacity=self._pods_lack_capacity)
        marked = mark_members_without_data(spec, view, self.session.discovery)

        if until_outdated:
            observed = ObservedCluster(spec, marked, self._desired.extra_members)
            self._pods.watch(observed, members_missing=bool(marked.missing))
            if self._pods.outdated:
                return Done()

        planned = decide(spec, marked)

        # A return to the last Ready layout may fill the shards, so it is checked only if a store could lose keys.
        may_evict = self._desired.live_settings.get(MAXMEMORY_POLICY, "").startswith("volatile-")
        return self._capacity.filter_plan(spec, view, planned) if self._desired.layout_changed or may_evict else planned

    def _place_primaries(self, view: ClusterView) -> ClusterView:
        """Switch primaries over to their final members, based on where the Pods run after the rollout.

        Repeats up to `_PLACEMENT_ATTEMPTS` times, because a Pod may be rescheduled in the meantime. Any remaining
        imbalance is left to the next update.
        """
        is_new = not self.session.spec.formed
        for _ in range(_PLACEMENT_ATTEMPTS):
            if self._desired.cluster.spread_primaries or self._desired.protects_majority or is_new:
                self._pods.maintain()
            spec = with_placed_primaries(self.session, view, self._pods.pods, self, is_new=is_new)
            if isinstance(plan(spec, view), Done):
                break
            if not is_new:
                serving = {member for member, node in view.nodes.items() if node.role is Role.PRIMARY}
                targets = {Member(shard, ordinal) for shard, ordinal in spec.primaries.items()}
                self._pods.await_dns(targets - serving)
            view = self.run_loop(spec, plan)
        return view

    def check_interrupted(self) -> None:
        """Raise if the update is interrupted or a Pod is stuck. If a Pod lacks capacity, stop the drained shards."""
        self._context.check_interrupted()
        if (view := self._last_view) is not None:
            spec = self.session.spec
            missing = (entry.for_s for entry in view.missing.values())
            state = ClusterState(spec, view)
            check_overloaded(self.session.ref.namespace, state.awaited.values())
            if self.watch.check(missing, spec.all_members, lambda: state.awaited, spec.leaving):
                self._pods_lack_capacity = True
                self._reporter.record_steps(scale_down_drained_shards(self.session.discovery, state))

    def finish(self) -> UpdateResult:
        """Scale down leftover shards, and return the final state."""
        spec = self.session.spec
        view = self._final_view or self._observe()
        self._final_view = None
        if spec.leaving and not self._desired.layout_changed:
            # Pulumi never deletes workloads that are missing from its state, as after a scale-out that was killed
            # and then reverted. If scaling them down fails now, the next `pulumi up` detects it as drift.
            with suppress(ValkeyctlError):
                state = ClusterState(spec, view)
                self._reporter.record_steps(
                    scale_down_drained_shards(self.session.discovery, state, unreachable_after_s=0.0)
                )
        health = report(spec, view)
        pods = self.watch.read_pods(spec.members)
        covered = len(union(health.layout))
        summary = (
            f"{pluralize(spec.shards, 'shard')}, {pluralize(len(spec.members), 'node')}, {covered:,} slots covered"
        )
        return UpdateResult(_health(health, pods), summary, self._topology.outputs(health, pods))

    def diagnose(self, error: ValkeyctlError) -> tuple[Health, str]:
        """Return the health in the error's last observation, or in a new one if it has none."""
        spec = self.session.spec
        pods = self.watch.read_pods(self.session.spec.members)
        view = getattr(error, "view", None)
        if not isinstance(view, ClusterView):
            view = self._observe()
        return _health(report(spec, view), pods), restart_warning(ObservedCluster(spec, view), rollout_pods(pods))

    def _observe(self) -> ClusterView:
        return observe(self.session.spec, self.session.discovery(), self.session.dialer)


def _health(health: Report, pods: list[PodState]) -> Health:
    return Health(
        health.phase,
        (*health.conditions, *(pod_conditions(pods) if pods else ())),
        primaries=dict(health.primaries),
        server_version=health.server_version,
        layout=describe_layout(health.layout) if any(health.layout) else {},
    )
