"""Dynamic volume provisioning: late binding, node affinity, and the Delete and Retain reclaim policies."""

from pathlib import Path
from typing import Any

from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.platform.platform import Namespace


def _create_pvc(kube: Kube, namespace: Namespace, name: str, **spec: Any) -> None:
    body = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}, **spec}
    kube.create("persistentvolumeclaims", namespace.name, {"metadata": {"name": name}, "spec": body})


def _create_server_with_pvc(namespace: Namespace, name: str, claim: str, **spec: Any) -> None:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]
    mounts = [{"name": "data", "mountPath": "/data"}]
    namespace.server(name, volumes=volumes, volume_mounts=mounts, **spec)


def _volume(kube: Kube, namespace: Namespace, claim: str) -> Object:
    bound = kube.get("persistentvolumeclaims", namespace.name, claim)
    assert bound is not None
    assert bound["status"]["phase"] == "Bound"
    return kube.request("GET", f"/api/v1/persistentvolumes/{bound['spec']['volumeName']}")


def _host_directories(kube: Kube, volume: str) -> list[Path]:
    return list((Path(kube.kubeconfig).parent / "machines").glob(f"node*/var/lib/volumes/{volume}"))


def test_pvc_is_pending_until_first_consumer(kube: Kube, namespace: Namespace) -> None:
    _create_pvc(kube, namespace, "data")
    claim = kube.get("persistentvolumeclaims", namespace.name, "data")
    assert claim is not None
    assert claim["spec"]["storageClassName"] == "local-path"
    assert claim["status"]["phase"] == "Pending"
    _create_server_with_pvc(namespace, "server", "data")
    node = namespace.ready("server")["spec"]["nodeName"]
    volume = _volume(kube, namespace, "data")
    assert node in str(volume["spec"]["nodeAffinity"])
    assert [path.parts[-5] for path in _host_directories(kube, volume["metadata"]["name"])] == [node]


def test_deleting_pvc_deletes_volume_and_data(kube: Kube, namespace: Namespace) -> None:
    _create_pvc(kube, namespace, "data")
    _create_server_with_pvc(namespace, "server", "data")
    namespace.ready("server")
    name = _volume(kube, namespace, "data")["metadata"]["name"]
    kube.delete("pods", namespace.name, "server", grace_s=0)
    kube.delete("persistentvolumeclaims", namespace.name, "data")
    volumes = "/api/v1/persistentvolumes"
    gone = lambda: name not in [item["metadata"]["name"] for item in kube.request("GET", volumes)["items"]]  # noqa: E731
    eventually("the PersistentVolume is deleted", gone, timeout_s=30)
    assert _host_directories(kube, name) == []


def test_retained_volume_keeps_data_after_pvc_deletion(kube: Kube, namespace: Namespace) -> None:
    _create_pvc(kube, namespace, "data")
    _create_server_with_pvc(namespace, "server", "data")
    namespace.ready("server")
    path = f"/api/v1/persistentvolumes/{_volume(kube, namespace, 'data')['metadata']['name']}"
    retain = {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}
    kube.request("PATCH", path, retain, "application/merge-patch+json")
    kube.execute(namespace.name, "server", ["sh", "-c", "echo kept > /data/file"])
    kube.delete("pods", namespace.name, "server", grace_s=0)
    kube.delete("persistentvolumeclaims", namespace.name, "data")
    released = lambda: kube.request("GET", path)["status"]["phase"] == "Released"  # noqa: E731
    eventually("the PersistentVolume is Released", released, timeout_s=30)
    (folder,) = _host_directories(kube, path.rsplit("/", 1)[-1])
    assert (folder / "file").read_text() == "kept\n"
    # Clean up the retained volume.
    kube.request("PATCH", path, {"spec": {"persistentVolumeReclaimPolicy": "Delete"}}, "application/merge-patch+json")
    eventually("the volume's directory is deleted", lambda: not folder.exists(), timeout_s=30)
