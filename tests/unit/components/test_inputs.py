"""Tests of Outputs as arguments: values, dependencies, secrets, unknown values and errors."""

import json
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any
from unittest import mock

import pulumi
import pulumi_kubernetes as kubernetes
import pytest
from pydantic import BaseModel

import valkey_components
from dev.tools.reference import input_types
from tests.golden.render import settings_of, spec_names
from tests.support.budget import variants
from tests.support.specs import IN_MEMORY
from tests.unit.components.input_values import unknown
from tests.unit.components.recording import Program, record
from valkey_components import (
    ClusterArgs,
    Persistence,
    ReplicaArgs,
    SentinelArgs,
    User,
    ValkeyCluster,
    ValkeyFailover,
    ValkeyReplica,
    ValkeySentinel,
)
from valkey_components.args.deferred import UnresolvedError, is_plain
from valkeyctl.operations.inputs.props import is_unknown

Wrap = Callable[[Any], Any]

SENTINEL_SET = SentinelArgs.model_validate(
    {
        "persistence": {"size": "64Mi", "storageClassName": "fast"},
        "networking": {"tls": {"certificate": {"issuerRef": {"name": "ca"}}}},
        "monitoring": {"podMonitor": True, "labels": {"team": "a"}},
    }
)
#: The arguments of every golden instance, so that a new key is covered as soon as a golden spec or a default has it.
SPECS: dict[str, Any] = {
    "sentinel-set": SENTINEL_SET,
    **{f"{file}:{name}": args for file in spec_names() for name, args in settings_of(file).instances.items()},
}
#: The instance of each component that sets the most keys. `make test` checks only these.
RICHEST = list(
    {type(SPECS[name]): name for name in sorted(SPECS, key=lambda name: len(SPECS[name].model_fields_set))}.values()
)
#: The fields of Kubernetes objects whose change makes pulumi-kubernetes plan a replacement, by kind.
IMMUTABLE = {
    "StatefulSet": ("selector", "serviceName", "podManagementPolicy"),
    "Deployment": ("selector",),
    "PersistentVolumeClaim": ("accessModes",),
}


def known(value: Any) -> pulumi.Output[Any]:
    return pulumi.Output.from_input(0).apply(lambda _: value)


def with_outputs(model: BaseModel, wrap: Wrap, *, leaves: bool) -> dict[str, Any]:
    """Return a model as a map in which each key that accepts an Output has one: the innermost or the outermost."""
    result: dict[str, Any] = {}
    # Referenced Sentinels refuse the keys that configure their Pods, even with the default values.
    only_given = getattr(model, "reference", None) is not None
    for name, value in model:
        plain, nested = is_plain(type(model).model_fields[name]), isinstance(value, BaseModel)
        if name not in model.model_fields_set and (only_given or (plain and not nested)):
            continue
        if nested and (plain or leaves):
            result[name] = with_outputs(value, wrap, leaves=leaves)
        else:
            result[name] = value if plain else wrap(value)
    if "persistence" in result:
        result["persistence"] = result["persistence"] or False
    return result


def with_base(args: Any) -> Any:
    return IN_MEMORY | args if isinstance(args, dict) else args


def deploy(spec: BaseModel, args: Callable[[], Any], *, preview: bool = False) -> Program:
    component = getattr(valkey_components, f"Valkey{type(spec).__name__.removesuffix('Args')}")
    return record(lambda: dict(component("cache", with_base(args())).summary), preview=preview)


def replica(args: Callable[[], Any], *, preview: bool = False) -> Program:
    return deploy(ReplicaArgs(persistence=False), args, preview=preview)


def inputs_of(program: Program) -> dict[str, Any]:
    """Return the inputs of each resource without null values, which only the dynamic resources have and ignore."""
    text = json.dumps({f"{resource.type} {resource.name}": resource.inputs for resource in program})
    return json.loads(text, object_hook=lambda one: {key: value for key, value in one.items() if value is not None})


def error_of(component: Any, args: Callable[[], Any], *, preview: bool = False) -> str:
    with pytest.raises(pulumi.RunError) as raised:
        record(lambda: dict(component("cache", with_base(args())).summary), preview=preview)
    return str(raised.value)


