"""Construction of the local `MemberStatus` of each topology, from the running server or from its data directory."""

import threading
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.peers.desired_state import DesiredStateCache
from valkeyctl.agent.server.datadir import NodeTableError, status_in_table
from valkeyctl.agent.server.state import ReplicaOffsets, ServerPhase, ServerState
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.replication.model import ServerView, is_relay, server_view
from valkeyctl.dataplane.view import Role

FROZEN_S = 2.0
"""Seconds without a reply after which the server is reported as down."""
DISK_CACHE_S = 0.5
"""Seconds for which a status read from disk is cached, unless the server's phase changes."""


class StatusReporter(ABC):
    """The builder of the local `MemberStatus`. A subclass adds the section of its topology. Thread-safe.

    Attributes:
        stopping: Whether the server is about to stop. Set by the preStop hook, and cleared by the next start.
    """

    _UNREADABLE_DATA: DataState
    """The data to report in place of that on a disk that cannot be read."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._monitor = local.monitor
        self.endpoint = local.environment.endpoint
        self.stopping = False
        self._lock = threading.Lock()
        self._disk_cache: tuple[float, int, MemberStatus] | None = None
        self._phase_changes = 0
        self._phase = ServerPhase.DOWN
        self._last_serving: ServerState | None = None
        self._replica_offsets = ReplicaOffsets()
        self._loaded: DataState | None = None
        self._synced: bool | None = None
        self._has_replicated = False

    def record_poll(self, state: ServerState) -> None:
        """Record the parts of a poll that later statuses depend on. Call it with every poll."""
        if state.phase is not self._phase:
            if self._phase is ServerPhase.DOWN:
                self._on_server_start()
            self._phase = state.phase
            self._phase_changes = self._phase_changes + 1
        if state.serving:
            self._replica_offsets.record_poll(state)
            self._last_serving = state
        elif state.phase in (ServerPhase.DOWN, ServerPhase.LOADING):
            self._last_serving = None
        if state.phase is ServerPhase.DOWN:
            self._loaded = None
            self._has_replicated = False
            return
        if self._loaded is None:
            # Record the data that this server process loads. After a read error, the next poll retries.
            with suppress(OSError, NodeTableError):
                self._loaded = self._data_on_disk()
        if state.phase is ServerPhase.LOADING and self._has_replicated:
            self._synced = False
        elif state.serving:
            self._record_upstream(state)
            if state.in_full_sync:
                self._synced = False
            elif state.link_up:
                self._synced = self._has_replicated = True

    @property
    def held(self) -> bool:
        """Return whether the startup gate is closed."""
        return self._local.failsafe.held

    @property
    def loaded(self) -> DataState:
        """Return the data that the server loaded from disk, or no data once its memory has diverged from that."""
        if self._has_replicated:
            return DataState()
        return self._UNREADABLE_DATA if self._loaded is None else self._loaded

    def mark_out_of_sync(self) -> None:
        """Mark this replica as out of sync, because its primary kept running without it."""
        self._synced = False

    def clear_disk_cache(self) -> None:
        """Make the next status read the data directory again."""
        with self._lock:
            self._disk_cache = None

    def current(self) -> MemberStatus:
        """Return the status of the latest poll. Raises OSError or NodeTableError if the disk is unreadable."""
        return self._status_from(self._monitor.state)

    def poll_for(self, requester: MemberStatus, timeout_s: float = 0.2) -> MemberStatus:
        """Poll the server and return the status for the peer `requester`, with the server's view of that node.

        Falls back to the latest poll after `timeout_s` seconds. Raises as `current`.
        """
        requested_at = time.monotonic()
        state = self._monitor.refresh(timeout_s)
        return replace(
            self._status_from(state),
            knows_requester=_is_in_node_table(state, requester.node_id, requested_at),
            suspects_requester=state.suspects(requester.node_id),
        )

    def current_or_placeholder(self) -> MemberStatus:
        """Return the status, or a placeholder if it cannot be built. Used in requests to peers."""
        try:
            return self.current()
        except OSError, ValueError, KeyError, IndexError:  # A disk error or a malformed reply.
            return MemberStatus(self.endpoint.member, ProcessState.LOADING, data=self._UNREADABLE_DATA)

    def _status_from(self, state: ServerState) -> MemberStatus:
        status = self._serving(state) if state.serving else self._not_serving(state)
        synced = self._synced if status.role is Role.REPLICA else None
        return replace(status, synced=synced, stopping=self.stopping)

    def _not_serving(self, state: ServerState) -> MemberStatus:
        frozen = state.phase is ServerPhase.UNRESPONSIVE and time.monotonic() - state.since > FROZEN_S
        held = state.phase is ServerPhase.DOWN and self.held
        # Until a restarted agent has polled, the phase is DOWN even if a previously permitted server is running.
        on_disk = state.phase in (ServerPhase.DOWN, ServerPhase.LOADING) and (state.number > 0 or held)
        return replace(
            self._without_server(),
            server=ProcessState.DOWN if held or frozen else ProcessState.LOADING,
            held=held,
            data=self._data_on_disk() if on_disk else self._data_in_memory(),
        )

    def _data_in_memory(self) -> DataState:
        """Return the last reported data of an unresponsive server, whose memory is ahead of its disk."""
        last = self._last_serving
        return DataState(DataKind.UNKNOWN) if last is None else self._serving(last).data

    def _data_on_disk(self) -> DataState:
        return self._replica_offsets.with_baseline(self._from_disk().data)

    def _from_disk(self) -> MemberStatus:
        with self._lock:
            now = time.monotonic()
            changes = self._phase_changes
            if self._disk_cache is None or now - self._disk_cache[0] > DISK_CACHE_S or self._disk_cache[1] != changes:
                self._disk_cache = (now, changes, self._read_disk())
            return self._disk_cache[2]

    def _on_server_start(self) -> None:
        """Reset the state that applied to the previous server process."""
        self.stopping = False

    @abstractmethod
    def _read_disk(self) -> MemberStatus:
        """Return the status according to the data directory. Raises OSError or NodeTableError."""

    @abstractmethod
    def _serving(self, state: ServerState) -> MemberStatus:
        """Return the role, the data and the topology's section for a server that is serving."""

    @abstractmethod
    def _without_server(self) -> MemberStatus:
        """Return the role and the topology's section for a server that is not serving."""

    @abstractmethod
    def _record_upstream(self, state: ServerState) -> None:
        """Reset `_synced` if the server, which is serving, has changed its primary."""


