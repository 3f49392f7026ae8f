"""The rules of a forced failover from a primary whose agent keeps its server down. Pure.

Native failover waits for the node timeout, and needs a majority of the primaries and a replica with recent data. Here
the primary's agent guarantees that its server is down and will stay down (`MemberStatus.held`), so there is no need to
wait. The replica first runs `CLUSTER FAILOVER FORCE`, in which a majority of the primaries agrees on the epoch, and
falls back to `CLUSTER FAILOVER TAKEOVER` without a majority. The guarantee rules out a second primary, which is what
makes a takeover safe. No replica acts without it, unless the primary's Pod reports that it is now a different node.

Every replica applies the same rules to the same statuses, so all choose the same candidate without coordination.
"""

from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.agent.failover.cluster.startup_rules import is_replica_of, newer_owners
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses, ProcessState, SlotOwner
from valkeyctl.agent.timeouts import DEFAULT_TIMEOUTS, Timeouts
from valkeyctl.dataplane.cluster.slots.layout import union
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import NO_DATA_RANK, CandidateRanking, DataKind
from valkeyctl.dataplane.view import Role


class FailoverOption(StrEnum):
    """The option of `CLUSTER FAILOVER`."""

    FORCE = "FORCE"
    TAKEOVER = "TAKEOVER"


@dataclass(frozen=True)
class PromoteNow:
    """A decision to promote the replica now. `warning` is set if newer data may be lost."""

    option: FailoverOption
    why: str
    warning: bool = False

    def __str__(self) -> str:
        """Return a log message."""
        return f"promoting self (CLUSTER FAILOVER {self.option}): {self.why}"


@dataclass(frozen=True)
class Stay:
    """A decision to remain a replica for now."""

    why: str

    def __str__(self) -> str:
        """Return a log message."""
        return f"not failing over: {self.why}"


def decide_takeover(
    me: MemberStatus,
    peers: PeerStatuses,
    down_s: float,
    *,
    forced_s: float | None = None,
    timeouts: Timeouts = DEFAULT_TIMEOUTS,
) -> PromoteNow | Stay:
    """Decide whether to promote the replica `me` now, and how. Pure; acting twice on one result is harmless.

    Args:
        me: The local status. It must have been read after the primary was first reported down.
        peers: The peers' statuses. The primary's status must also have been read after that report. It must be at most
            a second old, because the primary's agent keeps its server down only briefly after it has responded.
        down_s: Seconds since the primary was first reported down.
        forced_s: Seconds since `CLUSTER FAILOVER FORCE` was last sent during this outage; None if it was not.
        timeouts: The timeouts.
    """
    primary_entry = next((owner for owner in me.owners if owner.node_id == me.primary_id), None)
    refusal = _why_ineligible(me, primary_entry)
    if refusal or primary_entry is None:
        return Stay(refusal)
    takeover = _Takeover(me, primary_entry, peers, timeouts)
    refusal = takeover.why_primary_stays() or takeover.why_defer(down_s)
    return Stay(refusal) if refusal else takeover.promotion(forced_s)


def _why_ineligible(me: MemberStatus, primary_entry: SlotOwner | None) -> str:
    """Return why this replica cannot take over regardless of its peers, or "" if it can."""
    if me.server is not ProcessState.UP or me.role is not Role.REPLICA:
        return "the local server is not a running replica"
    if primary_entry is None or not (primary_entry.slots or me.importing):
        return "the primary owns no slots"
    if me.data.kind is DataKind.NONE:
        return "this replica never completed a full sync"
    if me.data.kind is DataKind.UNKNOWN:
        return "the state of the local data is unknown"
    return ""


def _has_comparable_data(status: MemberStatus) -> bool:
    """Return whether a replica's data can be compared. Data in the memory of an unresponsive server cannot."""
    return status.data.kind is not DataKind.UNKNOWN and (
        status.server is ProcessState.UP or status.data.kind is not DataKind.IN_MEMORY
    )


