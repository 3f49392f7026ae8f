"""The Kubernetes nodes and zones whose loss an instance would not survive. Pure. See ADR 17."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.avoidance import is_avoided
from valkeyctl.dataplane.sentinel.model import Sentinel, majority
from valkeyctl.dataplane.view import Condition, Status, join_truncated

FAULT_TOLERANT = "FaultTolerant"
RUNBOOK = "docs/runbook.md#valkeynotfaulttolerant"


class Risk(StrEnum):
    """The reasons for which `FaultTolerant` is False."""

    SINGLE_NODE = "SingleNode"
    COPIES = "CopiesColocated"
    PRIMARIES = "PrimariesColocated"
    SENTINELS = "SentinelsColocated"
    MIN_REPLICAS = "TooFewReplicasToWrite"


class DomainKind(StrEnum):
    """The kinds of failure domains."""

    NODE = "node"
    ZONE = "zone"


@dataclass(frozen=True)
class Domain:
    """A Kubernetes node or a zone. `name` is "" if it is unknown."""

    kind: DomainKind
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


@dataclass(frozen=True)
class Placement:
    """The Kubernetes nodes and zones of an instance's members and Sentinels.

    Attributes:
        nodes: The node of each scheduled member.
        zones: The zone of each node whose zone is known.
        can_read_nodes: False if a zone had to be read from a Node object and RBAC forbade that.
        avoided: The nodes to which no planned change may bring a primary.
    """

    nodes: Mapping[Member, str] = field(default_factory=dict[Member, str])
    zones: Mapping[str, str] = field(default_factory=dict[str, str])
    can_read_nodes: bool = True
    avoided: frozenset[str] = frozenset()

    def avoids(self, target: Member, primary: Member) -> bool:
        """Return whether a switchover from `primary` to `target` would bring the role to an avoided node."""
        return is_avoided(self.nodes.get(target, ""), self.nodes.get(primary, ""), self.avoided)

    @cached_property
    def spans_zones(self) -> bool:
        """Whether the Pods are known to run in several zones. Otherwise, no placement could survive a zone's loss."""
        return len({self.zones[node] for node in self.nodes.values() if node in self.zones}) > 1

    def zone_of(self, member: Member) -> str:
        """Return the zone of a member's node, or "" if it is unknown."""
        return self.zones.get(self.nodes.get(member, ""), "")

    def share_node(self, one: Member, other: Member) -> bool:
        """Return whether two members are known to run on the same Kubernetes node."""
        return one in self.nodes and self.nodes[one] == self.nodes.get(other)

    def single_witness(self, replicas: Collection[Member], primary: Member) -> Domain | None:
        """Return the node or zone that makes `replicas` one witness of a silent `primary`, or None if they are several.

        Pods on one node or in one zone still reach each other when it loses the Pod network. They cannot distinguish
        that from a fault on the primary's side (ADR 15).

        A replica whose node is unknown never counts as a further witness. A zone counts only if it is known for all
        members and is not the primary's, because many Kubernetes clusters have no zone labels, or only one zone.
        """
        nodes = {self.nodes[replica] for replica in replicas if replica in self.nodes}
        if len(nodes) <= 1:
            return Domain(DomainKind.NODE, min(nodes, default=""))
        zones = {self.zones.get(node, "") for node in nodes}
        primary_zone = self.zone_of(primary)
        are_known = "" not in {*zones, primary_zone}
        if are_known and len(zones) == 1 and primary_zone not in zones:
            return Domain(DomainKind.ZONE, min(zones))
        return None

    def critical_domains(self, members: Collection[Member], needed: int = 0) -> list[tuple[str, int]]:
        """Return the fullest node and then the fullest zone, each if its loss leaves fewer than `needed` of `members`.

        `needed` defaults to a majority. An entry has the domain and its number of members, such as `("zone a", 2)`.
        """
        nodes = sorted(self.nodes[member] for member in members if member in self.nodes)
        zones = [self.zones[node] for node in nodes if node in self.zones] if self.spans_zones else []
        return [
            (f"{kind} {name}", count)
            for kind, names in (("node", nodes), ("zone", zones))
            for name, count in Counter(names).most_common(1)
            if len(members) - count < (needed or majority(len(members)))
        ]


def fault_tolerance(
    placement: Placement, voters: Collection[Member] = (), quorum: int = 0, min_replicas: int = 0
) -> Condition:
    """Return `FaultTolerant`, given a cluster's primaries, the Sentinels' `quorum` and `minReplicasToWrite`, if any."""
    nodes = set(placement.nodes.values())
    if len(nodes) == 1:
        return Condition(FAULT_TOLERANT, Status.FALSE, Risk.SINGLE_NODE.value, f"node {min(nodes)} has all Pods")
    if risks := list(_risks(placement, voters, quorum, min_replicas)):
        return Condition(FAULT_TOLERANT, Status.FALSE, risks[0][0].value, join_truncated(text for _, text in risks))
    covers_zones = placement.spans_zones and nodes <= placement.zones.keys()
    return Condition(FAULT_TOLERANT, Status.TRUE, "SurvivesZoneLoss" if covers_zones else "SurvivesNodeLoss")


def _risks(
    placement: Placement, voters: Collection[Member], quorum: int, min_replicas: int
) -> Iterator[tuple[Risk, str]]:
    """Yield the risks with their descriptions, that of data loss first. A node's risk implies that of its zone."""
    shards = defaultdict[int, list[Member]](list)
    sentinels = list[Member]()
    for member in placement.nodes:
        (sentinels if isinstance(member, Sentinel) else shards[member.shard]).append(member)
    for shard, copies in sorted(shards.items()):
        for domain, _ in placement.critical_domains(copies, 1)[:1]:
            yield Risk.COPIES, f"{domain} has every copy of {f'shard {shard}' if voters else 'the data'}"
    for risk, name, members, needed in (
        (Risk.PRIMARIES, "primaries", voters, majority(len(voters))),
        # The quorum detects a failure, and a majority authorizes the failover.
        (Risk.SENTINELS, "Sentinels", sentinels, max(quorum, majority(len(sentinels)))),
    ):
        for domain, count in placement.critical_domains(members, needed)[:1]:
            yield risk, f"{domain} has {count} of {len(members)} {name}, and a failover needs {needed} elsewhere"
    if min_replicas:
        members = shards[0]
        needed = 1 + min_replicas
        for domain, count in placement.critical_domains(members, needed)[:1]:
            share = f"{domain} has {count} of {len(members)} members"
            yield Risk.MIN_REPLICAS, f"{share}, and minReplicasToWrite needs {needed} elsewhere"


def tolerance_in(conditions: Iterable[Condition]) -> tuple[Condition, ...]:
    """Return `FaultTolerant` if it is among the conditions, and otherwise ()."""
    return tuple(condition for condition in conditions if condition.type == FAULT_TOLERANT)


def tolerance_warning(conditions: Iterable[Condition]) -> str:
    """Return the warning of a preview or an update, or "". A single node, as on a laptop, gets none."""
    for condition in tolerance_in(conditions):
        if condition.status is Status.FALSE and condition.reason != Risk.SINGLE_NODE:
            return f"not fault tolerant: {condition.message}. See {RUNBOOK}."
    return ""
