"""cert-manager's real Certificate CRD, with a thread that issues certificates in place of its controller."""

import json
import os
import subprocess
import tempfile
import threading
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import yaml

from local.progress import Progress
from local.toolchain import golang
from tests.certificates import Authority
from tests.e2e.harness.kube import Kube, Object, eventually

MODULE = "github.com/cert-manager/cert-manager@v1.21.3"
MODULE_SUM = "h1:s5xNJPfWSiBWLAxMmXw8runfcXMVVWM4kcMpZ1OODbY="
GROUP = "/apis/cert-manager.io/v1"
_CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"


def _certificate_crd() -> Object:
    with tempfile.TemporaryDirectory() as outside_any_module:
        download = subprocess.run(
            [golang.find(Progress()).command, "mod", "download", "-json", MODULE],
            cwd=outside_any_module,
            env={**os.environ, "GOTOOLCHAIN": "local"},
            capture_output=True,
            check=True,
            timeout=300,
        )
    module = json.loads(download.stdout)
    assert module["Sum"] == MODULE_SUM
    return yaml.safe_load((Path(module["Dir"]) / "deploy/crds/cert-manager.io_certificates.yaml").read_text())


@contextmanager
def cert_manager(kube: Kube, namespace: str, authority: Authority) -> Generator[None]:
    """Install the CRD, and issue the Certificates in `namespace` during the block."""
    crd, stopped = _certificate_crd(), threading.Event()
    path = f"{_CRDS}/{crd['metadata']['name']}"
    kube.request("PATCH", path, crd, "application/apply-patch+yaml", fieldManager="tests")
    certificates = f"{GROUP}/namespaces/{namespace}/certificates"

    def reconcile() -> None:
        while not stopped.wait(1):
            for certificate in kube.request("GET", certificates)["items"]:
                _issue(kube, certificates, certificate, authority)

    controller = threading.Thread(target=reconcile)
    try:
        eventually("the CRD is served", lambda: '"items"' in kube.text(certificates), timeout_s=30)
        controller.start()
        yield
    finally:
        stopped.set()
        if controller.is_alive():
            controller.join()
        kube.request("DELETE", path)


def _issue(kube: Kube, collection: str, certificate: Object, authority: Authority) -> None:
    """Write the Secret of a new or changed Certificate with exactly the requested names, and mark it Ready."""
    metadata, spec = certificate["metadata"], certificate["spec"]
    ready = {"type": "Ready", "status": "True", "observedGeneration": metadata["generation"]}
    if ready in certificate.get("status", {}).get("conditions", []):
        return
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": spec["secretName"], **spec["secretTemplate"]},
        "stringData": authority.secret(*spec["dnsNames"], server_only="client auth" not in spec["usages"]),
    }
    path = kube.path("secrets", metadata["namespace"], spec["secretName"])
    kube.request("PATCH", path, secret, "application/apply-patch+yaml", fieldManager="tests", force="true")
    status = {"status": {"conditions": [ready]}}
    kube.request("PATCH", f"{collection}/{metadata['name']}/status", status, "application/merge-patch+json")
