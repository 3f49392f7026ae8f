"""Additions to an instance's objects that are made with kubectl, and that Pulumi's own comparison does not see."""

import json

from tests.e2e.harness.kube import Kube, Object

#: The selector gives `-rw` every member as an endpoint, so that some writes reach a replica.
SELECTOR_LABEL = "app.kubernetes.io/instance"
ALL_SECRETS = {"apiGroups": [""], "resources": ["secrets"], "verbs": ["get", "list"]}
OTHER_SUBJECT = {"kind": "ServiceAccount", "name": "default"}
VARIABLE = "ADDED_BY_HAND"
CPU_REQUEST = "41m"


def append(kube: Kube, namespace: str, target: str, path: str, value: object) -> None:
    """Append `value` to the list at the JSON pointer `path` of `target`, which is `<kind>/<name>`."""
    patch = [{"op": "add", "path": f"{path}/-", "value": value}]
    kube.kubectl(namespace, "patch", target, "--type=json", "-p", json.dumps(patch))


def apply_edits(kube: Kube, namespace: str, instance: str) -> None:
    """Edit the Service `-rw`, the NetworkPolicy, the agents' Role and RoleBinding, and the first StatefulSet.

    A cluster has no `-rw`, so it gets the other four edits.
    """
    if kube.get("services", namespace, f"{instance}-rw") is not None:
        selector = {"spec": {"selector": {SELECTOR_LABEL: instance}}}
        kube.kubectl(namespace, "patch", f"service/{instance}-rw", "-p", json.dumps(selector))
    append(kube, namespace, f"networkpolicy/{instance}", "/spec/ingress", {})
    append(kube, namespace, f"role/{instance}-agent", "/rules", ALL_SECRETS)
    append(kube, namespace, f"rolebinding/{instance}-agent", "/subjects", OTHER_SUBJECT)
    workload = f"statefulset/{instance}-s0"
    kube.kubectl(namespace, "set", "env", workload, "-c", "server", f"{VARIABLE}=1")
    kube.kubectl(namespace, "set", "resources", workload, "-c", "server", f"--requests=cpu={CPU_REQUEST}")


def remaining_edits(kube: Kube, namespace: str, instance: str) -> list[str]:
    """Return the names of the edits of `apply_edits` that still have an effect."""

    def read(kind: str, name: str) -> Object:
        return kube.get(kind, namespace, name) or {}

    containers = read("statefulsets", f"{instance}-s0")["spec"]["template"]["spec"]["containers"]
    server = next(container for container in containers if container["name"] == "server")
    slices = kube.items("endpointslices", namespace, f"kubernetes.io/service-name={instance}-rw")
    subjects = read("rolebindings", f"{instance}-agent")["subjects"]
    effects = {
        "selector": "selector" in read("services", f"{instance}-rw").get("spec", {}),
        "endpoints of the selector": any(one["metadata"]["name"] != f"{instance}-rw" for one in slices),
        "ingress rule": {} in read("networkpolicies", instance)["spec"]["ingress"],
        "RBAC rule": ALL_SECRETS in read("roles", f"{instance}-agent")["rules"],
        "subject": any(subject["name"] == OTHER_SUBJECT["name"] for subject in subjects),
        "variable": any(variable["name"] == VARIABLE for variable in server.get("env", ())),
        "CPU request": server["resources"]["requests"].get("cpu") == CPU_REQUEST,
    }
    return [name for name, remains in effects.items() if remains]
