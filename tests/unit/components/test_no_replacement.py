"""Tests that no setting change makes Pulumi replace a resource, with the managed or a custom provider."""

from collections.abc import Iterator
from copy import deepcopy
from functools import cache
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes
import pytest

from tests.support.specs import IN_MEMORY
from tests.unit.components.recording import Engine, Program, Registered, declare, declare_once, record
from valkey_components import Connection, create_instance
from valkey_components.args.defaults import INSTANCE_MODELS, to_args
from valkeyctl.kube.pods.size import differs_only_in_size

# Fields, besides name and namespace, that make pulumi-kubernetes replace an object (see its provider/diff.go).
# ConfigMap data is one of them unless `enableConfigMapMutable` is set.
REPLACING = {
    "StatefulSet": (
        "spec.podManagementPolicy",
        "spec.revisionHistoryLimit",
        "spec.selector",
        "spec.serviceName",
        "spec.volumeClaimTemplates",
    ),
    "Service": ("spec.clusterIP",),
    "PersistentVolumeClaim": ("spec.accessModes", "spec.selector", "spec.storageClassName", "spec.volumeName"),
    "ConfigMap": ("data", "binaryData", "immutable"),
    "PodDisruptionBudget": (),
    "NetworkPolicy": (),
    "ServiceAccount": (),
    "Role": (),
    "RoleBinding": ("roleRef",),
}
# The StatefulSet fields that the API server allows to change.
CHANGEABLE = {
    "replicas",
    "template",
    "updateStrategy",
    "minReadySeconds",
    "ordinals",
    "persistentVolumeClaimRetentionPolicy",
    "revisionHistoryLimit",
}
# Inputs that identify a dynamic resource. Any other change is an update.
IDENTITY = ("namespace", "instance", "shard", "secret_name", "family")

BASE: dict[str, Any] = {"persistence": {"size": "1Gi"}}
EMPTY: dict[str, Any] = {
    **{key: [] for key in ("containers", "initContainers", "volumes", "imagePullSecrets", "modules")},
    **{key: {} for key in ("podLabels", "podAnnotations", "podSecurityContext", "podDisruptionBudget")},
    "scheduling": {"nodeSelector": {}, "tolerations": [], "node": {}},
}
#: The changes that replace no server Pod, by the architecture in which they are tested.
LIVE: dict[str, list[dict[str, Any]]] = {
    "cluster": [
        {"shards": 5, "replicas": 3, "timeoutSeconds": 60, "rollout": {"maxParallelShards": 2}},
        {"slots": {"0": "0-99", "1": "100-199", "2": "200-16383"}, "primaries": {"0": 1}, "preferOrdinalZero": True},
        {"config": {"maxmemory-policy": "allkeys-lru", "maxmemory": "64mb", "cluster-node-timeout": 9000}},
        {"persistence": {"size": "2Gi", "storageClassName": "fast", "reclaimPolicy": "Delete"}},
        {"paused": True},
        EMPTY,
    ],
    "replica": [{"replicas": 4, "primary": 1, "minReplicasToWrite": 2, "minReplicasMaxLagSeconds": 3}],
    "failover": [
        {"replicas": 4, "switchover": {"token": "today"}, "config": {"hz": 20}},
        {"persistence": {"size": "2Gi", "storageClassName": "fast"}},
        {"sentinel": {"replicas": 5, "quorum": 4, "downAfterMilliseconds": 2000, "persistence": {"size": "1Gi"}}},
        {"sentinel": {"image": "valkey/valkey:9.1.1", "resources": {"limits": {"memory": "128Mi"}}}},
    ],
}
#: The changes that need a rolling update.
ROLLING: dict[str, list[dict[str, Any]]] = {
    "cluster": [
        {"version": "8.1"},
        {"config": {"tcp-backlog": 100}},
        {"resources": {}},
        {"agent": {"image": "python:3.16"}},
        {"agent": {"resources": {"limits": {"memory": "128Mi"}}}},
        {"scheduling": {"zone": {"spread": {"primaries": {"mode": "Preferred"}}}}},
    ],
    "replica": [{"automaticFailover": False}, {"automaticFailover": {"leaseDurationSeconds": 20}}, {"restart": "now"}],
    "failover": [
        {"image": "valkey/valkey:9.1.1"},
        {"networking": {"policy": {"clients": [], "egress": True}, "clusterDomain": "cluster.local"}},
    ],
}
CONNECTIONS: dict[str, Connection] = {
    "context": Connection(context="other"),
    "kubeconfig": Connection(context="prod", kubeconfig="apiVersion: v1\n"),
    "no context": Connection(),
    "transport": Connection(context="prod", transport="direct"),
}


