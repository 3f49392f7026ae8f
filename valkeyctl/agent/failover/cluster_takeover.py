"""Forced failover when a primary's server is down, and protection against replication from the wrong primary.

`decide_takeover` decides whether a replica takes over (pure), and `TakeoverLoop` runs it on a thread.
`UpstreamVerifier` blocks replication while another node may have the primary's address.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.failover.cluster_startup import (
    DEFAULT_TIMEOUTS,
    PeerStatuses,
    Timeouts,
    is_replica_of,
    newer_owners,
)
from valkeyctl.agent.log import Log
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.peers.recent import RecentStatusCache, is_server_loading
from valkeyctl.agent.server.client import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.agent.server.datadir import node_table
from valkeyctl.agent.server.monitor import ServerPoller
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.shutdown.cluster import failover_disabled
from valkeyctl.agent.status.member import MemberStatus, ProcessState, SlotOwner
from valkeyctl.agent.status.reporter import StatusReporter
from valkeyctl.dataplane.cluster.slots.layout import union
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import NO_DATA_RANK, CandidateRanking, DataKind
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# Forced failover from a primary whose agent keeps its server down.
#
# Native failover waits for the node timeout, and needs a majority of the primaries and a replica with recent data. Here
# the primary's agent guarantees that its server is down and will stay down (`MemberStatus.held`), so there is no need
# to wait. The replica first runs `CLUSTER FAILOVER FORCE`, in which a majority of the primaries agrees on the epoch,
# and falls back to `CLUSTER FAILOVER TAKEOVER` without a majority. The guarantee rules out a second primary, which is
# what makes a takeover safe. No replica acts without it, unless the primary's Pod reports that it is now a different
# node.
#
# Every replica applies the same rules to the same statuses, so all choose the same candidate without coordination.


class FailoverOption(StrEnum):
    """The option of `CLUSTER FAILOVER`."""

    FORCE = "FORCE"
    TAKEOVER = "TAKEOVER"


@dataclass(frozen=True)
class PromoteNow:
    """A decision to promote the replica now. `warning` is set if newer data may be lost."""

    option: FailoverOption
    why: str
    warning: bool = False

    def __str__(self) -> str:
        """Return a log message."""
        return f"promoting self (CLUSTER FAILOVER {self.option}): {self.why}"


@dataclass(frozen=True)
class Stay:
    """A decision to remain a replica for now."""

    why: str

    def __str__(self) -> str:
        """Return a log message."""
        return f"not failing over: {self.why}"


def decide_takeover(
    me: MemberStatus,
    peers: PeerStatuses,
    down_s: float,
    *,
    forced_s: float | None = None,
    timeouts: Timeouts = DEFAULT_TIMEOUTS,
) -> PromoteNow | Stay:
    """Decide whether to promote the replica `me` now, and how. Pure; acting twice on one result is harmless.

    Args:
        me: The local status. It must be from after the primary was first reported down.
        peers: The peers' statuses. The primary's must also be from after that, and at most a second old, because the
            safety of a takeover depends on it.
        down_s: Seconds since the primary was first reported down.
        forced_s: Seconds since `CLUSTER FAILOVER FORCE` was last sent during this outage; None if it was not.
        timeouts: The timeouts.
    """
    primary_entry = next((owner for owner in me.owners if owner.node_id == me.primary_id), None)
    refusal = _why_ineligible(me, primary_entry)
    if refusal or primary_entry is None:
        return Stay(refusal)
    takeover = _Takeover(me, primary_entry, peers, timeouts)
    refusal = takeover.why_primary_stays() or takeover.why_defer(down_s)
    return Stay(refusal) if refusal else takeover.promotion(forced_s)


def _why_ineligible(me: MemberStatus, primary_entry: SlotOwner | None) -> str:
    """Return why this replica cannot take over regardless of its peers, or "" if it can."""
    if me.server is not ProcessState.UP or me.role is not Role.REPLICA:
        return "the local server is not a running replica"
    if primary_entry is None or not (primary_entry.slots or me.importing):
        return "the primary owns no slots"
    if me.data.kind is DataKind.NONE:
        return "this replica never completed a full sync"
    if me.data.kind is DataKind.UNKNOWN:
        return "the state of the local data is unknown"
    return ""


def _has_comparable_data(status: MemberStatus) -> bool:
    """Return whether a replica's data can be compared. Data in the memory of an unresponsive server cannot."""
    return status.data.kind is not DataKind.UNKNOWN and (
        status.server is ProcessState.UP or status.data.kind is not DataKind.IN_MEMORY
    )


