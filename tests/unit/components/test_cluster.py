"""Tests of the resources that `ValkeyCluster` registers: names, inputs, dependencies and providers."""

import importlib.metadata
import json
import os
import pwd
from functools import cache
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes
import pytest

from tests.unit.components.recording import Program, record
from valkey_components import (
    Amounts,
    Auth,
    ClusterArgs,
    Connection,
    ManagedProvider,
    Namespace,
    Persistence,
    Resources,
    SecretKey,
    ValkeyCluster,
)

OBJECTS = {
    "ConfigMap sessions-config",
    "Service sessions",
    "Service sessions-headless",
    "PodDisruptionBudget sessions",
    "NetworkPolicy sessions",
    "ServiceAccount sessions-agent",
    "Role sessions-agent",
    "RoleBinding sessions-agent",
    "StatefulSet sessions-s0",
    "StatefulSet sessions-s1",
    "StatefulSet sessions-s2",
}
DYNAMIC_RESOURCES = {
    "Preflight sessions",
    "Password sessions-auth",
    "SystemPasswords sessions-system",
    "PodCode sessions-agent",
    "PrerequisiteGuard sessions",
    "ShardGuard sessions-s0",
    "ShardGuard sessions-s1",
    "ShardGuard sessions-s2",
    "SlotAssignment sessions",
}
CLAIMS = {f"PersistentVolumeClaim data-sessions-s{shard}-{ordinal}" for shard in range(3) for ordinal in range(2)}


@cache
def default_program() -> Program:
    """Return the program without arguments. Tests share it, so they must not change it."""
    return program()


def program(args: ClusterArgs | None = None, opts: Any = None, *, preview: bool = False) -> Program:
    def run() -> dict[str, pulumi.Output[Any]]:
        options = opts() if callable(opts) else opts
        return dict(ValkeyCluster("sessions", args, options).summary)

    return record(run, preview=preview)


@pytest.mark.parametrize(("policy", "kept"), [("Retain", True), ("Delete", None)])
def test_reclaim_policy_sets_retain_on_delete(policy: Any, kept: bool | None) -> None:  # noqa: FBT001
    """With `Delete`, the option stays unset, so that PVCs inherit `retain_on_delete` from the component."""
    stack = program(ClusterArgs(persistence=Persistence(size="1Gi", reclaim_policy=policy)))
    assert {claim.retain_on_delete for claim in stack.of("PersistentVolumeClaim")} == {kept}
    assert not any(resource.retain_on_delete for resource in stack if resource.kind != "PersistentVolumeClaim")


def test_pause_scales_to_zero_and_keeps_all_resources() -> None:
    volumes = Persistence(size="1Gi")
    running, paused = program(ClusterArgs(persistence=volumes)), program(ClusterArgs(persistence=volumes, paused=True))
    assert {resource.label for resource in paused} == {resource.label for resource in running}
    for shard in range(3):
        label = f"StatefulSet sessions-s{shard}"
        before, after = running[label].inputs["spec"], paused[label].inputs["spec"]
        assert (before["replicas"], after["replicas"]) == (2, 0)
        assert {**before, "replicas": 0} == after, "the Pod template must not change"
    assert paused["Preflight sessions"].inputs["paused"] is True
    assert paused["SlotAssignment sessions"].inputs["paused"] is True
    assert running["SlotAssignment sessions"].inputs["paused"] is False
    changed = {one.label for one in paused if one.inputs != running[one.label].inputs}
    assert changed == {
        "ConfigMap sessions-config",
        "Preflight sessions",
        *(f"StatefulSet sessions-s{shard}" for shard in range(3)),
        "SlotAssignment sessions",
    }


