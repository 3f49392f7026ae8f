"""One update of an instance of any topology: takes the Lease, reconciles or pauses, and writes the status."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Any

from valkeyctl.backup.manifest import start_time_of
from valkeyctl.backup.names import LATEST
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ChangeRefusedError, DeadlineExceededError, ValkeyctlError
from valkeyctl.dataplane.model import Member, join_names, pluralize, pod_name
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.placement.tolerance import tolerance_in, tolerance_warning
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.view import PERSISTENCE_HEALTHY, Phase, Status, View
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.labels import agent_name, backup_name
from valkeyctl.kube.ownership import prune_stale_managed_fields
from valkeyctl.kube.pods.diagnosis import (
    as_remedy,
    mark_served_data,
    overload_advice,
    paused_condition,
    repair_advice,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery, SentinelDiscovery
from valkeyctl.kube.pods.placement import ToleranceCheck
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.kube.records.desired_state import DesiredState, write_desired_state
from valkeyctl.kube.records.status import (
    FailureDetails,
    InstanceStatus,
    keep_bootstrap_progress,
    read_status,
    record_kubernetes_cluster,
    write_finished,
    write_status,
)
from valkeyctl.operations.auth import secret_distribution
from valkeyctl.operations.backup.commands import Backups, describe_contents
from valkeyctl.operations.bootstrap.lifecycle import BootstrapPhase
from valkeyctl.operations.config.verify import verify_config, verify_modules
from valkeyctl.operations.data_loss import await_loss_reports, forget_removed_shards, report_new_losses
from valkeyctl.operations.memory.eviction import prepare_lower_limit
from valkeyctl.operations.memory.servers import read_servers
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.output.progress import Health, ProgressReporter, UpdateFailedError
from valkeyctl.operations.pods.agents import replace_rejected_tokens
from valkeyctl.operations.pods.code import CodeStore
from valkeyctl.operations.pods.egress import EgressWatch
from valkeyctl.operations.pods.repair import (
    restore_replica_counts,
    restore_selector_labels,
    update_autoscaler_annotations,
)
from valkeyctl.operations.pods.watch import await_pods_gone, wait_for_sidecars
from valkeyctl.operations.pods.zones import record_zones
from valkeyctl.operations.props import AssignmentInputs, endpoint_outputs
from valkeyctl.operations.release import read_release, release_after_update
from valkeyctl.operations.rollout.canary import Canary
from valkeyctl.operations.rollout.interim import (
    create_temporary_claims,
    delete_temporary_claims,
    has_temporary_replica,
    interim_spec,
    with_temporary_replica,
)
from valkeyctl.operations.scale_in.replicas import move_primaries
from valkeyctl.operations.session import API_RETRY_S, AnySession, hold_update_lease, kube_client
from valkeyctl.operations.topology.external import await_external_addresses, release_node_ports
from valkeyctl.operations.updater import AnyUpdater, Topology, UpdateContext, health_outputs

#: Seconds to wait for the first Ready Pod after the servers are reconciled. The default probe runs every 2 s.
READY_POD_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 0.3
_MAX_LISTED_BACKUPS = 3


def update(topology: Topology, engine: Engine, *, formed: bool = False) -> dict[str, Any]:
    """Reconcile the instance to its desired state, and return the resource's outputs. Idempotent and resumable.

    Args:
        formed: Whether Pulumi's state records that the instance has been Ready. The status ConfigMap records this too,
            but may have been deleted. The output `formed` has the new value.

    Raises:
        ChangeRefusedError: The instance was lost, and would be recreated without its data.
        LeaseHeldError: Another process holds the instance's Lease.
        UpdateFailedError: The desired state was not reached, a load balancer has no usable address, or a shard came
            back empty without `allowDataLoss`.
        KubeError: A Kubernetes request failed.
    """
    desired = topology.desired
    ref = topology.desired.ref
    deadline = Deadline.after(desired.timeout_s)
    engine.check_interrupted()
    api = kube_client(ref, retry_s=API_RETRY_S)
    # Wait before taking the Lease, so that the agents keep repairing the instance meanwhile.
    topology = await_external_addresses(topology, api, engine, deadline)
    discovery = MemberDiscovery(api, ref.namespace, ref.instance, desired.port)
    with ExitStack() as cleanup:
        lease = cleanup.enter_context(hold_update_lease(api, ref, engine))
        # Read under the Lease: the previous holder may have formed the instance or changed its members and roles.
        previous = read_status(api, ref.namespace, ref.instance)
        if has_never_had_data(previous, formed=formed):
            check_first_contents(desired, api, engine, is_lost=formed)
            formed = False
        recorder = EventRecorder(api, ref.namespace, ref.instance, discovery.workloads())
        formed_before = formed or bool(previous and previous.formed)
        context = UpdateContext(
            engine,
            lease,
            api=api,
            previous=previous,
            formed=formed_before,
            finished=formed or _has_finished(previous),
            reporter=ProgressReporter(api, ref, engine, recorder, deadline),
            cleanup=cleanup,
            egress=cleanup.enter_context(EgressWatch(discovery, desired.members, formed=formed_before)),
        )
        if desired.paused:
            outputs = _pause(topology, context, discovery)
            secret_distribution.write(desired, api, engine)
        else:
            if formed_before and (replaced := replace_rejected_tokens(discovery, context)):
                engine.info(f"replaced the rejected tokens of {pluralize(replaced, 'agent')}")
            _pass_through_interim_spec(topology, context, discovery)
            outputs = _reconcile(topology, context)
        write_finished(api, ref.namespace, ref.instance)
        # Only now have the members stopped redirecting clients to these ports.
        release_node_ports(desired, api)
    for family in (agent_name(ref.instance), backup_name(ref.instance)):
        CodeStore(api, ref.namespace, family, [ref.owner]).delete_unused(engine)
    report_new_losses(previous, desired, api, engine)
    return outputs


def _publish(desired: AssignmentInputs, api: Api, *, formed: bool, rolled_out: bool = False) -> str:
    """Publish the desired state to the agents, which continue toward it if the update does not finish. Idempotent.

    `rolled_out` means that no Pod has an outdated template. Returns the release that the instance now records.
    Raises KubeError: the update must not continue while the agents have a different spec.
    """
    release = read_release(api, desired.ref)
    if rolled_out or not (release or formed):
        release = release_after_update(release, paused=desired.paused)
    write_desired_state(api, desired.namespace, replace(desired.published(formed=formed), release=release))
    return release


def _record_new_warnings(recorder: EventRecorder, previous: DesiredState | None, spec: DesiredState) -> None:
    """Record one Event for each configuration warning that the previous spec did not have."""
    for reason, message in spec.warnings.items():
        if previous is None or reason not in previous.warnings:
            recorder.warning(reason, message)


def _has_finished(status: InstanceStatus | None) -> bool:
    # An interrupted destroy has deleted the dynamic resource, which may not return to Pulumi's state.
    return status is not None and status.finished and not status.destroying


def _pass_through_interim_spec(topology: Topology, context: UpdateContext, discovery: MemberDiscovery) -> None:
    """Roll out under the interim spec, if there is one, and switch back from any temporary replicas."""
    desired = topology.desired
    interim = interim_spec(desired, discovery, context.previous, formed=context.formed)
    keeps_replicas = desired.replicas or (interim is not None and interim.has_temporary_replica)
    if has_temporary_replica(context.previous) and not keeps_replicas:
        _run_interim(replace(topology, desired=with_temporary_replica(desired)), context, rolls_out=False)
    if interim is not None:
        _run_interim(replace(topology, desired=interim), context, rolls_out=True)


def _run_interim(topology: Topology, context: UpdateContext, *, rolls_out: bool) -> None:
    desired = topology.desired
    updater = topology.start_update(context)
    reporter = context.reporter
    _begin(updater, context)
    try:
        if rolls_out:
            _roll_out(updater, BootstrapPhase(desired, context), context)
            await_aofs(updater.session, reporter.deadline, context)
        if desired.has_temporary_replica:
            move_primaries(desired.ref, 0, updater, is_cluster=desired.cluster is not None)
            first = {f"s{shard}": pod_name(desired.instance, Member(shard, 0)) for shard in range(desired.shards)}
            reporter.write(replace(reporter.status, primaries=first))
    except ValkeyctlError as error:
        raise _report_failure(error, updater, reporter) from error
    context.previous = read_status(context.api, desired.namespace, desired.instance)


def _begin(updater: AnyUpdater, context: UpdateContext) -> None:
    # Keep the previous spec in the status until `prepare` has passed: a cluster's capacity check may refuse the change,
    # and a replication group must first leave the Sentinels that this spec names.
    previous = context.previous
    spec = (previous and previous.desired) or updater.session.desired.published(formed=False)
    context.reporter.begin(previous, spec, formed=context.formed, finished=context.finished)


def _roll_out(updater: AnyUpdater, bootstrap: BootstrapPhase, context: UpdateContext) -> str:
    """Publish the updater's spec, reconcile the servers and replace the outdated Pods. Return the recorded release."""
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
    _record_new_warnings(reporter.recorder, previous, spec)
    release = _publish(desired, context.api, formed=context.formed)
    secret_distribution.write_before_rollout(desired, previous, context.api)
    prune_stale_managed_fields(context.api, session.ref.namespace, session.discovery.workloads())
    create_temporary_claims(desired, session.discovery)
    reporter.record_steps(
        restore_replica_counts(session.discovery, session.spec.members, temporary=desired.has_temporary_replica)
    )
    reporter.record_steps(
        restore_selector_labels(context.api, read_pod_states(session.discovery, session.spec.all_members))
    )
    has_stale_annotations = update_autoscaler_annotations(session.discovery, only_copies=True)
    prepare_lower_limit(session, context)
    zones = record_zones(session, context.previous.zones if context.previous else {})  # For the Pods of a rollout.
    updater.reconcile()
    if has_stale_annotations:
        update_autoscaler_annotations(session.discovery, only_copies=False)
    updater.apply_zones(record_zones(session, zones))
    return release


