"""Tests of the resources that all components register, and of those that only `ValkeyCluster` has."""

from typing import Any
from unittest.mock import ANY

import pulumi
import pytest

from tests.unit.components.recording import ARCHITECTURES, declare, declare_once, record
from valkey_components import Namespace, ValkeyCluster

VOLUME = {"size": "1Gi"}
SPREAD_PRIMARIES = {"zone": {"spread": {"primaries": {"mode": "Preferred"}}}}


def assignment(architecture: str) -> str:
    return "SlotAssignment sessions" if architecture == "cluster" else "PrimaryAssignment sessions"


@pytest.mark.parametrize(
    ("architecture", "secrets"),
    [
        ("cluster", ["auth", "connection", "system"]),
        ("failover", ["auth", "connection", "system", "sentinel", "sentinel-system"]),
        ("sentinel", ["sentinel", "sentinel-system"]),
    ],
)
def test_preflight_lists_and_precedes_every_written_object(architecture: str, secrets: list[str]) -> None:
    stack = declare_once(architecture, persistence=VOLUME)
    (preflight,) = stack.of("Preflight")
    listed = {f"{entry['kind']} {entry['name']}": entry["apiVersion"] for entry in preflight.inputs["objects"]}
    written = {one.label: one.inputs["apiVersion"] for one in stack if one.type.startswith("kubernetes:")}
    code = [f"ConfigMap {one.inputs['config_map']}" for one in stack.of("PodCode")]
    assert listed == written | dict.fromkeys([*code, *(f"Secret sessions-{name}" for name in secrets)], "v1")
    for one in stack:
        if one.label in written or ("dynamic" in one.type and one is not preflight):
            assert preflight.label in stack.below(one.label), one.label


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_resources_keep_their_place_in_the_state(architecture: str) -> None:
    stack = declare_once(architecture)
    component = stack[f"{architecture.title()} sessions"]
    assert component.type == f"valkey:index:{architecture.title()}"
    for child in (one for one in stack if one is not component):
        assert child.parent == ("Sentinel sessions" if "-sentinel" in child.name else component.label), child.label
    shared = {"Preflight sessions", "PrerequisiteGuard sessions", "PodCode sessions-agent", assignment(architecture)}
    shared |= {"Password sessions-auth", "SystemPasswords sessions-system"}
    sentinels = {f"{kind} sessions-sentinel" for kind in ("Password", "PodCode", "SentinelMonitor")}
    own = {
        "cluster": {f"ShardGuard sessions-s{shard}" for shard in range(3)},
        "failover": {*sentinels, "SystemPasswords sessions-sentinel-system"},
    }
    assert {one.label for one in stack if "dynamic" in one.type} == shared | own.get(architecture, set())


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_workloads_follow_their_prerequisites_and_precede_the_assignment(architecture: str) -> None:
    stack, guard = declare_once(architecture, persistence=VOLUME), "PrerequisiteGuard sessions"
    servers = [one for one in stack if "-sentinel" not in one.name]
    later = ("StatefulSet", "PersistentVolumeClaim")
    objects = {one.label for one in servers if one.type.startswith("kubernetes:") and one.kind not in later}
    generated = {"Password sessions-auth", "SystemPasswords sessions-system", "PodCode sessions-agent"}
    assert stack[guard].depends_on == objects | generated
    for workload in (one for one in servers if one.kind == "StatefulSet"):
        claims = {f"PersistentVolumeClaim data-{workload.name}-{n}" for n in range(workload.inputs["spec"]["replicas"])}
        assert workload.depends_on - {"StatefulSet sessions-sentinel"} == {guard, *claims}
        assert workload.label in stack[assignment(architecture)].depends_on
    for shard in stack.of("ShardGuard"):
        assert f"StatefulSet {shard.name}" in shard.depends_on
        assert shard.label in stack["SlotAssignment sessions"].depends_on


def test_preflight_inherits_depends_on_of_component() -> None:
    def run() -> None:
        first = Namespace("data")
        ValkeyCluster("sessions", {"persistence": False}, pulumi.ResourceOptions(depends_on=[first]))

    assert record(run)["Preflight sessions"].depends_on == {"Namespace data"}


