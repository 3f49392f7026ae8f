"""The deadline of one `pulumi up`, which limits the time without progress instead of the total time (ADR 3).

Progress is a milestone that a member reaches for the first time, or a measurement that exceeds all earlier ones. A
data transfer may start over twice. So an operation that only repeats itself, such as a crash-looping Pod,
cannot keep extending the deadline.
"""

import time
from collections import Counter
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from enum import Enum, auto

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.model import ClusterSpec, Member, join_names
from valkeyctl.dataplane.view import Absent, ClusterView, ObservedServer, ReplicaLink, Unreachable

#: How many attempts at a load or a full synchronization count as progress. Further attempts indicate a loop.
MAX_TRANSFER_ATTEMPTS = 3


class Milestone(Enum):
    """A kind of progress. The comments name the subject if it is not a member, and the value if there is one."""

    ADDRESSES_ASSIGNED = auto()  # An instance, and the number of its external addresses.
    KEYS_EVICTED = auto()  # The negated bytes in use.
    AOF_REWRITTEN = auto()  # The number of keys written.
    POD_REMOVED = auto()
    PODS_STARTED = auto()  # The first member of a batch, and the negated number of Pods that have not started.
    PODS_STOPPED = auto()  # An instance, and the negated number of its remaining Pods.
    DATA_LOADED = auto()  # The bytes read from an AOF or RDB file at startup.
    RESPONDING = auto()
    PEERS_MET = auto()  # The number of known nodes.
    DATA_RECEIVED = auto()  # The bytes received in a full synchronization.
    SYNC_LOADED = auto()  # The bytes read from the RDB file of a full synchronization.
    IN_SYNC = auto()
    STAYED_READY = auto()  # A new Pod and what it must prove, and the seconds.
    DNS_AWAITED = auto()  # The seconds.
    SWITCHED_OVER = auto()
    SLOTS_OWNED = auto()  # A shard, and the number of slots that it has ever owned.
    KEYS_MIGRATED = auto()  # An open slot, and the negated number of keys on its source.


@dataclass
class _FullSyncs:
    """The full syncs that one replica was seen to begin. `received_bytes` is None between two of them."""

    begun: int = 0
    received_bytes: int | None = None
    is_failing: bool = False

    def observe(self, link: ReplicaLink) -> None:
        is_new = self.received_bytes is None or link.received_bytes < self.received_bytes
        if link.syncing and is_new:
            self.begun += 1
            self.is_failing = self.begun > MAX_TRANSFER_ATTEMPTS
        elif link.up:
            self.is_failing = False
        self.received_bytes = link.received_bytes if link.syncing else None


