"""Imitations of tools that write to an instance's objects: a scheduler, a backup service and a policy engine."""

from copy import deepcopy

from tests.e2e.harness.kube import Kube, Object, eventually

SCHEDULER, BACKUP_SERVICE = "kube-green", "backup-service"
_TIMEOUT_S = 120
#: What a backup service restores, with the workloads last. The PVCs and the EndpointSlices stay.
_RESTORED_KINDS = (
    *("serviceaccounts", "roles", "rolebindings", "secrets", "configmaps", "services", "networkpolicies"),
    *("leases", "poddisruptionbudgets", "cronjobs", "statefulsets"),
)
_ASSIGNED_METADATA = ("managedFields", "resourceVersion", "uid", "creationTimestamp", "generation")


def copy_of(item: Object) -> Object:
    """Return an object as it was read, without what the API server assigns."""
    metadata = {key: value for key, value in item["metadata"].items() if key not in _ASSIGNED_METADATA}
    return deepcopy({key: value for key, value in item.items() if key != "status"} | {"metadata": metadata})


def apply_by_force(kube: Kube, kind: str, item: Object, manager: str = SCHEDULER) -> None:
    """Apply the whole object, which makes `manager` an owner of all its fields."""
    path = kube.path(kind, item["metadata"]["namespace"], item["metadata"]["name"])
    kube.request("PATCH", path, copy_of(item), "application/apply-patch+yaml", fieldManager=manager, force="true")


def sleep_and_wake(kube: Kube, namespace: str, statefulset: str) -> None:
    """Apply the StatefulSet without Pods, wait until they are gone, and patch its replicas back."""
    path = kube.path("statefulsets", namespace, statefulset)
    item = kube.request("GET", path)
    apply_by_force(kube, "statefulsets", item | {"spec": item["spec"] | {"replicas": 0}})
    _wait_until_stopped(kube, namespace, f"{statefulset}-")
    replicas = {"spec": {"replicas": item["spec"]["replicas"]}}
    kube.request("PATCH", path, replicas, "application/merge-patch+json", fieldManager=SCHEDULER)


def restore(kube: Kube, namespace: str, instance: str) -> None:
    """Delete the instance's objects and Pods, and create the objects again with the same values."""
    selector = f"app.kubernetes.io/instance={instance}"
    backup = [(kind, item) for kind in _RESTORED_KINDS for item in kube.items(kind, namespace, selector)]
    for kind, item in backup:
        if kind == "statefulsets":
            kube.delete(kind, namespace, item["metadata"]["name"])
    _wait_until_stopped(kube, namespace, f"{instance}-s")
    for kind, item in backup:
        kube.delete(kind, namespace, item["metadata"]["name"])
        kube.request("POST", kube.path(kind, namespace), copy_of(item), fieldManager=BACKUP_SERVICE)


def always_pull(workload: Object) -> list[Object]:
    """Return the JSON patch of a policy that sets `imagePullPolicy` in every container of a workload.

    A real policy sets `Always`. The local cluster has no registry, and `Never` differs from the default just as well.
    """
    is_cron_job = workload["kind"] == "CronJob"
    spec = workload["spec"]["jobTemplate"]["spec"] if is_cron_job else workload["spec"]
    root = "/spec/jobTemplate/spec" if is_cron_job else "/spec"
    return [
        {"op": "add", "path": f"{root}/template/spec/{field}/{index}/imagePullPolicy", "value": "Never"}
        for field in ("initContainers", "containers")
        for index, _ in enumerate(spec["template"]["spec"].get(field, ()))
    ]


def _wait_until_stopped(kube: Kube, namespace: str, prefix: str) -> None:
    def has_no_pods() -> bool:
        return not any(pod["metadata"]["name"].startswith(prefix) for pod in kube.items("pods", namespace))

    eventually(f"the Pods {prefix}* are gone", has_no_pods, timeout_s=_TIMEOUT_S)
