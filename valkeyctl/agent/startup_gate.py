"""The startup gate: holds the server's start until starting is safe.

The server container requests each start over an `IpcChannel`. `StartupGate` holds the request, asks the topology's
`StartPolicy` for a decision until it permits the start, and reports the reason in the log and the startup probe. The
policies collect the inputs of the startup rules, which are in `agent.failover`, and render the configuration.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Protocol

from valkeyctl.agent.config import acl, render
from valkeyctl.agent.config.files import replace_file
from valkeyctl.agent.datadir import NODE_TABLE, NodeTableError, node_table_as_replica, read_text
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.base import DelayStart, FailoverMode, StartAs
from valkeyctl.agent.failover.cluster_startup import Hold, Start, Timeouts, decide, is_replica_of
from valkeyctl.agent.failover.cluster_takeover import UpstreamVerifier
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.monitor import ServerPhase, ServerPoller, ServerState
from valkeyctl.agent.peers import Peers, RecentStatusCache
from valkeyctl.agent.recovery.failed_starts import FailedStarts
from valkeyctl.agent.runtime import DesiredStateCache, read_mounted_state
from valkeyctl.agent.self_report import StatusReporter
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind
from valkeyctl.dataplane.replication.model import SOURCE_REPLICA
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.records.desired_state import DesiredState

# ----------------------------------------------------------------------------------------------------------------------
# The failsafe: a guarantee to a cluster's replicas that the local server will not start for `GUARANTEE_S`.
#
# A replica may take over on the strength of that guarantee even if this agent crashes. So the guarantee is written to
# the shared volume before it is sent, and a restarted agent honors it.

GUARANTEE_S = 1.0
"""Seconds for which a guarantee blocks a start. It must exceed the time that a replica has to act on it."""


class Failsafe:
    """Mutual exclusion between a start of the local server and a takeover by a replica. Thread-safe.

    No start is permitted while a peer may still act on a status with `held` set.
    """

    def __init__(self, file: Path, *, permitted: bool, now: Callable[[], float] = time.monotonic) -> None:
        """Restore the time of the last guarantee.

        Args:
            file: Where that time is stored, on a volume that outlives the agent's process.
            permitted: Whether a previous agent process had permitted a start.
            now: A clock in seconds that all processes of the machine share. It resets on reboot.
        """
        self._file, self._now = file, now
        self._lock = threading.Lock()
        self._permitted, self._starting = permitted, False
        self._granted_at = self._read_granted_at()

    @property
    def held(self) -> bool:
        """Return whether no start is permitted or about to be permitted."""
        return not self._permitted and not self._starting

    def guarantee(self) -> bool:
        """Guarantee that no server starts for `GUARANTEE_S`. Return False if a start is already permitted or intended.

        Raises OSError if the guarantee cannot be stored, in which case none is given.
        """
        with self._lock:
            if not self.held:
                return False
            now = self._now()
            replace_file(self._file, f"{now!r}\n".encode())
            self._granted_at = now
            return True

    def intend(self, *, start: bool) -> bool:
        """Record whether the gate intends to start the server, and return whether it may do so now.

        While a start is intended, no new guarantee is given. The result is False until earlier ones have expired.
        """
        with self._lock:
            self._starting = start
            return start and self._now() - self._granted_at > GUARANTEE_S

    def permit(self) -> None:
        """Record that a start is permitted. Call it only after `intend` returned True."""
        with self._lock:
            self._permitted, self._starting = True, False

    def revoke(self) -> None:
        """Revoke the permission, because the server exited or a new start was requested. Idempotent."""
        with self._lock:
            self._permitted = False

    def _read_granted_at(self) -> float:
        now = self._now()
        try:
            granted_at = float(self._file.read_text())
        except FileNotFoundError:
            return float("-inf")
        except (OSError, ValueError):
            return now
        # A future time was written before a reboot. Its age is unknown, so treat it as new.
        return granted_at if granted_at <= now else now


# ----------------------------------------------------------------------------------------------------------------------
# The gate.

IDLE_WAIT_S = 1.0
RETRY_S = 0.1
"""Seconds between decisions while a start is held."""
EXIT_CHECK_S = 0.02
"""Seconds between checks of whether the monitor has noticed the server's exit."""
PEER_TIMEOUT_S = 0.5
GUARANTEE_FILE = "failsafe-granted"
"""The file that preserves the time of the last failsafe guarantee across agent restarts."""


