"""Tests that no setting change makes Pulumi replace a resource, with the managed or a custom provider."""

from collections.abc import Iterator
from copy import deepcopy
from functools import cache
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes
import pytest
from pulumi.runtime import MockResourceArgs

from tests.unit.components.recording import Engine, Program, Registered, record
from valkey_components import Connection, create_instance
from valkey_components.args.defaults import INSTANCE_MODELS, to_args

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
CHANGES: dict[str, dict[str, Any]] = {
    "image": {"image": "valkey/valkey:9.1.1"},
    "version": {"version": "8.1"},
    "shards": {"shards": 5},
    "allowFewShards": {"allowFewShards": True},
    "replicas": {"replicas": 3},
    "no replicas": {"replicas": 0},
    "slots": {"slots": {"0": "0-99", "1": "100-199", "2": "200-16383"}},
    "config": {"config": {"maxmemory-policy": "allkeys-lru", "cluster-node-timeout": 9000}},
    "persistence.size": {"persistence": {"size": "2Gi"}},
    "persistence.storageClassName": {"persistence": {"size": "1Gi", "storageClassName": "fast"}},
    "persistence.reclaimPolicy": {"persistence": {"size": "1Gi", "reclaimPolicy": "Delete"}},
    "resources": {"resources": {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}},
    "no resources": {"resources": {}},
    "auth": {"auth": {"passwordSecret": {"name": "mine"}}},
    "agent.image": {"agent": {"image": "python:3.12"}},
    "agent.resources": {"agent": {"resources": {"limits": {"memory": "128Mi"}}}},
    "agent.log": {"agent": {"log": "json"}},
    "timeoutSeconds": {"timeoutSeconds": 60},
    "restart": {"restart": "now"},
    "networking": {"networking": {"policy": {"clients": [], "egress": True}, "clusterDomain": "cluster.local"}},
    "rollout": {"rollout": {"maxParallelShards": 2}},
    "primaries": {"primaries": {"0": 1}},
    "preferOrdinalZero": {"preferOrdinalZero": True},
    "paused": {"paused": True},
    "scheduling": {"scheduling": {"zone": {"spread": {"primaries": {"mode": "Preferred"}}}}},
}
CONNECTIONS: dict[str, Connection] = {
    "context": Connection(context="other"),
    "kubeconfig": Connection(context="prod", kubeconfig="apiVersion: v1\n"),
    "no context": Connection(),
    "transport": Connection(context="prod", transport="direct"),
}


#: Changes that apply to both replication group architectures.
GROUP_CHANGES: dict[str, dict[str, Any]] = {
    "image": {"image": "valkey/valkey:9.1.1"},
    "replicas": {"replicas": 4},
    "one replica": {"replicas": 1},
    "config": {"config": {"maxmemory-policy": "allkeys-lru", "hz": 20}},
    "persistence.size": {"persistence": {"size": "2Gi"}},
    "persistence.storageClassName": {"persistence": {"size": "1Gi", "storageClassName": "fast"}},
    "resources": {"resources": {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}},
    "auth": {"auth": {"passwordSecret": {"name": "mine"}}},
    "agent": {"agent": {"log": "json", "image": "python:3.12"}},
    "restart": {"restart": "now"},
    "networking": {"networking": {"policy": {"clients": [], "egress": True}, "clusterDomain": "cluster.local"}},
    "paused": {"paused": True},
    "primary": {"primary": 1},
    "switchover": {"switchover": {"token": "today"}},
    "minReplicasToWrite": {"minReplicasToWrite": 1, "minReplicasMaxLagSeconds": 3},
}
REPLICA_CHANGES: dict[str, dict[str, Any]] = {
    **GROUP_CHANGES,
    "a single server": {"replicas": 0},
    "no automatic failover": {"automaticFailover": False},
    "Lease duration": {"automaticFailover": {"leaseDurationSeconds": 20}},
}
FAILOVER_CHANGES: dict[str, dict[str, Any]] = {
    **GROUP_CHANGES,
    "more Sentinels": {"sentinel": {"replicas": 5, "quorum": 4}},
    "Sentinel timing": {"sentinel": {"downAfterMilliseconds": 2000, "parallelSyncs": 2}},
    "Sentinels' image": {"sentinel": {"image": "valkey/valkey:9.1.1"}},
    "Sentinels' resources": {"sentinel": {"resources": {"limits": {"memory": "128Mi"}}}},
    "Sentinels' volumes": {"sentinel": {"persistence": {"size": "1Gi"}}},
}
#: The changes that must not replace the servers' Pods either.
LIVE_GROUP_CHANGES = {"primary", "switchover", "minReplicasToWrite", "replicas", "one replica", "more Sentinels"}


