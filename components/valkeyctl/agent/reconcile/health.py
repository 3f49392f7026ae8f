"""The health checks that trigger a reconcile. Pure.

A check uses only the local server's state, so an idle agent sends no requests. A failed check is only a trigger: the
reconcile observes all members before it acts.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field

from valkeyctl.agent.env import Environment
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.info import StillLoadingError, listed_replicas
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import is_relay
from valkeyctl.dataplane.view import NodeView, Peer, Role

DEBOUNCE_S = 1.0
"""Seconds for which a problem must persist before a reconcile. The servers resolve transient problems sooner."""
STAGGER_S = 0.5
"""Seconds of delay per rank, so that the agents do not all contact the API server at once."""
MAX_RANK = 10
"""The maximum rank of a member that knows no peers, as after losing its disk."""
RANKS_PER_ORDINAL = 4
"""The step between the ranks of such members."""
MIN_BACKOFF_S, MAX_BACKOFF_S = 5.0, 60.0
"""The bounds of the retry backoff in seconds. It doubles with each attempt, and resets when the problems change."""


@dataclass(frozen=True)
class HealthResult:
    """The result of a health check.

    Attributes:
        problems: One line per problem. The text stays the same while the problem persists.
        alive: The members that appear to be alive, including this one.
        role: The local server's role, or None if the server's state is unknown. The other fields are then empty.
        primaries: The members of a cluster that own slots.
    """

    problems: tuple[str, ...] = ()
    alive: frozenset[Member] = frozenset()
    role: Role | None = None
    primaries: frozenset[Member] = field(default=frozenset(), compare=False)

    def rank(self, member: Member) -> int:
        """Return the number of live members that sort before `member`, or a rank from its name if it knows no peer."""
        if not self.alive - {member}:
            return min(MAX_RANK, member.shard + RANKS_PER_ORDINAL * member.ordinal)
        return sum(1 for other in self.alive if other < member)


def check_cluster(environment: Environment, state: ServerState, desired: Collection[Member] = ()) -> HealthResult:
    """Check the latest poll of the local node. `desired` lists the members in the spec; empty if not known yet."""
    if not state.serving:
        return HealthResult()
    try:
        node = parse.node_view(environment.endpoint, (state.nodes, state.cluster_info, state.info))
    except StillLoadingError, ValueError, LookupError:
        return HealthResult()
    alive = {environment.member}
    primaries = {environment.member} if node.slots else set[Member]()
    for peer in node.peers.values():
        member = environment.member_of(peer.host)
        if member is None:
            continue
        is_doubtful = peer.failed or peer.suspect or peer.handshake
        if peer.linked and not is_doubtful:
            alive.add(member)
        if peer.slots:
            primaries.add(member)
    problems = tuple(cluster_problems(node, environment.member_of, desired))
    return HealthResult(problems, frozenset(alive), node.role, frozenset(primaries))


def cluster_problems(
    me: NodeView, member_of: Callable[[str], Member | None], desired: Collection[Member]
) -> Iterator[str]:
    """Yield one line per problem in a node's view of the cluster. `member_of` maps a host name to its member."""
    if not me.state_ok:
        yield "cluster_state is not ok"
    missing = SlotSet.all() - union((me.slots, *(peer.slots for peer in me.peers.values())))
    if missing:
        yield f"slots {missing} have no owner"
    if me.migrating or me.importing:
        yield f"slots {', '.join(map(str, sorted({*me.migrating, *me.importing})))} are migrating or importing"
    member_by_id = {peer.node_id: member_of(peer.host) for peer in me.peers.values()}
    for peer in sorted(me.peers.values(), key=lambda peer: (peer.host, peer.node_id)):
        yield from _peer_problems(peer, member_by_id[peer.node_id])
    member_by_id[me.node_id] = me.member
    yield from _membership_problems([member for member in member_by_id.values() if member is not None], desired)
    yield from _role_problems(me, member_by_id)


def _peer_problems(peer: Peer, member: Member | None) -> Iterator[str]:
    name = str(member or peer.host or f"node {peer.node_id[:8]}")
    if peer.handshake:
        yield "a CLUSTER MEET handshake is in progress"
    elif member is None:
        yield f"{name} is not a member of the instance"
    elif peer.failed:
        yield f"{name} has failed"
    elif peer.suspect or not peer.linked or not peer.address:
        yield f"{name} is unreachable"


def _membership_problems(known: Collection[Member], desired: Collection[Member]) -> Iterator[str]:
    node_counts = Counter(known)
    in_spec = set(desired)
    for member in sorted(member for member, count in node_counts.items() if count > 1):
        yield f"{member} has two node IDs"
    for member in sorted(node_counts.keys() - in_spec) if desired else ():
        yield f"{member} is not in the spec"
    for member in sorted(in_spec - node_counts.keys()):
        yield f"{member} is missing from CLUSTER NODES"


def _role_problems(me: NodeView, member_by_id: dict[str, Member | None]) -> Iterator[str]:
    is_linked = me.link is not None and me.link.up and not me.link.syncing
    if me.role is Role.REPLICA and not is_linked:
        yield "the replication link is down"
    nodes = [(me.node_id, me.role, me.primary_id, me.slots)]
    nodes += [(p.node_id, p.role, p.primary_id, p.slots) for p in me.peers.values() if not p.handshake]
    owners: dict[int, Member] = {}
    for node_id, role, _, slots in nodes:
        member = member_by_id[node_id]
        if member is None or role is not Role.PRIMARY or not slots:
            continue
        if member.shard in owners:
            yield f"{min(owners[member.shard], member)} and {max(owners[member.shard], member)} both own slots"
        owners[member.shard] = member
    for node_id, role, primary_id, slots in nodes:
        member = member_by_id[node_id]
        if member is None or slots:
            continue
        upstream = member_by_id.get(primary_id)
        if role is Role.REPLICA and (upstream is None or upstream.shard != member.shard):
            yield f"{member} replicates {upstream or 'an unknown node'}"
        if role is Role.PRIMARY and member.shard in owners:
            yield f"{member} is a second primary in the shard of {owners[member.shard]}"


