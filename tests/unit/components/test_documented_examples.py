"""The examples in the README and the recommended specs deploy what their text says."""

import re
import runpy
import subprocess
import sys
from pathlib import Path
from typing import Any

import pulumi
import pytest
import yaml

from tests.golden.render import record_config
from tests.unit.components.recording import record

CHECKOUT = Path(__file__).parents[3]


def code_block(page: str, heading: str, language: str) -> str:
    """Return the first code block in `language` after `heading`."""
    section = (CHECKOUT / page).read_text().partition(f"# {heading}\n")[2]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)[0]


def test_readme_program_deploys_a_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    main = tmp_path / "__main__.py"
    main.write_text(code_block("README.md", "Use it from Python", "python"))
    exports: dict[str, Any] = {}
    monkeypatch.setattr(pulumi, "export", exports.__setitem__)

    def run() -> dict[str, Any]:
        runpy.run_path(str(main))
        return exports

    program = record(run)
    shards = [shard.inputs for shard in program.of("StatefulSet")]
    assert [shard["spec"]["replicas"] for shard in shards] == [2, 2, 2]
    assert {shard["metadata"]["namespace"] for shard in shards} == {"shop"}
    assert program.outputs == {"secret": "sessions-connection"}
    assert program.warnings == []


def test_unit_test_of_the_guide_passes(tmp_path: Path) -> None:
    """It gets a process of its own, because it sets the mocks on import."""
    source = code_block("docs/how-to/use-components.md", "Test your program", "python")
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
    program = record_config({"valkey:instances": {"sessions": spec}})
    assert len(program.of("Provider")) == len(program.of("Namespace")) == 1
    return len(program.resources) - 2


def test_readme_counts_the_resources_of_an_instance() -> None:
    cluster = resources_of(architecture="cluster")
    failover = resources_of(architecture="failover")
    replica = resources_of(architecture="replica")
    per_shard = resources_of(architecture="cluster", shards=4) - cluster
    per_pod = (resources_of(architecture="cluster", persistence={"size": "1Gi"}) - cluster) / 9
    readme = " ".join((CHECKOUT / "README.md").read_text().split())
    assert f"{cluster} Pulumi resources as a `cluster`, {failover} as `failover` and {replica} as `replica`" in readme
    assert f"Each further shard adds {per_shard}, and `persistence` adds {per_pod:g} per Pod" in readme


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
