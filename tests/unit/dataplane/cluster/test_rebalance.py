"""Slots move between living shards: the fewest, by steps each of which is safe, whatever interrupts them.

The model raises for every unsafe step: a key that nobody serves, an open slot closed over keys, a node forgotten or
reset that still has something, two owners of a slot.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.dataplane.cluster.test_properties import advance, finish, layouts, random_subset
from tests.unit.dataplane.cluster.views import actions, change
from tests.unit.dataplane.cluster.world import PHASES, World
from valkeyctl.dataplane.cluster import rebalance
from valkeyctl.dataplane.cluster.conditions import report
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.model import Member, Migration, Spec
from valkeyctl.dataplane.plan import Done, Steps
from valkeyctl.dataplane.slots import Layout, describe_layout, planned_layout, slots_moved, union
from valkeyctl.dataplane.steps import Action, MigrateKeys, MigrateSlots
from valkeyctl.dataplane.view import Job, JobState, Phase, Role, View


@pytest.fixture(scope="module", autouse=True)
def few_pieces() -> Iterator[None]:
    """The model's clusters have few keys: pieces by keys are small here, those by slots large."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rebalance, "MAX_OPEN_SLOTS", 1000)
        patch.setattr(rebalance, "MAX_KEYS_PER_JOB", 3)
        yield


OFTEN = settings(max_examples=15)


def part_of(data: st.DataObject, what: Steps[Action]) -> Steps[Action]:
    """As `random_subset`; of very many steps the first ones."""
    if len(what.actions) < 50:
        return random_subset(data, what)
    return Steps(what.actions[: data.draw(st.integers(0, len(what.actions)))])


def formed(spec: Spec, *, writes: int = 2, since_9: bool = True) -> World:
    """A world at its goal, with some keys in every shard."""
    world = World(spec, "9.1.2" if since_9 else "8.1.8")
    assert finish(world) == Done()
    for member in spec.members * writes:
        world.write(member)
    world.settle()
    return world


def target(shards: int, replicas: int, before: Layout, **more: object) -> Spec:
    """What `up` declares: the layout planned from the one before."""
    return Spec("t", shards, replicas, planned_layout(shards, before), formed=True, **more)  # type: ignore[arg-type]


def assert_there(world: World) -> None:
    """All is as declared, every key where its slot is, and who leaves is gone."""
    spec, view = world.spec, world.view()
    assert plan(spec, view) == Done()
    assert report(spec, view).phase is Phase.READY
    layout = world.layout()
    assert [layout[shard] for shard in range(spec.shards)] == list(spec.layout)
    for member in spec.members:
        node = world.at(member)
        if node.role is Role.REPLICA:
            assert world.nodes[node.primary_id].member.shard == member.shard
        assert len(node.known) == len(spec.members) - 1
    for member in spec.leaving:
        node = world.at(member)
        assert not node.slots
        assert not node.known
        assert not node.data
    world.check()
    world.check_served()


@st.composite
def scalings(draw: st.DrawFn) -> tuple[World, Spec]:
    """A cluster, and another number of shards or layout for it."""
    shards, replicas = draw(st.integers(1, 5)), draw(st.integers(0, 1))
    before = draw(layouts(shards))
    explicit = draw(st.booleans())
    since_9 = draw(st.booleans())
    world = formed(Spec("t", shards, replicas, before, explicit=True, formed=True), since_9=since_9)
    method = draw(st.sampled_from(["auto", "keys"]))
    migration = Migration(max_parallel=draw(st.integers(1, 4)), method=method)  # type: ignore[arg-type]
    others = draw(st.integers(1, 5))
    if explicit:
        layout = draw(layouts(others))
        return world, Spec("t", others, replicas, layout, explicit=True, formed=True, migration=migration)
    return world, target(others, replicas, before, migration=migration)


@OFTEN
@given(scaling=scalings())
def test_moves_the_fewest_slots_and_each_once(scaling: tuple[World, Spec]) -> None:
    world, spec = scaling
    before = tuple(world.layout().values())
    world.change_spec(spec)
    assert finish(world) == Done()
    assert_there(world)
    assert world.moved == slots_moved(before, spec.layout)
    world.delete_leaving_pods()
    world.settle()
    assert finish(world) == Done()


