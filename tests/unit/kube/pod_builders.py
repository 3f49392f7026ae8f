"""Builders for Pods and StatefulSets as the API server returns them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from valkeyctl.kube.labels import INSTANCE_LABEL, REVISION_ANNOTATION

Object = dict[str, Any]
PODS, SETS = "/api/v1/namespaces/valkey/pods", "/apis/apps/v1/namespaces/valkey/statefulsets"


def labels(shard: int, instance: str = "sessions") -> dict[str, str]:
    return {
        "app.kubernetes.io/name": "valkey",
        "app.kubernetes.io/instance": instance,
        "valkeyctl/shard": str(shard),
    }


def workload(shard: int, *, revision: str = "r1", replicas: int = 2) -> Object:
    return {
        "metadata": {"name": f"sessions-s{shard}", "labels": labels(shard)},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels(shard)},
            "template": {"metadata": {"annotations": {REVISION_ANNOTATION: revision}}},
        },
        "status": {"updateRevision": revision},
    }


def pod(shard: int, ordinal: int = 0, *, revision: str = "r1", **status: Any) -> Object:
    """Return a healthy Pod. `status` overrides fields of its status."""
    return {
        "metadata": {
            "name": f"sessions-s{shard}-{ordinal}",
            "namespace": "valkey",
            "generateName": f"sessions-s{shard}-",
            "labels": {**labels(shard), "controller-revision-hash": revision},
            "annotations": {REVISION_ANNOTATION: revision},
            "ownerReferences": [{"kind": "StatefulSet", "name": f"sessions-s{shard}", "controller": True}],
        },
        "spec": {
            "nodeName": f"node{shard + 1}",
            "volumes": [{"name": "secret", "secret": {"secretName": "sessions-auth"}}],
        },
        "status": {
            "phase": "Running",
            "podIP": f"10.0.{shard}.{ordinal + 1}",
            "conditions": [{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": "True"}],
            "containerStatuses": [{"name": "server", "state": {"running": {}}, "restartCount": 0}],
            **status,
        },
    }


def without_owner(manifest: Object, changed: Mapping[str, str | None] = {INSTANCE_LABEL: None}) -> Object:
    """Return the Pod `manifest` without ownerReferences, and with the labels in `changed`. None removes a label."""
    labels = {name: value for name, value in (manifest["metadata"]["labels"] | changed).items() if value is not None}
    return {**manifest, "metadata": {**manifest["metadata"], "labels": labels, "ownerReferences": []}}


def waiting(reason: str, message: str = "", **more: Any) -> list[Object]:
    return [{"name": "server", "state": {"waiting": {"reason": reason, "message": message}}, **more}]


def unschedulable(shard: int, ordinal: int, message: str) -> Object:
    manifest = pod(shard, ordinal)
    del manifest["spec"]["nodeName"]
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
    manifest["status"] = {"phase": "Pending", "conditions": [condition]}
    return manifest
