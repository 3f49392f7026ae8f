"""Construction of the local `MemberStatus` from the running server or from its data directory."""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from valkeyctl.agent.config.files import BASE, LIVE, AppliedConfig, read_consistent
from valkeyctl.agent.datadir import (
    NODE_TABLE,
    NodeTableError,
    loads_aof,
    owners,
    persistence,
    read_data,
    read_disk,
    saves_rdb,
    shard_replicas,
)
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.cluster_startup import DEFAULT_TIMEOUTS, Timeouts
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.monitor import ReplicaOffsets, ReplicationServerState, ServerPhase, ServerPoller, ServerState
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.info import directive
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# The files that the last server left, and those that the next server will start with.


class ServerFiles:
    """A reader of the server's data and configuration files. Thread-safe; every call reads the files again."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._applied = AppliedConfig(environment.run)

    def status_on_disk(self) -> MemberStatus:
        """Return this member's status from its data directory. Raises `datadir.NodeTableError` or OSError."""
        env = self._environment
        aof, always = self._aof_mode()
        return read_disk(env.data, env.member, env.member_of, appendonly=aof, always=always)

    def data(self) -> DataState:
        """Return the data that the server of a replication group would load. Raises OSError."""
        aof, always = self._aof_mode()
        return read_data(self._environment.data, appendonly=aof, always=always)

    def stops_writes_on_save_error(self) -> bool:
        """Return whether the server saves RDB files automatically and refuses writes after a failed save."""
        try:
            settings = self._settings()
        except OSError:
            return False
        ignore_errors = directive("stop-writes-on-bgsave-error", "no")
        return saves_rdb(*settings) and not any(ignore_errors in text.splitlines() for text in settings)

    def appendonly_differs(self, *, aof_enabled: bool) -> bool:
        """Return whether the server's AOF state, `aof_enabled`, differs from the configured `appendonly`.

        That happens when the server was started with the newer of the AOF and the RDB file (ADR 0012).
        """
        try:
            return persistence(*self._settings())[0] is not aof_enabled
        except OSError:
            return False

    def startup_rules(self) -> Timeouts:
        """Return the startup gate's timeouts, derived from the configured `cluster-node-timeout`."""
        try:
            lines = "".join(f"{text}\n" for text in self._settings()).splitlines()
        except OSError:
            return DEFAULT_TIMEOUTS
        timeouts = [line.split()[1].strip("\"'") for line in lines if line.startswith("cluster-node-timeout ")]
        return (
            Timeouts.for_node_timeout(int(timeouts[-1]) / 1000)
            if timeouts and timeouts[-1].isdigit()
            else DEFAULT_TIMEOUTS
        )

    def node_table(self) -> bytes:
        """Return the contents of `nodes.conf`, or nothing if the file is missing or unreadable."""
        try:
            return (self._environment.data / NODE_TABLE).read_bytes()
        except OSError:
            return b""

    def passwords(self) -> tuple[bytes, ...]:
        """Return the passwords of `OPERATOR`, in the order in which to try them. Empty until the Secret is mounted.

        The Secret's password is appended if the server does not have it yet. A stopped server cannot be updated, and
        after a rotation the peers accept no other password.
        """
        try:
            mounted = ((self._environment.system_secret / OPERATOR).read_bytes(),)
        except OSError:
            mounted = ()
        try:
            accepted = self._applied.passwords(OPERATOR).accepted
        except OSError:  # No configuration has been rendered in this Pod yet.
            return mounted
        return tuple(dict.fromkeys((*accepted, *mounted)))

    def _aof_mode(self) -> tuple[bool, bool]:
        """Return whether the next server loads the AOF, and whether the AOF has every acknowledged write."""
        settings = self._settings()
        appendonly, always = persistence(*settings)
        return loads_aof(self._environment.data, *settings), appendonly and always

    def _settings(self) -> Sequence[str]:
        """Return the valkey.conf texts without the Pod-specific lines.

        Raises OSError if they cannot be read, in which case the data that the server would load is unknown.
        """
        try:
            return (self._applied.base, self._applied.live)
        except OSError:  # No configuration has been rendered in this Pod yet.
            pass
        contents = read_consistent(self._environment.config / name for name in (BASE, LIVE))
        return tuple(text.decode() for text in contents.values())


