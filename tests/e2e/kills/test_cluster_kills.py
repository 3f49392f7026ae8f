"""SIGKILL at the steps that `test_killed` omits and during scaling and rollouts, plus two racing updates."""

import re

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small, tiny
from tests.e2e.kills.test_killed import IN_TOPOLOGY, kill_in_the_topology, kill_on_the_way, killed
from tests.e2e.rollouts.test_roll import MORE_MEMORY

MOST_KILLS = 12
# The marks that precede the SlotAssignment update when a shard is added.
BEFORE = (r"end update Preflight", r"start create StatefulSet", r"end create ShardGuard")
VICTIMS = pytest.mark.parametrize("victim", ["provider", "pulumi"])


def killed_word_by_word(stack: Stack, victim: str) -> int:
    """Run `pulumi up` repeatedly, killing each run one SlotAssignment message later. Return the number of kills."""
    kills = 0
    while kills < MOST_KILLS and killed(stack, victim, "say SlotAssignment", kills + 1):
        kills += 1
    return kills


@pytest.mark.timeout(900)
def test_the_provider_is_killed_again_and_again_on_the_way(sandbox: Sandbox, kube: Kube) -> None:
    kill_on_the_way(sandbox, kube, "provider")


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("victim", "row"),
    [("provider", IN_TOPOLOGY[1::2]), ("pulumi", IN_TOPOLOGY[::2])],
    ids=["provider at the 2nd, 4th", "pulumi at the 1st, 3rd, 5th"],
)
def test_killed_in_the_other_steps_of_the_topology(sandbox: Sandbox, kube: Kube, victim: str, row: list[str]) -> None:
    kill_in_the_topology(sandbox, kube, victim, row)


@pytest.mark.timeout(1200)
@VICTIMS
def test_killed_again_and_again_while_it_scales_and_rolls(sandbox: Sandbox, kube: Kube, victim: str) -> None:
    stack = sandbox.stack(config=small())
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 1500)
    stack.configure({INSTANCE: small(shards=4, resources=MORE_MEMORY)})
    with client.writing(INSTANCE) as record:
        assert [mark for mark in BEFORE if not killed(stack, victim, mark, 1)] == []
        assert killed_word_by_word(stack, victim) > 3
        stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=4)
    assert probe.spread(nodes) == [4096] * 4
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")


@pytest.mark.timeout(900)
@VICTIMS
def test_killed_again_and_again_while_it_scales_in(sandbox: Sandbox, kube: Kube, victim: str) -> None:
    stack = sandbox.stack(config=small(shards=4))
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 1500)
    stack.configure({INSTANCE: small()})
    with client.writing(INSTANCE) as record:
        assert killed_word_by_word(stack, victim) > 0
        stack.up()
    assert probe.spread(probe.assert_ready(kube, sandbox.namespace, INSTANCE)) == [5461, 5461, 5462]
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")


def test_a_race_from_nothing_ends_well(sandbox: Sandbox, kube: Kube) -> None:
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
