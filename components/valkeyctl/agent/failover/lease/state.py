"""Inputs and actions of the Lease failover rules: peer status and the choice of a candidate."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from valkeyctl.agent.failover.lease.activity import ClientActivity
from valkeyctl.agent.failover.lease.fencing import (
    CLOCK_DRIFT_S,
    DEMOTE_MARGIN_S,
    Timing,
)
from valkeyctl.agent.member_status import LeaseSection
from valkeyctl.dataplane.info import StillLoadingError, is_database, is_replica_entry
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.dataplane.replication.election import decide_primary
from valkeyctl.dataplane.replication.model import Outcome, ReplicationSpec, ReplicationView, ServerView, server_view
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.view import ReplicaLink, Unreachable, UnreachableReason
from valkeyctl.kube.leases.primary import HolderIdentity, PrimaryLease

RETRY_S = 0.5
"""Seconds between retries of a failed request to the API server."""

SHARED_INFO_FIELDS = frozenset(
    {
        "aof_enabled",
        "async_loading",
        "cluster_enabled",
        "connected_slaves",
        "loading",
        "master_failover_state",
        "master_host",
        "master_last_io_seconds_ago",
        "master_link_down_since_seconds",
        "master_link_status",
        "master_port",
        "master_repl_offset",
        "master_replid",
        "master_replid2",
        "master_sync_in_progress",
        "min_slaves_good_slaves",
        "redis_version",
        "repl_backlog_active",
        "role",
        "run_id",
        "second_repl_offset",
        "slave_repl_offset",
        "uptime_in_seconds",
        "valkey_version",
    }
)
"""The `INFO` fields used to compare servers (`dataplane.replication.model.server_view`), except `dbN` and `slaveN`."""


def shared_info(info: Mapping[str, str]) -> Mapping[str, str]:
    """Return the `INFO` fields that are sent to peers."""
    return {
        name: value
        for name, value in info.items()
        if name in SHARED_INFO_FIELDS or is_database(name) or is_replica_entry(name)
    }


EndpointOf = Callable[[Member], Endpoint]
"""A function that returns the host name and address under which the servers know a member."""


@dataclass(frozen=True)
class Election:
    """The result of an election: the next primary in `winner`, or None with a reason for the log in `why`."""

    winner: Member | None
    why: str = ""


def elect_primary(spec: ReplicationSpec, peers: Mapping[Member, LeaseSection], endpoint_of: EndpointOf) -> Election:
    """Choose the next primary among the members whose statuses are in `peers`. Pure.

    The caller must know that no other server can accept writes: if any member reports the replication offset of its
    data, the election does not wait for members missing from `peers`. `spec.last_primary` must be the last holder.
    """
    view = ReplicationView(
        spec.instance, {member: _outcome(peers.get(member), endpoint_of(member)) for member in spec.all_members}
    )
    outcomes = {member: _drop_dead_link(view, outcome) for member, outcome in view.outcomes.items()}
    view = ReplicationView(
        spec.instance,
        outcomes,
        baseline_offsets={status.replication_id: status.baseline_offset for status in peers.values()},
    )
    decision = decide_primary(ReplicationState(replace(spec, member_timeout_s=0.0, external_election=False), view))
    if decision.problem is not None:
        return Election(None, decision.problem.reason)
    if decision.waits:
        return Election(None, "; ".join(wait.describe() for wait in decision.waits))
    winner = decision.primary or decision.candidate
    return Election(winner.member) if winner is not None else Election(None, "no member is reachable")


def view_of(status: LeaseSection, endpoint: Endpoint) -> ServerView | None:
    """Convert a status to a `ServerView`; return None if the server is not serving or its `INFO` cannot be parsed."""
    try:
        view = server_view(endpoint, status.fields)
    except StillLoadingError, ValueError, LookupError:
        return None
    if status.has_current_data and view.link is not None:
        # The agent knows that this process was a primary or in sync with one, although `INFO` does not show it.
        view = replace(view, link=replace(view.link, was_up=True))
    return view


def _outcome(status: LeaseSection | None, endpoint: Endpoint) -> Outcome:
    if status is None:
        return Unreachable(endpoint, UnreachableReason.TIMEOUT, "its agent does not respond", for_s=1.0)
    why = UnreachableReason.LOADING if status.phase == "loading" else UnreachableReason.CONNECT_FAILED
    return view_of(status, endpoint) or Unreachable(endpoint, why, f"its server is {status.phase}", for_s=1.0)


def _drop_dead_link(view: ReplicationView, outcome: Outcome) -> Outcome:
    """Mark a replica's link as down if its primary did not answer, because that primary no longer accepts writes."""
    if not isinstance(outcome, ServerView) or outcome.link is None or view.member_at(outcome.upstream) in view.nodes:
        return outcome
    return replace(
        outcome, link=ReplicaLink(up=False, syncing=outcome.link.syncing, was_up=outcome.link.was_up), link_down_s=0
    )


