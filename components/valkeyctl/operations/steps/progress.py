"""Progress reporting of one update: Pulumi's log, Events and the status ConfigMap.

A successful update prints one line per phase, such as `joined 2 nodes (1.2s)`. The commands of a phase go to Pulumi's
debug log. Events and the status record every step.
"""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum, auto
from functools import partial

from valkeyctl.dataplane.cluster import steps as cluster
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, union
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import DeadlineExceededError, ReconcileInterruptedError, ValkeyctlError, WaitReason
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.operation import Operation, Progress
from valkeyctl.dataplane.reconcile.steps import BaseStep, CompletedStep
from valkeyctl.dataplane.replication import steps as replication
from valkeyctl.dataplane.sentinel import steps as sentinel
from valkeyctl.dataplane.view import ClusterView, Condition, Phase
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError, LeaseHeldError
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.leases.reconcile import Lease
from valkeyctl.kube.parallel import meanwhile
from valkeyctl.kube.pods.diagnosis import as_remedy, describe_pod_problems, suggest_fixes
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, append_history
from valkeyctl.kube.records.status import FailureDetails, InstanceStatus, write_status
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import InstanceRef


class UpdatePhase(IntEnum):
    """A group of steps that is reported as one line. Phases can overlap; they begin in this order."""

    ASSIGN_SLOTS = auto()
    JOIN_NODES = auto()
    ATTACH_REPLICAS = auto()
    REPLACE_PODS = auto()
    MIGRATE_SLOTS = auto()
    REMOVE_NODES = auto()
    CONFIGURE_SENTINELS = auto()


#: The phase of each routine step, or None if only the debug log shows it. Any other step, such as a switchover or a
#: promotion, gets a line of its own.
_PHASE_OF_STEP: Mapping[type[BaseStep] | None, UpdatePhase | None] = {
    cluster.AssignSlots: UpdatePhase.ASSIGN_SLOTS,
    cluster.Meet: UpdatePhase.JOIN_NODES,
    cluster.ClusterReplicate: UpdatePhase.ATTACH_REPLICAS,
    cluster.MigrateSlots: UpdatePhase.MIGRATE_SLOTS,
    cluster.MigrateKeys: UpdatePhase.MIGRATE_SLOTS,
    cluster.Leave: UpdatePhase.REMOVE_NODES,
    cluster.Forget: UpdatePhase.REMOVE_NODES,
    cluster.SetEpoch: None,
    cluster.SetNodeTimeout: None,
    cluster.RestorePingInterval: None,
    cluster.SetClientAddress: None,
    cluster.Announce: None,
    cluster.DropSlots: None,
    cluster.CloseSlot: None,
    cluster.ResetNode: None,
    replication.Replicate: UpdatePhase.ATTACH_REPLICAS,
    replication.SetAnnounceIp: None,
    sentinel.Monitor: UpdatePhase.CONFIGURE_SENTINELS,
    sentinel.SetParameters: UpdatePhase.CONFIGURE_SENTINELS,
    sentinel.SetQuorum: UpdatePhase.CONFIGURE_SENTINELS,
    sentinel.SetAuth: UpdatePhase.CONFIGURE_SENTINELS,
    sentinel.Reconnect: UpdatePhase.CONFIGURE_SENTINELS,
    sentinel.Reset: UpdatePhase.CONFIGURE_SENTINELS,
    sentinel.FollowPrimary: None,
    sentinel.SetPriority: None,
    sentinel.SetInfoPeriod: None,
}
#: During a rollout, the steps of these phases only bring a replaced Pod back, so they count as part of the rollout.
_REJOIN_PHASES = (UpdatePhase.JOIN_NODES, UpdatePhase.ATTACH_REPLICAS, UpdatePhase.REMOVE_NODES)


def log_step(engine: Engine, step: CompletedStep) -> None:
    """Log a step: as a warning if it discards writes, in the debug log if it is routine, and otherwise as a line."""
    if step.discards_writes:
        engine.warn(step.message)
    elif step.step_type in _PHASE_OF_STEP:
        engine.debug(step.message)
    else:
        engine.info(step.message)


@dataclass
class _OpenPhase:
    started_at: float
    ended_at: float | None = None
    steps: list[BaseStep] = field(default_factory=list[BaseStep])


