"""`MemberStatus`: the role, epoch and replication offset that an agent reports to its peers."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from enum import StrEnum
from functools import cached_property

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.dataplane.replication.model import History
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.leases.primary import HolderIdentity
from valkeyctl.kube.records.compatibility import RELEASE, RELEASE_KEY
from valkeyctl.kube.records.serialization import Interned, decode, encode


class ProcessState(StrEnum):
    """The state of a member's server process."""

    DOWN = "down"
    """No process is running, or the process is frozen. Only `held` guarantees that none is running."""
    LOADING = "loading"
    """A process is starting, loading its dataset, or has not responded yet."""
    UP = "up"
    """The server responds to commands."""


@dataclass(frozen=True)
class SlotOwner(Interned):
    """A node that owns slots, according to the reporter's node table. `member` is None for an unknown host name.

    All peers report the same owners. With 128 shards, parsing all 127 x 127 entries takes longer than a status stays
    valid, so without `Interned` the startup gate could never decide in time.
    """

    node_id: str
    member: Member | None
    config_epoch: int
    slots: SlotSet


@dataclass(frozen=True)
class ShardReplica:
    """Another replica in the reporter's shard, according to the reporter's node table."""

    node_id: str
    member: Member | None
    primary_id: str


PING_S = 10
"""Seconds between the pings that an idle primary sends to its replicas (`repl-ping-replica-period`)."""


@dataclass(frozen=True)
class LeaseSection(ServerInfo):
    """The Lease section of a `MemberStatus`, which the HA loops exchange both as a request and as a response.

    Attributes:
        member: The sender.
        token: The token in the sender's holder identity.
        phase: The server's `ServerPhase`.
        held: Whether no server is running and the startup gate is closed.
        has_current_data: Whether the server has been the primary, or in sync with one, since it started. If not, the
            age of its data is unknown.
        info: The `INFO` fields that describe role and data. None while the server is not serving.
        writable_s: Seconds until the hard deadline; 0 if the server may not accept writes.
        api_reachable: Whether the agent reached the API server recently, and so could take the Lease.
        disk_ok: Whether the server is serving and reports no disk error that makes it reject writes.
        aof_written_at: Modification time of the AOF that the server loaded, as Unix time on the member's machine. 0 if
            it loaded no AOF or if `has_current_data` is true.
        aof_is_complete: Whether that AOF contains every acknowledged write (`appendfsync always`).
        replication_id: The replication ID from when the server was last a primary; "" if unknown.
        baseline_offset: The offset in `replication_id` that a replica without lag must have reached
            (`ReplicaOffsets`); 0 if unknown.
        holder: The Lease holder as the sender last read it.
        failsafe_request_s: In a request, the seconds for which the receiver should promise not to take over (failsafe
            mode).
        failsafe_granted_s: In a response, the seconds promised; 0 is a refusal.
        retired: Whether the server has exited, and none will ever accept writes under this holder identity again.
    """

    member: Member
    token: str
    phase: str = ""
    held: bool = False
    has_current_data: bool = False
    info: Mapping[str, str] | None = None
    writable_s: float = 0.0
    api_reachable: bool = False
    disk_ok: bool = False
    aof_written_at: float = 0.0
    aof_is_complete: bool = False
    replication_id: str = ""
    baseline_offset: int = 0
    holder: str = ""
    failsafe_request_s: float = 0.0
    failsafe_granted_s: float = 0.0
    retired: bool = False

    @property
    def identity(self) -> HolderIdentity:
        """Return the sender's holder identity."""
        return HolderIdentity(self.member, self.token)

    @cached_property
    def fields(self) -> Mapping[str, str]:
        """Return the `INFO` fields; empty while the server is not serving."""
        return self.info or {}

    @property
    def receives_from_primary(self) -> bool:
        """Return whether the server is a replica whose last data from its primary is at most a second old."""
        idle_s = self.fields.get("master_last_io_seconds_ago", "-1")
        return self.link_status == "up" and idle_s in ("0", "1")

    @property
    def just_lost_link(self) -> bool:
        """Return whether the server is a replica whose link broke within the last two to three seconds."""
        return self.fields.get("master_link_down_since_seconds") in ("0", "1", "2")

    @property
    def is_disconnected(self) -> bool:
        """Return whether the server is a replica whose link is down or idle beyond `PING_S`, outside a full sync."""
        receiving = self.link_status == "up" and self.link_idle_s <= PING_S
        return self.is_settled_replica and not receiving and self.outside_full_sync

    def is_ahead_of(self, other: LeaseSection) -> bool:
        """Return whether both servers are in the same replication stream, and this one has more of it."""
        stream = self.fields.get("master_replid")
        return stream is not None and stream == other.fields.get("master_replid") and self.offset > other.offset


