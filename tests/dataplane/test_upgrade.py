"""An upgrade from Valkey 8.1 to 9.1 under a writer, with `pulumi up` killed after each step."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import pytest

from tests.dataplane import cluster_helpers
from tests.dataplane.killer import Killer
from tests.dataplane.test_scale import fill
from tests.dataplane.writer import Writer
from tests.integration.operations.test_rollout import RolloutEnv, preflight_inputs, rollout_envs
from tests.integration.operations.test_upgrade_and_scale import NEW, declare_newer, lines
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.operations.output.progress import ProgressReporter
from valkeyctl.providers.preflight import PreflightProvider

SHARDS, MAX_KILLS = 3, 100


def downgrade_is_allowed(env: RolloutEnv, *, volumes: bool) -> bool:
    """Return whether the preflight check allows a downgrade to 8.1."""
    olds, news = (preflight_inputs(env, version=version, persistent=volumes) for version in ("9.1.2", "8.1.8"))
    return PreflightProvider().check(olds, news).failures == []


@pytest.mark.parametrize("volumes", [False, True], ids=["in memory", "on volumes"])
def test_upgrade_survives_kill_after_each_step(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, *, volumes: bool
) -> None:
    killer, record_steps, taken = Killer(), ProgressReporter.record_steps, list[str]()

    def record_and_count(reporter: ProgressReporter, steps: Sequence[CompletedStep]) -> None:
        record_steps(reporter, steps)
        taken.extend(step.message for step in steps)
        if steps:
            killer.step(steps[0].message)

    for env in rollout_envs(fake, SHARDS, 1, "8.1", volumes=volumes):
        keys, layout = fill(env.fleet), env.outs["layout"]
        monkeypatch.setattr(ProgressReporter, "record_steps", record_and_count)
        declare_newer(env, SHARDS)
        up = partial(env.update, workload_revision=NEW, version="9.1.2", persistent=volumes)
        with Writer(env.fleet) as writer:
            kills = 0
            while killer.kills(up, after=1):
                kills += 1
                assert kills < MAX_KILLS, taken
                writer.await_write()
                if any("switch over" in step for step in taken):
                    assert not downgrade_is_allowed(env, volumes=volumes), "a 9.1 server has accepted writes"
        assert kills >= 3 * SHARDS, "expected two Pod replacements and a switchover per shard"
        assert sum("replaced Pod" in step for step in taken) == 2 * SHARDS, "each Pod is replaced once"
        assert (env.outs["phase"], env.outs["layout"]) == ("Ready", layout)
        assert lines(env) == {"9.1."}
        assert writer.lost() == []
        assert cluster_helpers.read(env.fleet, list(keys)) == keys
