"""Threads, peer requests and wiring of Lease failover."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

from valkeyctl.agent import http
from valkeyctl.agent.dns import DnsCache
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.base import DelayStart, PeerStatuses, StartAs
from valkeyctl.agent.failover.lease.controller import POLL_TIMEOUT_S, LeaseController, ReplicationMonitor
from valkeyctl.agent.failover.lease.fencing import Fence, PersistentState, boot_time
from valkeyctl.agent.failover.lease.lease_client import LeaseClient, LeaseRef
from valkeyctl.agent.failover.lease.state import EndpointOf, Timing
from valkeyctl.agent.log import Log
from valkeyctl.agent.peers.api import InvalidMessageError, PeerApi
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.server.client import ServerConnection, connect_authenticated
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.agent.status.member import LeaseSection, MemberStatus
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.leases.primary import HolderIdentity

if TYPE_CHECKING:
    from valkeyctl.kube.api.client import Api

# ----------------------------------------------------------------------------------------------------------------------
# Peer discovery by Pod DNS name, which works even when the API server is unreachable or has not been queried yet.

DNS_REFRESH_S = 15.0
DNS_RETRY_S = 1.0
"""Minimum seconds between DNS lookups while a peer does not answer at its cached address."""


class PeerAddresses:
    """The addresses of the members in `wanted`, refreshed periodically.

    `run` resolves the names on its own thread, because DNS can block. The other methods are thread-safe.
    """

    def __init__(self, host_of: Callable[[Member], str], family: socket.AddressFamily) -> None:
        """Create an empty cache. `family` is the local address family, which all agents of an instance share."""
        self._host_of = host_of
        self._dns = DnsCache(family)
        self._hosts: Mapping[Member, str] = {}
        self._refresh = threading.Event()
        self.wanted: Collection[Member] = ()

    def addresses(self) -> Mapping[Member, str]:
        """Return the last resolved address of each member."""
        return {member: address for member, host in self._hosts.items() if (address := self._dns.cached(host))}

    def request_refresh(self) -> None:
        """Request an early refresh, because a peer did not answer."""
        self._refresh.set()

    def run(self, stopping: threading.Event) -> None:
        """Refresh the addresses until `stopping` is set."""
        while not stopping.wait(DNS_RETRY_S):
            for member in sorted(self.wanted):
                self._hosts = {**self._hosts, member: self._host_of(member)}  # A copy, because other threads iterate.
                self._dns.refresh(self._hosts[member])
            self._refresh.wait(DNS_REFRESH_S)
            self._refresh.clear()


# ----------------------------------------------------------------------------------------------------------------------
# The HA loop as a failover mode: its threads, its peer API and its interface to the rest of the agent.

PATH = "/peer/lease"
PEER_TIMEOUT_S = 0.5
"""Timeout of a request to the other agents, in seconds."""
SERVER_TIMEOUT_S = 0.3
"""Timeout of a request to another member's server, in seconds."""
BUSY_INTERVAL_S, IDLE_INTERVAL_S = 0.1, 0.5
"""Seconds between passes of the HA loop while an action is in progress, and while idle."""
API_AFTER_S = 1.0
"""Maximum seconds by which the Lease client is delayed to let the local server start first."""
NO_REPLICA_TIMEOUT_S = 1.0
"""Seconds that a stopping primary waits for an in-sync replica before it gives up the switchover."""
DEMOTE_TIMEOUT_S = 5.0
"""Seconds for which the demotion of a busy server is retried before shutdown."""


