"""The loop that keeps the first member's server attached to the source, for as long as the desired state has one.

A full sync from the source overwrites the local data, which must never happen after the cutover. Each connection of the
relay therefore requires a desired state that is read from the API server after the server has connected.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.config.live import ConfigSetError, config_get
from valkeyctl.agent.desired_state import DesiredStateCache
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import MalformedReplyError, ServerConnection, info_fields
from valkeyctl.agent.server.state import replication_state
from valkeyctl.agent.server.tls import mounted_certificates
from valkeyctl.agent.source import connection
from valkeyctl.agent.source.relay import Relay
from valkeyctl.agent.source.report import (
    CAPACITY_SETTINGS,
    SourceProblem,
    SourceReport,
    capacity_problem,
    describe_server,
    incompatibility,
)
from valkeyctl.dataplane.auth.acl import REPLICATION
from valkeyctl.dataplane.connection.tls import context_of, load_pair
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import key_count
from valkeyctl.dataplane.model import one_line
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.endpointslices import slice_path, with_endpoints
from valkeyctl.kube.labels import primary_service_name
from valkeyctl.kube.leases.primary import read_primary_lease
from valkeyctl.kube.records.desired_state import SourceConfig, read_desired_state

LOG_SOURCE = "source"
POLL_TIMEOUT_S = 0.5
MAX_FULL_SYNCS = 3
"""Consecutive failed full syncs after which attempts are delayed, because each makes the source fork."""
FULL_SYNC_RETRY_S, REFUSAL_RETRY_S = 60.0, 15.0
"""Seconds before the next attempt after repeated full syncs, and after the source refused to replicate."""
ENDPOINTS_CHECK_S = 15.0
_FAILED_SYNCS = SourceProblem(
    f"the full sync from the source failed {MAX_FULL_SYNCS} times, and is now retried once a minute",
    "the server cannot load the source's RDB, or the source closes the connection",
    "See the logs of both servers. Add the source's `modules`, or raise its `client-output-buffer-limit replica`.",
)


class SourceFollower:
    """The replication of the local server from the source. `run_pass` runs in one thread, and `report` in any.

    Attributes:
        problems: The problems that need a reconcile. No agent routes clients while there is no primary.
    """

    def __init__(self, local: LocalMember, desired: DesiredStateCache) -> None:
        self._local, self._desired = local, desired
        self._env, self._monitor, self._log = local.environment, local.monitor, local.log
        self._session: SourceSession | None = None
        self._latest: tuple[float, SourceReport] | None = None
        self._endpoints_due_at = float("-inf")
        self.problems: tuple[str, ...] = ()

    @property
    def is_active(self) -> bool:
        """Return whether the relay is open."""
        return self._session is not None

    def report(self) -> SourceReport | None:
        """Return the latest observation, or None if there is no source."""
        latest = self._latest
        return None if latest is None else replace(latest[1], age_s=time.monotonic() - latest[0])

    def run_pass(self) -> None:
        """Read the desired state, and then observe the source and attach the server to it, or close the relay."""
        began_at = time.monotonic()
        self._apply_desired_state()
        session = self._session
        if session is None:
            return
        report = self._observe(session)
        self._latest = began_at, report
        # The checks need the local server's version and settings.
        session.is_usable = report.problem is None and self._monitor.state.serving
        if report.problem is not None:
            self._log.warning(LOG_SOURCE, str(report.problem))
        try:
            if session.is_usable:
                self._attach(session)
            self._check_endpoints()
        except (OSError, MalformedReplyError, ValkeyctlError) as error:
            self._log.warning(LOG_SOURCE, f"cannot attach the server to {session.source.address}: {error}")

    def _apply_desired_state(self) -> None:
        """Open or close the relay. An open link survives an API server outage and a deleted desired state."""
        try:
            state = read_desired_state(self._local.api(), self._env.namespace, self._env.instance)
        except ValkeyctlError as error:
            self._log.warning(LOG_SOURCE, f"cannot read the desired state: {error.problem}")
            return
        self._desired.store(state)
        session = self._session
        if state is None or state.source == (session and session.source):
            return
        if session is not None:
            session.close()
            self._log.info(LOG_SOURCE, f"stopped replicating from {session.source.address}: the spec has changed")
        self._session, self._latest, self.problems = None, None, ()
        if (source := state.source) is not None:
            passwords = AppliedConfig(self._env.run).passwords
            relay = Relay(partial(self._open, source), lambda: passwords(REPLICATION).accepted, self._tls_context)
            self._session = SourceSession(source, relay)

    def _observe(self, session: SourceSession) -> SourceReport:
        try:
            info = session.query(self._local)
            return self._compare(session, info)
        except ValkeyctlError as error:
            problem = SourceProblem(error.what, error.cause, error.remedy)
        except (LookupError, ValueError):
            problem = SourceProblem(f"{session.source.address} is not a Redis or Valkey server")
        return SourceReport(linked=self._linked_server(session) is not None, problem=problem)

    def _compare(self, session: SourceSession, info: Mapping[str, str]) -> SourceReport:
        """Compare the source's `INFO` with the local server. Raises LookupError or ValueError if it is malformed."""
        # Polled after the source, so that a lag of 0 means that everything that the source had is applied.
        version = self._monitor.refresh(POLL_TIMEOUT_S).fields.get("valkey_version", "")
        report = SourceReport(
            server=describe_server(info),
            keys=key_count(info),
            dataset_bytes=int(info.get("used_memory_dataset", "0")),
            received_bytes=session.relay.received_bytes,
            idle_s=session.idle_s,
            problem=incompatibility(info, version),
        )
        local = self._linked_server(session)
        if local is None:
            shortage = capacity_problem(info, self._capacity())
            return replace(report, problem=report.problem or shortage or session.retry_problem())
        session.relay.full_syncs = 0
        same_stream = info.get("master_replid") == local.history.replication_id
        lag = max(0, int(info["master_repl_offset"]) - local.history.offset) if same_stream else None
        return replace(report, linked=True, lag_bytes=lag, comparable=local.has_offset)

    def _linked_server(self, session: SourceSession) -> ServerView | None:
        """Return the local server's state if it is in sync through the relay, and otherwise None."""
        local = replication_state(self._monitor.state)
        is_linked = local is not None and local.linked and local.upstream == session.relay.address
        return local.view(self._env.endpoint) if local is not None and is_linked else None

    def _capacity(self) -> Mapping[str, str]:
        """Return the local server's `CAPACITY_SETTINGS`, or none if it does not respond."""
        with suppress(OSError, MalformedReplyError, ConfigSetError), self._local.connect() as link:
            return config_get(link, CAPACITY_SETTINGS)
        return {}

    def _attach(self, session: SourceSession) -> None:
        """Point the local server at the relay, unless it is a primary. Idempotent."""
        local, address = replication_state(self._monitor.state), session.relay.address
        if local is None or local.upstream in (None, address) or not self._may_replicate(session.source):
            return
        with self._local.connect() as link:
            if info_fields(link.execute(("INFO", "replication"))[0]).get("role") == "slave":
                link.execute(("REPLICAOF", address.host, address.port))
                self._log.info(LOG_SOURCE, f"replicating from {session.source.address} through {address}")
        self._monitor.request_poll()

    def _may_replicate(self, source: SourceConfig) -> bool:
        """Return whether the desired state has `source` now, and no member was promoted by hand. Raises KubeError."""
        api, env = self._local.api(), self._env
        state = read_desired_state(api, env.namespace, env.instance)
        lease = read_primary_lease(api, env.namespace, env.instance)
        return state is not None and state.source == source and (lease is None or lease.holder is None)

    def _open(self, source: SourceConfig) -> ServerConnection:
        """Return a connection for the relay, which calls this in its own thread. Raises OSError."""
        session = self._session
        with suppress(ValkeyctlError):
            if session is not None and session.may_connect and self._may_replicate(source):
                return connection.connect(self._local.api(), self._env.namespace, source)
        raise ConnectionRefusedError("the source must not or cannot be replicated now")

    def _tls_context(self) -> ssl.SSLContext | None:
        certificates = mounted_certificates(self._env)
        if certificates is None:
            return None
        context = context_of(certificates, ssl.PROTOCOL_TLS_SERVER)
        load_pair(context, certificates.certificate, certificates.key)
        return context

    def _check_endpoints(self) -> None:
        if time.monotonic() < self._endpoints_due_at:
            return
        self._endpoints_due_at = time.monotonic() + ENDPOINTS_CHECK_S
        with suppress(KubeError):
            current = self._local.api().find(slice_path(self._env.namespace, primary_service_name(self._env.instance)))
            is_outdated = current is None or with_endpoints(current, (self._env.endpoint,)) is not None
            self.problems = ("the primary Service does not select this Pod",) if is_outdated else ()


