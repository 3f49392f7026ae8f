"""Touch nothing that belongs to somebody else, and part from it where nobody loses anything by that.

Members can't shake off a stranger that lives: it introduces itself again, and a FORGET spreads to the strangers, who
then forget one another. So whoever of ours has nothing leaves them instead, and what has something stays (ADR 136).
"""

from __future__ import annotations

from collections.abc import Sequence, Set

from valkeyctl.dataplane.findings import Findings
from valkeyctl.dataplane.ghosts import Ghost, Kind
from valkeyctl.dataplane.knowledge import Knowledge
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan_leave import has_open_slots
from valkeyctl.dataplane.rounds import Blocked
from valkeyctl.dataplane.steps import LeaveStrangers
from valkeyctl.dataplane.view import JobState, NodeView

PART = (
    "Nobody can tell whose slots count. First keep the two sides from each other's cluster bus (a NetworkPolicy, a "
    "firewall), then run CLUSTER FORGET on every node of each side for every node of the other. Not before: while they "
    "are in touch, each FORGET spreads to all, and takes both clusters apart. Or give one side up: FLUSHALL and "
    "CLUSTER RESET HARD on each of its nodes."
)
RESET_IT = (
    "It owns nothing: run CLUSTER RESET HARD on it, or stop it; the others forget it then. CLUSTER FORGET doesn't help "
    "while it lives: it introduces itself again."
)
MAY_BE_THERE = (
    "This instance was Ready before, and none of its members that answer owns slots: what it had may be there. If that "
    "isn't wanted, set `allowDataLoss: true` for the instance: then they leave that cluster, and begin anew, empty."
)


TAKEN_BACK_S = 20.0
"""How long whose it is may take to have it back: its own agents do that, or an `up` of the same stack."""


def keep_to_ours(k: Knowledge, found: Findings) -> bool:
    """Whether the other rules may go on: not where a step could reach what isn't ours, or two nodes pass for one.

    Beside a stranger that owns nothing they may, and give nobody slots that have no owner, since they can't be sure. It
    is left for a person, who alone can write to it.
    """
    if _refuse_twins(k, found):
        return False
    leaving = _who_leaves(k)
    for member in sorted(leaving):
        if any(peer.handshake and peer.linked for peer in k.view.nodes[member].peers.values()):
            # Reset in the middle of an introduction, the two would know each other at its end.
            found.wait(member, "nobody is being introduced to it any more")
        else:
            found.do(LeaveStrangers(member))
    entangled = any(_has_part(k, ghost) for ghost in k.strangers)
    remedy = RESET_IT if not entangled else PART if k.owned or k.loss_accepted else MAY_BE_THERE
    passes_in_s = 0.0 if entangled else TAKEN_BACK_S
    for ghost in k.strangers:
        _refuse(ghost, sorted(ghost.told_by.keys() - leaving), remedy, passes_in_s, found)
    for ghost in k.ghosts:
        if ghost.kind is Kind.SILENT:
            found.wait(min(ghost.told_by), f"{ghost}, which owns slots {ghost.claims}, answers or is missed by all")
        elif ghost.kind is Kind.UNNAMED:
            found.wait(min(ghost.told_by), f"it hears the name of {ghost}, or misses it")
    silent = any(ghost.kind is Kind.SILENT for ghost in k.ghosts)
    return not (leaving or entangled or silent)


def _refuse_twins(k: Knowledge, found: Findings) -> bool:
    """Whether there are any."""
    twins = [m for m, node in k.nodes.items() if k.view.member_of_id[node.node_id] != m]
    for member in twins:
        other = k.view.member_of_id[k.nodes[member].node_id]
        found.refuse(
            f"{member} and {other} are one node to the cluster: they have the same node id",
            "One of their volumes is a copy of the other's; remove nodes.conf from the copy.",
            member,
            other,
        )
    return bool(twins)


def _refuse(ghost: Ghost, tellers: Sequence[Member], remedy: str, passes_in_s: float, found: Findings) -> None:
    if tellers:
        owns = f", which owns slots {ghost.claims}" if ghost.claims else ""
        what = (
            f"{', '.join(map(str, tellers))} {'is' if len(tellers) == 1 else 'are'} in one cluster with {ghost}{owns}; "
            "that node belongs to somebody else"
        )
        found.problems.append(Blocked(what, remedy, tuple(tellers), passes_in_s))


def _has_part(k: Knowledge, ghost: Ghost) -> bool:
    """Whether a stranger owns slots, or is given some or gives them: keys may be there that count."""
    return bool(ghost.claims) or any(
        has_open_slots(node, ghost)
        or any(job.other_id == ghost.node_id and job.state is JobState.RUNNING for job in node.jobs)
        for node in k.view.nodes.values()
    )


def _who_leaves(k: Knowledge) -> Set[Member]:
    """The members that know strangers, and lose nothing by leaving them, nor does anybody else.

    Not those that would meet the same strangers again among ours. And where an instance that was Ready has no slots
    any more, and strangers have some, they may be what it had: then nobody leaves without a person's consent.
    """
    if any(ghost.claims for ghost in k.strangers) and not (k.owned or k.loss_accepted):
        return frozenset()
    ids = frozenset(ghost.node_id for ghost in k.strangers)
    met = {member: ids & node.peers.keys() for member, node in k.view.nodes.items()}
    free = {member for member, node in k.view.nodes.items() if met[member] and _has_nothing(node, ids)}
    stay = frozenset[str]().union(*(known for member, known in met.items() if member not in free))
    return frozenset(member for member in free if not met[member] & stay)


def _has_nothing(node: NodeView, strangers: Set[str]) -> bool:
    """Whether a member is empty, nobody follows it, and it remembers nobody's slots but the strangers'."""
    return node.is_empty and not any(
        peer.primary_id == node.node_id or (peer.slots and node_id not in strangers)
        for node_id, peer in node.peers.items()
    )
