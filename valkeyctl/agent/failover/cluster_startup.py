"""Startup rules of a cluster member: start now, or wait for a member with newer data. Pure.

A primary that restarts within the node timeout is still the primary, even if it is empty or loaded an old RDB, and its
replicas would replace their data with its own. A primary therefore starts only when no other member of its shard has
newer data. Otherwise it waits until that member is promoted (`cluster_takeover.stand_in`) and then joins as a replica.

Joining as a replica requires a running server that announces the new slot owner. If the new owner is recorded only in
the node tables of stopped servers, the old primary would serve until one of them starts, and then lose the writes that
it accepted. It waits in that case too.

ADR 0012 gives the rationale.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from valkeyctl.agent.member_status import MemberStatus, Owner, Server
from valkeyctl.dataplane.candidates import CandidateRanking, Kind
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.view import Role

Told = Mapping[Member, MemberStatus]
"""The latest status of each peer that answered. Statuses older than a second may be outdated and must be left out."""


@dataclass(frozen=True)
class Rules:
    """Timeouts of the startup and takeover rules, in seconds. Every wait is bounded.

    Attributes:
        absent_s: Wait for a member whose agent does not answer. It is longer than a native election, so that the
            cluster can still promote a replica whose agent is down.
        stuck_s: Wait for a member whose server is down and that has newer data, or knows of a node that does.
        alive_s: Wait for such a member whose server is serving and is about to be promoted.
        loading_s: Wait for such a member whose server is loading, which takes longer the more data there is. It is
            shorter than the startup probe allows, because a restart by the kubelet would reset every wait.
        log_s: Replaces `absent_s` for a primary that has its AOF and was not failed over. Others have little more.
        silent_s: Replaces `absent_s` for an in-sync replica that is about to take over.
        force_s: Time after which a forced election counts as failed.
        again_s: Time after which a failed election is retried.
        former_s: Wait for running nodes to confirm that this node has not been removed from the cluster.
        disk_s: Wait for an unreadable data directory.
    """

    absent_s: float = 15.0
    stuck_s: float = 60.0
    alive_s: float = 600.0
    loading_s: float = 3000.0
    log_s: float = 3.0
    silent_s: float = 1.0
    force_s: float = 2.0
    again_s: float = 10.0
    former_s: float = 5.0
    disk_s: float = 5.0

    @classmethod
    def for_node_timeout(cls, node_timeout_s: float) -> Rules:
        """Return the timeouts for servers whose `cluster-node-timeout` is `node_timeout_s` seconds."""
        return cls(absent_s=max(cls.absent_s, 2 * node_timeout_s + 5.0))

    def patience_s(self, tale: MemberStatus) -> float:
        """Return the seconds to wait for a member that has newer data or knows of a node that does."""
        waits_s = {Server.DOWN: self.stuck_s, Server.LOADING: self.loading_s, Server.UP: self.alive_s}
        return waits_s[tale.server]


RULES = Rules()


@dataclass(frozen=True)
class Start:
    """Permission to start the server.

    Attributes:
        why: The reason, for the log.
        warning: Whether starting may lose newer data.
        anew: Start as a new node. The files on disk belong to a former member and must be moved aside first.
        cedes: Other nodes now own this node's slots, so it must stop claiming them.
        heir_id: With `cedes`, the node to replicate from; "" if no new owner is in this shard.
        without_data: Keep the node identity, but move the data files aside.
    """

    why: str
    warning: bool = False
    anew: bool = False
    cedes: bool = False
    heir_id: str = ""
    without_data: bool = False

    def __str__(self) -> str:
        """Return a log message."""
        return f"the server may start: {self.why}"


@dataclass(frozen=True)
class Hold:
    """A decision not to start the server yet. The wait ends at the latest when `waited_s` reaches `until_s`."""

    why: str
    until_s: float

    def __str__(self) -> str:
        """Return a log message."""
        return f"the server waits, for {self.until_s:g} s at most: {self.why}"


def decide(me: MemberStatus, told: Told, waited_s: float, *, rules: Rules = RULES) -> Start | Hold:
    """Decide whether the stopped server of `me` may start now.

    `told` should include members of other shards, because they may know of newer slot owners. `waited_s` is the number
    of seconds since the start was requested.
    """
    if not me.node_id:
        return Start("it is a new node")
    if me.role is Role.REPLICA:
        return Start("it is a replica, and gets its data from its primary")
    if not me.entrusted:
        return Start("it owns no slots")
    running = _running(told)
    new_owners = (*newer_owners(me.node_id, me.slots, me.config_epoch, running), *_promoted(me, running))
    if new_owners and me.slots.issubset(union(owner.slots for owner in new_owners)):
        same_shard = [
            owner for owner in new_owners if owner.member is not None and owner.member.shard == me.member.shard
        ]
        heir_id = max(same_shard, key=lambda owner: owner.config_epoch).node_id if same_shard else ""
        return Start(
            f"{_names(new_owners)} owns its slots by now, so it joins as a replica", cedes=True, heir_id=heir_id
        )
    return _decide_from_peers(me, told, waited_s, _known_replicas(me), rules)


def newer_owners(node_id: str, slots: SlotSet, epoch: int, told: Told) -> Iterator[Owner]:
    """Yield the other nodes that, according to any peer, own some of `slots` with a config epoch above `epoch`."""
    for status in told.values():
        for owner in status.claims:
            if owner.node_id != node_id and owner.config_epoch > epoch and owner.slots & slots:
                yield owner


def _promoted(me: MemberStatus, told: Told) -> Iterator[Owner]:
    """Yield this node's former replicas that have taken over since it stopped.

    A replica has taken over if it is a primary with some of this node's slots or, if this node was only importing
    slots, if it is a primary at all. Epochs are ignored: a primary that raises its epoch to resolve a collision does
    not announce that immediately, so a replica can be elected with a lower one.
    """
    replicas = {follower.node_id for follower in me.followers if follower.primary_id == me.node_id}
    for status in told.values():
        if status.node_id in replicas and status.role is Role.PRIMARY and (status.slots & me.slots or not me.slots):
            yield Owner(status.node_id, status.member, status.config_epoch, status.slots)


def follows(tale: MemberStatus, primary_id: str) -> bool:
    """Return whether a member is a replica of the node `primary_id`."""
    return tale.role is Role.REPLICA and tale.primary_id == primary_id


@dataclass(frozen=True)
class _Newer:
    """A reason to wait for a member that has or may have newer data, and the timeout in seconds."""

    why: str
    patience_s: float


def _decide_from_peers(
    me: MemberStatus, told: Told, waited_s: float, mates: Collection[Member], rules: Rules
) -> Start | Hold:
    """Decide from the peers' data and node tables. `mates` are the members whose statuses are required."""
    own_data = f"its own data ({_describe(me)})"
    newer = [*_offline_owners(me, told, rules), *_replicas_ahead(me, told, own_data, rules)]
    awaited = [entry for entry in newer if waited_s < entry.patience_s]
    if awaited:
        return Hold("; ".join(entry.why for entry in awaited), max(entry.patience_s for entry in awaited))
    silent = sorted(replica for replica in mates if replica not in told)
    unnamed = sum(1 for entry in me.followers if entry.primary_id == me.node_id and entry.member is None)
    missing = ", ".join([*map(str, silent), *(["a replica without a name"] * unnamed)])
    timeout_s = rules.log_s if _wasnt_replaced(me, told) else rules.absent_s
    if missing and waited_s < timeout_s:
        return Hold(f"not heard yet: {missing}", timeout_s)
    if newer:
        late = "; ".join(entry.why for entry in newer)
        lost = "what only that one has is lost, or what is written until it comes back"
        return Start(f"{late}; it didn't come up, or wasn't promoted, in {waited_s:.0f} s: {lost}", warning=True)
    if missing:
        return Start(f"not heard in {waited_s:.0f} s: {missing}; nobody else is ahead", warning=True)
    return Start(f"no other member of its shard has newer data than {own_data}")


