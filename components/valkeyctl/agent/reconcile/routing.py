"""The routing loop, which maintains the EndpointSlices while the local server is the primary, or replicates a source.

It writes them when the primary role is confirmed and when the set of in-sync replicas changes, and checks them
periodically. If they select another member, it confirms the role after reading them, because a frozen or partitioned
primary may not know that it was replaced (ADR 14). It also updates the role labels, and disconnects clients after a
demotion. An API server outage blocks these tasks but does not affect the server.
"""

import math
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import closing, suppress

from valkeyctl.agent.config.render import read_mounted_zones
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.peers.desired_state import DesiredStateCache
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reconcile.role_labels import RoleLabels
from valkeyctl.agent.server.client import ServerLink, info_fields
from valkeyctl.agent.server.state import MAX_REPLICA_LAG_S, ServerState, in_sync_replicas
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError, ServerConnection
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.replication.clients import MAX_FENCE_S, Routing, close_clients, demote
from valkeyctl.dataplane.replication.model import NO_PRIMARY, is_relay
from valkeyctl.dataplane.view import Role
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import ApiConflictError, ApiForbiddenError, ApiNotFoundError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.endpointslices import (
    DesiredEndpoints,
    EndpointSlices,
    desired_endpoints,
    pods_in,
    read_endpoints,
    slice_path,
    update_slices,
)
from valkeyctl.kube.labels import primary_service_name
from valkeyctl.kube.pods.discovery import endpoint_of
from valkeyctl.kube.records.desired_state import read_desired_state
from valkeyctl.kube.records.status import write_empty

SOURCE = "routing"


KEYS_REPORT_RETRY_S = 15.0
"""The minimum number of seconds between writes, because a cache may be emptied and refilled constantly."""


class KeyPresenceReporter:
    """The part that records in the instance's status whether the primary has keys. Not thread-safe.

    The record distinguishes data loss from an empty dataset. Only an agent that has seen keys, or seen them removed,
    writes it, because a server that starts empty may have lost its data.
    """

    def __init__(self, local: LocalMember, desired_state: DesiredStateCache) -> None:
        self._local = local
        self._desired_state = desired_state
        self._last_observed: tuple[str, bool] | None = None
        """The server's run ID, and whether it had keys, at the last poll."""
        self._changed = False
        self._due_at = float("-inf")

    def update(self, live: ServerState, now: float) -> None:
        """Update the status after any change, even a reverted one, which `pulumi up` may have recorded.

        Does nothing without persistence. Raises KubeError, and then retries after `KEYS_REPORT_RETRY_S`.
        """
        observed = (live.run_id, live.has_keys)
        if observed != self._last_observed:
            is_same_process = self._last_observed is not None and self._last_observed[0] == live.run_id
            self._changed = live.has_keys or is_same_process
            self._last_observed = observed
        if not self._changed or now < self._due_at:
            return
        self._due_at = now + KEYS_REPORT_RETRY_S
        desired = self._desired_state.current
        if desired is None or not desired.persistent:
            return
        env = self._local.environment
        write_empty(self._local.api(), env.namespace, env.instance, empty=not live.has_keys)
        self._changed = False


ROUNDS_S = (0.1, 0.5, 2.0)
"""Seconds from the change of the Service to each round. Until kube-proxy has applied it, clients reconnect here."""
MIN_CHECK_S, MAX_CHECK_S = 0.03, 0.5
"""The range of seconds between checks of the Service. The interval grows with the time since the demotion."""


