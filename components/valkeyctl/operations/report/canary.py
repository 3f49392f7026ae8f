"""The preview of the waits for a new Pod (ADR 17). Read-only."""

from __future__ import annotations

from collections.abc import Iterator

from valkeyctl.kube.pods.uptime import liveness_timeout_s, ready_s, running_s
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.observe.containers import ContainerChanges
from valkeyctl.operations.plan.model import UpdatePlan


def describe_waits(desired: AssignmentInputs, plan: UpdatePlan, changes: ContainerChanges) -> Iterator[str]:
    """Yield a line for each wait of the `Canary` in the rollout of `plan`, unless a Pod has already passed it."""
    with_old_code = changes.manifests(filter(changes.changes_code, plan.replaced))
    code_wait_s = max(map(liveness_timeout_s, with_old_code), default=0)
    if code_wait_s and all(ready_s(pod) < code_wait_s for pod in changes.up_to_date):
        yield f"wait until one Pod has been Ready for {code_wait_s} s with the new code"
    has_second_pod = desired.replicas + plan.temporary_replicas.total > 0
    if not has_second_pod or desired.min_ready_s <= code_wait_s:
        return
    is_proven = any(running_s(pod) >= desired.min_ready_s for pod in changes.up_to_date)
    if not is_proven and any(map(changes.changes_containers, plan.replaced)):
        scope = " in each shard" if desired.shards > 1 else ""
        yield f"keep an old Pod{scope} until a new one has run for {desired.min_ready_s} s (`rollout.minReadySeconds`)"
        if any(map(changes.left_by_unfinished_rollout, range(desired.shards))):
            yield "replace the Pods of the unfinished rollout first; a primary among them switches back"
