"""Routing of clients to the primary: EndpointSlices, role labels and `CLIENT KILL`."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress

from valkeyctl.agent.desired_state import DesiredStateCache
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.base import FailoverMode, ManualMode
from valkeyctl.agent.log import Log
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.runtime import Runtime
from valkeyctl.agent.server.client import MalformedReplyError, ServerConnection
from valkeyctl.agent.server.state import ReplicationServerState, in_sync_replicas, replication_state
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.api.client import Api, path_of
from valkeyctl.kube.api.errors import ApiConflictError, ApiForbiddenError, ApiNotFoundError
from valkeyctl.kube.endpointslices import (
    EndpointSlices,
    desired_endpoints,
    pods_in,
    read_endpoints,
    slice_path,
    update_slices,
)
from valkeyctl.kube.labels import ROLE_LABEL, primary_service_name
from valkeyctl.kube.pods.discovery import endpoint_of
from valkeyctl.kube.records.status import write_empty

SOURCE = "routing"

# ----------------------------------------------------------------------------------------------------------------------
# Disconnection of clients after a demotion.
#
# A client that stays connected to a demoted primary gets READONLY errors forever, or reads stale data. So its
# connection is closed, but only after the Service has stopped selecting this Pod; otherwise it would reconnect here.

DISCONNECT_RETRY_S = 2.0
"""Seconds between rounds. Endpoint changes take about a second to propagate, so some clients reconnect here."""
SELECTION_CHECK_S = 0.3
DISCONNECT_ROUNDS = 2
CLIENT_TYPES = ("normal", "pubsub")
"""The client types to disconnect. A subscriber has the type `pubsub` even if it also writes, as RESP3 allows."""


class ClientDisconnector:
    """The part that closes client connections after the local server is demoted. Not thread-safe."""

    def __init__(
        self,
        connect: Callable[[], ServerConnection],
        selects_this_pod: Callable[[], bool],
        members: Callable[[], Collection[str]],
        log: Log,
    ) -> None:
        """Create the disconnector.

        Args:
            connect: Returns an authenticated connection, or raises OSError or MalformedReplyError.
            selects_this_pod: Returns whether the primary Service selects this Pod. May raise KubeError.
            members: Returns the IP addresses of the instance's Pods.
        """
        self._connect, self._selects_this_pod, self._members, self._log = connect, selects_this_pod, members, log
        self._was_primary = False
        self._rounds = 0
        self._due_at = float("-inf")

    def update(self, now: float, *, is_primary: bool) -> None:
        """Process one poll, and disconnect the clients if a round is due. Raises KubeError."""
        if is_primary:
            self._was_primary, self._rounds = True, 0
        elif self._was_primary:
            self._was_primary, self._rounds, self._due_at = False, DISCONNECT_ROUNDS, now
        if not self._rounds or now < self._due_at:
            return
        self._due_at = now + SELECTION_CHECK_S
        if self._selects_this_pod():
            return
        try:
            self._kill_clients()
        except (OSError, MalformedReplyError):
            return  # Either the server has exited and closed its connections, or a later call retries.
        self._rounds, self._due_at = self._rounds - 1, now + DISCONNECT_RETRY_S

    def _kill_clients(self) -> None:
        with self._connect() as link:
            replies = link.execute(*(("CLIENT", "LIST", "TYPE", kind) for kind in CLIENT_TYPES))
            lists = [entry.decode(errors="replace") for entry in replies if isinstance(entry, bytes)]
            client_ids = [client for entry in lists for client in external_client_ids(entry, self._members())]
            if client_ids:
                link.execute(*(("CLIENT", "KILL", "ID", entry) for entry in client_ids))
        if client_ids:
            self._log.info(SOURCE, f"closed {len(client_ids)} client connections: this server is no longer the primary")


def external_client_ids(reply: str, members: Collection[str]) -> Iterator[str]:
    """Yield the IDs of the external clients in a `CLIENT LIST` reply.

    Internal clients are the addresses in `members`, system users (with the prefix `_`), and connections from within the
    Pod: over loopback, as `pulumi up` connects, or over the Unix socket, whose path appears as the address.
    """
    for line in reply.splitlines():
        fields = {name: value for name, _, value in (word.partition("=") for word in line.split(" "))}
        internal = _host(fields["addr"]) in members or fields.get("user", "").startswith("_")
        local_host = _host(fields["laddr"])
        if not internal and local_host not in ("127.0.0.1", "::1") and not local_host.startswith("/"):
            yield fields["id"]


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


# ----------------------------------------------------------------------------------------------------------------------
# The record of whether the dataset has keys, which distinguishes data loss from an empty dataset.
#
# Only an agent that has seen keys, or seen them removed, writes it. A server that starts empty may have lost its data.

KEYS_REPORT_RETRY_S = 15.0
"""The minimum number of seconds between writes, because a cache may be emptied and refilled constantly."""


class KeyPresenceReporter:
    """The part that records in the instance's status whether the primary has keys. Not thread-safe."""

    def __init__(self, environment: Environment, desired_state: DesiredStateCache, api: Callable[[], Api]) -> None:
        self._environment = environment
        self._desired_state = desired_state
        self._api = api
        self._last_observed: tuple[str, bool] | None = None
        """The server's run ID, and whether it had keys, at the last poll."""
        self._changed = False
        self._due_at = float("-inf")

    def update(self, live: ReplicationServerState, now: float) -> None:
        """Update the status after any change, even a reverted one, which `pulumi up` may have recorded.

        Does nothing without persistence. Raises KubeError, and then retries after `KEYS_REPORT_RETRY_S`.
        """
        run_id, has_keys = observed = live.fields.get("run_id", ""), live.has_keys
        if observed != self._last_observed:
            self._changed = has_keys or (self._last_observed is not None and self._last_observed[0] == run_id)
            self._last_observed = observed
        if not self._changed or now < self._due_at:
            return
        self._due_at = now + KEYS_REPORT_RETRY_S
        desired = self._desired_state.current
        if desired is None or not desired.persistent:
            return
        env = self._environment
        write_empty(self._api(), env.namespace, env.instance, empty=not has_keys)
        self._changed = False


