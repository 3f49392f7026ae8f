"""What `valkeyctl status` tells of a dataset: with a kubeconfig alone."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tests.integration.providers.replication_env import FIRST, PASSWORD, SECOND, SLICES, THIRD, GroupEnv, group_env
from tests.integration.providers.test_failover_sentinel import Sentinels, monitored_by_sentinels, sentinel
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, Object, waiting
from valkeyctl.cli.collect import Overview, find_instances, overview
from valkeyctl.cli.main import app
from valkeyctl.kube.client import connect


@pytest.fixture
def stage(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as made:
        yield made


@pytest.fixture
def sentinels(fake: FakeApi, stage: GroupEnv, tmp_path: Path) -> Iterator[Sentinels]:
    with monitored_by_sentinels(fake, stage, tmp_path) as made:
        yield made


def seen(stage: GroupEnv) -> Overview:
    api = connect(stage.fake.kubeconfig, None)
    (found,) = find_instances(api, "valkey", "sessions")
    return overview(api, found, "direct")


def shown(stage: GroupEnv, tmp_path: Path) -> str:
    file = tmp_path / "kubeconfig"
    file.write_text(stage.fake.kubeconfig)
    return (
        CliRunner().invoke(app, ["status", "-n", "valkey", "--kubeconfig", str(file), "--transport", "direct"]).output
    )


@pytest.mark.core
def test_a_dataset_is_asked_and_shown(stage: GroupEnv, tmp_path: Path) -> None:
    stage.create()
    told = seen(stage)
    assert (told.phase, told.architecture, told.problem, told.failure) == ("Ready", "replica", "", "")
    assert [(one.pod, one.role) for one in told.members] == [
        ("sessions-s0-0", "primary"),
        ("sessions-s0-1", "replica"),
        ("sessions-s0-2", "replica"),
    ]
    assert told.members[1].lag is not None
    assert told.sentinels == ()
    assert told.todo == ()
    printed = shown(stage, tmp_path)
    assert "valkey/sessions  Ready  replica" in printed
    assert "slots" not in printed
    assert PASSWORD not in printed


def test_what_is_wrong_is_told_with_what_to_do(stage: GroupEnv) -> None:
    stage.create()
    stage.dataset.ask(THIRD, "REPLICAOF", "NO", "ONE")
    stage.dataset.kill(SECOND)
    stage.fake.objects[f"{SLICES}/sessions-rw"]["endpoints"] = []
    told = seen(stage)
    assert told.phase == "Degraded"
    by_pod = {one.pod: one for one in told.members}
    assert "a second primary besides s0-0" in by_pod["sessions-s0-2"].problem
    assert by_pod["sessions-s0-1"].role == "unreachable"
    assert any("s0-2: demote extra primary" in line.text for line in told.todo)
    assert next(one.reason for one in told.conditions if one.type == "EndpointsSynced") == "EndpointsOutdated"


@pytest.mark.core
def test_sentinels_are_shown_with_whom_they_watch(stage: GroupEnv, sentinels: Sentinels, tmp_path: Path) -> None:
    stage.create()
    sentinels.servers[2].kill()
    told = seen(stage)
    assert told.architecture == "failover"
    assert told.phase == "Degraded"
    assert [(one.pod, one.watches) for one in told.sentinels] == [
        ("sessions-sentinel-0", str(FIRST)),
        ("sessions-sentinel-1", str(FIRST)),
        ("sessions-sentinel-2", ""),
    ]
    assert told.sentinels[2].problem
    printed = shown(stage, tmp_path)
    assert "sessions-sentinel-0" in printed
    assert "SentinelsPresent is False" in printed


def condition(told: Overview, kind: str) -> tuple[str, str]:
    """Its reason and its message."""
    return next((one.reason, one.message) for one in told.conditions if one.type == kind)


def break_pods(fake: FakeApi) -> None:
    """The node of the first Sentinel is lost, the second one's image doesn't exist, the third fits nowhere."""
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


def test_the_pods_of_sentinels_are_told_of_as_those_of_servers(
    stage: GroupEnv, sentinels: Sentinels, tmp_path: Path
) -> None:
    stage.create()
    break_pods(stage.fake)
    told = seen(stage)
    assert [(one.pod, one.node, one.zone, one.problem) for one in told.sentinels] == [
        ("sessions-sentinel-0", "node7", "north", "NodeNotReady"),
        ("sessions-sentinel-1", "node1", "", "ErrImagePull"),
        ("sessions-sentinel-2", "", "", "PodUnschedulable"),
    ]
    assert condition(told, "PodsScheduled") == (
        "PodUnschedulable",
        "sessions-sentinel-2: PodUnschedulable (Too many pods)",
    )
    assert "sessions-sentinel-0: NodeNotReady (node node7 is NotReady" in condition(told, "PodsStarted")[1]
    assert "sessions-sentinel-1: ErrImagePull (not found)" in condition(told, "PodsStarted")[1]
    assert [line.partition(" (")[0].partition(";")[0] for line in told.advice] == [
        "restore node node7",
        "check the Sentinels' `image`: valkey/valkey:9.9.9",
        "add node capacity, or lower `resources`",
    ]
    (line,) = (line for line in shown(stage, tmp_path).splitlines() if line.startswith("sessions-sentinel-0 "))
    assert line.split()[-4:] == ["node7", "north", told.sentinels[0].version, "NodeNotReady"]


def test_sentinels_of_a_former_template_are_told_where_this_instance_replaces_them(
    stage: GroupEnv, sentinels: Sentinels
) -> None:
    stage.create()
    stage.fake.objects[f"{SETS}/sessions-sentinel"]["status"]["updateRevision"] = "r2"
    told = seen(stage)
    names = ", ".join(f"sessions-sentinel-{ordinal}" for ordinal in range(3))
    assert condition(told, "PodsOutdated") == ("RevisionBehind", f"still on the previous template: {names}")
    assert {one.problem for one in told.sentinels} == {"old Pod template"}
    assert [line.text for line in told.todo] == [f"replace outdated Pods: {names}"]
    stage.update(sentinel={**sentinel(), "own": False})
    assert condition(seen(stage), "PodsOutdated") == ("AllCurrent", "")


def test_a_sentinel_that_has_no_pod_is_told_with_the_reason(stage: GroupEnv, sentinels: Sentinels) -> None:
    stage.create()
    sentinels.declare(2)
    told = seen(stage)
    why = "StatefulSet sessions-sentinel is scaled to 2 Pods instead of 3"
    assert condition(told, "PodsScheduled") == ("ScaledDown", f"sessions-sentinel-2: ScaledDown ({why})")
    assert told.sentinels[2].problem == "ScaledDown"
    stage.fake.remove(f"{SETS}/sessions-sentinel")
    told = seen(stage)
    assert {one.problem for one in told.sentinels} == {"NoStatefulSet"}
    assert told.advice == ("run `pulumi up --refresh` to restore the StatefulSet",)
