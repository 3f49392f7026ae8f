"""Members, endpoints and the spec of a cluster, and how messages name them."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from typing import Literal

from valkeyctl.dataplane.cluster.slots.layout import Layout, coverage_problem
from valkeyctl.dataplane.errors import InvalidSlotsError

MAX_SHARDS = 128
#: A replica needs the votes of a majority of the primaries, so fewer shards cannot fail over.
MIN_SHARDS = 3
MAX_REPLICAS = 5
DEFAULT_NAMESPACE = "valkey"
CLIENT_PORT = 6379
BUS_PORT = 16379
#: Seconds for which a cluster's DNS may return a Pod's former address: the TTL of CoreDNS, and its usual `cache 30`.
DNS_CACHE_S = 30
HOSTNAME_DIRECTIVE = "cluster-announce-hostname"
#: The directive that announces another port to clients than to the other nodes. It was added in Valkey 9.0.
CLIENT_PORT_DIRECTIVE = "cluster-announce-client-port"
#: How a message of an agent names the consent to a loss. Only a preview or an update has the line itself.
CONSENT_LINE = "the `allowDataLoss` line that `pulumi up` prints"


@dataclass(frozen=True, order=True)
class Member:
    """The identity of the server `<instance>-s<shard>-<ordinal>`, independent of its role and of its current Pod."""

    shard: int
    ordinal: int

    def __str__(self) -> str:
        return f"s{self.shard}-{self.ordinal}"

    @staticmethod
    def parse(text: str) -> Member:
        """Parse a name such as "s0-1". Raises ValueError."""
        match = re.fullmatch(r"s(\d{1,9})-(\d{1,9})", text)
        if match is None:
            raise ValueError("invalid member name")
        return Member(int(match[1]), int(match[2]))


@dataclass(frozen=True)
class Endpoint:
    """The current network location of a member, according to Kubernetes.

    Attributes:
        pod: The Pod name. Under a Deployment, it is random.
        host: The DNS name that the server announces.
        address: The current Pod IP.
        port: The client port.
        bus_port: The cluster bus port.
        terminating: The Pod is about to be replaced; its server keeps serving until a replica has its data.
        node_address: The IP address of the Pod's Kubernetes node, or "" if it is unknown.
        node_name: The name of that node, or "" if it is unknown.
        zone: The zone of that node, or "" if it is unknown. See `with_zone`.
        uid: The UID of the Pod, or "" if it is unknown.
        ready: The Pod is ready, so that a Service with a selector leads to it.
    """

    member: Member
    pod: str
    host: str
    address: str
    port: int = CLIENT_PORT
    bus_port: int = BUS_PORT
    terminating: bool = False
    node_address: str = field(default="", compare=False)
    node_name: str = field(default="", compare=False)
    zone: str = field(default="", compare=False)
    uid: str = ""
    ready: bool = field(default=False, compare=False)

    def with_zone(self, zones: Mapping[str, str]) -> Endpoint:
        """Return the endpoint with its node's entry in `zones`, unless it has a zone from the Pod's label.

        The entries for the node's name and address must agree, because a node in another zone may reuse either.
        """
        zone = zones.get(self.node_name, "")
        return self if self.zone or zone != zones.get(self.node_address) else replace(self, zone=zone)

    @property
    def instance(self) -> str:
        """Return the instance name, derived from the host name of a cluster member."""
        return self.host.partition(".")[0].removesuffix(f"-{self.member}")


@dataclass(frozen=True)
class Address:
    """The DNS name or IP address and the port under which another process knows a server. Never connected to."""

    host: str
    port: int = CLIENT_PORT

    def is_same(self, other: Address) -> bool:
        """Return whether both addresses are equal, ignoring case and a trailing dot."""
        return self.port == other.port and self.host.rstrip(".").lower() == other.host.rstrip(".").lower()

    def __str__(self) -> str:
        """Return `host:port` as in a URL, with an IPv6 address in brackets (RFC 3986)."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, kw_only=True)
class ExternalAddress:
    """The address at which clients outside Kubernetes reach a NodePort or LoadBalancer Service.

    Attributes:
        hostname: A DNS name, or "" if there is none.
        ips: The IP addresses of the load balancer.
        node_port: Whether `port` is a node port, which is open on every Kubernetes node.
    """

    hostname: str = ""
    ips: tuple[str, ...] = ()
    port: int
    node_port: bool = False

    @property
    def host(self) -> str:
        """Return the DNS name, or else the first IP address. A node port without a DNS name has neither."""
        return self.hostname or next(iter(self.ips), "")


