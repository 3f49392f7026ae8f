"""Observed state: one record per member (reachable, unreachable or absent), and the phase and conditions."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from itertools import islice

from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.info import Memory, supports_atomic_migration
from valkeyctl.dataplane.model import Endpoint, Member, join_names, service_of_host


class Role(StrEnum):
    """The current replication role of a server."""

    PRIMARY = "primary"
    REPLICA = "replica"


class UnreachableReason(StrEnum):
    """The reason why a member could not be observed."""

    CONNECT_FAILED = "connect failed"
    NOT_LISTENING = "not listening"
    TIMEOUT = "no reply"
    INVALID_REPLY = "invalid reply"
    AUTH_FAILED = "authentication failed"
    NO_PERMISSION = "permission denied"
    LOADING = "loading"
    BUSY = "busy"
    TOO_MANY_CLIENTS = "too many clients"
    ERROR_REPLY = "error reply"


ACCESS_DENIED = frozenset({UnreachableReason.AUTH_FAILED, UnreachableReason.NO_PERMISSION})
"""Failures that need manual intervention: rejected authentication and missing ACL permissions."""


@dataclass(frozen=True)
class Peer:
    """Another node's entry in the `CLUSTER NODES` reply of an observed node.

    Attributes:
        primary_id: The ID of the peer's primary, or "" if the peer is a primary.
        address: The peer's IP, or "" if unknown. It comes from gossip, so it is compared but never connected to. If the
            peer announces another address and port to clients, `CLUSTER NODES` shows those; `nodes.conf` does not.
        linked: The observed node's cluster bus link to the peer is connected.
        failed: A majority has agreed that the peer failed (FAIL).
        suspect: The observed node gets no reply from the peer (PFAIL).
        handshake: The handshake is still in progress, and `node_id` is temporary.
        unanswered: The peer is flagged as failed or suspect, and has not answered the last ping either.
    """

    node_id: str
    role: Role
    primary_id: str
    address: str
    port: int
    bus_port: int
    host: str
    config_epoch: int
    slots: SlotSet
    linked: bool
    failed: bool = False
    suspect: bool = False
    handshake: bool = False
    unanswered: bool = False


@dataclass(frozen=True)
class ReplicaLink:
    """The state of a replica's link to its primary.

    Attributes:
        up: The link is up.
        syncing: A full synchronization is in progress.
        was_up: The link has been up since the server started, so the replica has a copy of the data, even if empty.
        down_s: Seconds since the link went down, if it was up before.
        received_bytes: The bytes received so far in the full synchronization.
    """

    up: bool
    syncing: bool
    was_up: bool
    down_s: int = field(default=0, compare=False)
    received_bytes: int = field(default=0, compare=False)


class JobState(StrEnum):
    """The state of an atomic slot migration."""

    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


@dataclass(frozen=True)
class Job:
    """An atomic slot migration, as one of its two nodes reports it in `CLUSTER GETSLOTMIGRATIONS`.

    Attributes:
        name: The job name, which is the same on both nodes.
        is_source: True if the reporting node is the source, false if it is the target.
        other_id: The ID of the other node.
        message: The server's reason for a failure, or "".
    """

    name: str
    is_source: bool
    other_id: str
    slots: SlotSet
    state: JobState
    message: str = ""


@dataclass(frozen=True, kw_only=True)
class ObservedServer:
    """The state that a server of any topology reports about itself.

    Attributes:
        keys: The number of keys in all databases.
        link: The state of a replica's link. None for a primary.
        disk_problem: The `DiskProblem` of its last write to disk, or "".
        rewriting_aof: An AOF rewrite is running or scheduled.
        memory: The memory usage, or None if it was not queried.
    """

    endpoint: Endpoint
    role: Role
    version: str
    keys: int
    link: ReplicaLink | None = None
    disk_problem: str = ""
    rewriting_aof: bool = False
    memory: Memory | None = None

    @property
    def member(self) -> Member:
        """Return the member that runs this server."""
        return self.endpoint.member


@dataclass(frozen=True, kw_only=True)
class NodeView(ObservedServer):
    """The state of one cluster node, as reported by that node.

    Attributes:
        offset: The position in the replication stream `replication_id`, in bytes.
        peers: The other nodes that it knows, by ID.
        migrating: The ID of the target node, by open slot.
        importing: The ID of the source node, by open slot.
        open_slot_keys: The number of keys that it holds in each slot that is open on any node.
        node_timeout_ms: The live `cluster-node-timeout`, or None if it was not queried.
        pings_constantly: It still has the short `cluster-ping-interval` of an interrupted announcement.
        jobs: The running and finished atomic slot migrations. Empty before Valkey 9.0.
        other_databases: It holds keys outside database 0, which `cluster-databases` allows since Valkey 9.0.
        dataset_bytes: The approximate memory of the keys and values, or 0 if unknown.
        writing_rdb: The server is writing an RDB snapshot to disk, to a replica or to a backup.
        writing_rdb_in_thread: It does so without a fork.
        fresh: Its ID cannot be banned by a `CLUSTER FORGET`. Set by `NewNodeTracker`, never by a single observation.
        recently_unknown: Another node recently did not know it, so it may be forgotten again. Set by `NewNodeTracker`.
        client_address: The IP address and port in its own `CLUSTER NODES` entry, which are those that clients get.
        announcement: The live `cluster-announce-*` directives. Empty if they were not queried.
        redirects: The number of `MOVED` replies that it has sent, or 0 if that was not queried.
        awaits_clients: It is leaving, and clients may still send requests to it. Set by `ClientTracker`.
    """

    node_id: str
    primary_id: str
    slots: SlotSet
    config_epoch: int
    current_epoch: int
    state_ok: bool
    offset: int
    replication_id: str = ""
    peers: Mapping[str, Peer] = field(default_factory=dict[str, Peer])
    migrating: Mapping[int, str] = field(default_factory=dict[int, str])
    importing: Mapping[int, str] = field(default_factory=dict[int, str])
    open_slot_keys: Mapping[int, int] = field(default_factory=dict[int, int])
    node_timeout_ms: int | None = None
    pings_constantly: bool = False
    jobs: tuple[Job, ...] = ()
    other_databases: bool = False
    dataset_bytes: int = 0
    writing_rdb: bool = False
    writing_rdb_in_thread: bool = False
    fresh: bool = False
    recently_unknown: bool = False
    client_address: tuple[str, int] | None = None
    announcement: Mapping[str, str] = field(default_factory=dict[str, str])
    redirects: int = 0
    awaits_clients: bool = False

    @property
    def supports_atomic_migration(self) -> bool:
        """Return whether the server supports `CLUSTER MIGRATESLOTS`."""
        return supports_atomic_migration(self.version)

    @property
    def is_migrating_slots(self) -> bool:
        """Return whether the node is the source or target of a running atomic slot migration."""
        return any(job.state is JobState.RUNNING for job in self.jobs)

    @property
    def running_jobs(self) -> tuple[Job, ...]:
        """Return the running atomic slot migrations of which the node is the source."""
        return tuple(job for job in self.jobs if job.is_source and job.state is JobState.RUNNING)

    @property
    def is_empty(self) -> bool:
        """Return whether the node is a primary without slots, keys or a migration in progress."""
        busy = self.is_migrating_slots or self.migrating or self.importing
        return self.role is Role.PRIMARY and not (self.slots or self.keys or busy)


@dataclass(frozen=True)
class Unreachable:
    """A member whose Pod has an IP but could not be observed. Must never be treated as absent or empty.

    Attributes:
        detail: One sentence for display.
        node_id: The node ID if the server reported it while loading, otherwise "".
        for_s: Seconds for which the member has been missing; 0 in a single observation.
        cause: `detail` without the Pod name and address, or "" if `detail` has none.
        loaded_bytes: The bytes that a loading server has read so far, otherwise 0.
    """

    endpoint: Endpoint
    reason: UnreachableReason
    detail: str
    node_id: str = ""
    for_s: float = 0.0
    cause: str = ""
    loaded_bytes: int = field(default=0, compare=False)

    @property
    def member(self) -> Member:
        """Return the member that could not be observed."""
        return self.endpoint.member

    @property
    def shared_cause(self) -> str:
        """Return the cause in a form that other members can share. Errors of RBAC and TLS can name the Pod."""
        return self.cause.replace(self.endpoint.pod, "<pod>") or self.detail


def group_by_cause(outcomes: Iterable[Unreachable]) -> dict[str, list[Unreachable]]:
    """Group the outcomes by their `shared_cause`, in the order of its first occurrence."""
    groups: dict[str, list[Unreachable]] = {}
    for outcome in outcomes:
        groups.setdefault(outcome.shared_cause, []).append(outcome)
    return groups


@dataclass(frozen=True)
class Absent:
    """A member that has no Pod with an IP. `for_s` is as in `Unreachable`."""

    member: Member
    for_s: float = 0.0


Outcome = NodeView | Unreachable | Absent


class ObservedServers[ServerT: ObservedServer]:
    """The base of an observation of servers, which has an outcome for every member."""

    outcomes: Mapping[Member, ServerT | Unreachable | Absent]

    @cached_property
    def nodes(self) -> Mapping[Member, ServerT]:
        """Return the members that responded."""
        return {m: o for m, o in self.outcomes.items() if not isinstance(o, Unreachable | Absent)}

    @cached_property
    def missing(self) -> Mapping[Member, Unreachable | Absent]:
        """Return the members that are unreachable or absent."""
        return {m: o for m, o in self.outcomes.items() if isinstance(o, Unreachable | Absent)}

    @cached_property
    def endpoints(self) -> Mapping[Member, Endpoint]:
        """Return the endpoints of all members that have a Pod with an IP."""
        return {m: o.endpoint for m, o in self.outcomes.items() if not isinstance(o, Absent)}


@dataclass(frozen=True)
class ClusterView(ObservedServers[NodeView]):
    """One observation of a cluster, with an outcome for every desired and leaving member.

    `without_data` holds the missing members that are known to have no data: they have no PVC, and no Pod in which a
    server has ever run.
    """

    outcomes: Mapping[Member, Outcome]
    without_data: frozenset[Member] = frozenset()

    @cached_property
    def member_of_id(self) -> Mapping[str, Member]:
        """Return the members that responded, by their current node ID."""
        return {n.node_id: m for m, n in self.nodes.items()}

    @cached_property
    def entries(self) -> Mapping[str, Sequence[Peer]]:
        """Return the entries of each node ID in all node tables, without most duplicates.

        The parser returns one object for equal lines. A rule that checks these entries instead of every table
        therefore checks about one per node, not one per pair of nodes.
        """
        entries: dict[str, list[Peer]] = {}
        for peer in {id(peer): peer for node in self.nodes.values() for peer in node.peers.values()}.values():
            entries.setdefault(peer.node_id, []).append(peer)
        return entries

    @cached_property
    def domains(self) -> frozenset[str]:
        """Return the instance's DNS domains: the `service_of_host` of the members' host names."""
        return frozenset(service_of_host(endpoint.host) for endpoint in self.endpoints.values())


PERSISTENCE_HEALTHY = "PersistenceHealthy"


class Phase(StrEnum):
    """The one-word summary of an instance's state."""

    INITIALIZING = "Initializing"
    REBALANCING = "Rebalancing"
    READY = "Ready"
    DEGRADED = "Degraded"
    FAILED = "Failed"
    PAUSED = "Paused"
    UNREACHABLE = "Unreachable"