@pytest.fixture
def messages(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    logged: list[str] = []
    for level in ("info", "warn"):
        monkeypatch.setattr(pulumi.log, level, lambda message, *_: logged.append(message))
    return logged


@cache
def with_plain_values(name: str) -> Program:
    return deploy(SPECS[name], lambda: SPECS[name])


@pytest.mark.parametrize("name", variants(SPECS, quick=RICHEST))
@pytest.mark.parametrize("leaves", variants([True, False], quick=[True]))
def test_outputs_give_the_same_resources_as_plain_values(name: str, *, leaves: bool) -> None:
    spec, plain = SPECS[name], with_plain_values(name)
    deferred = deploy(spec, lambda: with_outputs(spec, known, leaves=leaves))
    assert inputs_of(deferred) == inputs_of(plain)
    assert deferred.outputs == plain.outputs


def replacement_triggers(program: Program) -> Iterator[tuple[str, str]]:
    """Yield each resource and path with an unknown value for which Pulumi would plan a replacement."""
    for resource in program:
        paths = ["family", "secret_name", "instance", "set_name", "shard"]
        if resource.type.startswith("kubernetes:"):
            paths = ["metadata.name", "metadata.namespace", "roleRef", "spec.clusterIP"]
            paths += [f"spec.{field}" for field in IMMUTABLE.get(resource.kind, ())]
        elif resource.kind != "Preflight":
            paths.append("namespace")
        for path in set(paths) - set(resource.ignore_changes):
            top, _, field = path.partition(".")
            value = resource.inputs.get(top)
            if field and isinstance(value, dict):
                value = value.get(field)
            elif path == "spec.clusterIP" and resource.label not in (
                "Service cache-headless",
                "Service cache-sentinel",
            ):
                continue  # Only headless Services set the field.
            if is_unknown(value):
                yield resource.label, path


@pytest.mark.parametrize("name", variants(SPECS, quick=RICHEST))
def test_unknown_values_remove_and_replace_no_resource(name: str) -> None:
    spec, plain = SPECS[name], with_plain_values(name)
    deferred = deploy(spec, lambda: with_outputs(spec, unknown, leaves=True), preview=True)
    assert inputs_of(deferred).keys() == inputs_of(plain).keys()
    assert list(replacement_triggers(deferred)) == []
    for claim in deferred.of("PersistentVolumeClaim"):
        assert is_unknown(claim.inputs["spec"]["storageClassName"])
        assert "spec.storageClassName" in claim.ignore_changes
        assert claim.retain_on_delete == plain[claim.label].retain_on_delete


def test_input_types_are_up_to_date() -> None:
    assert input_types.FILE.read_text() == input_types.render()


def test_outputs_are_accepted_in_models_lists_maps_and_coroutines() -> None:
    async def label() -> str:
        return "payments"

    def args(wrap: Wrap, team: Any) -> ReplicaArgs:
        return ReplicaArgs(
            persistence=Persistence(size="1Gi", storage_class_name=wrap("fast")),
            users=[User(name=wrap("app"), commands={"allow": ["get", wrap("set")]}), wrap({"name": "other"})],
            config={"maxmemory-policy": wrap("allkeys-lru")},
            containers=[{"name": "log", "image": wrap("busybox:1"), "ports": [{"containerPort": wrap(80)}]}],
            pod_labels={wrap("team"): team},
            automatic_failover=wrap(False),  # noqa: FBT003
        )

    assert inputs_of(replica(lambda: args(known, label()))) == inputs_of(replica(lambda: args(lambda v: v, "payments")))


def test_whole_float_from_an_output_is_an_integer() -> None:
    program = deploy(ClusterArgs(persistence=False), lambda: {"timeout_s": known(90.0), "primaries": {0: known(1.0)}})
    inputs = program["SlotAssignment cache"].inputs
    assert (inputs["timeout_s"], inputs["primary_ordinals"]) == (90, {"0": 1})


def test_two_components_share_one_model() -> None:
    def run() -> None:
        storage = Persistence(size=known("2Gi"))
        ValkeyReplica("one", {"persistence": storage})
        ValkeyCluster("two", ClusterArgs(persistence=storage))

    sizes = [claim.inputs["spec"]["resources"]["requests"] for claim in record(run).of("PersistentVolumeClaim")]
    assert sizes == [{"storage": "2Gi"}] * 12


def test_reading_an_output_from_a_model_is_refused() -> None:
    def run() -> None:
        assert ReplicaArgs(persistence=False, image=known("valkey/valkey:9.1.2")).image

    with pytest.raises(UnresolvedError, match="`image` contains an Output"):
        record(run)


def test_children_depend_on_the_resource_behind_an_output_but_no_property_does() -> None:
    """With a property dependency, replacing the Secret would delete the StatefulSet first."""

    def run() -> None:
        secret = kubernetes.core.v1.Secret("mine", metadata={"name": "mine"})
        first = kubernetes.core.v1.ConfigMap("first")
        name = secret.id.apply(lambda _: "mine")
        ValkeyFailover(
            "cache",
            {"persistence": False, "auth": {"password_secret": {"name": name}}},
            pulumi.ResourceOptions(depends_on=first),
        )

    program = record(run)
    children = [
        one for one in program if one.name.startswith("cache") and not one.type.startswith(("valkey", "pulumi:"))
    ]
    assert {"StatefulSet cache-s0", "StatefulSet cache-sentinel"} < {child.label for child in children}
    assert program["Preflight cache"].depends_on >= {"Secret mine", "ConfigMap first"}
    for child in children:
        assert "Secret mine" in program.below(child.label), child.label
        assert "Secret mine" not in child.property_dependencies, child.label


@pytest.mark.parametrize("component", [ValkeyCluster, ValkeyFailover, ValkeyReplica, ValkeySentinel])
def test_secret_output_is_refused_before_any_child_exists(component: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def args() -> dict[str, Any]:
        variable = {"name": "LICENSE", "value": pulumi.Output.secret("hush-hush")}
        return {"containers": [{"name": "mine", "image": known("mine:1"), "env": [variable]}]}

    created: list[str] = []
    monkeypatch.setattr(
        "tests.unit.components.recording.Engine.new_resource", lambda _, args: (created.append(args.typ), {})
    )
    message = error_of(component, args)
    assert "containers: must not contain a secret Output" in message
    assert "hush-hush" not in message
    assert [kind for kind in created if not kind.startswith(("valkey:index:", "pulumi:"))] == []


def test_unknown_value_affects_only_the_inputs_that_use_it(messages: list[str]) -> None:
    program = replica(lambda: {"auth": {"password_secret": {"name": unknown()}}}, preview=True)
    affected = {resource.label for resource in program if is_unknown(resource.inputs)}
    assert affected == {"Preflight cache", "Role cache-agent", "StatefulSet cache-s0", "PrimaryAssignment cache"}
    (message,) = messages
    assert "not known yet: auth.passwordSecret.name." in message


def test_warnings_are_logged_once_the_value_is_known(messages: list[str]) -> None:
    replica(lambda: {"image": pulumi.Output.unsecret(pulumi.Output.secret("valkey/valkey-bundle:9.1.2"))})
    (message,) = messages
    assert "the modules of valkey/valkey-bundle:9.1.2 are not loaded" in message


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (lambda wrap: {"image": wrap("valkey")}, 'image = "valkey": '),
        (lambda wrap: {"persistence": {"size": wrap("5")}}, 'persistence.size = "5": 5 bytes; did you mean 5Gi?'),
        (lambda wrap: {"namespace": wrap("Not_Valid")}, 'namespace = "Not_Valid": '),
        (lambda wrap: {"users": [{"nam": wrap("app")}]}, "users[0].nam = (hidden): unknown key, did you mean name?"),
        (lambda wrap: {"image": wrap("valkey/valkey:9.1.2"), "version": "9.1"}, "mutually exclusive"),
        (lambda wrap: {"version": wrap("9.1"), "config": {"maxmemory-polcy": "x"}}, "did you mean maxmemory-policy"),
        (lambda wrap: {"auth": {"password_secret": {"name": wrap("cache-auth")}}}, "reserved for a generated Secret"),
        (lambda wrap: {"volumes": [{"name": wrap("config"), "emptyDir": {}}]}, "volumes"),
    ],
)
def test_invalid_output_gives_the_same_error_as_the_plain_value(args: Callable[[Wrap], Any], expected: str) -> None:
    message = error_of(ValkeyReplica, lambda: args(known))
    assert expected in message
    assert message == error_of(ValkeyReplica, lambda: args(lambda value: value))


