"""Deletion rules of the local-path volume provisioner."""

from typing import Any

import pytest

from local.cluster.volumes import PROVISIONER, SELECTED_NODE, Settings, should_delete, volume_for

SETTINGS = Settings(
    server="https://127.0.0.1:6443",
    ca="ca",
    cert="cert",
    key="key",
    provisioner="ours",
    node_folder="/var/lib/volumes",
    host_folders={"node1": "/state/node1/volumes"},
)
ANNOTATIONS = {SELECTED_NODE: "node1", PROVISIONER: "ours"}
CLAIM: dict[str, Any] = {
    "metadata": {"name": "data", "namespace": "ns", "uid": "u1", "annotations": ANNOTATIONS},
    "spec": {
        "storageClassName": "local-path",
        "accessModes": ["ReadWriteOnce"],
        "volumeMode": "Filesystem",
        "resources": {"requests": {"storage": "1Gi"}},
    },
    "status": {"phase": "Pending"},
}


@pytest.mark.parametrize(
    ("policy", "phase", "removed"),
    [
        ("Delete", "Released", True),
        ("Delete", "Failed", True),
        ("Delete", "Bound", False),
        ("Delete", "Available", False),
        ("Retain", "Released", False),
    ],
)
def test_volume_is_deleted_when_released_and_not_retained(policy: str, phase: str, *, removed: bool) -> None:
    volume = volume_for(CLAIM, policy, SETTINGS) | {"status": {"phase": phase}}
    assert should_delete(volume, SETTINGS) is removed


def test_volume_of_another_provisioner_is_not_deleted() -> None:
    volume = volume_for(CLAIM, "Delete", SETTINGS) | {"status": {"phase": "Released"}}
    volume["metadata"]["annotations"] = {"pv.kubernetes.io/provisioned-by": "theirs"}
    assert not should_delete(volume, SETTINGS)
