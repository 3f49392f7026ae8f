"""The stages of an update: the steps that run under each spec, and the interim specs before the final one (ADR 32)."""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import NamedTuple

from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline, describe_failing_syncs
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError, ValkeyctlError
from valkeyctl.dataplane.model import Member, join_names, pod_name
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.view import Phase, View
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.pods.diagnosis import (
    as_remedy,
    mark_served_data,
    overload_advice,
    repair_advice,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.kube.records.desired_state import DesiredState, write_desired_state
from valkeyctl.kube.records.status import (
    read_status,
    record_kubernetes_cluster,
)
from valkeyctl.operations.auth import secret_distribution
from valkeyctl.operations.bootstrap.lifecycle import BootstrapPhase
from valkeyctl.operations.memory.eviction import prepare_lower_limit
from valkeyctl.operations.memory.servers import read_servers
from valkeyctl.operations.memory.stall import FAILING_SYNC_REMEDY
from valkeyctl.operations.move.execute import abandonment_warning, cancel_move, end_move, is_only_a_move, start_move
from valkeyctl.operations.output.progress import ProgressReporter
from valkeyctl.operations.pods.repair import (
    label_temporary_pods,
    restore_replica_counts,
    restore_selector_labels,
    update_autoscaler_annotations,
)
from valkeyctl.operations.pods.zones import record_zones
from valkeyctl.operations.props import AssignmentInputs, ExtraCopyMode
from valkeyctl.operations.release import read_release, release_after_update
from valkeyctl.operations.resize.execute import Resizer
from valkeyctl.operations.resize.fallback import check_fallback
from valkeyctl.operations.resize.plan import Resize, needs_only_resize, plan_headroom, plan_resize
from valkeyctl.operations.rollout.canary import Canary
from valkeyctl.operations.rollout.extra_copy import (
    ExtraPods,
    NoRoomError,
    fallback_warning,
    find_obstacle,
    needs_extra_copy,
)
from valkeyctl.operations.rollout.interim import (
    create_temporary_claims,
    interim_spec,
    is_unfinished,
    with_extra_copy,
    with_remaining_replicas,
)
from valkeyctl.operations.rollout.volumes import VolumeReplacer
from valkeyctl.operations.scale_in.replicas import move_primaries
from valkeyctl.operations.session import AnySession
from valkeyctl.operations.updater import AnyUpdater, Topology, UpdateContext

_POLL_INTERVAL_S = 0.3


def pass_through_interim_spec(topology: Topology, context: UpdateContext, discovery: MemberDiscovery) -> None:
    """Resize Pods or start a move, roll out under the interim spec, if there is one, and leave any temporary replicas.

    A temporary replica is removed by the first later spec that lacks it.
    """
    desired = topology.desired
    current = with_remaining_replicas(desired, context.api, context.previous)
    volumes = VolumeReplacer(discovery, desired.volumes)
    pods = volumes.read_pods(desired.members)
    temporary = read_pod_states(discovery, current.temporary_members) if current.temporary_members else []
    headroom = plan_headroom(discovery, [*pods, *temporary], desired.workload_revision)
    if headroom or any(needs_only_resize(pod, desired.workload_revision) for pod in pods):
        _resize_in_place(replace(topology, desired=current), context, headroom)
        pods = volumes.read_pods(desired.members)
    elif start_move(topology, context, discovery, pods):
        pods = volumes.read_pods(desired.members)
    context.cleanup.callback(end_move, context.api, pods)
    interim = interim_spec(desired, pods, formed=context.formed, is_resumed=bool(current.temporary_members))
    if current.has_extra_copy:
        uses_extra_copy = desired.extra_copy is not ExtraCopyMode.DISABLED and is_unfinished(pods)
    else:
        uses_extra_copy = context.formed and needs_extra_copy(desired, pods)
    if uses_extra_copy:
        try:
            if not current.has_extra_copy:
                _start_extra_pods(replace(topology, desired=interim), context, pods)
            current = with_extra_copy(interim)
            _run_interim(replace(topology, desired=current), context, remaining=desired.replicas)
        except NoRoomError as error:
            _do_without_extra_copy(context, pods, error.cause)
        else:
            return
    if current.replicas > interim.replicas:
        with _stage(replace(topology, desired=current), context) as updater:
            _leave_temporary_replicas(updater, context, interim.replicas)
    if interim is not desired:
        _run_interim(replace(topology, desired=interim), context, remaining=desired.replicas)


def _do_without_extra_copy(context: UpdateContext, pods: Sequence[PodState], cause: str) -> None:
    """Warn that the rollout continues without extra copies. A move is not worth that risk, and is canceled."""
    if is_only_a_move(pods):
        cancel_move(context.api, pods)
        context.warn(abandonment_warning(f"no extra copy: {cause}"))
    else:
        context.warn(fallback_warning(cause))
        context.reporter.recorder.warning("NoExtraCopy", fallback_warning(cause))


@contextmanager
def _stage(topology: Topology, context: UpdateContext) -> Generator[AnyUpdater]:
    """Provide the updater of a spec that precedes the final one. Report any error, except a tolerated NoRoomError."""
    desired = topology.desired
    updater = topology.start_update(context)
    begin_stage(updater, context)
    try:
        yield updater
    except ValkeyctlError as error:
        if not isinstance(error, NoRoomError) or desired.extra_copy is ExtraCopyMode.REQUIRED:
            raise report_failure(error, updater, context.reporter) from error
        context.reporter.deadline.restart()
        context.previous = read_status(context.api, desired.namespace, desired.instance)
        raise
    finally:
        updater.connections.close()
    context.previous = read_status(context.api, desired.namespace, desired.instance)


def _resize_in_place(topology: Topology, context: UpdateContext, headroom: Mapping[Member, Resize]) -> None:
    """Resize the Pods that need nothing else or `headroom`. The rollout replaces those that stay outdated (ADR 33)."""
    desired = topology.desired
    with _stage(topology, context) as updater:
        session = updater.session
        # After `pulumi up --target`, a workload may lack the desired template.
        pods = [pod for pod in updater.observe_pods() if pod.template_revision == desired.workload_revision]
        plan = plan_resize(session.discovery, pods, desired.workload_revision, desired.size)
        if plan.resizes:
            prepare_lower_limit(session, context)
        with ConnectionPool(session.dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
            Resizer(desired, session.discovery, pool, updater).run(replace(plan, resizes={**headroom, **plan.resizes}))
        if plan.resizes and desired.may_add_replica and context.formed:
            pods = read_pod_states(session.discovery, desired.members)
            check_fallback(desired, session.discovery, pods, context.engine)
    context.reporter.deadline.restart()


def _start_extra_pods(topology: Topology, context: UpdateContext, pods: Sequence[PodState]) -> None:
    """Start the Pods of the extra copies, which the topology's spec lacks. If one cannot start, remove them all."""
    desired = topology.desired
    with _stage(topology, context) as updater:
        if obstacle := find_obstacle(desired, context.api, pods):
            raise NoRoomError.because(obstacle)
        _prepare_for_pods(updater, BootstrapPhase(desired, context), context)
        discovery = updater.session.discovery
        extended = with_extra_copy(desired)
        try:
            ExtraPods(extended, discovery, context.reporter.deadline, updater).start()
        except BlockedError:
            if any(pod.ready for pod in read_pod_states(discovery, extended.extra_members)):
                _leave_temporary_replicas(updater, context, desired.replicas)
            context.reporter.record_steps(restore_replica_counts(discovery, desired.members), debug=True)
            raise


def _run_interim(topology: Topology, context: UpdateContext, *, remaining: int) -> None:
    """Roll out under an interim spec, and prepare the return to `remaining` replicas per shard."""
    with _stage(topology, context) as updater:
        release = roll_out(updater, BootstrapPhase(topology.desired, context), context)
        # A temporary replica has run the new code the longest. Without it, the wait would start over.
        try_new_release(release, updater, context)
        await_aofs(updater.session, context.reporter.deadline, context)
        if topology.desired.temporary_members:
            _leave_temporary_replicas(updater, context, remaining)


def _leave_temporary_replicas(updater: AnyUpdater, context: UpdateContext, remaining: int) -> None:
    """Switch every primary over to a member that a spec with `remaining` replicas has."""
    desired = updater.session.desired
    label_temporary_pods(updater.session.discovery, desired)  # For `clean_up_temporary_replicas`.
    if primary := move_primaries(desired.ref, remaining, updater, is_cluster=desired.cluster is not None):
        context.reporter.write(replace(context.reporter.status, primaries={"s0": pod_name(desired.instance, primary)}))


def begin_stage(updater: AnyUpdater, context: UpdateContext) -> None:
    """Write the initial status of a stage."""
    # Keep the previous spec in the status until `prepare` has passed: a cluster's capacity check may refuse the change,
    # and a replication group must first leave the Sentinels that this spec names.
    previous = context.previous
    spec = (previous and previous.desired) or updater.session.desired.published(formed=False)
    context.reporter.begin(previous, spec, formed=context.formed, finished=context.finished)


def roll_out(updater: AnyUpdater, bootstrap: BootstrapPhase, context: UpdateContext) -> str:
    """Publish the updater's spec, reconcile the servers and replace the outdated Pods. Return the recorded release."""
    session = updater.session
    prepared = _prepare_for_pods(updater, bootstrap, context)
    updater.reconcile()
    if prepared.has_stale_annotations:
        update_autoscaler_annotations(session.discovery, only_copies=False)
    updater.apply_zones(record_zones(session, prepared.zones))
    return prepared.release


def try_new_release(recorded: str, updater: AnyUpdater, context: UpdateContext) -> None:
    """Wait until a Pod has stayed Ready, if the update is about to replace the `recorded` release (ADR 31).

    A rollout has done so already, unless no Pod kept the old code: with a single Pod, or after a pause.
    """
    if context.is_release_tried or not recorded or recorded == release_after_update(recorded, paused=False):
        return
    if Canary(updater.session.discovery, context.reporter.deadline).wait(updater.session.members, context):
        updater.reconcile()  # The Lease has kept the agents from repairing the instance meanwhile.
    context.is_release_tried = True


class _Prepared(NamedTuple):
    """The results of `publish`, `record_zones` and `update_autoscaler_annotations` before a rollout."""

    release: str
    zones: Mapping[str, str]
    has_stale_annotations: bool


def _prepare_for_pods(updater: AnyUpdater, bootstrap: BootstrapPhase, context: UpdateContext) -> _Prepared:
    """Publish the updater's spec, and do all else that must precede the start of a Pod with it. Idempotent."""
    session = updater.session
    reporter = context.reporter
    desired = updater.session.desired
    if desired.backup_location:
        record_kubernetes_cluster(context.api, session.ref.namespace, session.ref.instance)
    updater.prepare()
    bootstrap.prepare(updater)
    if reporter.status.desired != (spec := desired.published(formed=False)):
        reporter.write(replace(reporter.status, desired=spec))
    previous = context.previous.desired if context.previous else None
    record_new_warnings(reporter.recorder, previous, spec)
    release = publish(desired, context.api, formed=context.formed)
    secret_distribution.write_before_rollout(desired, previous, context.api)
    create_temporary_claims(desired, session.discovery)
    scaled = restore_replica_counts(session.discovery, session.spec.members, temporary=bool(desired.temporary_members))
    reporter.record_steps(scaled, debug=bool(previous and previous.has_extra_copy))
    label_temporary_pods(session.discovery, desired)
    reporter.record_steps(
        restore_selector_labels(context.api, read_pod_states(session.discovery, session.spec.all_members))
    )
    has_stale_annotations = update_autoscaler_annotations(session.discovery, only_copies=True)
    prepare_lower_limit(session, context)
    zones = record_zones(session, context.previous.zones if context.previous else {})  # For the Pods of a rollout.
    return _Prepared(release, zones, has_stale_annotations)


def publish(desired: AssignmentInputs, api: Api, *, formed: bool, rolled_out: bool = False) -> str:
    """Publish the desired state to the agents, which continue toward it if the update does not finish. Idempotent.

    `rolled_out` means that no Pod has an outdated template. Returns the release that the instance now records.
    Raises KubeError: the update must not continue while the agents have a different spec.
    """
    release = read_release(api, desired.ref)
    if rolled_out or not (release or formed):
        release = release_after_update(release, paused=desired.paused)
    write_desired_state(api, desired.namespace, replace(desired.published(formed=formed), release=release))
    return release


def record_new_warnings(recorder: EventRecorder, previous: DesiredState | None, spec: DesiredState) -> None:
    """Record one Event for each configuration warning that the previous spec did not have."""
    for reason, message in spec.warnings.items():
        if previous is None or reason not in previous.warnings:
            recorder.warning(reason, message)


def report_failure(error: ValkeyctlError, updater: AnyUpdater, reporter: ProgressReporter) -> ValkeyctlError:
    """Record the failure in the status, and return the error to show to the user."""
    pods = updater.watch.read_pods(updater.session.spec.all_members)
    if isinstance(error, DeadlineExceededError) and (failing := reporter.deadline.failing_syncs):
        error.cause = "; ".join(filter(None, (error.cause, describe_failing_syncs(failing))))
        error.remedy = FAILING_SYNC_REMEDY
    view = getattr(error, "view", None)
    if isinstance(view, View | ReplicationView):
        pods = mark_served_data(pods, view.outcomes.values())
        # The planner knows only that these members are missing, and its remedy may discard their data.
        fixes = [*repair_advice(pods), *overload_advice(updater.session.ref.namespace, view.missing.values())]
        error.remedy = " Alternatively: ".join(filter(None, (as_remedy(fixes), error.remedy)))
    try:
        health, risk = updater.diagnose(error)
    except ValkeyctlError:
        return reporter.fail(error, Phase.UNREACHABLE, pods)
    reporter.record_health(health)
    return reporter.fail(error, health.phase, pods, risk)


def await_aofs(session: AnySession, deadline: Deadline, operation: Operation) -> None:
    """Wait until no server is writing a complete AOF, so that each volume has its member's data. Read-only.

    Raises DeadlineExceededError, or the errors of `operation`.
    """
    busy: list[str] = []
    with ConnectionPool(session.dialer, timeout_s=TIMEOUT_S) as pool:
        for _ in Poll("the servers to write their AOFs", deadline, _POLL_INTERVAL_S, operation):
            servers = read_servers(pool, session.discovery())
            if not (busy := [str(member) for member, server in servers.items() if server.aof_busy]):
                return
    raise DeadlineExceededError(
        f"the AOF of {join_names(busy)} is incomplete",
        cause="its rewrite is still running, or fails and is retried",
        remedy="Check the server's log and the free space on its volume, then run `pulumi up` again.",
    )
