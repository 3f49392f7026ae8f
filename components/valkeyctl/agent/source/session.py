"""The link of the designated replica to one source: its observation, and the admission of the relay's connections.

A full sync overwrites the local data. The relay may therefore connect only if, after the local server has connected,
the desired state still has the source, and the very server that it has reached continues the data.
"""

import ssl
import threading
import time
from collections import deque
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace

from valkeyctl.agent.config.live import ConfigSetError, config_get
from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import KeptConnection
from valkeyctl.agent.server.tls import mounted_certificates
from valkeyctl.agent.source import connection
from valkeyctl.agent.source.relay import Relay
from valkeyctl.agent.source.report import (
    CAPACITY_SETTINGS,
    SourceProblem,
    SourceReport,
    capacity_problem,
    describe_server,
    divergence_remedy,
    incompatibility,
    link_problem,
    waiting_client_name,
)
from valkeyctl.dataplane.auth.acl import REPLICATION
from valkeyctl.dataplane.command_counts import CHANGES, has_changed_by_write
from valkeyctl.dataplane.connection.tls import context_of, load_pair
from valkeyctl.dataplane.connection.wire import MalformedReplyError, ServerConnection
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import key_count
from valkeyctl.dataplane.model import CONSENT_LINE, one_line
from valkeyctl.dataplane.replication.model import History, ServerView, commit_address, history_of, server_view
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.leases.primary import read_primary_lease
from valkeyctl.kube.records.desired_state import SourceConfig, read_desired_state
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.kube.records.status import read_status, write_source

POLL_TIMEOUT_S = 0.5
RECORD_INTERVAL_S = 10.0
"""Seconds between writes of the `SourceRecord` while the replication ID stays the same."""
MAX_FULL_SYNCS = 3
"""Consecutive failed full syncs after which attempts are delayed, because each makes the source fork."""
FULL_SYNC_RETRY_S = 60.0
"""Seconds before the next attempt after repeated full syncs."""
REFUSAL_RETRY_S = 15.0
"""Seconds before the next attempt after the source refused to replicate."""
_FAILED_SYNCS = SourceProblem(
    f"the full sync from the source failed {MAX_FULL_SYNCS} times, and is now retried once a minute",
    "the server cannot load the source's RDB, or the source closes the connection",
    "See the logs of both servers. Add the source's `modules`, or raise its memory limit as its `valkeyctl status` "
    "suggests. For a source outside this project, raise its `client-output-buffer-limit replica`.",
)


MAX_SAMPLES = 3600
"""The number of observations that are kept while the instance lags. Beyond that, its lag is overstated."""


@dataclass(frozen=True)
class SourceSample:
    """One observation of the source, at the Unix time `at`."""

    at: float
    history: History
    uptime_s: int


def divergence(record: SourceRecord | None, source: SourceSample) -> str:
    """Return why a sync from `source` would discard data, or "" if it may proceed.

    A full sync replaces the data with that of whatever server has the source's address. Replication IDs tell a failover
    of the source from its loss: a promoted replica remembers the ID of the stream that it left, and a server that
    started empty or from an AOF knows none. Source: https://valkey.io/topics/replication/, "Replication ID explained".

    A standby can be ahead of a replica that the source promotes. It gives those writes up, as the source has. It does
    not give up writes that it accepted itself, or that the source lost in a restart from an older snapshot.
    """
    if record is None:
        return ""
    history = source.history
    ends = {history.second_id: history.second_end, history.replication_id: history.offset}
    if not record.replication_id or record.replication_id not in ends:
        return "the source has restarted without its replication history, or is another instance"
    missing = record.offset - ends[record.replication_id]
    if missing <= 0:
        return ""
    if record.was_primary:
        return f"the source lacks the last {missing:,} bytes of the writes that this instance accepted"
    has_restarted = record.replication_id == history.second_id and source.uptime_s < source.at - record.heard_at
    return f"the source has restarted from a snapshot that is {missing:,} bytes behind" if has_restarted else ""


