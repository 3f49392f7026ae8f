"""The loop of an update: observe, plan, and run the first stage (ADR 34)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import BlockedError, MigrationRefusedError
from valkeyctl.dataplane.model import pod_name
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.operations.apply.fallback import check_fallback, was_foreseen
from valkeyctl.operations.apply.publication import ActiveSpec, await_aofs
from valkeyctl.operations.inputs.props import ExtraCopyMode
from valkeyctl.operations.observe.instance import ObservedPods, observe_pods
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.observe.resize import (
    ResizePlan,
    describe_obstacles,
)
from valkeyctl.operations.observe.surge import read_surge
from valkeyctl.operations.plan.model import (
    History,
    Migrate,
    Reconcile,
    Replace,
    Resize,
    ScaleIn,
    Shape,
    Stage,
    Surge,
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
from valkeyctl.operations.steps.rollout.surge import (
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
        surge = read_surge(context.api, desired.ref, desired.replicas, context.previous)
        self.active = ActiveSpec(topology, Shape(surge), context)
        self._discovery = self.active.updater.session.discovery

    def run(self) -> None:
        """Run stages until the instance is reconciled. Idempotent and resumable. Raises like `Updater`."""
        self.active.updater.wait_for_controller()
        while not self._history.has_run(Reconcile):
            pods = self._observe()
            plan = plan_update(self._desired, pods.state, self._history)
            stage = plan.stages[0]
            self._announce(plan, pods.resize)
            try:
                self._run_stage(stage, pods)
            except NoRoomError as error:
                if not plan.surge.optional:
                    raise
                self._history = replace(self._history, no_room=error.cause)
                self._start_over()
            else:
                self._history = replace(self._history, stages=(*self._history.stages, stage))

    def _observe(self) -> ObservedPods:
        surge = self.active.shape.surge
        pods = observe_pods(self._desired, self._discovery, PendingWrites(), surge=surge, formed=self._context.formed)
        migration = self.active.updater.pending_migration(rollout_pods(pods.live))
        return replace(pods, state=replace(pods.state, migration=migration))

    def _announce(self, plan: UpdatePlan, resize: ResizePlan) -> None:
        """Show the next stage, and warn of what the plan does without. Raises NoRoomError if it must not."""
        context = self._context
        is_first = self._history == History()
        if not plan.only_reconciles:
            context.progress(f"stage: {plan.stages[0].name}")
        if is_first and not resize.resizes:  # Otherwise the `Resizer` warns.
            for line in describe_obstacles(resize.obstacles):
                context.warn(line)
        if plan.surge.obstacle and self._desired.extra_copy is ExtraCopyMode.REQUIRED:
            raise NoRoomError.because(plan.surge.obstacle)
        if plan.surge.obstacle and not self._has_warned:
            self._has_warned = True
            context.warn(fallback_warning(plan.surge.obstacle))
            context.reporter.recorder.warning("NoExtraCopy", fallback_warning(plan.surge.obstacle))

    def _run_stage(self, stage: Stage, pods: ObservedPods) -> None:
        match stage:
            case Resize():
                self._resize(pods.resize)
            case Surge():
                self._surge(stage.shape, pods.live)
            case Replace():
                self._replace(stage.shape)
            case Migrate():
                self._migrate(stage)
            case ScaleIn():
                self._move_primaries(self._desired.replicas + stage.shape.surge)
                self._publish(stage.shape)
            case Reconcile():
                self._publish(Shape()).reconcile()

    def _resize(self, plan: ResizePlan) -> None:
        """Resize Pods in place. The next plan replaces those that stay outdated (ADR 33)."""
        updater = self.active.updater
        if plan.updated:
            prepare_lower_limit(updater.session, self._context)
        with ConnectionPool(updater.session.dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
            Resizer(self.active.desired, self._discovery, pool, updater).run(plan)
        self._start_over()

    def _surge(self, shape: Shape, pods: Sequence[PodState]) -> None:
        """Add temporary Pods. If an extra copy cannot start, remove all of them again."""
        is_checked = any(was_foreseen(pod, self._desired.workload_revision) for pod in pods)
        if self.active.desired.replicas == 0 and not is_checked:
            check_fallback(self._desired, self._discovery, pods, self._context.engine)
            self._context.reporter.deadline.restart()
        extended = shape.of(self._desired)
        if extended.has_extra_copy:
            reporter = self._context.reporter
            base = self._publish(replace(shape, surge=shape.surge - 1))
            try:
                ExtraPods(extended, self._discovery, reporter.deadline, base.updater).start()
            except BlockedError:
                if any(pod.ready for pod in read_pod_states(self._discovery, extended.extra_members)):
                    self._move_primaries(base.desired.replicas)
                reporter.record_steps(restore_replica_counts(self._discovery, base.desired.members), debug=True)
                raise
        self._publish(shape)

    def _replace(self, shape: Shape) -> None:
        active = self._publish(shape)
        active.updater.replace_pods()
        if shape == Shape():
            return
        # A temporary Pod has run the new code the longest. Without it, the wait would start over.
        if active.try_new_release():
            active.updater.replace_pods()
        await_aofs(active.updater.session, self._context.reporter.deadline, self._context)

    def _migrate(self, stage: Migrate) -> None:
        try:
            self._publish(stage.shape).updater.migrate_slots()
        except MigrationRefusedError:
            # A key that is too large for the old Pods may fit into the new ones. The next plan tries again there.
            if not stage.precedes_rollout:
                raise

    def _move_primaries(self, replicas: int) -> None:
        """Switch every primary over to a member that a spec with `replicas` has."""
        desired = self.active.desired
        reporter = self._context.reporter
        label_temporary_pods(self._discovery, desired)  # For `make_room` and `clean_up_temporary_replicas`.
        if primary := move_primaries(desired.ref, replicas, self.active.updater, is_cluster=bool(desired.cluster)):
            reporter.write(replace(reporter.status, primaries={"s0": pod_name(desired.instance, primary)}))

    def _publish(self, shape: Shape) -> ActiveSpec:
        if shape != self.active.shape:
            self._activate(shape)
        self.active.publish()
        return self.active

    def _start_over(self) -> None:
        """Reset the deadline, the timers of the Pods and the known members, which a long attempt has made stale."""
        self._context.reporter.deadline.restart()
        self._activate(self.active.shape)

    def _activate(self, shape: Shape) -> None:
        self.active.close()
        self.active = ActiveSpec(self._topology, shape, self._context)