@OFTEN
@given(data=st.data(), scaling=scalings())
def test_ends_where_it_should_however_it_was_interrupted(data: st.DataObject, scaling: tuple[World, Spec]) -> None:
    """Parts of plans, sending that broke off in the middle, moves that failed; writes beside it, empty members that
    somebody has forgotten, and now and then another run, or another declaration: the former, or one more.
    """
    world, spec = scaling
    former = world.spec
    world.phases = lambda: data.draw(st.integers(0, PHASES))
    world.fails = lambda: data.draw(st.booleans())
    world.change_spec(spec)
    for _ in range(data.draw(st.integers(0, 14))):
        match data.draw(st.sampled_from(["plan", "plan", "settle", "write", "revert", "another run", "ban"])):
            case "plan":
                what = plan(world.spec, world.view())
                if isinstance(what, Steps):
                    advance(world, part_of(data, what))
            case "another run":
                world.new_run()
            case "ban":
                # Between two runs: one that has seen a member come takes nobody to have forgotten it since.
                world.ban_an_empty_one()
                world.new_run()
            case "settle":
                world.settle()
            case "write":
                world.write(data.draw(st.sampled_from(world.spec.all_members)))
            case "revert":
                other = former if world.spec.layout == spec.layout else spec
                world.change_spec(replace(other, migration=spec.migration))
        world.check()
    world.phases = lambda: PHASES
    world.fails = lambda: False
    assert finish(world) == Done()
    assert_there(world)


@OFTEN
@given(data=st.data(), scaling=scalings())
def test_an_agent_ends_what_was_begun_and_begins_nothing(data: st.DataObject, scaling: tuple[World, Spec]) -> None:
    """Without leave to move: every open slot is closed or finished, and no other changes its owner."""
    world, spec = scaling
    world.phases = lambda: data.draw(st.integers(0, PHASES))
    world.change_spec(spec)
    for _ in range(data.draw(st.integers(0, 6))):
        what = plan(world.spec, world.view())
        if isinstance(what, Steps):
            advance(world, part_of(data, what))
        if data.draw(st.booleans()):
            world.settle()
    world.settle()
    world.phases = lambda: PHASES
    opened = {slot for node in world._alive() for slot in (*node.migrating, *node.importing)}
    before = world.layout()
    declared, world.spec = world.spec, replace(world.spec, allow_migration=False)
    finish(world)
    after = world.layout()
    changed = {slot for shard, slots in before.items() for slot in slots - after[shard]}
    assert changed <= opened
    assert not [node for node in world._alive() if node.migrating or node.importing]
    world.check()
    world.check_served()
    world.change_spec(declared)
    assert finish(world) == Done()
    assert_there(world)


def test_a_scale_out_that_was_stopped_and_reverted_goes_back_to_where_it_was() -> None:
    before = planned_layout(3)
    world = formed(target(3, 1, before))
    world.change_spec(target(4, 1, before))
    while not world.moved:
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        advance(world, Steps(what.actions[:1]))
        world.settle()
    half = world.moved
    world.change_spec(target(3, 1, before))
    assert finish(world) == Done()
    assert_there(world)
    assert describe_layout(tuple(world.layout().values())[:3]) == describe_layout(before)
    assert world.moved == 2 * half


def test_slots_that_are_still_on_their_way_to_a_lost_server_are_not_begun_again() -> None:
    """Their giver would refuse it until it gives that move up."""
    before = planned_layout(3)
    world = formed(target(3, 0, before))
    world.change_spec(target(4, 0, before))
    while not (moves := begun(world.spec, world.view())):
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        advance(world, what)
        world.settle()
    giver, slots = moves[0].member, moves[0].slots
    for lost in (slots.lowest(9), slots):
        job = Job("1", is_source=True, other_id="lost", slots=lost, state=JobState.RUNNING)
        seen = begun(world.spec, change(world.view(), giver, jobs=(job,)))
        assert union(step.slots for step in seen if step.member == giver) == slots - lost


def begun(spec: Spec, view: View) -> list[MigrateSlots]:
    """The moves that servers are to begin now."""
    return [step for step in actions(spec, view) if isinstance(step, MigrateSlots)]


