"""`Topology` and its `Updater`, and the records that they exchange with the shared update and drift flows."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from typing import Any, Self

from valkeyctl.dataplane.cluster.conditions import Report
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.connection.reuse import ReusingDialer
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import ClusterSpec
from valkeyctl.dataplane.operation import Operation, Progress
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Plan, PlanLine
from valkeyctl.dataplane.reconcile.progress import SlotSizes
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.replication.conditions import GroupReport
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.placement import ToleranceCheck
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.inputs.props import AssignmentInputs, ClusterInputs, GroupInputs, Props
from valkeyctl.operations.inputs.session import REPLY_TIMEOUT_S, AnySession, Session
from valkeyctl.operations.observe.instance import ObservedPods
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.plan.model import PendingMigration, SpecOverrides, UpdatePlan
from valkeyctl.operations.plan.rollout_model import Pods
from valkeyctl.operations.steps.pods.egress import EgressWatch
from valkeyctl.operations.steps.pods.watch import PodWatch
from valkeyctl.operations.steps.pods.zones import set_server_zones
from valkeyctl.operations.steps.progress import Health, ProgressReporter, PulumiOperation
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.replacer import PodReplacer


@dataclass(frozen=True)
class DriftQuery:
    """The parameters of one comparison of an instance with its desired state.

    Attributes:
        formed: Whether the instance has ever been Ready.
        pending: The writes that Pulumi makes before the update.
        moving: The slots that change shard between the old and new layouts. Unless it is None, the data that remains to
            migrate is measured too.
        timeout_s: Seconds to wait for a member's reply, in each of at most two attempts.
        spec_changed: Whether an update follows, whatever the comparison finds.
    """

    formed: bool = False
    pending: PendingWrites = field(default_factory=PendingWrites)
    moving: SlotSet | None = None
    timeout_s: float = REPLY_TIMEOUT_S
    spec_changed: bool = False


@dataclass(frozen=True)
class MigrationEstimate:
    """The slot migration that an update of a cluster would perform.

    Attributes:
        size: The size of the slots that must migrate, or None if it was not measured.
        migrated: The planned slots that have already migrated.
        capacity_problem: The warning or refusal for slots that do not fit into their target shards, or "".
    """

    size: SlotSizes | None = None
    migrated: SlotSet = EMPTY
    capacity_problem: str = ""


@dataclass(frozen=True)
class DriftObservation:
    """The result of comparing an instance with its desired state.

    Attributes:
        up_to_date: Whether the servers, their Pods and any Sentinels match the desired state.
        todo: Descriptions of the first steps that an update would take.
        published: Whether the agents have the current desired state.
        problem: Why the instance could not be observed, or "".
        plan: The stages of an update.
        resize: The preview lines about resizes in place.
        rollout: Descriptions of the Pod replacements and switchovers that an update would perform, in order.
        data_loss: The data loss that blocks an update unless `allowDataLoss` is set.
        promotion: The preview lines that even a changed spec does not hide, for steps that promote or may lose data.
        overrides: A line for each override that is in force. They are drift, but no reason for an update.
        successor: The instance whose cutover has locked the clients of this one out, or "". That is no drift.
        outputs: The resource's outputs.
        tolerance: The condition `FaultTolerant`, if it applies. It is no output, because it changes without drift.
    """

    up_to_date: bool
    todo: tuple[PlanLine, ...] = ()
    published: bool = False
    problem: str = ""
    plan: UpdatePlan = field(default_factory=UpdatePlan)
    resize: tuple[str, ...] = ()
    rollout: tuple[str, ...] = ()
    data_loss: Blocked | None = None
    promotion: str = ""
    migration: MigrationEstimate = field(default_factory=MigrationEstimate)
    overrides: tuple[str, ...] = ()
    successor: str = ""
    outputs: Mapping[str, Any] = field(default_factory=dict[str, Any])
    tolerance: tuple[Condition, ...] = ()

    def describe_data_loss(self, *, allowed: bool, has_backups: bool = False) -> str:
        """Return the preview line about lost data, or "" if none is lost. `allowed` is whether it has consent."""
        if self.data_loss is None:
            return ""
        if allowed:
            line = f"accept DATA LOSS because `allowDataLoss` is set: {self.data_loss.reason}"
        else:
            line = f"stop to prevent data loss: {self.data_loss.reason}. {self.data_loss.remedy}"
        restore = "`valkeyctl backup list` shows the backups, and `bootstrap.inPlace` replaces all data with one."
        return f"{line.rstrip('. ')}. {restore}" if has_backups else line

    @property
    def steps(self) -> tuple[str, ...]:
        """Return the lines of `todo`, except the one that `describe_data_loss` reports."""
        return tuple(line.text for line in self.todo if self.data_loss is None or line.blocked != self.data_loss)

    def needs_update(self, outputs: Mapping[str, Any]) -> bool:
        """Return whether an update would change the instance or the resource's stored `outputs`.

        The outputs can be stale: an agent may have repaired a problem that the last refresh recorded.
        """
        return not (self.up_to_date and self.published and outputs.get("phase") == self.outputs.get("phase"))


def data_loss_blocker(plan: Callable[[bool], Plan[Any]]) -> Blocked | None:
    """Return the blocker that `allowDataLoss` would lift, or None. See `DriftObservation.data_loss`.

    `plan` returns the plan with or without consent.
    """
    if_refused, if_allowed = (_blocker(plan(allowed)) for allowed in (False, True))
    return None if if_refused == if_allowed else if_refused


def _blocker(plan: Plan[Any]) -> Blocked | None:
    if isinstance(plan, Done):
        return None
    if isinstance(plan, Blocked):
        return plan
    return plan.blocked


def tolerance_of(
    session: AnySession, health: Report | GroupReport | Health, pods: Sequence[PodState]
) -> tuple[Condition, ...]:
    """Return the condition `FaultTolerant` for the placement of `pods`, or () if it does not apply."""
    check = ToleranceCheck(session.api, session.ref.namespace, session.desired.published())
    return check.conditions(health.phase, health.primaries, pods)


def health_outputs(phase: Phase, conditions: Sequence[Condition], server_version: str = "") -> dict[str, Any]:
    """Return the outputs that describe the health of an instance of any topology.

    Outputs must be stable, or every drift check would fail. Condition messages are omitted, because they contain times
    and offsets.
    """
    return {
        "phase": str(phase),
        "conditions": [{"type": item.type, "status": str(item.status), "reason": item.reason} for item in conditions],
        **({"server_version": server_version} if server_version else {}),
    }


@dataclass(kw_only=True)
class UpdateContext(PulumiOperation):
    """The state that the update flow shares with an `Updater` while it holds the instance's Lease.

    Attributes:
        discovery: The watched view of the Pods and workloads.
        previous: The status before this update, or None if there was none.
        formed: Whether the instance has ever been Ready.
        finished: Whether an earlier update has completed.
        cleanup: Closes connections when the update ends.
    """

    api: Api
    discovery: MemberDiscovery
    previous: InstanceStatus | None
    formed: bool
    finished: bool
    reporter: ProgressReporter
    cleanup: ExitStack
    egress: EgressWatch
    canary: Canary

    def check_interrupted(self) -> None:
        """Raise if the Pulumi CLI has exited, the Lease is lost, or the Pods' egress is blocked."""
        super().check_interrupted()
        self.egress.check()

    def log(self, message: str) -> None:
        """Record a step outside a plan in the Pulumi log, in an Event and in the status."""
        self.reporter.record_steps([CompletedStep(message)])


