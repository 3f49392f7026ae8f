"""Startup rules of a cluster member: start now, or wait for a member with newer data. Pure.

A primary that restarts within the node timeout is still the primary, even if it is empty or loaded an old RDB, and its
replicas would replace their data with its own. A primary therefore starts only when no other member of its shard has
newer data. Otherwise it waits until that member is promoted (`takeover_rules.decide_takeover`) and then joins as a
replica.

Joining as a replica requires a running server that announces the new slot owner. If the new owner is recorded only in
the node tables of stopped servers, the old primary would serve until one of them starts, and then lose the writes that
it accepted. It waits in that case too.

With volumes, a primary without data never starts with its slots while a replica may have a copy. It starts as a new
node instead, as if it had lost `nodes.conf` too, and the planner then waits for that replica or for `allowDataLoss`.

ADR 12 gives the rationale.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum

from valkeyctl.agent.member_status import MemberStatus, PeerStatuses, ProcessState, SlotOwner
from valkeyctl.agent.timeouts import DEFAULT_TIMEOUTS, DelayStart, Timeouts
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import AOF_KINDS, CandidateRanking, DataKind
from valkeyctl.dataplane.view import Role


@dataclass(frozen=True)
class Start:
    """Permission to start the server.

    Attributes:
        reason: The reason, for the log.
        warning: Whether starting may lose newer data.
        as_new_node: Start as a new node. The files on disk must be moved aside first.
        release_slots: Other nodes now own this node's slots, so it must stop claiming them.
        new_primary_id: With `release_slots`, the node to replicate from; "" if no new owner is in this shard.
        without_data: Keep the node identity, but move the data files aside.
    """

    reason: str
    warning: bool = False
    as_new_node: bool = False
    release_slots: bool = False
    new_primary_id: str = ""
    without_data: bool = False

    def __str__(self) -> str:
        """Return a log message."""
        return f"starting the server: {self.reason}"


def decide(
    me: MemberStatus,
    peers: PeerStatuses,
    waited_s: float,
    *,
    timeouts: Timeouts = DEFAULT_TIMEOUTS,
    has_empty_volume: bool = False,
) -> Start | DelayStart:
    """Decide whether the stopped server of `me` may start now.

    `peers` should include members of other shards, because they may know of newer slot owners. `waited_s` is the number
    of seconds since the start was requested. `has_empty_volume` is whether the instance keeps its data on volumes, and
    this member's has none.
    """
    if not me.node_id:
        return Start("it is a new node")
    if me.role is Role.REPLICA:
        return Start("it is a replica and syncs from its primary")
    if not me.may_hold_keys:
        return Start("it owns no slots")
    running = _running(peers)
    new_owners = (*newer_owners(me.node_id, me.slots, me.config_epoch, running), *_promoted(me, running))
    if new_owners and me.slots.issubset(union(owner.slots for owner in new_owners)):
        same_shard = [
            owner for owner in new_owners if owner.member is not None and owner.member.shard == me.member.shard
        ]
        new_primary_id = max(same_shard, key=lambda owner: owner.config_epoch).node_id if same_shard else ""
        return Start(
            f"{_names(new_owners)} now owns its slots, so it joins as a replica",
            release_slots=True,
            new_primary_id=new_primary_id,
        )
    return _decide_from_peers(me, peers, waited_s, timeouts, has_empty_volume=has_empty_volume)


def newer_owners(node_id: str, slots: SlotSet, epoch: int, peers: PeerStatuses) -> Iterator[SlotOwner]:
    """Yield the other nodes that, according to any peer, own some of `slots` with a config epoch above `epoch`."""
    for status in peers.values():
        for owner in status.claims:
            if owner.node_id != node_id and owner.config_epoch > epoch and owner.slots & slots:
                yield owner


def _promoted(me: MemberStatus, peers: PeerStatuses) -> Iterator[SlotOwner]:
    """Yield this node's former replicas that have taken over since it stopped.

    A replica has taken over if it is a primary with some of this node's slots or, if this node was only importing
    slots, if it is a primary at all. Epochs are ignored: a primary that raises its epoch to resolve a collision does
    not announce that immediately, so a replica can be elected with a lower one.
    """
    replicas = {follower.node_id for follower in me.shard_replicas if follower.primary_id == me.node_id}
    for status in peers.values():
        was_promoted = status.node_id in replicas and status.role is Role.PRIMARY
        if was_promoted and (status.slots & me.slots or not me.slots):
            yield SlotOwner(status.node_id, status.member, status.config_epoch, status.slots)


def is_replica_of(status: MemberStatus, primary_id: str) -> bool:
    """Return whether a member is a replica of the node `primary_id`."""
    return status.role is Role.REPLICA and status.primary_id == primary_id


def _decide_from_peers(
    me: MemberStatus, peers: PeerStatuses, waited_s: float, timeouts: Timeouts, *, has_empty_volume: bool
) -> Start | DelayStart:
    """Decide from the peers' data and node tables. The statuses of all known replicas are required."""
    own_data = f"the local data ({_describe(me)})"
    newer = [*_offline_owners(me, peers, timeouts), *_replicas_ahead(me, peers, own_data, timeouts)]
    replicas = [entry.member for entry in me.shard_replicas if entry.primary_id == me.node_id]
    silent = sorted({*filter(None, replicas)} - {me.member, *peers})
    unnamed = ["a replica with an unknown hostname" for replica in replicas if replica is None]
    missing = ", ".join([*map(str, silent), *unnamed])
    timeout_s = timeouts.with_aof_s if _was_not_failed_over(me, peers) else timeouts.absent_s
    if silent and me.data.kind not in AOF_KINDS and not has_empty_volume:
        timeout_s = max(timeout_s, timeouts.without_aof_s)
    causes = [*newer, DelayStart(f"no status yet from {missing}", timeout_s)] if missing else newer
    if awaited := [entry for entry in causes if waited_s < entry.until_s]:
        return DelayStart("; ".join(entry.reason for entry in awaited), max(entry.until_s for entry in awaited))
    if causes and has_empty_volume:
        why = "; ".join(entry.reason for entry in causes)
        return Start(f"it leaves its slots to a replica, because its volume has no data: {why}", as_new_node=True)
    if newer:
        late = "; ".join(entry.reason for entry in newer)
        lost = "either its newer writes or those accepted until it returns will be lost"
        return Start(f"{late}; it did not start or was not promoted within {waited_s:.0f}s: {lost}", warning=True)
    if missing:
        return Start(
            f"no status from {missing} within {waited_s:.0f}s, and no other peer reports newer data", warning=True
        )
    return Start(f"no other member of its shard has newer data than {own_data}")