def _reconcile(topology: Topology, context: UpdateContext) -> dict[str, Any]:
    updater = topology.start_update(context)
    reporter = context.reporter
    engine = context.engine
    session = updater.session
    bootstrap = BootstrapPhase(topology.desired, context)
    _begin(updater, context)
    try:
        release = _roll_out(updater, bootstrap, context)
        if not topology.desired.replicas:
            delete_temporary_claims(context.api, session.ref.namespace, session.ref.instance)
        for warning in verify_config(session, reporter.deadline, updater, locked=bootstrap.is_locked):
            engine.warn(warning)
        verify_modules(session, topology.desired.modules)
        wait_for_sidecars(updater.watch, session.members, reporter.deadline, context)
        if not updater.is_fenced:
            _await_ready_pod(updater, context)
        _try_new_release(release, updater, context)
        context.check_interrupted()
        release = _publish(topology.desired, context.api, formed=context.formed, rolled_out=True)
        updater.complete_upgrade()
        secret_distribution.write(topology.desired, context.api, engine)
        if bootstrap.is_due:
            # From the first key on, the agents must protect the data as they do in any formed instance.
            reporter.record_formed(updater.finish().health)
            _publish(topology.desired, context.api, formed=True)
            bootstrap.run(updater)
        result = updater.finish()
        forget_removed_shards(session)
        await_loss_reports(session, context)
        context.check_interrupted()  # Only the holder of the Lease may record success.
    except ValkeyctlError as error:
        raise _report_failure(error, updater, reporter) from error
    for condition in result.health.conditions:
        if condition.type == PERSISTENCE_HEALTHY and condition.status is Status.FALSE:
            engine.warn(condition.message)
    reporter.succeed(_with_tolerance(result.health, updater, context), result.summary)
    if not context.formed:
        _publish(topology.desired, context.api, formed=True)
    return {**result.outputs, **bootstrap.outputs, "formed": True, "release": release}


