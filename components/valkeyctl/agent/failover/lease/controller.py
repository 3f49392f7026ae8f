"""The HA loop of Lease failover: observes, evaluates the rules and runs the resulting action."""

from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace

from valkeyctl.agent.failover.lease import rules
from valkeyctl.agent.failover.lease.activity import ClientActivity
from valkeyctl.agent.failover.lease.fencing import (
    DEMOTE_MARGIN_S,
    KILL_MARGIN_S,
    NO_DEADLINE,
    Fence,
    FencedServer,
    PersistentState,
)
from valkeyctl.agent.failover.lease.lease_client import LeaseClient, LeaseWrite
from valkeyctl.agent.failover.lease.peers import PEER_TIMEOUT_S, PROBE_TIMEOUT_S, LeasePeers
from valkeyctl.agent.failover.lease.state import (
    Action,
    AllowWritesUntil,
    DemoteSelf,
    HoldLease,
    Idle,
    LeaseState,
    PromoteSelf,
    QueryPeers,
    ReplicateFrom,
    ReportPartition,
    RequestFailsafe,
    SwitchToHolder,
    TransferLease,
    describe,
    shared_info,
)
from valkeyctl.agent.failover.switchover import MAX_FOLLOWER_LAG_S, drive_switchover
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.member_status import LeaseSection
from valkeyctl.agent.peers.client import RecentStatusCache
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.client import info_fields
from valkeyctl.agent.server.state import ReplicaOffsets, ServerPhase, ServerState
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.ranking import AOF_KINDS, DataKind, DataState
from valkeyctl.dataplane.replication.clients import Routing
from valkeyctl.dataplane.replication.model import INFO, INFO_WITH_COMMANDS, NO_PRIMARY
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import Clock
from valkeyctl.kube.leases.primary import (
    HolderIdentity,
    PrimaryLease,
    ZoneReport,
    with_holder,
    with_unreachable_report,
    with_zone_report,
)

POLL_TIMEOUT_S = 0.3
"""Seconds to wait for a fresh poll of the local server before falling back to the previous one."""
STATUS_MAX_AGE_S = 1.0
"""Seconds for which peer statuses collected before a write of the Lease are reused."""
DEMOTE_RETRY_S = 0.1
"""Seconds between demotion attempts."""
IDLE_INTERVAL_S = 0.5
"""The maximum seconds between checks of the soft deadline."""
SWITCHOVER_RETRY_S = 15.0
"""Seconds before a failed switchover is retried."""
URGENT_RETRY_S = 3.0
"""Seconds before that retry if the disk has failed. The primary rejects writes anyway, so a retry delays no client."""
MAX_GRANT_TIMEOUT_S = 2.5
"""The longest wait for failsafe grants, in seconds."""
MAX_WRITABLE_S = 1e9
SOURCE = "lease"


def _grant_timeout_s(state: LeaseState) -> float:
    """Return the seconds to wait for the peers' replies to a failsafe request.

    While the last renewal is still valid, the wait is short, so that it does not delay the next renewal. After that,
    only the grants keep the server writable, so slow peers get more time.
    """
    depends_on_grants = state.now - state.renewed_at > state.timing.soft_s
    if not depends_on_grants:
        return PEER_TIMEOUT_S
    return max(PEER_TIMEOUT_S, min(MAX_GRANT_TIMEOUT_S, state.remaining_s / 2))