# ----------------------------------------------------------------------------------------------------------------------
# The role labels of the Pods. They are for users and their selectors; this project does not rely on them.
#
# The primary's agent labels all Pods, because a former primary on a lost Kubernetes node cannot relabel itself. It
# labels the others first, so that two Pods never have the primary label. Each agent also repairs its own Pod's label.

LABEL_CHECK_S = 15.0
"""Seconds between checks of the local Pod's label."""
LABEL_DELAY_S = 20.0
"""Seconds from a role change to the first check. By then, the primary's agent has written the label."""


class RoleLabels:
    """The writer of the Pods' role labels. Not thread-safe. Its methods raise KubeError."""

    def __init__(
        self, environment: Environment, desired_state: DesiredStateCache, api: Callable[[], Api], log: Log
    ) -> None:
        self._environment = environment
        self._desired_state = desired_state
        self._api = api
        self._log = log
        self._role: Role | None = None
        self._due_at = float("-inf")

    def label_all(self) -> None:
        """Label the other Pods as replicas, and then this Pod as the primary. Idempotent."""
        for member in self._desired_state.others:
            # A scale-in revokes access to a Pod before it deletes the Pod.
            with suppress(ApiForbiddenError):
                self._label(pod_name(self._environment.instance, member), Role.REPLICA)
        self._label(self._environment.pod, Role.PRIMARY)

    def update(self, role: Role, now: float) -> None:
        """Repair the local Pod's label if a check is due."""
        if role is not self._role:
            self._role, self._due_at = role, now + LABEL_DELAY_S
        if now < self._due_at:
            return
        self._due_at = now + LABEL_CHECK_S
        self._label(self._environment.pod, role)

    def _label(self, pod: str, role: Role) -> None:
        """Set a Pod's role label, unless it is already correct or the Pod does not exist."""
        path = path_of("v1", "pods", self._environment.namespace, pod)
        current = self._api().find(path)
        if current is None or (current["metadata"].get("labels") or {}).get(ROLE_LABEL) == role:
            return
        self._api().merge(path, {"metadata": {"labels": {ROLE_LABEL: str(role)}}})
        self._log.info(SOURCE, f"labeled Pod {pod} as {role}")


