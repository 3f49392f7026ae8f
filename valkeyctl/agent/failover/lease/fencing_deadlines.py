"""The deadlines by which a primary that cannot renew its Lease stops accepting writes (ADR 0015)."""

from dataclasses import dataclass

KILL_MARGIN_S = 0.5
"""Seconds before the end of the Lease duration at which watchdog.sh kills a server that may still accept writes."""
DEMOTE_MARGIN_S = 1.0
"""Seconds before the hard deadline at which the agent demotes its server, which keeps the data in memory."""
CLOCK_DRIFT_S = 0.5
"""Seconds that other members wait beyond the Lease duration, because clocks run at slightly different speeds."""
MIN_REMAINING_S = 0.75
"""Minimum seconds that must remain before the soft deadline for a server to be promoted."""


@dataclass(frozen=True)
class Timing:
    """The intervals that follow from the Lease duration, in seconds.

    Deadlines count from just before the request that renewed the Lease was sent.
    """

    duration_s: int = 10

    @property
    def renew_s(self) -> float:
        """Return the interval between renewals."""
        return self.duration_s / 5

    @property
    def soft_s(self) -> float:
        """Return the soft deadline, at which the agent demotes its server."""
        return self.hard_s - DEMOTE_MARGIN_S

    @property
    def hard_s(self) -> float:
        """Return the hard deadline, at which watchdog.sh kills the server."""
        return self.duration_s - KILL_MARGIN_S

    @property
    def failsafe_s(self) -> float:
        """Return how long a peer's promise not to take over lasts."""
        return float(self.duration_s)