def client_announcement(endpoint: Endpoint, external: ExternalAddress | None) -> dict[str, str]:
    """Return the directives with which a cluster node announces its address to clients, as `CONFIG GET` returns them.

    Without `external`, clients get the Pod's address. The cluster bus, replication and slot migration always use the
    Pod's address. Source: https://valkey.io/topics/valkey.conf/, "Cluster Docker/NAT support".
    """
    external = external or ExternalAddress(port=endpoint.port)
    ips = (endpoint.node_address,) if external.node_port else external.ips
    port = "0" if external.port == endpoint.port else str(external.port)
    return {
        HOSTNAME_DIRECTIVE: external.hostname or endpoint.host,
        "cluster-announce-client-ipv4": next((ip for ip in ips if ":" not in ip), ""),
        "cluster-announce-client-ipv6": next((ip for ip in ips if ":" in ip), ""),
        CLIENT_PORT_DIRECTIVE: port,
        "cluster-announce-client-tls-port": port,
    }


EndpointSource = Callable[[], Mapping[Member, Endpoint]]
"""Discovery: a function that returns the endpoints of the instance's Pods that currently have an IP."""


@dataclass(frozen=True)
class Migration:
    """Options for slot migration.

    Attributes:
        max_parallel: The maximum number of source shards at a time.
        method: "atomic" uses `CLUSTER MIGRATESLOTS` (Valkey 9.0 and later), "keys" uses `MIGRATE` in batches, and
            "auto" uses "atomic" if both servers support it.
        pipeline: The maximum number of keys per `MIGRATE` batch. Batches of large keys are smaller.
    """

    max_parallel: int = 16
    method: Literal["auto", "atomic", "keys"] = "auto"
    pipeline: int = 1000


@dataclass(frozen=True)
class ClusterSpec:
    """The desired state of one cluster: `shards` * (1 + `replicas`) members.

    Attributes:
        layout: The slots of each shard.
        explicit: The user specified `layout`, so it must be matched exactly. Otherwise it is only a proposal for
            unowned slots, and any existing full assignment whose shard sizes differ by at most one slot is kept.
        formed: The instance has been Ready before, so slots without any remaining copy may have held data.
        accept_data_loss: The user allows assigning such slots to empty nodes.
        consent_line: The line of the spec that would allow it, for messages.
        node_timeout_ms: The configured `cluster-node-timeout`. If set, a new cluster serves immediately instead of
            after that timeout (at most 5 s), and runtime changes to the timeout are reverted. None leaves it alone.
        persistent: The members have PVCs. If all of them are empty, data was lost; without PVCs, that is the normal
            result of replacing all Pods.
        takeover_after_s: The user allows `CLUSTER FAILOVER TAKEOVER` on the best replica of each lost shard once a
            majority of the primaries is permanently gone or has been unreachable for this many seconds. An unreachable
            primary may still be serving, and the writes that it accepted are then lost. None means never.
        primaries: The ordinal of the desired primary, by shard. A switchover happens once that member is in sync. Other
            shards keep their current primary.
        leaving: Members that exist but are being scaled in. The slots of removed shards migrate to the remaining
            shards; then the members are reset and forgotten.
        allow_migration: The user has seen the target layout and allows slot migration between live shards. If false,
            only migrations that have already started are finished.
        migration: How slots are migrated.
        keep_slots: Keep every owned slot in its current shard for now, and assign only unowned slots. Used until a
            rollout has provided what the migration needs: a single version, or more memory.
        no_spare_capacity: New members cannot be scheduled until the leaving ones are gone. Leaving shards may then
            migrate slots to a primary that has no replica yet.
        external: The address that each member announces to clients in place of its Pod's.
    """

    instance: str
    shards: int
    replicas: int
    layout: Layout
    explicit: bool = False
    formed: bool = False
    accept_data_loss: bool = False
    consent_line: str = field(default=CONSENT_LINE, kw_only=True)
    node_timeout_ms: int | None = None
    persistent: bool = False
    takeover_after_s: float | None = None
    primaries: Mapping[int, int] = field(default_factory=dict[int, int], hash=False)
    leaving: tuple[Member, ...] = ()
    allow_migration: bool = True
    migration: Migration = Migration()
    keep_slots: bool = False
    no_spare_capacity: bool = False
    external: Mapping[Member, ExternalAddress] = field(default_factory=dict[Member, ExternalAddress], hash=False)

    def __post_init__(self) -> None:
        if not 1 <= self.shards <= MAX_SHARDS:
            raise ValueError(f"shards must be 1 to {MAX_SHARDS}, got {self.shards}")
        if not 0 <= self.replicas <= MAX_REPLICAS:
            raise ValueError(f"replicas must be 0 to {MAX_REPLICAS}, got {self.replicas}")
        for shard, ordinal in self.primaries.items():
            if not (0 <= shard < self.shards and 0 <= ordinal <= self.replicas):
                raise ValueError(f"the desired primary {Member(shard, ordinal)} is not a member")
        if len(self.layout) != self.shards:
            raise InvalidSlotsError(f"the layout has {len(self.layout)} shards, but the spec has {self.shards}")
        problem = coverage_problem(self.layout)
        if problem:
            raise InvalidSlotsError(problem)

    @cached_property
    def members(self) -> tuple[Member, ...]:
        """Return the desired members, ordered by shard and ordinal."""
        return tuple(Member(s, o) for s in range(self.shards) for o in range(self.replicas + 1))

    @cached_property
    def all_members(self) -> tuple[Member, ...]:
        """Return the desired members followed by the leaving ones."""
        return self.members + self.leaving

    @cached_property
    def leaving_shards(self) -> tuple[int, ...]:
        """Return the sorted indexes of the shards that are being removed."""
        return tuple(sorted({member.shard for member in self.leaving} - set(range(self.shards))))

    @cached_property
    def span(self) -> int:
        """Return the highest shard index plus one, including leaving shards. Some indexes in between may be unused."""
        return max((self.shards, *(shard + 1 for shard in self.leaving_shards)))

    def shard_members(self, shard: int) -> tuple[Member, ...]:
        """Return the desired members of a shard by ordinal or, for a leaving shard, its existing members."""
        if shard >= self.shards:
            return tuple(member for member in self.leaving if member.shard == shard)
        return tuple(Member(shard, o) for o in range(self.replicas + 1))


