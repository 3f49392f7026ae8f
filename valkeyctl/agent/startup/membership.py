"""Detection of a former cluster member's volume. These functions are pure.

A member that is unreachable while its shard is removed keeps an outdated `nodes.conf`. If its PVC is retained and the
shard is added again, the server would return as a stale node with stale data. So the files are set aside, and the
member starts as a new node (ADR 0012).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from valkeyctl.agent.status.member import MemberStatus, ProcessState
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Role


class MembershipState(Enum):
    """Whether a stopped member still belongs to the cluster, according to its peers."""

    MEMBER = "a peer knows the node, or all nodes are restarting together"
    FORMER = "other shards serve all slots, and no peer knows the node"
    UNKNOWN = "too few peers responded"


def knows_other_shards(me: MemberStatus) -> bool:
    """Return whether the node table lists another shard, which could have continued without this member's shard."""
    return bool(me.node_id) and any(
        node.member is not None and node.member.shard != me.member.shard for node in me.owners
    )


def classify_membership(me: MemberStatus, statuses: Mapping[Member, MemberStatus]) -> MembershipState:
    """Classify the stopped member `me` by the peer statuses in `statuses`.

    Only running servers can show that the node was forgotten, since a node table on disk may be as stale as its own.
    One peer that knows the node proves membership, whereas a server that could not be polled proves nothing. If the
    member's shard serves any slot, the member has a primary to replicate and need not start as a new node.
    """
    if not knows_other_shards(me):
        return MembershipState.MEMBER
    running = [status for status in statuses.values() if status.server is ProcessState.UP]
    if any(status.knows_requester for status in running):
        return MembershipState.MEMBER
    serving = [status for status in running if status.role is Role.PRIMARY and status.slots]
    if any(status.member.shard == me.member.shard for status in serving):
        return MembershipState.MEMBER
    forgotten = all(status.knows_requester is False for status in running)
    if forgotten and union(status.slots for status in serving) == SlotSet.all():
        return MembershipState.FORMER
    if not running and any(status.member.shard != me.member.shard for status in statuses.values()):
        return MembershipState.MEMBER
    return MembershipState.UNKNOWN