@pytest.mark.parametrize(
    ("key", "suggestion"),
    [
        ("failover_timeout", "failover_timeout_ms"),
        ("down_after_milliseconds", "down_after_ms"),
        ("failoverTimeoutMs", "failoverTimeout"),
    ],
)
def test_suggestion_has_the_style_of_the_unknown_key(key: str, suggestion: str) -> None:
    assert f"did you mean {suggestion}?" in error_of(ValkeyFailover, lambda: {"sentinel": {key: 5000}})


def test_none_is_not_hidden() -> None:
    message = error_of(ValkeyReplica, lambda: {"auth": {"password_secret": {"name": known(None)}}})
    assert "auth.passwordSecret.name = null: must be a string" in message


def test_no_child_is_registered_if_an_output_is_invalid(monkeypatch: pytest.MonkeyPatch) -> None:
    created: list[str] = []
    monkeypatch.setattr(
        "tests.unit.components.recording.Engine.new_resource", lambda _, args: (created.append(args.typ), {})
    )
    error_of(ValkeyFailover, lambda: {"monitoring": {"runbook_url": known("not a URL")}})
    assert [kind for kind in created if not kind.startswith(("valkey:index:", "pulumi:"))] == []


def test_known_values_are_validated_while_others_are_unknown() -> None:
    message = error_of(ValkeyReplica, lambda: {"restart": unknown(), "primary": known(7)}, preview=True)
    assert "primary = 7: no such member" in message


