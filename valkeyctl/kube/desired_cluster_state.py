"""The schema of a cluster in the desired-state ConfigMap, and reads and writes of that ConfigMap."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.model import CLIENT_PORT, Member, Spec
from valkeyctl.dataplane.slots import describe_layout, parse_layout
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.desired_state import FORMAT, KEY, DeclaredDataset, read_text, render_declared_dataset
from valkeyctl.kube.errors import ApiConflict, ApiNotFound
from valkeyctl.kube.labels import CLUSTER, OWNER_ANNOTATION, declared_name, instance_labels

# Only `pulumi up` writes the ConfigMap `<instance>-declared`, while holding the reconcile Lease and before changing
# Valkey. If `pulumi up` is killed, the agents therefore continue toward the same goal. They read the ConfigMap before
# they heal. It contains no secrets, and no consent that applies to a single run (`allowDataLoss`).


@dataclass(frozen=True)
class DeclaredState:
    """The desired state of a cluster.

    Attributes:
        spec: The data plane's spec, never with consent to data loss.
        heal: Agents may restore the desired state by themselves. If false, only `pulumi up` does.
        paused: No member should run. Agents do not heal, even while the last Pods are still stopping.
    """

    owner: str
    spec: Spec
    port: int = CLIENT_PORT
    heal: bool = True
    paused: bool = False

    @property
    def may_heal(self) -> bool:
        """Whether agents may correct deviations from this state."""
        return self.heal and not self.paused

    @property
    def members(self) -> tuple[Member, ...]:
        """The desired members."""
        return self.spec.members


def read_declared(api: Api, namespace: str, instance: str) -> DeclaredState | None:
    """Read a cluster's desired state. Returns None if the ConfigMap is missing or empty.

    Raises DeclaredUnreadable for invalid content, and KubeError if the request fails.
    """
    config_map = api.find(path_of("v1", "configmaps", namespace, declared_name(instance)))
    return None if config_map is None else parse_declared(config_map, instance)


def write_declared(api: Api, namespace: str, instance: str, state: DeclaredState) -> None:
    """Write a cluster's desired state. Idempotent.

    The caller must hold the reconcile Lease. Raises KubeError if a request fails.
    """
    put_declared(api, namespace, instance, state.owner, {KEY: render_declared(state)})


def ensure_declared(api: Api, namespace: str, instance: str, owner: str, *, architecture: str = CLUSTER) -> None:
    """Create the ConfigMap if it does not exist. It starts empty, which means no desired state yet. Idempotent."""
    put_declared(api, namespace, instance, owner, {}, architecture=architecture)


def remove_declared(api: Api, namespace: str, instance: str, owner: str) -> None:
    """Delete the ConfigMap, so that agents do not heal an instance during teardown. No-op if it has another owner."""
    path = path_of("v1", "configmaps", namespace, declared_name(instance))
    config_map = api.find(path)
    if config_map is not None and (config_map["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) in (
        None,
        "",
        owner,
    ):
        api.delete(path, uid=str(config_map["metadata"]["uid"]))


def render_declared(state: DeclaredState) -> str:
    """Serialize the desired state as the content of `declared.json`. Equal states produce identical text."""
    spec = state.spec
    document: dict[str, Any] = {
        "format": FORMAT,
        "shards": spec.shards,
        "replicas": spec.replicas,
        "layout": describe_layout(spec.layout),
        "explicit": spec.explicit,
        "formed": spec.formed,
        "persistent": spec.persistent,
        "nodeTimeoutMs": spec.node_timeout_ms,
        "takeoverAfterSeconds": spec.takeover_after_s,
        "port": state.port,
        "heal": state.heal,
        "paused": state.paused,
    }
    return json.dumps(document, indent=1, sort_keys=True)


def parse_declared(known: Object, instance: str) -> DeclaredState | None:
    """Parse a cluster's desired-state ConfigMap, ignoring unknown keys. Returns None if it is empty.

    Raises DeclaredUnreadable if the content is invalid.
    """
    return read_text(known, instance, _cluster_state)


def _cluster_state(told: Mapping[str, Any], instance: str, owner: str) -> DeclaredState:
    takeover_after = told.get("takeoverAfterSeconds")
    timeout = told.get("nodeTimeoutMs")
    spec = Spec(
        instance=instance,
        shards=int(told["shards"]),
        replicas=int(told["replicas"]),
        layout=parse_layout({int(name.removeprefix("s")): slots for name, slots in told["layout"].items()}),
        explicit=bool(told.get("explicit")),
        formed=bool(told.get("formed")),
        node_timeout_ms=None if timeout is None else int(timeout),
        persistent=bool(told.get("persistent")),
        takeover_after_s=None if takeover_after is None else float(takeover_after),
    )
    return DeclaredState(
        owner,
        spec,
        int(told.get("port") or CLIENT_PORT),
        heal=told.get("heal") is not False,
        paused=told.get("paused") is True,
    )


def put_declared(
    api: Api, namespace: str, instance: str, owner: str, data: Mapping[str, str], *, architecture: str = CLUSTER
) -> None:
    """Merge `data` into the ConfigMap, creating it if necessary. Idempotent."""
    collection = path_of("v1", "configmaps", namespace)
    path = f"{collection}/{declared_name(instance)}"
    metadata: Object = {"labels": instance_labels(instance, architecture), "annotations": {OWNER_ANNOTATION: owner}}
    patch: Object = {"metadata": metadata, **({"data": dict(data)} if data else {})}
    try:
        api.merge(path, patch)
    except ApiNotFound:
        named = {**metadata, "name": declared_name(instance), "namespace": namespace}
        try:
            api.create(collection, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": named, "data": dict(data)})
        except ApiConflict:
            api.merge(path, patch)


def write_declared_dataset(api: Api, namespace: str, state: DeclaredDataset) -> None:
    """Write a replication group's desired state. Idempotent.

    The caller must hold the reconcile Lease. Raises KubeError if a request fails.
    """

    data = {KEY: render_declared_dataset(state)}
    put_declared(api, namespace, state.instance, state.owner, data, architecture=state.architecture)
