"""The examples in the README and the guides, and the recommended specs, deploy what their text says."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pulumi
import pulumi_kubernetes as kubernetes
import pytest
import yaml

from tests.golden.render import record_config
from tests.support.markdown import code_block, code_blocks
from tests.support.specs import IN_MEMORY
from tests.unit.components.recording import Program, record
from valkey_components import Namespace, ValkeyReplica
from valkey_components.config.acl_rules import parse_selectors

CHECKOUT = Path(__file__).parents[3]
GUIDE = "docs/how-to/use-components.md"


def run_example(source: str, given: Callable[[], dict[str, Any]] = dict) -> Program:
    """Run a program to its end. `given` creates its initial global variables, and its exports become the outputs."""
    exports: dict[str, Any] = {}

    def run() -> dict[str, Any]:
        exec(source, given())  # noqa: S102 - the examples of this repository
        return exports

    with mock.patch.object(pulumi, "export", exports.__setitem__):
        return record(run)


def names_in_the_prose() -> dict[str, Any]:
    """Return what the guide's fragments leave to the reader: the imports, and the resources that its text names."""
    return {
        "pulumi": pulumi,
        "Namespace": Namespace,
        "ValkeyReplica": ValkeyReplica,
        "cluster": kubernetes.Provider("given"),
        "data": Namespace("given"),
        "mirror": SimpleNamespace(url=pulumi.Output.from_input("mirror.example")),
        "secret": kubernetes.core.v1.Secret("given", metadata={"name": "password"}),
        "storage_class": kubernetes.storage.v1.StorageClass("given", metadata={"name": "fast"}, provisioner="disk"),
    }


#: The unit test in the guide sets its own mocks, and has a test of its own below.
PYTHON_EXAMPLES = [
    pytest.param(source, id=f"{page}-{number}")
    for page in ("README.md", GUIDE)
    for number, source in enumerate(code_blocks(page, "python"))
    if "unittest" not in source
]


