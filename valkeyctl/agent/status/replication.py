"""The status of a replication group's member."""

from __future__ import annotations

from valkeyctl.agent.desired_state import DesiredStateCache
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.state import ReplicationServerState, ServerState
from valkeyctl.agent.status.member import MemberStatus, ProcessState
from valkeyctl.agent.status.reporter import StatusReporter
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.replication.model import ServerView, is_relay
from valkeyctl.dataplane.view import Role


class ReplicationStatusReporter(StatusReporter):
    """The `StatusReporter` of a replication group's member."""

    # The Sentinel rules also rank the local status. Unknown data would rank above that of every peer.
    _UNREADABLE_DATA = DataState()

    mode: FailoverMode
    """The source of `MemberStatus.primary`. It depends on this reporter, so it is assigned after construction."""

    def __init__(self, local: LocalMember, desired: DesiredStateCache) -> None:
        super().__init__(local)
        self._desired = desired
        self._upstream: Address | None = None
        self._was_primary = self._is_designated = False

    def _read_disk(self) -> MemberStatus:
        return MemberStatus(self.endpoint.member, data=self._local.files.data())

    def _serving(self, state: ServerState) -> MemberStatus:
        live = _replication_state(state)
        server = live.view(self.endpoint)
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
            candidate=live.is_candidate,
            primary=self.mode.primary,
            is_designated=is_relay(server.upstream),
        )

    def _without_server(self) -> MemberStatus:
        member, primary = self.endpoint.member, self.mode.primary
        return MemberStatus(member, role=Role.REPLICA, primary=primary, is_designated=self._is_designated)

    def _on_server_start(self) -> None:
        super()._on_server_start()
        self._was_primary = self._is_designated = False

    def _record_upstream(self, state: ServerState) -> None:
        live = _replication_state(state)
        self._is_designated = is_relay(live.upstream)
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