# ----------------------------------------------------------------------------------------------------------------------
# The local status: from the running server if there is one, otherwise from disk.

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

    def __init__(
        self, endpoint: Endpoint, monitor: ServerPoller, disk: Callable[[], MemberStatus], held: Callable[[], bool]
    ) -> None:
        """Create the reporter. `disk` reads the status from disk, and `held` returns `MemberStatus.held`."""
        self.endpoint = endpoint
        self.stopping = False
        self._monitor = monitor
        self._disk = disk
        self._held = held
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

        Falls back to the latest poll after `timeout_s` seconds. Raises as `now`.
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
        held = state.phase is ServerPhase.DOWN and self._held()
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
                self._disk_cache = (now, changes, self._disk())
            return self._disk_cache[2]

    def _on_server_start(self) -> None:
        """Reset the state that applied to the previous server process."""
        self.stopping = False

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

    def __init__(
        self,
        environment: Environment,
        monitor: ServerPoller,
        disk: Callable[[], MemberStatus],
        held: Callable[[], bool],
    ) -> None:
        """Create the reporter; see `StatusReporter`."""
        env = environment
        endpoint = Endpoint(env.member, env.pod, env.host, env.address, env.client_port, env.bus_port)
        super().__init__(endpoint, monitor, disk, held)
        self._member_of = env.member_of
        self._primary_id = ""

    def _serving(self, state: ServerState) -> MemberStatus:
        node = parse.node_view(self.endpoint, (state.nodes, state.cluster_info, state.info))
        peers = [peer for peer in node.peers.values() if not peer.handshake]
        # A replica that has not synced since it started has only the data that it loaded.
        never_synced = node.link is not None and not node.link.was_up and not self._has_replicated
        return MemberStatus(
            member=node.member,
            server=ProcessState.UP,
            role=node.role,
            data=self.loaded if never_synced else DataState(DataKind.IN_MEMORY, node.replication_id, node.offset),
            node_id=node.node_id,
            primary_id=node.primary_id,
            slots=node.slots,
            importing=SlotSet.of(node.importing),
            config_epoch=node.config_epoch,
            current_epoch=node.current_epoch,
            owners=owners(node.primary_id, peers, self._member_of),
            shard_replicas=shard_replicas(node.primary_id or node.node_id, peers, self._member_of),
        )

    def _without_server(self) -> MemberStatus:
        return self._from_disk()

    def _record_upstream(self, state: ServerState) -> None:
        if state.primary_id != self._primary_id:
            self._primary_id, self._synced = state.primary_id, None


class ReplicationStatusReporter(StatusReporter):
    """The `StatusReporter` of a replication group's member."""

    # The Sentinel rules also rank the local status. Unknown data would rank above that of every peer.
    _UNREADABLE_DATA = DataState()

    def __init__(
        self,
        environment: Environment,
        monitor: ServerPoller,
        disk: Callable[[], DataState],
        *,
        held: Callable[[], bool],
        primary: Callable[[], Member | None],
        member_at: Callable[[str], Member | None],
    ) -> None:
        """Create the reporter.

        Args:
            disk: Reads the data that a stopped server left.
            held: Returns whether no server is running and none may start yet.
            primary: Returns the primary according to the failover mode.
            member_at: Maps a host name or IP address to its member.
        """
        env = environment
        endpoint = Endpoint(env.member, env.pod, env.host, env.address, env.client_port)
        super().__init__(endpoint, monitor, lambda: MemberStatus(env.member, data=disk()), held)
        self._primary = primary
        self._member_at = member_at
        self._upstream: Address | None = None
        self._was_primary = False

    def _serving(self, state: ServerState) -> MemberStatus:
        live = _replication_state(state)
        server = live.view(self.endpoint)
        return MemberStatus(
            member=server.member,
            server=ProcessState.UP,
            role=server.role,
            data=self._live_data(server),
            upstream=None if server.upstream is None else self._member_at(server.upstream.host),
            linked=server.linked,
            second_id=server.history.second_id,
            second_end=server.history.second_end,
            established=server.has_backlog,
            run_id=server.run_id,
            uptime_s=server.uptime_s,
            candidate=live.is_candidate,
            primary=self._primary(),
        )

    def _without_server(self) -> MemberStatus:
        return MemberStatus(self.endpoint.member, role=Role.REPLICA, primary=self._primary())

    def _on_server_start(self) -> None:
        super()._on_server_start()
        self._was_primary = False

    def _record_upstream(self, state: ServerState) -> None:
        live = _replication_state(state)
        if live.is_primary:
            # A primary accepts writes, so its data may differ from what it loaded.
            self._upstream, self._synced, self._has_replicated, self._was_primary = None, None, True, True
            return
        if live.upstream != self._upstream:
            # A demoted primary lacks the writes that its successor has accepted.
            self._upstream, self._synced = live.upstream, False if self._was_primary else None
        if live.linked:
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


def _replication_state(state: ServerState) -> ReplicationServerState:
    assert isinstance(state, ReplicationServerState)  # noqa: S101 - the poll of a serving server outside cluster mode
    return state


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