@dataclass(frozen=True)
class StartDecision:
    """A policy's answer to a start request.

    Attributes:
        message: The decision and its reason, for the log and the startup probe.
        prepare: Writes the files that the server starts with, or is None to hold the start. Raises
            `render.RenderError` or OSError.
        warning: Whether starting may lose newer data.
        max_age_s: Seconds, from when the policy was called, after which the decision must be made again.
    """

    message: str
    prepare: Callable[[], None] | None = None
    warning: bool = False
    max_age_s: float = math.inf


class StartPolicy(Protocol):
    """The topology-specific part of the gate. All methods but `on_serving` run in the gate's thread."""

    def decide(self, waited_s: float) -> StartDecision:
        """Decide whether the server may start, `waited_s` seconds after the request."""
        ...

    def on_request(self) -> None:
        """Handle a new start request, before the first decision."""

    def on_serving(self) -> None:
        """Handle a poll in which the server is serving."""

    def on_exit(self) -> None:
        """Handle the server's exit."""


class StartupGate:
    """The handler of start requests. Call `on_poll` with every poll, and `run` in its own thread."""

    def __init__(self, environment: Environment, monitor: ServerPoller, policy: StartPolicy, log: Log) -> None:
        """Create the IPC channel for the server container. Raises OSError."""
        self._monitor = monitor
        self._policy = policy
        self._log = log
        self._channel = IpcChannel(environment.run / render.START_DIR)
        # After an agent restart, a previously permitted server may be running or about to start.
        self.failsafe = Failsafe(environment.run / GUARANTEE_FILE, permitted=bool(self._channel.answered_token()))
        self._server_seen = False
        self._exit_poll: int | None = None
        self._message = ""
        self.held_since: float | None = None
        """The monotonic time since which a start has been held, or None if no start is pending."""

    @property
    def held(self) -> bool:
        """Return whether no server is running and none can start until the gate permits it."""
        return self.failsafe.held

    @property
    def hold_reason(self) -> str:
        """Return why the pending start is not permitted yet, or "" if no start is pending."""
        return self._message if self.held_since is not None else ""

    def on_poll(self, state: ServerState) -> None:
        """Process a poll, and revoke the permission to start once the server has exited."""
        if state.serving:
            self._policy.on_serving()
        if state.phase is not ServerPhase.DOWN:
            self._server_seen = True
        elif self._server_seen:
            self._server_seen = False
            self.failsafe.revoke()
            self._channel.revoke()
            self._exit_poll = state.number
            self._channel.wake_agent()

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Handle start requests until `stopping` is set."""
        while not stopping.is_set():
            beat()
            self._report_exit()
            token = self._channel.pending_token()
            if token:
                self._handle_request(token, stopping, beat)
                continue
            if not self.held and self._monitor.state.phase is ServerPhase.DOWN:
                self._channel.wake_script()  # The previous agent may have exited before it woke the script.
            self._channel.wait(IDLE_WAIT_S)

    def _report_exit(self) -> None:
        exit_poll, self._exit_poll = self._exit_poll, None
        if exit_poll is not None:
            self._monitor.wait(exit_poll - 1, 1.0)  # Listeners run before the state is published, so wait for that.
            self._policy.on_exit()

    def _handle_request(self, token: str, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Evaluate one start request until it is answered or replaced by another."""
        self.failsafe.revoke()
        self._policy.on_request()
        self._message = ""
        requested_at = self.held_since = time.monotonic()
        while not stopping.is_set() and self._channel.pending_token() == token:
            beat()
            if self._monitor.state.phase is not ServerPhase.DOWN:
                # The requesting script is the container's only process, so the previous server has exited. Wait for the
                # monitor to notice, rather than decide on that server's stale state.
                self._monitor.request_poll()
                self._channel.wait(EXIT_CHECK_S)
                continue
            self._report_exit()
            began_at = time.monotonic()
            decision = self._policy.decide(began_at - requested_at)
            self._log_if_changed(decision)
            # Once a start is intended, peers no longer see `held`. Decide again if a peer may still act on an earlier
            # guarantee, or if this decision took so long that its inputs may be stale.
            may_start = self.failsafe.intend(start=decision.prepare is not None)
            if decision.prepare is not None and may_start and time.monotonic() - began_at <= decision.max_age_s:
                self._permit(token, decision.prepare)
            else:
                self._channel.wait(RETRY_S)
        self.failsafe.intend(start=False)
        self.held_since = None

    def _permit(self, token: str, prepare: Callable[[], None]) -> None:
        try:
            prepare()
        except (render.RenderError, OSError) as error:
            # The container exits with this message, which then appears in the Pod's status.
            self._log.error("gate", f"cannot start the server: {error}")
            self._channel.answer(token, str(error))
        else:
            self.failsafe.permit()
            self._channel.answer(token)
            self._monitor.request_poll()

    def _log_if_changed(self, decision: StartDecision) -> None:
        if decision.message != self._message:
            self._message = decision.message
            (self._log.warning if decision.warning else self._log.info)("gate", decision.message)