def pod_name(instance: str, member: Member) -> str:
    """Return `<instance>-s<shard>-<ordinal>`: the host name of a member's Pod, and under a StatefulSet its name."""
    return f"{instance}-{member}"


def service_of_host(host: str) -> str:
    """Return `<service>.<namespace>.svc` from the host name of a Pod, without any cluster domain.

    A node table outlives a change of the cluster domain, and has the former names until each node announces itself.
    """
    return ".".join(host.split(".")[1:4])


@lru_cache(maxsize=1 << 11)  # Each poll of an agent maps every host name in its node table.
def member_of_host(instance: str, host: str) -> Member | None:
    """Return the member whose Pod has the DNS name `host`, or None if it is not a Pod name of this instance.

    Checks only the first label; the caller must check the domain. The member may not be in the spec.
    """
    match = re.fullmatch(rf"{re.escape(instance)}-s(\d+)-(\d+)", host.split(".", 1)[0])
    return Member(int(match[1]), int(match[2])) if match else None


def is_external_host(host: str) -> bool:
    """Return whether `host` is a qualified DNS name outside the `svc` domain of Kubernetes.

    A cluster node may announce such a name for outside clients. Its first label still names the member, so that nodes
    recognize each other while the domain changes.
    """
    labels = host.split(".")
    return len(labels) > 1 and "svc" not in labels


_MAX_LINE_LENGTH = 240


def describe_endpoint(endpoint: Endpoint) -> str:
    """Return the Pod name and address that identify a server in messages."""
    return f"{endpoint.pod} ({Address(endpoint.address, endpoint.port)})"


def pluralize(count: int, thing: str) -> str:
    """Format a count with its noun: `1 step`, `2,000 steps`."""
    return f"{count:,} {thing}{'' if count == 1 else 's'}"


def join_names(names: Sequence[str], limit: int = 8) -> str:
    """List the first `limit` names and count the rest: `a, b and 3 more`."""
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")


def one_line(text: str, longest: int = _MAX_LINE_LENGTH) -> str:
    """Collapse `text` to one line. Beyond `longest` characters, cut it at a word boundary and add an ellipsis."""
    line = " ".join(text.split())
    if len(line) <= longest:
        return line
    # Text without spaces is cut mid-word.
    words = line[: longest + 1].rpartition(" ")[0] or line[:longest]
    return f"{words.rstrip(',;: ')} …"