def may_be_written(before: Mapping[str, str], after: Mapping[str, str]) -> bool:
    """Return whether the source may have accepted a write between two `INFO` replies. Pure."""
    if not before or before.get("run_id") != after.get("run_id"):
        return True
    if CHANGES in after:
        return has_changed_by_write(before, after)
    # The offset is the last resort, because it also advances with `PING`, expired keys and the messages of Sentinels.
    return before.get("master_repl_offset") != after.get("master_repl_offset")


class Position:
    """The tracker that keeps a `SourceRecord` current. `record` is None until the first sync has finished."""

    def __init__(self) -> None:
        self.record: SourceRecord | None = None
        self._pending: deque[SourceSample] = deque(maxlen=MAX_SAMPLES)

    def record_local(self, local: History) -> None:
        """Raise the offset to that of the local server, which is more recent than a stored one."""
        record = self.record
        if record is not None and record.replication_id == local.replication_id and not record.was_primary:
            self.record = replace(record, offset=max(record.offset, local.offset))

    def advance(self, source: SourceSample, linked: History | None) -> None:
        """Accept a source that continues the data. `linked` is the position of the local server if its link is up."""
        stream = source.history.replication_id
        record = self.record
        has_stream = linked is not None and linked.replication_id == stream
        if record is None and not has_stream:
            return
        record = record or SourceRecord()
        if self._pending and source.history.offset < self._pending[-1].history.offset:
            self._pending.clear()
        self._pending.append(source)
        offset = record.offset if record.replication_id == stream else 0
        current_at = record.current_at
        if linked is not None and has_stream:
            offset = linked.offset
            while self._pending and self._pending[0].history.offset <= offset:
                current_at = self._pending.popleft().at
        self.record = SourceRecord(replication_id=stream, offset=offset, heard_at=source.at, current_at=current_at)


def may_replicate(local: LocalMember, source: SourceConfig) -> bool:
    """Return whether the desired state has `source` now, and no member holds the primary Lease. Raises KubeError."""
    api = local.api()
    env = local.environment
    state = read_desired_state(api, env.namespace, env.instance)
    lease = read_primary_lease(api, env.namespace, env.instance)
    is_vacant = lease is None or lease.holder is None
    return state is not None and state.source == source and is_vacant