def _with_tolerance(health: Health, updater: AnyUpdater, context: UpdateContext) -> Health:
    """Add the condition `FaultTolerant`, and warn of a new risk."""
    session = updater.session
    previous = context.previous or InstanceStatus("")
    check = ToleranceCheck(context.api, session.ref.namespace, session.desired)
    tolerance = check.conditions(health.phase, health.primaries, updater.watch.read_pods(session.members))
    if tolerance != tolerance_in(previous.conditions) and (risk := tolerance_warning(tolerance)):
        context.warn(risk)
    return replace(health, conditions=(*health.conditions, *tolerance))


def _await_ready_pod(updater: AnyUpdater, context: UpdateContext) -> None:
    """Wait until one Pod is Ready, so that resources that depend on the instance can connect to its Service.

    The readiness probes of a new cluster pass only after its slots are assigned. A timeout is only a warning: the
    servers are reconciled, and a cause such as a full volume must not block the rest of the update.
    """
    ref = updater.session.ref
    pods = list[PodState]()
    for _ in Poll("a Pod to pass its readiness probe", READY_POD_TIMEOUT_S, _POLL_INTERVAL_S, context):
        pods = updater.watch.read_pods(updater.session.members)
        if not pods or any(pod.ready and not pod.terminating for pod in pods):
            return
    context.warn(
        f"Service {ref.instance} has no endpoints: no Pod became Ready within {READY_POD_TIMEOUT_S:.0f} s. "
        f"Find the cause with `kubectl -n {ref.namespace} describe pod {pods[0].pod}`."
    )


