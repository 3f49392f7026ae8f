"""Tests of the resources that `ValkeyReplica`, `ValkeyFailover` and `ValkeySentinel` register."""

import re
from typing import Any

import pulumi
import pytest

from tests.unit.components.recording import Program, record
from valkey_components import (
    AutomaticFailover,
    Exporter,
    ExporterResources,
    FailoverArgs,
    Persistence,
    ReplicaArgs,
    Sentinel,
    SentinelArgs,
    SentinelReference,
    Switchover,
    ValkeyFailover,
    ValkeyReplica,
    ValkeySentinel,
    create_instances,
)
from valkey_components.args.networking import Networking
from valkey_components.args.resources import Amounts
from valkey_components.args.sentinel import SentinelResources

OBJECTS = {
    "ConfigMap sessions-config",
    "Service sessions",
    "Service sessions-headless",
    "Service sessions-rw",
    "Service sessions-ro",
    "PodDisruptionBudget sessions",
    "NetworkPolicy sessions",
    "ServiceAccount sessions-agent",
    "Role sessions-agent",
    "RoleBinding sessions-agent",
    "StatefulSet sessions-s0",
}
DYNAMIC_RESOURCES = {
    "Preflight sessions",
    "Password sessions-auth",
    "SystemPasswords sessions-system",
    "PodCode sessions-agent",
    "PrerequisiteGuard sessions",
    "PrimaryAssignment sessions",
}
SENTINELS = {f"{kind} sessions-sentinel" for kind in ("Service", "PodDisruptionBudget", "NetworkPolicy", "StatefulSet")}
SENTINEL_DYNAMIC_RESOURCES = {
    "Password sessions-sentinel",
    "PodCode sessions-sentinel",
    "SystemPasswords sessions-sentinel-system",
    "SentinelMonitor sessions-sentinel",
}


def replica(**args: Any) -> Program:
    return record(lambda: dict(ValkeyReplica("sessions", ReplicaArgs(**args)).summary))


def failover(**args: Any) -> Program:
    return record(lambda: dict(ValkeyFailover("sessions", FailoverArgs(**args)).summary))


def environment(stack: Program, container: str, kind: str = "initContainers") -> dict[str, str]:
    pod = stack["StatefulSet sessions-s0"].inputs["spec"]["template"]["spec"]
    found = next(one for one in pod[kind] if one["name"] == container)
    return {one["name"]: one.get("value", "") for one in found["env"]}


def test_failover_registers_expected_resources() -> None:
    stack = failover()
    own = {"Failover sessions", "Sentinel sessions", "Provider sessions-kubernetes"}
    assert {one.label for one in stack} == OBJECTS | DYNAMIC_RESOURCES | SENTINELS | SENTINEL_DYNAMIC_RESOURCES | own
    children = {one.label for one in stack if one.parent == "Sentinel sessions"}
    assert children == SENTINELS | SENTINEL_DYNAMIC_RESOURCES
    assert stack["Sentinel sessions"].parent == "Failover sessions"


@pytest.mark.parametrize("program", [replica, failover])
def test_preflight_lists_and_precedes_every_written_object(program: Any) -> None:
    stack = program(persistence=Persistence(size="1Gi"))
    listed = {f"{entry['kind']} {entry['name']}" for entry in stack["Preflight sessions"].inputs["objects"]}
    written = {one.label for one in stack if one.type.startswith("kubernetes:")}
    secrets = {"Secret sessions-auth", "Secret sessions-connection", "Secret sessions-system"}
    if program is failover:
        secrets |= {"Secret sessions-sentinel", "Secret sessions-sentinel-system"}
    code = {f"ConfigMap {one.inputs['config_map']}" for one in stack if one.type.endswith(":PodCode")}
    assert listed == written | secrets | code
    for one in stack:
        if one.type.startswith("kubernetes:"):
            assert "Preflight sessions" in stack.below(one.label), one.label
            assert one.inputs["metadata"]["annotations"]["valkeyctl/owner"] == "acme/valkey/dev/sessions"
            assert one.inputs["metadata"]["annotations"]["pulumi.com/patchForce"] == "true"


@pytest.mark.parametrize("component", [ValkeyReplica, ValkeyFailover])
def test_group_exports_expected_outputs(component: Any) -> None:
    outputs = record(lambda: dict(component("sessions").summary)).outputs
    known = {"namespace": "valkey", "phase": "Ready", "secretName": "sessions-auth", "secretKey": "password"}
    assert outputs.items() >= {**known, "primary": "sessions-s0-0", "serverVersion": "9.1.2"}.items()
    assert ("sentinelSecretName" in outputs) == (component is ValkeyFailover)


