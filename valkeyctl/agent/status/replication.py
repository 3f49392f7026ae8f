"""The status of a replication group's member."""

from __future__ import annotations

from collections.abc import Callable

from valkeyctl.agent.env import Environment
from valkeyctl.agent.server.monitor import ServerPoller
from valkeyctl.agent.server.state import ReplicationServerState, ServerState
from valkeyctl.agent.status.member import MemberStatus, ProcessState
from valkeyctl.agent.status.reporter import StatusReporter
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.view import Role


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
