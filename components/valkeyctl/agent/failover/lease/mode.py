"""Lease failover as a `FailoverMode`: its threads, its HTTP route and its interface to the rest of the agent."""

import math
import time
from collections.abc import Mapping
from contextlib import suppress

from valkeyctl.agent import http
from valkeyctl.agent.failover.base import FailoverMode, StartAs
from valkeyctl.agent.failover.blocked import report_kill
from valkeyctl.agent.failover.lease.controller import POLL_TIMEOUT_S, LeaseController
from valkeyctl.agent.failover.lease.fencing import BootClock, PersistentState, Timing, boot_time
from valkeyctl.agent.failover.lease.lease_client import LeaseClient
from valkeyctl.agent.failover.lease.peers import PATH, PROBE_TIMEOUT_S, LeasePeers
from valkeyctl.agent.failover.switchover import SwitchoverRequest
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses
from valkeyctl.agent.peers.api import InvalidMessageError
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Threads, Worker
from valkeyctl.agent.timeouts import DelayStart
from valkeyctl.dataplane.cluster.parse import REQUEST_ACK
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.leases.primary import HolderIdentity

BUSY_INTERVAL_S, IDLE_INTERVAL_S = 0.1, 0.5
"""Seconds between passes of the HA loop while an action is in progress, and while idle."""
NO_REPLICA_TIMEOUT_S = 1.0
"""Seconds that a stopping primary waits for an in-sync replica before it gives up the switchover."""
MAX_OVERTIME_S = 7.0
"""Seconds by which slow writes of the Lease may prolong the switchover of a stopping primary."""
DEMOTE_TIMEOUT_S = 5.0
"""Seconds for which the demotion of a busy server is retried before shutdown."""
RETIRE_TIMEOUT_S = 2.0
"""Seconds that a stopping holder waits for a successor. A force-deleted Pod is killed after that time."""