def _offline_owners(me: MemberStatus, told: Told, rules: Rules) -> Iterator[_Newer]:
    """Yield a reason to wait for each newer slot owner that only stopped or loading servers know about.

    Any of those servers announces the new owner once it is serving, so wait for them and for the owner itself.
    """
    known = union(owner.slots for owner in newer_owners(me.node_id, me.slots, me.config_epoch, _running(told)))
    unresolved = me.slots - known
    owners = {owner.node_id: owner for owner in newer_owners(me.node_id, unresolved, me.config_epoch, told)}
    for node_id, owner in sorted(owners.items()):
        reporters = [
            status
            for _, status in sorted(told.items())
            if any(
                claim.node_id == node_id
                for claim in newer_owners(me.node_id, unresolved, me.config_epoch, {me.member: status})
            )
        ]
        patience_s = max(map(rules.patience_s, reporters))
        if all(status.node_id != node_id for status in told.values()):
            patience_s = max(patience_s, rules.absent_s)
        sources = ", ".join(f"{status.member} (server {status.server})" for status in reporters)
        yield _Newer(f"{_names([owner])} owns slots of it since a newer epoch, as only {sources} can tell", patience_s)


def _replicas_ahead(me: MemberStatus, told: Told, own: str, rules: Rules) -> Iterator[_Newer]:
    """Yield a reason to wait for each replica that has newer data. An unresponsive server may have some too."""
    copies = [status for status in told.values() if follows(status, me.node_id)]
    ranking = CandidateRanking(copies)
    for status in sorted(copies, key=lambda status: status.member):
        if not ranking.is_ahead(status, me):
            continue
        what = (
            f"has a copy ({_describe(status)})" if status.data.kind is not Kind.UNKNOWN else "doesn't tell what it has"
        )
        which = "newer" if status.data.kind is not Kind.UNKNOWN else "which may be newer"
        yield _Newer(f"{status.member} (server {status.server}) {what}, {which} than {own}", rules.patience_s(status))


