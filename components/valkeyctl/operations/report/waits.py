"""The preview of the waits for a new Pod (ADR 17). Pure."""

from collections.abc import Iterator

from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.plan.canary import CanaryState
from valkeyctl.operations.plan.canary_model import ObservedCanaries
from valkeyctl.operations.plan.model import UpdatePlan
from valkeyctl.operations.plan.rollout_model import NewCode


def describe_waits(desired: AssignmentInputs, plan: UpdatePlan, observed: ObservedCanaries) -> Iterator[str]:
    """Yield a line for each countdown in the rollout of `plan`, unless a canary has already passed it."""
    state = CanaryState(observed, desired.min_ready_s)
    outdated = (pod for pod in plan.replaced if pod.outdated and pod.uid in observed.uptimes)
    with_old_code = (pod for pod in outdated if pod.code != observed.code.get(pod.workload, ""))
    code_wait_s = max((observed.uptimes[pod.uid].liveness_timeout_s for pod in with_old_code), default=0)
    if code_wait_s and state.countdown(NewCode()):
        yield f"keep the other Pods until one has been Ready for {code_wait_s} s with the new code"
    has_second_pod = desired.replicas + plan.temporary_replicas.total > 0
    if not has_second_pod or desired.min_ready_s <= code_wait_s:
        return
    subjects = observed.subjects
    due = {subjects[pod.member] for pod in plan.replaced if pod.server_running and pod.member in subjects}
    if any(map(state.countdown, due)):
        scope = " in each shard" if desired.shards > 1 else ""
        yield f"keep an old Pod{scope} until a new one has run for {desired.min_ready_s} s (`rollout.minReadySeconds`)"
