"""The steps that all baselines share: export an instance's manifests, apply them, and wait for the Pods.

The manifests are read back from the API server after a `pulumi up`, so the baseline starts exactly the same Pods.
Every `started` argument is the `time.monotonic()` value at which the operation began, and TIMEOUT_S counts from it.
"""

import json
import subprocess
import time
from typing import Any

from tests.e2e.harness.environment import environment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE

Manifests = list[dict[str, Any]]

TIMEOUT_S = 300
PORT = 6379
#: API resource -> (apiVersion, kind), in the order in which the objects are applied.
KINDS = {
    "secrets": ("v1", "Secret"),
    "configmaps": ("v1", "ConfigMap"),
    "serviceaccounts": ("v1", "ServiceAccount"),
    "roles": ("rbac.authorization.k8s.io/v1", "Role"),
    "rolebindings": ("rbac.authorization.k8s.io/v1", "RoleBinding"),
    "services": ("v1", "Service"),
    "networkpolicies": ("networking.k8s.io/v1", "NetworkPolicy"),
    "poddisruptionbudgets": ("policy/v1", "PodDisruptionBudget"),
    "statefulsets": ("apps/v1", "StatefulSet"),
}
_SELECTOR = f"app.kubernetes.io/instance={INSTANCE}"
#: Without the status and desired-state ConfigMaps the agents do not reconcile, so they cannot help the baseline.
_EXCLUDED = (f"{INSTANCE}-status", f"{INSTANCE}-declared")
_DROPPED_METADATA = (
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "managedFields",
    "generation",
    "ownerReferences",
    "namespace",
)


def export_manifests(kube: Kube, namespace: str) -> Manifests:
    """Return the instance's objects in a form that can be applied to another namespace."""
    manifests: Manifests = []
    for resource, (api_version, kind) in KINDS.items():
        for item in kube.items(resource, namespace, _SELECTOR):
            if item["metadata"]["name"] in _EXCLUDED:
                continue
            manifest = {key: value for key, value in item.items() if key != "status"}
            manifest["metadata"] = {k: v for k, v in item["metadata"].items() if k not in _DROPPED_METADATA}
            if kind == "Service" and item["spec"].get("clusterIP") != "None":
                manifest["spec"].pop("clusterIP", None)
                manifest["spec"].pop("clusterIPs", None)
            manifests.append({**manifest, "apiVersion": api_version, "kind": kind})
    return manifests


def apply(namespace: str, manifests: Manifests) -> None:
    """Run `kubectl apply`, after pointing the subjects of the RoleBindings at `namespace`."""
    for manifest in manifests:
        for subject in manifest.get("subjects", []):
            subject["namespace"] = namespace
    items = json.dumps({"kind": "List", "apiVersion": "v1", "items": manifests})
    kubectl("apply", "--server-side", "-n", namespace, "-f", "-", stdin=items)


def wait_for_pods(kube: Kube, namespace: str, count: int, started: float) -> dict[str, str]:
    """Wait until `count` Pods are running, and return their `ip:port` addresses by Pod name."""
    # `kubectl wait` only waits for Pods that already exist.
    while len(kube.items("pods", namespace, _SELECTOR)) < count:
        check_deadline(started, f"{count} Pods to exist")
        time.sleep(0.1)
    kubectl("wait", "-n", namespace, "pod", "-l", _SELECTOR, "--for=jsonpath={.status.phase}=Running", "--timeout=60s")
    while True:
        pods = [pod for pod in kube.items("pods", namespace, _SELECTOR) if pod["status"].get("podIP")]
        if len(pods) >= count:
            return {pod["metadata"]["name"]: f"{pod['status']['podIP']}:{PORT}" for pod in pods}
        check_deadline(started, f"{count} Pods to have an IP address")


def kubectl(*arguments: str, stdin: str | None = None) -> None:
    """Run kubectl against the local cluster. Raises CalledProcessError if it fails."""
    subprocess.run(
        ["kubectl", *arguments], env=environment(), input=stdin, text=True, check=True, capture_output=True, timeout=90
    )


def check_deadline(started: float, waiting_for: str) -> None:
    """Raise TimeoutError if the operation has run for longer than TIMEOUT_S."""
    if time.monotonic() - started > TIMEOUT_S:
        raise TimeoutError(f"the baseline timed out after {TIMEOUT_S} s waiting for {waiting_for}")