class LeaseFailover(FailoverMode):
    """The `FailoverMode` that lets the local server accept writes only while this member holds the Lease.

    When `VALKEY_AUTOMATIC_FAILOVER` is set, this is the only part of the agent that promotes a server. The reconciler
    then plans with `external_election` and `last_primary=holder`, and neither promotes nor switches over.

    `ReplicationAgent` calls `start`, whose thread "failover" repeats `LeaseController.run_pass`.
    """

    changes_roles = True

    def __init__(self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup) -> None:
        """Wire up the HA loop. Raises OSError if the fence file or the state file cannot be read or written."""
        super().__init__(local, reporter, group)
        self._env = local.environment
        self._monitor = local.monitor
        assert self._env.automatic_failover_s is not None  # noqa: S101 - the setting that selects this mode
        persisted = PersistentState(self._env.run)
        clock = BootClock()
        me = HolderIdentity(self._env.member, persisted.token)
        self._peers = LeasePeers(local, group)
        self._lease_client = LeaseClient(local, me, Timing(int(self._env.automatic_failover_s)), clock)
        self._controller = LeaseController(
            local, reporter, group, self._peers, self._lease_client, persisted=persisted, clock=clock
        )
        self._wake = self._lease_client.changed
        self._role: tuple[ServerPhase, bool, bool] | None = None

    def routes(self) -> Mapping[str, http.Route]:
        """Return the route on which the peers exchange their Lease statuses."""
        return {PATH: self._peers.api.route(self._status_for)}

    def on_poll(self, state: ServerState) -> None:
        """Wake the HA loop if the server's phase, role or replication link changed."""
        self._report_watchdog_kill(state)
        role = (state.phase, state.is_replica, state.link_up)
        if role != self._role:
            self._role = role
            self._wake.set()

    def _report_watchdog_kill(self, state: ServerState) -> None:
        """Report a blocked primary that has exited after its write deadline, at which `watchdog.sh` kills it."""
        previous = self._monitor.state
        until = self._controller.fence.until
        has_exited = previous.phase is ServerPhase.UNRESPONSIVE and state.phase is ServerPhase.DOWN
        # The file has the deadline in hundredths of a second, rounded down.
        if has_exited and until is not None and boot_time() >= until - 0.01:
            report_kill(self._local, previous, "it could not be demoted before its primary Lease expired")

    @property
    def is_primary(self) -> bool:
        """Return whether the local server is serving as a primary and its hard deadline has not passed."""
        until = self._controller.fence.until
        state = self._monitor.state
        return until is not None and boot_time() < until and state.serving and not state.is_replica

    @property
    def primary(self) -> Member | None:
        """Return the current primary, or None if it is unknown or the Lease has expired.

        This is the local member only if `is_primary` is true. Otherwise it is the holder or, during a switchover, the
        former holder.
        """
        if self.is_primary:
            return self._env.member
        cached = self._lease_client.observed
        if cached is None or cached.lease.holder is None or boot_time() - cached.since >= cached.expiry_s:
            return None
        holder = (cached.lease.previous_holder or cached.lease.holder).member
        return holder if holder != self._env.member else None

    def primary_silence_s(self, state: ServerState) -> float:
        """Return the seconds since another member last renewed the Lease if that is overdue, and otherwise 0."""
        del state
        return self._lease_client.renewal_overdue_s

    def confirm_primary(self, since: float) -> bool:
        """Return `is_primary`. No request is needed: no other member can be promoted before the local deadline."""
        del since
        return self.is_primary

    def start_as(self, me: MemberStatus, peers: PeerStatuses, waited_s: float) -> StartAs | DelayStart:
        """Let the exited server start, always as a replica, and disarm the fence."""
        del me, peers, waited_s
        self._controller.shutting_down = False
        self._controller.fence.disarm()
        cached = self._lease_client.observed
        holder = None if cached is None else cached.lease.holder  # As last read, even if the Lease has expired.
        if holder is None or holder.member == self._env.member:
            return StartAs("the Lease determines the primary")
        return StartAs(f"{holder.member} holds the Lease", replica_of=holder.member)

    def switch_over(self, request: SwitchoverRequest) -> str:
        """Switch over, wait for the result, and return it as a log message.

        Returns immediately if the server is not a primary. A primary that is briefly unresponsive, as during the fork
        for a full sync, still counts as one while its fence is armed.
        After a failure, it remains the primary until `prepare_shutdown`, so that no replica takes over too early.
        """
        outcome = self._await_switchover(request)
        if request.server_stays:  # Otherwise it would give up the role again if it regained that before the deadline.
            self._controller.switchover_deadline = -math.inf
        return outcome

    def _await_switchover(self, request: SwitchoverRequest) -> str:
        began_at = time.monotonic()
        was_primary = False
        for _ in Poll("the switchover", request.deadline + MAX_OVERTIME_S - began_at, BUSY_INTERVAL_S / 2):
            now = time.monotonic()
            state = self._monitor.refresh(POLL_TIMEOUT_S)
            # Allow extra time for two writes of the Lease: this agent's transfer, and then the target's renewal.
            if now > request.deadline + 2 * self._lease_client.write_s and not state.is_replica:
                break
            if state.phase is ServerPhase.UNRESPONSIVE and self._controller.fence.until is not None:
                continue
            if not state.serving:
                return f"switchover skipped: the server is {state.phase}"
            if state.is_replica:
                if was_primary:
                    return "switchover complete: the server is a replica now"
                return "no switchover needed: the server is a replica"
            was_primary = True
            self._controller.switchover_excluded = request.excluded
            self._controller.switchover_deadline = boot_time() + (request.deadline - now)
            self._wake.set()
            if not self._controller.in_sync and now - began_at > NO_REPLICA_TIMEOUT_S:
                return "switchover skipped: no replica is in sync"
        return "switchover failed: no replica was promoted in time"

    def prepare_shutdown(self) -> None:
        """Demote the server and disarm the fence, so that the watchdog cannot interrupt its shutdown."""
        for _ in Poll("the demotion of the server", DEMOTE_TIMEOUT_S, BUSY_INTERVAL_S):
            if self._controller.demote_for_shutdown() or self._monitor.state.phase is ServerPhase.DOWN:
                return

    def before_agent_exit(self) -> None:
        """Delay the agent's exit until another Pod has the Lease, for at most `RETIRE_TIMEOUT_S`.

        This saves the successor the wait for the Lease to expire. It applies in two cases, once the server has exited:

        - The server was a primary with a replica in sync. The agent retires, so that a replica can take the Lease.
        - This is the only member. The agent passes the Lease to the Pod that will replace this one.
        """
        controller = self._controller
        retires = bool(controller.in_sync) and not controller.shutting_down
        if not (retires or (controller.shutting_down and not controller.others)):
            return
        for _ in Poll("a successor", RETIRE_TIMEOUT_S, BUSY_INTERVAL_S / 2):
            cached = self._lease_client.observed
            if cached is None or controller.me not in (cached.lease.holder, cached.lease.previous_holder):
                return
            if not retires:
                self._wake.set()
            elif not controller.retire():
                self._request_acks()

    def _request_acks(self) -> None:
        """Make the replicas acknowledge their offsets now. A stopping primary waits up to a second for that."""
        with suppress(OSError, MalformedReplyError):
            for member in self._controller.in_sync:
                with self._peers.connect_to(member, PROBE_TIMEOUT_S) as link:
                    link.send(REQUEST_ACK)

    def start(self, threads: Threads) -> None:
        """Start the HA loop and its helper threads. The DNS thread has no heartbeat, because a lookup can hang."""
        threads.start("lease-dns", math.inf, lambda worker: self._peers.resolve_names(worker.stopping))
        threads.start("lease-fence", 30.0, self._enforce_deadline)
        threads.start("lease-client", 30.0, self._lease_client.run)
        threads.start("lease-follow", 30.0, self._lease_client.follow)
        threads.start("failover", 30.0, self._run)

    def _run(self, worker: Worker) -> None:
        notified_primary = None
        while worker.keep_running():
            self._peers.wanted = self._controller.others
            busy = self._controller.run_pass()
            if self.primary != notified_primary:
                notified_primary = self.primary
                self._monitor.request_poll()  # The next poll updates the EndpointSlices and the role labels.
            self._wake.wait(BUSY_INTERVAL_S if busy else IDLE_INTERVAL_S)
            self._wake.clear()

    def _status_for(self, peer: MemberStatus) -> MemberStatus:
        """Handle a peer's status request, which may also request a failsafe grant."""
        if peer.lease is None:
            raise InvalidMessageError("the status has no Lease section")
        own = self._controller.handle_peer_status(peer.lease)
        return MemberStatus(own.member, lease=own)

    def _enforce_deadline(self, worker: Worker) -> None:
        while worker.keep_running(self._controller.enforce_deadline()):
            pass