def test_pause_settings_are_applied_before_scale_down() -> None:
    stack = program(ClusterArgs(persistence=Persistence(size="1Gi"), paused=True))
    # `Preflight` applies the settings live. The ConfigMap needs them too, or the agents would revert them.
    assert {"Preflight sessions", "ConfigMap sessions-config"} <= stack.below("StatefulSet sessions-s0")
    settings = stack["Preflight sessions"].inputs["settings"]
    assert (settings["cluster-replica-no-failover"], settings["shutdown-on-sigterm"]) == ("yes", "default")
    live = stack["ConfigMap sessions-config"].inputs["data"]["live.conf"]
    assert 'cluster-replica-no-failover "yes"\n' in live
    assert 'shutdown-on-sigterm "default"\n' in live


@pytest.mark.parametrize("version", ["9.1", "8.1"])
def test_pause_without_aof_saves_rdb_on_shutdown(version: str) -> None:
    args = ClusterArgs(
        version=version, persistence=Persistence(size="1Gi"), config={"appendonly": False, "save": ""}, paused=True
    )
    assert program(args)["Preflight sessions"].inputs["settings"]["shutdown-on-sigterm"] == "save"


@pytest.mark.parametrize(
    ("config", "persistent"),
    [({}, True), ({"appendonly": False, "save": "3600 1"}, True), ({"appendonly": False}, False)],
    ids=["AOF", "RDB", "neither"],
)
def test_volume_counts_as_persistent_only_with_aof_or_rdb(config: dict[str, Any], *, persistent: bool) -> None:
    """Without either, a rollout that replaces the only member of a shard requires consent."""
    stack = program(ClusterArgs(persistence=Persistence(size="1Gi"), config=config, replicas=0))
    assert stack["SlotAssignment sessions"].inputs["persistent"] is persistent
    assert stack["Preflight sessions"].inputs["persistent"] is persistent


def test_all_resources_are_children_of_component() -> None:
    stack = default_program()
    assert stack["Cluster sessions"].type == "valkey:index:Cluster"
    children = {resource.label for resource in stack if resource.parent == "Cluster sessions"}
    assert children == OBJECTS | DYNAMIC_RESOURCES | {"Provider sessions-kubernetes"}


def test_preflight_lists_every_written_object() -> None:
    stack = program(ClusterArgs(persistence=Persistence(size="1Gi")))
    listed = {f"{entry['kind']} {entry['name']}" for entry in stack["Preflight sessions"].inputs["objects"]}
    code = f"ConfigMap {stack['PodCode sessions-agent'].inputs['config_map']}"
    assert listed == OBJECTS | CLAIMS | {
        "Secret sessions-auth",
        "Secret sessions-connection",
        "Secret sessions-system",
        code,
    }
    for entry in stack["Preflight sessions"].inputs["objects"]:
        written = [r for r in stack if r.label == f"{entry['kind']} {entry['name']}"]
        assert all(resource.inputs["apiVersion"] == entry["apiVersion"] for resource in written)


def test_user_secret_is_referenced_but_not_managed() -> None:
    stack = program(ClusterArgs(auth=Auth(password_secret=SecretKey(name="mine", key="word"))))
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


def test_every_resource_depends_on_preflight() -> None:
    stack = program(ClusterArgs(persistence=Persistence(size="1Gi")))
    for label in (OBJECTS | CLAIMS | DYNAMIC_RESOURCES) - {"Preflight sessions"}:
        assert "Preflight sessions" in stack.below(label), label


def test_preflight_inherits_depends_on_of_component() -> None:
    def opts() -> pulumi.ResourceOptions:
        first = Namespace("data", connection=Connection(), namespace="data", owner="acme/valkey/dev")
        return pulumi.ResourceOptions(depends_on=[first])

    assert program(opts=opts)["Preflight sessions"].depends_on == {"Namespace data"}