def _try_new_release(recorded: str, updater: AnyUpdater, context: UpdateContext) -> None:
    """Wait until a Pod has stayed Ready, if the update is about to replace the `recorded` release (ADR 31).

    A rollout has done so already, unless no Pod kept the old code: with a single Pod, or after a pause.
    """
    if not recorded or recorded == release_after_update(recorded, paused=False):
        return
    if Canary(updater.session.discovery, context.reporter.deadline).wait(updater.session.members, context):
        updater.reconcile()  # The Lease has kept the agents from repairing the instance meanwhile.


def _report_failure(error: ValkeyctlError, updater: AnyUpdater, reporter: ProgressReporter) -> ValkeyctlError:
    """Record the failure in the status, and return the error to show to the user."""
    pods = updater.watch.read_pods(updater.session.spec.all_members)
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


def _pause(topology: Topology, context: UpdateContext, discovery: MemberDiscovery) -> dict[str, Any]:
    """Publish the paused spec, wait until all Pods are gone, and return the outputs."""
    api = context.api
    previous = context.previous
    ref = topology.desired.ref
    recorder = context.reporter.recorder
    spec = topology.desired.published(formed=False)
    sentinels = spec.sentinel_config
    own_sentinels = [SentinelDiscovery(api, ref.namespace, sentinels.set_name)] if sentinels and sentinels.own else []

    def write(status: InstanceStatus) -> None:
        write_status(api, ref.namespace, ref.instance, ref.owner, status)

    if previous is not None and previous.desired is not None and spec.replication is not None:
        # Keep the previous Sentinel settings: on resume, those Sentinels must be updated if others take over, or if
        # the members' addresses have changed.
        replication = replace(spec.replication, sentinel=previous.desired.sentinel_config)
        spec = replace(spec, replication=replication, external=previous.desired.external)
    status = replace(
        previous or InstanceStatus(str(Phase.INITIALIZING)),
        formed=context.formed,
        finished=_has_finished(previous),
        destroying=False,
        desired=spec,
        applied_steps=(),
        failure="",
        failure_details=FailureDetails(),
        observer=context.reporter.observer,
    )
    write(status)
    _record_new_warnings(recorder, previous.desired if previous else None, spec)
    _publish(topology.desired, api, formed=context.formed)
    try:
        for pods in (discovery, *own_sentinels):
            await_pods_gone(ref.instance, pods, spec.shards, context.reporter.deadline, context)
    except UpdateFailedError as error:
        with suppress(KubeError):  # A failed status write must not hide the original error.
            write(replace(status, phase=str(Phase.DEGRADED), failure=error.problem, failed_process=status.observer))
        recorder.phase(str(Phase.DEGRADED), error.problem, warning=True)
        raise
    keep_bootstrap_progress(api, ref.namespace, ref.instance)
    release = _publish(topology.desired, api, formed=context.formed, rolled_out=True)
    status, roles = topology.finish_pause(context, status)
    condition = paused_condition(())
    write(replace(status, phase=str(Phase.PAUSED), conditions=(condition,), finished=True, observed_at=""))
    recorder.phase(str(Phase.PAUSED), condition.message, warning=False)
    context.engine.info(f"{Phase.PAUSED}: all Pods have stopped")
    return {
        **health_outputs(Phase.PAUSED, (condition,), status.server_version),
        **endpoint_outputs(topology.desired),
        **roles,
        "formed": status.formed,
        "release": release,
    }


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


