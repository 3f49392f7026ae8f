"""The API server as the tiebreaker, where one Kubernetes node or zone has enough Sentinels for a failover (ADR 0016).

A primary that loses such a node keeps serving while the primary Service selects it. The node may only be cut off, and
a replica that its Sentinels promoted would erase all of those writes when it returns. So a replica that reaches
neither the primary nor the API server blocks its own promotion.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S
from valkeyctl.agent.peers.dns import Location
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.client import MalformedReplyError
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.dataplane.sentinel.model import majority
from valkeyctl.dataplane.wait import Clock
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.pods.discovery import is_ready
from valkeyctl.kube.records.desired_state import SentinelConfig

API_TIMEOUT_S = 1.0
LINK_IDLE_S = 2
"""Seconds without data after which a replica may be cut off. Each Sentinel's hello is replicated that often."""
MIN_DOWN_AFTER_MS = 5000
"""The shortest `down-after-milliseconds` within which a replica can detect its isolation and block its promotion."""
FAILOVER_S = 25.0
"""Seconds beyond `down-after-milliseconds` in which a replica may replace a Ready primary, even after a split vote."""
CONFIRMED_AFTER_S = 3.0
"""Seconds after which a block is due to an isolation, rather than to a failed request."""
RELEASE_AFTER_S = 10.0
"""Seconds for which the primary must then appear to be down. A busy one can do so for a moment."""
SOURCE = "sentinels"


def votes_for_failover(sentinels: SentinelConfig) -> int:
    """Return the number of Sentinels that a failover needs. Pure."""
    return max(sentinels.quorum, majority(len(sentinels.addresses)))


def uses_tiebreaker(sentinels: SentinelConfig, locations: Mapping[str, Location]) -> bool:
    """Return whether one node or zone may have enough Sentinels for a failover, and replicas can block it. Pure.

    `locations` has the Sentinels and the members by host name. A Sentinel without an entry may be anywhere.
    """
    if sentinels.down_after_ms < MIN_DOWN_AFTER_MS:
        return False
    known = [locations[address.host] for address in sentinels.addresses if address.host in locations]
    counts = list(Counter(location.node for location in known).values())
    spans_zones = len({location.zone for location in locations.values() if location.zone}) > 1
    if spans_zones:
        counts += Counter(location.zone for location in known).values()
    unknown = len(sentinels.addresses) - len(known)
    return max(counts, default=0) + unknown >= votes_for_failover(sentinels)


class Primary(Enum):
    """What a replica that receives no data can find out about its primary."""

    EXITED = auto()
    """Its agent holds the restart of the server."""
    SERVING = auto()
    """Its agent reports the primary role."""
    READY = auto()
    """Its agent is unreachable, and the API server reports its Pod as Ready."""
    DOWN = auto()
    """Its agent reports no primary, or is unreachable in a Pod that is not Ready."""
    UNKNOWN = auto()
    """Both its agent and the API server are unreachable."""


@dataclass(frozen=True)
class Block:
    """The first and the latest time at which the primary may have been serving, in monotonic seconds."""

    since: float
    justified_at: float


def next_block(block: Block | None, primary: Primary, now: float, *, is_outdated: bool) -> Block | None:
    """Return the block that follows `block`, or None if the replica may be promoted. Pure.

    `is_outdated` says that the replica has received no data for longer than a failover takes.
    """
    is_confirmed = block is not None and block.justified_at - block.since >= CONFIRMED_AFTER_S
    has_served_alone = primary is Primary.READY and (is_outdated or is_confirmed)
    # When a partition ends, the Sentinels flag the primary as down for a little longer, so wait for the link.
    is_reconnecting = primary is Primary.SERVING and block is not None
    if primary is Primary.UNKNOWN or has_served_alone or is_reconnecting:
        return Block(since=block.since if block else now, justified_at=now)
    if block is None or primary is Primary.EXITED:
        return None
    may_be_busy = is_confirmed and now - block.justified_at < RELEASE_AFTER_S
    return block if may_be_busy else None


class PromotionBlock:
    """The part that sets `replica-priority 0` while the primary may be serving without the local replica.

    Attributes:
        is_active: Whether a priority of 0 must stay. `SentinelMode` restores it afterward. Any thread may read this.
            It is true until the first check, because the previous agent process may have set the block.
    """

    def __init__(self, local: LocalMember, group: ReplicationGroup, sentinels: SentinelSet, clock: Clock) -> None:
        self._local = local
        self._group = group
        self._sentinels = sentinels
        self._clock = clock
        self._received_at = -math.inf
        self._block: Block | None = None
        self.is_active = True

    def check(self, state: ServerState) -> None:
        """Process a poll of the local server. Sends no request while that receives data. Idempotent; never raises."""
        if not state.serving:
            return
        if state.is_primary or (state.linked and state.link_idle_s < LINK_IDLE_S):
            self._received_at = self._clock.now()
            self._block = None
        else:
            self._block = self._decide()
        self.is_active = self._block is not None
        if self.is_active and state.is_candidate:
            self._clear_priority()

    def _decide(self) -> Block | None:
        spec = self._sentinels.spec
        if spec is None or self._group.desired.has_source or not uses_tiebreaker(spec, self._group.dns.locations):
            return None
        member = self._sentinels.reported_primary(self._sentinels.quorum) or self._group.last_upstream
        if member is None or member == self._local.environment.member:
            return None
        primary = self._observe(member)
        now = self._clock.now()
        is_outdated = now - self._received_at > spec.down_after_ms / 1000 + FAILOVER_S
        return next_block(self._block, primary, now, is_outdated=is_outdated)

    def _observe(self, primary: Member) -> Primary:
        """Ask the primary's agent, or else the API server."""
        status = self._group.peers.query([primary], PEER_TIMEOUT_S).get(primary)
        if status is not None:
            if status.held:
                return Primary.EXITED
            return Primary.SERVING if status.is_primary else Primary.DOWN
        env = self._local.environment
        path = path_of("v1", "pods", env.namespace, pod_name(env.instance, primary))
        try:
            pod = self._local.api().with_timeout(API_TIMEOUT_S).find(path)
        except KubeError:
            return Primary.UNKNOWN
        return Primary.READY if pod is not None and is_ready(pod) else Primary.DOWN

    def _clear_priority(self) -> None:
        try:
            with self._local.connect() as link:
                link.execute(("CONFIG", "SET", "replica-priority", 0))
        except (OSError, MalformedReplyError) as error:
            self._local.log.warning(SOURCE, f"cannot block the promotion of the isolated replica: {error}")
            return
        self._local.log.warning(SOURCE, "blocking promotion: this replica is cut off, and the primary may be serving")
        self._local.monitor.request_poll()