def _running(told: Told) -> Told:
    """Return the statuses of members whose servers are serving. A starting server learns their view immediately."""
    return {member: status for member, status in told.items() if status.server is Server.UP}


def _wasnt_replaced(me: MemberStatus, told: Told) -> bool:
    """Return whether a primary with an AOF can rule out that it was failed over while it was down.

    An election needs a majority of the primaries. If the primaries that did not answer are too few for a majority, at
    least one that answered would have voted. That voter either reports the new owner, which the caller handles, or
    missed the result and reports a current epoch that no slot owner has.
    """
    if me.data.kind not in (Kind.LOG, Kind.FULL_LOG):
        return False
    newest_epoch = max(owner.config_epoch for status in (me, *told.values()) for owner in status.claims)
    if any(status.current_epoch > max(newest_epoch, me.current_epoch) for status in told.values()):
        return False
    voters = {owner.node_id for owner in me.owners if owner.slots} | {me.node_id}
    answered = sum(1 for status in told.values() if status.node_id in voters and status.server is Server.UP)
    majority = len(voters) // 2 + 1
    return answered > len(voters) - majority


def _known_replicas(me: MemberStatus) -> set[Member]:
    """Return the members that were last known as this node's replicas and may have a copy of its data."""
    followed = {
        follower.member
        for follower in me.followers
        if follower.primary_id == me.node_id and follower.member is not None
    }
    return followed - {me.member}


def _describe(tale: MemberStatus) -> str:
    at = "" if tale.data.offset is None else f" at offset {tale.data.offset}"
    return f"{tale.data.kind}{at}"


def _names(owners: Collection[Owner]) -> str:
    return ", ".join(sorted({str(owner.member or f"node {owner.node_id[:8]}") for owner in owners}))