class RetryLimit:
    """The delay of a relay's attempts after a refusal, or after full syncs that keep failing."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        self._retry_at: float | None = None

    @property
    def is_reached(self) -> bool:
        """Return whether the relay must not open another connection."""
        relay = self._relay
        return bool(relay.refusal) or (relay.full_syncs >= MAX_FULL_SYNCS and not relay.is_connected)

    def problem(self) -> SourceProblem | None:
        """Return why attempts are delayed, or None. When the delay has passed, allow one more attempt."""
        relay = self._relay
        now = time.monotonic()
        if self.is_reached:
            self._retry_at = self._retry_at or now + (REFUSAL_RETRY_S if relay.refusal else FULL_SYNC_RETRY_S)
            if now < self._retry_at:
                what = "the source refused to replicate"
                remedy = connection.PERMISSIONS_REMEDY
                return SourceProblem(what, one_line(relay.refusal), remedy) if relay.refusal else _FAILED_SYNCS
            relay.refusal, relay.full_syncs = "", min(relay.full_syncs, MAX_FULL_SYNCS - 1)
        self._retry_at = None
        return None


class SourceSession:
    """The relay to one source, and the connection that observes it. Only `_open` runs in other threads."""

    def __init__(self, local: LocalMember, source: SourceConfig) -> None:
        self._local = local
        self._env = local.environment
        self.source = source
        passwords = AppliedConfig(self._env.run).passwords
        self.relay = Relay(self._open, lambda: passwords(REPLICATION).accepted, self._tls_context, local.stream_credit)
        self._retries = RetryLimit(self.relay)
        self._position = Position()
        self._lock = threading.Lock()
        self._stored: SourceRecord | None = None
        self._is_usable = False
        self._link = KeptConnection(lambda: connection.connect(local.api(), self._env.namespace, source))
        self._last_info: Mapping[str, str] = {}
        self._written_at = 0.0
        self._awaits_fence = False

    def observe(self, *, awaits_fence: bool = False) -> SourceReport:
        """Compare the source with the local server, and update the record and the admission of the relay.

        With `awaits_fence`, first show the source that a promotion is waiting, and wait briefly for its demotion.
        """
        if self._awaits_fence and not awaits_fence:
            self._link.close()  # The name of the connection would still announce the promotion.
        self._awaits_fence = awaits_fence
        try:
            if not self._is_usable or self._linked_server() is None:
                self._load_record()
            report = self._compare(self._query())
        except ValkeyctlError as error:
            report = SourceReport(problem=SourceProblem(error.what, error.cause, error.remedy))
        except LookupError, ValueError:
            report = SourceReport(problem=SourceProblem(f"{self.source.address} is not a Redis or Valkey server"))
        # The checks need the local server's version and settings.
        self._is_usable = report.continues and report.problem is None and self._local.monitor.state.serving
        with suppress(KubeError):  # The next pass tries again.
            self._store_record()
        record = self._position.record
        return (
            replace(report, lag_s=max(0.0, time.time() - record.current_at)) if record and record.current_at else report
        )

    def close(self) -> None:
        """Close the relay and the connection. Idempotent."""
        self.relay.close()
        self._link.close()

    def _query(self) -> Mapping[str, str]:
        """Return the source's `INFO` fields. Raises a ValkeyctlError."""
        with ExitStack() as on_exit:
            on_exit.callback(self._link.close)
            link = self._link.open()
            if self._awaits_fence and (server := self._server()) is not None:
                connection.await_demotion(link, self.source, waiting_client_name(server.run_id))
            info = connection.read_info(link, self.source)
            # The address of an instance leads to another server once this one has been demoted.
            if info.get("role") == "master" or not self.source.standby:
                on_exit.pop_all()
        if may_be_written(self._last_info, info):
            self._written_at = time.monotonic()
        self._last_info = info
        return info

    def _compare(self, info: Mapping[str, str]) -> SourceReport:
        """Compare the source's `INFO` with the local server. Raises LookupError or ValueError if it is malformed."""
        # Polled after the source, so that a lag of 0 means that everything that the source had is applied.
        version = self._local.monitor.refresh(POLL_TIMEOUT_S).fields.get("valkey_version", "")
        problem = incompatibility(info, version)
        if "role" not in info or info.get("cluster_enabled") == "1":
            return SourceReport(server=describe_server(info), problem=problem)
        sample = _sample(info)
        local = self._linked_server()
        with self._lock:
            if (server := self._server()) is not None:
                self._position.record_local(server.history)
            verdict = self._admission(info)
            if verdict.continues:
                self._position.advance(sample, local and local.history)
            elif verdict.diverged and (record := self._position.record) is not None:
                self._position.record = replace(record, awaits_promotion=False)
        report = replace(
            verdict,
            server=describe_server(info),
            keys=key_count(info),
            dataset_bytes=int(info.get("used_memory_dataset", "0")),
            received_bytes=self.relay.received_bytes,
            idle_s=time.monotonic() - self._written_at,
            history=sample.history,
            is_primary=info["role"] == "master",
            problem=problem or verdict.problem,
            diverged=verdict.diverged and problem is None,
            run_id=info.get("run_id", ""),
            awaits_fence=self._awaits_fence and server is not None,
            is_committed=server is not None and ServerInfo(info).upstream == commit_address(server.run_id),
        )
        if lacks_capacity := capacity_problem(info, self._capacity()):
            self.relay.disconnect()
        # Before the divergence, so that nobody consents to a sync that cannot succeed.
        if lacks_capacity or (problem and local is None):
            return replace(report, problem=problem or lacks_capacity, diverged=False)
        if local is None:
            return replace(report, problem=report.problem or self._retries.problem())
        self.relay.full_syncs = 0
        if sample.history.replication_id != local.history.replication_id:
            if report.continues and sample.history.replication_id != local.history.second_id:
                self.relay.disconnect()  # The former primary is silent, which the server notices only after a minute.
            return report
        lag = max(0, sample.history.offset - local.history.offset)
        return replace(report, linked=True, lag_bytes=lag, comparable=local.has_offset)

    def _admission(self, info: Mapping[str, str]) -> SourceReport:
        """Return `continues`, `diverged` and `problem` for the server with these `INFO` fields."""
        record = self._position.record
        sample = _sample(info)
        was_primary = record is not None and record.was_primary
        if was_primary and info["role"] != "master":
            return SourceReport()  # It may still be linked to this instance, and the two would replicate each other.
        if problem := link_problem(info, standby=self.source.standby):
            return SourceReport(problem=problem)
        # A server that has never had a replica takes a new ID for its first full sync.
        is_admitted = sample.history.replication_id == self.relay.stream_id and not was_primary
        if is_admitted or not (cause := divergence(record, sample)):
            return SourceReport(continues=True)
        problem = SourceProblem(
            f"the instance keeps its data, because {self.source.address} does not have it",
            cause,
            divergence_remedy(CONSENT_LINE, standby=self.source.standby),
        )
        return SourceReport(problem=problem, diverged=True)

    def _load_record(self) -> None:
        """Take over a record that `pulumi up` or another agent has written. Raises KubeError."""
        status = read_status(self._local.api(), self._env.namespace, self._env.instance)
        with self._lock:
            if status is not None and status.source not in (None, self._stored):
                self._position.record = self._stored = status.source

    def _store_record(self) -> None:
        """Write the record if its stream has changed, or it is due.

        The record of a primary or of an unfinished fence is left to `pulumi up`. The source can be promoted before the
        fence has recorded its final position, which a write from here could overwrite.
        """
        record = self._position.record
        stored = self._stored or SourceRecord()
        server = self._server()
        if record is None or record.is_fencing or (server is not None and server.upstream is None):
            return
        has_changed = (record.replication_id, record.awaits_promotion) != (
            stored.replication_id,
            stored.awaits_promotion,
        )
        is_first_sync = bool(record.current_at) and not stored.current_at
        if has_changed or is_first_sync or record.heard_at - stored.heard_at >= RECORD_INTERVAL_S:
            write_source(self._local.api(), self._env.namespace, self._env.instance, record)
            self._stored = record

    def _server(self) -> ServerView | None:
        local = self._local.monitor.state
        return server_view(self._env.endpoint, local.fields) if local.serving else None

    def _linked_server(self) -> ServerView | None:
        """Return the local server's state if it is in sync through the relay, and otherwise None."""
        server = self._server()
        return server if server is not None and server.linked and server.upstream == self.relay.address else None

    def _capacity(self) -> Mapping[str, str]:
        """Return the local server's `CAPACITY_SETTINGS`, or none if it does not respond."""
        with suppress(OSError, MalformedReplyError, ConfigSetError), self._local.connect() as link:
            return config_get(link, CAPACITY_SETTINGS)
        return {}

    def _open(self) -> ServerConnection:
        """Return a connection for the relay, which calls this in its own thread. Raises OSError."""
        with suppress(ValkeyctlError, LookupError, ValueError), ExitStack() as on_refusal:
            if self._is_usable and not self._retries.is_reached and may_replicate(self._local, self.source):
                link = on_refusal.enter_context(connection.connect(self._local.api(), self._env.namespace, self.source))
                info = connection.read_info(link, self.source)
                with self._lock:
                    verdict = self._admission(info)
                if verdict.continues:
                    on_refusal.pop_all()
                    return link
        raise ConnectionRefusedError("the source must not or cannot be replicated now")

    def _tls_context(self) -> ssl.SSLContext | None:
        certificates = mounted_certificates(self._env)
        if certificates is None:
            return None
        context = context_of(certificates, ssl.PROTOCOL_TLS_SERVER)
        load_pair(context, certificates.certificate, certificates.key)
        return context


def _sample(info: Mapping[str, str]) -> SourceSample:
    return SourceSample(time.time(), history_of(info), int(info["uptime_in_seconds"]))
