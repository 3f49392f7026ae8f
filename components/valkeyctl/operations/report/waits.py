"""The preview of the waits for a new Pod (ADR 17). Pure."""

from collections.abc import Iterator

from valkeyctl.kube.pods.uptime import liveness_timeout_s
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.observe.trials import CODE, Trials
from valkeyctl.operations.plan.model import UpdatePlan


def describe_waits(desired: AssignmentInputs, plan: UpdatePlan, trials: Trials) -> Iterator[str]:
    """Yield a line for each trial in the rollout of `plan`, unless a Pod has already passed it."""
    with_old_code = trials.manifests(filter(trials.changes_code, plan.replaced))
    code_wait_s = max(map(liveness_timeout_s, with_old_code), default=0)
    if code_wait_s and trials.countdown(CODE, desired.min_ready_s):
        yield f"keep the other Pods until one has been Ready for {code_wait_s} s with the new code"
    has_second_pod = desired.replicas + plan.temporary_replicas.total > 0
    if not has_second_pod or desired.min_ready_s <= code_wait_s:
        return
    subjects = trials.subjects()
    due = {subjects[pod.member] for pod in plan.replaced if pod.server_running and pod.member in subjects}
    if any(trials.countdown(subject, desired.min_ready_s) for subject in due):
        scope = " in each shard" if desired.shards > 1 else ""
        yield f"keep an old Pod{scope} until a new one has run for {desired.min_ready_s} s (`rollout.minReadySeconds`)"