@pytest.mark.parametrize(("policy", "kept"), [("Retain", True), ("Delete", None)])
def test_reclaim_policy_sets_retain_on_delete(policy: str, *, kept: bool | None) -> None:
    """With `Delete`, the option stays unset, so that PVCs inherit `retain_on_delete` from the component."""
    stack = declare("failover", persistence=VOLUME | {"reclaimPolicy": policy})
    assert {claim.retain_on_delete for claim in stack.of("PersistentVolumeClaim")} == {kept}
    assert not any(resource.retain_on_delete for resource in stack if resource.kind != "PersistentVolumeClaim")


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_pause_scales_to_zero_and_keeps_all_resources(architecture: str) -> None:
    running, paused = (declare(architecture, persistence=VOLUME, paused=value) for value in (False, True))
    assert {resource.label for resource in paused} == {resource.label for resource in running}
    for workload in paused.of("StatefulSet"):
        assert workload.inputs["spec"] == {**running[workload.label].inputs["spec"], "replicas": 0}
    informed = {"Preflight sessions", assignment(architecture), *(one.label for one in paused.of("SentinelMonitor"))}
    assert {(running[label].inputs["paused"], paused[label].inputs["paused"]) for label in informed} == {(False, True)}
    changed = {one.label for one in paused if one.inputs != running[one.label].inputs and one.kind != "StatefulSet"}
    assert changed - {"ConfigMap sessions-config"} == informed


@pytest.mark.parametrize(
    ("architecture", "config", "expected"),
    [
        ("cluster", {}, {"cluster-replica-no-failover": "yes", "shutdown-on-sigterm": "default"}),
        ("cluster", {"appendonly": False}, {"shutdown-on-sigterm": "save"}),
        ("replica", {}, {"shutdown-on-sigterm": "default"}),
        ("replica", {"appendonly": False}, {"shutdown-on-sigterm": "save"}),
    ],
)
def test_pause_settings_are_applied_before_scale_down(architecture: str, config: Any, expected: dict[str, str]) -> None:
    """`Preflight` applies the settings live. The ConfigMap needs them too, or the agents would revert them."""
    stack = declare(architecture, persistence=VOLUME, paused=True, config=config)
    assert stack["Preflight sessions"].inputs["settings"].items() >= expected.items()
    live = stack["ConfigMap sessions-config"].inputs["data"]["live.conf"]
    assert all(f'{name} "{value}"\n' in live for name, value in expected.items())


@pytest.mark.parametrize("allowed", [False, True])
def test_only_the_spec_consents_to_data_loss_and_downtime(*, allowed: bool) -> None:
    stack = declare("cluster", **({"allowDataLoss": "restore-1-0123abcd", "allowDowntime": True} if allowed else {}))
    preflight, slots = stack["Preflight sessions"].inputs, stack["SlotAssignment sessions"].inputs
    assert {"consent" in preflight, preflight["allow_downtime"], "consent" in slots} == {allowed}


def test_user_secret_is_referenced_but_not_managed() -> None:
    stack = declare("cluster", auth={"passwordSecret": {"name": "mine", "key": "word"}})
    assert stack.of("Password") == []
    objects = stack["Preflight sessions"].inputs["objects"]
    assert [entry["name"] for entry in objects if entry["kind"] == "Secret"] == [
        "sessions-connection",
        "sessions-system",
    ]
    assert stack["SystemPasswords sessions-system"].inputs.get("client_secret") is None, "it must not be rotated"
    assert stack["Preflight sessions"].inputs["client_secret"] == {"secretName": "mine", "key": "word"}
    credentials = {"user": "_operator", "secretName": "sessions-system", "key": "_operator"}
    for label in ("SlotAssignment sessions", "ShardGuard sessions-s1"):
        found = stack[label].inputs["credentials"]
        assert {key: found[key] for key in credentials} == credentials
    assert stack.outputs["secretName"] == "mine"
    assert stack.outputs["secretKey"] == "word"