@cache
def base(*, custom_provider: bool, architecture: str = "cluster") -> Program:
    return program({}, custom_provider=custom_provider, architecture=architecture)


def program(
    args: dict[str, Any], connection: Connection | None = None, *, custom_provider: bool, architecture: str = "cluster"
) -> Program:
    def run() -> dict[str, pulumi.Output[Any]]:
        # A typical custom provider, without `enable_config_map_mutable`.
        opts = pulumi.ResourceOptions(provider=kubernetes.Provider("mine", context="prod")) if custom_provider else None
        instance = INSTANCE_MODELS[architecture].model_validate(BASE | args | {"architecture": architecture})
        effective = connection or (None if custom_provider else Connection(context="prod"))
        return dict(create_instance("sessions", to_args(instance, connection=effective), opts).summary)

    return record(run)


# The provider decides only whether a ConfigMap is mutable.
@pytest.mark.parametrize(("setting", "custom_provider"), [*((setting, False) for setting in CHANGES), ("config", True)])
def test_cluster_setting_change_replaces_nothing(setting: str, custom_provider: bool) -> None:  # noqa: FBT001
    before, after = base(custom_provider=custom_provider), program(CHANGES[setting], custom_provider=custom_provider)
    assert list(replaced(before, after)) == []
    deleted = {resource.label for resource in before} - {resource.label for resource in after}
    expected: set[str] = set()
    if setting == "auth":
        expected = {"Password sessions-auth"}
    if setting == "no replicas":
        expected = {f"PersistentVolumeClaim data-sessions-s{shard}-1" for shard in range(3)}
    assert deleted == expected


@pytest.mark.parametrize(
    ("architecture", "setting", "change"),
    [
        *(("replica", setting, change) for setting, change in REPLICA_CHANGES.items()),
        *(("failover", setting, change) for setting, change in FAILOVER_CHANGES.items()),
    ],
)
def test_group_setting_change_replaces_nothing(architecture: str, setting: str, change: dict[str, Any]) -> None:
    before, after = (
        base(custom_provider=False, architecture=architecture),
        program(change, custom_provider=False, architecture=architecture),
    )
    assert list(replaced(before, after)) == []
    deleted = {resource.label for resource in before} - {resource.label for resource in after}
    expected: set[str] = set()
    if setting == "auth":
        expected = {"Password sessions-auth"}
    fewer = {("failover", "one replica"): 2, ("replica", "a single server"): 1}
    if (architecture, setting) in fewer:
        expected = {f"PersistentVolumeClaim data-sessions-s0-{fewer[architecture, setting]}"}
    assert deleted == expected
    if setting in LIVE_GROUP_CHANGES:
        label = "StatefulSet sessions-s0"
        assert before[label].inputs["spec"]["template"] == after[label].inputs["spec"]["template"]


@pytest.mark.parametrize("persistence", [None, {"size": "1Gi"}])
def test_adding_first_replica_only_lets_autoscalers_move_the_pod(persistence: object) -> None:
    specs = ({"replicas": replicas, "persistence": persistence} for replicas in (0, 1))
    stacks = (program(spec, custom_provider=False, architecture="replica") for spec in specs)
    single, pair = (deepcopy(stack["StatefulSet sessions-s0"].inputs["spec"]["template"]) for stack in stacks)
    before, after = (template["metadata"].pop("annotations") for template in (single, pair))
    assert single == pair
    volumes = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
    protection = {volumes: "kept", "karpenter.sh/do-not-disrupt": "true", "valkeyctl/only-copy": "true"}
    assert before == (after if persistence else after | protection)
    on_disk = [volume["name"] for volume in pair["spec"]["volumes"] if volume.get("emptyDir") == {}]
    assert after[volumes].split(",") == on_disk


def test_labels_and_annotations_reach_every_object_but_no_pod() -> None:
    added = {"labels": {"team": "a"}, "annotations": {"example.com/owner": "a"}}
    before, after = (program(spec, custom_provider=False, architecture="failover") for spec in ({}, added))
    for resource in after:
        if resource.type.startswith("kubernetes:"):
            assert all(added[key].items() <= resource.inputs["metadata"][key].items() for key in added)
            assert resource.inputs.get("spec") == before[resource.label].inputs.get("spec")
        elif "dynamic" in resource.type:
            assert resource.inputs["added_metadata"] == added