@dataclass(frozen=True)
class UpdateResult:
    """The final state of a successful update. `summary` is its size, such as `4 shards, 8 nodes`."""

    health: Health
    summary: str
    outputs: Mapping[str, Any]


class Updater[DesiredT: (ClusterInputs, GroupInputs), SpecT: (ClusterSpec, ReplicationSpec)](Operation, ABC):
    """The topology-specific steps of an update under one spec, in the order in which the stages call them.

    Methods raise BlockedError, DeadlineExceededError, KubeError, or the errors of `check_interrupted`, unless stated
    otherwise.

    Attributes:
        connections: The dialer of `session`, which passes the connections to the servers from one step to the next.
        is_fenced: Whether the instance waits for the promotion of its standby, so that no Pod may become Ready.
    """

    is_fenced = False

    def __init__(self, session: Session[DesiredT, SpecT], context: UpdateContext) -> None:
        self.connections = context.cleanup.enter_context(closing(ReusingDialer(session.dialer)))
        self.session: Session[DesiredT, SpecT] = replace(session, dialer=self.connections)
        self.watch = PodWatch(session.discovery, self)
        self._context = context
        self._reporter = context.reporter
        self._desired: DesiredT = session.desired
        self._pods = PodReplacer(self.session, self, context.reporter, self.watch.start_deadline, context.canary)

    def wait_for_controller(self) -> None:
        """Wait until the workloads' controller has observed the latest templates, which shows the outdated Pods."""
        self._pods.wait_for_controller()

    def pending_migration(self, pods: Pods) -> PendingMigration:  # noqa: ARG002 - only a cluster has slots
        """Return whether slots must migrate, and whether they can before `pods` are replaced. Read-only."""
        return PendingMigration.NONE

    @abstractmethod
    def prepare(self) -> None:
        """Run the checks and preparations that must succeed before the new spec is published.

        If this fails, the status and the agents still have the old spec.
        """

    @abstractmethod
    def replace_pods(self) -> None:
        """Replace the outdated Pods, and wait until every member is in sync.

        No slot migrates, and a primary moves only if its Pod must be replaced. This runs the same loop as `reconcile`,
        because each new Pod must join and synchronize before the next one may stop.
        """

    def migrate_slots(self) -> None:
        """Migrate the slots of `pending_migration`. Also raises MigrationRefusedError."""

    @abstractmethod
    def reconcile(self) -> None:
        """Repair whatever differs from the spec, and place the primaries.

        The earlier stages normally leave no Pod to replace and no slot to migrate. But a server can start to crash on
        old settings, and a node that did not respond can return with misplaced slots. A repair would wait forever in
        those cases, so this also replaces such a Pod and migrates such slots, with the same safety rules.
        """

    def apply_zones(self, zones: Mapping[str, str]) -> None:
        """Publish the members' zones to clients. `zones` is the result of `record_zones`."""
        set_server_zones(self.session, zones, self)

    @abstractmethod
    def finish(self) -> UpdateResult:
        """Return the final state after `reconcile` has succeeded. A further call observes the instance again."""

    @abstractmethod
    def diagnose(self, error: ValkeyctlError) -> tuple[Health, str]:
        """Return the health after `error`, and a warning about Pods that must not restart, or "".

        Raises a ValkeyctlError if the instance cannot be observed.
        """

    def progress(self, message: str) -> None:
        """Show a progress line, after the number of replaced Pods."""
        self._context.progress(f"{self._pods.progress_prefix}{message}")

    def report(self, progress: Progress) -> None:
        """Record the progress of a reconcile."""
        self._reporter.progress(progress, self._pods.progress_prefix, more_to_do=bool(self._pods.outdated))

    def warn(self, message: str) -> None:
        """Log a warning."""
        self._context.warn(message)

    def record_step(self, step: CompletedStep) -> None:
        """Record a step in the Pulumi log, in an Event and in the status."""
        self._reporter.record_steps((step,))


AnyUpdater = Updater[ClusterInputs, ClusterSpec] | Updater[GroupInputs, ReplicationSpec]


@dataclass(frozen=True)
class Topology(ABC):
    """The desired state of one instance, with the behavior that depends on its topology."""

    desired: AssignmentInputs

    def with_overrides(self, overrides: SpecOverrides) -> Self:
        """Return the topology with the spec under which a stage runs."""
        return replace(self, desired=overrides.apply_to(self.desired))

    @abstractmethod
    def compare(self, status: InstanceStatus | None, query: DriftQuery, pods: ObservedPods) -> DriftObservation:
        """Query every member once, and compare the result with the desired state. Read-only.

        Raises a ValkeyctlError if a Kubernetes request fails.
        """

    @abstractmethod
    def start_update(self, context: UpdateContext) -> AnyUpdater:
        """Open a session, and return the updater of one update. Raises SecretMissingError or another KubeError."""

    @abstractmethod
    def finish_pause(self, context: UpdateContext, status: InstanceStatus) -> tuple[InstanceStatus, Props]:
        """Clean up after the last Pod of a paused instance is gone. Raises KubeError.

        Returns the updated status, and the last known roles as outputs.
        """
