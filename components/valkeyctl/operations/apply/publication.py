"""The publication of a spec to the agents and the workloads, and the report of a failed update."""

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline, describe_failing_syncs
from valkeyctl.dataplane.errors import DeadlineExceededError, ValkeyctlError
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.view import ClusterView, Phase
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.pods.diagnosis import (
    as_remedy,
    mark_served_data,
    overload_advice,
    repair_advice,
)
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.records.desired_state import DesiredState, write_desired_state
from valkeyctl.kube.records.status import (
    InstanceStatus,
    read_status,
    record_kubernetes_cluster,
)
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.inputs.session import AnySession
from valkeyctl.operations.observe.release import read_release, release_after_update
from valkeyctl.operations.observe.servers import read_servers
from valkeyctl.operations.plan.model import SpecOverrides
from valkeyctl.operations.steps.auth import secret_distribution
from valkeyctl.operations.steps.bootstrap.lifecycle import BootstrapPhase
from valkeyctl.operations.steps.memory.eviction import prepare_lower_limit
from valkeyctl.operations.steps.memory.stall import FAILING_SYNC_REMEDY
from valkeyctl.operations.steps.pods.repair import (
    label_temporary_pods,
    restore_replica_counts,
    restore_selector_labels,
    update_autoscaler_annotations,
)
from valkeyctl.operations.steps.pods.zones import record_zones
from valkeyctl.operations.steps.progress import ProgressReporter
from valkeyctl.operations.steps.rollout.temporary_replicas import (
    create_temporary_claims,
    is_rejected,
    make_room,
)
from valkeyctl.operations.steps.updater import AnyUpdater, Topology, UpdateContext


class ActiveSpec:
    """The spec under which the current stage runs, with an `Updater` that is connected to its members.

    The caller must hold the instance's Lease. Methods raise like those of `Updater`.

    Attributes:
        release: The release that the instance records. Valid after `publish`.
    """

    def __init__(self, topology: Topology, overrides: SpecOverrides, context: UpdateContext) -> None:
        """Connect to the instance, and write the initial status. Raises SecretMissingError or another KubeError."""
        self.overrides = overrides
        self.updater = topology.with_overrides(overrides).start_update(context)
        self.desired = self.updater.session.desired
        self.bootstrap = BootstrapPhase(self.desired, context)
        self.release = ""
        self._context = context
        self._is_published = False
        self._has_stale_annotations = False
        self._zones: Mapping[str, str] = context.previous.zones if context.previous else {}
        # Keep the previous spec in the status until `prepare` has passed: a cluster's capacity check may refuse the
        # change, and a replication group must first leave the Sentinels that this spec names.
        previous = context.previous
        spec = (previous and previous.desired) or self.desired.published(formed=False)
        context.reporter.begin(previous, spec, formed=context.formed, finished=context.finished)

    def publish(self) -> None:
        """Publish the spec, and scale the workloads to it. A second call does nothing.

        This also prepares what new Pods need: Secrets, zones, and data that fits a lower memory limit.
        """
        if self._is_published:
            return
        context = self._context
        reporter = context.reporter
        desired = self.desired
        if desired.backup_location:
            record_kubernetes_cluster(context.api, desired.namespace, desired.instance)
        self.updater.prepare()
        self.bootstrap.prepare(self.updater)
        if reporter.status.desired != (spec := desired.published(formed=False)):
            reporter.write(replace(reporter.status, desired=spec))
        previous = context.previous.desired if context.previous else None
        record_new_warnings(reporter.recorder, previous, spec)
        self.release = publish(desired, context.api, formed=context.formed)
        secret_distribution.write_before_rollout(desired, previous, context.api)
        self._scale_workloads(is_routine=bool(previous and previous.has_extra_copy))
        session = self.updater.session
        self._has_stale_annotations = update_autoscaler_annotations(session.discovery, only_copies=True)
        prepare_lower_limit(session, context)
        self._zones = record_zones(session, self._zones)  # For the Pods of a rollout.
        self._is_published = True

    def _scale_workloads(self, *, is_routine: bool) -> None:
        context = self._context
        desired = self.desired
        discovery = self.updater.session.discovery
        create_temporary_claims(desired, discovery)
        scaled = restore_replica_counts(discovery, desired.members, temporary=bool(self.overrides.temporary_replicas))
        context.reporter.record_steps(scaled, debug=is_routine)
        label_temporary_pods(discovery, desired)
        pods = read_pod_states(discovery, self.updater.session.spec.all_members)
        context.reporter.record_steps(restore_selector_labels(context.api, pods))
        if any(map(is_rejected, pods)):
            make_room(desired, discovery, context)

    def annotate_final_pods(self) -> None:
        """Update the autoscaler annotations and the zones, which depend on the Pods that the last stage has left."""
        session = self.updater.session
        if self._has_stale_annotations:
            update_autoscaler_annotations(session.discovery, only_copies=False)
        self.updater.apply_zones(record_zones(session, self._zones))

    def await_new_pods(self) -> bool:
        """Fail if a new Pod has crashed during the update, and wait for one that crashed before it (ADR 17).

        If the update is about to record another release, also wait until a Pod has stayed Ready with it (ADR 31). A
        rollout normally makes that test before it replaces its second Pod. It cannot if the instance has a single Pod,
        or if all Pods start with the new code after a pause.

        Returns whether it had to wait. The caller must then reconcile again, because the agents repair nothing while
        the update holds the Lease.
        """
        is_new_release = self.release not in ("", release_after_update(self.release, paused=False))
        return self._context.canary.wait(self.desired.members, self._context, proves_code=is_new_release)

    def close(self) -> None:
        """Close the connections, and store the current status in the context for the next `ActiveSpec`."""
        self.updater.connections.close()
        self._context.previous = read_status(self._context.api, self.desired.namespace, self.desired.instance)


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


def has_finished(status: InstanceStatus | None) -> bool:
    """Return whether the status shows that an update has completed, and that no destroy has begun since. Pure."""
    # An interrupted destroy has deleted the dynamic resource, which may not return to Pulumi's state.
    return status is not None and status.finished and not status.destroying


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
    if isinstance(view, ClusterView | ReplicationView):
        pods = mark_served_data(pods, view.outcomes.values())
        # The planner knows only that members are missing, so its remedy may discard their data. The Pods show why they
        # are missing, so the advice that follows from them goes first.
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
        for _ in Poll("the servers to write their AOFs", deadline, POLL_S, operation):
            servers = read_servers(pool, session.discovery())
            if not (busy := [str(member) for member, server in servers.items() if server.aof_busy]):
                return
    raise DeadlineExceededError(
        f"the AOF of {join_names(busy)} is incomplete",
        cause="its rewrite is still running, or fails and is retried",
        remedy="Check the server's log and the free space on its volume, then run `pulumi up` again.",
    )