class _Takeover:
    """The inputs of one takeover decision: a replica, its primary's node table entry, and the peers' statuses."""

    def __init__(self, me: MemberStatus, primary_entry: SlotOwner, peers: PeerStatuses, timeouts: Timeouts) -> None:
        self.me, self.primary_entry, self.peers, self.timeouts = me, primary_entry, peers, timeouts
        others = [
            status
            for status in peers.values()
            if is_replica_of(status, primary_entry.node_id) and status.member != me.member
        ]
        other_replicas = [status for status in others if _has_comparable_data(status)]
        self.unresponsive = {status.member for status in others} - {status.member for status in other_replicas}
        self.ranking = CandidateRanking([me, *other_replicas])
        self.other_replicas = sorted(other_replicas, key=self.ranking.position)
        by_id = next((status for status in peers.values() if status.node_id == primary_entry.node_id), None)
        # If the primary's Pod now has another node ID, that Pod's status proves that the old node is gone.
        self.primary = by_id or (peers.get(primary_entry.member) if primary_entry.member is not None else None)

    def why_primary_stays(self) -> str:
        """Return why the primary must not be replaced, or "" if it should be."""
        entry, primary = self.primary_entry, self.primary
        new_owners = newer_owners(entry.node_id, entry.slots, entry.config_epoch, self.peers)
        if entry.slots and entry.slots.issubset(union(owner.slots for owner in new_owners)):
            return "the primary's slots already have a new owner"
        if primary is None:
            return "no status from the primary's agent"
        if primary.node_id != entry.node_id:
            # The Pod lost its volume. The old node cannot return, and the new node has none of its data.
            return ""
        return self._why_primary_can_restart(primary)

    def _why_primary_can_restart(self, primary: MemberStatus) -> str:
        if primary.role is not Role.PRIMARY or not primary.may_hold_keys:
            return "the primary no longer owns slots"
        if primary.running:
            return f"the primary's server is {primary.server}"
        if not primary.held:
            return "the primary's server may start at any moment"
        if not self.ranking.is_ahead(self.me, primary):
            return f"the primary can restart from its disk ({primary.data.kind}), whose data is at least as new"
        return ""

    def why_defer(self, down_s: float) -> str:
        """Return which other replica to wait for, or "" if this replica should proceed."""
        for other in self._better_candidates():
            if down_s < self.timeouts.wait_s(other):
                return f"{other.member} is a better candidate, and its server is {other.server}"
        silent = ", ".join(map(str, self._silent()))
        in_sync = self.me.data.kind is DataKind.IN_MEMORY and self.me.synced
        if silent and down_s < (self.timeouts.silent_s if in_sync else self.timeouts.absent_s):
            return f"no status yet from {silent}"
        return ""

    def promotion(self, forced_s: float | None) -> PromoteNow | Stay:
        """Choose the failover option: `FORCE` first, and `TAKEOVER` if the election cannot be won or has failed."""
        why = f"no peer reports newer data than this replica ({self.me.data.kind} at offset {self.me.data.offset})"
        missed = [*map(str, self._silent()), *(str(other.member) for other in self._better_candidates())]
        if missed:
            why += f"; timed out waiting for {', '.join(missed)}"
        stale_reason = self._why_slots_stale()
        if not stale_reason and not self._enough_voters():
            return PromoteNow(FailoverOption.TAKEOVER, f"{why}; most primaries are down", bool(missed))
        if forced_s is None:
            return PromoteNow(FailoverOption.FORCE, why, bool(missed))
        if forced_s < self.timeouts.force_s:
            return Stay("waiting for the election result")
        if not stale_reason:
            return PromoteNow(FailoverOption.TAKEOVER, f"{why}; not elected within {forced_s:.1f}s", bool(missed))
        if forced_s < self.timeouts.retry_s:
            return Stay(f"the election failed, and TAKEOVER is unsafe: {stale_reason}")
        return PromoteNow(FailoverOption.FORCE, f"{why}; the last election failed", bool(missed))

    def _better_candidates(self) -> list[MemberStatus]:
        """Return the other replicas that are better candidates, best first."""
        own = self.ranking.position(self.me)
        return [
            other
            for other in self.other_replicas
            if self.ranking.position(other) < own and self._has_useful_data(other)
        ]

    def _has_useful_data(self, other: MemberStatus) -> bool:
        """Return whether another replica has data that justifies a takeover."""
        primary = self.primary
        if primary is None or primary.node_id != self.primary_entry.node_id:
            return self.ranking.replica(other) > NO_DATA_RANK
        return self.ranking.is_ahead(other, primary)

    def _silent(self) -> list[Member]:
        """Return the primary's other replicas whose agents or servers do not answer."""
        reporters = [self.me, *([self.primary] if self.primary else [])]
        followers = {
            node.member
            for status in reporters
            for node in status.shard_replicas
            if node.primary_id == self.primary_entry.node_id
        }
        answered = {self.me.member, *self.peers}
        return sorted(
            {member for member in followers if member is not None and member not in answered} | self.unresponsive
        )

    def _why_slots_stale(self) -> str:
        """Return why this replica's slot map may be stale, or "". With a stale map, `TAKEOVER` could claim too much."""
        entry, primary = self.primary_entry, self.primary
        if any(newer_owners(entry.node_id, entry.slots, entry.config_epoch, self.peers)):
            return "another node now owns some of the primary's slots"
        if primary is None or primary.node_id != entry.node_id:
            return ""
        if primary.slots != entry.slots or primary.config_epoch > max(entry.config_epoch, self.me.current_epoch):
            return "the primary's slot map differs from this replica's"
        return ""

    def _enough_voters(self) -> bool:
        """Return whether a majority of the primaries may be able to vote, counting all that are not reported down."""
        by_id = {status.node_id: status for status in self.peers.values()}
        voters = [owner for owner in self.me.owners if owner.slots]
        down = 0
        for voter in voters:
            status = by_id.get(voter.node_id)
            replaced = status is None and voter.member in self.peers
            down += (
                replaced or (status is not None and not status.running) or voter.node_id == self.primary_entry.node_id
            )
        return len(voters) - down > len(voters) // 2


