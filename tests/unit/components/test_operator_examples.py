"""Tests that every example of valkey-operator's reference works unchanged in an instance, and has the same effect.

Two differences are intended: Pods are spread by default, and the default termination grace period is longer.
"""

import json
import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

import jsonschema
import pulumi
import pytest
import yaml

from settings import parse
from tests.unit.components.recording import Program, record
from valkey_components import create_instance
from valkey_components.args.defaults import INSTANCE_MODELS, merge_defaults

Object = dict[str, Any]

_TEXT = Path(__file__).with_name("operator_examples.yaml").read_text()
EXAMPLES: Mapping[str, Object] = dict(
    zip(re.findall(r"^--- # (.+)$", _TEXT, re.MULTILINE), yaml.safe_load_all(_TEXT), strict=True)
)
SCHEMA = Path(__file__).parents[3] / "docs" / "reference" / "stack-config.schema.json"

NAME = "my-cluster"
PODS = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": NAME}
HOST, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"

#: A `replica` instance shares the code of these keys with `failover`, so it is tested only with all examples together.
both_topologies = pytest.mark.parametrize("architecture", ["cluster", "failover"])


def render_spec(architecture: str, spec: Object) -> Program:
    """Return the resources of an instance, from a stack config as the Pulumi program reads it."""
    problems, settings = parse({"valkey:instances": json.dumps({NAME: {"architecture": architecture, **spec}})})
    assert settings is not None, problems
    args = settings.instances[NAME]
    return record(lambda: dict(create_instance(NAME, args).summary))


@cache
def render(architecture: str, example: str | None = None) -> Program:
    return render_spec(architecture, EXAMPLES[example] if example else {})


def pod_specs(result: Program, *, sentinels: bool = False) -> list[Object]:
    """Return the Pod spec of each shard, followed by that of the Sentinels if `sentinels` is set."""
    workloads = sorted(result.of("StatefulSet"), key=lambda one: one.name)
    assert workloads
    return [one.inputs["spec"]["template"]["spec"] for one in workloads if sentinels or "sentinel" not in one.name]


def containers(spec: Object) -> dict[str, Object]:
    return {container["name"]: container for container in spec["containers"]}


def config_file(result: Program, name: str) -> str:
    return result[f"ConfigMap {NAME}-config"].inputs["data"][name]


def directives(result: Program, name: str) -> dict[str, str]:
    lines = (line.partition(" ") for line in config_file(result, name).splitlines() if not line.startswith("#"))
    return {directive: value.strip('"') for directive, _, value in lines}


def of_shard(shard: int, topology_key: str) -> Object:
    return {"topologyKey": topology_key, "labelSelector": {"matchLabels": {**PODS, "valkeyctl/shard": str(shard)}}}


def test_every_example_has_a_test_and_passes_the_schema() -> None:
    validator = jsonschema.Draft202012Validator(json.loads(SCHEMA.read_text()))
    for name, example in EXAMPLES.items():
        assert f"test_{name.replace('-', '_')}" in globals()
        validator.validate({"config": {"valkey:instances": {NAME: example}}})


@pytest.mark.parametrize("architecture", INSTANCE_MODELS)
def test_examples_work_together(architecture: str) -> None:
    spec: Object = {}
    for name, example in EXAMPLES.items():
        spec = merge_defaults(spec, example) if name != "exporter-disabled" else spec
    for pod in pod_specs(render_spec(architecture, spec)):
        assert containers(pod).keys() == {"server", "metrics-exporter", "my-sidecar"}
        assert [one["topologyKey"] for one in pod["topologySpreadConstraints"]] == ["topology.example.com/rack", ZONE]
        assert len(pod["affinity"]["podAntiAffinity"]) == 2


@both_topologies
def test_config(architecture: str) -> None:
    result = render(architecture, "config")
    assert directives(result, "live.conf")["maxmemory-policy"] == "noeviction"
    assert (directives(result, "valkey.conf") | directives(result, "live.conf"))["io-threads"] == "4"
    live = {"maxclients": 100, "maxmemory": "64mb", "maxmemory-policy": "allkeys-lru"}
    changed = render_spec(architecture, {"config": EXAMPLES["config"]["config"] | live})
    workload = f"StatefulSet {NAME}-s0"
    assert changed[workload].inputs == result[workload].inputs, "these settings must not replace Pods"


@both_topologies
def test_containers(architecture: str) -> None:
    _, sidecar = EXAMPLES["containers"]["containers"]
    default = containers(pod_specs(render(architecture))[0])["server"]
    for pod in pod_specs(render(architecture, "containers")):
        server, added = containers(pod)["server"], pod["containers"][-1]
        assert {"name": "MY_VAR", "value": "example"} in server["env"]
        assert {**server, "env": [one for one in server["env"] if one["name"] != "MY_VAR"]} == default
        assert {key: added[key] for key in sidecar} == sidecar


@both_topologies
def test_exporter(architecture: str) -> None:
    for pod in pod_specs(render(architecture, "exporter"), sentinels=True):
        exporter = containers(pod)["metrics-exporter"]
        assert exporter["image"] == "oliver006/redis_exporter:v1.80.0"
        assert exporter["args"] == ["-ping-on-connect"]
        assert exporter["resources"]["requests"] == {"memory": "64Mi", "cpu": "50m"}
    for pod in pod_specs(render(architecture), sentinels=True):
        assert [port["containerPort"] for port in containers(pod)["metrics-exporter"]["ports"]] == [9121]