def test_rule_that_an_unknown_value_postpones_causes_no_traceback() -> None:
    args = {"config": {"maxmemory": "lots"}}
    program = replica(lambda: {**args, "version": unknown()}, preview=True)
    assert is_unknown(program["ConfigMap cache-config"].inputs["data"])
    assert "config.maxmemory" in error_of(ValkeyReplica, lambda: {**args, "version": known("9.1")})


@pytest.mark.parametrize("key", ["modules", "primary", "resources"])
def test_unrelated_unknown_value_does_not_hide_an_invalid_directive(key: str) -> None:
    message = error_of(ValkeyReplica, lambda: {"config": {"maxmemory": "lots"}, key: unknown()}, preview=True)
    assert "config.maxmemory" in message


def test_unknown_image_does_not_hide_a_bootstrap_without_storage() -> None:
    message = error_of(ValkeyCluster, lambda: {"bootstrap": {"backup": {}}, "image": unknown()}, preview=True)
    assert "requires s3, azure, gcs or pvc" in message


@pytest.mark.parametrize("error", [KeyError, ValueError])
def test_bug_in_a_manifest_is_not_taken_for_an_unknown_value(error: type[Exception]) -> None:
    with mock.patch("valkey_components.servers.settings_input", side_effect=error), pytest.raises(error):
        replica(lambda: {"restart": unknown()}, preview=True)


def test_error_does_not_show_a_secret() -> None:
    message = error_of(ValkeyReplica, lambda: {"persistence": {"size": pulumi.Output.secret("1234")}})
    assert "persistence.size: must not contain a secret" in message
    assert "1234" not in message


@pytest.mark.parametrize(
    ("component", "args", "key"),
    [
        (ValkeyCluster, lambda: ClusterArgs(persistence=False, shards=known(3)), "shards"),
        (ValkeyReplica, lambda: {"replicas": known(1)}, "replicas"),
        (ValkeyReplica, lambda: {"persistence": known({"size": "1Gi"})}, "persistence"),
        (ValkeyReplica, lambda: {"networking": known({})}, "networking"),
        (ValkeyReplica, lambda: {"auth": {"password_secret": known(None)}}, "auth.passwordSecret"),
        (ValkeyFailover, lambda: {"sentinel": {"replicas": known(3)}}, "sentinel.replicas"),
        (ValkeySentinel, lambda: {"monitoring": {"pod_monitor": known(1)}}, "monitoring.podMonitor"),
    ],
)
def test_output_that_decides_which_resources_exist_is_refused(component: Any, args: Any, key: str) -> None:
    assert f"\n  {key}: must not be an Output, because it decides which resources exist" in error_of(component, args)


def test_one_output_for_all_arguments_is_refused() -> None:
    assert "must not be one Output" in error_of(ValkeyCluster, lambda: known({}))