@pytest.mark.parametrize("component", [ValkeyReplica, ValkeyFailover])
def test_preview_has_same_inputs_as_update(component: Any) -> None:
    stack, real = (record(lambda: dict(component("sessions").summary), preview=preview) for preview in (True, False))
    for one in real:
        assert stack[one.label].inputs == one.inputs


def test_resources_are_created_in_dependency_order() -> None:
    stack = failover(persistence=Persistence(size="1Gi"))
    workload, assignment = stack["StatefulSet sessions-s0"], stack["PrimaryAssignment sessions"]
    claims = {f"PersistentVolumeClaim data-sessions-s0-{ordinal}" for ordinal in range(3)}
    guard = stack["PrerequisiteGuard sessions"]
    assert guard.depends_on >= (OBJECTS - {"StatefulSet sessions-s0"}) | {"PodCode sessions-agent"}
    assert workload.depends_on >= {guard.label} | claims
    # Servers and Sentinels start in parallel; `PrimaryAssignment` waits for both.
    assert "StatefulSet sessions-sentinel" in workload.depends_on
    assert "SentinelMonitor sessions-sentinel" not in stack.below("StatefulSet sessions-s0")
    assert assignment.depends_on >= {"StatefulSet sessions-s0", "SentinelMonitor sessions-sentinel"}
    before = SENTINELS - {"StatefulSet sessions-sentinel"} | {"SystemPasswords sessions-sentinel-system"}
    assert stack["StatefulSet sessions-sentinel"].depends_on >= before
    assert "Password sessions-sentinel" in stack.below("SystemPasswords sessions-sentinel-system")


def test_primary_assignment_receives_spec_and_sentinel_settings() -> None:
    inputs = failover(
        replicas=1,
        primary=1,
        sentinel=Sentinel(replicas=5, quorum=4, down_after_ms=2000, failover_timeout_ms=9000, parallel_syncs=2),
        namespace="data",
    )["PrimaryAssignment sessions"].inputs
    assert (inputs["architecture"], inputs["replicas"], inputs["primary_ordinal"]) == ("failover", 1, 1)
    assert "automatic_failover_s" not in inputs
    sentinel = inputs["sentinel"]
    assert sentinel["name"] == "data.sessions"
    assert sentinel["set"] == "sessions-sentinel"
    assert sentinel["hosts"] == [f"sessions-sentinel-{n}.sessions-sentinel.data.svc:26379" for n in range(5)]
    assert (sentinel["replicas"], sentinel["quorum"], sentinel["down_after_ms"]) == (5, 4, 2000)
    assert (sentinel["failover_timeout_ms"], sentinel["parallel_syncs"]) == (9000, 2)
    assert sentinel["credentials"] == {
        "user": "_operator",
        "secretName": "sessions-sentinel-system",
        "key": "_operator",
    }
    assert sentinel["monitor_as"] == {"user": "_sentinel", "secretName": "sessions-sentinel-system", "key": "_sentinel"}
    assert sentinel["own"] is True
    assert len(set(sentinel["ids"].values())) == 5
    assert all(re.fullmatch("[0-9a-f]{40}", one) for one in sentinel["ids"].values())


@pytest.mark.parametrize(("switchover", "to"), [({"to": 1, "token": "today"}, "1"), ({"token": "today"}, "any")])
def test_switchover_target_is_passed_as_string(switchover: dict[str, Any], to: str) -> None:
    inputs = replica(switchover=Switchover(**switchover))["PrimaryAssignment sessions"].inputs
    assert inputs["switchover"] == {"to": to, "token": "today"}


@pytest.mark.parametrize(
    ("args", "lease_s", "expected"),
    [
        ({}, "10", 10),
        ({"automatic_failover": AutomaticFailover(lease_duration_s=20)}, "20", 20),
        ({"automatic_failover": False}, None, None),
        # Also set for a single member, so that adding a replica does not replace the only Pod with data.
        ({"replicas": 0}, "10", 10),
    ],
)
def test_lease_duration_reaches_containers_and_primary_assignment(
    args: dict[str, Any], lease_s: str | None, expected: int | None
) -> None:
    stack = replica(**args)
    for container, kind in (("agent", "initContainers"), ("server", "containers")):
        assert environment(stack, container, kind)["VALKEY_ARCHITECTURE"] == "replica"
        assert environment(stack, container, kind).get("VALKEY_AUTOMATIC_FAILOVER") == lease_s
    assert stack["PrimaryAssignment sessions"].inputs.get("automatic_failover_s") == expected