def _offline_owners(me: MemberStatus, peers: PeerStatuses, timeouts: Timeouts) -> Iterator[DelayStart]:
    """Yield a reason to wait for each newer slot owner that only stopped or loading servers know about.

    Any of those servers announces the new owner once it is serving, so wait for them and for the owner itself.
    """
    known = union(owner.slots for owner in newer_owners(me.node_id, me.slots, me.config_epoch, _running(peers)))
    unresolved = me.slots - known

    def owners_in(statuses: PeerStatuses) -> dict[str, SlotOwner]:
        return {owner.node_id: owner for owner in newer_owners(me.node_id, unresolved, me.config_epoch, statuses)}

    for node_id, owner in sorted(owners_in(peers).items()):
        reporters = [status for _, status in sorted(peers.items()) if node_id in owners_in({status.member: status})]
        timeout_s = max(map(timeouts.wait_s, reporters))
        if all(status.node_id != node_id for status in peers.values()):
            timeout_s = max(timeout_s, timeouts.absent_s)
        sources = ", ".join(f"{status.member} (server {status.server})" for status in reporters)
        yield DelayStart(
            f"{_names([owner])} owns some of its slots with a newer epoch, known only to {sources}", timeout_s
        )


def _replicas_ahead(me: MemberStatus, peers: PeerStatuses, own: str, timeouts: Timeouts) -> Iterator[DelayStart]:
    """Yield a reason to wait for each replica that has newer data. An unresponsive server may have some too."""
    replicas = [status for status in peers.values() if is_replica_of(status, me.node_id)]
    ranking = CandidateRanking(replicas)
    for status in sorted(replicas, key=lambda status: status.member):
        if not ranking.is_ahead(status, me):
            continue
        if status.data.kind is DataKind.UNKNOWN:
            what = "has unknown data, which may be newer"
        else:
            what = f"has data ({_describe(status)}) that is newer"
        yield DelayStart(f"{status.member} (server {status.server}) {what} than {own}", timeouts.wait_s(status))


def _running(peers: PeerStatuses) -> PeerStatuses:
    """Return the statuses of members whose servers are serving. A starting server learns their view immediately."""
    return {member: status for member, status in peers.items() if status.server is ProcessState.UP}


def _was_not_failed_over(me: MemberStatus, peers: PeerStatuses) -> bool:
    """Return whether a primary with an AOF can rule out that it was failed over while it was down.

    An election needs the votes of a majority of the primaries. If enough primaries have responded, every possible
    majority includes one of them. After an election, that voter reports one of two things:

    - The new slot owner. The caller handles this case.
    - A current epoch that no slot owner has, if it voted but missed the result. This function checks for that.
    """
    if me.data.kind not in AOF_KINDS:
        return False
    newest_epoch = max(owner.config_epoch for status in (me, *peers.values()) for owner in status.claims)
    if any(status.current_epoch > max(newest_epoch, me.current_epoch) for status in peers.values()):
        return False
    voters = {owner.node_id for owner in me.owners if owner.slots} | {me.node_id}
    answered = sum(1 for status in peers.values() if status.node_id in voters and status.server is ProcessState.UP)
    majority = len(voters) // 2 + 1
    return answered > len(voters) - majority


def _describe(status: MemberStatus) -> str:
    at = "" if status.data.offset is None else f" at offset {status.data.offset}"
    return f"{status.data.kind}{at}"


def _names(owners: Collection[SlotOwner]) -> str:
    return ", ".join(sorted({str(owner.member or f"node {owner.node_id[:8]}") for owner in owners}))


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

    A member that is unreachable while its shard is removed keeps an outdated `nodes.conf`. If its PVC is retained and
    the shard is added again, the server would return as a stale node with stale data. So the files are set aside, and
    the member starts as a new node (ADR 12).

    Only running servers can show that the cluster has forgotten the node, because a stopped peer's `nodes.conf` may be
    outdated too. One running peer that knows the node proves membership. A server that could not be polled proves
    nothing. If the member's shard serves any slot, the member can replicate its primary and keeps its node ID.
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
