"""SIGKILL at the steps that `test_first_up` omits and during scaling and rollouts, plus two racing updates."""

import re

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.events import WORK_MESSAGE
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small, tiny
from tests.e2e.kills.test_first_up import kill_before_formation, kill_update
from tests.e2e.rollouts.steps import MORE_MEMORY

MAX_KILLS = 12
# The marks that precede the SlotAssignment update when a shard is added.
EARLY_MARKS = (r"end update Preflight", r"start create StatefulSet", r"end create ShardGuard")
VICTIMS = pytest.mark.parametrize("victim", ["provider", "pulumi"])


def kill_at_each_message(stack: Stack, victim: str) -> int:
    """Run `pulumi up` repeatedly, killing each run one SlotAssignment message later. Return the number of kills."""
    kills = 0
    while kills < MAX_KILLS and kill_update(stack, victim, WORK_MESSAGE, kills + 1):
        kills += 1
    return kills


@pytest.mark.timeout(900)
def test_up_resumes_after_provider_kills_before_formation(sandbox: Sandbox, kube: Kube) -> None:
    kill_before_formation(sandbox, kube, "provider")


@pytest.mark.timeout(1200)
@VICTIMS
def test_scale_out_with_rollout_survives_repeated_kills(sandbox: Sandbox, kube: Kube, victim: str) -> None:
    stack = sandbox.stack(config=small())
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 1500)
    stack.configure({INSTANCE: small(shards=4, resources=MORE_MEMORY)})
    with client.writing(INSTANCE) as record:
        assert [mark for mark in EARLY_MARKS if not kill_update(stack, victim, mark, 1)] == []
        assert kill_at_each_message(stack, victim) > 3
        stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=4)
    assert probe.spread(nodes) == [4096] * 4
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")


@pytest.mark.timeout(900)
@VICTIMS
def test_scale_in_survives_repeated_kills(sandbox: Sandbox, kube: Kube, victim: str) -> None:
    stack = sandbox.stack(config=small(shards=4))
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 1500)
    stack.configure({INSTANCE: small()})
    with client.writing(INSTANCE) as record:
        assert kill_at_each_message(stack, victim) > 0
        stack.up()
    assert probe.spread(probe.assert_ready(kube, sandbox.namespace, INSTANCE)) == [5461, 5461, 5462]
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")


def test_racing_first_ups_form_one_cluster(sandbox: Sandbox, kube: Kube) -> None:
    stacks = [sandbox.stack("same", config=tiny(shards=2)) for _ in range(2)]
    ended = [
        stack.finish(run, expect=None) for stack, run in [(s, s.start("up", "--yes", "--skip-preview")) for s in stacks]
    ]
    assert 0 in [result.code for result in ended], ended[0].output + ended[1].output
    for result in ended:
        assert "Traceback" not in result.output
        assert result.code == 0 or re.search(
            r"is locked by|held|holds|conflict|already exists|changed", result.output
        ), result.output
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)
    assert probe.spread(nodes) == [8192, 8192]
    for stack in stacks:
        stack.up()
    assert probe.layout(probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)) == probe.layout(nodes)
