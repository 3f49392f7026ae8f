"""The loop of an update: observe, plan, and run the first stage (ADR 34)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import BlockedError, MigrationRefusedError
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.operations.apply.fallback import check_fallback, was_foreseen
from valkeyctl.operations.apply.publication import ActiveSpec, await_aofs
from valkeyctl.operations.inputs.props import ClusterInputs, ExtraCopyMode
from valkeyctl.operations.observe.instance import ObservedPods, observe_pods
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.observe.resize import (
    ResizePlan,
    describe_obstacles,
)
from valkeyctl.operations.observe.temporary_replicas import read_temporary_replicas
from valkeyctl.operations.plan.model import (
    AddTemporaryReplicas,
    History,
    Migrate,
    Reconcile,
    RemoveTemporaryReplicas,
    Resize,
    RollingUpdate,
    SpecOverrides,
    Stage,
    UpdatePlan,
)
from valkeyctl.operations.plan.rollout_model import rollout_pods
from valkeyctl.operations.plan.update import plan_update
from valkeyctl.operations.steps.memory.eviction import prepare_lower_limit
from valkeyctl.operations.steps.memory.resize import Resizer
from valkeyctl.operations.steps.pods.repair import (
    label_temporary_pods,
    restore_replica_counts,
)
from valkeyctl.operations.steps.rollout.temporary_replicas import (
    ExtraPods,
    NoRoomError,
    fallback_warning,
)
from valkeyctl.operations.steps.scale_in.replicas import move_primaries
from valkeyctl.operations.steps.updater import Topology, UpdateContext


class StageRunner:
    """The executor of the stages of one update, which holds the instance's Lease.

    Attributes:
        active: The spec of the latest stage. After `run`, it is the desired one.
    """

    def __init__(self, topology: Topology, context: UpdateContext) -> None:
        """Connect to the instance. Raises SecretMissingError or another KubeError."""
        desired = topology.desired
        self._topology = topology
        self._desired = desired
        self._context = context
        self._history = History()
        self._has_warned = False
        temporary_replicas = read_temporary_replicas(context.api, desired.ref, desired.replicas, context.previous)
        self.active = ActiveSpec(topology, SpecOverrides(temporary_replicas), context)
        self._discovery = self.active.updater.session.discovery

    def run(self) -> None:
        """Run stages until the instance is reconciled. Idempotent and resumable. Raises like `Updater`."""
        self.active.updater.wait_for_controller()
        while not self._history.has_run(Reconcile):
            pods = self._observe()
            self._context.crashes.begin(pods.live)
            plan = plan_update(self._desired, pods.state, self._history)
            stage = plan.stages[0]
            self._announce(plan, pods.resize)
            try:
                self._run_stage(stage, pods)
            except NoRoomError as error:
                if not plan.temporary_replicas.optional:
                    raise
                self._history = replace(self._history, no_room=error.cause)
                self._start_over()
            else:
                self._history = replace(self._history, stages=(*self._history.stages, stage))

    def _observe(self) -> ObservedPods:
        temporary_replicas = self.active.overrides.temporary_replicas
        pods = observe_pods(
            self._desired,
            self._discovery,
            PendingWrites(),
            temporary_replicas=temporary_replicas,
            formed=self._context.formed,
        )
        migration = self.active.updater.pending_migration(rollout_pods(pods.live))
        return replace(pods, state=replace(pods.state, migration=migration))

    def _announce(self, plan: UpdatePlan, resize: ResizePlan) -> None:
        """Log the next stage. Warn if Pods cannot be resized in place, or if there is no room for extra copies.

        Raises NoRoomError instead of the second warning if `rollout.extraCopy` is `Required`.
        """
        context = self._context
        is_first = self._history == History()
        if not plan.only_reconciles:
            context.progress(f"stage: {plan.stages[0].name}")
        if is_first and not resize.resizes:  # Otherwise the `Resizer` warns.
            for line in describe_obstacles(resize.obstacles):
                context.warn(line)
        if plan.temporary_replicas.obstacle and self._desired.extra_copy is ExtraCopyMode.REQUIRED:
            raise NoRoomError.because(plan.temporary_replicas.obstacle)
        if plan.temporary_replicas.obstacle and not self._has_warned:
            self._has_warned = True
            context.warn(fallback_warning(plan.temporary_replicas.obstacle))
            context.reporter.recorder.warning("NoExtraCopy", fallback_warning(plan.temporary_replicas.obstacle))

    def _run_stage(self, stage: Stage, pods: ObservedPods) -> None:
        match stage:
            case Resize():
                self._resize(pods.resize)
            case AddTemporaryReplicas():
                self._add_temporary_replicas(stage, pods.live)
            case RollingUpdate():
                self._replace(stage.overrides)
            case Migrate():
                self._migrate(stage)
            case RemoveTemporaryReplicas():
                self._move_primaries(self._desired.replicas + stage.overrides.temporary_replicas)
                self._publish(stage.overrides)
            case Reconcile():
                active = self._publish(SpecOverrides())
                active.updater.reconcile()  # `ClusterUpdater` or `ReplicationUpdater`, in `operations/topology/`.
                active.annotate_final_pods()

    def _resize(self, plan: ResizePlan) -> None:
        """Resize Pods in place. The next plan replaces those that stay outdated (ADR 33)."""
        updater = self.active.updater
        if plan.updated:
            prepare_lower_limit(updater.session, self._context)
        with ConnectionPool(updater.session.dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
            Resizer(self.active.desired, self._discovery, pool, updater).run(plan)
        self._start_over()

    def _add_temporary_replicas(self, stage: AddTemporaryReplicas, pods: Sequence[PodState]) -> None:
        """Start the members of `stage` beside the existing `pods`, and publish a spec that includes them."""
        first_replicas = [member for member in stage.members if member.ordinal < EXTRA_ORDINAL]
        extra_copies = [member for member in stage.members if member.ordinal == EXTRA_ORDINAL]
        is_checked = any(was_foreseen(pod, self._desired.workload_revision) for pod in pods)
        if first_replicas and not is_checked:
            check_fallback(self._desired, self._discovery, pods, self._context.engine)
            self._context.reporter.deadline.restart()
        if extra_copies:
            self._start_extra_copies(extra_copies, stage.overrides)
        self._publish(stage.overrides)

    def _start_extra_copies(self, members: Sequence[Member], overrides: SpecOverrides) -> None:
        """Start the Pods before the published spec includes them. If one cannot start, remove all of them again."""
        reporter = self._context.reporter
        before = self._publish(replace(overrides, temporary_replicas=overrides.temporary_replicas - 1))
        try:
            ExtraPods(overrides.apply_to(self._desired), self._discovery, reporter.deadline, before.updater).start(
                members
            )
        except BlockedError:
            if any(pod.ready for pod in read_pod_states(self._discovery, members)):
                self._move_primaries(before.desired.replicas)
            reporter.record_steps(restore_replica_counts(self._discovery, before.desired.members), debug=True)
            raise

    def _replace(self, overrides: SpecOverrides) -> None:
        """Replace the outdated Pods. If the rollout has temporary replicas, also wait until they can safely leave."""
        active = self._publish(overrides)
        active.updater.replace_pods()
        if active.check_new_pods():
            active.updater.replace_pods()
        if overrides == SpecOverrides():
            return
        # The Pods of a new release must stay Ready for a while. Wait for that now: the temporary replicas have run its
        # code the longest, so the wait is shortest. The second call repairs whatever has failed meanwhile.
        if active.try_new_release():
            active.updater.replace_pods()
        await_aofs(active.updater.session, self._context.reporter.deadline, self._context)

    def _migrate(self, stage: Migrate) -> None:
        try:
            self._publish(stage.overrides).updater.migrate_slots()
        except MigrationRefusedError:
            # A key that is too large for the old Pods may fit into the new ones. The next plan tries again there.
            if not stage.precedes_rollout:
                raise

    def _move_primaries(self, replicas: int) -> None:
        """Switch over each primary whose ordinal is above `replicas`, because its Pod is about to be removed."""
        desired = self.active.desired
        reporter = self._context.reporter
        label_temporary_pods(self._discovery, desired)  # For `make_room` and `clean_up_temporary_replicas`.
        is_cluster = isinstance(desired, ClusterInputs)
        if primary := move_primaries(desired.ref, replicas, self.active.updater, is_cluster=is_cluster):
            reporter.write(replace(reporter.status, primaries={"s0": pod_name(desired.instance, primary)}))

    def _publish(self, overrides: SpecOverrides) -> ActiveSpec:
        if overrides != self.active.overrides:
            self._activate(overrides)
        self.active.publish()
        return self.active

    def _start_over(self) -> None:
        """Restart the deadline, and connect to the instance again.

        A resize or a failed start of extra copies can take minutes. That time must not count against the next stage,
        and the members may have changed meanwhile.
        """
        self._context.reporter.deadline.restart()
        self._activate(self.active.overrides)

    def _activate(self, overrides: SpecOverrides) -> None:
        self.active.close()
        self.active = ActiveSpec(self._topology, overrides, self._context)
