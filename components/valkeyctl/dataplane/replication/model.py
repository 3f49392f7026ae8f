"""The desired and the observed state of a replication group, parsed from `INFO`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property

from valkeyctl.dataplane.info import (
    ListedReplica,
    StillLoadingError,
    disk_problem,
    is_loading,
    is_rewriting_aof,
    key_count,
    listed_replicas,
    parse_memory,
    server_version,
)
from valkeyctl.dataplane.model import CONSENT_LINE, MAX_REPLICAS, Address, Endpoint, Member, member_of_host
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.view import Absent, ObservedServer, ObservedServers, Role, Unreachable
lazy from valkeyctl.dataplane.connection.client import Command

MEMBER_TIMEOUT_S = 10.0
"""Seconds to wait for unresponsive members before the best responding member is promoted."""
NO_PRIMARY = Address("127.0.0.1", 1)
"""An address at which nothing listens. A replica of it rejects writes and cannot serve a full sync."""


def commit_address(run_id: str) -> Address:
    """Return the upstream that shows a committed fence to the standby's server with this `run_id` (ADR 27).

    The standby may send only `INFO`, which includes the upstream. Nothing listens there, as at `NO_PRIMARY`.
    Raises ValueError unless `run_id` is hexadecimal.
    """
    first, second, third = bytes.fromhex(run_id[:6])
    return Address(f"127.{first | 0x80}.{second}.{third}", NO_PRIMARY.port)


def is_commit_address(upstream: Address | None) -> bool:
    """Return whether `upstream` is the `commit_address` for any standby."""
    if upstream is None or upstream == NO_PRIMARY:
        return False
    return upstream.host.startswith("127.") and upstream.port == NO_PRIMARY.port


def is_relay(upstream: Address | None) -> bool:
    """Return whether a server with this upstream is attached to a source (ADR 27).

    It replicates the relay in its own Pod, or it will once the standby to which it has committed is promoted.
    """
    if upstream is None or upstream == NO_PRIMARY:
        return False
    return upstream.host == NO_PRIMARY.host or is_commit_address(upstream)


@dataclass(frozen=True)
class ReplicationSpec:
    """The desired state of a replication group: one primary and `replicas` replicas, the members of shard 0.

    Attributes:
        primary: The ordinal of the preferred primary. A switchover to it happens once it is in sync. The preference
            never decides whose data is newer.
        last_primary: The ordinal of the last elected primary according to the Lease, the Sentinels or the status, or
            None if unknown. It distinguishes the real primary from a stray one, and determines whose disk counts if
            servers have lost their replication offsets.
        formed: The group has been Ready before.
        accept_data_loss: The user consents to continuing with less data than may exist elsewhere.
        consent_line: The line of the spec that would give that consent, for messages.
        persistent: The members have volumes, so a returning member may have data.
        empty: The group is known to have had no keys when it was last observed.
        aof_is_complete: `last_primary` has loaded an AOF with every write that it acknowledged (`appendfsync always`).
        member_timeout_s: Seconds to wait for unresponsive members before promoting the best of the others. It may be 0
            if the former primary can no longer accept writes, such as after its Lease has expired.
        external_election: The primary is elected externally, by Sentinel or through the Lease. The planner then starts
            no switchover, promotes no server once the group is formed, and of several primaries accepts only
            `last_primary`.
        leaving: Members that exist but are no longer desired. The primary role is moved away from them, and no replica
            stays attached to them.
        external: The address that each member announces in place of its DNS name, for outside Sentinel clients.
        has_source: The group replicates a server outside the instance. The member that does so, the *designated
            replica*, takes the place of the primary without accepting writes, and no server is promoted.
        awaits_promotion: The group has been fenced for its source, so no link can be up until that is promoted.
    """

    instance: str
    replicas: int
    primary: int | None = None
    last_primary: int | None = None
    formed: bool = False
    accept_data_loss: bool = False
    consent_line: str = field(default=CONSENT_LINE, kw_only=True)
    persistent: bool = False
    empty: bool = False
    aof_is_complete: bool = False
    member_timeout_s: float = MEMBER_TIMEOUT_S
    external_election: bool = False
    leaving: tuple[Member, ...] = ()
    external: Mapping[Member, Address] = field(default_factory=dict[Member, Address], hash=False)
    has_source: bool = False
    awaits_promotion: bool = False

    def __post_init__(self) -> None:
        if not 0 <= self.replicas <= MAX_REPLICAS:
            raise ValueError(f"replicas must be 0 to {MAX_REPLICAS}, got {self.replicas}")
        if self.primary is not None and not 0 <= self.primary <= self.replicas:
            raise ValueError(f"the preferred primary {Member(0, self.primary)} is not a member")
        for member in self.leaving:
            if member.shard != 0 or member in self.members:
                raise ValueError(f"{member} cannot be leaving: it is in the spec or belongs to another shard")

    @cached_property
    def members(self) -> tuple[Member, ...]:
        """The desired members, ordered by ordinal."""
        return tuple(Member(0, ordinal) for ordinal in range(self.replicas + 1))

    @cached_property
    def all_members(self) -> tuple[Member, ...]:
        """The desired members, followed by those that are leaving."""
        return self.members + self.leaving


class SwitchoverState(StrEnum):
    """The progress of `FAILOVER` on the outgoing primary (`master_failover_state` in `INFO`).

    WAITING: writes are paused until the target has caught up. RUNNING: the server has demoted itself and is asking the
    target to take over. FENCED: WAITING without a replica, so the target may have been promoted separately.
    """

    NONE = "none"
    WAITING = "waiting"
    RUNNING = "running"
    FENCED = "fenced"


@dataclass(frozen=True)
class History:
    """A server's position in the replication stream.

    Attributes:
        replication_id: The ID of the current stream.
        offset: The offset in bytes, or 0 if the server has none because it loaded an AOF or never replicated.
        second_id: The ID of the previous stream, or "". A promoted replica takes a new ID and keeps its offset.
        second_end: The offset up to which the two streams are identical.
    """

    replication_id: str
    offset: int
    second_id: str = ""
    second_end: int = 0

    def includes(self, earlier: History) -> bool:
        """Return whether the server certainly has all writes up to `earlier`. Only one promotion leaves a trace."""
        if self.replication_id == earlier.replication_id:
            return self.offset >= earlier.offset
        return self.second_id == earlier.replication_id and self.second_end >= earlier.offset


@dataclass(frozen=True, kw_only=True)
class ServerView(ObservedServer):
    """The state that one server of a replication group reports about itself.

    Attributes:
        run_id: An ID that changes at every start.
        upstream: The address that a replica is configured to replicate, reachable or not. None for a primary.
        switchover: The progress of a switchover away from this server.
        announced_host: Its `replica-announce-ip`, or "" if it announces its IP address.
        announced_port: Its `replica-announce-port`, or 0 if it announces the port that it listens on.
        priority: Its `replica-priority`, or 0 if that was not queried.
        link_down_s: Seconds since a replica's link went down. None if the link is up or has never been up.
        has_backlog: The server is a primary that has had a replica since it started, even if nothing was written.
        aof_enabled: AOF is enabled.
        cluster_mode: Cluster mode is enabled, so the server cannot belong to a replication group.
        good_replicas: The number of replicas that count toward `min-replicas-to-write`, or None if that is not set.
    """

    run_id: str
    history: History
    upstream: Address | None = None
    replicas: tuple[ListedReplica, ...] = ()
    switchover: SwitchoverState = SwitchoverState.NONE
    announced_host: str = ""
    announced_port: int = 0
    priority: int = 0
    uptime_s: int = 0
    link_down_s: int | None = None
    has_backlog: bool = False
    aof_enabled: bool = False
    cluster_mode: bool = False
    good_replicas: int | None = None

    @property
    def has_offset(self) -> bool:
        """Whether the server has a replication offset, which makes its data comparable."""
        return self.history.offset > 0

    @property
    def has_data(self) -> bool:
        """Whether the server has keys or a replication history, whose writes may have deleted all keys.

        A primary that has had a replica counts even if it is empty: its state is authoritative, and no missing member
        has more.
        """
        return self.keys > 0 or self.has_offset or self.has_backlog

    @property
    def linked(self) -> bool:
        """Whether the server is a replica whose link is up and that is not in a full resynchronization."""
        return self.link is not None and self.link.up and not self.link.syncing

    @property
    def was_linked(self) -> bool:
        """Whether the server is a replica whose link has been up since it started."""
        return self.link is not None and self.link.was_up


type Outcome = ServerView | Unreachable | Absent


@dataclass(frozen=True)
class ReplicationView(ObservedServers[ServerView]):
    """One observation, with an outcome for every desired or leaving member.

    `baseline_offsets` is additional information from the agents. It maps the last primary's replication ID to the
    offset that a replica must have reached if it kept up. `external` is `ReplicationSpec.external`.
    """

    instance: str
    outcomes: Mapping[Member, Outcome]
    baseline_offsets: Mapping[str, int] = field(default_factory=dict[str, int])
    external: Mapping[Member, Address] = field(default_factory=dict[Member, Address])

    @cached_property
    def primaries(self) -> Sequence[ServerView]:
        """The members that report the primary role."""
        return [node for node in self.nodes.values() if node.role is Role.PRIMARY]

    def address_of(self, node: ServerView) -> Address:
        """Return the address by which other servers should know this one: the external one, or else its DNS name."""
        return self.external.get(node.member) or Address(node.endpoint.host, node.endpoint.port)

    def member_at(self, address: Address | None) -> Member | None:
        """Return the member with this external address, DNS name or IP address, or None if it is not in this group.

        A member without a Pod is recognized by the DNS name that its Pod will have.
        """
        if address is None:
            return None
        for member, external in self.external.items():
            if external.is_same(address) and member in self.outcomes:
                return member
        for member, endpoint in self.endpoints.items():
            if address.host in (endpoint.host, endpoint.address) and address.port == endpoint.port:
                return member
        named = member_of_host(self.instance, address.host)
        domains = {endpoint.host.partition(".")[2] for endpoint in self.endpoints.values()}
        return named if named in self.outcomes and address.host.partition(".")[2] in domains else None


INFO: Command = ("INFO", "server", "replication", "persistence", "keyspace", "cluster")
GET_ANNOUNCE_IP: Command = ("CONFIG", "GET", "replica-announce-ip")
GET_MIN_REPLICAS: Command = ("CONFIG", "GET", "min-replicas-to-write")
#: `INFO` with the counts of finished and blocked commands, from which an agent learns whether its server has clients.
INFO_WITH_COMMANDS: Command = (*INFO, "commandstats", "clients")
OBSERVATION: tuple[Command, ...] = (INFO_WITH_COMMANDS, GET_ANNOUNCE_IP)
#: The queries for planning. The agents' polls omit the memory section, the announced port and the priority.
FULL_OBSERVATION: tuple[Command, ...] = (
    (*INFO, "memory"),
    (*GET_ANNOUNCE_IP, "replica-announce-port", "replica-priority"),
)

_SWITCHOVER_STATES = {
    "no-failover": SwitchoverState.NONE,
    "waiting-for-sync": SwitchoverState.WAITING,
    "failover-in-progress": SwitchoverState.RUNNING,
}
_NO_OFFSET = 1
"""The `slave_repl_offset` of a replica that has no replication offset. A real offset is higher."""


def server_view(endpoint: Endpoint, fields: Mapping[str, str], settings: Mapping[str, str] | None = None) -> ServerView:
    """Parse one server's `INFO` fields and, if they were queried, its `settings` from OBSERVATION or FULL_OBSERVATION.

    Raises StillLoadingError if the server is loading, and ValueError, KeyError or IndexError for a malformed reply.
    """
    if is_loading(fields):
        raise StillLoadingError(fields)
    server = ServerInfo(fields)
    settings = settings or {}
    switchover = _SWITCHOVER_STATES[fields.get("master_failover_state", "no-failover")]
    return ServerView(
        endpoint=endpoint,
        role=server.role,
        run_id=fields["run_id"],
        version=server_version(fields),
        keys=key_count(fields),
        history=history_of(fields),
        upstream=server.upstream,
        link=server.link,
        replicas=listed_replicas(fields),
        switchover=SwitchoverState.FENCED if server.is_fenced else switchover,
        announced_host=settings.get("replica-announce-ip", ""),
        announced_port=int(settings.get("replica-announce-port", "0")),
        priority=int(settings.get("replica-priority", "0")),
        uptime_s=int(fields.get("uptime_in_seconds", "0")),
        link_down_s=server.link_down_s,
        has_backlog=not server.is_replica and fields.get("repl_backlog_active", "0") != "0",
        aof_enabled=fields.get("aof_enabled", "0") != "0",
        cluster_mode=fields.get("cluster_enabled", "0") != "0",
        disk_problem=disk_problem(fields),
        rewriting_aof=is_rewriting_aof(fields),
        # The field is present only if `min-replicas-to-write` is set.
        good_replicas=int(fields["min_slaves_good_slaves"]) if "min_slaves_good_slaves" in fields else None,
        memory=parse_memory(fields),
    )


def history_of(info: Mapping[str, str]) -> History:
    """Return a server's position according to its `INFO` fields. Raises KeyError or ValueError."""
    server = ServerInfo(info)
    second = info["master_replid2"]
    return History(
        replication_id=info["master_replid"],
        offset=0 if server.is_replica and server.offset <= _NO_OFFSET else max(0, server.offset),
        second_id=second if second.strip("0") else "",
        # `second_repl_offset` is the first byte that is no longer part of the previous stream.
        second_end=max(0, int(info["second_repl_offset"]) - 1),
    )
