"""The spec of Sentinel monitoring, and the records of an observation."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property

from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.replication.model import Outcome, ServerView
from valkeyctl.dataplane.view import Absent, Unreachable

PROMOTED = ("reconf_slaves", "update_config")
"""The `failover-state` values in which the replica has already been promoted."""
DEFAULT_INFO_PERIOD_MS, FAST_INFO_PERIOD_MS = 10_000, 1000
"""Milliseconds between a Sentinel's `INFO` requests: by default, and while a particular replica must be selected."""
#: Sentinels send `PING` every second, so a peer with no reply for longer than this is not responding.
SILENT_MS = 2_500
#: Tolerance, in seconds, when comparing a time reported by a Sentinel with one reported by a server.
UPTIME_TOLERANCE_S = 2.0


def is_misdirected(run_id: str, info_age_ms: int, own_run_id: str, uptime_s: int) -> bool:
    """Return whether a Sentinel's connection for a server leads to a different server.

    That is the case if the `run_id` that it received `info_age_ms` milliseconds ago differs from the server's
    `own_run_id`, although the server has been up for longer (`uptime_s`).

    The Sentinel connected to a Pod that briefly had the address and accepts the same credentials: another member, or a
    server of another instance that shares the Sentinels. That Pod keeps responding, so the Sentinel never reconnects.
    """
    return run_id not in ("", own_run_id) and info_age_ms / 1000 + UPTIME_TOLERANCE_S < uptime_s


SENTINEL_PORT = 26379
DEFAULT_PRIORITY = 100
"""Valkey's default `replica-priority`, which the spec cannot change."""


@dataclass(frozen=True, order=True)
class Sentinel(Member):
    """A Sentinel, identified by its ordinal.

    It is not a member of the replication group, but extends `Member` so that it can use the same connection pools.
    """

    def __str__(self) -> str:
        return f"sentinel-{self.ordinal}"


def sentinel(ordinal: int) -> Sentinel:
    """Return the Sentinel with this ordinal."""
    return Sentinel(0, ordinal)


@dataclass(frozen=True)
class Parameters:
    """The Sentinel settings of a monitored name.

    Attributes:
        down_after_ms: Milliseconds without a valid reply before a Sentinel flags a server as down.
        failover_timeout_ms: Timeout of the stages of a failover, in milliseconds.
        parallel_syncs: The number of replicas that are pointed at a new primary at the same time.
    """

    down_after_ms: int = 5_000
    failover_timeout_ms: int = 60_000
    parallel_syncs: int = 1


@dataclass(frozen=True)
class SentinelSpec:
    """The desired state of one monitored name on a set of Sentinels. The component has validated its values.

    Attributes:
        name: The monitored name. It must be unique among all instances that share these Sentinels, and among all
            Sentinels that could discover each other.
        servers: The members of the replication group and the addresses that they announce.
        sentinels: The number of Sentinels. Their ordinals start at 0.
        quorum: How many Sentinels must flag the primary as down.
        primary: The primary as far as the caller knows. Used only if the Sentinels and servers do not determine one.
        parameters: The Sentinel settings.
        authenticated: Whether the Sentinels need a password for the servers. Only the executor gets that password.
        ids: The fixed Sentinel IDs, by ordinal. The Sentinels' config files set them; the planner only verifies them.
        leaving: The Sentinels that still exist but are being scaled in.
        requested_primary: The member that should be the primary; None leaves the role where it is.
        accept_data_loss: Whether the user allows an empty server to replace members that stay away.
    """

    name: str
    servers: Mapping[Member, Address] = field(hash=False)
    sentinels: int
    quorum: int
    primary: Member | None = None
    parameters: Parameters = Parameters()
    authenticated: bool = False
    ids: Mapping[int, str] = field(default_factory=dict[int, str], hash=False)
    leaving: tuple[Sentinel, ...] = ()
    requested_primary: Member | None = None
    accept_data_loss: bool = False

    @cached_property
    def members(self) -> tuple[Sentinel, ...]:
        """Return the desired Sentinels, ordered by ordinal."""
        return tuple(sentinel(ordinal) for ordinal in range(self.sentinels))

    @cached_property
    def all_members(self) -> tuple[Sentinel, ...]:
        """Return the desired Sentinels, followed by those that are being scaled in."""
        return self.members + self.leaving

    def is_at(self, address: Address, member: Member, endpoint: Endpoint | None = None) -> bool:
        """Return whether `address` is the member's announced address, or the current IP address in `endpoint`."""
        if self.servers[member].is_same(address):
            return True
        return endpoint is not None and Address(endpoint.address, endpoint.port).is_same(address)


def majority(count: int) -> int:
    """Return the smallest number that is more than half of `count`."""
    return count // 2 + 1