class Status(StrEnum):
    """The status of a condition, with the values that Kubernetes uses."""

    TRUE = "True"
    FALSE = "False"
    UNKNOWN = "Unknown"


CONFIGURATION_WARNING = "ConfigurationWarning"


@dataclass(frozen=True)
class Condition:
    """A Kubernetes-style condition. `reason` is one CamelCase word; `message` is for display and empty when True."""

    type: str
    status: Status
    reason: str
    message: str = ""

    @property
    def is_healthy(self) -> bool:
        """Whether the status is known and needs no attention."""
        return self.status is (Status.FALSE if self.type in ("PodsOutdated", CONFIGURATION_WARNING) else Status.TRUE)


class HasConditions:
    """The base of a report that has conditions."""

    conditions: tuple[Condition, ...]

    def condition(self, kind: str) -> Condition:
        """Return the condition of type `kind`. Raises KeyError if there is none."""
        return {condition.type: condition for condition in self.conditions}[kind]


def members_present(missing: Mapping[Member, Unreachable | Absent]) -> Condition:
    """Return the MembersPresent condition, given the required members that did not respond."""
    if not missing:
        return Condition("MembersPresent", Status.TRUE, "AllReachable")
    absent = [str(member) for member, outcome in missing.items() if isinstance(outcome, Absent)]
    unreachable = [outcome for outcome in missing.values() if not isinstance(outcome, Absent)]
    parts = [f"no running Pod: {', '.join(absent)}"] if absent else []
    for cause, group in group_by_cause(unreachable).items():
        pods = [outcome.endpoint.pod for outcome in group]
        parts.append(f"{join_names(pods)}: {cause}" if len(group) > 1 else group[0].detail)
    reasons = {"".join(word.capitalize() for word in outcome.reason.split()) for outcome in unreachable}
    if absent:
        reason = "PodAbsent"
    elif len(reasons) == 1:
        reason = reasons.pop()
    else:
        reason = "NoReply"
    return Condition("MembersPresent", Status.FALSE, reason, join_truncated(parts))


