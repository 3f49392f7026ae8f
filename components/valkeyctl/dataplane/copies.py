"""The definition of a good copy: a member on whose data another member of its shard may rely when it stops. Pure.

Readiness, and with it the PodDisruptionBudget, the preStop hook, the rollout and the scale-in all apply `flaw_of`.
They differ only in where they observe a `Copy`, and in how much time they have (ADR 20).
"""

from dataclasses import dataclass
from enum import StrEnum

MAX_LAG_BYTES = 1 << 20
"""The lag that a copy may always have. It allows for the writes that are in flight under load."""
MAX_SILENCE_S = 5.0
"""Seconds without contact between a replica and its primary after which the replica's lag is unknown."""


class Flaw(StrEnum):
    """The reason why a member is not a good copy. The value follows the member's name in a message."""

    POD_TERMINATING = "is terminating"
    NO_DATA = "does not have the data yet"
    SILENT = "has lost contact with its primary"
    BEHIND = "is too far behind its primary"
    VOLUME_TERMINATING = "has a PVC that is being deleted"


@dataclass(frozen=True, kw_only=True)
class Copy:
    """The observed state of one member's copy of its shard's data. The defaults describe a healthy primary.

    Attributes:
        has_data: The server is the primary, or has completed a sync with it.
        lag_bytes: The bytes of the replication stream that the member lacks.
        bytes_per_s: The measured rate at which it applies that stream, or 0 if that is unknown.
        silent_s: The seconds since the last contact with the primary.
        pod_terminating: Its Pod has been deleted.
        volume_terminating: Its PVC has been deleted, so the volume goes when the Pod does.
    """

    has_data: bool = True
    lag_bytes: int = 0
    bytes_per_s: float = 0.0
    silent_s: float = 0.0
    pod_terminating: bool = False
    volume_terminating: bool = False


def flaw_of(copy: Copy, *, time_left_s: float = 0.0) -> Flaw | None:
    """Return the most serious reason why `copy` is not a good copy, or None if it is one.

    `time_left_s` is the time for which the primary can make writes wait while the copy catches up.
    """
    if copy.pod_terminating:
        return Flaw.POD_TERMINATING
    if not copy.has_data:
        return Flaw.NO_DATA
    if copy.silent_s >= MAX_SILENCE_S:
        return Flaw.SILENT
    catches_up_in_time = copy.lag_bytes <= MAX_LAG_BYTES + copy.bytes_per_s * time_left_s
    if not catches_up_in_time:
        return Flaw.BEHIND
    if copy.volume_terminating:
        return Flaw.VOLUME_TERMINATING
    return None


def is_good(copy: Copy) -> bool:
    """Return whether `copy` is a good copy now, without any time to catch up."""
    return flaw_of(copy) is None
