"""cert-manager's real CRDs and controllers, without its webhook. The controllers run on the host."""

import subprocess
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime

import yaml

from dev.local.progress import Progress
from dev.local.toolchain import build, golang
from dev.local.toolchain.recipes import CERT_MANAGER
from tests.e2e.harness.environment import environment
from tests.e2e.harness.kube import Kube, eventually

CRD_TIMEOUT_S = 30
_API = "cert-manager.io/v1"
_CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"


@contextmanager
def cert_manager(kube: Kube, namespace: str) -> Generator[None]:
    """Install the CRDs, and run the controllers for `namespace` during the block. The first call compiles them."""
    progress = Progress()
    folder = build.ensure(CERT_MANAGER, golang.find(progress), progress, label="Building cert-manager")
    with ExitStack() as cleanup:
        for file in CERT_MANAGER.scripts:
            crd = yaml.safe_load((folder / file.name).read_text())
            path, served = f"{_CRDS}/{crd['metadata']['name']}", f"/apis/{_API}/{crd['spec']['names']['plural']}"
            kube.request("PATCH", path, crd, "application/apply-patch+yaml", fieldManager="tests")
            cleanup.callback(kube.request, "DELETE", path)
            eventually(served, lambda served=served: '"items"' in kube.text(served), timeout_s=CRD_TIMEOUT_S)
        command = [folder / CERT_MANAGER.name, environment()["KUBECONFIG"], namespace]
        cleanup.callback(cleanup.enter_context(subprocess.Popen(command)).kill)
        yield


def create_ca_issuer(kube: Kube, namespace: str, name: str) -> None:
    """Create an Issuer with a new self-signed CA. It becomes ready a moment later."""
    root = {"isCA": True, "commonName": name, "secretName": name, "issuerRef": {"name": "self-signed"}}
    for kind, object_name, spec in (
        ("Issuer", "self-signed", {"selfSigned": {}}),
        ("Certificate", name, root),
        ("Issuer", name, {"ca": {"secretName": name}}),
    ):
        body = {"apiVersion": _API, "kind": kind, "metadata": {"name": object_name}, "spec": spec}
        kube.request("POST", f"/apis/{_API}/namespaces/{namespace}/{kind.lower()}s", body)


def renew(kube: Kube, namespace: str, name: str) -> None:
    """Request the renewal of a Certificate, as `cmctl renew` does."""
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    issuing = {"type": "Issuing", "status": "True", "reason": "ManuallyTriggered", "lastTransitionTime": now}
    patch = [{"op": "add", "path": "/status/conditions/-", "value": issuing}]
    path = f"/apis/{_API}/namespaces/{namespace}/certificates/{name}/status"
    kube.request("PATCH", path, patch, "application/json-patch+json")
