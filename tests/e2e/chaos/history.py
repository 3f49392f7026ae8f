"""The record of a campaign, and the checker that compares it with docs/guarantees.md.

All times are seconds on the host's monotonic clock.
"""

from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import pairwise
from typing import NamedTuple

from tests.e2e.chaos.plan import COMMANDS, FAILOVER, INSTANCES, REPLICA, SPEC_CHANGES, Action, Pair, Step

LOSSLESS = {
    *SPEC_CHANGES,
    *COMMANDS,
    Action.DELETE_POD,
    Action.DRAIN,
    Action.API_OUTAGE,
    Action.DNS_OUTAGE,
    Action.MEMORY_PRESSURE,
}
UNINTERRUPTED = {Action.SETTINGS, Action.CONFIG_SET, Action.API_OUTAGE}
#: The longest write gaps that pass. They allow for a busy machine; `dev/bench/` measures the real ones.
RESUME_TIMEOUT_S, UNINTERRUPTED_TIMEOUT_S = 60, 10
#: The longest write gap that passes in a pair of a degraded condition and a routine event, or on two nodes.
DEGRADED_TIMEOUT_S = 20
#: The same for `failover` on two nodes, whose replica first waits 15 s for a sign that the primary is still serving.
TIEBREAK_TIMEOUT_S = 35
#: The same from the restart of one of two nodes, for an instance that needs it. Its Pods take a minute to start.
NODE_START_TIMEOUT_S = 180
#: A known limit: a server that was frozen together with its watchdog accepts writes until the watchdog runs again.
WATCHDOG_TIMEOUT_S = 1


class Client(NamedTuple):
    """A sequential writer. `node` is its Kubernetes node, or "" if it writes directly to one member."""

    instance: str
    node: str
    name: str


class Write(NamedTuple):
    """An acknowledged write. `confirmations` is the reply of `WAIT`, and `term` is the primary's replication ID."""

    number: int
    client: Client
    sent_s: float
    acknowledged_s: float
    confirmations: int = 0
    term: str = ""
    key: str = ""


class Ending(StrEnum):
    """What became of the routine event of a pair. The checker accepts each."""

    COMPLETED = "completed during the condition"
    OUTLASTED = "completed after the condition"
    REFUSED = "was refused"


@dataclass
class Outcome:
    """The record of one step.

    Attributes:
        healed_s: When the fault was removed, or the spec change was complete.
        node: The Kubernetes node that failed. Its own clients need not be served.
        primaries: The primaries' Pods that the step was aimed at.
        exposed: The instances that are documented to be unavailable until this fault is removed.
        on_two_nodes: Whether the Pods run on two Kubernetes nodes.
        spared: The instances whose primary is not on the failed one of those, and so must keep serving.
        colocated: By instance, the keys of the shards with a primary and its replica on the failed node, or on the
            minority side of a partition. Only `WAIT 2` guarantees their writes.
        lost: The writes that were first found missing after this step.
        error: Why the step did not end with Ready instances, spread primaries and an empty preview.
        degraded_s: When the effect of a pair's condition was first observed, or None if it never was.
        ending: What became of a pair's event.
    """

    step: Step
    started_s: float
    healed_s: float = 0.0
    ended_s: float = 0.0
    node: str = ""
    primaries: list[str] = field(default_factory=list)
    exposed: list[str] = field(default_factory=list)
    on_two_nodes: bool = False
    spared: list[str] = field(default_factory=list)
    colocated: dict[str, list[str]] = field(default_factory=dict)
    lost: list[Write] = field(default_factory=list)
    error: str = ""
    degraded_s: float | None = None
    ending: Ending | None = None

    def is_guaranteed(self, write: Write) -> bool:
        """Return whether a write must survive this step, given the number of replicas that confirmed it."""
        is_colocated = write.key in self.colocated.get(write.client.instance, ())
        return write.confirmations >= (2 if is_colocated else 1)


class Rule(StrEnum):
    """A guarantee that the checker verifies."""

    CONFIRMED = "no write confirmed by WAIT is lost"
    ACKNOWLEDGED = "only an unplanned failover loses acknowledged writes"
    FENCING = "two primaries never accept writes at the same time"
    PROGRESS = "writes resume"
    RECOVERY = "the instances return to the desired state"
    EFFECT = "a degraded condition is in effect for longer than writes may wait"


