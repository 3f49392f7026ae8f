"""The status of a cluster member."""

from __future__ import annotations

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.datadir import owners, shard_replicas
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.status.member import MemberStatus, ProcessState
from valkeyctl.agent.status.reporter import StatusReporter
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.ranking import DataKind, DataState


class ClusterStatusReporter(StatusReporter):
    """The `StatusReporter` of a cluster member, which reports its node table."""

    _UNREADABLE_DATA = DataState(DataKind.UNKNOWN)

    def __init__(self, local: LocalMember) -> None:
        super().__init__(local)
        self._primary_id = ""

    def _read_disk(self) -> MemberStatus:
        return self._local.files.status_on_disk()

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
            owners=owners(node.primary_id, peers, self._local.environment.member_of),
            shard_replicas=shard_replicas(node.primary_id or node.node_id, peers, self._local.environment.member_of),
        )

    def _without_server(self) -> MemberStatus:
        return self._from_disk()

    def _record_upstream(self, state: ServerState) -> None:
        if state.primary_id != self._primary_id:
            self._primary_id, self._synced = state.primary_id, None