class ClientDisconnector:
    """The part that closes client connections after the local server is demoted. Not thread-safe.

    A client that stays connected to a demoted primary gets READONLY errors forever, or reads stale data. So its
    connection is closed, but only after the Service has stopped selecting this Pod; otherwise it would reconnect here.

    Attributes:
        due_at: The monotonic time at which `update` has work to do.
    """

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._was_primary = False
        self._demoted_at = math.inf
        self._deselected_at = math.inf
        self.due_at = math.inf

    def update(self, now: float, *, is_primary: bool) -> None:
        """Process one poll, and disconnect the clients if a round is due. Raises KubeError."""
        if is_primary:
            self._was_primary = True
            self.due_at = math.inf
        elif self._was_primary:
            self._was_primary = False
            self._deselected_at = math.inf
            self._demoted_at = self.due_at = now
        if now < self.due_at:
            return
        self.due_at = now + min(MAX_CHECK_S, max(MIN_CHECK_S, (now - self._demoted_at) / 5))
        if self._is_selected():
            return
        if now < self._deselected_at:
            self._deselected_at = now
            self.due_at = now + ROUNDS_S[0]
            return
        try:
            with closing(ServerLink(self._local.connect)) as server:
                if closed := close_clients(server):
                    self._local.log.info(SOURCE, f"closed {closed} client connections: this server is not the primary")
        except ValkeyctlError:
            return  # Either the server has exited and closed its connections, or a later call retries.
        rounds = (self._deselected_at + after_s for after_s in ROUNDS_S)
        self.due_at = next((at for at in rounds if at > now), math.inf)

    def _is_selected(self) -> bool:
        """Return whether the primary Service selects this Pod. Raises KubeError."""
        env = self._local.environment
        primary_slice = self._local.api().find(slice_path(env.namespace, primary_service_name(env.instance)))
        return primary_slice is not None and pods_in(primary_slice) == (env.pod,)


ENDPOINTS_CHECK_S = 15.0
"""Seconds between checks that the EndpointSlices are still correct."""
RETRY_S = 1.0
"""Seconds before the next attempt after an error, or while the primary role is unconfirmed."""
POLL_TIMEOUT_S = 0.5
ROUTE_TEST_TIMEOUT_S = 0.2
SELECT_ATTEMPTS = 3