def _set_external_address(environment: Environment, desired: DesiredState | None) -> None:
    """Make the server start with its external address. If `desired` lacks it yet, the next reconcile sets it."""
    render.set_external_address(environment, desired.external_members.get(environment.member) if desired else None)


# ----------------------------------------------------------------------------------------------------------------------
# The start policy of a replication group.

PEER_DISCOVERY_S = 8.0
"""Seconds for which a start with files that have failed to load waits for the addresses and statuses of the peers."""


class ReplicationStartPolicy(StartPolicy):
    """The `StartPolicy` that starts the server in the role that the failover mode selects."""

    def __init__(
        self,
        environment: Environment,
        mode: FailoverMode,
        status: StatusReporter,
        peers: Peers,
        desired: DesiredStateCache,
        *,
        log: Log,
    ) -> None:
        """Create the policy. `desired` provides the members to query, and their addresses."""
        self._environment = environment
        self._mode = mode
        self._status = status
        self._peers = peers
        self._desired = desired
        self._failed_starts = FailedStarts(environment, log)
        self._recent = RecentStatusCache[MemberStatus]()

    def decide(self, waited_s: float) -> StartDecision:
        """Query the peers and apply the failover mode's startup rules.

        The decision has no maximum age, because a query to an unreachable Sentinel alone takes a second.
        """
        statuses = self._peers.query(self._desired.others, PEER_TIMEOUT_S)
        with_cached = self._recent.with_cached(statuses)
        verdict = self._evaluate(statuses, waited_s)
        if isinstance(verdict, StartAs) and verdict.writable and len(with_cached) > len(statuses):
            verdict = self._evaluate(with_cached, waited_s)
        if isinstance(verdict, DelayStart):
            return StartDecision(str(verdict))
        if self._failed_starts.may_set_aside:
            upstream = None if verdict.replica_of is None else statuses.get(verdict.replica_of)
            # While the instance replicates a source, the upstream is itself a replica.
            if upstream is not None and (upstream.is_primary or upstream.linked):
                return StartDecision(str(verdict), partial(self._prepare, verdict, self._failed_starts.description))
            if len(statuses) < len(self._desired.others) and waited_s < PEER_DISCOVERY_S:
                reason = f"{self._failed_starts.description}, and some peers have not responded yet"
                return StartDecision(str(DelayStart(reason, PEER_DISCOVERY_S)))
        if reason := self._failed_starts.hold_reason(waited_s):
            return StartDecision(reason, warning=True)
        return StartDecision(str(verdict), partial(self._prepare, verdict), verdict.warning)

    def on_request(self) -> None:
        """Count the previous start if it failed."""
        self._failed_starts.record_request()

    def on_serving(self) -> None:
        """Reset the count of failed starts."""
        self._failed_starts.reset()

    def status_for(self, me: MemberStatus, peer: MemberStatus) -> MemberStatus:
        """Return the local status `me` as it compares with that of `peer`.

        Unloadable data ranks below any other copy. It still ranks above none, because it may be repaired.
        """
        return me if peer.data.kind is DataKind.NONE else self._failed_starts.without_unloadable_data(me)

    def _evaluate(self, statuses: Mapping[Member, MemberStatus], waited_s: float) -> StartAs | DelayStart:
        try:
            me = self._status.current()
        except (OSError, NodeTableError) as error:
            # A replica without a primary accepts no writes, so there is no need to wait for the disk.
            return StartAs(f"cannot read the data directory ({error}); see the server's log", warning=True)
        for peer in statuses.values():
            me = self.status_for(me, peer)
        verdict = self._mode.start_as(me, statuses, waited_s)
        if self._desired.has_source and isinstance(verdict, StartAs) and verdict.replica_of is None:
            upstream = None if me.member == SOURCE_REPLICA else SOURCE_REPLICA
            return StartAs("the instance replicates a source", upstream)
        return verdict

    def _prepare(self, verdict: StartAs, set_aside: str = "") -> None:
        env = self._environment
        primary = None if verdict.replica_of is None else self._desired.address_of(verdict.replica_of)
        _set_external_address(env, self._desired.current)
        render.set_start_role(env, primary, writable=verdict.writable)
        sentinels = acl.desired_sentinel_hashes(env)
        render.write(env)
        acl.record_sentinel_hashes(env, sentinels)
        self._failed_starts.record_permit(set_aside=set_aside)


