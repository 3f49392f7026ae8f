"""The rules that use the API server as a tiebreaker between two sides of a partition (ADR 16). Pure.

They apply if one Kubernetes node or zone has enough Sentinels for a failover, as is always the case on two nodes. When
a primary loses contact with that node, it cannot determine whether the node is down or only cut off.

- The primary keeps serving as long as the `-rw` Service selects it. `isolation` implements that.
- A replica on the other node must then not be promoted. Otherwise the primary would sync from it after the partition,
  and lose every write since the partition began. `decide` is that rule, and `promotion_block` applies it.
"""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto

from valkeyctl.agent.peers.dns import Location
from valkeyctl.agent.server.state import MAX_REPLICA_LAG_S
from valkeyctl.dataplane.sentinel.model import majority
from valkeyctl.kube.records.desired_state import SentinelConfig

MIN_DOWN_AFTER_MS = 5000
"""The shortest `down-after-milliseconds` within which a replica can detect its isolation and block its promotion."""
FAILOVER_S = 25.0
"""Seconds that the Sentinels may need for a failover after `down-after-milliseconds`, including one split vote."""
REROUTING_S = MAX_REPLICA_LAG_S + 5.0
"""Seconds within which a serving primary removes a lost replica from `-ro`."""
CONFIRMED_AFTER_S = 3.0
"""Seconds for which the cause of a block must last to count as a partition. A shorter one may be one failed request."""
RELEASE_AFTER_S = 10.0
"""Seconds for which the primary must appear down to end a confirmed block. A busy primary can briefly fail a probe."""


def votes_for_failover(sentinels: SentinelConfig) -> int:
    """Return the number of Sentinels that a failover needs. Pure."""
    return max(sentinels.quorum, majority(len(sentinels.addresses)))


def uses_tiebreaker(sentinels: SentinelConfig, locations: Mapping[str, Location]) -> bool:
    """Return whether the tiebreaker applies: one node or zone may have enough Sentinels for a failover.

    It never applies if the Sentinels would fail over before a replica could block its promotion.

    `locations` has the Sentinels and the members by host name. A Sentinel without an entry counts toward every node.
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
    """The state of the primary, as a replica observes it."""

    CONNECTED = auto()
    """The local server receives its data, or is the primary itself. In all other states, no data arrives."""
    EXITED = auto()
    """Its agent reports that the server has exited, and that the startup gate is closed."""
    SERVING = auto()
    """Its agent reports the primary role."""
    READY = auto()
    """Its agent is unreachable, and its Pod is Ready. This replica is not the only witness."""
    SILENT = auto()
    """Its agent is unreachable, and its Pod is Ready. This replica is the only witness, and `-ro` still selects it."""
    REROUTED = auto()
    """Like `SILENT`, but the primary's agent has removed this replica from `-ro`."""
    DOWN = auto()
    """Either its agent reports no serving primary, or its agent is unreachable and its Pod is not Ready."""
    UNKNOWN = auto()
    """Both its agent and the API server are unreachable."""


@dataclass(frozen=True)
class TiebreakObservation:
    """The result of one check by a replica.

    Attributes:
        primary: The state of the primary, or None if the tiebreaker does not apply.
        at: The monotonic time at which the check ended, in seconds.
        down_after_s: The Sentinels' `down-after-milliseconds`, in seconds.
    """

    primary: Primary | None
    at: float
    down_after_s: float


@dataclass(frozen=True)
class Block:
    """A period in which the replica must not be promoted. Times are monotonic, in seconds.

    Attributes:
        since: When a check first found that the primary may be serving without this replica.
        renewed_at: When a check last found that.
    """

    since: float
    renewed_at: float

    @property
    def is_confirmed(self) -> bool:
        """Return whether the cause has lasted long enough to count as a partition."""
        return self.renewed_at - self.since >= CONFIRMED_AFTER_S


@dataclass(frozen=True)
class BlockState:
    """The state that one check passes to the next.

    Attributes:
        connected_at: The monotonic time at which the primary was last `CONNECTED`.
        block: The current block, or None if the replica may be promoted.
    """

    connected_at: float = -math.inf
    block: Block | None = None


def decide(observation: TiebreakObservation, state: BlockState) -> BlockState:
    """Return the next state. The replica must not be promoted while that state has a `block`."""
    if observation.primary is Primary.CONNECTED:
        return BlockState(connected_at=observation.at)
    if _may_serve_without_replica(observation, state):
        since = observation.at if state.block is None else state.block.since
        return replace(state, block=Block(since, renewed_at=observation.at))
    if _may_only_be_busy(observation, state.block):
        return state
    return replace(state, block=None)


def _may_serve_without_replica(observation: TiebreakObservation, state: BlockState) -> bool:
    """Return whether the primary may be accepting writes that a promotion of this replica would discard."""
    match observation.primary:
        case Primary.UNKNOWN | Primary.REROUTED:
            return True
        case Primary.SILENT:
            return observation.at - state.connected_at < REROUTING_S
        case Primary.READY:
            # A Pod stays Ready for a while after its node is lost, so Ready alone must not prevent a failover.
            was_cut_off = state.block is not None and state.block.is_confirmed
            failover_is_overdue = observation.at - state.connected_at > observation.down_after_s + FAILOVER_S
            return was_cut_off or failover_is_overdue
        case Primary.SERVING:
            # After a partition, the Sentinels flag the primary as down for a little longer. Wait until data arrives.
            return state.block is not None
        case _:
            return False


def _may_only_be_busy(observation: TiebreakObservation, block: Block | None) -> bool:
    """Return whether the primary has appeared down for too short a time to end a confirmed block."""
    if observation.primary is not Primary.DOWN or block is None:
        return False
    return block.is_confirmed and observation.at - block.renewed_at < RELEASE_AFTER_S
