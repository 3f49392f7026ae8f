"""The replica's side of the tiebreaker: it observes the primary, and applies `tiebreak.decide` (ADR 16)."""

from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet
from valkeyctl.agent.failover.sentinel.tiebreak import BlockState, Primary, TiebreakObservation, decide, uses_tiebreaker
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.dataplane.wait import Clock
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.endpointslices import pods_in, slice_path
from valkeyctl.kube.labels import reader_slice_name
from valkeyctl.kube.pods.discovery import is_ready
from valkeyctl.kube.records.desired_state import SentinelConfig

API_TIMEOUT_S = 1.0
LINK_IDLE_S = 2
"""Seconds without data after which a replica may be cut off.

Even an idle primary sends data that often, because it replicates the Sentinels' hello messages.
"""
SOURCE = "sentinels"


def _reported_state(status: MemberStatus) -> Primary:
    """Return the state of the primary according to the `status` from its agent."""
    if status.held:
        return Primary.EXITED
    return Primary.SERVING if status.is_primary else Primary.DOWN


class PromotionBlock:
    """The check that sets `replica-priority 0` while the primary may accept writes that the local replica misses.

    Attributes:
        is_active: Whether the priority must stay 0. `SentinelMode` restores the priority only while this is false.
            It starts as true, because the previous agent process may have set a block. Any thread may read it.
    """

    def __init__(self, local: LocalMember, group: ReplicationGroup, sentinels: SentinelSet, clock: Clock) -> None:
        self._local = local
        self._group = group
        self._sentinels = sentinels
        self._clock = clock
        self._state = BlockState()
        self.is_active = True

    def check(self, server: ServerState) -> None:
        """Observe, decide and act, given a poll of the local server. Idempotent; never raises.

        No request is sent while replication works.
        """
        if not server.serving:
            return
        self._state = decide(self._observe(server), self._state)
        self.is_active = self._state.block is not None
        if self.is_active and server.is_candidate:
            self._set_priority_to_zero()

    def _observe(self, server: ServerState) -> TiebreakObservation:
        spec = self._sentinels.spec
        primary = self._observe_primary(server, spec)
        down_after_s = 0.0 if spec is None else spec.down_after_ms / 1000
        return TiebreakObservation(primary, self._clock.now(), down_after_s)

    def _observe_primary(self, server: ServerState, spec: SentinelConfig | None) -> Primary | None:
        """Return the state of the primary, or None if the tiebreaker does not apply."""
        if server.is_primary or (server.linked and server.link_idle_s < LINK_IDLE_S):
            return Primary.CONNECTED
        if spec is None or self._group.desired.has_source or not uses_tiebreaker(spec, self._group.dns.locations):
            return None
        member = self._sentinels.reported_primary(self._sentinels.quorum) or self._group.last_upstream
        if member is None or member == self._local.environment.member:
            return None
        statuses = self._group.peers.query({member, *self._group.desired.others}, PEER_TIMEOUT_S)
        if member in statuses:
            return _reported_state(statuses[member])
        try:
            return self._read_state(member, statuses)
        except KubeError:
            return Primary.UNKNOWN

    def _read_state(self, primary: Member, responding: PeerStatuses) -> Primary:
        """Query the API server for the state of a primary whose agent does not respond. Raises KubeError."""
        env = self._local.environment
        api = self._local.api().with_timeout(API_TIMEOUT_S)
        pod = api.find(path_of("v1", "pods", env.namespace, pod_name(env.instance, primary)))
        if pod is None or not is_ready(pod):
            return Primary.DOWN
        placement = self._group.placement
        has_second_witness = placement.single_witness([env.member, *responding], primary) is None
        # The loss of a node's Pod network does not separate the Pods on that node.
        if has_second_witness or placement.share_node(env.member, primary):
            return Primary.READY
        own_slice = api.find(slice_path(env.namespace, reader_slice_name(env.instance, env.member)))
        return Primary.SILENT if env.pod in pods_in(own_slice or {}) else Primary.REROUTED

    def _set_priority_to_zero(self) -> None:
        try:
            with self._local.connect() as link:
                link.execute(("CONFIG", "SET", "replica-priority", 0))
        except (OSError, MalformedReplyError) as error:
            self._local.log.warning(SOURCE, f"cannot block the promotion of the isolated replica: {error}")
            return
        self._local.log.warning(SOURCE, "blocking promotion: this replica is cut off, and the primary may be serving")
        self._local.monitor.request_poll()