# ----------------------------------------------------------------------------------------------------------------------
# Detection of a former member's volume. These functions are pure.
#
# A member that is unreachable while its shard is removed keeps an outdated `nodes.conf`. If its PVC is retained and the
# shard is added again, the server would return as a stale node with stale data. So the files are set aside, and the
# member starts as a new node (ADR 0012).


class MembershipState(Enum):
    """Whether a stopped member still belongs to the cluster, according to its peers."""

    MEMBER = "a peer knows the node, or all nodes are restarting together"
    FORMER = "other shards serve all slots, and no peer knows the node"
    UNKNOWN = "too few peers responded"


def knows_other_shards(me: MemberStatus) -> bool:
    """Return whether the node table lists another shard, which could have continued without this member's shard."""
    return bool(me.node_id) and any(
        node.member is not None and node.member.shard != me.member.shard for node in me.owners
    )


def classify_membership(me: MemberStatus, statuses: Mapping[Member, MemberStatus]) -> MembershipState:
    """Classify the stopped member `me` by the peer statuses in `statuses`.

    Only running servers can show that the node was forgotten, since a node table on disk may be as stale as its own.
    One peer that knows the node proves membership, whereas a server that could not be polled proves nothing. If the
    member's shard serves any slot, the member has a primary to replicate and need not start as a new node.
    """
    if not knows_other_shards(me):
        return MembershipState.MEMBER
    running = [status for status in statuses.values() if status.server is ProcessState.UP]
    if any(status.knows_requester for status in running):
        return MembershipState.MEMBER
    serving = [status for status in running if status.role is Role.PRIMARY and status.slots]
    if any(status.member.shard == me.member.shard for status in serving):
        return MembershipState.MEMBER
    forgotten = all(status.knows_requester is False for status in running)
    if forgotten and union(status.slots for status in serving) == SlotSet.all():
        return MembershipState.FORMER
    if not running and any(status.member.shard != me.member.shard for status in statuses.values()):
        return MembershipState.MEMBER
    return MembershipState.UNKNOWN