class LeaseFailover:
    """The `FailoverMode` that lets the local server accept writes only while this member holds the Lease.

    When `VALKEY_AUTOMATIC_FAILOVER` is set, this is the only part of the agent that promotes a server. The reconciler
    then plans with `external_election` and `last_primary=holder`, and neither promotes nor switches over.
    """

    def __init__(
        self,
        environment: Environment,
        log: Log,
        *,
        duration_s: int,
        watch: ReplicationMonitor,
        held: Callable[[], bool],
        connect: Callable[[], ServerConnection],
        passwords: Callable[[], tuple[bytes, ...]],
        addresses: Callable[[], Mapping[Member, str]],
        endpoint_of: EndpointOf,
        spec: Callable[[], ReplicationSpec | None],
        failover_disabled: Callable[[], bool],
        disk_problem: Callable[[ServerState], str],
        loaded: Callable[[], DataState],
        api: Callable[[], Api],
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        """Wire up the HA loop, and create the fence file for watchdog.sh if it is missing.

        Args:
            duration_s: The Lease duration, in seconds.
            watch: The monitor of the local server.
            held: Returns whether no server is running and the startup gate is closed.
            connect: Returns an authenticated connection to the local server, or raises OSError or MalformedReplyError.
            passwords: Returns the instance's `_operator` passwords.
            addresses: Returns the addresses of the other agents.
            endpoint_of: Returns a member's endpoint. `host` is the name for `REPLICAOF`; `address` is "" while unknown.
            spec: Returns the desired state, or None until it is known.
            failover_disabled: Returns whether the spec disables automatic failover, so that this mode remains only
                until the Pod is replaced.
            disk_problem: Returns the disk error that makes the local server reject writes, or "".
            loaded: Returns the data that the server loaded at startup. Used until it has been a primary or in sync.
            api: Creates the API client on first use. May raise KubeError.
            on_change: Called when `primary` changes, to update the EndpointSlice and the role label. Must not block.

        Raises:
            OSError: The fence file or the state file cannot be read or written.
        """
        env = environment
        self._env, self._watch, self._addresses, self._on_change = env, watch, addresses, on_change
        self.endpoint_of, self._passwords = endpoint_of, passwords
        timing, persisted, fence = Timing(duration_s), PersistentState(env.run), Fence(env.run)
        me = HolderIdentity(env.member, persisted.token)
        self._wake = threading.Event()
        self._peer_api = PeerApi(env, passwords, PATH, "lease ")
        self._lease_client = LeaseClient(
            LeaseRef(env.namespace, env.instance, me),
            timing,
            api=api,
            clock=boot_time,
            log=log,
            on_change=self._wake.set,
        )
        self._controller = LeaseController(
            env.instance,
            me,
            timing,
            watch=watch,
            held=held,
            connect=lambda member: self._connected(connect, member),
            endpoint_of=endpoint_of,
            spec=spec,
            failover_disabled=failover_disabled,
            disk_problem=disk_problem,
            loaded=loaded,
            fence=fence,
            persisted=persisted,
            lease_client=self._lease_client,
            others=self,
            clock=boot_time,
            log=log,
            wake=self._wake.set,
        )
        self._sent_status: MemberStatus | None = None
        self._peers = Peers(env, self._peer_api, self._own_status, log)
        family = socket.AF_INET6 if ":" in env.address else socket.AF_INET
        self._names = PeerAddresses(env.host_of, family)
        self._known_addresses: tuple[dict[Member, str], dict[Member, str]] = ({}, {})
        self._notified_primary: Member | None = None
        self._role: tuple[ServerPhase, bool] | None = None
        self._failed: BaseException | None = None

    # --- Interface to the rest of the agent --------------------------------------------------------------------------

    @property
    def paths(self) -> Mapping[str, Callable[[http.Request], http.Response]]:
        """Return the HTTP handlers of this mode, by path."""
        return {PATH: self._handle_peer_request}

    def on_poll(self, state: ServerState) -> None:
        """Wake the HA loop if the server's phase or role changed. Call this after every poll."""
        role = (state.phase, state.is_replica)
        if role != self._role:
            self._role = role
            self._wake.set()

    @property
    def holder(self) -> Member | None:
        """Return the holder as last read, even if the Lease has expired; None if there is none or it is unknown."""
        cached = self._lease_client.observed
        return cached.lease.holder.member if cached is not None and cached.lease.holder is not None else None

    @property
    def is_primary(self) -> bool:
        """Return whether the local server is serving as a primary and its hard deadline has not passed."""
        until, state = self._controller.fence.until, self._watch.state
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

    @property
    def renewal_overdue_s(self) -> float:
        """Return the seconds since another member last renewed the Lease if that is overdue, and otherwise 0."""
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
        holder = self.holder
        if holder is None or holder == self._env.member:
            return StartAs("the Lease determines the primary")
        return StartAs(f"{holder} holds the Lease", replica_of=holder)

    def switch_over(self, deadline: float) -> str:
        """Switch over before the server stops, wait for the result, and return it as a log message.

        `deadline` is a `time.monotonic` value. Returns immediately if the server is not a primary. A primary that is
        briefly unresponsive, as during the fork for a full sync, still counts as one while its fence is armed.
        """
        began_at, was_primary = time.monotonic(), False
        while (now := time.monotonic()) < deadline:
            state = self._watch.refresh(POLL_TIMEOUT_S)
            if state.phase is ServerPhase.UNRESPONSIVE and self._controller.fence.until is not None:
                time.sleep(BUSY_INTERVAL_S / 2)
                continue
            if not state.serving:
                return f"switchover skipped: the server is {state.phase}"
            if state.is_replica:
                return (
                    "switchover complete: the server is a replica now"
                    if was_primary
                    else "no switchover needed: the server is a replica"
                )
            was_primary = True
            self._controller.switchover_deadline = boot_time() + (deadline - now)
            self._wake.set()
            if (
                not self._controller.in_sync
                and now - began_at > NO_REPLICA_TIMEOUT_S
                and self._controller.demote_for_shutdown()
            ):
                return "switchover skipped: no replica is in sync"
            time.sleep(BUSY_INTERVAL_S / 2)
        self._controller.demote_for_shutdown()
        return "switchover failed: no replica was promoted in time"

    def prepare_shutdown(self) -> None:
        """Demote the server and disarm the fence, so that the watchdog cannot interrupt its shutdown."""
        deadline = time.monotonic() + DEMOTE_TIMEOUT_S
        while (
            not self._controller.demote_for_shutdown()
            and self._watch.state.phase is not ServerPhase.DOWN
            and time.monotonic() < deadline
        ):
            time.sleep(BUSY_INTERVAL_S)

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Start the helper threads and run the HA loop until `stopping` is set. Re-raises a helper thread's error."""
        helpers: dict[str, Callable[[], None]] = {
            "lease-dns": lambda: self._names.run(stopping),
            "lease-fence": lambda: self._enforce_deadline(stopping),
            "lease-client": lambda: self._after_server_start(stopping, lambda: self._lease_client.run(stopping)),
            "lease-follow": lambda: self._after_server_start(stopping, lambda: self._lease_client.follow(stopping)),
        }
        for name, work in helpers.items():
            threading.Thread(target=self._run_helper, args=(name, work, stopping), name=name, daemon=True).start()
        while not stopping.is_set():
            beat()
            if self._failed is not None:
                raise self._failed
            self._names.wanted = self._controller.others
            busy = self._controller.run_pass()
            self._notify_primary_change()
            self._wake.wait(BUSY_INTERVAL_S if busy else IDLE_INTERVAL_S)
            self._wake.clear()

    # --- Peer API ----------------------------------------------------------------------------------------------------

    def query(self, own: LeaseSection, members: frozenset[Member]) -> Mapping[Member, LeaseSection]:
        """Send the status `own` to `members` in parallel and return their statuses, omitting those that time out."""
        self._update_addresses()
        self._sent_status = MemberStatus(own.member, lease=own)
        statuses = self._peers.query(members, PEER_TIMEOUT_S)
        if len(statuses) < len(members):
            self._names.request_refresh()
        return {member: status.lease for member, status in statuses.items() if status.lease is not None}

    def _update_addresses(self) -> None:
        """Update the peer addresses from the API server and DNS. The source that changed last wins."""
        for before, current in zip(self._known_addresses, (self._addresses(), self._names.addresses()), strict=True):
            changed = {member: at for member, at in current.items() if before.get(member) != at}
            before.update(changed)
            self._peers.update_addresses(changed)

    def _own_status(self) -> MemberStatus:
        assert self._sent_status is not None  # noqa: S101 - `query` has just set it
        return self._sent_status

    def _handle_peer_request(self, request: http.Request) -> http.Response:
        """Handle a peer's status request, which may also request a failsafe grant."""
        if request.method != "POST":
            return http.Response(405, b"method not allowed\n", {"Allow": "POST"})
        try:
            peer, nonce = self._peer_api.verify_request(request)
        except InvalidMessageError as error:
            return http.Response(403, f"{error}\n".encode())
        if peer.lease is None:
            return http.Response(400, b"the status has no Lease section\n")
        own = self._controller.handle_peer_status(peer.lease)
        return self._peer_api.build_response(peer.member, nonce, MemberStatus(own.member, lease=own))

    def _connected(self, connect: Callable[[], ServerConnection], member: Member) -> ServerConnection:
        if member == self._env.member:
            return connect()
        endpoint = self.endpoint_of(member)
        # Connect by IP address: the HA loop must not wait for DNS, which may have failed with the primary's machine.
        address = self._peers.addresses().get(member) or endpoint.address
        if not address:
            raise ConnectionError(f"the address of {member} is unknown")
        return connect_authenticated(
            address, endpoint.port, self._passwords(), SERVER_TIMEOUT_S, tls=tls_handshake(self._env)
        )

    # --- Threads -----------------------------------------------------------------------------------------------------

    def _enforce_deadline(self, stopping: threading.Event) -> None:
        while not stopping.wait(self._controller.enforce_deadline()):
            pass

    def _notify_primary_change(self) -> None:
        if self.primary != self._notified_primary:
            self._notified_primary = self.primary
            self._on_change()

    def _after_server_start(self, stopping: threading.Event, work: Callable[[], None]) -> None:
        """Run `work` once the server has started or `API_AFTER_S` has passed: importing the API client is slow."""
        deadline = time.monotonic() + API_AFTER_S
        while self._watch.state.phase is ServerPhase.DOWN and time.monotonic() < deadline:
            if stopping.wait(BUSY_INTERVAL_S / 2):
                return
        work()

    def _run_helper(self, name: str, work: Callable[[], None], stopping: threading.Event) -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001 - re-raised by `run`, which ends the process
            self._failed = error
        else:
            if not stopping.is_set():
                self._failed = RuntimeError(f"thread {name} exited unexpectedly")
        self._wake.set()