@pytest.mark.parametrize(
    ("args", "min_replicas", "lag_s"),
    [
        ({}, 0, 5),
        ({"replicas": 2}, 1, 5),
        ({"replicas": 2, "automatic_failover": AutomaticFailover(lease_duration_s=60)}, 1, 10),
        ({"replicas": 2, "automatic_failover": AutomaticFailover(lease_duration_s=5)}, 1, 2),
        ({"replicas": 2, "automatic_failover": False}, 0, 10),
        ({"replicas": 2, "min_replicas_to_write": 0, "min_replicas_max_lag_s": 3}, 0, 3),
        ({"replicas": 1, "min_replicas_to_write": 1}, 1, 5),
    ],
)
def test_min_replicas_defaults_follow_replicas_and_lease_duration(
    args: dict[str, Any], min_replicas: int, lag_s: int
) -> None:
    stack = replica(**args)
    assert stack["PrimaryAssignment sessions"].inputs["min_replicas_to_write"] == min_replicas
    live = stack["ConfigMap sessions-config"].inputs["data"]["live.conf"]
    assert f'min-replicas-to-write "{min_replicas}"\n' in live
    assert f'min-replicas-max-lag "{lag_s}"\n' in live


def test_agent_environment_lists_only_first_three_sentinels() -> None:
    three, five = failover(), failover(sentinel=Sentinel(replicas=5))
    env = environment(three, "agent")
    assert env == environment(five, "agent")
    assert env["VALKEY_SENTINELS"].split(",") == [
        f"sessions-sentinel-{n}.sessions-sentinel.$(POD_NAMESPACE).svc:26379" for n in range(3)
    ]
    assert env["VALKEY_SENTINEL_NAME"] == "$(POD_NAMESPACE).sessions"
    pod = three["StatefulSet sessions-s0"].inputs["spec"]["template"]["spec"]
    secret = next(volume["secret"] for volume in pod["volumes"] if volume["name"] == "sentinel")
    assert secret["secretName"] == "sessions-sentinel-system"
    (agent,) = pod["initContainers"]
    mounts = {mount["name"]: mount["mountPath"] for mount in agent["volumeMounts"]}
    assert mounts["sentinel"] == "/etc/valkey-sentinel", "the agent reads the password from this path"
    assert "sentinel" not in [mount["name"] for mount in pod["containers"][0]["volumeMounts"]]


@pytest.mark.parametrize(
    ("config", "shutdown_mode"), [({}, "default"), ({"appendonly": False}, "save"), ({"appendonly": True}, "default")]
)
def test_pause_saves_rdb_on_shutdown_only_without_aof(config: dict[str, Any], shutdown_mode: str) -> None:
    stack = replica(paused=True, persistence=Persistence(size="1Gi"), config=config)
    assert stack["Preflight sessions"].inputs["settings"]["shutdown-on-sigterm"] == shutdown_mode
    assert stack["StatefulSet sessions-s0"].inputs["spec"]["replicas"] == 0


def test_sentinels_are_paused_with_their_instance() -> None:
    stack = failover(paused=True, persistence=Persistence(size="1Gi"))
    assert stack["StatefulSet sessions-sentinel"].inputs["spec"]["replicas"] == 0
    assert stack["SentinelMonitor sessions-sentinel"].inputs["paused"] is True


def test_referenced_sentinels_are_not_created() -> None:
    stack = failover(sentinel=Sentinel(reference=SentinelReference(name="shared", replicas=5), quorum=3))
    assert {one.label for one in stack} == OBJECTS | DYNAMIC_RESOURCES | {
        "Failover sessions",
        "Provider sessions-kubernetes",
    }
    sentinel = stack["PrimaryAssignment sessions"].inputs["sentinel"]
    assert (sentinel["set"], sentinel["replicas"], sentinel["own"]) == ("shared-sentinel", 5, False)
    assert sentinel["credentials"]["secretName"] == "shared-sentinel-system"
    assert sentinel["name"] == "valkey.sessions"
    assert "shared-sentinel-2.shared-sentinel." in environment(stack, "agent")["VALKEY_SENTINELS"]