@pytest.mark.parametrize("lost", [False, True], ids=["alive", "lost"])
def test_agents_leave_slots_open_whose_keys_are_at_a_shard_that_isnt_declared_any_more(*, lost: bool) -> None:
    """They can't see it, and `up`, which took the scale-out back, was stopped."""
    before = planned_layout(3)
    world = formed(target(3, 0, before), since_9=False)
    world.change_spec(target(4, 0, before))
    world.phases = lambda: 4  # all but that the slot changes hands
    while not world.at(Member(3, 0)).importing:
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        advance(world, what)
        world.settle()
    world.spec = replace(target(3, 0, before), allow_migration=False)
    if lost:
        world.remove(Member(3, 0))
        world.settle()
    what = plan(world.spec, world.view())
    assert isinstance(what, Steps)
    assert not what.actions
    assert "t-s3-0" in what.describe()[0]


@pytest.mark.parametrize("since_9", [True, False], ids=["atomic", "by keys"])
def test_shards_that_swap_their_slots_never_hold_what_two_have(*, since_9: bool) -> None:
    """One would run out of memory."""
    before = planned_layout(3)
    world = formed(Spec("t", 3, 0, before, explicit=True, formed=True), since_9=since_9)
    world.change_spec(Spec("t", 3, 0, (before[1], before[0], before[2]), explicit=True, formed=True))
    most = 0
    while isinstance(what := plan(world.spec, world.view()), Steps):
        advance(world, what)
        world.settle()
        most = max(most, *map(len, world.layout().values()))
    assert_there(world)
    assert most <= len(before[0]) * 1.2


@pytest.mark.parametrize("since_9", [True, False], ids=["atomic", "by keys"])
def test_no_more_shards_give_at_a_time_than_declared(*, since_9: bool) -> None:
    before = planned_layout(3)
    world = formed(target(3, 0, before), since_9=since_9)
    world.change_spec(target(4, 0, before, migration=Migration(max_parallel=1)))
    sources: list[set[Member]] = []
    while isinstance(what := plan(world.spec, world.view()), Steps):
        sources.append({step.member for step in what.actions if isinstance(step, MigrateKeys | MigrateSlots)})
        advance(world, what)
        world.settle()
    assert_there(world)
    assert max(map(len, sources)) == 1
    assert len(set[Member]().union(*sources)) == 3, "each in its turn"


def test_a_large_cluster_grows_by_the_fewest_moves() -> None:
    """To more members than one introduces at a time. The most there may be would take this model ten seconds."""
    before = planned_layout(16)
    world = formed(target(16, 0, before), writes=0)
    world.change_spec(target(64, 0, before))
    assert finish(world) == Done()
    assert_there(world)
    assert world.moved == slots_moved(before, world.spec.layout) == 16384 * 3 // 4


def test_a_shard_that_owns_nothing_gets_the_keys_of_one_slot_first() -> None:
    """A loss of its primary before it owns any concerns only these."""
    before = planned_layout(3)
    world = formed(target(3, 1, before), since_9=False)
    world.change_spec(target(4, 1, before))
    sent: list[int] = []
    while isinstance(what := plan(world.spec, world.view()), Steps):
        sent += [len(step.slots) for step in what.actions if isinstance(step, MigrateKeys)]
        advance(world, what)
        world.settle()
    assert sent[:3] == [1, 1, 1], "of each that gives"
    assert max(sent) > 1


@pytest.mark.parametrize("taken_back", [False, True], ids=["scale-out", "taken back"])
def test_a_primary_that_is_lost_with_the_keys_of_its_first_slot_is_succeeded(*, taken_back: bool) -> None:
    """Its shard owns nothing yet, and its replica alone has them."""
    before, new = planned_layout(3), Member(3, 0)
    world = formed(target(3, 1, before), since_9=False)
    world.change_spec(target(4, 1, before))
    world.phases = lambda: 4  # all but that the slot changes hands
    for _ in range(20):
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        moves = [step for step in what.actions if isinstance(step, MigrateKeys)]
        for move in moves:
            key = (min(move.slots), "of its first slot")
            world.at(move.member).data |= {key}
            world.data.add(key)
        advance(world, what)
        world.settle()
        if moves:
            break
    assert world.at(new).data
    assert not world.at(new).slots
    world.phases = lambda: PHASES
    if taken_back:
        world.change_spec(target(3, 1, before))
    world.recreate(new)
    what = plan(world.spec, world.view())
    assert isinstance(what, Steps)
    assert any("s3-1 takes over from" in line for line in what.describe())
    advance(world, what)
    assert finish(world) == Done()
    assert_there(world)