@dataclass(frozen=True)
class Monitored:
    """A Sentinel's view of the monitored primary, from `SENTINEL MASTER`.

    Attributes:
        address: The primary that the Sentinel reports.
        config_epoch: If two Sentinels report different primaries, the higher epoch is newer.
        down: Whether the primary is flagged `s_down`.
        objectively_down: Whether the primary is flagged `o_down`.
        linked: Whether the connections to the primary are open. They may be new and about to be rejected.
        ping_age_ms: Milliseconds since the last valid reply to `PING`, which is sent every second.
        unanswered_ms: Milliseconds since the oldest `PING` without such a reply was sent, or 0 if there is none.
        failing_over: Whether this Sentinel is leading a failover.
        failover_state: The `failover-state` of that failover, or "".
        run_id: The run ID from the primary's last `INFO` reply; "" before the first.
        info_age_ms: The age of that reply, in milliseconds.
        other_sentinels: The number of other Sentinels that it knows.
    """

    address: Address
    quorum: int
    config_epoch: int
    parameters: Parameters
    down: bool = False
    objectively_down: bool = False
    linked: bool = True
    ping_age_ms: int = 0
    unanswered_ms: int = 0
    failing_over: bool = False
    failover_state: str = ""
    run_id: str = ""
    info_age_ms: int = 0
    other_sentinels: int = 0

    @property
    def answers_pings(self) -> bool:
        """Return whether the Sentinel gets valid replies from the primary, even if it is reconnecting right now.

        While an agent pauses writes, it closes the Sentinels' connections, so they are disconnected most of the time.
        """
        return not self.down and self.ping_age_ms <= SILENT_MS

    @property
    def is_reachable(self) -> bool:
        """Return whether the Sentinel is connected to the primary and gets valid replies."""
        return self.linked and self.answers_pings

    @property
    def is_healthy(self) -> bool:
        """Return whether the Sentinel reaches the primary, and sees neither `o_down` nor a failover."""
        return self.is_reachable and not (self.objectively_down or self.failing_over)


@dataclass(frozen=True)
class KnownReplica:
    """A Sentinel's view of a replica, from `SENTINEL REPLICAS`. It is based on an `INFO` reply up to 10 s old.

    Attributes:
        down: Whether the replica is flagged as down.
        linked: Whether the Sentinel's connections to it are open.
        rejects: Whether it answers only with errors. The Sentinel authenticated before its credentials were valid
            there, or connected to another Pod that briefly had the address. It never recovers, because it reconnects
            only to a peer that stops responding.
        ping_age_ms: Milliseconds since its last valid reply to `PING`.
        info_age_ms: Milliseconds since its last `INFO` reply.
        link_down_ms: Milliseconds for which its link to the primary has been down; 0 if it is up.
        promoted: Whether the Sentinel has selected it in the failover that it leads.
        flagged: Whether it has any flag besides its role.
    """

    address: Address
    run_id: str
    priority: int
    offset: int
    down: bool = False
    linked: bool = True
    rejects: bool = False
    ping_age_ms: int = 0
    info_age_ms: int = 0
    link_down_ms: int = 0
    promoted: bool = False
    flagged: bool = False


@dataclass(frozen=True)
class KnownSentinel:
    """A Sentinel's view of another Sentinel, from `SENTINEL SENTINELS`.

    Attributes:
        linked: Whether the connection that carries vote requests is open. It opens some time after discovery.
        rejects: Whether the other Sentinel answers only with errors and so cannot vote; see `KnownReplica`.
        hello_age_ms: Milliseconds since its last hello message.
    """

    sentinel_id: str
    address: Address
    down: bool = False
    linked: bool = True
    rejects: bool = False
    hello_age_ms: int = 0


@dataclass(frozen=True, kw_only=True)
class SentinelReply:
    """One Sentinel's view of a monitored name.

    Attributes:
        monitored: Its view of the primary; None if it does not monitor the name.
    """

    monitored: Monitored | None = None
    replicas: tuple[KnownReplica, ...] = ()
    others: tuple[KnownSentinel, ...] = ()

    @property
    def is_rejected(self) -> bool:
        """Return whether a replica or another Sentinel answers this Sentinel only with errors."""
        return any(entry.rejects for entry in (*self.replicas, *self.others))


@dataclass(frozen=True)
class SentinelView(SentinelReply):
    """The observed state of one Sentinel.

    Attributes:
        reaches_quorum: Whether `SENTINEL CKQUORUM` succeeded.
        quorum_error: The error text of `SENTINEL CKQUORUM`, or "".
        in_tilt: Whether it is in TILT mode, and takes no action for 30 s after a clock jump or a stall.
        info_period_ms: Its `INFO-PERIOD`, the milliseconds between `INFO` requests to servers; None if unknown.
        evicted_clients: The connections that it has closed since its start because of `maxmemory-clients`.
    """

    endpoint: Endpoint
    sentinel_id: str
    version: str
    reaches_quorum: bool = False
    quorum_error: str = ""
    in_tilt: bool = False
    info_period_ms: int | None = None
    evicted_clients: int = field(default=0, compare=False)

    @property
    def member(self) -> Member:
        """Return the Sentinel that this view describes."""
        return self.endpoint.member

    @property
    def knows_servers(self) -> bool:
        """Return whether the Sentinel reaches the primary or has already discovered replicas."""
        return self.monitored is not None and (self.monitored.is_reachable or bool(self.replicas))


SentinelOutcome = SentinelView | Unreachable | Absent


@dataclass(frozen=True)
class SentinelsView:
    """One observation: an outcome for every desired or leaving Sentinel, and for every server in the spec."""

    outcomes: Mapping[Member, SentinelOutcome]
    servers: Mapping[Member, Outcome]

    @cached_property
    def sentinels(self) -> Mapping[Sentinel, SentinelView]:
        """Return the Sentinels that answered."""
        return {
            member: outcome
            for member, outcome in self.outcomes.items()
            if isinstance(member, Sentinel) and isinstance(outcome, SentinelView)
        }

    @cached_property
    def nodes(self) -> Mapping[Member, ServerView]:
        """Return the servers that answered."""
        return {member: one for member, one in self.servers.items() if not isinstance(one, Unreachable | Absent)}
