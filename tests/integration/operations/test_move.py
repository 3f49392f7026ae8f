"""An update moves a replica to an empty node, and tries that once. The servers are real, and the API server is fake."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.integration.operations.elastic_sets import ElasticSets, elastic_env
from tests.integration.operations.rollout_env import GOOD
from tests.integration.providers.replication_env import SECOND, THIRD, AssignmentEnv
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, labels, pod, unschedulable
from tests.unit.operations.fake_dry_run_node import DryRunNode
from tests.unit.operations.node_pool import SPREAD, put_node
from valkeyctl.operations.move import execute
from valkeyctl.operations.output.progress import UpdateFailedError
from valkeyctl.operations.rollout import evict, extra_copy

SPEC = {"extra_copy": "Preferred", "automatic_switchover": True}
Output = pytest.CaptureFixture[str]


@dataclass
class Drained:
    """An instance whose fault tolerance needs s0-1 on the empty node c."""

    env: AssignmentEnv
    sets: ElasticSets
    trials: DryRunNode

    def update(self) -> None:
        """Run the update that a preview calls for. No further one may be needed."""
        assert self.env.changes(**SPEC) is True
        assert self.env.update(**SPEC)["phase"] == "Ready"
        self.sets.stop_deleted()
        assert self.env.changes(**SPEC) is False


@pytest.fixture
def architecture() -> str:
    return "replica"


@pytest.fixture
def drained(fake: FakeApi, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, architecture: str) -> Iterator[Drained]:
    monkeypatch.setattr(extra_copy, "NO_ROOM_TIMEOUT_S", 0.5)
    monkeypatch.setattr(execute, "TRIAL_TIMEOUT_S", 0.5)
    with elastic_env(fake, monkeypatch, tmp_path, architecture, 1) as (env, sets):
        template = fake.objects[f"{SETS}/sessions-s0"]["spec"]["template"]
        template["metadata"]["labels"] = labels(0)
        template["spec"] = {"containers": [{"name": "server"}]}
        sets.pod_spec = SPREAD
        for member, node in zip(sets.fleet.spec.members, "ababba" if architecture == "cluster" else "aa", strict=True):
            sets.nodes[str(member)] = node
            sets.publish(member, GOOD)
            put_node(fake, node)
        env.update(**SPEC)
        assert env.changes(**SPEC) is False
        put_node(fake, "c")
        yield Drained(env, sets, DryRunNode(fake, lambda _spec: pod(0)["status"]))


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_replica_moves_after_the_extra_copies_have_started(drained: Drained, capsys: Output) -> None:
    sets = drained.sets
    assert "move replica s0-1 to node c" in drained.env.preview(capsys, **SPEC)[-1]
    sets.nodes["s0-1"] = "c"
    drained.update()
    assert [member.ordinal for member in sets.made] == [2] * len(sets.shards) + [1]
    assert "not fault tolerant" not in capsys.readouterr().err

    sets.fake.objects[f"{PODS}/sessions-{SECOND}"]["spec"]["nodeName"] = "a"
    for endpoint in sets.fake.endpoints("sessions-ro"):
        endpoint["nodeName"] = "a"
    assert "move replica" in drained.env.preview(capsys, **SPEC)[-1], "a later drain is repaired too"


def test_replica_that_the_scheduler_puts_back_stays(drained: Drained) -> None:
    drained.update()
    drained.env.update(**SPEC)
    assert drained.sets.made == [THIRD, SECOND]


def test_full_node_costs_no_pod(drained: Drained, capsys: Output) -> None:
    drained.trials.status = lambda _spec: unschedulable(0, 1, "Insufficient memory")["status"]
    drained.update()
    assert "Insufficient memory" in capsys.readouterr().err
    assert not drained.sets.made


def test_replica_does_not_move_without_its_extra_copy(drained: Drained, capsys: Output) -> None:
    drained.sets.room = 2
    drained.update()
    assert "gave up moving" in capsys.readouterr().err
    assert not drained.sets.made


def test_refused_eviction_fails_only_one_update(
    drained: Drained, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(evict, "EVICTION_TIMEOUT_S", 0.5)
    fake.budget = lambda _path: "The disruption budget frozen needs 2 healthy pods"
    with pytest.raises(UpdateFailedError, match="frozen"):
        drained.update()
    drained.update()
    assert drained.sets.made == [THIRD]