@dataclass(frozen=True)
class MemberStatus:
    """Role, epoch and replication offset that an agent reports to its peers, even while its server is down.

    The fields come in four sections. Those of another topology keep their defaults and are not sent. The defaults
    describe a new cluster node, so an agent that cannot read its disk must not report them.

    All topologies:
        held: A guarantee that no server of this member runs or will run until the agent permits it, so a replica can
            take over without creating a second primary. True from the moment the server is seen down until a start is
            permitted, whether or not a start was requested.
        role: The running server's role. While the server is down, a cluster member reports the role in `nodes.conf`. A
            member of a replication group reports REPLICA, because a previous role gives no right to be the primary.
        synced: For a replica, whether its link was up, with no full sync in progress, when its primary exited. It stays
            True if the link broke because the primary died, and becomes False if the primary kept running or may have.
            None if not observed, as when the server started while its primary was down. The exit of the member's own
            server does not change it.
        stopping: Whether the server is about to stop, and so must not be promoted.

    Cluster, from the running server or from `nodes.conf`:
        node_id: The cluster node ID, or "" if the member has no node table yet.
        primary_id: The node ID of the member's primary, or "" for a primary.
        importing: The slots that are being migrated key by key to this node or its primary.
        owners: All other nodes that own slots, and the member's primary even if it owns none.
        shard_replicas: The other replicas in the member's shard.
        knows_requester: Whether the running server has the requesting node in its node table. None if no server runs,
            the server could not be polled in time, or the request had no node ID.
        suspects_requester: Whether the running server flags the requesting node as failing or failed.

    Replication group:
        upstream: The member that a replica is configured to replicate, or None if it is no member of the instance.
        linked: Whether the replication link is up, with no full sync in progress.
        second_id: The previous replication ID of a running server (see `History`).
        second_end: The offset up to which `second_id` is valid.
        established: Whether the server is a primary that has had a replica since it started.
        run_id: The ID of the server process, which changes with every start.
        uptime_s: Seconds since the server started.
        candidate: Whether the server is a replica that Sentinels may promote.
        primary: The primary according to this agent's failover mode, or None if unknown.
        is_designated: Whether the server is attached to the instance's source, even if that link is down.

    Lease failover:
        lease: The state of the HA loop. Only the messages between HA loops have it.
    """

    member: Member
    server: ProcessState = ProcessState.DOWN
    held: bool = False
    role: Role = Role.PRIMARY
    data: DataState = field(default_factory=DataState)
    synced: bool | None = None
    stopping: bool = False

    # Cluster.
    node_id: str = ""
    primary_id: str = ""
    slots: SlotSet = EMPTY
    importing: SlotSet = EMPTY
    config_epoch: int = 0
    current_epoch: int = 0
    owners: tuple[SlotOwner, ...] = ()
    shard_replicas: tuple[ShardReplica, ...] = ()
    knows_requester: bool | None = None
    suspects_requester: bool = False

    # Replication group.
    upstream: Member | None = None
    linked: bool = False
    second_id: str = ""
    second_end: int = 0
    established: bool = False
    run_id: str = ""
    uptime_s: int = 0
    candidate: bool = False
    primary: Member | None = None
    is_designated: bool = False

    # Lease failover.
    lease: LeaseSection | None = None

    def __post_init__(self) -> None:
        if self.lease is not None and self.lease.member != self.member:
            raise ValueError(f"the status of {self.member} has the Lease section of {self.lease.member}")

    @property
    def running(self) -> bool:
        """Return whether a server process is loading or serving."""
        return self.server is not ProcessState.DOWN

    @property
    def is_primary(self) -> bool:
        """Return whether the server is serving and reports the primary role."""
        return self.server is ProcessState.UP and self.role is Role.PRIMARY

    @property
    def history(self) -> History:
        """Return the replication IDs and offsets. The offset is 0 if there is none or it is unknown, as for an AOF."""
        return History(self.data.replication_id, self.data.offset or 0, self.second_id, self.second_end)

    @property
    def may_hold_keys(self) -> bool:
        """Return whether the shard may hold keys that no other shard has: it owns slots or is importing some."""
        return bool(self.slots or self.importing)

    @cached_property
    def claims(self) -> tuple[SlotOwner, ...]:
        """Return all slot owners known to this member, including itself."""
        own = (SlotOwner(self.node_id, self.member, self.config_epoch, self.slots),) if self.slots else ()
        return own + self.owners

    def encode(self) -> bytes:
        """Serialize the status as JSON. Equal statuses give equal bytes."""
        return self._encoded

    @cached_property
    def _encoded(self) -> bytes:
        # Cached, because one status is sent to many peers at once.
        values = {one.name: value for one in fields(self) if (value := getattr(self, one.name)) != one.default}
        values[RELEASE_KEY] = RELEASE
        return json.dumps(encode(values, nulls=True), sort_keys=True, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, text: bytes) -> MemberStatus:
        """Parse a status from JSON. Unknown keys are ignored, and missing keys get their defaults.

        The sender's release is never a reason to reject a status: a member that ignores a peer could miss newer data.
        Raises ValueError if the input is not a valid status.
        """
        document = json.loads(text)
        try:
            return decode(cls, document)
        except ValueError as error:
            if isinstance(document, dict) and (sender := document.get(RELEASE_KEY, RELEASE)) != RELEASE:
                raise ValueError(f"{error} (sent by release {sender} to release {RELEASE})") from error
            raise


PeerStatuses = Mapping[Member, MemberStatus]
"""The latest status of each peer that answered. Statuses older than a second may be outdated and must be left out."""