@dataclass
class Deadline:
    """A monotonic time `at`, which progress postpones to `stall_timeout_s` seconds from then."""

    at: float
    stall_timeout_s: float = 0.0
    _best: dict[tuple[Hashable, Milestone], int] = field(default_factory=dict[tuple[Hashable, Milestone], int])
    _restarts: Counter[tuple[Member, Milestone]] = field(default_factory=Counter[tuple[Member, Milestone]])
    _owned: dict[int, SlotSet] = field(default_factory=dict[int, SlotSet])
    _syncs: dict[Member, _FullSyncs] = field(default_factory=dict[Member, _FullSyncs])

    @classmethod
    def after(cls, stall_timeout_s: float) -> Deadline:
        """Return a deadline that starts now."""
        return cls(time.monotonic() + stall_timeout_s, stall_timeout_s)

    @property
    def has_passed(self) -> bool:
        """Whether nothing has progressed for `stall_timeout_s` seconds."""
        return time.monotonic() >= self.at

    @property
    def remaining_s(self) -> float:
        """The seconds until the deadline, unless progress postpones it. Negative once it has passed."""
        return self.at - time.monotonic()

    @property
    def timeout_message(self) -> str:
        """The summary for the error of an operation that this deadline ends."""
        return f"timed out after {self.stall_timeout_s:g} s without progress"

    @property
    def failing_syncs(self) -> list[Member]:
        """The replicas that are still not in sync after `MAX_TRANSFER_ATTEMPTS` full syncs."""
        return sorted(member for member, syncs in self._syncs.items() if syncs.is_failing)

    def restart(self) -> None:
        """Start the timer again, and let every milestone count again, for a further reconcile after a long step."""
        self.at = time.monotonic() + self.stall_timeout_s
        self._best.clear()
        self._restarts.clear()
        self._syncs.clear()

    def record(self, subject: Hashable, milestone: Milestone, value: int = 0) -> None:
        """Extend the deadline unless `subject` has reached `milestone` with at least this value before. Idempotent."""
        best = self._best.get((subject, milestone))
        if best is None or value > best:
            self._best[subject, milestone] = value
            self.at = max(self.at, time.monotonic() + self.stall_timeout_s)

    def record_replaced(self, members: Iterable[Member]) -> None:
        """Record that a rollout has removed these members' Pods, so that the new Pods' milestones count again.

        Only a member's first replacement counts, because a Pod may come back outdated every time.
        """
        for member in members:
            self._syncs.pop(member, None)
            if (member, Milestone.POD_REMOVED) not in self._best:
                for milestone in Milestone:
                    self._best.pop((member, milestone), None)
                    self._restarts.pop((member, milestone), None)
                self.record(member, Milestone.POD_REMOVED)

    def observe_servers(self, outcomes: Iterable[ObservedServer | Unreachable | Absent]) -> None:
        """Record the progress of servers that start, load their data and synchronize."""
        for outcome in outcomes:
            if isinstance(outcome, Absent) or outcome.endpoint.terminating:
                continue  # A terminating Pod must not use up the milestones of its replacement.
            member = outcome.endpoint.member
            if isinstance(outcome, Unreachable):
                if outcome.loaded_bytes:
                    # A replica with a volume loads twice, and its own files may be larger than the primary's RDB file.
                    synced = (member, Milestone.DATA_RECEIVED) in self._best
                    milestone = Milestone.SYNC_LOADED if synced else Milestone.DATA_LOADED
                    self._record_transfer(member, milestone, outcome.loaded_bytes)
                continue
            self.record(member, Milestone.RESPONDING)
            if outcome.link is None:
                self._syncs.pop(member, None)
                continue
            self._syncs.setdefault(member, _FullSyncs()).observe(outcome.link)
            if outcome.link.syncing:
                self._record_transfer(member, Milestone.DATA_RECEIVED, outcome.link.received_bytes)
            elif outcome.link.up:
                self.record(member, Milestone.IN_SYNC)

    def _record_transfer(self, member: Member, milestone: Milestone, size: int) -> None:
        """Record that a transfer has reached `size` bytes. A smaller size than before starts a new attempt."""
        if size < self._best.get((member, milestone), 0):
            self._restarts[member, milestone] += 1
            self._best[member, milestone] = size
        if self._restarts[member, milestone] < MAX_TRANSFER_ATTEMPTS:
            self.record(member, milestone, size)

    def observe_cluster(self, spec: ClusterSpec, view: ClusterView) -> None:
        """Record the progress of a cluster's servers, membership, planned switchovers and slot migrations."""
        self.observe_servers(view.outcomes.values())
        for member, node in view.nodes.items():
            if not node.endpoint.terminating:
                # The limit excludes the stale entries that accumulate if a node keeps restarting with a new ID.
                self.record(member, Milestone.PEERS_MET, min(len(node.peers), len(view.outcomes) - 1))
            if not node.slots:
                continue
            if spec.primaries.get(member.shard) == member.ordinal:
                self.record(member, Milestone.SWITCHED_OVER)
            owned = self._owned.get(member.shard, EMPTY) | node.slots
            self._owned[member.shard] = owned
            self.record(member.shard, Milestone.SLOTS_OWNED, len(owned))
            for slot in node.migrating:
                if slot in node.slots:
                    self.record(slot, Milestone.KEYS_MIGRATED, -node.open_slot_keys.get(slot, 0))


def describe_failing_syncs(members: Iterable[Member]) -> str:
    """Return the cause to report for the replicas in `Deadline.failing_syncs`. Pure."""
    names = join_names([str(member) for member in members])
    return f"the full sync of {names} keeps failing, as when a primary lacks the memory for it under heavy writes"