@dataclass
class History:
    """The clients, their writes and the steps. Client threads may append to `writes` at any time."""

    clients: list[Client] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    outcomes: list[Outcome] = field(default_factory=list)

    def record_read(self, found: Container[int], started_s: float) -> None:
        """Attribute to the last step the writes that a complete read lacks, unless an earlier step lost them."""
        known = {write.number for outcome in self.outcomes for write in outcome.lost}
        self.outcomes[-1].lost += [
            write
            for write in self.writes
            if write.acknowledged_s < started_s and write.number not in found and write.number not in known
        ]

    def served(self, outcome: Outcome, instance: str) -> list[Client]:
        """Return the clients that use the instance's Service from a healthy Kubernetes node."""
        return [each for each in self.clients if each.instance == instance and each.node not in ("", outcome.node)]

    def gaps(self, outcome: Outcome, instance: str) -> list[tuple[float, float]]:
        """Return the intervals of a step between the acknowledgments of each served client."""
        times = {client: [outcome.started_s, outcome.ended_s] for client in self.served(outcome, instance)}
        for write in self.writes:
            if outcome.started_s < write.acknowledged_s < outcome.ended_s and write.client in times:
                times[write.client].append(write.acknowledged_s)
        return [gap for each in times.values() for gap in pairwise(sorted(each))]

    def longest_gap_s(self, outcome: Outcome, instance: str, since_s: float = 0.0) -> float:
        """Return the longest write gap of a step, counting only the time after `since_s`."""
        return max(end - max(start, since_s) for start, end in self.gaps(outcome, instance))

    def violations(self, outcome: Outcome) -> Iterator[tuple[Rule, str]]:
        """Yield each rule that a step broke, with the evidence."""
        action = outcome.step.action
        is_pair = isinstance(action, Pair)
        for instance in INSTANCES:
            lost = [write for write in outcome.lost if write.client.instance == instance]
            confirmed = [write for write in lost if outcome.is_guaranteed(write)]
            if confirmed:
                yield Rule.CONFIRMED, f"{len(confirmed)} lost, starting with {confirmed[0]}"
            elif lost and (is_pair or action in LOSSLESS or instance in outcome.spared):
                yield Rule.ACKNOWLEDGED, f"{len(lost)} lost, starting with {lost[0]}"
            gap_s = self.longest_gap_s(outcome, instance, outcome.healed_s if instance in outcome.exposed else 0)
            if gap_s > _allowed_gap_s(outcome, instance):
                yield Rule.PROGRESS, f"a client of {instance} could not write for {gap_s:.0f} s"
        since_s = outcome.healed_s + WATCHDOG_TIMEOUT_S if action is Action.FREEZE_NODE else outcome.started_s
        if late := [write for write in self._unfenced() if since_s <= write.acknowledged_s < outcome.ended_s]:
            yield Rule.FENCING, f"a former primary accepted {len(late)} writes, starting with {late[0]}"
        effective_s = 0 if outcome.degraded_s is None else outcome.healed_s - outcome.degraded_s
        if is_pair and effective_s <= DEGRADED_TIMEOUT_S:
            yield Rule.EFFECT, f"it was in effect for {effective_s:.0f} s, so the step shows nothing"
        if outcome.error:
            yield Rule.RECOVERY, outcome.error

    def _unfenced(self) -> list[Write]:
        """Return the writes that a Lease primary accepted although a successor had acknowledged one before."""
        writes = [write for write in self.writes if write.client.instance == REPLICA]
        began_s: dict[str, float] = {}
        for write in sorted(writes, key=lambda write: write.acknowledged_s):
            began_s.setdefault(write.term, write.acknowledged_s)
        ended_s = {term: began_s[successor] for term, successor in pairwise(began_s)}
        return [write for write in writes if write.sent_s > ended_s.get(write.term, write.sent_s)]


def _allowed_gap_s(outcome: Outcome, instance: str) -> float:
    action = outcome.step.action
    if action in UNINTERRUPTED or instance in outcome.spared:
        return UNINTERRUPTED_TIMEOUT_S
    if outcome.on_two_nodes and instance in outcome.exposed:
        return NODE_START_TIMEOUT_S
    if outcome.on_two_nodes and instance == FAILOVER and action not in LOSSLESS:
        return TIEBREAK_TIMEOUT_S
    if isinstance(action, Pair) or outcome.on_two_nodes:
        return DEGRADED_TIMEOUT_S
    return RESUME_TIMEOUT_S
