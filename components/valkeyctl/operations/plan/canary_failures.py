"""The refusals with which a new Pod stops an update (ADR 17). Pure."""

from valkeyctl.dataplane.model import join_names, one_line
from valkeyctl.kube.pods.state import Crash, PodState
from valkeyctl.operations.plan.canary_model import Eviction, Overwrite
from valkeyctl.operations.plan.rollout_model import Refuse

#: The bounds in seconds for `required_uptime_s`.
MIN_UPTIME_S = 60
MAX_UPTIME_S = 300
_MAX_MESSAGE_LENGTH = 300
_REVERT = "Revert or correct the change, and run `pulumi up`."


def required_uptime_s(crash: Crash) -> int:
    """Return the seconds for which a restarted container must run: twice as long as before its crash, within bounds."""
    return min(max(2 * crash.uptime_s, MIN_UPTIME_S), MAX_UPTIME_S)


def refuse_crash(pod: PodState, crash: Crash) -> Refuse:
    """Return the refusal for a new Pod in which a core container has exited."""
    logs = f"kubectl -n {pod.namespace} logs {pod.pod} -c {crash.container} --previous"
    uptime = f"after {crash.uptime_s} s, " if crash.uptime_s else ""
    return Refuse(
        f"the new Pod {pod.pod} has crashed",
        cause=f"{uptime}at {crash.finished_at}, its container {crash.container} {crash.description}",
        remedy=f"Find the cause with `{logs}`. {_REVERT} If the crash was unrelated, just run `pulumi up` again: it "
        f"continues once the container has run for {required_uptime_s(crash)} s.",
    )


def refuse_eviction(eviction: Eviction) -> Refuse:
    """Return the refusal for a new Pod that its kubelet has evicted."""
    return Refuse(
        f"the kubelet of {eviction.pod.node} has evicted the new Pod {eviction.pod.pod}",
        cause=one_line(eviction.message, _MAX_MESSAGE_LENGTH).rstrip("."),
        remedy=f"{_REVERT} If the eviction was unrelated, just run `pulumi up` again.",
    )


def refuse_overwrite(overwrite: Overwrite) -> Refuse:
    """Return the refusal for a Pod that this update has created, and that someone else's write has outdated."""
    pod = overwrite.pod
    target = "its image" if pod.changed_images else f"the Pod template of {pod.workload_kind} {pod.workload}"
    writer = (
        f"field manager {join_names(overwrite.writers)}" if overwrite.writers else "a client without a field manager"
    )
    return Refuse(
        f"Pod {pod.pod} is outdated again, although this update has replaced it",
        cause=f"{writer} has changed {target} during the update",
        remedy="If a controller keeps writing there, exclude this instance from it. Then run `pulumi up` again.",
    )
