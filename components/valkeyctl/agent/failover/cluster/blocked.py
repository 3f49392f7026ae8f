"""The `BlockedPrimaryFence` of a cluster, and its rules."""

import math

from valkeyctl.agent.failover.blocked import BlockedPrimaryFence
from valkeyctl.agent.failover.cluster.startup_rules import is_replica_of
from valkeyctl.agent.failover.cluster.takeover import PEER_TIMEOUT_S
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses, ProcessState
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.model import Member

MAX_WITNESSES = 4
"""The number of other primaries to query. An election needs most of them to suspect the node, so a few show it."""


def witnesses(me: MemberStatus, last_poll: ServerState) -> list[Member]:
    """Return the members whose suspicion precedes a failover of the primary `me`. Pure.

    The result is empty if the other primaries that were healthy in `last_poll` are too few to elect a replica.
    """
    others = [owner for owner in me.owners if owner.slots]
    healthy = [owner for owner in others if not last_poll.suspects(owner.node_id)]
    voters = len(others) + 1
    if not me.may_hold_keys or len(healthy) <= voters // 2:
        return []
    return [node.member for node in (*healthy[:MAX_WITNESSES], *me.shard_replicas) if node.member is not None]


def successor_of(me: MemberStatus, peers: PeerStatuses) -> Member | None:
    """Return a replica of the primary `me` that has its data or has taken over its slots, or None. Pure."""
    for member, peer in sorted(peers.items()):
        if peer.server is not ProcessState.UP or peer.stopping:
            continue
        is_eligible = is_replica_of(peer, me.node_id) and bool(peer.synced)
        is_promoted = peer.is_primary and peer.may_hold_keys and me.slots.issubset(peer.slots)
        if is_eligible or is_promoted:
            return member
    return None


class ClusterBlockedFence(BlockedPrimaryFence):
    """The fence that acts once another node suspects the primary, which is the first step of an election.

    A server that runs a script responds on the cluster bus after `busy-reply-threshold`, and then is not suspected.
    """

    def __init__(self, local: LocalMember, reporter: StatusReporter, peers: Peers) -> None:
        super().__init__(local)
        self._reporter = reporter
        self._peers = peers

    def _failover_in_s(self) -> float:
        members = witnesses(self._reporter.current_or_placeholder(), self._monitor.last_response)
        statuses = self._peers.query(members, PEER_TIMEOUT_S)
        return 0.0 if any(status.suspects_requester for status in statuses.values()) else math.inf

    def _successor(self) -> Member | None:
        me = self._reporter.current_or_placeholder()
        replicas = [node.member for node in me.shard_replicas if node.member is not None]
        return successor_of(me, self._peers.query(replicas, PEER_TIMEOUT_S))
