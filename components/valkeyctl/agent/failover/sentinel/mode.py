"""The Sentinel failover mode: the local server follows the primary that the Sentinels report.

The agent queries the Sentinels whenever the primary may have changed. In the steady state, only the primary's agent
polls them. The agent reconfigures its server as soon as it has their answer, instead of waiting for a Sentinel to do
so. That matters most for a primary that was failed over while it was down or unreachable: the Sentinels would let it
accept writes alongside the new primary for about 10 s.
"""

import time
from collections.abc import Iterator
from dataclasses import replace

from valkeyctl.agent.failover.base import FailoverMode, StartAs, link_silence_s
from valkeyctl.agent.failover.sentinel.blocked import SentinelBlockedFence
from valkeyctl.agent.failover.sentinel.client import SentinelQuorum, StuckFailovers
from valkeyctl.agent.failover.sentinel.forced import force_failover
from valkeyctl.agent.failover.sentinel.isolation import IsolationFence
from valkeyctl.agent.failover.sentinel.rules import StartupState, is_failover_stuck, may_replace, start_as
from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet, SentinelUserSync
from valkeyctl.agent.failover.sentinel.switchover import SentinelSwitchover
from valkeyctl.agent.failover.switchover import SwitchoverRequest
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S, RecentStatusCache, is_server_loading
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerState, in_sync_replicas
from valkeyctl.agent.threads import Threads, Worker
from valkeyctl.agent.timeouts import DelayStart
from valkeyctl.dataplane.connection.wire import Command, MalformedReplyError, RawErrorReply
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.replication.model import NO_PRIMARY
from valkeyctl.dataplane.sentinel.model import DEFAULT_PRIORITY, is_misdirected
from valkeyctl.dataplane.wait import Poll

PRIORITY = "replica-priority"
FAST_POLL_S, SLOW_POLL_S = 0.1, 2.0
"""Seconds between queries during a change: at first, and once it has lasted `BACKOFF_AFTER_S`."""
BACKOFF_AFTER_S = 20.0
STEADY_POLL_S = 10.0
"""Seconds between queries by the primary's agent in the steady state."""
HELLO_OVERDUE_S = 3
"""Seconds of silence that indicate a failure under Sentinel, whose hello messages are replicated every two seconds."""
REPLY_FRESH_S = 1.0
"""Seconds for which the Sentinels' replies count as fresh."""
PRIORITY_RESET_S = 30.0
"""Seconds after which a `replica-priority` changed for a switchover counts as abandoned and is reset."""
REPLY_EXPIRY_S = 30.0
"""Seconds for which the Sentinels' last replies are trusted if the local server's state does not match them."""
SUCCESSOR_TIMEOUT_S = 2.0
"""Seconds from SIGTERM until a force-deleted Pod is killed."""