def disks_written(nodes: Iterable[ObservedServer]) -> Condition:
    """Return the PersistenceHealthy condition. It applies only to members with PVCs."""
    members_by_problem: dict[str, list[str]] = {}
    for node in nodes:
        if node.disk_problem:
            members_by_problem.setdefault(node.disk_problem, []).append(str(node.member))
    failing = [f"{join_names(members)}: {problem}" for problem, members in members_by_problem.items()]
    if not failing:
        return Condition(PERSISTENCE_HEALTHY, Status.TRUE, "NoWriteErrors")
    message = (
        f"{join_truncated(failing)}; writes are rejected until the volume has free space: increase `persistence.size`"
    )
    return Condition(PERSISTENCE_HEALTHY, Status.FALSE, "WriteFailed", message)


def not_ready(unhealthy: Sequence[Condition]) -> Condition:
    """Return Ready=False for an instance whose plan is done but that has unhealthy conditions (at least one)."""
    message = "; ".join(
        f"{condition.type} is {condition.status} ({condition.message or condition.reason})" for condition in unhealthy
    )
    return Condition("Ready", Status.FALSE, unhealthy[0].reason, message)


def join_truncated(texts: Iterable[str]) -> str:
    """Join the first five texts and count the rest, to keep the status short."""
    remaining = iter(texts)
    first = "; ".join(islice(remaining, 5))
    more = sum(1 for _ in remaining)
    return f"{first}; and {more} more" if more else first