def has_never_had_data(status: InstanceStatus | None, *, formed: bool) -> bool:
    """Return whether neither a client nor a bootstrap can have written a key. `formed` is from Pulumi's state."""
    if status is None or (formed and not status.original):
        return False
    is_pending = status.bootstrap is not None and status.bootstrap.is_preparing
    return not status.formed or (is_pending and not status.finished)


def check_first_contents(desired: AssignmentInputs, api: Api, engine: Engine, *, is_lost: bool) -> None:
    """Check that an instance without any data may start with what its spec declares. Changes no data.

    This runs before the agents get a desired state, so a refused instance accepts no write and takes no backup (ADR 8).

    Args:
        is_lost: Whether Pulumi's state records that the instance has been Ready. In a new stack, only the backups
            reveal that.

    Raises:
        ChangeRefusedError: Earlier data would be abandoned, and `allowDataLoss` is not set.
        JobError, BackupNotConfiguredError, KubeError: The backups cannot be listed.
    """
    spec = desired.bootstrap
    location = desired.backup_location
    restores_own_latest = spec is not None and spec.backup == LATEST and spec.location == location
    if desired.source is not None or restores_own_latest:
        return
    backups = _earlier_backups(desired, api, engine) if location else {}
    if spec is None:
        outcome = "start empty"
        expects_data = location or desired.persistent or desired.bootstrapped
        is_loss = bool(backups or (is_lost and expects_data))
    else:
        outcome = f"be filled from {spec.origin}"
        is_loss = bool(backups) and list(backups)[-1] != spec.backup
    if not is_loss:
        return
    cause = _describe_backups(backups, location)
    # An origin that was already in the spec before the loss is no decision about the newer backups.
    if desired.allow_data_loss or (spec is not None and spec.origin != desired.previous_origin):
        engine.warn(f"{desired.instance} existed before, and will {outcome}: {cause}")
        return
    restore = "`bootstrap: {backup: {name: latest}}`" if backups else "`bootstrap` to a copy of the data"
    raise ChangeRefusedError(
        f"the instance existed before, and would {outcome}",
        where=desired.instance,
        cause=cause,
        remedy=f"To restore it, set {restore} and run `pulumi up`. To let it {outcome}, set `allowDataLoss: true` for "
        "one run. See docs/how-to/restore.md#recover-a-lost-namespace.",
    )


def _earlier_backups(desired: AssignmentInputs, api: Api, engine: Engine) -> dict[str, str]:
    """Return the contents of each backup that may be the instance's, by name and oldest first. Runs a Job."""
    names = (desired.namespace, desired.instance)
    listing = Backups(api, *names, engine).list()
    backups = {
        backup["name"]: describe_contents(backup["keys"], backup["sizeBytes"])
        for backup in listing["backups"]
        if (backup["namespace"], backup["instance"]) == names or backup["owner"] == desired.owner
    }
    # Only the name shows the age of an unreadable backup. The Job has logged a warning with the cause.
    newest = max(filter(start_time_of, backups), default="")
    return backups | {name: "unreadable" for name in listing["unreadable"] if name > newest}


def _describe_backups(backups: Mapping[str, str], location: str) -> str:
    if not backups:
        no_backup = f", and {location} has no backup of it" if location else ""
        return f"its Pods and volumes are gone{no_backup}"
    newest = ", ".join(f"{name} ({backups[name]})" for name in reversed(list(backups)[-_MAX_LISTED_BACKUPS:]))
    return f"its newest backups in {location} are {newest}"