class SourceSession:
    """The relay to one source, and the connection over which that source is observed.

    Attributes:
        is_usable: The last observation found no problem.
        idle_s: Seconds for which the source had accepted no write when it was last queried.
    """

    def __init__(self, source: SourceConfig, relay: Relay) -> None:
        self.source, self.relay = source, relay
        self.is_usable = False
        self.idle_s = 0.0
        self._link: ServerConnection | None = None
        self._writes: tuple[str | None, ...] = ()
        self._written_at = 0.0
        self._retry_at: float | None = None

    @property
    def may_connect(self) -> bool:
        """Return whether the relay may open another connection to the source."""
        relay = self.relay
        return self.is_usable and not relay.refusal and (relay.full_syncs < MAX_FULL_SYNCS or relay.is_connected)

    def query(self, local: LocalMember) -> Mapping[str, str]:
        """Return the source's `INFO` fields, and update `idle_s`. Raises a ValkeyctlError."""
        link, self._link = self._link or connection.connect(local.api(), local.environment.namespace, self.source), None
        try:
            info = connection.read_info(link, self.source)
        except ValkeyctlError:
            link.close()
            raise
        self._link, now = link, time.monotonic()
        # Not the replication offset, which also advances with `PING`, expired keys and the messages of Sentinels.
        writes = (info.get("run_id"), info.get("rdb_changes_since_last_save") or info.get("master_repl_offset"))
        if writes != self._writes:
            self._writes, self._written_at = writes, now
        self.idle_s = now - self._written_at
        return info

    def retry_problem(self) -> SourceProblem | None:
        """Return why attempts are delayed, or None. When the delay has passed, allow one more attempt."""
        relay, now = self.relay, time.monotonic()
        if relay.refusal:
            what = f"{self.source.address} refused to replicate"
            problem = SourceProblem(what, one_line(relay.refusal), connection.PERMISSIONS_REMEDY)
        elif relay.full_syncs >= MAX_FULL_SYNCS and not relay.is_connected:
            problem = _FAILED_SYNCS
        else:
            self._retry_at = None
            return None
        self._retry_at = self._retry_at or now + (REFUSAL_RETRY_S if relay.refusal else FULL_SYNC_RETRY_S)
        if now < self._retry_at:
            return problem
        relay.refusal, relay.full_syncs, self._retry_at = "", min(relay.full_syncs, MAX_FULL_SYNCS - 1), None
        return None

    def close(self) -> None:
        """Close the relay and the connection. Idempotent."""
        self.relay.close()
        if self._link is not None:
            self._link.close()
