"""An upgrade from Valkey 8.1 to 9.1 under a writer, with `pulumi up` killed after each step."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import pytest

from tests.dataplane import cluster_helpers
from tests.dataplane.killing import Killer
from tests.dataplane.test_scale import fill
from tests.dataplane.writer import Writer
from tests.integration.operations.test_rollout import RolloutEnv, preflight_inputs, rollout_envs
from tests.integration.operations.test_upgrade_and_scale import NEW, declare_newer, lines
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.operations.progress import ProgressReporter
from valkeyctl.providers.preflight import PreflightProvider

SHARDS, MOST_KILLS = 3, 100


def may_be_taken_back(stage: RolloutEnv, *, volumes: bool) -> bool:
    """Return whether the preflight check allows a downgrade to 8.1."""
    olds, news = (preflight_inputs(stage, version=version, persistent=volumes) for version in ("9.1.2", "8.1.8"))
    return PreflightProvider().check(olds, news).failures == []


@pytest.mark.parametrize("volumes", [False, True], ids=["in memory", "on volumes"])
def test_an_upgrade_that_is_killed_after_each_step_is_finished_and_loses_nothing(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, *, volumes: bool
) -> None:
    killer, keep, taken = Killer(), ProgressReporter.record_steps, list[str]()

    def keep_as_a_step(account: ProgressReporter, steps: Sequence[CompletedStep]) -> None:
        keep(account, steps)
        taken.extend(step.message for step in steps)
        if steps:
            killer.step(steps[0].message)

    for stage in rollout_envs(fake, SHARDS, 1, "8.1", volumes=volumes):
        keys, layout = fill(stage.fleet), stage.outs["layout"]
        monkeypatch.setattr(ProgressReporter, "record_steps", keep_as_a_step)
        declare_newer(stage, SHARDS)
        up = partial(stage.update, workload_revision=NEW, version="9.1.2", persistent=volumes)
        with Writer(stage.fleet) as writer:
            kills = 0
            while killer.kills(up, after=1):
                kills += 1
                assert kills < MOST_KILLS, taken
                writer.await_a_write()
                if any("switch over" in step for step in taken):
                    assert not may_be_taken_back(stage, volumes=volumes), "a newer server has taken writes"
        assert kills >= 3 * SHARDS, "in each shard the replica, the role, and the former primary"
        assert sum("replaced Pod" in step for step in taken) == 2 * SHARDS, "no Pod twice"
        assert (stage.outs["phase"], stage.outs["layout"]) == ("Ready", layout)
        assert lines(stage) == {"9.1."}
        assert writer.lost() == []
        assert cluster_helpers.read(stage.fleet, list(keys)) == keys