def test_statefulsets_precede_only_guards_and_slot_assignment() -> None:
    stack = program(ClusterArgs(persistence=Persistence(size="1Gi")))
    before = OBJECTS - {f"StatefulSet sessions-s{n}" for n in range(3)}
    before |= {"Password sessions-auth", "SystemPasswords sessions-system", "PodCode sessions-agent"}
    assert stack["PrerequisiteGuard sessions"].depends_on == before
    for shard in range(3):
        name = f"sessions-s{shard}"
        claims = {f"PersistentVolumeClaim data-{name}-{ordinal}" for ordinal in range(2)}
        assert stack[f"StatefulSet {name}"].depends_on >= {"PrerequisiteGuard sessions"} | claims
        assert stack[f"ShardGuard {name}"].depends_on >= {f"StatefulSet {name}"}
        assert stack["SlotAssignment sessions"].depends_on >= {f"StatefulSet {name}", f"ShardGuard {name}"}


def test_shards_do_not_depend_on_each_other() -> None:
    stack = default_program()
    assert not {label for label in stack.below("StatefulSet sessions-s2") if label.startswith("StatefulSet")}


def test_slot_assignment_receives_spec() -> None:
    slots = {0: "0-99", 1: "100-199", 2: "200-16383"}
    inputs = program(ClusterArgs(replicas=2, slots=slots, timeout_s=77, namespace="data"))[
        "SlotAssignment sessions"
    ].inputs
    assert inputs["shards"] == 3
    assert inputs["replicas"] == 2
    assert inputs["slots"] == {"0": "0-99", "1": "100-199", "2": "200-16383"}
    assert inputs["timeout_s"] == 77
    assert inputs["port"] == 6379
    assert inputs["namespace"] == "data"
    assert inputs["owner"] == "acme/valkey/dev/sessions"


def test_slot_assignment_receives_migration_options() -> None:
    migration = {"maxParallel": 2, "method": "keys", "pipeline": 50}
    inputs = program(ClusterArgs.model_validate({"migration": migration}))["SlotAssignment sessions"].inputs
    assert inputs["migration"] == {"max_parallel": 2, "method": "keys", "pipeline": 50}


SPREAD_PRIMARIES = {"zone": {"spread": {"primaries": {"mode": "Preferred"}}}}


@pytest.mark.parametrize(
    ("roles", "ordinals", "spread", "zero"),
    [
        ({}, None, None, False),
        ({"primaries": {"2": 1}, "preferOrdinalZero": True}, {"0": 0, "1": 0, "2": 1}, None, False),
        ({"primaries": {"2": 1}, "scheduling": SPREAD_PRIMARIES}, {"2": 1}, ["zone", "node"], False),
        ({"scheduling": SPREAD_PRIMARIES, "preferOrdinalZero": True}, None, ["zone", "node"], True),
    ],
)
def test_slot_assignment_receives_primary_placement(
    roles: dict[str, Any],
    ordinals: dict[str, int] | None,
    spread: list[str] | None,
    zero: bool,  # noqa: FBT001
) -> None:
    inputs = program(ClusterArgs.model_validate(roles))["SlotAssignment sessions"].inputs
    actual = [inputs.get(key) for key in ("primary_ordinals", "spread_primaries", "prefer_ordinal_zero")]
    assert actual == [ordinals, spread, zero]


@pytest.mark.parametrize(("config", "expected"), [({}, 5000), ({"cluster-node-timeout": "9000"}, 9000)])
def test_slot_assignment_receives_effective_node_timeout(config: dict[str, Any], expected: int) -> None:
    assert program(ClusterArgs(config=config))["SlotAssignment sessions"].inputs["node_timeout_ms"] == expected


def test_cluster_exports_expected_outputs() -> None:
    outputs = default_program().outputs
    assert set(outputs) == {
        "namespace",
        "phase",
        "conditions",
        "endpoints",
        "secretName",
        "secretKey",
        "connectionSecrets",
        "layout",
        "primaries",
        "serverVersion",
    }
    assert outputs["namespace"] == "valkey"
    assert outputs["phase"] == "Ready"
    assert outputs["layout"] == {"s0": "0-16383"}
    assert outputs["secretName"] == "sessions-auth"
    assert outputs["connectionSecrets"] == {"default": "sessions-connection"}
    assert outputs["serverVersion"] == "9.1.2"


