"""The rules for deleting a Pod although a PodDisruptionBudget has refused its eviction (ADR 17). Pure.

Only our own budgets are ever bypassed, because the planner has already checked everything that they protect.
"""

import re
from collections.abc import Iterable, Sequence
from enum import Enum, auto

from valkeyctl.kube.pods.state import PodState


class Bypass(Enum):
    """The decision about a refused eviction."""

    NEVER = auto()
    ALWAYS = auto()
    IF_SHARD_IS_UNDISTURBED = auto()  # See `is_undisturbed`.


def server_bypass(
    refusal: str,
    instance: str,
    pod: PodState,
    pods: Sequence[PodState],
    departing: Iterable[PodState],
    *,
    is_first: bool,
) -> Bypass:
    """Return whether to delete the server Pod `pod`, one of `pods`, after the API server's `refusal`.

    The budget of the whole instance allows one disruption at a time, which the Pod that `is_first` in a batch uses up.
    A budget is also bypassed if this Pod, a `departing` Pod or an outdated Pod's sidecar is not Ready and may never be.
    So is one that only the canaries use up, to hold off drains.
    """
    if not is_first and _is_refused_by(refusal, instance, or_shard=False):
        return Bypass.IF_SHARD_IS_UNDISTURBED
    if not _is_refused_by(refusal, instance):
        return Bypass.NEVER
    if not pod.ready or _has_failing_sidecar(pods) or any(not other.ready for other in departing):
        return Bypass.ALWAYS
    canaries = [other for other in pods if other.unproven and other.evictable]
    are_others_available = all(not other.terminating and (other.ready or other in canaries) for other in pods)
    return Bypass.IF_SHARD_IS_UNDISTURBED if canaries and are_others_available else Bypass.NEVER


def may_bypass_for_sentinel(refusal: str, set_name: str, pods: Sequence[PodState]) -> bool:
    """Return whether to delete one of the Sentinels' `pods` after the API server's `refusal`."""
    return _is_refused_by(refusal, set_name) and _has_failing_sidecar(pods)


def is_undisturbed(planned: PodState, current: PodState) -> bool:
    """Return whether neither a drain nor a crash has hit a Pod since a step was `planned`."""
    became_unready = planned.ready and not current.ready
    return current.uid == planned.uid and current.server_running and not current.terminating and not became_unready


def _has_failing_sidecar(pods: Sequence[PodState]) -> bool:
    """Return whether a sidecar keeps an outdated Pod unready. That uses up the budget which its replacement needs."""
    return any(pod.outdated and pod.unready_sidecars and not pod.terminating for pod in pods)


def _is_refused_by(refusal: str, budget: str, *, or_shard: bool = True) -> bool:
    """Return whether the eviction error `refusal` names the PodDisruptionBudget `budget`.

    With `or_shard`, the PodDisruptionBudgets of the instance's shards match too.
    """
    suffix = r"(-s\d+)?" if or_shard else ""
    return re.search(rf"disruption budget {re.escape(budget)}{suffix} needs", refusal) is not None