class ClientRouter(Routing):
    """The loop that routes clients to the primary and to the in-sync replicas."""

    def __init__(self, local: LocalMember, group: ReplicationGroup, mode: FailoverMode) -> None:
        self._local = local
        self._group = group
        self._mode = mode
        self._manual = not mode.is_automatic
        """In manual mode, a primary counts as confirmed only if the EndpointSlices name it as the last one."""
        self._routed_replicas: tuple[Member, ...] | None = None
        """The in-sync replicas at the last write, or None unless this Pod is the primary and `-rw` selects it."""
        self._last_observed: tuple[str, float] | None = None
        """The version of the EndpointSlices, and the monotonic time at which it was first read."""
        self._is_selected = False
        """Whether `-rw` selected this Pod at the last read."""
        self._due_at = float("-inf")
        self._copy_routed: tuple[list[Member], float] | None = None
        """The replicas at the last check by the designated replica, and the monotonic time of the next check."""
        self._fenced_since = math.inf
        self._changes = ChangeLog(local.log, SOURCE)
        self._key_presence = KeyPresenceReporter(local, group.desired)
        self._labels = RoleLabels(local, group.desired)
        self._disconnector = ClientDisconnector(local)
        self.problems: tuple[str, ...] = ()
        """The problems that need a reconcile: an unconfirmed primary, or deleted EndpointSlices."""

    def run(self, worker: Worker) -> None:
        """Process each poll of the local server until the agent stops."""
        number = -1
        while worker.keep_running():
            due_s = max(MIN_CHECK_S, self._disconnector.due_at - time.monotonic())
            state = self._local.monitor.wait(after=number, timeout_s=min(POLL_TIMEOUT_S, due_s))
            number = state.number
            if not state.serving:
                continue
            try:
                self.update(state, time.monotonic())
            except ApiConflictError:
                self._due_at = float("-inf")
            except ValkeyctlError as error:
                self._due_at = time.monotonic() + RETRY_S
                self._changes.write(f"cannot update client routing: {error.problem}", warning=True)
            else:
                self._changes.last = ""

    def update(self, live: ServerState, now: float) -> None:
        """Process one poll, and update endpoints, labels, connections and key presence as due. Raises KubeError."""
        self._fenced_since = min(self._fenced_since, now) if live.is_fenced else math.inf
        if now - self._fenced_since > MAX_FENCE_S:
            self._local.log.warning(SOURCE, "demoting self: the switchover that fenced the server was interrupted")
            with closing(ServerLink(self._local.connect)) as server:
                demote(server, NO_PRIMARY)
            self._local.monitor.request_poll()
        self._disconnector.update(now, is_primary=live.is_primary)
        if live.is_fenced:
            self._routed_replicas = None
            self._due_at = float("-inf")
            return
        if not live.is_primary:
            self._routed_replicas = None
            self._due_at = float("-inf")
            self._route_to_copy(live, now)
            self._last_observed = None
            self._labels.update(Role.REPLICA, now)
            return
        self._copy_routed = None
        if not self._is_responsible():
            if self._routed_replicas is not None:
                self._routed_replicas = None
                self._last_observed = None  # The last read may predate this agent's own write of `-rw`.
                self._due_at = float("-inf")
            if self._last_observed is None and now >= self._due_at:
                self._read_slices()  # Read first, so that a later decision needs no second query.
            return
        replicas = tuple(sorted(in_sync_replicas(live, self._group.desired.member_at, max_lag_s=MAX_REPLICA_LAG_S)))
        if now >= self._due_at or (self._routed_replicas not in (None, replicas) and not self._changes.last):
            self._route_here(replicas, now)
        if self._routed_replicas is not None:
            self._key_presence.update(live, now)

    def _is_responsible(self) -> bool:
        """Return whether this agent maintains the EndpointSlices, given that its server has the primary role.

        The failover mode may know no primary, for example while most Sentinels are unreachable. The server that `-rw`
        selects still serves the clients then, so its agent must keep removing lost replicas from `-ro`.
        """
        if self._manual:
            return True
        primary = self._mode.primary
        if primary is None:
            return self._is_selected
        return primary == self._local.environment.member

    def _route_here(self, replicas: tuple[Member, ...], now: float) -> None:
        """Update the EndpointSlices and the labels, provided that the local server is still the primary."""
        env = self._local.environment
        slices, since = self._read_slices()
        if self._manual:
            may_route = slices.last_primary == env.pod
            retry_s = RETRY_S
        else:
            may_route = self._is_selected or self._is_confirmed(since)
            retry_s = 0.0
        if not may_route:
            self._routed_replicas = None
            self._due_at = now + retry_s
            return
        self._write(slices, DesiredEndpoints(rw=(env.endpoint,)))  # Writers need not wait for the replicas' addresses.
        self._write_readers(slices, replicas)
        if replicas != self._routed_replicas:
            self._labels.label_all()
        self._labels.update(Role.PRIMARY, now)
        # Check a new slice soon: the garbage collector may just be deleting it because of its previous owner.
        self._routed_replicas = replicas
        self._due_at = now + (ENDPOINTS_CHECK_S if self._is_selected else RETRY_S)

    def _route_to_copy(self, live: ServerState, now: float) -> None:
        """Route reads to the designated replica, which takes the place of the primary, and to its replicas."""
        if not (is_relay(live.upstream) and self._group.desired.has_source):
            self._copy_routed = None
            self.problems = ()
            return
        responsive = (replica for replica in live.online_replicas if (replica.lag_s or 0) < MAX_REPLICA_LAG_S)
        members = (self._group.desired.member_at(replica.at.host) for replica in responsive)
        replicas = sorted(filter(None, members))
        env = self._local.environment
        if self._copy_routed is not None and self._copy_routed[0] == replicas and now < self._copy_routed[1]:
            return
        self._copy_routed = replicas, now + RETRY_S
        slices, _ = self._read_slices()
        # Read after the slices, so that the writes below conflict with those of a member that is promoted meanwhile.
        state = read_desired_state(self._local.api(), env.namespace, env.instance)
        if state is not None and state.source is not None:
            self._write(slices, DesiredEndpoints(rw=(env.endpoint,)))
            self._write_readers(slices, replicas)
            self._copy_routed = replicas, now + ENDPOINTS_CHECK_S

    def _write_readers(self, slices: EndpointSlices, replicas: Sequence[Member]) -> None:
        env = self._local.environment
        readers = desired_endpoints(env.endpoint, self._endpoints_of(replicas)).ro or ()
        zones = read_mounted_zones(env)
        self._write(slices, DesiredEndpoints(ro=tuple(endpoint.with_zone(zones) for endpoint in readers)))

    def _write(self, slices: EndpointSlices, desired: DesiredEndpoints) -> None:
        for line in update_slices(self._local.api(), slices, desired):
            self._local.log.info(SOURCE, f"updated EndpointSlice {line}")

    def _is_confirmed(self, since: float) -> bool:
        """Return whether the local server is the primary by a decision made after the monotonic time `since`."""
        # The local server may have been demoted since the last poll.
        live = self._local.monitor.refresh(POLL_TIMEOUT_S)
        return live.is_primary and live.at >= since and self._mode.confirm_primary(since)

    def _read_slices(self) -> tuple[EndpointSlices, float]:
        """Return the EndpointSlices, and the monotonic time at which their version was first read. Raises KubeError."""
        env = self._local.environment
        try:
            slices = read_endpoints(self._local.api(), env.namespace, env.instance)
        except ApiNotFoundError:
            self.problems = ("the EndpointSlices of the Services are missing",)
            raise
        self._is_selected = slices.points_to(env.pod)
        not_selected = self._manual and self._copy_routed is None and slices.last_primary != env.pod
        self.problems = (
            ("this server is a primary, but the primary Service does not select it",) if not_selected else ()
        )
        if self._last_observed is None or self._last_observed[0] != slices.version:
            self._last_observed = (slices.version, time.monotonic())
        return slices, self._last_observed[1]

    def route_to(self, primary: Member, timeout_s: float, /) -> None:
        """Move the primary Service from this Pod to `primary`, and wait until kube-proxy has followed. Thread-safe."""
        writer = threading.Thread(target=self._move_service, args=(primary, timeout_s), name="switchover", daemon=True)
        writer.start()
        writer.join(timeout_s)

    def _move_service(self, successor: Member, timeout_s: float) -> None:
        env = self._local.environment
        try:
            self._select(successor)
        except ValkeyctlError as error:
            self._local.log.warning(SOURCE, f"cannot route clients to {successor}: {error.problem}")
        with suppress(OSError, MalformedReplyError), self._local.connect() as local:
            host = f"{primary_service_name(env.instance)}.{env.domain.partition('.')[2]}"
            address = str(socket.getaddrinfo(host, None)[0][4][0])
            Poll("kube-proxy", timeout_s, MIN_CHECK_S).until(lambda: self._leads_elsewhere(address, local))

    def _select(self, successor: Member) -> None:
        """Make the primary Service select `successor` if it still selects this Pod. Raises KubeError."""
        env = self._local.environment
        for _ in range(SELECT_ATTEMPTS):
            slices = read_endpoints(self._local.api(), env.namespace, env.instance)
            if slices.last_primary != env.pod or not (endpoints := self._endpoints_of([successor])):
                return
            # The other writer can be the successor's agent, or this one with a slow write from before the switchover.
            with suppress(ApiConflictError):
                self._write(slices, DesiredEndpoints(rw=tuple(endpoints)))
                return
            live = self._local.monitor.refresh(POLL_TIMEOUT_S)
            if live.is_primary and not live.is_fenced:
                return

    def _leads_elsewhere(self, address: str, local: ServerConnection) -> bool:
        """Return whether a new connection to the Service's `address` reaches another server than the `local` one.

        Other agents can add endpoints to the Service, so it gets no password. `RESET` needs none, and is counted.
        """

        def resets() -> str | None:
            return info_fields(local.execute(("INFO", "commandstats"))[0]).get("cmdstat_reset")

        env = self._local.environment
        try:
            before = resets()
            with ServerConnection(address, env.client_port, ROUTE_TEST_TIMEOUT_S, tls_handshake(env)) as link:
                return link.execute(("RESET",)) == [b"RESET"] and resets() == before
        except OSError, MalformedReplyError:  # Some networks do not route a Pod's connection back to itself.
            return False

    def _endpoints_of(self, members: Sequence[Member]) -> list[Endpoint]:
        """Look up the members' endpoints in the API server. Skips Pods to which a scale-in has revoked access."""
        env = self._local.environment
        endpoints = list[Endpoint]()
        for member in members:
            try:
                pod = self._local.api().find(path_of("v1", "pods", env.namespace, pod_name(env.instance, member)))
            except ApiForbiddenError:
                continue
            endpoint = None if pod is None else endpoint_of(pod, env.namespace, env.instance, env.client_port)
            if endpoint is not None:
                endpoints.append(endpoint)
        self._group.peers.update_addresses({endpoint.member: endpoint.address for endpoint in endpoints})
        return endpoints