@dataclass(frozen=True)
class ObservedLease:
    """The Lease as last read, and the time at which this resourceVersion was first read (`since`)."""

    lease: PrimaryLease
    since: float

    @property
    def expiry_s(self) -> float:
        """Return the seconds for which the Lease must stay unchanged before another member may take it.

        This uses the duration that the holder wrote, which can differ from the local one during a rolling update.
        """
        return self.lease.duration_s + CLOCK_DRIFT_S


@dataclass(frozen=True)
class LeaseState:
    """Everything that one decision of the HA loop depends on. Times are `fencing.boot_time` values, in seconds.

    Attributes:
        spec: The desired state; None until it is known.
        others: The peers to query: the other members in the spec and the other candidates.
        own: This member's status, from a recent poll of its server.
        failover_disabled: Whether the spec disables automatic failover. This loop then runs only until its Pod is
            replaced.
        has_source: Whether the instance replicates a source, so that no member may be promoted.
        observed: The Lease as last read; None before the first read.
        replacement: The Lease to create in place of a deleted one; None unless the Lease was deleted.
        writable_until: The fence's hard deadline; None if the server may not accept writes.
        renewed_at: When the last successful renewal was sent.
        tried_at: When the last write of the Lease was attempted.
        write_s: The seconds that the last successful write of the Lease took.
        failsafe_requested_at: When failsafe grants were last requested.
        switchover_since: When the Lease was first read with this member as the target of the current switchover.
        api_reachable_since: Since when the API server has been reachable.
        rolled_back_until: After an etcd restore, the time until which no server may be promoted. The holder of a
            newer version of the Lease, which the restore has erased, may accept writes until then.
        in_sync_at: When the local server last had current data, as the primary or as a replica linked to it.
        upstream_io_at: When the local server last received data from its primary, or was a primary itself.
        min_replicas: The local server's `min-replicas-to-write`.
        placement: The Kubernetes node and zone of each member, where they are known.
        acked_at: When each replica last acknowledged its offset to the local server.
        activity: When the local server last served a client, and where its last write is in the replication stream.
        queried_by_at: When each peer's last request reached this agent.
        lease_write_in_flight: Whether a write of the Lease is in flight.
        is_starting_switchover: Whether that write transfers the Lease to the target of a switchover.
        retired: The last holder identity that a peer has given up for good.
        peers: The statuses that the peers just returned; None if they have not been queried.
        in_sync: The replicas that were in sync when the local server was last observed as the primary.
        candidates: The members that may take the Lease from this holder.
        no_takeover_until: Until when this member has granted failsafe mode, and so must not take over.
        switchover_on_stop: Whether the local server should switch over, because it stops or cannot serve.
        shutting_down: Whether the local server is about to stop without a switchover and must not accept writes.
        retry_switchover_at: The earliest time to retry a failed switchover.
        excluded_targets: The replicas that the local request for a switchover excludes.
    """

    now: float
    me: HolderIdentity
    timing: Timing
    endpoint_of: EndpointOf
    spec: ReplicationSpec | None
    others: frozenset[Member]
    own: LeaseSection
    failover_disabled: bool = False
    has_source: bool = False
    observed: ObservedLease | None = None
    replacement: PrimaryLease | None = None
    writable_until: float | None = None
    renewed_at: float = float("-inf")
    tried_at: float = float("-inf")
    write_s: float = 0.0
    failsafe_requested_at: float = float("-inf")
    switchover_since: float | None = None
    api_reachable_since: float = float("-inf")
    rolled_back_until: float = float("-inf")
    in_sync_at: float = float("inf")
    upstream_io_at: float = float("inf")
    min_replicas: int = 0
    placement: Placement = field(default_factory=Placement)
    acked_at: Mapping[Member, float] = field(default_factory=dict[Member, float])
    activity: ClientActivity = field(default_factory=ClientActivity)
    queried_by_at: Mapping[Member, float] = field(default_factory=dict[Member, float])
    lease_write_in_flight: bool = False
    is_starting_switchover: bool = False
    retired: HolderIdentity | None = None
    peers: Mapping[Member, LeaseSection] | None = None
    in_sync: frozenset[Member] = field(default_factory=frozenset[Member])
    candidates: frozenset[Member] = field(default_factory=frozenset[Member])
    no_takeover_until: float = 0.0
    switchover_on_stop: bool = False
    shutting_down: bool = False
    retry_switchover_at: float = float("-inf")
    excluded_targets: frozenset[Member] = field(default_factory=frozenset[Member])

    @property
    def lease(self) -> PrimaryLease | None:
        return self.observed.lease if self.observed else None

    @property
    def holds(self) -> bool:
        """Return whether the Lease names this Pod. A name without a token counts too, as `pulumi up` writes it."""
        return self.lease is not None and self.lease.holder in (self.me, HolderIdentity(self.me.member))

    @property
    def other_candidates(self) -> frozenset[Member]:
        """Return the members whose grants failsafe mode requires."""
        return self.candidates - {self.me.member}

    @property
    def age_s(self) -> float:
        """Return the seconds for which the Lease has been observed unchanged."""
        return self.now - self.observed.since if self.observed is not None else 0.0

    @property
    def expired(self) -> bool:
        """Return whether the Lease has expired by the local clock, including the margin `CLOCK_DRIFT_S`."""
        return self.observed is not None and self.age_s >= self.observed.expiry_s

    @property
    def holder_retired(self) -> bool:
        """Return whether the holder has retired, and no previous holder may still accept writes."""
        if self.lease is None or self.retired is None:
            return False
        return self.lease.holder == self.retired and self.lease.previous_holder is None

    @property
    def rolled_back(self) -> bool:
        """Return whether the Lease was just restored from a backup, so that a later holder may still be writable."""
        return self.now < self.rolled_back_until

    @property
    def unreplicated_s(self) -> float:
        """Return a lower bound, in seconds, on how long the holder kept renewing after `in_sync_at`."""
        return max(0.0, self.observed.since - self.in_sync_at) if self.observed is not None else 0.0

    @property
    def unreachable_s(self) -> float:
        """Return the seconds for which this member has observed renewals, but no data from the primary.

        The count restarts when the API server becomes reachable again. A node that returns from an outage may reach
        the API server before it reaches the other Pods, and that delay is not a partition.
        """
        if self.observed is None:
            return 0.0
        return self.observed.since - max(self.upstream_io_at, self.api_reachable_since)

    @property
    def replicas_for_role(self) -> int:
        """Return the number of replicas that a side of a partition needs to claim the primary role."""
        return max(1, self.min_replicas)

    @property
    def remaining_s(self) -> float:
        """Return the seconds until the soft deadline; 0 if the fence is not armed."""
        return 0.0 if self.writable_until is None else self.writable_until - DEMOTE_MARGIN_S - self.now

    @property
    def renew_s(self) -> float:
        """Return the interval between renewals.

        If writes to the API server are slow, the interval grows to leave a pause between two renewals. Otherwise a
        request for a switchover, which also writes the Lease, would always fail with a conflict.
        """
        return max(self.timing.renew_s, self.write_s + RETRY_S)

    def is_due(self, every_s: float) -> bool:
        """Return whether no write of the Lease is in flight and the last attempt was at least `every_s` seconds ago."""
        return not self.lease_write_in_flight and self.now - self.tried_at >= every_s

    @cached_property
    def upstream(self) -> Member | None:
        """Return the member that the local server replicates from; None for a primary or an unknown address."""
        return self.member_at(self.own.upstream)

    def member_at(self, address: Address | None) -> Member | None:
        """Return the member with this host name or IP address and port, or None."""
        if address is None:
            return None
        for member in self.others | {self.me.member}:
            endpoint = self.endpoint_of(member)
            if address.host in (endpoint.host, endpoint.address) and address.port == endpoint.port:
                return member
        return None