class SentinelMode(FailoverMode):
    """The `FailoverMode` in which the Sentinels choose the primary."""

    def __init__(self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup) -> None:
        super().__init__(local, reporter, group)
        self._env = local.environment
        self._desired = group.desired
        self.sentinels = SentinelSet(local, reporter, group)
        self._isolation = IsolationFence(local, group, self.sentinels)
        self._failovers = StuckFailovers(self.sentinels.connect, local.log)
        self._polled_at = float("-inf")
        """When the failover thread's last query to the Sentinels finished."""
        self._unsettled_since: float | None = None
        self._leaderless_since: float | None = None
        self._deprioritized_since: float | None = None
        self._recent = RecentStatusCache[MemberStatus](is_server_loading)
        self._changes = ChangeLog(local.log, "sentinels")
        self._confirmed_epoch: int | None = None
        self._is_successor = False

    @property
    def primary(self) -> Member | None:
        """Return the primary that the Sentinels last reported. None if no majority replied, or the report has expired.

        A report expires after `REPLY_EXPIRY_S` unless the local server's state still matches it.

        If the reported primary is an in-sync replica of the local server, a switchover has just happened and this
        returns the local member. The Sentinels notice within a second, and clients need not wait for that. The same
        applies once a Sentinel has promoted the local server in place of one that has exited.
        """
        reported = self.sentinels.reported_primary(self.sentinels.quorum)
        if reported is None or not self.sentinels.quorum.has_majority:
            return None
        server = self._local.monitor.state
        own = self._env.member
        if reported != own and reported in in_sync_replicas(server, self._desired.member_at):
            return own
        if server.is_primary and self._is_successor:
            return own
        if server.is_primary and self._restarted_since_query(server):
            return None
        is_recent = time.monotonic() - self.sentinels.queried_at < REPLY_EXPIRY_S
        return reported if is_recent or self._matches(server, reported) else None

    def confirm_primary(self, since: float) -> bool:
        """Confirm the local primary as `FailoverMode.confirm_primary` describes.

        Queries the Sentinels unless the last query started after `since`.
        """
        own = self._env.member
        if self.primary != own:
            return False
        quorum = self.sentinels.queried_since(since)
        reported = self._desired.member_at(quorum.certain_host)
        if reported is None or reported == own:
            return reported == own
        if self._succeeds_exited_primary(quorum):
            return True
        # Check with the reported primary's agent that it now replicates this server. The local list of replicas is not
        # proof, because a server that was frozen still lists replicas that have left it.
        status = self._group.peers.query([reported], PEER_TIMEOUT_S).get(reported)
        return status is not None and status.linked and status.upstream == own

    @property
    def is_authoritative(self) -> bool:
        """Return whether the Sentinels are responsible for choosing the primary, even if they are unreachable.

        This is False only if they have lost their state. Queries them unless the last replies are fresh.
        """
        is_fresh = time.monotonic() - self.sentinels.queried_at < REPLY_FRESH_S
        return not (self.sentinels.quorum if is_fresh else self.sentinels.query()).has_lost_state

    def start_as(self, me: MemberStatus, peers: PeerStatuses, waited_s: float) -> StartAs | DelayStart:
        """Query the Sentinels, abort a stuck failover, and apply `rules.start_as`."""
        if self._lacks_external_address:
            return StartAs("this new member has no external address yet")
        state = self.sentinels.startup_state(me, peers, waited_s, self.sentinels.query())
        self._abort_if_stuck(state.quorum, stuck=is_failover_stuck(state))
        return start_as(state)

    def _abort_if_stuck(self, quorum: SentinelQuorum, *, stuck: bool) -> None:
        if (spec := self.sentinels.spec) is not None:
            self._failovers.abort_if_stuck(spec.name, quorum, spec.failover_timeout_ms, stuck=stuck)

    def on_exit(self) -> None:
        """Force a failover if the server was the primary, and its preStop hook did not run or was cut short."""
        is_orderly = self._reporter.stopping and not self._local.pod_deleted.is_set()
        if self._group.last_upstream is None and not (is_orderly or self._desired.has_source):
            force_failover(self.sentinels, self._desired.member_at, self._local.log)

    def before_agent_exit(self) -> None:
        """If a primary's Pod may have been force-deleted, delay the agent's exit until the Sentinels replace it.

        SIGTERM can arrive before the Pod's watch event. In an orderly termination, the server has exited by then.
        """
        may_be_force_deleted = self._local.pod_deleted.is_set() or self._local.monitor.state.serving
        if may_be_force_deleted and self._group.last_upstream is None:
            Poll("a successor", SUCCESSOR_TIMEOUT_S, FAST_POLL_S).until(
                lambda: self.sentinels.reported_primary(self.sentinels.query()) != self._env.member
            )

    def switch_over(self, request: SwitchoverRequest) -> str:
        """Switch over through the Sentinels; see `FailoverMode.switch_over`."""
        if not self.is_authoritative:
            # Bypass Sentinels that no longer monitor the group, so that a teardown does not register it again.
            return super().switch_over(request)
        return SentinelSwitchover(self._local, self._group, self, self.sentinels).switch_over(request)

    def refresh_primary(self) -> Member | None:
        """Query the Sentinels and return `primary`, or None during their failover."""
        return None if self.sentinels.query().failing_over else self.primary

    def primary_silence_s(self, state: ServerState) -> float:
        """Return the idle time of the replication link if the Sentinels' hello messages are overdue."""
        return link_silence_s(state, overdue_s=HELLO_OVERDUE_S)

    def failover_problem(self) -> str:
        """Query the Sentinels, to test the passwords of this agent and those that they use for the servers."""
        if self._desired.has_source:
            return ""
        quorum = self.sentinels.query()
        if not quorum.has_majority:
            return "no majority of the Sentinels accepts the agent's password and monitors the instance"
        if any(reply.is_rejected for reply in quorum.replies.values()):
            return "a replica or another Sentinel rejects a Sentinel's password, or a replica's volume takes no writes"
        return ""

    def start(self, threads: Threads) -> None:
        """Start the threads that follow the Sentinels, fence an isolated or blocked primary, and sync passwords."""
        threads.start("failover", 30.0, self._run)
        threads.start("isolation", 30.0, self._isolation.run)
        blocked = SentinelBlockedFence(self._local, self._reporter, self._group, self.sentinels)
        threads.start("blocked", 30.0, blocked.run)
        threads.start("sentinel-user", 30.0, SentinelUserSync(self._local, self.sentinels).run)

    def _run(self, worker: Worker) -> None:
        """Keep the local server's role consistent with the Sentinels until the agent stops."""
        number = -1
        pause_s = FAST_POLL_S
        while worker.keep_running():
            server = self._local.monitor.wait(after=number, timeout_s=pause_s)
            number = server.number
            if not server.is_primary:
                self._is_successor = False
            if not server.serving or server.is_fenced or self._desired.has_source:
                self._unsettled_since = self._leaderless_since = None
                self.problems = ()
                pause_s = SLOW_POLL_S
                continue
            pause_s = self._step_as_primary(server) if server.is_primary else self._step_as_replica(server)
            if worker.stopping.wait(min(pause_s, FAST_POLL_S)):
                return

    def _step_as_replica(self, server: ServerState) -> float:
        """Run one pass for a replica and return the seconds until the next one."""
        self.problems = ()
        if server.linked or not server.is_candidate:
            self._confirmed_epoch = None
        if server.linked and not server.is_candidate:
            self._allow_promotion("the replica has synced with its primary")
        elif self._confirmed_epoch is not None:
            # Otherwise the Sentinels could promote this stale former primary if the new one fails before the sync.
            self._send(
                "blocking promotion: this former primary has not synced with the new primary yet",
                ("CONFIG", "SET", PRIORITY, 0),
            )
        elif self._is_left_deprioritized(server):
            self._allow_promotion("the switchover that changed its priority has ended")
        # After the loss of the primary's Kubernetes node, the link is reported as up until `repl-timeout`.
        if self._is_settled(server) and not self.primary_silence_s(server):
            self._unsettled_since = self._leaderless_since = None
            self._failovers.reset()
            return SLOW_POLL_S
        self._unsettled_since = self._unsettled_since or time.monotonic()
        # The link counts as down during a full sync, although the primary is running.
        quorum = self._query_if_due(REPLY_FRESH_S if server.in_full_sync else FAST_POLL_S)
        if quorum is not None:
            self._handle_link_down(server, quorum, self._waited_s)
        return FAST_POLL_S

    def _step_as_primary(self, server: ServerState) -> float:
        """Run one pass for a primary and return the seconds until the next one."""
        epoch = self.sentinels.quorum.epoch  # read first: another thread may store a newer epoch at any time
        settled = self._is_settled(server)
        steady = settled and not self._misses_replicas(server)
        self._unsettled_since = None if steady else self._unsettled_since or time.monotonic()
        if settled:
            self._failovers.reset()
            self._confirmed_epoch = epoch
        if steady:
            interval_s = STEADY_POLL_S
        elif settled:
            interval_s = REPLY_FRESH_S
        else:
            interval_s = FAST_POLL_S
        quorum = self._query_if_due(interval_s)
        if quorum is not None:
            if settled:
                self.problems = tuple(self._find_problems(quorum)) or tuple(self._find_misdirected(quorum))
            elif self._needs_monitors(quorum):
                self.problems = tuple(self._find_problems(quorum))
            self._demote_if_replaced(quorum)
        self._is_successor = not settled and self._succeeds_exited_primary(self.sentinels.quorum)
        if not settled and self.primary == self._env.member:
            self._local.monitor.request_poll()  # The next poll updates the EndpointSlices.
        return SLOW_POLL_S if steady else FAST_POLL_S

    def _needs_monitors(self, quorum: SentinelQuorum) -> bool:
        """Return whether the Sentinels cannot confirm any primary until a reconcile makes them monitor the group."""
        desired = self._desired.current
        is_formed = desired is not None and desired.formed
        some_lack_monitor = len(quorum.monitoring) < len(quorum.replies)
        return is_formed and some_lack_monitor and not quorum.has_majority

    def _succeeds_exited_primary(self, quorum: SentinelQuorum) -> bool:
        """Return whether a Sentinel has selected the local server to replace a primary that has exited."""
        reported = self._desired.member_at(quorum.certain_host)
        if reported is None or self._desired.member_at(quorum.selected_host) != self._env.member:
            return False
        return any(status.held for status in self._group.peers.query([reported], PEER_TIMEOUT_S).values())

    @property
    def _waited_s(self) -> float:
        """Return the seconds since the steady state ended; 0 in the steady state."""
        return 0.0 if self._unsettled_since is None else time.monotonic() - self._unsettled_since

    def _query_if_due(self, pause_s: float) -> SentinelQuorum | None:
        """Query the Sentinels, or return None if this thread's last query was less than `pause_s` seconds ago.

        Once a change has lasted `BACKOFF_AFTER_S`, `SLOW_POLL_S` replaces `pause_s`.
        """
        interval_s = pause_s if self._waited_s < BACKOFF_AFTER_S else SLOW_POLL_S
        if time.monotonic() - self._polled_at < interval_s:
            return None
        quorum = self.sentinels.query()
        self._polled_at = time.monotonic()
        return quorum

    def _is_settled(self, server: ServerState) -> bool:
        """Return whether the local server's role matches the Sentinels' last replies."""
        reported = self.sentinels.reported_primary(self.sentinels.quorum)
        return self.sentinels.quorum.has_majority and reported is not None and self._matches(server, reported)

    def _restarted_since_query(self, server: ServerState) -> bool:
        """Return whether the server came back after the last query, and so may have been failed over."""
        return self.sentinels.queried_at < server.since

    def _misses_replicas(self, server: ServerState) -> bool:
        """Return whether any member is not in sync with the local primary, which may indicate a failover."""
        return len(in_sync_replicas(server, self._desired.member_at)) < len(self._desired.others)

    def _matches(self, server: ServerState, reported: Member) -> bool:
        if server.is_primary:
            return reported == self._env.member and not self._restarted_since_query(server)
        upstream = server.upstream
        return server.linked and upstream is not None and self._desired.member_at(upstream.host) == reported

    def _handle_link_down(self, server: ServerState, quorum: SentinelQuorum, waited_s: float) -> None:
        """Handle a link that is down or silent: request a failover, repoint the replica, or promote it."""
        if server.is_candidate:
            self._failovers.start_if_overdue(self.sentinels.name, quorum, lambda: self._may_replace(quorum))
        if server.linked:
            return
        if not server.is_candidate and self._may_replace(quorum):
            self._allow_promotion("the primary is down, and no peer reports newer data")
        env = self._env
        upstream = server.upstream
        reported = self.sentinels.reported_primary(quorum)
        # If the target of a switchover dies, its agent aborts the failover. If its whole Pod is lost, this agent must.
        self._abort_if_stuck(quorum, stuck=reported == env.member and quorum.selected_is_down)
        if not quorum.has_majority or quorum.failing_over or reported is None or upstream is None:
            return
        if reported != env.member:
            if self._desired.member_at(upstream.host) != reported and self._announces_own_address(server):
                self._replicate(reported, f"replicating from {reported}: the Sentinels report it as the primary")
            return
        if upstream != NO_PRIMARY:
            # The Sentinels report this server as the primary, but it is set to replicate another member. A role
            # change is in progress, so wait for its result.
            return
        decision, with_silent = (start_as(state) for state in self._query_peers(quorum, waited_s))
        if isinstance(decision, StartAs) and decision.writable:
            decision = with_silent
        if isinstance(decision, StartAs) and decision.writable:
            self._send(f"promoting self: {decision.reason}", ("REPLICAOF", "NO", "ONE"), warning=decision.warning)
        else:
            self._changes.write(f"remaining a replica without a primary: {decision.reason}")

    def _may_replace(self, quorum: SentinelQuorum) -> bool:
        """Query the peers and apply `rules.may_replace`."""
        states = self._query_peers(quorum, 0.0)
        now = time.monotonic()
        if any(status.is_primary for status in states[0].peers.values()):
            self._leaderless_since = None
        else:
            self._leaderless_since = self._leaderless_since or now
        waited_s = now - (self._leaderless_since or now)
        return all(may_replace(replace(state, waited_s=waited_s)) for state in states)

    def _is_left_deprioritized(self, server: ServerState) -> bool:
        """Return whether a switchover has left this replica's priority changed for more than `PRIORITY_RESET_S`.

        The Sentinels would then prefer another replica even if that one has older data.
        """
        if server.priority in (0, DEFAULT_PRIORITY):
            self._deprioritized_since = None
            return False
        now = time.monotonic()
        self._deprioritized_since = self._deprioritized_since or now
        return now - self._deprioritized_since > PRIORITY_RESET_S

    def _allow_promotion(self, why: str) -> None:
        """Restore the default `replica-priority`, so that the Sentinels may promote the local replica."""
        if not self._isolation.promotion_block.is_active:
            self._send(f"allowing promotion: {why}", ("CONFIG", "SET", PRIORITY, DEFAULT_PRIORITY))

    def _demote_if_replaced(self, quorum: SentinelQuorum) -> None:
        """Demote the local primary if the Sentinels have promoted another member.

        This requires a newer config epoch than the one that confirmed the local primary, and the other member must
        report the primary role. A server that was promoted without the Sentinels may otherwise act on a stale reply.
        """
        reported = self.sentinels.reported_primary(quorum)
        if (
            not quorum.has_majority
            or reported is None
            or self._confirmed_epoch is None
            or quorum.epoch <= self._confirmed_epoch
        ):
            return
        statuses = self._group.peers.query([reported], PEER_TIMEOUT_S)
        if reported in statuses and statuses[reported].is_primary:
            # Writes that this server accepted since the failover are discarded by its next sync.
            why = f"demoting self and discarding unreplicated writes: the Sentinels promoted {reported}"
            self._replicate(reported, why, warning=True)

    def _replicate(self, reported: Member, why: str, *, warning: bool = False) -> None:
        primary = self._desired.address_of(reported)
        self._send(why, ("REPLICAOF", primary.host, primary.port), warning=warning)

    @property
    def _lacks_external_address(self) -> bool:
        """Return whether other members have external addresses and this one, added by a scale-out, has none yet."""
        external = self._desired.external
        return bool(external) and self._env.member not in external

    def _announces_own_address(self, server: ServerState) -> bool:
        """Return whether the server announces its external address, or needs none.

        It must not attach to a primary before that. The Sentinels would list it twice, once under each address.
        """
        external = self._desired.external.get(self._env.member)
        return not self._lacks_external_address if external is None else server.announced_host == external.host

    def _query_peers(self, quorum: SentinelQuorum, waited_s: float) -> tuple[StartupState, StartupState]:
        """Query the peers, and return two versions of the state. A promotion must be allowed in both.

        The first has only the peers that replied. The second adds those that were recently loading their data and did
        not reply, because they still have that data.
        """
        statuses = self._group.peer_statuses()
        current = self.sentinels.startup_state(self._reporter.current_or_placeholder(), statuses, waited_s, quorum)
        return current, replace(current, peers=self._recent.with_cached(statuses))

    def _find_problems(self, quorum: SentinelQuorum) -> Iterator[str]:
        env = self._env
        desired = self._desired.current
        if desired is None or desired.replication.sentinel is None:
            return
        for at in desired.replication.sentinel.addresses:
            reply = quorum.replies.get(at)
            view = quorum.monitoring.get(at)
            if reply is None:
                yield f"Sentinel {at} does not respond"
            elif view is None:
                yield f"Sentinel {at} does not monitor this instance"
            elif self._desired.member_at(view.address.host) != env.member:
                yield f"Sentinel {at} reports {view.address} as the primary"
            elif view.other_sentinels != len(desired.replication.sentinel.addresses) - 1:
                yield f"Sentinel {at} knows {pluralize(view.other_sentinels, 'other Sentinel')}"
            elif reply.is_rejected:
                yield f"Sentinel {at} is rejected by a replica or another Sentinel"

    def _find_misdirected(self, quorum: SentinelQuorum) -> Iterator[str]:
        """Yield a message for each Sentinel that is connected to the wrong server for a member."""
        own = self._reporter.current_or_placeholder()
        statuses = {**self._group.peer_statuses(), own.member: own}
        for at, monitored in quorum.monitoring.items():
            for entry in (monitored, *quorum.replies[at].replicas):
                member = self._desired.member_at(entry.address.host)
                status = None if member is None else statuses.get(member)
                if (
                    status is not None
                    and status.running
                    and is_misdirected(entry.run_id, entry.info_age_ms, status.run_id, status.uptime_s)
                ):
                    yield f"Sentinel {at} is connected to the wrong server for {status.member}"

    def _send(self, why: str, command: Command, *, warning: bool = False) -> None:
        what = " ".join(map(str, command))
        (self._local.log.warning if warning else self._local.log.info)("sentinels", f"{why} ({what})")
        try:
            with self._local.connect() as link:
                reply = link.execute(command)[0]
        except (OSError, MalformedReplyError) as error:
            self._local.log.warning("sentinels", f"cannot send {command[0]} to the local server: {error}")
            return
        if isinstance(reply, RawErrorReply):
            self._local.log.error("sentinels", f"the local server rejected {command[0]}: {reply.text}")
        self._local.monitor.request_poll()
