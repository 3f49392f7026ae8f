"""The reconcile of a cluster: the shared loop of `dataplane.reconcile`, with hooks that track slot migrations."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.apply import apply_all, ping_from_all
from valkeyctl.dataplane.cluster.observe import observe_over
from valkeyctl.dataplane.cluster.plan import WAIT_FOR_BAN_EXPIRY, ClusterPlan, plan
from valkeyctl.dataplane.cluster.scale_in import CLIENT_DRAIN_TIMEOUT_S, ClientTracker
from valkeyctl.dataplane.cluster.shards import NewNodeTracker, ping_cycle_s
from valkeyctl.dataplane.cluster.slots.large_keys import LargeKeyCheck
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, union
from valkeyctl.dataplane.cluster.slots.migrate import measure_slots
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import (
    Action,
    Announce,
    ClusterSwitchover,
    ForceFailover,
    Meet,
    MigrateKeys,
    MigrateSlots,
    format_slots,
    summarize_steps,
)
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, MemberTracker
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import ClusterSpec, EndpointSource, Member, describe_endpoint, pluralize
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.reconcile.loop import Reconciler, run
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.reconcile.progress import MigrationProgress, format_migration
from valkeyctl.dataplane.reconcile.steps import CompletedStep, Wait
from valkeyctl.dataplane.view import ClusterView, Job, JobState, NodeView, Role

RETRY_SUFFIX = " (retry: the previous attempt had no effect)"
"""The suffix for a repeated `CLUSTER FAILOVER`, which returns OK whether or not the failover later succeeds."""

_REPORTED_ONCE = MigrateKeys | Meet | Announce
"""Steps that repeat: `MigrateKeys` runs in many passes, and MEETs are resent during a FORGET's 60 s ban."""


def reconcile_cluster(
    spec: ClusterSpec,
    discovery: EndpointSource,
    dialer: Dialer,
    *,
    deadline_s: float,
    deadline: Deadline | None = None,
    operation: Operation = SILENT,
    missing_since: Mapping[Member, float] | None = None,
    planner: Callable[[ClusterSpec, ClusterView], ClusterPlan] = plan,
) -> ClusterView:
    """Reconcile a cluster to the desired state and return the final observation.

    `discovery` and `missing_since` are passed to `MemberTracker`, and `planner` is the planner. Observed progress
    extends `deadline`. See `reconcile.loop.run` for the other arguments and the errors. If a key is too large to
    migrate, the `errors.BlockedError` is an `errors.MigrationRefusedError`.
    """
    # The wait for clients is not progress, so it must end well before the deadline.
    stall_timeout_s = deadline_s if deadline is None else deadline.stall_timeout_s
    clients = ClientTracker(spec.leaving, min(CLIENT_DRAIN_TIMEOUT_S, stall_timeout_s / 2))
    with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
        members = MemberTracker[NodeView](
            discovery, lambda at: observe_over(pool, spec, at).outcomes, missing_since=missing_since
        )
        new_nodes = NewNodeTracker(ping_cycle_s(spec))
        large_keys = LargeKeyCheck(spec, pool)
        work = _ClusterReconciler(spec, pool, members, new_nodes, clients, large_keys, planner, deadline)
        try:
            view = run(work, deadline_s=deadline_s, deadline=deadline, operation=operation)
        except errors.BlockedError as e:
            if not large_keys.refused:
                raise
            raise errors.MigrationRefusedError(
                e.what, where=e.where, cause=e.cause, remedy=e.remedy, view=e.view
            ) from e
        work.bind_new_links(view)
        return view