@both_topologies
def test_exporter_disabled(architecture: str) -> None:
    for pod in pod_specs(render(architecture, "exporter-disabled"), sentinels=True):
        assert "metrics-exporter" not in containers(pod)


@both_topologies
def test_persistence(architecture: str) -> None:
    result = render(architecture, "persistence")
    shards = [one for one in result.of("StatefulSet") if "sentinel" not in one.name]
    for pod in (f"{one.name}-{ordinal}" for one in shards for ordinal in range(one.inputs["spec"]["replicas"])):
        claim = result[f"PersistentVolumeClaim data-{pod}"]
        assert claim.inputs["spec"]["resources"]["requests"] == {"storage": "10Gi"}
        assert claim.inputs["spec"]["storageClassName"] == "gp3"
        assert claim.retain_on_delete


@both_topologies
def test_pod_disruption_budget(architecture: str) -> None:
    result = render(architecture, "pod-disruption-budget")
    budget = result[f"PodDisruptionBudget {NAME}"].inputs["spec"]
    assert (budget["maxUnavailable"], budget["selector"]) == (1, {"matchLabels": PODS})
    assert result.of("PodDisruptionBudget") == render(architecture).of("PodDisruptionBudget"), "it is the default"
    assert render_spec(architecture, {"podDisruptionBudget": {"mode": "Disabled"}}).of("PodDisruptionBudget") == []


@both_topologies
def test_grace_period(architecture: str) -> None:
    # With persistence, the default differs from the example's value.
    for spec in (EXAMPLES["grace-period"], EXAMPLES["grace-period"] | EXAMPLES["persistence"]):
        assert {pod["terminationGracePeriodSeconds"] for pod in pod_specs(render_spec(architecture, spec))} == {60}


@both_topologies
def test_private_registry(architecture: str) -> None:
    result = render(architecture, "private-registry")
    for pod in pod_specs(result, sentinels=True):
        assert pod["imagePullSecrets"] == [{"name": "registrycredential"}]
    for pod in pod_specs(result):
        assert containers(pod)["server"]["image"] == "registry.example.com/valkey/valkey:9.0.0"


@both_topologies
def test_scheduling(architecture: str) -> None:
    scheduling = EXAMPLES["scheduling"]["scheduling"]
    for pod in pod_specs(render(architecture, "scheduling")):
        assert {key: pod[key] for key in scheduling} == scheduling
        assert "topologySpreadConstraints" not in pod


@both_topologies
def test_topology_spread_constraints(architecture: str, monkeypatch: pytest.MonkeyPatch) -> None:
    warnings: list[str] = []
    monkeypatch.setattr(pulumi.log, "warn", lambda message, *_: warnings.append(message))
    example = EXAMPLES["topology-spread-constraints"]
    for pod in pod_specs(render_spec(architecture, example)):
        assert pod["topologySpreadConstraints"] == example["scheduling"]["topologySpreadConstraints"]
        assert "affinity" not in pod
    (warning,) = warnings
    assert f"app.kubernetes.io/instance: {NAME}" in warning, "the example selects a label that only the operator sets"


@both_topologies
def test_node_spread(architecture: str) -> None:
    for shard, pod in enumerate(pod_specs(render(architecture, "node-spread"))):
        ((strength, terms),) = pod["affinity"]["podAntiAffinity"].items()
        assert strength == "preferredDuringSchedulingIgnoredDuringExecution"
        assert [term["podAffinityTerm"] for term in terms] == [of_shard(shard, HOST)]
        assert "topologySpreadConstraints" not in pod


@both_topologies
def test_zone_spread(architecture: str) -> None:
    for shard, pod in enumerate(pod_specs(render(architecture, "zone-spread"))):
        expected = {"maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", **of_shard(shard, ZONE)}
        assert pod["topologySpreadConstraints"] == [expected]
        assert "affinity" not in pod


@both_topologies
def test_tls(architecture: str) -> None:
    result = render(architecture, "tls")
    settings = directives(result, "valkey.conf") | directives(result, "live.conf")
    assert (settings["port"], settings["tls-port"], settings["tls-replication"]) == ("0", "6379", "yes")
    assert architecture != "cluster" or settings["tls-cluster"] == "yes"
    files = [Path(settings[f"tls-{name}-file"]).name for name in ("ca-cert", "cert", "key")]
    assert files == ["ca.crt", "tls.crt", "tls.key"]
    for pod in pod_specs(result, sentinels=True):
        assert "valkey-tls" in [volume.get("secret", {}).get("secretName") for volume in pod["volumes"]]


@both_topologies
def test_users(architecture: str) -> None:
    result = render(architecture, "users")
    users = {user["name"]: user for user in json.loads(config_file(result, "users.json"))}
    alice, bob = users["alice"], users["bob"]
    assert (alice["enabled"], alice["secret"], alice["keys"]) == (True, "my-users-secret", ["alicepw"])
    assert alice["rules"] == "~app:* %R~shared:* &notifications:* +@read +@write +@connection -@admin -@dangerous"
    assert (bob["enabled"], bob["nopass"], bob["rules"]) == (True, True, "+@all ~* &*")
    readable = [name for rule in result[f"Role {NAME}-agent"].inputs["rules"] for name in rule.get("resourceNames", ())]
    assert "my-users-secret" in readable


@both_topologies
def test_workload_type(architecture: str) -> None:
    assert render(architecture, "workload-type").of("StatefulSet") == render(architecture).of("StatefulSet")
