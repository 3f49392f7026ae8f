"""The `BlockedPrimaryFence` of the Sentinel failover mode, and its rules."""

import math
from collections.abc import Collection

from valkeyctl.agent.failover.blocked import BlockedPrimaryFence
from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet
from valkeyctl.agent.failover.sentinel.tiebreak import votes_for_failover
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses, ProcessState
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import Monitored
from valkeyctl.kube.records.desired_state import SentinelConfig

HEAD_START_S = 0.3
"""Seconds by which the kill precedes the Sentinels' agreement. They complete a failover even if the server wakes up."""


def failover_in_s(views: Collection[Monitored], spec: SentinelConfig) -> float:
    """Return the seconds until a quorum of the Sentinels with these `views` of a primary flags it as down. Pure.

    The result is infinite if they are too few for a failover, or too few of them wait for a reply.
    """
    waiting = (view for view in views if view.unanswered_ms)
    remaining_ms = sorted(view.parameters.down_after_ms - view.unanswered_ms for view in waiting)
    if len(views) < votes_for_failover(spec) or len(remaining_ms) < spec.quorum:
        return math.inf
    return remaining_ms[spec.quorum - 1] / 1000


def successor_of(me: MemberStatus, peers: PeerStatuses, reported: Member | None) -> Member | None:
    """Return a member that has the data of the primary `me`, and has been or may be promoted, or None. Pure.

    `reported` is the primary according to the Sentinels.
    """
    for member, peer in sorted(peers.items()):
        has_data = me.data.replication_id in {peer.data.replication_id, peer.second_id} - {""}
        if not has_data or peer.server is not ProcessState.UP or peer.stopping:
            continue
        is_eligible = reported == me.member and peer.candidate and bool(peer.synced)
        is_promoted = peer.is_primary and reported in (me.member, member)
        if is_eligible or is_promoted:
            return member
    return None


class SentinelBlockedFence(BlockedPrimaryFence):
    """The fence that follows the Sentinels' own count of the time for which the primary has not replied."""

    def __init__(
        self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup, sentinels: SentinelSet
    ) -> None:
        super().__init__(local)
        self._reporter = reporter
        self._group = group
        self._sentinels = sentinels

    def _failover_in_s(self) -> float:
        own = self._local.environment.member
        quorum = self._sentinels.query()
        spec = self._sentinels.spec
        if spec is None or not quorum.has_majority:
            return math.inf
        if self._sentinels.reported_primary(quorum) not in (None, own):
            return 0.0
        member_at = self._group.desired.member_at
        views = [view for view in quorum.monitoring.values() if member_at(view.address.host) == own]
        return failover_in_s(views, spec) - HEAD_START_S

    def _successor(self) -> Member | None:
        reported = self._sentinels.reported_primary(self._sentinels.quorum)
        return successor_of(self._reporter.current_or_placeholder(), self._group.peer_statuses(), reported)
