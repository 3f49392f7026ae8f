"""A lookup of the admission policies that restrict the agents."""

from tests.e2e.harness.kube import Kube

ADMISSION = "/apis/admissionregistration.k8s.io/v1"


def policy_objects(kube: Kube, namespace: str) -> list[str]:
    """Return the API paths of the admission policies and bindings for a namespace."""
    return [
        f"{ADMISSION}/{plural}/{item['metadata']['name']}"
        for plural in ("validatingadmissionpolicies", "validatingadmissionpolicybindings")
        for item in kube.request("GET", f"{ADMISSION}/{plural}")["items"]
        if item["metadata"]["name"].startswith(f"valkey.{namespace}.")
    ]
