"""One update of an instance of any topology: takes the Lease, reconciles or pauses, and writes the status."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from typing import Any

from valkeyctl.backup.manifest import start_time_of
from valkeyctl.backup.names import LATEST
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.placement.tolerance import tolerance_in, tolerance_warning
from valkeyctl.dataplane.view import PERSISTENCE_HEALTHY, Phase, Status
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.labels import agent_name, backup_name
from valkeyctl.kube.ownership import prune_stale_managed_fields
from valkeyctl.kube.pods.diagnosis import (
    paused_condition,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery, SentinelDiscovery
from valkeyctl.kube.pods.placement import ToleranceCheck
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.kube.records.status import (
    FailureDetails,
    InstanceStatus,
    keep_bootstrap_progress,
    read_status,
    write_finished,
    write_status,
)
from valkeyctl.operations.apply.publication import publish, record_new_warnings, report_failure
from valkeyctl.operations.apply.stages import StageRunner
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, endpoint_outputs
from valkeyctl.operations.inputs.session import API_RETRY_S, hold_update_lease, kube_client
from valkeyctl.operations.observe.watched import WatchedDiscovery
from valkeyctl.operations.steps.auth import secret_distribution, secret_switch
from valkeyctl.operations.steps.backup.commands import Backups, describe_contents
from valkeyctl.operations.steps.config.verify import verify_config, verify_modules
from valkeyctl.operations.steps.data_loss import await_loss_reports, forget_removed_shards, report_new_losses
from valkeyctl.operations.steps.pods.agents import replace_rejected_tokens
from valkeyctl.operations.steps.pods.code import CodeStore
from valkeyctl.operations.steps.pods.egress import EgressWatch
from valkeyctl.operations.steps.pods.watch import await_pods_gone, wait_for_sidecars
from valkeyctl.operations.steps.progress import Health, ProgressReporter, UpdateFailedError
from valkeyctl.operations.steps.rollout.temporary_replicas import (
    clean_up_temporary_replicas,
)
from valkeyctl.operations.steps.updater import AnyUpdater, Topology, UpdateContext, health_outputs
from valkeyctl.operations.topology.external import await_external_addresses, release_node_ports

#: Seconds to wait for the first Ready Pod after the servers are reconciled. The default probe runs every 2 s.
READY_POD_TIMEOUT_S = 30.0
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
    discovery = WatchedDiscovery(api, ref.namespace, ref.instance, desired.port)
    with closing(discovery), ExitStack() as cleanup:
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
            discovery=discovery,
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
            # This can change the Pod templates, on which the plan depends.
            prune_stale_managed_fields(api, ref.namespace, discovery.workloads())
            secret_switch.begin(desired, previous.desired if previous else None, api)
            outputs = _reconcile(topology, context)
        secret_switch.finish(desired, api, engine)
        write_finished(api, ref.namespace, ref.instance)
        # Only now have the members stopped redirecting clients to these ports.
        release_node_ports(desired, api)
    for family in (agent_name(ref.instance), backup_name(ref.instance)):
        CodeStore(api, ref.namespace, family, [ref.owner]).delete_unused(engine)
    report_new_losses(previous, desired, api, engine)
    return outputs


def _has_finished(status: InstanceStatus | None) -> bool:
    # An interrupted destroy has deleted the dynamic resource, which may not return to Pulumi's state.
    return status is not None and status.finished and not status.destroying


def _reconcile(topology: Topology, context: UpdateContext) -> dict[str, Any]:
    reporter = context.reporter
    engine = context.engine
    runner = StageRunner(topology, context)
    try:
        runner.run()
        updater = runner.active.updater
        bootstrap = runner.active.bootstrap
        session = updater.session
        if context.formed and topology.desired.replicas < EXTRA_ORDINAL:
            clean_up_temporary_replicas(topology.desired, session.discovery, context)
        for warning in verify_config(session, reporter.deadline, updater, locked=bootstrap.is_locked):
            engine.warn(warning)
        verify_modules(session, topology.desired.modules)
        wait_for_sidecars(updater.watch, session.members, reporter.deadline, context)
        if not updater.is_fenced:
            _await_ready_pod(updater, context)
        if runner.active.try_new_release():
            updater.reconcile()
        context.check_interrupted()
        release = publish(topology.desired, context.api, formed=context.formed, rolled_out=True)
        secret_distribution.write(topology.desired, context.api, engine)
        if bootstrap.is_due:
            # From the first key on, the agents must protect the data as they do in any formed instance.
            reporter.record_formed(updater.finish().health)
            publish(topology.desired, context.api, formed=True)
            bootstrap.run(updater)
        result = updater.finish()
        forget_removed_shards(session)
        await_loss_reports(session, context)
        context.check_interrupted()  # Only the holder of the Lease may record success.
    except ValkeyctlError as error:
        raise report_failure(error, runner.active.updater, reporter) from error
    for condition in result.health.conditions:
        if condition.type == PERSISTENCE_HEALTHY and condition.status is Status.FALSE:
            engine.warn(condition.message)
    reporter.succeed(_with_tolerance(result.health, updater, context), result.summary)
    if not context.formed:
        publish(topology.desired, context.api, formed=True)
    return {**result.outputs, **bootstrap.outputs, "formed": True, "release": release}


def _with_tolerance(health: Health, updater: AnyUpdater, context: UpdateContext) -> Health:
    """Add the condition `FaultTolerant`, and warn of a new risk."""
    session = updater.session
    previous = context.previous or InstanceStatus("")
    check = ToleranceCheck(context.api, session.ref.namespace, session.desired)
    pods = updater.watch.read_pods(session.members)
    tolerance = check.conditions(health.phase, health.primaries, pods)
    is_new = tolerance != tolerance_in(previous.conditions)
    if is_new and (risk := tolerance_warning(tolerance)):
        context.warn(risk)
    return replace(health, conditions=(*health.conditions, *tolerance))


def _await_ready_pod(updater: AnyUpdater, context: UpdateContext) -> None:
    """Wait until one Pod is Ready, so that resources that depend on the instance can connect to its Service.

    The readiness probes of a new cluster pass only after its slots are assigned. A timeout is only a warning: the
    servers are reconciled, and a cause such as a full volume must not block the rest of the update.
    """
    ref = updater.session.ref
    pods = list[PodState]()
    for _ in Poll("a Pod to pass its readiness probe", READY_POD_TIMEOUT_S, POLL_S, context):
        pods = updater.watch.read_pods(updater.session.members)
        if not pods or any(pod.ready and not pod.terminating for pod in pods):
            return
    context.warn(
        f"Service {ref.instance} has no endpoints: no Pod became Ready within {READY_POD_TIMEOUT_S:.0f} s. "
        f"Find the cause with `kubectl -n {ref.namespace} describe pod {pods[0].pod}`."
    )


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
    record_new_warnings(recorder, previous.desired if previous else None, spec)
    publish(topology.desired, api, formed=context.formed)
    try:
        for pods in (discovery, *own_sentinels):
            await_pods_gone(ref.instance, pods, spec.shards, context.reporter.deadline, context)
    except UpdateFailedError as error:
        with suppress(KubeError):  # A failed status write must not hide the original error.
            write(replace(status, phase=str(Phase.DEGRADED), failure=error.problem, failed_process=status.observer))
        recorder.phase(str(Phase.DEGRADED), error.problem, warning=True)
        raise
    keep_bootstrap_progress(api, ref.namespace, ref.instance)
    release = publish(topology.desired, api, formed=context.formed, rolled_out=True)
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
    restore = "`bootstrap: {backup: {name: <backup>}}`" if backups else "`bootstrap` to a copy of the data"
    raise ChangeRefusedError(
        f"the instance existed before, and would {outcome}",
        where=desired.instance,
        cause=cause,
        remedy=f"To restore it, set {restore} and run `pulumi up`. To let it {outcome}, set `allowDataLoss: true` for "
        "one run. See docs/how-to/restore.md#recover-a-lost-namespace.",
    )


def _earlier_backups(desired: AssignmentInputs, api: Api, engine: Engine) -> dict[str, str]:
    """Return the contents of each backup that may be the instance's, by name and oldest first. Runs a Job.

    If there is none, warns of the backups that the instance may have taken in another namespace.
    """
    names = (desired.namespace, desired.instance)
    listing = Backups(api, *names, engine).list()
    # An incomplete or misdated backup also shows that the instance had data. Neither counts as the newest.
    listed = [*listing.get("excluded", ()), *listing["backups"]]
    backups = {
        backup["name"]: describe_contents(backup["keys"], backup["sizeBytes"])
        for backup in listed
        if (backup["namespace"], backup["instance"]) == names
    }
    namesakes = {backup["namespace"]: backup["name"] for backup in listed if backup["instance"] == desired.instance}
    if namesakes and not backups and desired.bootstrap is None:
        found = sorted((f"{name} of {other}/{desired.instance}" for other, name in namesakes.items()), reverse=True)
        engine.warn(
            f"{desired.instance} starts empty, although {desired.backup_location} has backups from another namespace: "
            f"{', '.join(found[:_MAX_LISTED_BACKUPS])}. If it has moved, name its backup in `bootstrap.backup.name`."
        )
    # Only the name shows the age of an unreadable backup. The Job has logged a warning with the cause.
    newest = max(filter(start_time_of, backups), default="")
    return backups | {name: "unreadable" for name in listing["unreadable"] if name > newest}


def _describe_backups(backups: Mapping[str, str], location: str) -> str:
    if not backups:
        no_backup = f", and {location} has no backup of it" if location else ""
        return f"its Pods and volumes are gone{no_backup}"
    newest = ", ".join(f"{name} ({backups[name]})" for name in reversed(list(backups)[-_MAX_LISTED_BACKUPS:]))
    return f"its newest backups in {location} are {newest}"
