"""One update of an instance of any topology: takes the Lease, runs the stages or pauses, and writes the status."""

from collections.abc import Generator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError, MigrationRefusedError, ValkeyctlError
from valkeyctl.dataplane.model import Member, pluralize, pod_name
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.labels import CLUSTER, agent_name, backup_name
from valkeyctl.kube.ownership import prune_stale_managed_fields
from valkeyctl.kube.parallel import meanwhile
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.kube.records.load_requirements import LoadRequirements
from valkeyctl.kube.records.status import (
    read_status,
    write_finished,
    write_load_requirements,
)
from valkeyctl.kube.stray_endpoints import delete_stray_endpoints, find_stray_slices
from valkeyctl.operations.apply.completion import Completion
from valkeyctl.operations.apply.consent import using_consent
from valkeyctl.operations.apply.fallback import check_fallback, was_foreseen
from valkeyctl.operations.apply.pause import complete_pause
from valkeyctl.operations.apply.publication import ActiveSpec, await_aofs, has_finished, report_failure
from valkeyctl.operations.check.first_contents import check_first_contents, has_never_had_data
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, ClusterInputs, ExtraCopyMode
from valkeyctl.operations.inputs.session import API_RETRY_S, hold_update_lease, kube_client
from valkeyctl.operations.observe.instance import ObservedPods, observe_pods
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.observe.resize import (
    ResizePlan,
    describe_obstacles,
)
from valkeyctl.operations.observe.temporary_replicas import read_temporary_replicas
from valkeyctl.operations.observe.watched import WatchedDiscovery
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
from valkeyctl.operations.steps.auth import secret_distribution, secret_switch
from valkeyctl.operations.steps.certificates.issuer import cover_load_balancers
from valkeyctl.operations.steps.data_loss import report_new_losses
from valkeyctl.operations.steps.manual_changes import disown_template_defaults
from valkeyctl.operations.steps.memory.eviction import prepare_lower_limit
from valkeyctl.operations.steps.memory.resize import Resizer
from valkeyctl.operations.steps.overrides import keep_late_settings, refuse_during_hold, remove_ended_overrides
from valkeyctl.operations.steps.pods.agents import replace_rejected_tokens
from valkeyctl.operations.steps.pods.code import CodeStore
from valkeyctl.operations.steps.pods.egress import EgressWatch
from valkeyctl.operations.steps.pods.repair import (
    label_temporary_pods,
    restore_replica_counts,
)
from valkeyctl.operations.steps.progress import ProgressReporter
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.temporary_replicas import (
    ExtraPods,
    NoRoomError,
    fallback_warning,
)
from valkeyctl.operations.steps.scale_in.replicas import move_primaries
from valkeyctl.operations.steps.updater import Topology, UpdateContext
from valkeyctl.operations.topology.external import await_external_addresses, release_node_ports


def update(
    topology: Topology, engine: Engine, *, formed: bool = False, has_valid_tokens: bool = False
) -> dict[str, Any]:
    """Reconcile the instance to its desired state, and return the resource's outputs. Idempotent and resumable.

    Args:
        formed: Whether Pulumi's state records that the instance has been Ready. The status ConfigMap records this too,
            but may have been deleted. The output `formed` has the new value.
        has_valid_tokens: Whether the agents' tokens were just checked. A second check would connect to every Pod again.

    Raises:
        ChangeRefusedError: The instance was lost, and would be recreated without its data.
        LeaseHeldError: Another process holds the instance's Lease.
        UpdateFailedError: The desired state was not reached, a load balancer has no usable address, or a shard came
            back empty without `allowDataLoss`.
        KubeError: A Kubernetes request failed.
    """
    desired = topology.desired
    deadline = Deadline.after(desired.timeout_s)
    engine.check_interrupted()
    api = kube_client(desired.ref, retry_s=API_RETRY_S)
    # Wait before taking the Lease, so that the agents keep repairing the instance meanwhile.
    topology = await_external_addresses(topology, api, engine, deadline)
    cover_load_balancers(topology.desired, api, engine)
    with (
        _lock_instance(desired, api, engine, deadline, formed=formed) as context,
        using_consent(desired, context.previous, api),
    ):
        status_before = context.previous  # The stages overwrite that attribute.
        _delete_stray_endpoints(desired, context)
        if desired.paused:
            outputs = complete_pause(topology, context)
        else:
            if context.formed and not has_valid_tokens:
                _repair_tokens(context)
            _prepare(desired, context)
            outputs = _apply(topology, context)
        _finish(desired, context)
    families = (agent_name(desired.instance), backup_name(desired.instance))
    stores = [CodeStore(api, desired.namespace, family, [desired.owner]) for family in families]
    with meanwhile(*(partial(store.delete_unused, engine) for store in stores)):
        report_new_losses(status_before, desired, api, engine)
    return outputs