def test_slot_assignment_receives_spec() -> None:
    same = {"replicas": 2, "namespace": "data", "timeout_s": 77, "slots": {"0": "0-99", "1": "100", "2": "101-16383"}}
    same["migration"] = {"max_parallel": 2, "method": "keys", "pipeline": 50}
    inputs = declare("cluster", **same, config={"cluster-node-timeout": 9000})["SlotAssignment sessions"].inputs
    derived = {"shards": 3, "port": 6379, "owner": "acme/valkey/dev/sessions", "node_timeout_ms": 9000}
    assert inputs.items() >= (same | derived).items()


@pytest.mark.parametrize(
    ("roles", "expected"),
    [
        ({}, [None, None, False]),
        ({"primaries": {"2": 1}, "preferOrdinalZero": True}, [{"0": 0, "1": 0, "2": 1}, None, False]),
        ({"primaries": {"2": 1}, "scheduling": SPREAD_PRIMARIES}, [{"2": 1}, ["zone", "node"], False]),
        ({"scheduling": SPREAD_PRIMARIES, "preferOrdinalZero": True}, [None, ["zone", "node"], True]),
    ],
)
def test_slot_assignment_receives_primary_placement(roles: dict[str, Any], expected: list[Any]) -> None:
    inputs = declare("cluster", **roles)["SlotAssignment sessions"].inputs
    assert [inputs.get(key) for key in ("primary_ordinals", "spread_primaries", "prefer_ordinal_zero")] == expected


@pytest.mark.parametrize(
    ("architecture", "own"),
    [
        ("cluster", {"layout": {"s0": "0-16383"}, "primaries": None}),
        ("failover", {"primary": "sessions-s0-0", "sentinelSecretName": "sessions-sentinel"}),
        ("replica", {"primary": "sessions-s0-0"}),
    ],
)
def test_outputs(architecture: str, own: dict[str, Any]) -> None:
    status = {"namespace": "valkey", "phase": "Ready", "conditions": [], "endpoints": ANY, "serverVersion": "9.1.2"}
    secrets = {"secretName": "sessions-auth", "secretKey": "password"}
    secrets["connectionSecrets"] = {"default": "sessions-connection"}
    assert declare_once(architecture).outputs == status | secrets | own


@pytest.mark.parametrize(
    ("architecture", "name", "spec", "fact"),
    [
        ("cluster", "Sessions", {}, "invalid Valkey instance name .*: an instance name"),
        ("cluster", "a" * 48, {}, "at most 47"),
        ("failover", "a" * 44, {}, "at most 43"),
        ("cluster", "a", {"auth": {"passwordSecret": {"name": "a-auth"}}}, "a-auth is reserved for a generated Secret"),
    ],
)
def test_invalid_name_is_refused(architecture: str, name: str, spec: dict[str, Any], fact: str) -> None:
    with pytest.raises(pulumi.RunError, match=fact):
        declare(architecture, name, **spec)


def test_outputs_list_only_the_conditions_that_need_attention(monkeypatch: pytest.MonkeyPatch) -> None:
    def conditions(**statuses: str) -> list[dict[str, str]]:
        return [{"type": kind, "status": status, "reason": "Reason"} for kind, status in statuses.items()]

    unhealthy = conditions(ConfigurationWarning="True", ReplicasInSync="False", SlotsCovered="Unknown")
    outputs = {"conditions": [*conditions(Ready="True", PodsOutdated="False"), *unhealthy]}
    monkeypatch.setattr("tests.unit.components.recording.Engine.new_resource", lambda *_: ("id", outputs))
    assert declare("cluster").outputs["conditions"] == unhealthy


def test_failed_declaration_registers_no_child(monkeypatch: pytest.MonkeyPatch) -> None:
    """`Preflight` must neither wait forever for the remaining objects, nor check an incomplete list."""
    created: list[str] = []

    def fail(*_: object) -> None:
        raise pulumi.RunError("no workloads")

    monkeypatch.setattr("valkey_components.cluster.create_workloads", fail)
    monkeypatch.setattr(
        "tests.unit.components.recording.Engine.new_resource", lambda _, args: (created.append(args.typ), {})
    )
    with pytest.raises(pulumi.RunError, match=r"^no workloads$"):
        declare("cluster")
    assert [kind for kind in created if not kind.startswith(("valkey:index:", "pulumi:"))] == []
