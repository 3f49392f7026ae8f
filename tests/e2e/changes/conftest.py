"""The StorageClass to move to. Each module is a journey, which stops at its first failed step."""

from collections.abc import Iterator

import pytest

from dev.local.cluster.layout import VOLUME_PROVISIONER
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.conftest import pytest_runtest_makereport, pytest_runtest_setup

__all__ = ["pytest_runtest_makereport", "pytest_runtest_setup"]


@pytest.fixture(scope="module")
def other_class(module_sandbox: Sandbox, kube: Kube) -> Iterator[str]:
    """Provide a StorageClass whose volumes cannot expand. Afterward, release the module's retained volumes."""
    path, name = "/apis/storage.k8s.io/v1/storageclasses", module_sandbox.namespace
    settings = {"provisioner": VOLUME_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"}
    kube.request("POST", path, {"metadata": {"name": name}, **settings})
    yield name
    kube.request("DELETE", f"{path}/{name}")
    for volume in kube.request("GET", "/api/v1/persistentvolumes")["items"]:
        if (
            volume["spec"]["claimRef"]["namespace"] == name
            and volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        ):
            patch = {"spec": {"persistentVolumeReclaimPolicy": "Delete"}}
            target = f"/api/v1/persistentvolumes/{volume['metadata']['name']}"
            kube.request("PATCH", target, patch, "application/merge-patch+json")
