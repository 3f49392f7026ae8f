"""The expansion of PVCs in place, which counts only once their status shows the new capacity."""

from collections import Counter
from collections.abc import Collection, Sequence

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.wait import SLOW_POLL_S, Poll
from valkeyctl.kube.pods.expansion import ExpansionState
from valkeyctl.kube.pods.volumes import Claim, describe_expansions, read_claims
from valkeyctl.operations.check.persistence.storage import failed_expansions, pending_resizes, size_spec
from valkeyctl.operations.inputs.change import Change

#: Seconds to wait for an expansion. It takes the driver's time, and then up to a sync period of the kubelet.
EXPANSION_TIMEOUT_S = 120.0

_REMEDY = (
    "Fix the cause, and run `pulumi up` again. Or set a smaller size or the previous one, or move to another "
    "`storageClassName`."
)
_OFFLINE_REMEDY = (
    "If the driver expands only volumes that are not in use, set `paused: true`, and resume once `valkeyctl status` "
    "no longer shows the error."
)


class ExpansionFailedError(ValkeyctlError):
    """The storage driver cannot give a volume the size in the spec."""


def expand_claims(change: Change) -> None:
    """Request the size in the spec for the `pending_resizes`, and report what the volumes then have. Idempotent.

    An expansion that is only slow is a warning, because some drivers finish it only when the Pod restarts. Raises
    ExpansionFailedError, also for the request of an earlier update, or KubeError.
    """
    resizes = pending_resizes(change)
    for claim, size in resizes.items():
        change.new.retrying_api.merge(claim.path, {"spec": size_spec(size)})
    claims = _await_expansions(change, {claim.name for claim in resizes}) if resizes else []
    for size, count in Counter(claim.size for claim in claims if claim.expansion is None).items():
        change.engine.info(f"expanded {pluralize(count, 'PVC')} to {size}")
    if failed := failed_expansions(change):
        raise ExpansionFailedError(
            f"cannot expand {pluralize(len(failed), 'volume')}",
            where="persistence.size",
            cause=describe_expansions(failed),
            remedy=f"{_REMEDY} {_OFFLINE_REMEDY}" if change.new.has_servers else _REMEDY,
        )
    if pending := describe_expansions(claims):
        change.engine.warn(f"the expansion is still pending: {pending}. `valkeyctl status` shows its progress.")


def _await_expansions(change: Change, names: Collection[str]) -> Sequence[Claim]:
    """Return the named PVCs once waiting cannot help any more, or after the timeout. A driver retries other errors."""
    new = change.new
    final_states = [ExpansionState.INFEASIBLE]
    if not change.running:
        final_states.append(ExpansionState.AWAITING_NODE)
    if new.paused:  # The Pods stop only after this step, and the driver may need that.
        final_states += [ExpansionState.FAILING, ExpansionState.AWAITING_NODE]
    claims = list[Claim]()
    for _ in Poll("the volumes to expand", min(EXPANSION_TIMEOUT_S, new.timeout_s), SLOW_POLL_S, change.engine):
        claims = [claim for claim in read_claims(new.retrying_api, new.namespace).values() if claim.name in names]
        if all(claim.expansion is None or claim.expansion.state in final_states for claim in claims):
            break
    return claims