@dataclass(frozen=True)
class Idle:
    """No action, because none is needed or none is safe. `why` is for the log, and "" in the steady state."""

    why: str = ""


@dataclass(frozen=True)
class QueryPeers:
    """A request to query the status of all peers and then decide again."""


@dataclass(frozen=True)
class HoldLease:
    """A write of the Lease with this Pod as the holder, to renew it, acquire it or take it back.

    `previous_holder` is the former holder, for as long as it may still accept writes. While it is set, this agent does
    not promote its server.
    """

    why: str = ""
    previous_holder: HolderIdentity | None = None


@dataclass(frozen=True)
class TransferLease:
    """A write of the Lease that transfers it to another holder.

    With `stay_primary`, the local server remains the primary until the switchover completes. Without it, the local
    server must be demoted or down before the write, and accepts no writes until this member holds the Lease again.

    With `only_if_idle`, the Lease is not written if the demoted server turns out to have served a client since the poll
    on which the decision was based. The holder then promotes its server again.
    """

    to: HolderIdentity
    stay_primary: bool
    why: str
    only_if_idle: bool = False


@dataclass(frozen=True)
class RequestFailsafe:
    """A failsafe request: the Lease cannot be renewed, so all candidates must promise not to take over."""


@dataclass(frozen=True)
class PromoteSelf:
    """The promotion of the local server with `REPLICAOF NO ONE`."""

    why: str