class PhaseLog:
    """A collector of steps that returns one line per phase, with its result and duration.

    Most steps only start their work, as `CLUSTER MEET` does. A phase therefore lasts from its first step until a later
    phase begins or the reconcile loop finishes, and its result comes from the observed state where necessary.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """Start without any open phase. `clock` returns seconds."""
        self._clock = clock
        self._open: dict[UpdatePhase, _OpenPhase] = {}
        self._replaced: set[Member] = set()
        self._isolated: set[Member] = set()
        self._joined: set[Member] = set()
        self._initial_slots: dict[int, SlotSet] = {}
        self._gained_slots: dict[int, SlotSet] = {}

    def add(self, step: CompletedStep) -> None:
        """Add a step to its phase, if it has one."""
        phase = _PHASE_OF_STEP.get(step.step_type)
        rejoins = self._replaced and phase in _REJOIN_PHASES and step.step_type is not cluster.Leave
        if phase is not None and not rejoins:
            self._enter(phase).steps.extend(step.steps)

    def add_replaced(self, members: Collection[Member]) -> None:
        """Add Pods that were just evicted or deleted to the rollout phase."""
        self._replaced.update(members)
        self._enter(UpdatePhase.REPLACE_PODS)

    def observe(self, view: ClusterView) -> None:
        """Track which nodes join a cluster and which slots change shard. The steps alone show neither."""
        known = union(self._initial_slots.values())
        for member, node in view.nodes.items():
            if not node.peers:
                self._isolated.add(member)
            elif member in self._isolated:
                self._joined.add(member)
            if node.slots:
                initial = self._initial_slots.get(member.shard, EMPTY) | (node.slots - known)
                self._initial_slots[member.shard] = initial
                self._gained_slots[member.shard] = node.slots - initial

    def close(self, *, rollout_continues: bool = False) -> list[str]:
        """End the open phases, except a rollout that continues, and return their lines."""
        now = self._clock()
        lines = list[str]()
        for phase in sorted(self._open):
            if phase is not UpdatePhase.REPLACE_PODS or not rollout_continues:
                closed = self._open.pop(phase)
                duration_s = (now if closed.ended_at is None else closed.ended_at) - closed.started_at
                lines.append(f"{self._describe(phase, closed.steps)} ({format_duration(duration_s)})")
        if not rollout_continues:
            self._replaced.clear()
        self._isolated -= self._joined
        self._joined = set()
        self._initial_slots = {}
        self._gained_slots = {}
        return lines

    def _enter(self, phase: UpdatePhase) -> _OpenPhase:
        now = self._clock()
        for earlier, entry in self._open.items():
            if earlier < phase and entry.ended_at is None:
                entry.ended_at = now
        current = self._open.setdefault(phase, _OpenPhase(now))
        current.ended_at = None
        return current

    def _describe(self, phase: UpdatePhase, steps: Sequence[BaseStep]) -> str:
        members = {step.member for step in steps}
        match phase:
            case UpdatePhase.ASSIGN_SLOTS:
                slots = union(step.slots for step in steps if isinstance(step, cluster.AssignSlots))
                text = (
                    f"assigned {pluralize(len(slots), 'slot')} to {_name_shards({member.shard for member in members})}"
                )
            case UpdatePhase.JOIN_NODES if self._joined:
                text = f"joined {pluralize(len(self._joined), 'node')}"
            case UpdatePhase.JOIN_NODES:
                text = f"reconnected {pluralize(len(members), 'node')}"
            case UpdatePhase.ATTACH_REPLICAS:
                text = f"attached {pluralize(len(members), 'replica')}"
            case UpdatePhase.REPLACE_PODS:
                text = f"replaced {pluralize(len(self._replaced), 'Pod')}"
            case UpdatePhase.MIGRATE_SLOTS:
                text = self._describe_migration(steps)
            case UpdatePhase.REMOVE_NODES:
                left = {step.member for step in steps if isinstance(step, cluster.Leave)}
                stale = {step.node_id for step in steps if isinstance(step, cluster.Forget)}
                text = f"removed {pluralize(len(left), 'node') if left else pluralize(len(stale), 'stale node')}"
            case UpdatePhase.CONFIGURE_SENTINELS:
                text = f"configured {pluralize(len(members), 'Sentinel')}"
        return text

    def _describe_migration(self, steps: Sequence[BaseStep]) -> str:
        gained = {shard: slots for shard, slots in self._gained_slots.items() if slots}
        method = ", key by key" if any(isinstance(step, cluster.MigrateKeys) for step in steps) else ""
        if not gained:
            return f"finished an interrupted slot migration{method}"
        return f"migrated {pluralize(len(union(gained.values())), 'slot')} to {_name_shards(gained)}{method}"


def _name_shards(shards: Collection[int]) -> str:
    return f"shard {min(shards)}" if len(shards) == 1 else f"{len(shards)} shards"


def format_duration(seconds: float) -> str:
    """Format the duration of a phase: `1.2s` or `3m05s`."""
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes}m{rest:02}s" if minutes else f"{seconds:.1f}s"


_UNHEALTHY_PHASES = (Phase.DEGRADED, Phase.FAILED, Phase.UNREACHABLE)
_RESUME = "`pulumi up` again; it resumes where it stopped."
TIMEOUT_REMEDY = f"Run {_RESUME} Increase `timeoutSeconds` to allow more time."
"""The remedy for an update that only ran out of time."""
_REPEATED_SYNC_REMEDY = (
    "If a replica repeats its full sync under heavy writes, increase the memory limit or set "
    "`client-output-buffer-limit` in `config`."
)


class UpdateFailedError(ValkeyctlError):
    """The desired state was not reached. The cause includes the problems of the Pods."""


@dataclass
class PulumiOperation(Operation):
    """A part of `pulumi up` that changes an instance, usually under its `lease`. `prefix` starts each progress line."""

    engine: Engine
    lease: Lease | None = None
    prefix: str = ""

    def check_interrupted(self) -> None:
        """Raise if the Pulumi CLI has exited or the Lease is lost."""
        self.engine.check_interrupted()
        if self.lease is not None:
            self.lease.check()

    def progress(self, message: str) -> None:
        """Show a progress line."""
        self.engine.progress(f"{self.prefix}{message}")

    def warn(self, message: str) -> None:
        """Log a warning."""
        self.engine.warn(message)

    def record_step(self, step: CompletedStep) -> None:
        """Log a completed step."""
        log_step(self.engine, step)


@dataclass(frozen=True)
class Health:
    """The observed state of an instance at the end of an update, for its status. See `InstanceStatus`."""

    phase: Phase
    conditions: Sequence[Condition]
    primaries: Mapping[str, str]
    server_version: str
    layout: Mapping[str, str] = field(default_factory=dict[str, str])
    empty: bool = False


@dataclass
class ProgressReporter:
    """The reporter of one update, which writes to the Pulumi log, to Events and to the status ConfigMap."""

    api: Api
    ref: InstanceRef
    engine: Engine
    recorder: EventRecorder
    deadline: Deadline
    status: InstanceStatus = field(default_factory=lambda: InstanceStatus(str(Phase.INITIALIZING)))
    phases: PhaseLog = field(default_factory=PhaseLog)
    _last_progress: str = ""
    _phase_lines: list[str] = field(default_factory=list[str])

    @property
    def observer(self) -> str:
        """Return the name under which this update writes the status."""
        return f"up of {self.ref.owner}"

    def begin(self, previous: InstanceStatus | None, spec: DesiredState, *, formed: bool, finished: bool) -> None:
        """Write the initial status of this update. Values from `previous` are kept until they are observed again."""
        last = previous or InstanceStatus("")
        if last.phase == Phase.PAUSED:
            # A Paused phase and its conditions no longer apply once an update starts.
            last = replace(last, phase="", conditions=(), observed_at="")
        self.write(
            InstanceStatus(
                phase=last.phase if formed and last.phase else str(Phase.INITIALIZING),
                conditions=last.conditions,
                layout=last.layout,
                primaries=last.primaries,
                server_version=last.server_version,
                formed=formed,
                finished=finished,
                switchover_id=last.switchover_id,
                used_switchovers=last.used_switchovers,
                empty=last.empty,
                shards=last.shards,
                shard_ages=last.shard_ages,
                desired=spec,
                # The retained values keep the time at which they were observed.
                observed_at=last.observed_at,
                observer=self.observer,
            )
        )

    def record_steps(self, steps: Sequence[CompletedStep], *, debug: bool = False) -> None:
        """Record completed steps in the Pulumi log, in Events and in the status.

        `debug` marks steps outside a plan as routine; see `log_step`. Reassigning the slots of a formed cluster warns.
        """
        for step in steps:
            self.phases.add(step)
            assignments = [planned for planned in step.steps if isinstance(planned, cluster.AssignSlots)]
            if assignments and self.status.formed:
                for assignment in assignments:
                    self.engine.warn(replace(assignment, lost=True).describe())
            elif debug:
                self.engine.debug(step.message)
            else:
                log_step(self.engine, step)
        if steps:
            applied = (*self.status.applied_steps, *(step.message for step in steps))
            with meanwhile(partial(self.recorder.steps, steps)):
                self.write(replace(self.status, applied_steps=applied))

    def progress(self, progress: Progress, prefix: str = "", *, more_to_do: bool = False) -> None:
        """Record newly completed steps, log the phases that have ended, and update the progress line.

        `more_to_do` means that a rollout continues, so a Ready instance is not the end of the update.
        """
        self.record_steps(progress.new)
        if progress.ready:
            self._log_phases(rollout_continues=more_to_do)
        elif progress.text != self._last_progress:
            self._last_progress = progress.text
            self.engine.progress(f"{prefix}{progress.text}")

    def _log_phases(self, *, rollout_continues: bool = False) -> None:
        for line in self.phases.close(rollout_continues=rollout_continues):
            self._phase_lines.append(line)
            self.engine.info(line)

    def record_health(self, health: Health) -> None:
        """Store the final observed state in `status`, without writing the ConfigMap."""
        self.status = replace(
            self.status,
            phase=str(health.phase),
            conditions=(*health.conditions, *(self.status.desired.conditions if self.status.desired else ())),
            layout=health.layout or self.status.layout,
            primaries=health.primaries,
            server_version=health.server_version or self.status.server_version,
            empty=health.empty,
            observed_at="",
        )

    def record_formed(self, health: Health) -> None:
        """Record that the servers are reconciled, although the instance is not Ready until its data has arrived."""
        self._log_phases()
        self.record_health(replace(health, phase=Phase.INITIALIZING))
        self.write(replace(self.status, formed=True))

    def succeed(self, health: Health, summary: str) -> None:
        """Mark the update as finished in the status, and report `summary` in the log and in an Event."""
        self._log_phases()
        self.record_health(health)
        shards = self.status.desired.shards if self.status.desired else 0
        message = f"{summary} (Valkey {health.server_version})"
        entry = "; ".join((f"{health.phase}: {summary}", *self._phase_lines))
        self.write(replace(self.status, formed=True, finished=True, shards=shards))
        with meanwhile(partial(self.recorder.phase, str(health.phase), message, warning=False)):
            self.record_history(EntryKind.UPDATE, entry)
        self.engine.info(f"{health.phase}: {summary}")

    def record_history(self, kind: EntryKind, message: str) -> None:
        """Add an entry to the instance's history. A failure is only reported: it must not stop the update."""
        try:
            append_history(self.api, self.ref.namespace, self.ref.instance, HistoryEntry(kind, message, self.observer))
        except KubeError as error:
            self.engine.progress(f"cannot write the history: {error}")

    def fail(self, error: ValkeyctlError, phase: Phase, pods: Sequence[PodState], risk: str = "") -> ValkeyctlError:
        """Record a failure in the status and in an Event, and return the error to show to the user.

        LeaseHeldError and ReconcileInterruptedError are returned unchanged; any other becomes UpdateFailedError.

        Args:
            phase: The last observed phase.
            pods: The Pods, whose problems become part of the cause.
            risk: A warning to append, such as the Pods that must not restart now.
        """
        # Servers continue a slot migration after the deadline, so Rebalancing stays accurate. Any other healthy phase
        # would hide that the update failed.
        still_migrating = phase is Phase.REBALANCING and isinstance(error, DeadlineExceededError)
        final_phase = phase if phase in _UNHEALTHY_PHASES or still_migrating else Phase.FAILED
        pod_problems = describe_pod_problems(pods)
        failure = _with_causes(error, *pod_problems, risk)
        details = FailureDetails(pod_problems=tuple(pod_problems), summary=_with_causes(error, risk).message)
        self.write(
            replace(
                self.status,
                phase=str(final_phase),
                failure=failure.message,
                failed_process=self.status.observer,
                failure_details=details,
            )
        )
        self.recorder.phase(str(final_phase), failure.problem, warning=True)
        self.record_history(EntryKind.UPDATE, f"failed: {failure.problem}")
        if isinstance(error, LeaseHeldError | ReconcileInterruptedError):
            return error
        # "is Failed" would suggest an outage, although only the update of a healthy instance has stopped.
        instance = self.ref.instance
        headline = f"{instance} is {phase}" if final_phase is phase else f"the update of {instance} stopped"
        return UpdateFailedError(
            f"{headline}: {error.what}",
            where="" if error.where == self.ref.instance else error.where,
            cause=failure.cause,
            remedy=error.remedy or self._default_remedy(error, pods),
        )

    def _default_remedy(self, error: ValkeyctlError, pods: Sequence[PodState]) -> str:
        if fixes := as_remedy(suggest_fixes(pods)):
            return f"{fixes} Then run {_RESUME}"
        # Suggest a longer timeout only if the overall deadline passed: per-step timeouts are not configurable.
        if isinstance(error, DeadlineExceededError) and self.deadline.has_passed:
            syncing = WaitReason.REPLICA_SYNC in error.wait_reasons
            return f"{_REPEATED_SYNC_REMEDY} {TIMEOUT_REMEDY}" if syncing else TIMEOUT_REMEDY
        return f"Fix the cause above and run {_RESUME}"

    def write(self, status: InstanceStatus) -> None:
        """Replace the status and write its ConfigMap. A failure is only reported: it must not stop the update."""
        self.status = status
        try:
            write_status(self.api, self.ref.namespace, self.ref.instance, self.ref.owner, status)
        except KubeError as error:
            self.engine.progress(f"cannot write the status ConfigMap: {error}")


def _with_causes(error: ValkeyctlError, *causes: str) -> ValkeyctlError:
    return ValkeyctlError(error.what, cause="; ".join(filter(None, (error.cause, *causes))), remedy=error.remedy)