def check_replication(
    environment: Environment,
    state: ServerState,
    desired: Collection[Member],
    *,
    member_at: Callable[[str], Member | None],
    primary: Member | None,
    announced_host: str = "",
    other_problems: Iterable[str] = (),
    has_source: bool = False,
) -> HealthResult:
    """Check the latest poll of a replication group's local server.

    Args:
        desired: The members in the spec; empty if not known yet.
        member_at: Maps a host name or IP address to its member.
        primary: The primary according to the failover mode, or None if unknown.
        announced_host: The host that the local server should announce. Defaults to the Pod's DNS name.
        other_problems: Problems that other parts of the agent have found.
        has_source: Whether the group replicates a source, whose replica takes the place of the primary.
    """
    if not state.serving:
        return HealthResult()
    me = environment.member
    role = Role.PRIMARY if state.is_primary else Role.REPLICA
    if has_source:
        primary = None
    if role is Role.PRIMARY or (has_source and is_relay(state.upstream)):
        listed = {member: one.online for one in listed_replicas(state.fields) if (member := member_at(one.at.host))}
        alive = {me, *(member for member, online in listed.items() if online)}
        problems = list(_primary_problems(me, listed, desired, primary))
        if has_source and not state.linked:
            problems.append("the replication link to the source is down")
    else:
        upstream = None if state.upstream is None else member_at(state.upstream.host)
        # A replica cannot see the other replicas. They count as alive, so the agents are ranked by ordinal.
        gone = {upstream} if not state.linked else set[Member | None]()
        alive = {me, *(member for member in desired if member not in gone)}
        problems = list(_replica_problems(state, upstream, desired, primary))
    if state.announced_host != (announced_host or environment.host):
        problems.append("replica-announce-ip is not this member's address")
    return HealthResult((*problems, *other_problems), frozenset(alive), role)


def _primary_problems(
    me: Member, listed: dict[Member, bool], desired: Collection[Member], primary: Member | None
) -> Iterator[str]:
    if primary is not None and primary != me:
        yield f"this server is a primary, but {primary} is the elected primary"
    for member in sorted(set(desired) - {me}):
        if member not in listed:
            yield f"{member} does not replicate from this primary"
        elif not listed[member]:
            yield f"{member} is not yet in sync"
    for member in sorted(set(listed) - set(desired)) if desired else ():
        yield f"{member} is not in the spec"


def _replica_problems(
    state: ServerState, upstream: Member | None, desired: Collection[Member], primary: Member | None
) -> Iterator[str]:
    if upstream is None:
        yield "this replica's primary is not a member of the instance"
    elif primary is not None and upstream != primary:
        yield f"this server replicates from {upstream}, but {primary} is the primary"
    elif desired and upstream not in desired:
        yield f"this server replicates from {upstream}, which is not in the spec"
    if not state.linked:
        yield "the replication link is down"


@dataclass
class HealthDebouncer:
    """The schedule of reconciles: soon after a problem appears, then with exponential backoff.

    If a reported problem resolves by itself, one more reconcile runs to update the instance's status.

    All agents of a cluster see the same problems. An agent therefore waits at least its stagger before every attempt,
    not only before the first. The total rate of attempts then grows with the logarithm of the number of agents.
    """

    _problems: tuple[str, ...] = ()
    _due_at: float = float("inf")
    _backoff_s: float = MIN_BACKOFF_S
    _stagger_s: float = 0.0
    _attempted_at: float = float("-inf")
    first_attempt: bool = True
    """Whether no reconcile was attempted since the problems last changed."""
    _report_pending: bool = False

    def is_due(self, health: HealthResult, member: Member, now: float) -> bool:
        """Return whether to reconcile now. Call it with every health check; `now` is the monotonic time.

        A check without a reply from the local server leaves the known problems unchanged.
        """
        if health.role is None:
            return self._report_pending and now >= self._due_at
        if health.problems != self._problems:
            had_none = not self._problems
            self._problems = health.problems
            self._backoff_s = MIN_BACKOFF_S
            self.first_attempt = True
            self._stagger_s = STAGGER_S * health.rank(member)
            due_at = now + DEBOUNCE_S + self._stagger_s
            # Problems that keep changing, as during another agent's reconcile, must not postpone this one forever.
            self._due_at = (
                due_at
                if had_none or not self._problems
                else min(self._due_at, max(due_at, self._attempted_at + MIN_BACKOFF_S / 2))
            )
        return bool(self._problems or self._report_pending) and now >= self._due_at

    def record_attempt(self, now: float, *, settled: bool) -> None:
        """Record an attempt and back off. `settled` is whether the attempt left nothing to fix or report."""
        self._report_pending = not settled
        self._attempted_at = now
        self._due_at = now + max(self._backoff_s, self._stagger_s)
        self.first_attempt = False
        self._backoff_s = min(MAX_BACKOFF_S, 2 * self._backoff_s)

    def postpone(self, now: float, seconds: float) -> None:
        """Retry after `seconds` at the earliest, because another process is reconciling."""
        self._report_pending = True
        self._due_at = now + max(seconds, self._stagger_s)