class _Takeover:
    """The inputs of one takeover decision: a replica, its primary's node table entry, and the peers' statuses."""

    def __init__(self, me: MemberStatus, primary_entry: SlotOwner, peers: PeerStatuses, timeouts: Timeouts) -> None:
        self.me = me
        self.primary_entry = primary_entry
        self.peers = peers
        self.timeouts = timeouts
        others = [
            status
            for status in peers.values()
            if is_replica_of(status, primary_entry.node_id) and status.member != me.member
        ]
        other_replicas = [status for status in others if _has_comparable_data(status)]
        self.unresponsive = {status.member for status in others} - {status.member for status in other_replicas}
        self.ranking = CandidateRanking([me, *other_replicas])
        self.other_replicas = sorted(other_replicas, key=self.ranking.position)
        self.primary = next((status for status in peers.values() if status.node_id == primary_entry.node_id), None)
        # If the primary's Pod now has another node ID, that Pod's status proves that the old node is gone.
        if self.primary is None and primary_entry.member is not None:
            self.primary = peers.get(primary_entry.member)

    def why_primary_stays(self) -> str:
        """Return why the primary must not be replaced, or "" if it should be."""
        entry = self.primary_entry
        primary = self.primary
        new_owners = newer_owners(entry.node_id, entry.slots, entry.config_epoch, self.peers)
        if entry.slots and entry.slots.issubset(union(owner.slots for owner in new_owners)):
            return "the primary's slots already have a new owner"
        if primary is None:
            return "no status from the primary's agent"
        if primary.node_id != entry.node_id:
            # The Pod lost its volume. The old node cannot return, and the new node has none of its data.
            return ""
        return self._why_primary_can_restart(primary)

    def _why_primary_can_restart(self, primary: MemberStatus) -> str:
        if primary.role is not Role.PRIMARY or not primary.may_hold_keys:
            return "the primary no longer owns slots"
        if primary.running:
            return f"the primary's server is {primary.server}"
        if not primary.held:
            return "the primary's server may start at any moment"
        if not self.ranking.is_ahead(self.me, primary):
            return f"the primary can restart from its disk ({primary.data.kind}), whose data is at least as new"
        return ""

    def why_defer(self, down_s: float) -> str:
        """Return which other replica to wait for, or "" if this replica should proceed."""
        for other in self._better_candidates():
            if down_s < self.timeouts.wait_s(other):
                return f"{other.member} is a better candidate, and its server is {other.server}"
        silent = ", ".join(map(str, self._silent()))
        in_sync = self.me.data.kind is DataKind.IN_MEMORY and self.me.synced
        timeout_s = self.timeouts.silent_s if in_sync else self.timeouts.absent_s
        if silent and down_s < timeout_s:
            return f"no status yet from {silent}"
        return ""

    def promotion(self, forced_s: float | None) -> PromoteNow | Stay:
        """Choose the failover option: `FORCE` first, and `TAKEOVER` if the election cannot be won or has failed."""
        why = f"no peer reports newer data than this replica ({self.me.data.kind} at offset {self.me.data.offset})"
        missed = [*map(str, self._silent()), *(str(other.member) for other in self._better_candidates())]
        if missed:
            why += f"; timed out waiting for {', '.join(missed)}"
        stale_reason = self._why_slots_stale()
        if not stale_reason and not self._enough_voters():
            return PromoteNow(FailoverOption.TAKEOVER, f"{why}; most primaries are down", bool(missed))
        if forced_s is None:
            return PromoteNow(FailoverOption.FORCE, why, bool(missed))
        if forced_s < self.timeouts.force_s:
            return Stay("waiting for the election result")
        if not stale_reason:
            return PromoteNow(FailoverOption.TAKEOVER, f"{why}; not elected within {forced_s:.1f}s", bool(missed))
        if forced_s < self.timeouts.retry_s:
            return Stay(f"the election failed, and TAKEOVER is unsafe: {stale_reason}")
        return PromoteNow(FailoverOption.FORCE, f"{why}; the last election failed", bool(missed))

    def _better_candidates(self) -> list[MemberStatus]:
        """Return the other replicas that are better candidates, best first."""
        own = self.ranking.position(self.me)
        return [
            other
            for other in self.other_replicas
            if self.ranking.position(other) < own and self._has_useful_data(other)
        ]

    def _has_useful_data(self, other: MemberStatus) -> bool:
        """Return whether another replica has data that justifies a takeover."""
        primary = self.primary
        if primary is None or primary.node_id != self.primary_entry.node_id:
            return self.ranking.replica(other) > NO_DATA_RANK
        return self.ranking.is_ahead(other, primary)

    def _silent(self) -> list[Member]:
        """Return the primary's other replicas whose agents or servers do not answer."""
        reporters = [self.me, *([self.primary] if self.primary else [])]
        followers = {
            node.member
            for status in reporters
            for node in status.shard_replicas
            if node.primary_id == self.primary_entry.node_id
        }
        answered = {self.me.member, *self.peers}
        return sorted(
            {member for member in followers if member is not None and member not in answered} | self.unresponsive
        )

    def _why_slots_stale(self) -> str:
        """Return why this replica's slot map may be stale, or "". With a stale map, `TAKEOVER` could claim too much."""
        entry = self.primary_entry
        primary = self.primary
        if any(newer_owners(entry.node_id, entry.slots, entry.config_epoch, self.peers)):
            return "another node now owns some of the primary's slots"
        if primary is None or primary.node_id != entry.node_id:
            return ""
        if primary.slots != entry.slots or primary.config_epoch > max(entry.config_epoch, self.me.current_epoch):
            return "the primary's slot map differs from this replica's"
        return ""

    def _enough_voters(self) -> bool:
        """Return whether a majority of the primaries may be able to vote, counting all that are not reported down."""
        by_id = {status.node_id: status for status in self.peers.values()}
        voters = [owner for owner in self.me.owners if owner.slots]
        down = 0
        for voter in voters:
            status = by_id.get(voter.node_id)
            replaced = status is None and voter.member in self.peers
            stopped = status is not None and not status.running
            if replaced or stopped or voter.node_id == self.primary_entry.node_id:
                down += 1
        return len(voters) - down > len(voters) // 2
