"""How long the containers of a Pod have been running, according to its status. Pure, but for the current time.

The times come from the Pod's Kubernetes node, so they assume that the local clock agrees with that node's.
"""

from __future__ import annotations

from valkeyctl.kube.api.objects import Object, age_s, condition_of, terminating
from valkeyctl.kube.labels import CORE_CONTAINERS

#: Seconds for a container to stop after its last liveness probe, and for the kubelet to report that.
_RESTART_MARGIN_S = 10


def running_s(pod: Object) -> float:
    """Return the seconds for which all containers, including the sidecars, have run without an exit.

    The result is 0 while one of them is down or has not passed its startup probe, and for a terminating Pod.
    """
    statuses = _long_running_statuses(pod)
    if terminating(pod) or any(status.get("started") is False for status in statuses):
        return 0.0
    started_at = (status["state"].get("running", {}).get("startedAt") for status in statuses)
    return min(map(age_s, started_at), default=0.0)


def restarted_containers(pod: Object) -> list[str]:
    """Return the names of the containers, including the sidecars, that the kubelet has restarted."""
    return [status["name"] for status in _long_running_statuses(pod) if status.get("restartCount")]


def ready_s(pod: Object) -> float:
    """Return the seconds for which the Pod has been Ready without an exit."""
    ready = condition_of(pod, "Ready")
    if ready.get("status") != "True":
        return 0.0
    return min(age_s(ready.get("lastTransitionTime")), running_s(pod))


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