@cache
def base(architecture: str, *, custom_provider: bool = False) -> Program:
    return program(architecture, {}, custom_provider=custom_provider)


def program(
    architecture: str, args: dict[str, Any], connection: Connection | None = None, *, custom_provider: bool = False
) -> Program:
    def run() -> dict[str, pulumi.Output[Any]]:
        # A typical custom provider, without `enable_config_map_mutable`.
        opts = pulumi.ResourceOptions(provider=kubernetes.Provider("mine", context="prod")) if custom_provider else None
        instance = INSTANCE_MODELS[architecture].model_validate(
            IN_MEMORY | BASE | args | {"architecture": architecture}
        )
        effective = connection or (None if custom_provider else Connection(context="prod"))
        return dict(create_instance("sessions", to_args(instance, connection=effective), opts).summary)

    return record(run)


@pytest.mark.parametrize(
    ("architecture", "change", "rolls"),
    [(name, change, table is ROLLING) for table in (LIVE, ROLLING) for name in table for change in table[name]],
)
def test_change_replaces_pods_only_if_needed_and_no_resource(architecture: str, change: Any, *, rolls: bool) -> None:
    before, after = base(architecture), program(architecture, change)
    assert list(replaced(before, after)) == []
    assert {resource.label for resource in before} <= {resource.label for resource in after}
    revisions = {stack["Preflight sessions"].inputs["workload_revision"] for stack in (before, after)}
    revisions |= {one.inputs["workload_revision"] for one in (*before, *after) if one.kind.endswith("Assignment")}
    assert (before.template() != after.template(), len(revisions)) == (rolls, 1 + rolls)


@pytest.mark.parametrize(
    ("architecture", "change", "deleted"),
    [
        ("cluster", {"auth": {"passwordSecret": {"name": "mine"}}}, {"Password sessions-auth"}),
        ("cluster", {"replicas": 1}, {f"PersistentVolumeClaim data-sessions-s{shard}-2" for shard in range(3)}),
        ("failover", {"replicas": 1}, {"PersistentVolumeClaim data-sessions-s0-2"}),
    ],
)
def test_change_deletes_only_what_it_makes_unnecessary(architecture: str, change: Any, deleted: set[str]) -> None:
    before, after = base(architecture), program(architecture, change)
    assert list(replaced(before, after)) == []
    assert {resource.label for resource in before} - {resource.label for resource in after} == deleted
    assert (before.template() != after.template()) == ("auth" in change)


@pytest.mark.parametrize("persistence", [False, {"size": "1Gi"}])
def test_adding_first_replica_only_lets_autoscalers_move_the_pod(persistence: object) -> None:
    specs = ({"replicas": replicas, "persistence": persistence} for replicas in (0, 1))
    stacks = (program("replica", spec) for spec in specs)
    single, pair = (deepcopy(stack.template()) for stack in stacks)
    before, after = (template["metadata"].pop("annotations") for template in (single, pair))
    assert single == pair
    volumes = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
    protection = {volumes: "kept", "karpenter.sh/do-not-disrupt": "true", "valkeyctl/only-copy": "true"}
    assert before == (after if persistence else after | protection)
    on_disk = [volume["name"] for volume in pair["spec"]["volumes"] if volume.get("emptyDir") == {}]
    assert after[volumes].split(",") == on_disk


def test_labels_and_annotations_reach_every_object_but_no_pod() -> None:
    added = {"labels": {"team": "a"}, "annotations": {"example.com/owner": "a"}}
    before, after = (program("failover", spec) for spec in ({}, added))
    for resource in after:
        if resource.type.startswith("kubernetes:"):
            assert all(added[key].items() <= resource.inputs["metadata"][key].items() for key in added)
            assert resource.inputs.get("spec") == before[resource.label].inputs.get("spec")
        elif "dynamic" in resource.type:
            assert all(added[key].items() <= resource.inputs["added_metadata"][key].items() for key in added)