def _apply(topology: Topology, context: UpdateContext) -> dict[str, Any]:
    """Run the stages and the phases after them, and return the outputs. A failure is also recorded in the status."""
    stages = StageRunner(topology, context)
    try:
        stages.run()
        completion = Completion(stages.active, context)
        completion.verify_pods()
        completion.verify_isolation()
        release = completion.record_release()
        secret_distribution.write(topology.desired, context.api, context.engine)
        completion.load_data()
        result = completion.observe_result()
    except ValkeyctlError as error:
        raise report_failure(error, stages.active.updater, context.reporter) from error
    completion.record_success(result)
    return {**result.outputs, **stages.active.bootstrap.outputs, "formed": True, "release": release}


class StageRunner:
    """The executor of the stages of one update, which observes, plans, and runs the first stage (ADR 34).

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
            self._context.canary.begin(pods.live)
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
        # Wait for the new Pods now, because the temporary replicas have run the longest.
        if active.await_new_pods():
            active.updater.replace_pods()  # Repair whatever has failed meanwhile.
        if overrides != SpecOverrides():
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


@contextmanager
def _lock_instance(
    desired: AssignmentInputs, api: Api, engine: Engine, deadline: Deadline, *, formed: bool
) -> Generator[UpdateContext]:
    """Hold the instance's Lease, and provide the context of the update.

    Raises ChangeRefusedError if an override conflicts, or a lost instance would be recreated without its data.
    """
    ref = desired.ref
    discovery = WatchedDiscovery(api, ref.namespace, ref.instance, desired.port)
    with closing(discovery), ExitStack() as cleanup:
        lease = cleanup.enter_context(hold_update_lease(api, ref, engine))
        # The first lists also start the watches.
        with meanwhile(partial(refuse_during_hold, api, ref), discovery.workloads, discovery.pods):
            # Read under the Lease: the previous holder may have formed the instance or changed its members and roles.
            previous = read_status(api, ref.namespace, ref.instance)
        keep_late_settings(desired, discovery, engine)
        if has_never_had_data(previous, formed=formed):
            # If Pulumi's state records a formed instance, that one was lost, and this update starts a new one.
            check_first_contents(desired, api, engine, is_lost=formed)
            formed = False
        recorder = EventRecorder(api, ref.namespace, ref.instance, discovery.workloads())
        formed_before = formed or bool(previous and previous.formed)
        yield UpdateContext(
            engine,
            lease,
            api=api,
            discovery=discovery,
            previous=previous,
            formed=formed_before,
            finished=formed or has_finished(previous),
            reporter=ProgressReporter(api, ref, engine, recorder, deadline),
            cleanup=cleanup,
            egress=cleanup.enter_context(EgressWatch(discovery, desired.members, formed=formed_before)),
            canary=Canary(discovery, deadline, desired.min_ready_s, has_modules=bool(desired.modules)),
        )


def _delete_stray_endpoints(desired: AssignmentInputs, context: UpdateContext) -> None:
    """Delete the endpoints of a selector that `Preflight` has not removed. They would not follow a switchover."""
    if desired.architecture == CLUSTER:
        return
    for service, slices in find_stray_slices(context.api, desired.namespace, desired.instance).items():
        delete_stray_endpoints(context.api, desired.namespace, service, slices)
        context.engine.info(f"deleted the endpoints of an added selector from Service {service}")


def _repair_tokens(context: UpdateContext) -> None:
    if replaced := replace_rejected_tokens(context.discovery, context):
        context.engine.info(f"replaced the rejected tokens of {pluralize(replaced, 'agent')}")


def _prepare(desired: AssignmentInputs, context: UpdateContext) -> None:
    """Repair the workloads' managed fields, and begin a change of password Secrets."""
    # This can change the Pod templates, on which the plan depends.
    prune_stale_managed_fields(context.api, desired.namespace, context.discovery.workloads())
    disown_template_defaults(context.api, desired.namespace, context.discovery.workloads())
    secret_switch.begin(desired, context.previous.desired if context.previous else None, context.api)


def _finish(desired: AssignmentInputs, context: UpdateContext) -> None:
    """Record that the update is complete, and give up the previous passwords and node ports."""
    settings = {**(desired.settings or {}).get("restart", {}), **desired.live_settings}
    requirements = LoadRequirements.of(settings, desired.modules, cluster=desired.architecture == CLUSTER)
    with meanwhile(partial(write_load_requirements, context.api, desired.namespace, desired.instance, requirements)):
        secret_switch.finish(desired, context.api, context.engine)
        remove_ended_overrides(desired, context.discovery, context.engine)
    write_finished(context.api, desired.namespace, desired.instance)
    # Only now have the members stopped redirecting clients to these ports.
    release_node_ports(desired, context.api)
