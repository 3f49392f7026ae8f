"""The check of a cluster's placement after a fault or a change of roles, which can start a switchover (ADR 17)."""

import math
from dataclasses import dataclass, field

from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.dataplane.model import Member

COOLDOWN_S = 30.0
"""Seconds of health with the same primaries before a check. A drain evicts its next Pod sooner."""
MAX_RETRY_S = 300.0
"""The limit, in seconds, of the backoff after a check that was postponed or failed."""
MAX_PROMOTIONS = 3
"""The limit of attempts to promote the same member, which may fail whenever it is primary."""
PROMOTION_WINDOW_S = 1800.0
"""The time window of that limit."""


@dataclass
class PlacementCheck:
    """The schedule of placement checks: one after each disturbance, and none while idle. Times are monotonic."""

    primaries: frozenset[Member] = frozenset()
    _due_at: float = math.inf
    _delay_s: float = COOLDOWN_S
    _promotions: list[tuple[Member, float]] = field(default_factory=list[tuple[Member, float]])

    def is_due(self, health: HealthResult, member: Member, now: float) -> bool:
        """Return whether the agent of `member` must check now. Call it with every health check.

        All members of a healthy cluster are running, so the first one suffices.
        """
        if health.problems or health.primaries != self.primaries:
            self.primaries = health.primaries
            self._delay_s = COOLDOWN_S
            self._due_at = now + COOLDOWN_S
        return member == Member(0, 0) and len(self.primaries) > 1 and now >= self._due_at

    def record_attempt(self, now: float, *, settled: bool) -> None:
        """Stop checking until the next disturbance if the check `settled`, and otherwise back off."""
        self._delay_s = min(MAX_RETRY_S, 2 * self._delay_s)
        self._due_at = math.inf if settled else now + self._delay_s

    def admit_promotion(self, member: Member, now: float) -> bool:
        """Count an attempt to promote `member` and return True, unless it would exceed `MAX_PROMOTIONS`."""
        self._promotions = [(other, at) for other, at in self._promotions if now - at < PROMOTION_WINDOW_S]
        if sum(other == member for other, _ in self._promotions) >= MAX_PROMOTIONS:
            return False
        self._promotions.append((member, now))
        return True