@pytest.mark.parametrize("source", PYTHON_EXAMPLES)
def test_python_example_runs_to_its_end(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PULUMI_CONFIG", json.dumps({"valkey:workerPassword": "a password"}))
    is_whole_program = source.startswith("import pulumi")
    # Mocks generate no names.
    named = source.replace('"passwords",\n    metadata={', '"passwords",\n    metadata={"name": "passwords", ')
    program = run_example(named, dict if is_whole_program else names_in_the_prose)
    assert [one for one in program if one.name != "given"]
    if "valkey_components import Namespace\n" not in source:  # That fragment leaves out the instance.
        assert program.warnings == []
    unlisted = [one for one in program.of("Namespace") if "dynamic" in one.type and "instances" not in one.inputs]
    assert {one.name for one in unlisted} <= {"given"}, "the preview would not report a removed instance"
    deleting = [one for one in program if one.type == "kubernetes:core/v1:Namespace" and not one.retain_on_delete]
    assert deleting == [], "a destroy would delete the retained PVCs"


def test_readme_program_deploys_a_cluster() -> None:
    program = run_example(code_block("README.md", "Use it from Python", "python"))
    shards = [shard.inputs for shard in program.of("StatefulSet")]
    assert [shard["spec"]["replicas"] for shard in shards] == [2, 2, 2]
    assert {shard["metadata"]["namespace"] for shard in shards} == {"shop"}
    assert [claim.retain_on_delete for claim in program.of("PersistentVolumeClaim")] == [True] * 6
    assert "Namespace shop" in program.below("StatefulSet sessions-s0")
    assert program.outputs == {"secret": "sessions-connection"}


def test_unit_test_of_the_guide_passes(tmp_path: Path) -> None:
    """It gets a process of its own, because it sets the mocks on import."""
    source = code_block(GUIDE, "Test your program", "python")
    (tmp_path / "test_cache.py").write_text(source)
    result = subprocess.run(
        [sys.executable, "-m", "unittest"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    assert "Ran 1 test" in result.stderr


def test_readme_config_deploys_every_topology() -> None:
    stack = yaml.safe_load(code_block("README.md", "Valkey on Kubernetes with Pulumi", "yaml"))
    program = record_config(stack["config"])
    assert [one.name for one in program.of("SlotAssignment")] == ["sessions"]
    assert [one.name for one in program.of("PrimaryAssignment")] == ["cache", "orders"]
    assert len(program.of("SentinelMonitor")) == 1


def resources_of(**spec: Any) -> int:
    """Return the number of Pulumi resources of an instance, without those that it shares with its stack."""
    program = record_config({"valkey:instances": {"sessions": IN_MEMORY | spec}})
    assert len(program.of("Provider")) == len(program.of("Namespace")) == 1
    return len(program.resources) - 2


def test_comparison_counts_the_resources_of_an_instance() -> None:
    cluster = resources_of(architecture="cluster")
    failover = resources_of(architecture="failover")
    replica = resources_of(architecture="replica")
    per_shard = resources_of(architecture="cluster", shards=4) - cluster
    per_pod = (resources_of(architecture="cluster", persistence={"size": "1Gi"}) - cluster) / 9
    page = " ".join((CHECKOUT / "docs/comparison.md").read_text().split())
    assert f"{cluster} Pulumi resources as a `cluster`, {failover} as `failover` and {replica} as `replica`" in page
    assert f"Each further shard adds {per_shard}, and `persistence` adds {per_pod:g} per Pod" in page


def test_spec_for_a_redis_failover_is_valid_with_a_source_without_password() -> None:
    page = "docs/how-to/move-from-an-operator.md"
    spec = yaml.safe_load(code_block(page, "Keep the defaults of a RedisFailover", "yaml"))
    spec["bootstrap"] = {"source": {"host": "rfrm-shop.shop.svc", "follow": True}}
    program = record_config({"valkey:instances": {"sessions": spec}})
    users = {
        one.inputs["spec"]["template"]["spec"]["securityContext"]["runAsUser"] for one in program.of("StatefulSet")
    }
    assert users == {1000}


@pytest.mark.parametrize(
    ("use", "volumes", "has_backup"), [("cache", 0, False), ("queue", 3, False), ("store", 3, True)]
)
def test_recommended_spec_deploys_without_warnings(use: str, volumes: int, *, has_backup: bool) -> None:
    spec = yaml.safe_load(code_block("docs/how-to/choose-a-topology.md", f"For a {use}", "yaml"))
    program = record_config({"valkey:instances": {use: spec}})
    assert len(program.of("PersistentVolumeClaim")) == volumes
    assert bool(program.of("CronJob")) == has_backup
    assert program.warnings == []


@pytest.mark.parametrize(("use", "may_flush"), [("cache", True), ("queue", False), ("store", False)])
def test_only_a_cache_can_be_flushed_by_applications(use: str, *, may_flush: bool) -> None:
    spec = yaml.safe_load(code_block("docs/how-to/choose-a-topology.md", f"For a {use}", "yaml"))
    (assignment,) = record_config({"valkey:instances": {use: spec}}).of("PrimaryAssignment")
    (default,) = assignment.inputs["users"]
    selectors = parse_selectors(default["rules"])
    for command, allowed in (("flushall", may_flush), ("flushdb", may_flush), ("set", True)):
        assert any(selector.allows((command, "@all")) for selector in selectors) == allowed, command


def test_recipe_gives_every_exporter_both_probes() -> None:
    recipe = yaml.safe_load(code_block("docs/how-to/customize-pods.md", "Add probes to the exporter", "yaml"))
    spec = IN_MEMORY | recipe | {"architecture": "failover", "sentinel": recipe}
    workloads = record_config({"valkey:instances": {"a": spec}}).of("StatefulSet")
    containers = [one for workload in workloads for one in workload.inputs["spec"]["template"]["spec"]["containers"]]
    assert [one["name"] for one in containers].count("metrics-exporter") == 2
    assert all({"readinessProbe", "livenessProbe"} <= one.keys() for one in containers)