def test_every_object_and_pod_opts_out_of_pruning_by_argo_cd() -> None:
    declared = base("failover")
    for metadata in (
        *(one.inputs["metadata"] for one in declared if one.type.startswith("kubernetes:")),
        *(one.inputs["added_metadata"] for one in declared if "dynamic" in one.type),
        *(declared.template(name)["metadata"] for name in ("sessions-s0", "sessions-sentinel")),
    ):
        assert metadata["annotations"]["argocd.argoproj.io/sync-options"] == "Prune=false,Delete=false"


@pytest.mark.parametrize(("former", "latter"), [("replica", "failover"), ("failover", "replica")])
def test_switching_between_replica_and_failover_replaces_nothing(former: str, latter: str) -> None:
    # Use the same replica count, so that only the architecture changes.
    before, after = (program(name, {"replicas": 2}) for name in (former, latter))
    assert list(replaced(before, after)) == []
    component = f"{latter.title()} sessions"
    assert after[component].also_of_type == (before[f"{former.title()} sessions"].type,)
    kept = {one.label for one in before if one.parent == f"{former.title()} sessions"}
    # All children except the Sentinels keep their identity through the parent's type alias.
    found = {one.label for one in after if one.parent == component}
    assert (kept ^ found) == {"Sentinel sessions"}
    assert kept >= {"StatefulSet sessions-s0", "PersistentVolumeClaim data-sessions-s0-2", "PrimaryAssignment sessions"}


def test_new_agent_bundle_replaces_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    before = base("cluster")
    monkeypatch.setattr("valkeyctl.providers.bundle.archive.bundle_content", lambda _: b"another")
    after = program("cluster", {})
    assert list(replaced(before, after)) == []
    changed = {one.label for one in after if one.inputs != before[one.label].inputs}
    # Only the bundle, the Pod templates and the workload revision change.
    assert changed == {"PodCode sessions-agent", "Preflight sessions", "SlotAssignment sessions"} | {
        f"StatefulSet sessions-s{n}" for n in range(3)
    }


@pytest.mark.parametrize("custom_provider", [False, True], ids=["managed provider", "custom provider"])
@pytest.mark.parametrize("connection", CONNECTIONS)
def test_connection_change_replaces_nothing(connection: str, *, custom_provider: bool) -> None:
    before = base("replica", custom_provider=custom_provider)
    # The provider also decides whether a change to a ConfigMap replaces it.
    after = program("replica", {"config": {"hz": 20}}, CONNECTIONS[connection], custom_provider=custom_provider)
    assert list(replaced(before, after)) == []
    assert {resource.label for resource in before} == {resource.label for resource in after}


def test_mutable_statefulset_fields_that_force_replacement_are_ignored() -> None:
    """`pulumi refresh` would record a kubectl edit, and reverting it would replace the StatefulSet."""
    changeable = {path for path in REPLACING["StatefulSet"] if path.removeprefix("spec.") in CHANGEABLE}
    assert changeable
    sets = [one for one in base("failover") if one.kind == "StatefulSet"]
    assert [one.label for one in sets if not changeable <= set(one.ignore_changes)] == []
    assert {one.name for one in sets} == {"sessions-s0", "sessions-sentinel"}


def test_replacement_detector_finds_immutable_changes() -> None:
    def run(provider: kubernetes.Provider | None, policy: str, data: str) -> Program:
        def inside() -> None:
            opts = pulumi.ResourceOptions(provider=provider or kubernetes.Provider("plain"))
            metadata: dict[str, Any] = {"name": "x", "namespace": "y"}
            spec: Any = {"podManagementPolicy": policy, "selector": {"matchLabels": {}}, "template": {}}
            kubernetes.apps.v1.StatefulSet("x", metadata=metadata, spec=spec, opts=opts)
            kubernetes.core.v1.ConfigMap("x", metadata=metadata, data={"a": data}, opts=opts)

        return record(inside)

    found = list(replaced(run(None, "Parallel", "1"), run(None, "OrderedReady", "2")))
    assert found == ["ConfigMap x: data", "StatefulSet x: spec.podManagementPolicy"]