# ----------------------------------------------------------------------------------------------------------------------
# The start policy of a cluster.
#
# The server container moves any files aside, because only it can write to the data volume.

STATUS_MAX_AGE_S = 1.0
"""Seconds for which a peer's status, and a decision based on it, stays valid."""


class ClusterStartPolicy(StartPolicy):
    """The `StartPolicy` that checks the node's membership and applies the cluster's startup rules."""

    def __init__(
        self,
        environment: Environment,
        status: StatusReporter,
        peers: Peers,
        rules: Callable[[], Timeouts],
        upstream: UpstreamVerifier,
        *,
        log: Log,
    ) -> None:
        """Create the policy. `rules` is called for each decision."""
        self._environment = environment
        self._status = status
        self._peers = peers
        self._rules = rules
        self._upstream = upstream
        self._log = log
        self._failed_starts = FailedStarts(environment, log)
        self._recent = RecentStatusCache[MemberStatus]()
        self._received: dict[Member, tuple[float, MemberStatus]] = {}
        """The peers' statuses since the last start request, each with the monotonic time of the query."""

    def decide(self, waited_s: float) -> StartDecision:
        """Query the peers and apply the startup rules."""
        verdict = self._evaluate(waited_s)
        if isinstance(verdict, Hold):
            return StartDecision(str(verdict))
        keeps_files = not verdict.as_new_node and not verdict.without_data
        if keeps_files and (reason := self._failed_starts.hold_reason(waited_s)):
            return StartDecision(reason, warning=True)
        return StartDecision(str(verdict), partial(self._prepare, verdict), verdict.warning, STATUS_MAX_AGE_S)

    def on_request(self) -> None:
        """Count the previous start if it failed, and discard the peers' statuses."""
        self._failed_starts.record_request()
        self._received = {}

    def on_serving(self) -> None:
        """Reset the count of failed starts."""
        self._failed_starts.reset()

    def on_exit(self) -> None:
        """Notify the replicas as soon as the local primary has exited, so that one of them can take over."""
        me = self._status.current_or_placeholder()
        if me.role is Role.PRIMARY and me.may_hold_keys:
            self._peers.query([node.member for node in me.shard_replicas if node.member], PEER_TIMEOUT_S)

    def status_for(self, me: MemberStatus, peer: MemberStatus, failsafe: Failsafe) -> MemberStatus:
        """Return the local status `me` as it may be sent to `peer`.

        A replica may take over when it sees `held`, so the guarantee is recorded first. If the guarantee cannot be
        given, the status reports a loading server instead.
        """
        # A peer without a node ID may be a replica whose agent cannot build its status yet.
        may_act = peer.running and (is_replica_of(peer, me.node_id) or not peer.node_id)
        if not me.held or not may_act:
            return self._ranked_as(Role.REPLICA, me)
        try:
            if failsafe.guarantee():
                return self._ranked_as(Role.PRIMARY, me)
        except OSError as error:
            self._log.error("gate", f"not allowing a takeover: cannot record the failsafe guarantee: {error}")
        return replace(me, held=False, server=ProcessState.LOADING)

    def _ranked_as(self, role: Role, me: MemberStatus) -> MemberStatus:
        """Omit unloadable data if `me` has this role, so that no other member of the shard waits for it."""
        return self._failed_starts.without_unloadable_data(me) if me.role is role else me

    def _evaluate(self, waited_s: float) -> Start | Hold:
        rules = self._rules()
        try:
            me = self._ranked_as(Role.PRIMARY, self._status.current())
        except (OSError, NodeTableError) as error:
            # An unreadable disk is not an empty one, and the next read may succeed.
            reason = f"cannot read the data directory ({error})"
            return Hold(reason, rules.disk_s) if waited_s < rules.disk_s else Start(f"{reason}; see the server's log")
        statuses = self._query_peers(me, waited_s)
        with_cached = self._recent.with_cached(statuses)
        membership = classify_membership(me, statuses)
        if membership is MembershipState.FORMER:
            return Start("the data on disk belongs to a former member and is set aside", warning=True, as_new_node=True)
        verdict = decide(me, statuses, waited_s, timeouts=rules)
        if isinstance(verdict, Start) and not verdict.release_slots and len(with_cached) > len(statuses):
            cached_verdict = decide(me, with_cached, waited_s, timeouts=rules)
            verdict = cached_verdict if isinstance(cached_verdict, Hold) else verdict
        if membership is MembershipState.UNKNOWN and isinstance(verdict, Start) and waited_s < rules.membership_s:
            return Hold("no peer has confirmed yet that this node is still in the cluster", rules.membership_s)
        if isinstance(verdict, Hold) or not self._failed_starts.may_set_aside:
            return verdict
        return replace(verdict, without_data=verdict.release_slots or _has_serving_primary(me, statuses))

    def _query_peers(self, me: MemberStatus, waited_s: float) -> Mapping[Member, MemberStatus]:
        """Query the relevant peers, and return the statuses received for this request that are still valid.

        Besides the shard's replicas, this queries the primaries of other shards, which know whether this node is still
        a member and whether its slots have newer owners. Those owners are queried too, even if the local `nodes.conf`
        does not list them.

        A replica only needs one peer to confirm its membership, so its first query is limited to its own shard.
        Otherwise each Pod of a rollout would query every shard.
        """
        has_no_claim = me.role is Role.REPLICA or not me.may_hold_keys
        if has_no_claim and not knows_other_shards(me) and not self._failed_starts.may_set_aside:
            return {}
        requested_at, received = time.monotonic(), self._received
        replicas = {node.member for node in me.shard_replicas}
        claimants = {node.member for _, status in received.values() for node in status.claims if node.slots & me.slots}
        others = {node.member for node in me.owners} | claimants - {me.member}
        if me.role is Role.REPLICA and waited_s < RETRY_S:
            others = {member for member in others if member and member.shard == me.member.shard}
        fresh = {member for member, (at, _) in received.items() if requested_at - at <= STATUS_MAX_AGE_S / 2}
        to_query = [member for member in replicas | (others - fresh) if member]
        for member, status in self._peers.query(to_query, PEER_TIMEOUT_S).items():
            received[member] = (requested_at, status)
        now = time.monotonic()
        return {member: status for member, (at, status) in received.items() if now - at <= STATUS_MAX_AGE_S}

    def _prepare(self, verdict: Start) -> None:
        # `start.sh` installs this file at every start, so one from an earlier start must not remain.
        (self._environment.run / NODE_TABLE).unlink(missing_ok=True)
        self._upstream.check_before_start("" if verdict.as_new_node else self._node_table(verdict))
        _set_external_address(self._environment, read_mounted_state(self._environment))
        render.write(self._environment)
        unloadable = self._failed_starts.description if verdict.without_data else ""
        self._failed_starts.record_permit(
            set_aside="they belong to a former member" if verdict.as_new_node else unloadable
        )

    def _node_table(self, verdict: Start) -> str:
        """Return the node table that the server will start with.

        If the node cedes its slots or its data is set aside, the table is also written for the container to install.
        """
        data = self._environment.data
        table = (
            node_table_as_replica(data, verdict.new_primary_id)
            if verdict.release_slots
            else read_text(data / NODE_TABLE)
        )
        if verdict.release_slots or verdict.without_data:
            replace_file(self._environment.run / NODE_TABLE, table.encode())
        return table


def _has_serving_primary(me: MemberStatus, statuses: Mapping[Member, MemberStatus]) -> bool:
    """Return whether this member is a replica whose primary is serving."""
    return me.role is Role.REPLICA and any(
        peer.node_id == me.primary_id and peer.server is ProcessState.UP and peer.may_hold_keys
        for peer in statuses.values()
    )