# ----------------------------------------------------------------------------------------------------------------------
# The routing loop, which maintains the EndpointSlices while the local server is the primary.
#
# It writes them when the primary role is confirmed and when the set of in-sync replicas changes, and checks them
# periodically. If they select another member, it confirms the role after reading them, because a frozen or partitioned
# primary may not know that it was replaced (ADR 0014). It also updates the role labels, and disconnects clients after a
# demotion. An API server outage blocks these tasks but does not affect the server.

ENDPOINTS_CHECK_S = 15.0
"""Seconds between checks that the EndpointSlices are still correct."""
RETRY_S = 1.0
"""Seconds before the next attempt after an error, or while the primary role is unconfirmed."""
POLL_TIMEOUT_S = 0.5
PEER_TIMEOUT_S = 0.5
MAX_REPLICA_LAG_S = 10.0
"""Seconds without an acknowledgment after which a replica gets no more read traffic.

Replicas acknowledge once a second, but a primary keeps listing a replica on a lost machine for a minute.
"""


class ClientRouter:
    """The loop that routes clients to the primary and to the in-sync replicas."""

    def __init__(
        self,
        runtime: Runtime,
        desired_state: DesiredStateCache,
        peers: Peers,
        api: Callable[[], Api],
        mode: FailoverMode,
        *,
        connect: Callable[[], ServerConnection],
    ) -> None:
        """Create the loop. `connect` returns an authenticated connection, or raises OSError or MalformedReplyError."""
        self._runtime = runtime
        self._desired_state = desired_state
        self._peers = peers
        self._api = api
        self._mode = mode
        self._manual = isinstance(mode, ManualMode)
        """In manual mode, a primary counts as confirmed only if the EndpointSlices already select it."""
        self._routed_replicas: tuple[Member, ...] | None = None
        """The in-sync replicas at the last write, or None unless this Pod is the confirmed, selected primary."""
        self._last_observed: tuple[str, float] | None = None
        """The version of the EndpointSlices, and the monotonic time at which it was first read."""
        self._due_at = float("-inf")
        self._last_warning = ""
        self._key_presence = KeyPresenceReporter(runtime.environment, desired_state, api)
        self._labels = RoleLabels(runtime.environment, desired_state, api, runtime.log)
        env = runtime.environment
        self._disconnector = ClientDisconnector(
            connect, self._is_selected, lambda: (env.address, *peers.addresses().values()), runtime.log
        )
        self.problems: tuple[str, ...] = ()
        """The problems that need a reconcile: an unconfirmed primary, or deleted EndpointSlices."""

    def run(self) -> None:
        """Process each poll of the local server until the agent stops."""
        number = -1
        while not self._runtime.stopping.is_set():
            state = self._runtime.server.wait(after=number, timeout_s=POLL_TIMEOUT_S)
            number = state.number
            self._runtime.beat(SOURCE)
            live = replication_state(state)
            if live is None:
                continue
            try:
                self.update(live, time.monotonic())
            except ApiConflictError:
                self._due_at = float("-inf")
            except ValkeyctlError as error:
                self._due_at = time.monotonic() + RETRY_S
                self._warn_once(f"cannot update client routing: {error.problem}")
            else:
                self._last_warning = ""

    def update(self, live: ReplicationServerState, now: float) -> None:
        """Process one poll, and update endpoints, labels, connections and key presence as due. Raises KubeError."""
        self._disconnector.update(now, is_primary=live.is_primary)
        if not live.is_primary:
            self._routed_replicas, self._last_observed, self._due_at, self.problems = None, None, float("-inf"), ()
            self._labels.update(Role.REPLICA, now)
            return
        if not self._manual and self._mode.primary != self._runtime.environment.member:
            if self._routed_replicas is not None:
                self._routed_replicas, self._due_at = None, float("-inf")
            if self._last_observed is None and now >= self._due_at:
                self._read_slices()  # Read first, so that a later decision needs no second query.
            return
        replicas = tuple(sorted(in_sync_replicas(live, self._desired_state.member_at, max_lag_s=MAX_REPLICA_LAG_S)))
        if now >= self._due_at or (self._routed_replicas not in (None, replicas) and not self._last_warning):
            self._route_here(replicas, now)
        if self._routed_replicas is not None:
            self._key_presence.update(live, now)

    def _route_here(self, replicas: tuple[Member, ...], now: float) -> None:
        """Update the EndpointSlices and the labels, provided that the local server is still the primary."""
        env = self._runtime.environment
        me = Endpoint(env.member, env.pod, env.host, env.address, env.client_port)
        desired = desired_endpoints(me, self._endpoints_of(replicas))
        slices, since = self._read_slices()
        if not slices.points_to(env.pod) and (self._manual or not self._is_confirmed(since)):
            self._routed_replicas, self._due_at = None, now + (RETRY_S if self._manual else 0.0)
            return
        for line in update_slices(self._api(), slices, desired):
            self._runtime.log.info(SOURCE, f"updated EndpointSlice {line}")
        if replicas != self._routed_replicas:
            self._labels.label_all()
        self._labels.update(Role.PRIMARY, now)
        self._routed_replicas, self._due_at = replicas, now + ENDPOINTS_CHECK_S

    def _is_confirmed(self, since: float) -> bool:
        """Return whether the local server is the primary by a decision made after the monotonic time `since`."""
        # The local server may have been demoted since the last poll.
        live = replication_state(self._runtime.server.refresh(POLL_TIMEOUT_S))
        return live is not None and live.is_primary and live.at >= since and self._mode.confirm_primary(since)

    def _read_slices(self) -> tuple[EndpointSlices, float]:
        """Return the EndpointSlices, and the monotonic time at which their version was first read. Raises KubeError."""
        env = self._runtime.environment
        try:
            slices = read_endpoints(self._api(), env.namespace, env.instance)
        except ApiNotFoundError:
            self.problems = ("the EndpointSlices of the Services are missing",)
            raise
        not_selected = self._manual and not slices.points_to(env.pod)
        self.problems = (
            ("this server is a primary, but the primary Service does not select it",) if not_selected else ()
        )
        if self._last_observed is None or self._last_observed[0] != slices.version:
            self._last_observed = (slices.version, time.monotonic())
        return slices, self._last_observed[1]

    def route_to_new_primary(self) -> None:
        """Route clients to the new primary after a preStop switchover. Only the manual failover mode needs this."""
        live = replication_state(self._runtime.server.state)
        if not self._manual or live is None or live.upstream is None:
            return
        successor, env = self._desired_state.member_at(live.upstream.host), self._runtime.environment
        try:
            slices = read_endpoints(self._api(), env.namespace, env.instance)
            statuses = self._peers.query(self._desired_state.others, PEER_TIMEOUT_S)
            if successor is None or successor not in statuses or not statuses[successor].is_primary:
                return
            others = [m for m, status in statuses.items() if status.linked and status.upstream == successor]
            update_slices(
                self._api(),
                slices,
                desired_endpoints(next(iter(self._endpoints_of([successor])), None), self._endpoints_of(others)),
            )
        except ValkeyctlError as error:
            self._warn_once(f"cannot route clients to {successor}: {error.problem}")

    def _is_selected(self) -> bool:
        """Return whether the primary Service selects this Pod. Raises KubeError."""
        env = self._runtime.environment
        primary_slice = self._api().find(slice_path(env.namespace, primary_service_name(env.instance)))
        return primary_slice is not None and pods_in(primary_slice) == (env.pod,)

    def _endpoints_of(self, members: Sequence[Member]) -> list[Endpoint]:
        """Look up the members' endpoints in the API server. Skips Pods to which a scale-in has revoked access."""
        env, endpoints = self._runtime.environment, list[Endpoint]()
        for member in members:
            try:
                pod = self._api().find(path_of("v1", "pods", env.namespace, pod_name(env.instance, member)))
            except ApiForbiddenError:
                continue
            endpoint = None if pod is None else endpoint_of(pod, env.namespace, env.instance, env.client_port)
            if endpoint is not None:
                endpoints.append(endpoint)
        self._runtime.peers.update_addresses({endpoint.member: endpoint.address for endpoint in endpoints})
        return endpoints

    def _warn_once(self, text: str) -> None:
        if text != self._last_warning:
            self._last_warning = text
            self._runtime.log.warning(SOURCE, text)