class ClusterStatusReporter(StatusReporter):
    """The `StatusReporter` of a cluster member, which reports its node table."""

    _UNREADABLE_DATA = DataState(DataKind.UNKNOWN)

    def __init__(self, local: LocalMember) -> None:
        super().__init__(local)
        self._primary_id = ""

    def _read_disk(self) -> MemberStatus:
        return self._local.files.status_on_disk()

    def _serving(self, state: ServerState) -> MemberStatus:
        status = status_in_table(state.nodes.decode(), self.endpoint.member, self._local.environment.member_of)
        # A replica that has not synced since it started has only the data that it loaded.
        never_synced = (link := state.link) is not None and not link.was_up and not self._has_replicated
        data = (
            self.loaded if never_synced else DataState(DataKind.IN_MEMORY, state.fields["master_replid"], state.offset)
        )
        return replace(
            status, server=ProcessState.UP, data=data, current_epoch=int(state.fields["cluster_current_epoch"])
        )

    def _without_server(self) -> MemberStatus:
        return self._from_disk()

    def _record_upstream(self, state: ServerState) -> None:
        if state.own_line.primary_id != self._primary_id:
            self._primary_id = state.own_line.primary_id
            self._synced = None


class PrimarySource(Protocol):
    """The part of a `FailoverMode` that the status reports."""

    @property
    def primary(self) -> Member | None:
        """Return the primary, or None if it is uncertain."""


class ReplicationStatusReporter(StatusReporter):
    """The `StatusReporter` of a replication group's member."""

    # The Sentinel rules also rank the local status. Unknown data would rank above that of every peer.
    _UNREADABLE_DATA = DataState()

    mode: PrimarySource
    """The source of `MemberStatus.primary`. It depends on this reporter, so it is assigned after construction."""

    def __init__(self, local: LocalMember, desired: DesiredStateCache) -> None:
        super().__init__(local)
        self._desired = desired
        self._upstream: Address | None = None
        self._was_primary = False
        self._is_designated = False

    def _read_disk(self) -> MemberStatus:
        return MemberStatus(self.endpoint.member, data=self._local.files.data())

    def _serving(self, state: ServerState) -> MemberStatus:
        server = server_view(self.endpoint, state.fields)
        return MemberStatus(
            member=server.member,
            server=ProcessState.UP,
            role=server.role,
            data=self._live_data(server),
            upstream=None if server.upstream is None else self._desired.member_at(server.upstream.host),
            linked=server.linked,
            second_id=server.history.second_id,
            second_end=server.history.second_end,
            established=server.has_backlog,
            run_id=server.run_id,
            uptime_s=server.uptime_s,
            candidate=state.is_candidate,
            primary=self.mode.primary,
            is_designated=is_relay(server.upstream),
        )

    def _without_server(self) -> MemberStatus:
        member = self.endpoint.member
        primary = self.mode.primary
        return MemberStatus(member, role=Role.REPLICA, primary=primary, is_designated=self._is_designated)

    def _on_server_start(self) -> None:
        super()._on_server_start()
        self._was_primary = self._is_designated = False

    def _record_upstream(self, state: ServerState) -> None:
        self._is_designated = is_relay(state.upstream)
        if state.is_primary:
            # A primary accepts writes, so its data may differ from what it loaded.
            self._upstream = None
            self._synced = None
            self._has_replicated = True
            self._was_primary = True
            return
        if state.upstream != self._upstream:
            self._upstream = state.upstream
            # A demoted primary lacks the writes that its successor has accepted.
            self._synced = False if self._was_primary else None
        if state.linked:
            self._was_primary = False

    def _live_data(self, server: ServerView) -> DataState:
        history = server.history
        if server.role is Role.REPLICA and not server.was_linked and not self._has_replicated:
            # The server has neither synced nor been the primary since it started, so it has only the data it loaded.
            loaded = self.loaded
            if loaded.kind is DataKind.RDB and server.has_offset:
                return DataState(loaded.kind, history.replication_id, history.offset, loaded.written_at)
            return loaded
        return DataState(DataKind.IN_MEMORY, history.replication_id, history.offset)


def _is_in_node_table(state: ServerState, node_id: str, requested_at: float) -> bool | None:
    """Return whether the server has the node in its node table, or None if that is unknown.

    It is unknown if the server is not serving, `node_id` is empty, or the node is absent from a poll that is older than
    the request.
    """
    if not state.serving or not node_id:
        return None
    if node_id in state.node_lines:
        return True
    return False if state.at >= requested_at else None