class LeaseController(Routing):
    """The HA loop of one member.

    `run_pass` and `enforce_deadline` each run on their own thread; `handle_peer_status` may be called from any thread.
    Only a switchover waits for the API server, briefly. Requests to servers and peers time out after about a second,
    except those for failsafe grants.
    """

    def __init__(
        self,
        local: LocalMember,
        reporter: StatusReporter,
        group: ReplicationGroup,
        peers: LeasePeers,
        lease_client: LeaseClient,
        *,
        persisted: PersistentState,
        clock: Clock,
    ) -> None:
        """Create the loop, and the fence file for watchdog.sh if it is missing. Raises OSError."""
        self._local = local
        self._reporter = reporter
        self._group = group
        self._peers = peers
        self._lease_client = lease_client
        self._persisted = persisted
        self._monitor = local.monitor
        self._log = local.log
        self._clock = clock
        self._now = clock.now
        self.me = lease_client.me
        self.timing = lease_client.timing
        self.fence = Fence(local.environment.run)
        self._server = FencedServer(local, self.fence, clock)
        self.in_sync: frozenset[Member] = frozenset()
        self.switchover_deadline = float("-inf")
        self.switchover_excluded = frozenset[Address]()
        """The replicas that must not be promoted in the switchover that this agent has requested."""
        self._failsafe_at = float("-inf")
        self._retry_switchover_at = float("-inf")
        self._queried_at = float("-inf")
        self.shutting_down = False
        """Whether the local server is about to stop. It is not promoted again until a new process has started."""
        self._retired: HolderIdentity | None = None
        self._peer_statuses: Mapping[Member, LeaseSection] | None = None
        self._recent = RecentStatusCache[LeaseSection](lambda status: status.phase == ServerPhase.LOADING, clock.now)
        self._in_sync_at: float | None = None
        self._upstream_io_at = clock.now()
        self._acked_at: dict[Member, float] = {}
        self._activity = ClientActivity()
        self._queried_by_at: dict[Member, float] = {}
        self._offsets = ReplicaOffsets()
        self._changes = ChangeLog(local.log, SOURCE)

    def run_pass(self) -> bool:
        """Run one pass: observe, decide and act. Return whether an action or a switchover is in progress."""
        state = self._monitor.state
        self._record_poll(state)
        lease_state = self._lease_state(state)
        if lease_state.now - self._queried_at > STATUS_MAX_AGE_S:
            self._peer_statuses = None
        action = rules.decide(replace(lease_state, peers=self._peer_statuses))
        if not lease_state.lease_write_in_flight:
            self._peer_statuses = None
        if isinstance(action, QueryPeers):
            statuses = self._query_peers(lease_state)
            statuses = self._with_loading_peers({**statuses, **self._query_upstream(lease_state, statuses)})
            lease_state = replace(self._lease_state(self._monitor.refresh(POLL_TIMEOUT_S)), peers=statuses)
            action = rules.decide(lease_state)
            if isinstance(action, HoldLease | ReportPartition) and not lease_state.own.is_primary:
                # Reuse these statuses after the write: querying dead peers again would cost another timeout.
                self._queried_at = lease_state.now
                self._peer_statuses = statuses
        self._log_action(action)
        self._execute(action, lease_state)
        yielding = lease_state.lease is not None and lease_state.lease.previous_holder is not None
        return yielding or lease_state.own.just_lost_link or not isinstance(action, Idle)

    def demote_for_shutdown(self) -> bool:
        """Demote the local server before it shuts down, and return whether that is confirmed.

        The server does not respond while it saves its data, and watchdog.sh would kill it mid-save if the fence stayed
        armed. Thread-safe; returns within about a second.
        """
        self.shutting_down = True
        stopped = self._server.demote(None)
        if stopped:
            self._log.info(SOURCE, "demoted self: the local server is shutting down")
        return stopped

    def retire(self) -> bool:
        """Give up this holder identity if the server has exited, and return whether it is retired.

        The agent must then exit. Idempotent and thread-safe. Raises OSError.
        """
        with self.fence.lock:
            if not self.fence.sealed and self._monitor.state.phase is ServerPhase.DOWN and self._reporter.held:
                self._persisted.replace_token()
                self.fence.seal()
                self._log.info(SOURCE, "retired as the Lease holder: the server has exited, and the agent is stopping")
            return self.fence.sealed

    @property
    def others(self) -> frozenset[Member]:
        """Return the other members in the spec and the other candidates."""
        spec = self._group.spec
        desired = frozenset(spec.all_members) if spec is not None else frozenset[Member]()
        return (desired | self._persisted.candidates) - {self.me.member}

    def enforce_deadline(self) -> float:
        """Demote the local server if the soft deadline has passed, and return the seconds until the next check.

        This runs on its own thread, so that a blocked HA loop cannot delay the demotion.
        """
        until = self.fence.until
        remaining_s = IDLE_INTERVAL_S if until is None else until - DEMOTE_MARGIN_S - self._now()
        if remaining_s > 0:
            return min(IDLE_INTERVAL_S, max(DEMOTE_RETRY_S, remaining_s))
        if self._monitor.state.phase is ServerPhase.DOWN and self._reporter.held:
            self.fence.disarm()
        else:
            was_primary = self._monitor.state.serving and not self._monitor.state.is_replica
            if self._server.demote(None) and was_primary:
                self._log.warning(SOURCE, "demoted self: primary Lease was not renewed in time")
            self._monitor.request_poll()
            self._lease_client.changed.set()
        return DEMOTE_RETRY_S

    def _record_poll(self, state: ServerState) -> None:
        """Record the values from a poll that the rules still need after the server stops responding."""
        if not state.serving:
            return
        if self._in_sync_at is None:
            # The agent has just started, so take the age of the data from the server's own link downtime.
            self._in_sync_at = self._now() - (state.link_down_s or 0)
        is_primary = not state.is_replica and self.fence.until is not None
        self._offsets.record_poll(state)
        self._activity = self._activity.after(state, self._now())
        if is_primary or self.shutting_down:
            self.in_sync = frozenset(self._in_sync_replicas(state))
        if is_primary or state.linked:
            self._persisted.record_synced(state.run_id)
            self._in_sync_at = self._now()
        self._record_traffic(state, is_primary=is_primary)

    def _record_traffic(self, state: ServerState, *, is_primary: bool) -> None:
        """Record when replication traffic last arrived, because a dead link can be reported as up for a minute."""
        now = self._now()
        if is_primary:
            acked_at = {
                m: now - replica.lag_s for m, replica in self._replicas(state).items() if replica.lag_s is not None
            }
            self._acked_at = {**self._acked_at, **acked_at}
        if not state.is_replica or state.in_full_sync:
            self._upstream_io_at = now
        elif state.link_up:
            # This server now replicates from another, so acknowledgments from its time as the primary are obsolete.
            self._acked_at = {}
            self._upstream_io_at = max(now - state.link_idle_s, self._upstream_io_at)

    def _in_sync_replicas(self, state: ServerState) -> dict[Member, Address]:
        """Return the in-sync replicas of the local server, with the addresses under which it lists them."""
        _, baseline = self._offsets.baseline
        return {
            m: replica.at
            for m, replica in self._replicas(state).items()
            if is_good(Copy(lag_bytes=baseline - replica.offset))
        }

    def _replicas(self, state: ServerState) -> dict[Member, ListedReplica]:
        """Return the members that the local server lists as online replicas."""
        spec = self._group.spec
        at = {replica.at: replica for replica in state.online_replicas}
        if spec is None:
            return {}
        replicas: dict[Member, ListedReplica] = {}
        for member in spec.all_members:
            endpoint = self._group.endpoint_of(member)
            for host in (endpoint.host, endpoint.address):
                if listed := at.get(Address(host, endpoint.port)):
                    replicas[member] = listed
        return replicas

    def _lease_state(self, state: ServerState) -> LeaseState:
        client = self._lease_client
        with self.fence.lock:
            return LeaseState(
                now=self._now(),
                me=self.me,
                timing=self.timing,
                endpoint_of=self._group.endpoint_of,
                spec=self._group.spec,
                others=self.others,
                failover_disabled=self._group.lease_failover_disabled,
                has_source=self._group.desired.has_source,
                own=self._status(state),
                observed=client.observed,
                replacement=client.replacement,
                writable_until=self.fence.until,
                renewed_at=client.renewed_at,
                tried_at=client.tried_at,
                write_s=client.write_s,
                failsafe_requested_at=self._failsafe_at,
                switchover_since=client.switchover_since,
                api_reachable_since=client.api_reachable_since,
                rolled_back_until=client.rolled_back_until,
                in_sync_at=self._now() if self._in_sync_at is None else self._in_sync_at,
                upstream_io_at=self._upstream_io_at,
                min_replicas=state.min_replicas,
                placement=self._group.placement,
                acked_at=self._acked_at,
                activity=self._activity,
                queried_by_at=self._queried_by_at.copy(),
                lease_write_in_flight=client.busy,
                is_starting_switchover=client.is_starting_switchover,
                retired=self._retired,
                in_sync=self.in_sync,
                candidates=self._persisted.candidates,
                no_takeover_until=self._persisted.failsafe_until,
                switchover_on_stop=self._now() < self.switchover_deadline,
                shutting_down=self.shutting_down,
                retry_switchover_at=self._retry_switchover_at,
                excluded_targets=self._excluded_targets(state),
            )

    def _excluded_targets(self, state: ServerState) -> frozenset[Member]:
        if self._now() >= self.switchover_deadline:
            return frozenset()
        return frozenset(m for m, replica in self._replicas(state).items() if replica.at in self.switchover_excluded)

    def _status(self, state: ServerState) -> LeaseSection:
        until = self.fence.until
        now = self._now()
        observed = self._lease_client.observed
        holder = observed.lease.holder if observed is not None else None
        remaining_s = 0.0 if until is None else min(MAX_WRITABLE_S, max(0.0, until - now))
        has_current_data = bool(self._persisted.synced_run_id) and state.run_id == self._persisted.synced_run_id
        loaded = DataState() if has_current_data else self._reporter.loaded
        stream, baseline = self._offsets.baseline
        return LeaseSection(
            member=self.me.member,
            token=self.me.token,
            phase=str(state.phase),
            held=state.phase is ServerPhase.DOWN and self._reporter.held,
            has_current_data=has_current_data,
            info=shared_info(state.fields) if state.serving else None,
            writable_s=remaining_s,
            api_reachable=self._lease_client.api_reachable,
            disk_ok=state.serving and not self._local.disk_error(state),
            aof_written_at=(loaded.written_at or 0.0) if loaded.kind in AOF_KINDS else 0.0,
            aof_is_complete=loaded.kind is DataKind.COMPLETE_AOF,
            replication_id=stream,
            baseline_offset=baseline,
            retired=self.fence.sealed,
            holder=holder.identity(self._local.environment.instance) if holder is not None else "",
        )

    def _query_peers(self, lease_state: LeaseState, failsafe_s: float = 0.0) -> Mapping[Member, LeaseSection]:
        own = replace(self._status(self._monitor.state), failsafe_request_s=failsafe_s)
        timeout_s = _grant_timeout_s(lease_state) if failsafe_s else PEER_TIMEOUT_S
        statuses = self._peers.query(own, lease_state.others, timeout_s)
        for retired in (status.identity for status in statuses.values() if status.retired):
            with self.fence.lock:
                self._retired = retired
                self._persisted.cancel_failsafe(retired)
        return statuses

    def _with_loading_peers(self, peers: Mapping[Member, LeaseSection]) -> Mapping[Member, LeaseSection]:
        """Add the cached statuses of peers that were just loading and did not answer: they still have their data."""
        known = self._recent.with_cached(peers)
        return {m: status if m in peers else replace(status, writable_s=0.0) for m, status in known.items()}

    def _query_upstream(
        self, lease_state: LeaseState, peers: Mapping[Member, LeaseSection]
    ) -> Mapping[Member, LeaseSection]:
        """Query the upstream server directly with `INFO` if its agent did not answer.

        That agent may not use the Lease, as during a rolling update to or from another failover mode.
        """
        upstream = lease_state.upstream
        if upstream is None or upstream == self.me.member or upstream in peers:
            return {}
        try:
            with closing(self._peers.connect_to(upstream, PROBE_TIMEOUT_S)) as link:
                info = info_fields(link.execute(INFO)[0])
        except OSError, MalformedReplyError:
            return {}
        return {upstream: LeaseSection(upstream, "", phase=str(ServerPhase.SERVING), info=shared_info(info))}

    def handle_peer_status(self, request: LeaseSection) -> LeaseSection:
        """Answer a peer's request with the local status, and with a failsafe grant if one is requested and safe."""
        self._queried_by_at[request.member] = self._now()
        state = self._monitor.refresh(POLL_TIMEOUT_S)
        granted_s = self._grant_failsafe(request, state) if request.failsafe_request_s > 0 else 0.0
        return replace(self._status(state), failsafe_granted_s=granted_s)

    def _grant_failsafe(self, requester: LeaseSection, state: ServerState) -> float:
        """Grant failsafe mode by promising not to take over. Return the granted seconds; 0 is a refusal.

        A grant and a promotion exclude each other under the fence's lock. A member with an armed fence may be
        promoted at any moment, so it refuses; a member that has granted is not promoted (`_may_promote`). The grant
        is persisted before it is sent, so that it survives a restart of the agent.
        """
        with self.fence.lock:
            observed = self._lease_client.observed
            if self.fence.until is not None or (state.serving and not state.is_replica):
                return 0.0
            if observed is not None and observed.lease.holder != requester.identity:
                return 0.0
            granted_s = min(requester.failsafe_request_s, self.timing.failsafe_s)
            self._persisted.grant_failsafe(requester.identity, self._now() + granted_s)
            return granted_s

    def _may_promote(self) -> bool:
        return self._now() >= self._persisted.failsafe_until

    def _execute(self, action: Action, lease_state: LeaseState) -> None:
        match action:
            case Idle() | QueryPeers():
                return
            case HoldLease() | TransferLease() | ReportPartition():
                self._write_lease(lease_state, action)
                return
            case RequestFailsafe():
                self._request_failsafe(lease_state)
                return
            case AllowWritesUntil(until=until):
                self.fence.arm(until)
            case PromoteSelf():
                if self._server.promote(self._may_promote):
                    self._log.warning(SOURCE, "promoted self to primary")
            case DemoteSelf(to=to):
                self._server.demote(self._address_of(to))
            case ReplicateFrom(to=to):
                self._server.follow(self._address_of(to) or NO_PRIMARY)
            case SwitchToHolder(to=to):
                self._switch_over(to)
        self._monitor.refresh(POLL_TIMEOUT_S)
        self._lease_client.changed.set()

    def _write_lease(self, lease_state: LeaseState, action: HoldLease | TransferLease | ReportPartition) -> None:
        match action:
            case HoldLease():
                self._hold_lease(lease_state, action)
            case TransferLease():
                self._transfer(lease_state, action)
            case ReportPartition():
                self._report_partition(lease_state, action)

    def _report_partition(self, lease_state: LeaseState, action: ReportPartition) -> None:
        lease = lease_state.lease
        if lease is None:
            return
        if action.from_one_zone:
            body = with_zone_report(lease, ZoneReport(self.me, lease_state.own.offset))
        else:
            body = with_unreachable_report(lease, self.me)
        self._lease_client.submit(LeaseWrite(body))

    def _hold_lease(self, lease_state: LeaseState, action: HoldLease) -> None:
        """Write the Lease with this Pod as the holder, and arm the fence if the write succeeds."""
        lease = lease_state.lease
        spec = lease_state.spec
        after = action.previous_holder
        if lease_state.replacement is not None and lease_state.own.is_primary and lease_state.remaining_s > 0:
            # The Lease was deleted. Only a primary within its deadline may recreate it, because no other server can
            # be writable then. But the API server could apply the request late, when another primary exists. So this
            # Pod names itself as the previous holder too. If it was demoted meanwhile, it then waits for a full
            # duration before it promotes its server again.
            lease = lease_state.replacement
            after = self.me
        if lease is None:
            return
        alone = frozenset({self.me.member})
        candidates = frozenset(spec.members) if spec is not None else lease.candidates
        if lease_state.failover_disabled:
            # Other agents may not have read that automatic failover is disabled, so remove them as candidates.
            candidates = alone
        if self.fence.until == NO_DEADLINE and candidates != alone:
            # This write lets other members take over, so the fence needs a finite deadline before it is sent.
            self.fence.arm(self._now() + self.timing.hard_s)
        self._persisted.record_candidates(candidates | lease.candidates)

        def held(sent_at: float, written: PrimaryLease) -> None:
            self._lease_client.renewed_at = sent_at
            self._persisted.record_candidates(written.candidates)
            only = written.candidates == alone
            with self.fence.lock:
                if not self.shutting_down:  # a stopping server is demoted; the watchdog must not kill it
                    self.fence.arm(NO_DEADLINE if only else sent_at + self.timing.hard_s)

        # While the former holder may accept writes, keep its duration if that is the longer one.
        duration_s = max(self.timing.duration_s, lease.duration_s if after is not None else 0)
        serves = lease_state.own.is_primary
        body = with_holder(
            lease, self.me, candidates=candidates, previous_holder=after, duration_s=duration_s, is_primary=serves
        )
        self._lease_client.submit(LeaseWrite(body, held, is_renewal=lease.holder == self.me))

    def _transfer(self, lease_state: LeaseState, action: TransferLease) -> None:
        """Transfer the Lease. Except in a switchover, first confirm that the local server is demoted or down."""
        lease = lease_state.lease
        spec = lease_state.spec
        if lease is None or spec is None:
            return
        if not action.stay_primary:
            ended = lease_state.own.phase == ServerPhase.DOWN and lease_state.own.held
            if ended:
                self.fence.disarm()
            elif not self._server.demote(None):
                return
        if action.only_if_idle and not self._has_stayed_idle(lease_state.activity):
            self._log.warning(SOURCE, "keeping the Lease: a client may have used the server just before its demotion")
            return
        body = with_holder(
            lease,
            action.to,
            candidates=spec.members,
            previous_holder=self.me if action.stay_primary else None,
            duration_s=self.timing.duration_s,
        )

        def transferred(sent_at: float, _written: PrimaryLease) -> None:
            # As after a renewal, every member waits for a full duration from when it reads this write.
            if action.stay_primary:
                self.fence.extend(sent_at + self.timing.hard_s)

        self._lease_client.submit(LeaseWrite(body, transferred, starts_switchover=action.stay_primary))

    def _has_stayed_idle(self, activity: ClientActivity) -> bool:
        """Return whether the demoted local server is known to have served no client since the poll in `activity`."""
        try:
            with closing(self._local.connect()) as link:
                server = ServerInfo(info_fields(link.execute(INFO_WITH_COMMANDS)[0]))
        except OSError, MalformedReplyError:
            return False
        return activity.is_unchanged_in(server)

    def _request_failsafe(self, lease_state: LeaseState) -> None:
        """Extend the deadline without the API server if every other candidate promises not to take over.

        The new deadline counts from before the request and ends `KILL_MARGIN_S` before the shortest grant does.
        """
        requested_at = self._now()
        self._failsafe_at = requested_at
        others = lease_state.other_candidates
        statuses = self._query_peers(lease_state, self.timing.failsafe_s) if others else {}
        granted = [statuses[member].failsafe_granted_s if member in statuses else 0.0 for member in others]
        shortest_s = min(granted, default=self.timing.failsafe_s)
        if shortest_s > KILL_MARGIN_S:
            self.fence.extend(requested_at + shortest_s - KILL_MARGIN_S)
            return
        silent = ", ".join(
            str(peer) for peer in sorted(others) if peer not in statuses or statuses[peer].failsafe_granted_s <= 0
        )
        self._log.warning(SOURCE, f"cannot renew the Lease, and failsafe mode lacks the consent of {silent}")

    def _switch_over(self, to: Member) -> None:
        state = self._monitor.refresh(POLL_TIMEOUT_S)
        responsive = {m for m, at in self._acked_at.items() if self._now() - at < MAX_FOLLOWER_LAG_S} | {to}
        replicas = {member: at for member, at in self._in_sync_replicas(state).items() if member in responsive}
        until = self.fence.until
        within_s = 0.0 if until is None else until - DEMOTE_MARGIN_S - self._now() - 0.5
        can_start = to in replicas and within_s > 0
        connect = self._peers.connect_to
        if not (can_start and drive_switchover(self._local, connect, self, to, replicas, within_s, self._clock)):
            retry_s = URGENT_RETRY_S if self._local.disk_error(state) else SWITCHOVER_RETRY_S
            self._retry_switchover_at = self._now() + retry_s

    def route_to(self, primary: Member, timeout_s: float, /) -> None:
        """Move `-rw` to the new primary, and then query its agent, so that the agent notices the promotion at once."""
        self._group.routing.route_to(primary, timeout_s)
        self._peers.query(self._status(self._monitor.state), frozenset({primary}))

    def _address_of(self, member: Member | None) -> Address | None:
        if member is None:
            return None
        endpoint = self._group.endpoint_of(member)
        return Address(endpoint.host, endpoint.port)

    def _log_action(self, action: Action) -> None:
        """Log an action or the reason for waiting, unless it repeats the previous message."""
        if text := describe(action):
            # Writes that a demoted primary has not replicated yet are discarded by its next sync.
            self._changes.write(text, warning=isinstance(action, DemoteSelf) and self._monitor.state.is_primary)
        elif text is not None:
            self._changes.last = ""