@pytest.mark.parametrize("custom_provider", [False, True], ids=["managed provider", "custom provider"])
@pytest.mark.parametrize(("former", "latter"), [("replica", "failover"), ("failover", "replica")])
def test_switching_between_replica_and_failover_replaces_nothing(
    former: str,
    latter: str,
    custom_provider: bool,  # noqa: FBT001
) -> None:
    # Use the same replica count, so that only the architecture changes.
    before, after = (
        program({"replicas": 2}, custom_provider=custom_provider, architecture=name) for name in (former, latter)
    )
    assert list(replaced(before, after)) == []
    component = f"{latter.title()} sessions"
    assert after[component].also_of_type == (before[f"{former.title()} sessions"].type,)
    kept = {one.label for one in before if one.parent == f"{former.title()} sessions"}
    # All children except the Sentinels keep their identity through the parent's type alias.
    found = {one.label for one in after if one.parent == component}
    assert (kept ^ found) == {"Sentinel sessions"}
    assert kept >= {
        "StatefulSet sessions-s0",
        *(f"Service sessions{suffix}" for suffix in ("", "-rw", "-ro", "-headless")),
        *(f"PersistentVolumeClaim data-sessions-s0-{ordinal}" for ordinal in range(3)),
        "PrimaryAssignment sessions",
        "Preflight sessions",
    }


@pytest.mark.parametrize("custom_provider", [False, True], ids=["managed provider", "custom provider"])
def test_new_agent_bundle_replaces_nothing(custom_provider: bool, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: FBT001
    before = base(custom_provider=custom_provider)
    monkeypatch.setattr("valkeyctl.providers.bundle.archive.bundle_content", lambda _: b"another")
    after = program({}, custom_provider=custom_provider)
    assert list(replaced(before, after)) == []
    changed = {one.label for one in after if one.inputs != before[one.label].inputs}
    # Only the bundle, the Pod templates and the workload revision change.
    assert changed == {"PodCode sessions-agent", "Preflight sessions", "SlotAssignment sessions"} | {
        f"StatefulSet sessions-s{n}" for n in range(3)
    }


@pytest.mark.parametrize("custom_provider", [False, True], ids=["managed provider", "custom provider"])
@pytest.mark.parametrize("connection", CONNECTIONS)
def test_connection_change_replaces_nothing(connection: str, custom_provider: bool) -> None:  # noqa: FBT001
    before, after = (
        base(custom_provider=custom_provider),
        program({}, CONNECTIONS[connection], custom_provider=custom_provider),
    )
    assert list(replaced(before, after)) == []
    assert {resource.label for resource in before} == {resource.label for resource in after}


def test_mutable_statefulset_fields_that_force_replacement_are_ignored() -> None:
    """`pulumi refresh` would record a kubectl edit, and reverting it would replace the StatefulSet."""
    changeable = {path for path in REPLACING["StatefulSet"] if path.removeprefix("spec.") in CHANGEABLE}
    assert changeable
    sets = [one for one in base(custom_provider=False, architecture="failover") if one.kind == "StatefulSet"]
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
    assert found == ["StatefulSet x: spec.podManagementPolicy", "ConfigMap x: data"]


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
        yield from (key for key in IDENTITY if _fixed(new, key) and old.inputs.get(key) != new.inputs.get(key))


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


def _fixed(resource: Registered, key: str) -> bool:
    return key in resource.inputs


def _mutable(program: Program, config_map: Registered) -> bool:
    return program[config_map.provider].inputs.get("enableConfigMapMutable") == "true"


def _at(inputs: dict[str, Any], path: str) -> Any:
    value: Any = inputs
    for part in path.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def test_pvc_is_adopted_with_its_larger_size_and_never_resized_by_pulumi(monkeypatch: pytest.MonkeyPatch) -> None:
    echo = Engine.new_resource

    def with_larger_claims(engine: Engine, args: MockResourceArgs) -> tuple[str, dict[str, Any]]:
        id_, outputs = echo(engine, args)
        return id_, {**outputs, "larger_claims": {"data-sessions-s0-1": "5Gi"}}

    monkeypatch.setattr(Engine, "new_resource", with_larger_claims)
    stack = program({}, custom_provider=False, architecture="replica")
    claims = [stack[f"PersistentVolumeClaim data-sessions-s0-{ordinal}"] for ordinal in range(2)]
    assert [claim.inputs["spec"]["resources"]["requests"]["storage"] for claim in claims] == ["1Gi", "5Gi"]
    for claim in claims:
        assert "spec.resources.requests.storage" in claim.ignore_changes
        assert not claim.property_dependencies, "a replacement of Preflight would delete the PVC"
