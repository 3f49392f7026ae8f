"""`valkeyctl status` for a replication group, given only a kubeconfig."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.integration.cli.overview import collect_overview
from tests.integration.providers.replication_env import FIRST, PASSWORD, SECOND, SLICES, THIRD, GroupEnv, group_env
from tests.integration.providers.sentinel_env import Sentinels, monitored_by_sentinels, sentinel
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, Object, waiting
from valkeyctl.cli.collect import Overview
from valkeyctl.cli.main import app


@pytest.fixture
def stage(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as created:
        yield created


@pytest.fixture
def sentinels(fake: FakeApi, stage: GroupEnv, tmp_path: Path) -> Iterator[Sentinels]:
    with monitored_by_sentinels(fake, stage, tmp_path) as created:
        yield created


def status_output(stage: GroupEnv, tmp_path: Path) -> str:
    file = tmp_path / "kubeconfig"
    file.write_text(stage.fake.kubeconfig)
    return (
        CliRunner().invoke(app, ["status", "-n", "valkey", "--kubeconfig", str(file), "--transport", "direct"]).output
    )


@pytest.mark.core
def test_status_shows_healthy_replication_group(stage: GroupEnv, tmp_path: Path) -> None:
    stage.create()
    result = collect_overview(stage)
    assert (result.phase, result.architecture, result.problem, result.failure) == ("Ready", "replica", "", "")
    assert [(item.pod, item.role) for item in result.members] == [
        ("sessions-s0-0", "primary"),
        ("sessions-s0-1", "replica"),
        ("sessions-s0-2", "replica"),
    ]
    assert result.members[1].lag is not None
    assert result.sentinels == ()
    assert result.todo == ()
    printed = status_output(stage, tmp_path)
    assert "valkey/sessions  Ready  replica" in printed
    assert "slots" not in printed
    assert PASSWORD not in printed


def test_status_shows_problems_and_planned_steps(stage: GroupEnv) -> None:
    stage.create()
    stage.group.execute(THIRD, "REPLICAOF", "NO", "ONE")
    stage.group.kill(SECOND)
    stage.fake.objects[f"{SLICES}/sessions-rw"]["endpoints"] = []
    result = collect_overview(stage)
    assert result.phase == "Degraded"
    by_pod = {item.pod: item for item in result.members}
    assert "a second primary besides s0-0" in by_pod["sessions-s0-2"].problem
    assert by_pod["sessions-s0-1"].role == "unreachable"
    assert any("s0-2: demote extra primary" in line.text for line in result.todo)
    assert next(item.reason for item in result.conditions if item.type == "EndpointsSynced") == "EndpointsOutdated"


@pytest.mark.core
def test_status_shows_primary_that_each_sentinel_monitors(
    stage: GroupEnv, sentinels: Sentinels, tmp_path: Path
) -> None:
    stage.create()
    sentinels.servers[2].kill()
    result = collect_overview(stage)
    assert result.architecture == "failover"
    assert result.phase == "Degraded"
    assert [(item.pod, item.watches) for item in result.sentinels] == [
        ("sessions-sentinel-0", str(FIRST)),
        ("sessions-sentinel-1", str(FIRST)),
        ("sessions-sentinel-2", ""),
    ]
    assert result.sentinels[2].problem
    printed = status_output(stage, tmp_path)
    assert "sessions-sentinel-0" in printed
    assert "SentinelsPresent is False" in printed


def condition(result: Overview, kind: str) -> tuple[str, str]:
    """Return the reason and message of the condition of this type."""
    return next((item.reason, item.message) for item in result.conditions if item.type == kind)


def break_pods(fake: FakeApi) -> None:
    """Break the three Sentinel Pods: a NotReady node, a missing image, and an unschedulable Pod."""
    pods: list[Object] = [fake.objects[f"{PODS}/sessions-sentinel-{ordinal}"] for ordinal in range(3)]
    pods[0]["spec"]["nodeName"] = "node7"
    lost = {"type": "Ready", "status": "Unknown", "message": "Kubelet stopped posting node status."}
    labels = {"topology.kubernetes.io/zone": "north"}
    fake.put("/api/v1/nodes/node7", {"metadata": {"labels": labels}, "status": {"conditions": [lost]}})
    pods[1]["spec"]["containers"] = [{"name": "sentinel", "image": "valkey/valkey:9.9.9"}]
    pods[1]["status"] = {"phase": "Pending", "containerStatuses": waiting("ErrImagePull", "not found", name="sentinel")}
    del pods[2]["spec"]["nodeName"]
    unschedulable = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "Too many pods"}
    pods[2]["status"] = {"phase": "Pending", "conditions": [unschedulable]}


def test_status_diagnoses_sentinel_pods_like_server_pods(stage: GroupEnv, sentinels: Sentinels, tmp_path: Path) -> None:
    stage.create()
    break_pods(stage.fake)
    result = collect_overview(stage)
    assert [(item.pod, item.node, item.zone, item.problem) for item in result.sentinels] == [
        ("sessions-sentinel-0", "node7", "north", "NodeNotReady"),
        ("sessions-sentinel-1", "node1", "", "ErrImagePull"),
        ("sessions-sentinel-2", "", "", "PodUnschedulable"),
    ]
    assert condition(result, "PodsScheduled") == (
        "PodUnschedulable",
        "sessions-sentinel-2: PodUnschedulable (Too many pods)",
    )
    assert "sessions-sentinel-0: NodeNotReady (node node7 is NotReady" in condition(result, "PodsStarted")[1]
    assert "sessions-sentinel-1: ErrImagePull (not found)" in condition(result, "PodsStarted")[1]
    assert [line.partition(" (")[0].partition(";")[0] for line in result.advice] == [
        "restore node node7",
        "`pulumi up` replaces a Pod without a volume once another member has taken over",
        "check the Sentinels' `image`: valkey/valkey:9.9.9",
        "add node capacity, or lower the Sentinels' `resources`",
    ]
    (line,) = (line for line in status_output(stage, tmp_path).splitlines() if line.startswith("sessions-sentinel-0 "))
    assert line.split()[-4:] == ["node7", "north", result.sentinels[0].version, "NodeNotReady"]


def test_outdated_sentinel_pods_are_reported_only_for_own_sentinels(stage: GroupEnv, sentinels: Sentinels) -> None:
    stage.create()
    stage.fake.objects[f"{SETS}/sessions-sentinel"]["status"]["updateRevision"] = "r2"
    result = collect_overview(stage)
    names = ", ".join(f"sessions-sentinel-{ordinal}" for ordinal in range(3))
    assert condition(result, "PodsOutdated") == ("RevisionBehind", f"still on the previous template: {names}")
    assert {item.problem for item in result.sentinels} == {"old Pod template"}
    assert [line.text for line in result.todo] == [f"replace outdated Pods: {names}"]
    stage.update(sentinel={**sentinel(), "own": False})
    assert condition(collect_overview(stage), "PodsOutdated") == ("AllCurrent", "")


def test_missing_sentinel_pod_is_reported_with_reason(stage: GroupEnv, sentinels: Sentinels) -> None:
    stage.create()
    sentinels.declare(2)
    result = collect_overview(stage)
    cause = "StatefulSet sessions-sentinel is scaled to 2 Pods instead of 3"
    assert condition(result, "PodsScheduled") == ("ScaledDown", f"sessions-sentinel-2: ScaledDown ({cause})")
    assert result.sentinels[2].problem == "ScaledDown"
    stage.fake.remove(f"{SETS}/sessions-sentinel")
    result = collect_overview(stage)
    assert {item.problem for item in result.sentinels} == {"NoStatefulSet"}
    assert result.advice == ("run `pulumi up --refresh` to restore the StatefulSet",)
