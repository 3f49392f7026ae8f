"""The thread that promotes the local replica when `takeover_rules.decide_takeover` decides so."""

import threading
import time
from collections.abc import Mapping

from valkeyctl.agent.failover.cluster.switchover import failover_disabled
from valkeyctl.agent.failover.cluster.takeover_rules import FailoverOption, PromoteNow, Stay, decide_takeover
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.client import Peers, RecentStatusCache, is_server_loading
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply
from valkeyctl.dataplane.model import Member

PEER_TIMEOUT_S = 0.3
"""Timeout of a request to the other agents, in seconds."""
MAX_STATUS_AGE_S = 0.8
"""Maximum age, in seconds, of a status that is acted on.

It is shorter than `local_member.GUARANTEE_S`, the time for which the primary's agent keeps its server down after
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

    def __init__(self, local: LocalMember, reporter: StatusReporter, peers: Peers) -> None:
        self._local = local
        self._monitor = local.monitor
        self._log = local.log
        self._reporter = reporter
        self._peers = peers
        self._hint = threading.Event()
        self._down_at: float | None = None
        self._silent_at: float | None = None
        self._forced_at: float | None = None
        self._linked = False
        self._recent = RecentStatusCache[MemberStatus](is_server_loading)
        self._changes = ChangeLog(local.log, "failover")

    def on_peer_status(self, status: MemberStatus) -> None:
        """Trigger a check if a peer reports that its server is held down, because it may be this replica's primary."""
        if status.held:
            self._hint.set()

    def run(self, worker: Worker) -> None:
        """Monitor the replication link until the agent stops."""
        pause_s = IDLE_INTERVAL_S
        while worker.keep_running():
            hinted = self._hint.wait(pause_s)
            self._hint.clear()
            state = self._monitor.refresh(PEER_TIMEOUT_S) if hinted else self._monitor.state
            if state.serving and state.is_replica and not state.link_up and self._evaluate():
                pause_s = RETRY_INTERVAL_S
            else:
                pause_s = IDLE_INTERVAL_S
                self._down_at = None
                self._silent_at = None
                self._forced_at = None
                self._changes.last = ""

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
            # If the link is still down although the primary is running, this replica is missing writes.
            if not self._monitor.refresh(PEER_TIMEOUT_S).link_up:
                self._reporter.mark_out_of_sync()
            return False
        self._record_primary_answer(me, statuses, queried_at)
        down_s = queried_at - (self._down_at or queried_at)
        forced_s = None if self._forced_at is None else queried_at - self._forced_at
        self._monitor.refresh(PEER_TIMEOUT_S)
        me = self._reporter.current_or_placeholder()
        rules = self._local.files.startup_rules()
        with_silent = self._recent.with_cached(statuses)
        decision = decide_takeover(me, statuses, down_s, forced_s=forced_s, timeouts=rules)
        if isinstance(decision, PromoteNow) and len(with_silent) > len(statuses):
            cautious = decide_takeover(me, with_silent, down_s, forced_s=forced_s, timeouts=rules)
            if isinstance(cautious, Stay):
                decision = cautious
        if not isinstance(decision, PromoteNow):
            self._changes.write(str(decision))
        else:
            self._act(decision, queried_at)
        return True

    def _query_peers(self, me: MemberStatus) -> Mapping[Member, MemberStatus]:
        """Return the statuses that a takeover decision needs.

        At first, only the primary's agent is queried, because no takeover is possible until it reports its server as
        down. After that report, all primaries and this shard's replicas are queried. The link is also down during every
        full sync, so querying them all from the start would burden a large cluster.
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
            with self._local.connect() as link:
                if failover_disabled(link):
                    self._changes.write("not failing over: cluster-replica-no-failover is enabled, as during a pause")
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