@pytest.mark.parametrize("name", ["Sessions", "a" * 48, "x_y"])
def test_invalid_instance_name_is_refused(name: str) -> None:
    with pytest.raises(pulumi.RunError, match=r"invalid Valkey instance name .*: an instance name"):
        record(lambda: dict(ValkeyCluster(name).summary))


def test_secret_with_reserved_name_is_refused() -> None:
    args = ClusterArgs(auth=Auth(password_secret=SecretKey(name="sessions-auth")))
    with pytest.raises(pulumi.RunError, match="sessions-auth is reserved for a generated Secret"):
        program(args)


@pytest.mark.parametrize(
    ("args", "warned"),
    [
        ({}, False),
        ({"resources": Resources(requests=Amounts(cpu="500m"))}, True),
        ({"resources": Resources(requests=Amounts(cpu="500m")), "config": {"maxmemory": "1gb"}}, False),
        ({"resources": Resources(limits=Amounts(memory="1Gi"))}, False),
    ],
)
def test_unbounded_memory_logs_warning(
    args: dict[str, Any],
    warned: bool,  # noqa: FBT001
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    warnings: list[str] = []
    monkeypatch.setattr("pulumi.log.warn", lambda text, *_: warnings.append(text))
    program(ClusterArgs(**args))
    assert [text.partition(":")[0] for text in warnings] == ["instance sessions"] * warned


def test_managed_provider_uses_connection_and_ignores_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBECONFIG", "/somewhere/else")
    stack = program(ClusterArgs(connection=Connection(context="prod", kubeconfig="apiVersion: v1\n")))
    managed = stack["Provider sessions-kubernetes"]
    assert managed.inputs["context"] == "prod"
    assert managed.inputs["kubeconfig"] == "apiVersion: v1\n"
    assert "kubeconfig" in managed.secret
    assert managed.inputs["enableConfigMapMutable"] == "true"
    assert managed.inputs["enableSecretMutable"] == "true"
    assert managed.inputs["clusterIdentifier"]
    assert {stack[label].provider for label in OBJECTS} == {managed.label}
    assert {stack[label].inputs["context"] for label in DYNAMIC_RESOURCES} == {"prod"}
    assert all("kubeconfig" in stack[label].secret for label in DYNAMIC_RESOURCES)


@pytest.mark.parametrize("custom", [False, True])
def test_objects_are_adopted_on_create_whatever_the_program_sets(
    custom: bool,  # noqa: FBT001
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Retained PVCs and resumed updates rely on this."""
    monkeypatch.setenv("PULUMI_K8S_UPSERT_EXISTING_OBJECTS", "false")

    def opts() -> pulumi.ResourceOptions:
        mine = kubernetes.Provider("mine", enable_server_side_apply=False, cluster_identifier="mine")
        return pulumi.ResourceOptions(provider=mine if custom else None)

    stack = program(None, opts)
    assert {stack[label].provider for label in OBJECTS} == {"Provider sessions-kubernetes"}
    inputs = stack["Provider sessions-kubernetes"].inputs
    assert (inputs["enableServerSideApply"], inputs["clusterIdentifier"]) == ("true", "valkey")
    # Before 4.29, the provider always adopts, and the SDK has no option for it.
    minor = int(importlib.metadata.version("pulumi-kubernetes").split(".")[1])
    assert inputs.get("upsertExistingObjects") == ("true" if minor >= 29 else None)


@pytest.mark.parametrize("custom", [False, True])
def test_environment_is_not_stored_in_inputs(custom: bool, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: FBT001
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(provider=kubernetes.Provider("mine", kubeconfig="a") if custom else None)

    plain = program(None, opts)
    monkeypatch.setenv("KUBECONFIG", "/somewhere/else")
    monkeypatch.setenv("PULUMI_K8S_DELETE_UNREACHABLE", "true")
    monkeypatch.setenv("PULUMI_K8S_ENABLE_PATCH_FORCE", "true")
    stack = program(None, opts)
    inputs = stack["Provider sessions-kubernetes"].inputs
    assert inputs == plain["Provider sessions-kubernetes"].inputs
    assert "deleteUnreachable" not in inputs, "any value would override the variable"
    assert "/somewhere/else" not in str([resource.inputs for resource in stack])


@pytest.mark.parametrize(("home", "stored"), [("", "~/team"), ("/github/home", "/github/home/team")])
def test_home_directory_is_stored_only_if_the_provider_would_read_another_file(
    home: str, stored: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    warnings: list[str] = []
    monkeypatch.setattr("pulumi.log.warn", lambda text, *_: warnings.append(text))
    monkeypatch.setenv("HOME", home or pwd.getpwuid(os.getuid()).pw_dir)
    stack = program(ClusterArgs(connection=Connection(kubeconfig="~/team")))
    assert stack["Provider sessions-kubernetes"].inputs["kubeconfig"] == stored
    assert {stack[label].inputs["kubeconfig"] for label in DYNAMIC_RESOURCES} == {"~/team"}
    assert ["$KUBECONFIG" in text for text in warnings] == [True] * bool(home)


def test_managed_provider_can_be_shared() -> None:
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(providers=[ManagedProvider("shared", Connection(context="prod"))])

    stack = program(ClusterArgs(connection=Connection(context="prod")), opts)
    assert [provider.name for provider in stack.of("Provider")] == ["shared"]
    assert {stack[label].provider for label in OBJECTS} == {"Provider shared"}


def test_managed_provider_supplies_context_and_transport() -> None:
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(
            provider=ManagedProvider("shared", Connection(context="prod", transport="direct"))
        )

    stack = program(None, opts)
    assert {(stack[label].inputs["context"], stack[label].inputs["transport"]) for label in DYNAMIC_RESOURCES} == {
        ("prod", "direct")
    }


def test_kubernetes_stack_config_is_default_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    config = {"kubernetes:context": "prod", "kubernetes:kubeconfig": "apiVersion: v1\n"}
    monkeypatch.setenv("PULUMI_CONFIG", json.dumps(config))
    stack = program()
    for label in {"Provider sessions-kubernetes", *DYNAMIC_RESOURCES}:
        assert stack[label].inputs["context"] == "prod"
        assert stack[label].inputs["kubeconfig"] == "apiVersion: v1\n"
        assert "kubeconfig" in stack[label].secret
    # An explicit connection overrides the stack config.
    stack = program(ClusterArgs(connection=Connection(context="other")))
    assert {stack[label].inputs["context"] for label in DYNAMIC_RESOURCES} == {"other"}
    assert not any(stack[label].inputs.get("kubeconfig") for label in DYNAMIC_RESOURCES)


@pytest.mark.parametrize("key", ["cluster", "renderYamlToDirectory"])
def test_unsupported_kubernetes_stack_config_is_refused(key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PULUMI_CONFIG", json.dumps({f"kubernetes:{key}": "there"}))
    with pytest.raises(pulumi.RunError, match=key):
        program()


def test_provider_with_cluster_override_requires_connection() -> None:
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(provider=kubernetes.Provider("mine", cluster="other"))

    with pytest.raises(pulumi.RunError, match="set `context`"):
        program(None, opts)
    assert program(ClusterArgs(connection=Connection(context="other")), opts)["Preflight sessions"]


def test_provider_that_only_renders_yaml_is_refused() -> None:
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(provider=kubernetes.Provider("mine", render_yaml_to_directory="manifests"))

    with pytest.raises(pulumi.RunError, match="renderYamlToDirectory"):
        program(None, opts)


def test_provider_of_another_process_requires_connection() -> None:
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(provider=pulumi.ProviderResource("kubernetes", "theirs"))

    with pytest.raises(pulumi.RunError, match="set `connection`"):
        program(None, opts)
    stack = program(ClusterArgs(connection=Connection(context="prod")), opts)
    assert stack[stack["Service sessions"].provider].inputs["context"] == "prod"


def test_preflight_receives_the_id_of_a_custom_provider() -> None:
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(provider=kubernetes.Provider("mine", context="prod"))

    assert program(None, opts)["Preflight sessions"].inputs["provider_id"] == "mine-id"
    assert default_program()["Preflight sessions"].inputs.get("provider_id") is None


@pytest.mark.parametrize("preview", [False, True])
@pytest.mark.parametrize("option", ["provider", "providers", "parent"])
def test_objects_use_a_copy_of_the_custom_provider(
    option: str,
    preview: bool,  # noqa: FBT001
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)

    class Platform(pulumi.ComponentResource):
        def __init__(self, provider: kubernetes.Provider) -> None:
            super().__init__("acme:index:Platform", "platform", None, pulumi.ResourceOptions(providers=[provider]))

    def opts() -> pulumi.ResourceOptions:
        custom = kubernetes.Provider("mine", context="prod", kube_client_settings={"burst": 7})
        if option == "parent":
            return pulumi.ResourceOptions(parent=Platform(custom))
        return pulumi.ResourceOptions(**{option: custom if option == "provider" else [custom]})

    stack = program(None, opts, preview=preview)
    assert {stack[label].provider for label in OBJECTS} == {"Provider sessions-kubernetes"}
    copy = stack["Provider sessions-kubernetes"]
    # By default, a provider replaces a ConfigMap whose data has changed.
    assert copy.inputs["enableConfigMapMutable"] == "true"
    assert copy.inputs["context"] == "prod"
    assert json.loads(copy.inputs["kubeClientSettings"])["burst"] == 7
    # Omitted arguments are unknown in a preview, and must not make other inputs unknown.
    for argument in ("cluster", "namespace", "kubeconfig", "renderYamlToDirectory"):
        assert argument not in copy.inputs
    for label in DYNAMIC_RESOURCES:
        assert stack[label].inputs["context"] == "prod"
        assert stack[label].inputs.get("kubeconfig") is None


def test_unknown_kubeconfig_stays_unknown_in_preview() -> None:
    def opts() -> pulumi.ResourceOptions:
        later: pulumi.Output[Any] = pulumi.Output.from_input(pulumi.UNKNOWN)
        return pulumi.ResourceOptions(provider=kubernetes.Provider("mine", kubeconfig=later))

    stack = program(None, opts, preview=True)
    unknown = pulumi.runtime.rpc.UNKNOWN
    assert stack["Provider sessions-kubernetes"].inputs["kubeconfig"] == unknown
    assert stack["SlotAssignment sessions"].inputs["kubeconfig"] == unknown


def test_explicit_connection_overrides_provider() -> None:
    def opts() -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(provider=kubernetes.Provider("mine", context="outside"))

    stack = program(ClusterArgs(connection=Connection(context="inside", transport="direct")), opts)
    assert {stack[label].inputs["context"] for label in DYNAMIC_RESOURCES} == {"inside"}
    assert {stack[label].inputs["transport"] for label in DYNAMIC_RESOURCES} == {"direct"}
    assert stack[stack["Service sessions"].provider].inputs["context"] == "outside"


def test_outputs_list_only_the_conditions_that_need_attention(monkeypatch: pytest.MonkeyPatch) -> None:
    def conditions(**statuses: str) -> list[dict[str, str]]:
        return [{"type": kind, "status": status, "reason": "Reason"} for kind, status in statuses.items()]

    unhealthy = conditions(ConfigurationWarning="True", ReplicasInSync="False", SlotsCovered="Unknown")
    outputs = {"conditions": [*conditions(Ready="True", PodsOutdated="False"), *unhealthy]}
    monkeypatch.setattr("tests.unit.components.recording.Engine.new_resource", lambda *_: ("id", outputs))
    assert record(lambda: dict(ValkeyCluster("sessions").summary)).outputs["conditions"] == unhealthy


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
        record(lambda: dict(ValkeyCluster("sessions").summary))
    assert [kind for kind in created if not kind.startswith(("valkey:index:", "pulumi:"))] == []