# ----------------------------------------------------------------------------------------------------------------------
# The thread that promotes the local server when `decide_takeover` decides so.

PEER_TIMEOUT_S = 0.3
"""Timeout of a request to the other agents, in seconds."""
MAX_STATUS_AGE_S = 0.8
"""Maximum age, in seconds, of a status that is acted on.

It is shorter than `startup_gate.GUARANTEE_S`, the time for which the primary's agent keeps its server down after
answering.
"""
RETRY_INTERVAL_S = 0.1
"""Seconds between peer queries while the link to the primary is down."""
SILENT_S = 5.0
"""Seconds for which a replica still counts as in sync after its link broke, if the primary's agent does not answer.

The primary may still be accepting writes on the other side of a network partition.
"""
IDLE_INTERVAL_S = 1.0
"""Seconds between checks while the link is up or the primary is reported to be running."""


class TakeoverLoop:
    """The loop that queries the peers when the replication link breaks, and runs the forced failover."""

    def __init__(
        self,
        monitor: ServerPoller,
        reporter: StatusReporter,
        peers: Peers,
        log: Log,
        *,
        connect: Callable[[], ServerConnection],
        timeouts: Callable[[], Timeouts],
    ) -> None:
        """Store the dependencies. `connect` returns a new connection to the local server or raises OSError."""
        self._timeouts = timeouts
        self._monitor = monitor
        self._reporter = reporter
        self._peers = peers
        self._connect = connect
        self._log = log
        self._hint = threading.Event()
        self._down_at: float | None = None
        self._silent_at: float | None = None
        self._forced_at: float | None = None
        self._linked = False
        self._recent = RecentStatusCache[MemberStatus](is_server_loading)
        self._last_message = ""

    def on_peer_status(self, status: MemberStatus) -> None:
        """Trigger a check if a peer reports that its server is held down, because it may be this replica's primary."""
        if status.held:
            self._hint.set()

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Monitor the replication link until `stopping` is set."""
        pause_s = IDLE_INTERVAL_S
        while not stopping.is_set():
            beat()
            hinted = self._hint.wait(pause_s)
            self._hint.clear()
            state = self._monitor.refresh(PEER_TIMEOUT_S) if hinted else self._monitor.state
            if state.serving and state.is_replica and not state.link_up and self._evaluate():
                pause_s = RETRY_INTERVAL_S
            else:
                pause_s = IDLE_INTERVAL_S
                self._down_at = self._silent_at = self._forced_at = None
                self._last_message = ""

    def on_poll(self, state: ServerState) -> None:
        """Trigger a check if the replication link has just broken. Call this after every poll."""
        broken = state.serving and state.is_replica and not state.link_up
        if broken and self._linked:
            self._hint.set()
        self._linked = state.link_up

    def _evaluate(self) -> bool:
        """Query the peers, decide and act. Return False if the primary is still running."""
        queried_at = time.monotonic()
        me = self._reporter.current_or_placeholder()
        statuses = self._query_peers(me)
        primary = next((status for status in statuses.values() if status.node_id == me.primary_id), None)
        if primary is not None and primary.running:
            # The primary is running. If a poll made after its answer still shows the link down, writes are missed.
            if not self._monitor.refresh(PEER_TIMEOUT_S).link_up:
                self._reporter.mark_out_of_sync()
            return False
        self._record_primary_answer(me, statuses, queried_at)
        down_s = queried_at - (self._down_at or queried_at)
        forced_s = None if self._forced_at is None else queried_at - self._forced_at
        self._monitor.refresh(PEER_TIMEOUT_S)
        me, rules, with_silent = (
            self._reporter.current_or_placeholder(),
            self._timeouts(),
            self._recent.with_cached(statuses),
        )
        decision = decide_takeover(me, statuses, down_s, forced_s=forced_s, timeouts=rules)
        if isinstance(decision, PromoteNow) and len(with_silent) > len(statuses):
            cautious = decide_takeover(me, with_silent, down_s, forced_s=forced_s, timeouts=rules)
            decision = cautious if isinstance(cautious, Stay) else decision
        if not isinstance(decision, PromoteNow):
            self._log_once(str(decision))
        else:
            self._act(decision, queried_at)
        return True

    def _query_peers(self, me: MemberStatus) -> Mapping[Member, MemberStatus]:
        """Query the primary's agent and, once that has reported its server as down, all primaries and the shard.

        The link is also down during every full sync. No takeover is possible while the primary runs or its agent is
        silent, so the replicas of a large cluster do not query every shard then.
        """
        if self._down_at is None:
            primary = [node.member for node in me.owners if node.node_id == me.primary_id and node.member]
            statuses = self._peers.query(primary, PEER_TIMEOUT_S)
            if all(status.running and status.node_id == me.primary_id for status in statuses.values()):
                return statuses
        members = {node.member for node in (*me.owners, *me.shard_replicas)}
        return self._peers.query([member for member in members if member], PEER_TIMEOUT_S)

    def _record_primary_answer(self, me: MemberStatus, peers: Mapping[Member, MemberStatus], queried_at: float) -> None:
        """Record when the primary's agent first answers. After `SILENT_S` of silence, mark this replica out of sync."""
        if self._down_at is not None:
            return
        primary_member = next((owner.member for owner in me.owners if owner.node_id == me.primary_id), None)
        if primary_member in peers or any(status.node_id == me.primary_id for status in peers.values()):
            self._down_at = queried_at
            return
        self._silent_at = self._silent_at or queried_at
        if queried_at - self._silent_at > SILENT_S:
            self._reporter.mark_out_of_sync()

    def _act(self, decision: PromoteNow, queried_at: float) -> None:
        """Send `CLUSTER FAILOVER`, unless the statuses are older than `MAX_STATUS_AGE_S`."""
        try:
            with self._connect() as link:
                if failover_disabled(link):
                    self._log_once("not failing over: cluster-replica-no-failover is enabled, as during a pause")
                    return
                if time.monotonic() - queried_at >= MAX_STATUS_AGE_S:
                    return
                self._log.warning("failover", str(decision))
                if decision.option is FailoverOption.FORCE:
                    self._forced_at = time.monotonic()
                reply = link.execute(("CLUSTER", "FAILOVER", decision.option.value))[0]
        except (OSError, MalformedReplyError) as error:
            self._log.error("failover", f"cannot send CLUSTER FAILOVER to the local server: {error}")
            return
        if isinstance(reply, RawErrorReply):
            self._log.error("failover", f"the local server rejected CLUSTER FAILOVER: {reply.text}")
        self._monitor.request_poll()

    def _log_once(self, text: str) -> None:
        if text != self._last_message:
            self._last_message = text
            self._log.info("failover", text)