@dataclass
class _ClusterReconciler(Reconciler[ClusterView, Action]):
    """The `Reconciler` of one reconcile of a cluster."""

    spec: ClusterSpec
    pool: ConnectionPool
    members: MemberTracker[NodeView]
    new_nodes: NewNodeTracker
    clients: ClientTracker
    large_keys: LargeKeyCheck
    planner: Callable[[ClusterSpec, ClusterView], ClusterPlan]
    deadline: Deadline | None
    _has_sent_meet: bool = False
    _migration: MigrationProgress = field(default_factory=MigrationProgress)
    _started_migrations: set[MigrateSlots] = field(default_factory=set[MigrateSlots])
    _known_failed_jobs: set[str] | None = None
    _pending_failovers: set[Action] = field(default_factory=set[Action])
    _reported: set[str] = field(default_factory=set[str])

    @property
    def name(self) -> str:
        return self.spec.instance

    def observe(self) -> ClusterView:
        outcomes = self.new_nodes.mark(self.members.observe())
        view = ClusterView(
            self.clients.mark(outcomes, [member for member, at in self.members.endpoints.items() if at.ready])
        )
        if self.deadline is not None:
            self.deadline.observe_cluster(self.spec, view)
        return view

    def plan(self, view: ClusterView) -> ClusterPlan:
        return self.large_keys.filter_plan(view, self.planner(self.spec, view))

    def apply(self, todo: Sequence[Action]) -> Mapping[Action, errors.ValkeyctlError]:
        if any(isinstance(step, MigrateSlots | MigrateKeys) for step in todo):
            self._migration.begin()
        self._started_migrations |= {step for step in todo if isinstance(step, MigrateSlots)}
        if any(isinstance(step, Meet) for step in todo):
            self._has_sent_meet = True
        failed = apply_all(self.pool, todo, self.members.endpoints)
        self.large_keys.forget(failed)
        return failed

    def bind_new_links(self, view: ClusterView) -> None:
        """Send a ping over every cluster bus link if nodes have joined, now that all nodes know each other.

        A node that accepts a link from a peer that it does not know yet binds it to that peer only at the next ping. If
        a Pub/Sub message comes first, the node closes the link, and the messages are lost until it is back (ADR 17).
        """
        if self._has_sent_meet:
            ping_from_all(self.pool, {member: node.endpoint for member, node in view.nodes.items()})

    def summarize(self, view: ClusterView) -> str:
        return f"{len(view.nodes)} of {pluralize(len(view.outcomes), 'member')} reachable"

    def background_failures(self, view: ClusterView) -> Iterator[tuple[Action, errors.ValkeyctlError]]:
        """Yield the step that started each newly failed atomic migration, except in the first observation."""
        failed_jobs = {
            job.name: (node, job)
            for node in view.nodes.values()
            for job in node.jobs
            if job.is_source and job.state is JobState.FAILED
        }
        # Accumulate the names, because a briefly unreachable node reports the same jobs again.
        known = self._known_failed_jobs
        self._known_failed_jobs = {*(known or ()), *failed_jobs}
        if known is None:
            return
        for node, job in (failed_jobs[name] for name in failed_jobs if name not in known):
            for step in self._started_migrations:
                if (step.member, step.to_id, step.slots) == (node.member, job.other_id, job.slots):
                    yield step, _migration_error(node, job, view)

    def after_plan(self, next_plan: ClusterPlan, view: ClusterView) -> str:
        """Update the migration progress, and measure the remaining slots once if the migration is slow."""
        migration = self._migration
        left = next_plan.slots_to_migrate if isinstance(next_plan, Steps) else EMPTY
        finished = not left and migration.line() and self._are_on_target(migration.all, view)
        message = format_migration(migration.all, EMPTY, migration.sizes, 0.0) if finished else ""
        migration.update(left, moving=any(node.is_migrating_slots for node in view.nodes.values()))
        if migration.should_measure:
            outgoing = {member: node.slots & left for member, node in view.nodes.items() if node.slots.bits & left.bits}
            migration.sizes = measure_slots(self.pool, outgoing, self.members.endpoints)
        return message

    def records(self, applied: Sequence[Action], view: ClusterView) -> tuple[CompletedStep, ...]:
        """Return the records of the applied steps. A repeated failover is marked, so it does not read as a success."""
        self._pending_failovers = {step for step in self._pending_failovers if not _is_primary(step.member, view)}
        retried = [step for step in applied if step in self._pending_failovers]
        self._pending_failovers |= {step for step in applied if isinstance(step, ForceFailover | ClusterSwitchover)}
        repeating = summarize_steps(step for step in applied if isinstance(step, _REPORTED_ONCE))
        unreported = [record for record in repeating if record.message not in self._reported]
        self._reported |= {record.message for record in unreported}
        return (
            *summarize_steps(step for step in applied if not isinstance(step, _REPORTED_ONCE) and step not in retried),
            *(replace(step.completed(), message=f"{step.describe()}{RETRY_SUFFIX}") for step in retried),
            *unreported,
        )

    def status(self, view: ClusterView) -> str:
        """Return the migration progress, or the wait for a node whose ID may still be banned."""
        if migrated := self._migration.line():
            return f"{migrated}; {self.summarize(view)}"
        recently_unknown = [member for member, node in view.nodes.items() if node.recently_unknown]
        if recently_unknown:
            return f"{self.summarize(view)}; {Wait(min(recently_unknown), WAIT_FOR_BAN_EXPIRY).describe()}"
        return ""

    def _are_on_target(self, slots: SlotSet, view: ClusterView) -> bool:
        """Return whether the slots are on their target shards. A plan may lack migrations for other reasons."""
        state = ClusterState(self.spec, view)
        return slots.issubset(union(owned & state.target[member.shard] for member, owned in state.owned.items()))


def _is_primary(member: Member, view: ClusterView) -> bool:
    node = view.nodes.get(member)
    return node is not None and node.role is Role.PRIMARY


def _migration_error(source: NodeView, job: Job, view: ClusterView) -> errors.ReplyError:
    """Return the error of a failed migration with both nodes' messages, because often only the target has the cause."""
    messages = [job.message]
    target = view.nodes.get(view.member_of_id.get(job.other_id, Member(-1, -1)))
    if target is not None:
        messages += [other.message for other in target.jobs if other.name == job.name]
    cause = "; ".join(dict.fromkeys(message.rstrip(".") for message in messages if message)) or "it was canceled"
    return errors.ReplyError(
        f"the migration of {format_slots(job.slots)} failed", where=describe_endpoint(source.endpoint), cause=cause
    )
