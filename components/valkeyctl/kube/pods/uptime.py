"""How long the containers of a Pod have been running, and which have crashed, according to its status. Pure.

`now` is the API server's time.
"""

from datetime import datetime

from valkeyctl.kube.api.objects import Object, age_s, condition_of, terminating
from valkeyctl.kube.labels import CORE_CONTAINERS

#: Seconds for a container to stop after its last liveness probe, and for the kubelet to report that.
_RESTART_MARGIN_S = 10
#: The termination reasons of a container whose exit was not observed, as after a reboot of its node. containerd
#: reports the first, and the kubelet the second.
_UNOBSERVED_EXITS = ("Unknown", "ContainerStatusUnknown")


def running_s(pod: Object, now: datetime) -> float:
    """Return the seconds for which all containers, including the sidecars, have run without an exit.

    The result is 0 while one of them is down or has not passed its startup probe, and for a terminating Pod.
    """
    statuses = _long_running_statuses(pod)
    if not statuses or terminating(pod) or any(status.get("started") is False for status in statuses):
        return 0.0
    started_at = [status["state"].get("running", {}).get("startedAt") for status in statuses]
    # A node whose clock is behind reports a start before the Pod's creation.
    created_at = pod["metadata"].get("creationTimestamp", started_at[0])
    return min(age_s(at, now) for at in (*started_at, created_at))


def last_exit(container: Object) -> Object:
    """Return the latest `terminated` state in a container's status, or {} if it has never exited."""
    current: Object = container.get("state") or {}
    previous: Object = container.get("lastState") or {}
    return current.get("terminated") or previous.get("terminated") or {}


def crashed_containers(pod: Object) -> list[Object]:
    """Return the status of each core container that has exited, unless the Pod's end or a node reboot caused that."""
    status: Object = pod.get("status") or {}
    # The kubelet stops the containers of a Pod that is deleted or evicted, or whose node shuts down.
    has_ended = status.get("phase") in ("Failed", "Succeeded")
    if terminating(pod) or has_ended or condition_of(pod, "DisruptionTarget").get("status") == "True":
        return []
    every = _items(status, "initContainerStatuses", "containerStatuses")
    core = (container for container in every if container.get("name") in CORE_CONTAINERS)
    # If the kubelet's garbage collection coincides with a restart, only the count is left of the exit.
    exited = (container for container in core if last_exit(container) or container.get("restartCount"))
    return [container for container in exited if last_exit(container).get("reason") not in _UNOBSERVED_EXITS]


def restarted_containers(pod: Object) -> list[str]:
    """Return the names of the containers, including the sidecars, that the kubelet has restarted."""
    return [status["name"] for status in _long_running_statuses(pod) if status.get("restartCount")]


def ready_s(pod: Object, now: datetime) -> float:
    """Return the seconds for which the Pod has been Ready without an exit."""
    ready = condition_of(pod, "Ready")
    if ready.get("status") != "True":
        return 0.0
    return min(age_s(ready.get("lastTransitionTime"), now), running_s(pod, now))


def liveness_timeout_s(pod: Object) -> int:
    """Return the seconds within which a liveness probe that always fails has visibly restarted its core container."""
    containers = _items(pod["spec"], "initContainers", "containers")
    core = (container for container in containers if container["name"] in CORE_CONTAINERS)
    probes = [container["livenessProbe"] for container in core if "livenessProbe" in container]
    return _RESTART_MARGIN_S + max(map(_time_to_fail_s, probes), default=0)


def _long_running_statuses(pod: Object) -> list[Object]:
    """Return the statuses of all containers, except the init containers that run to completion."""
    init_containers: list[Object] = pod["spec"].get("initContainers") or []
    run_once = {container["name"] for container in init_containers if container.get("restartPolicy") != "Always"}
    every = _items(pod.get("status") or {}, "initContainerStatuses", "containerStatuses")
    return [status for status in every if status["name"] not in run_once]


def _time_to_fail_s(probe: Object) -> int:
    last_start_s = probe.get("initialDelaySeconds", 0) + probe["periodSeconds"] * probe["failureThreshold"]
    return last_start_s + probe["timeoutSeconds"]


def _items(parent: Object, *lists: str) -> list[Object]:
    return [item for name in lists for item in parent.get(name) or ()]
