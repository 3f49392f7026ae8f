"""Provisioning and deletion rules of the local-path volume provisioner."""

from copy import deepcopy
from typing import Any

import pytest

from local.cluster.volumes import PROVISIONER, SELECTED_NODE, Settings, needs_volume, should_delete, volume_for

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


def test_pending_pvc_with_a_selected_node_needs_a_volume() -> None:
    assert needs_volume(CLAIM, SETTINGS)


@pytest.mark.parametrize(
    ("part", "change"),
    [
        ("metadata", {"annotations": {**ANNOTATIONS, PROVISIONER: "other"}}),
        ("spec", {"volumeName": "pvc-u1"}),
        ("spec", {"volumeMode": "Block"}),
        ("spec", {"accessModes": ["ReadWriteMany"]}),
        ("status", {"phase": "Bound"}),
        ("metadata", {"annotations": {}}),
        ("metadata", {"annotations": {**ANNOTATIONS, SELECTED_NODE: "node9"}}),
        ("metadata", {"deletionTimestamp": "now"}),
    ],
)
def test_ineligible_pvc_is_ignored(part: str, change: dict[str, Any]) -> None:
    claim = deepcopy(CLAIM)
    claim[part] |= change
    assert not needs_volume(claim, SETTINGS)


def test_volume_is_a_directory_on_the_selected_node() -> None:
    volume = volume_for(CLAIM, "Retain", SETTINGS)
    assert volume["metadata"]["name"] == "pvc-u1"
    spec = volume["spec"]
    assert spec["local"] == {"path": "/var/lib/volumes/pvc-u1"}
    assert spec["capacity"] == {"storage": "1Gi"}
    assert spec["persistentVolumeReclaimPolicy"] == "Retain"
    assert spec["claimRef"]["uid"] == "u1"
    terms = spec["nodeAffinity"]["required"]["nodeSelectorTerms"]
    assert terms == [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node1"]}]}]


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