# ----------------------------------------------------------------------------------------------------------------------
# Protection against replication from another node that now has the primary's address.
#
# A replica connects to its primary by address and does not verify the node ID. When all Pods restart, as after a pause
# or a power loss, that address may belong to another shard's server, or to the primary's Pod with an empty volume. A
# full sync then erases the replica's data and makes it recent enough to be elected. The real primary, if it starts
# later with all the data, follows that replica and is erased too. This was measured to lose all keys of a shard without
# the loss of any volume.
#
# So before a start, and after the primary is lost, the replica gets invalid credentials unless `CLUSTER MYID` at
# that address matches its primary. It gets the real ones as soon as the ID matches. Its replication state is
# untouched, so it can still resume with a partial sync or be elected.

BLOCKED_INTERVAL_S = 0.2
CHECK_INTERVAL_S = 1.0
BLOCKED_MESSAGE = "blocking replication: the node ID at the primary's address is not verified"


class UpstreamVerifier:
    """The loop that sets `primaryuser` and `primaryauth` to allow replication only from the expected node."""

    def __init__(
        self,
        config: AppliedConfig,
        monitor: ServerPoller,
        connect: Callable[[str, int], ServerConnection],
        connect_local: Callable[[], ServerConnection],
        log: Log,
    ) -> None:
        """Store the dependencies.

        `connect` returns an authenticated connection to the server at an address and port, and `connect_local` one to
        the local server. Both may raise OSError.
        """
        self._config = config
        self._monitor = monitor
        self._connect = connect
        self._connect_local = connect_local
        self._log = log

    def check_before_start(self, nodes_conf: str) -> None:
        """Block or allow replication before a start, given the node table ("" for a new node). Raises OSError."""
        isolated = not self._finds_primary(nodes_conf)
        if isolated:
            self._log.info("upstream", BLOCKED_MESSAGE)
        self._config.set_isolated(isolated=isolated)

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Call `check` periodically until `stopping` is set."""
        while not stopping.wait(BLOCKED_INTERVAL_S if self._config.is_isolated else CHECK_INTERVAL_S):
            beat()
            self.check()

    def check(self) -> None:
        """Block replication once the primary is lost, and allow it again when the expected node answers."""
        state, blocked = self._monitor.state, self._config.is_isolated
        if not state.serving or not (blocked or state.primary_unreachable):
            return
        expected = self._upstream_is_expected(state)
        # The check can take seconds. If the server exited meanwhile, `check_before_start` decides before its next
        # start.
        if expected == blocked and self._monitor.state.serving:
            self._set_blocked(isolated=not expected)

    def _finds_primary(self, nodes_conf: str) -> bool:
        """Return whether a server with this node table would replicate from the expected node, or not at all."""
        try:
            me, others = node_table(nodes_conf)
        except (ValueError, IndexError, KeyError):
            return True  # a new node, or a corrupt table that prevents the start and is reported there
        primary = others.get(me.primary_id)
        known = primary is not None and self._is_node(primary.address, primary.port, me.primary_id)
        return known or not me.primary_id

    def _upstream_is_expected(self, state: ServerState) -> bool:
        """Return whether the upstream is the expected node. True for a primary, which may be demoted at any time."""
        fields = state.fields
        return not state.is_replica or self._is_node(
            fields.get("master_host", ""), int(fields.get("master_port") or 0), state.primary_id
        )

    def _is_node(self, address: str, port: int, node_id: str) -> bool:
        if not address:
            return False
        try:
            with self._connect(address, port) as link:
                return link.execute(("CLUSTER", "MYID"))[0] == node_id.encode()
        except (OSError, MalformedReplyError):
            return False

    def _set_blocked(self, *, isolated: bool) -> None:
        self._config.set_isolated(isolated=isolated)
        try:
            with self._connect_local() as link:
                link.execute(self._config.replication_auth_command)
        except (OSError, MalformedReplyError) as error:
            self._config.set_isolated(isolated=not isolated)
            self._log.warning("upstream", f"cannot set primaryauth on the local server: {error}")
            return
        self._log.info(
            "upstream", BLOCKED_MESSAGE if isolated else "allowing replication: the primary's node ID is verified"
        )