@dataclass(frozen=True)
class DemoteSelf:
    """The demotion of the local server to a replica of `to`, or of an unreachable address if `to` is None."""

    to: Member | None
    why: str


@dataclass(frozen=True)
class ReportPartition:
    """A write of another member's Lease that reports the holder as unreachable from this replica.

    `from_one_zone` means that all witnesses share a zone. The report is then a `ZoneReport`.
    """

    why: str
    from_one_zone: bool = False


@dataclass(frozen=True)
class ReplicateFrom:
    """A `REPLICAOF` that points the local replica at the member `to`."""

    to: Member


@dataclass(frozen=True)
class AllowWritesUntil:
    """An extension of the watchdog deadline, so that the server may accept writes, without a Lease write.

    Either the holder has switched over to the local server and has not transferred the Lease yet, or no other member
    may take the Lease and `until` is `NO_DEADLINE`.
    """

    until: float


@dataclass(frozen=True)
class SwitchToHolder:
    """A switchover from the local primary to the new holder `to`, whose fence is armed."""

    to: Member


type Action = (
    Idle
    | QueryPeers
    | HoldLease
    | TransferLease
    | RequestFailsafe
    | PromoteSelf
    | DemoteSelf
    | ReportPartition
    | ReplicateFrom
    | AllowWritesUntil
    | SwitchToHolder
)


def describe(action: Action) -> str | None:
    """Return the log message of an action: "" in the steady state, and None for a routine request."""
    match action:
        case Idle(why=why) | ReportPartition(why=why):
            text = why
        case HoldLease(why="") | QueryPeers() | RequestFailsafe():
            text = None
        case HoldLease(why=why):
            text = f"acquiring the Lease: {why}"
        case TransferLease(to=to, why=why):
            text = f"transferring the Lease to {to.member}: {why}"
        case PromoteSelf(why=why):
            text = f"promoting self: {why}"
        case DemoteSelf(to=to, why=why):
            text = f"demoting self to a replica of {to}: {why}" if to else f"demoting self: {why}"
        case ReplicateFrom(to=to):
            text = f"replicating from {to}: it holds the Lease"
        case AllowWritesUntil():
            text = "allowing writes without a Lease renewal: no other member can acquire the Lease now"
        case SwitchToHolder(to=to):
            text = f"switching over to {to}: the target is ready"
    return text