def replaced(before: Program, after: Program) -> Iterator[str]:
    """Yield each resource that Pulumi would replace between two programs, with the reason."""
    known = {resource.label: resource for resource in before}
    for new in after:
        old = known.get(new.label)
        if old is not None:
            yield from (f"{new.label}: {path}" for path in _reasons(before, after, old, new))


def _reasons(before: Program, after: Program, old: Registered, new: Registered) -> Iterator[str]:
    if (old.type, old.provider) != (new.type, new.provider) or not _same_parent(before, after, old, new):
        yield "another resource in the state"
    if new.kind == "Provider":
        # A provider with a cluster identifier is replaced only when that identifier changes.
        fixed = ("clusterIdentifier",) if "clusterIdentifier" in new.inputs else ("context", "kubeconfig", "cluster")
        yield from (key for key in fixed if old.inputs.get(key) != new.inputs.get(key))
    elif new.kind in REPLACING:
        paths = ["metadata.name", "metadata.namespace", *REPLACING[new.kind]]
        if new.kind == "ConfigMap" and _mutable(before, old) and _mutable(after, new):
            paths = [path for path in paths if path not in ("data", "binaryData")]
        paths = [path for path in paths if path not in new.ignore_changes]
        yield from (path for path in paths if _at(old.inputs, path) != _at(new.inputs, path))
        if new.kind == "StatefulSet":
            yield from _forbidden(old, new)
    elif new.type.startswith("pulumi-python:dynamic"):
        yield from (key for key in IDENTITY if key in new.inputs and old.inputs.get(key) != new.inputs.get(key))


def _same_parent(before: Program, after: Program, old: Registered, new: Registered) -> bool:
    """Return whether both parents are the same resource, directly or through a type alias."""
    if old.parent == new.parent:
        return True
    former, latter = before[old.parent], after[new.parent]
    return former.name == latter.name and former.type in latter.also_of_type


def _forbidden(old: Registered, new: Registered) -> Iterator[str]:
    ignored = {path.removeprefix("spec.") for path in new.ignore_changes}
    replacing = {path.removeprefix("spec.") for path in REPLACING["StatefulSet"]}
    for key in set(old.inputs["spec"]) | set(new.inputs["spec"]):
        if key not in CHANGEABLE | ignored | replacing and old.inputs["spec"].get(key) != new.inputs["spec"].get(key):
            yield f"spec.{key}, which the API server refuses"


def _mutable(program: Program, config_map: Registered) -> bool:
    return program[config_map.provider].inputs.get("enableConfigMapMutable") == "true"


def _at(inputs: dict[str, Any], path: str) -> Any:
    value: Any = inputs
    for part in path.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def test_pvc_is_adopted_with_its_larger_size_and_never_resized_by_pulumi(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Engine, "preflight", {"larger_claims": {"data-sessions-s0-1": "5Gi"}})
    stack = program("replica", {})
    claims = [stack[f"PersistentVolumeClaim data-sessions-s0-{ordinal}"] for ordinal in range(2)]
    assert [claim.inputs["spec"]["resources"]["requests"]["storage"] for claim in claims] == ["1Gi", "5Gi"]
    for claim in claims:
        assert "spec.resources.requests.storage" in claim.ignore_changes
        assert not claim.property_dependencies, "a replacement of Preflight would delete the PVC"


@pytest.mark.parametrize(
    ("architecture", "more"),
    [
        ("cluster", {}),
        ("replica", {}),
        ("failover", {}),
        ("replica", {"restart": "again"}),
        ("replica", {"terminationGracePeriodSeconds": 500}),
        ("replica", {"agent": {"resources": {"limits": {"memory": "512Mi"}}}}),
    ],
)
def test_only_the_resources_of_the_server_are_a_resize(architecture: str, more: dict[str, Any]) -> None:
    """Without a volume, this limit also changes the default grace period."""
    larger = {"requests": {"cpu": "2", "memory": "8Gi"}, "limits": {"memory": "8Gi"}}
    stacks = (declare_once(architecture), declare(architecture, resources=larger, **more))
    before, after = (stack["Preflight sessions"].inputs["workload_revision"] for stack in stacks)
    assert differs_only_in_size(before, after) == (not more)
