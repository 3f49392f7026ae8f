"""Construction of the local `MemberStatus` from the running server or from its data directory."""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from dataclasses import replace

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.datadir import NodeTableError
from valkeyctl.agent.server.state import ReplicaOffsets, ServerPhase, ServerState
from valkeyctl.agent.status.member import MemberStatus, ProcessState
from valkeyctl.dataplane.ranking import DataKind, DataState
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
        self._local, self._monitor = local, local.monitor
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
            self._phase, self._phase_changes = state.phase, self._phase_changes + 1
        if state.serving:
            self._replica_offsets.record_poll(state)
            self._last_serving = state
        elif state.phase in (ServerPhase.DOWN, ServerPhase.LOADING):
            self._last_serving = None
        if state.phase is ServerPhase.DOWN:
            self._loaded, self._has_replicated = None, False
            return
        if self._loaded is None:
            # Record the data that this server process loads. After a read error, the next poll retries.
            with suppress(OSError, NodeTableError):
                self._loaded = self._data_on_disk()
        if state.phase is ServerPhase.LOADING and self._has_replicated:
            self._synced = False
        elif state.serving:
            self._record_upstream(state)
            if state.fields.get("master_sync_in_progress") == "1":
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

    def current(self) -> MemberStatus:
        """Return the status of the latest poll. Raises OSError or NodeTableError if the disk is unreadable."""
        return self._status_from(self._monitor.state)

    def poll_for(self, requester: MemberStatus, timeout_s: float = 0.2) -> MemberStatus:
        """Poll the server and return the status for the peer `requester`, with `knows_requester` set.

        Falls back to the latest poll after `timeout_s` seconds. Raises as `current`.
        """
        requested_at = time.monotonic()
        state = self._monitor.refresh(timeout_s)
        return replace(
            self._status_from(state), knows_requester=_is_in_node_table(state, requester.node_id, requested_at)
        )

    def current_or_placeholder(self) -> MemberStatus:
        """Return the status, or a placeholder if it cannot be built. Used in requests to peers."""
        try:
            return self.current()
        except (OSError, ValueError, KeyError, IndexError):  # A disk error or a malformed reply.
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
            now, changes = time.monotonic(), self._phase_changes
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


def _is_in_node_table(state: ServerState, node_id: str, requested_at: float) -> bool | None:
    """Return whether the server has the node in its node table, or None if that is unknown.

    It is unknown if the server is not serving, `node_id` is empty, or the node is absent from a poll that is older than
    the request.
    """
    if not state.serving or not node_id:
        return None
    if any(line.startswith(f"{node_id} ".encode()) for line in state.nodes.splitlines()):
        return True
    return False if state.at >= requested_at else None
