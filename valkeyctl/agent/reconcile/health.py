"""The health check that triggers a reconcile. Pure.

The check uses only the local server's state, so an idle agent sends no requests. A failed check is only a trigger: the
reconcile observes all members before it acts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field

from valkeyctl.agent.env import Environment
from valkeyctl.agent.monitor import ServerState
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.view import NodeView, Peer, Role

OFF_S = 1.0
"""Seconds for which a problem must persist before a reconcile. The servers resolve transient problems sooner."""
TURN_S = 0.5
"""Seconds of delay per rank, so that the agents do not all contact the API server at once."""
LATEST_TURN, ORDINAL_APART = 10, 4
"""The maximum rank, and the rank step per ordinal, for a member that knows no peers, as after losing its disk."""
SHORTEST_S, LONGEST_S = 5.0, 60.0
"""The bounds of the retry backoff in seconds. It doubles with each attempt, and resets when the problems change."""


@dataclass(frozen=True)
class HealthResult:
    """The result of a health check.

    Attributes:
        troubles: One line per problem. The text stays the same while the problem persists.
        alive: The members that appear to be alive, including this one.
        role: The local server's role, or None if the server's state is unknown. The other fields are then empty.
    """

    troubles: tuple[str, ...] = ()
    alive: frozenset[Member] = frozenset()
    role: Role | None = None

    def rank(self, member: Member) -> int:
        """Return the number of live members that sort before `member`, or a rank from its name if it knows no peer."""
        if not self.alive - {member}:
            return min(LATEST_TURN, member.shard + ORDINAL_APART * member.ordinal)
        return sum(1 for other in self.alive if other < member)


def judge(environment: Environment, state: ServerState, declared: Collection[Member] = ()) -> HealthResult:
    """Check the latest poll of the local server. `declared` lists the instance's members; empty if not known yet."""
    if not state.serving:
        return HealthResult()
    endpoint = Endpoint(
        environment.member,
        environment.pod,
        environment.host,
        environment.address,
        environment.client_port,
        environment.bus_port,
    )
    try:
        node = parse.node_view(endpoint, (state.nodes, state.cluster_info, state.info))
    except (parse.StillLoading, ValueError, LookupError):
        return HealthResult()
    alive = {environment.member}
    for peer in node.peers.values():
        member = environment.member_named(peer.host)
        if member is not None and is_alive(peer):
            alive.add(member)
    return HealthResult(tuple(find_troubles(node, environment.member_named, declared)), frozenset(alive), node.role)


def is_alive(peer: Peer) -> bool:
    """Return whether the local server is connected to the peer and flags it as neither failing nor in handshake."""
    return peer.linked and not (peer.failed or peer.suspect or peer.handshake)


def find_troubles(me: NodeView, named: Callable[[str], Member | None], declared: Collection[Member]) -> Iterator[str]:
    """Yield one line per problem in a node's view of the cluster. `named` maps a host name to its member."""
    if not me.state_ok:
        yield "the cluster's state is not ok"
    missing = SlotSet.all() - union((me.slots, *(peer.slots for peer in me.peers.values())))
    if missing:
        yield f"slots {missing} have no owner"
    if me.migrating or me.importing:
        yield f"slots {', '.join(map(str, sorted({*me.migrating, *me.importing})))} are open"
    members = {peer.node_id: named(peer.host) for peer in me.peers.values()}
    for peer in sorted(me.peers.values(), key=lambda peer: (peer.host, peer.node_id)):
        yield from _peer_problems(peer, members[peer.node_id])
    members[me.node_id] = me.member
    yield from _membership_problems([member for member in members.values() if member is not None], declared)
    yield from _role_problems(me, members)


def _peer_problems(peer: Peer, member: Member | None) -> Iterator[str]:
    name = str(member or peer.host or f"node {peer.node_id[:8]}")
    if peer.handshake:
        yield "an introduction is under way"
    elif member is None:
        yield f"{name} is nobody of this instance"
    elif peer.failed:
        yield f"{name} has failed"
    elif peer.suspect or not peer.linked or not peer.address:
        yield f"{name} does not answer"


def _membership_problems(known: Collection[Member], declared: Collection[Member]) -> Iterator[str]:
    for member in sorted(set(known)):
        if sum(1 for other in known if other == member) > 1:
            yield f"{member} is known as two nodes"
        if declared and member not in declared:
            yield f"{member} is not declared"
    for member in sorted(set(declared) - set(known)):
        yield f"{member} is not known"


def _role_problems(me: NodeView, members: dict[str, Member | None]) -> Iterator[str]:
    if me.role is Role.REPLICA and (me.link is None or not me.link.up or me.link.syncing):
        yield "its link to its primary is not up"
    nodes = [(me.node_id, me.role, me.primary_id, me.slots)]
    nodes += [(p.node_id, p.role, p.primary_id, p.slots) for p in me.peers.values() if not p.handshake]
    owners: dict[int, Member] = {}
    for node_id, role, _, slots in nodes:
        member = members[node_id]
        if member is None or role is not Role.PRIMARY or not slots:
            continue
        if member.shard in owners:
            yield f"{min(owners[member.shard], member)} and {max(owners[member.shard], member)} both own slots"
        owners[member.shard] = member
    for node_id, role, primary_id, slots in nodes:
        member = members[node_id]
        if member is None or slots:
            continue
        upstream = members.get(primary_id)
        if role is Role.REPLICA and (upstream is None or upstream.shard != member.shard):
            yield f"{member} replicates {upstream or 'an unknown node'}"
        if role is Role.PRIMARY and member.shard in owners:
            yield f"{member} is a primary beside {owners[member.shard]}"


@dataclass
class HealthDebouncer:
    """The schedule of reconciles: soon after a problem appears, then with exponential backoff.

    If a reported problem resolves by itself, one more reconcile runs to update the instance's status.
    """

    _troubles: tuple[str, ...] = ()
    _next: float = float("inf")
    _pause_s: float = SHORTEST_S
    _tried: float = float("-inf")
    fresh: bool = field(default=True)
    """Whether no reconcile was attempted since the problems last changed."""
    _owes: bool = False

    def due(self, judgement: HealthResult, member: Member, now: float) -> bool:
        """Return whether to reconcile now. Call it with every health check; `now` is the monotonic time.

        A check without a reply from the local server leaves the known problems unchanged.
        """
        if judgement.role is None:
            return self._owes and now >= self._next
        if judgement.troubles != self._troubles:
            had_none, self._troubles = not self._troubles, judgement.troubles
            self._pause_s, self.fresh = SHORTEST_S, True
            due_at = now + OFF_S + TURN_S * judgement.rank(member)
            # Problems that keep changing, as during another agent's reconcile, must not postpone this one forever.
            self._next = (
                due_at if had_none or not self._troubles else min(self._next, max(due_at, self._tried + SHORTEST_S / 2))
            )
        return bool(self._troubles or self._owes) and now >= self._next

    def tried(self, now: float, *, well: bool) -> None:
        """Record an attempt and back off. `well` is whether the attempt left nothing to fix or report."""
        self._owes = not well
        self._tried, self._next, self.fresh = now, now + self._pause_s, False
        self._pause_s = min(LONGEST_S, 2 * self._pause_s)

    def postpone(self, now: float, seconds: float) -> None:
        """Retry after `seconds`, because another process is reconciling."""
        self._owes = True
        self._next = now + seconds