def test_sentinels_inherit_instance_timeout() -> None:
    assert failover(timeout_s=1800)["SentinelMonitor sessions-sentinel"].inputs["timeout_s"] == 1800


def test_certificate_need_not_cover_referenced_sentinels() -> None:
    def services(sentinel: Sentinel) -> list[str]:
        networking = Networking.model_validate({"tls": {"certificate": {"secretName": "certificates"}}})
        stack = failover(sentinel=sentinel, networking=networking)
        return stack["Preflight sessions"].inputs["tls"]["services"]

    assert "sessions-sentinel" in services(Sentinel())
    assert not [name for name in services(Sentinel(reference=SentinelReference(name="shared"))) if "shared" in name]


def test_quorum_above_sentinel_count_is_refused() -> None:
    shared = SentinelReference(name="shared")
    with pytest.raises(pulumi.RunError, match=r"sessions: sentinel\.quorum = 4: .* Sentinels, 3"):
        ValkeyFailover("sessions", FailoverArgs(sentinel=Sentinel(reference=shared, quorum=4)))


def test_instance_depends_on_sentinels_that_it_references() -> None:
    instances = {
        "carts": FailoverArgs(sentinel=Sentinel(reference=SentinelReference(name="orders"))),
        "cache": ReplicaArgs(),
        "orders": FailoverArgs(),
        "others": FailoverArgs(sentinel=Sentinel(reference=SentinelReference(name="elsewhere"))),
    }

    def run() -> None:
        created = create_instances(instances, lambda _name: pulumi.ResourceOptions())
        assert list(created) == list(instances)

    stack = record(run)
    assert "SentinelMonitor orders-sentinel" in stack.below("Preflight carts")
    assert "PrimaryAssignment orders" not in stack.below("Preflight carts"), "only the Sentinels are needed"
    for name in ("cache", "orders", "others"):
        assert not [label for label in stack.below(f"Preflight {name}") if "sentinel" in label]


def test_standalone_sentinel_set_registers_expected_resources() -> None:
    def run() -> dict[str, pulumi.Output[Any]]:
        return dict(ValkeySentinel("shared", SentinelArgs(replicas=5, version="8.1", namespace="data")).summary)

    stack = record(run)
    assert stack.outputs == {
        "namespace": "data",
        "service": "shared-sentinel",
        "port": 26379,
        "secretName": "shared-sentinel",
        "secretKey": "password",
    }
    workload = stack["StatefulSet shared-sentinel"].inputs["spec"]
    assert workload["replicas"] == 5
    assert workload["template"]["spec"]["containers"][0]["image"] == "valkey/valkey:8.1.13"
    listed = {f"{entry['kind']} {entry['name']}" for entry in stack["Preflight shared-sentinel"].inputs["objects"]}
    written = {one.label for one in stack if one.type.startswith("kubernetes:")}
    code = f"ConfigMap {stack['PodCode shared-sentinel'].inputs['config_map']}"
    assert listed == written | {code, "Secret shared-sentinel", "Secret shared-sentinel-system"}
    assert all("Preflight shared-sentinel" in stack.below(label) for label in written)


@pytest.mark.parametrize("cpu", [None, "200m"])
def test_sentinel_cpu_limit_applies_to_all_containers_or_none(cpu: str | None) -> None:
    resources = SentinelResources(limits=Amounts(cpu=cpu, memory="64Mi"))
    stack = failover(
        sentinel=Sentinel(resources=resources), exporter=Exporter(resources=ExporterResources(limits=resources.limits))
    )
    pod = stack["StatefulSet sessions-sentinel"].inputs["spec"]["template"]["spec"]
    limited = {"cpu" in one["resources"]["limits"] for one in [*pod["containers"], *pod["initContainers"]]}
    assert limited == {cpu is not None}


@pytest.mark.parametrize("name", ["a" * 44, "Sessions"])
def test_invalid_failover_name_is_refused(name: str) -> None:
    with pytest.raises(pulumi.RunError, match="name"):
        record(lambda: dict(ValkeyFailover(name).summary))


def test_longer_name_is_allowed_with_referenced_sentinels() -> None:
    settings = Sentinel(reference=SentinelReference(name="shared"))
    stack = record(lambda: dict(ValkeyFailover("a" * 47, FailoverArgs(sentinel=settings)).summary))
    assert stack.of("PrimaryAssignment")[0].name == "a" * 47
