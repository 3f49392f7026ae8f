"""Slots and versions that change together: members are upgraded first, so that every slot can still get anywhere."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.dataplane.cluster.test_properties import random_subset
from tests.unit.dataplane.cluster.views import change_all
from tests.unit.dataplane.cluster.world import PHASES
from tests.unit.operations.rollout_world import Scene, scene, spec_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Done, Steps
from valkeyctl.dataplane.slots import SlotSet, planned_layout
from valkeyctl.dataplane.steps import MigrateKeys, MigrateSlots
from valkeyctl.operations.rollout_plan import Finished, RolloutPod, migration_waits_for_rollout

OLD, NEW = "8.1.8", "9.1.2"


def older(shards: int, replicas: int = 1) -> Scene:
    """An instance of 8.1 at its goal."""
    return scene(spec_of(shards, replicas, accept_data_loss=replicas == 0), outdated=False, version=OLD)


def spec_from(made: Scene, shards: int) -> Spec:
    return replace(
        spec_of(shards, made.spec.replicas, accept_data_loss=made.spec.accept_data_loss),
        layout=planned_layout(shards, made.spec.layout),
    )


def moves(what: object) -> list[MigrateKeys | MigrateSlots]:
    actions = what.actions if isinstance(what, Steps) else ()
    return [step for step in actions if isinstance(step, MigrateKeys | MigrateSlots)]


def up(made: Scene) -> None:
    """The whole of it, as `Rollout` goes about it."""
    for _ in range(100):
        made.heal()
        step, what = made.next(), plan(made.world.spec, made.world.view())
        if isinstance(step, Finished) and what == Done():
            break
        made.take(step)
    assert what == Done()
    assert {made.world.at(member).version for member in made.spec.members} == {made.world.version}
    made.world.delete_leaving_pods()
    made.world.check()
    made.world.check_served()


def test_a_new_shard_takes_slots_when_all_are_upgraded() -> None:
    made = older(3)
    made.declare(spec_from(made, 4), NEW)
    while made.next() != Finished():
        made.heal()
        assert not made.world.at(Member(3, 0)).slots
        made.take(made.next())
    up(made)
    assert made.world.layout() == dict(enumerate(made.spec.layout))


def test_moves_come_first_where_no_version_changes() -> None:
    made = older(3)
    made.declare(spec_from(made, 4), OLD)
    made.pods = {m: replace(pod, outdated=m.shard < 3) for m, pod in made.pods.items()}
    view = made.world.view()
    assert defer_migration_until_upgraded(made.spec, view, outdated=True) == made.spec
    assert defer_migration_until_upgraded(made.spec, change_all(view, version="8.1.9"), outdated=True) == made.spec


def test_a_preview_knows_that_slots_come_last_before_the_new_shard_is_there() -> None:
    made = older(3)
    four, view = spec_from(made, 4), made.world.view()
    pods = {m: RolloutPod(m, exists=m.shard < 3, outdated=m.shard < 3) for m in four.members}
    assert migration_waits_for_rollout(four, view, pods, NEW)
    assert not migration_waits_for_rollout(four, view, pods, "8.1.9"), "no other line"
    assert not migration_waits_for_rollout(four, view, pods, ""), "an image that tells none"
    assert not migration_waits_for_rollout(spec_from(made, 2), view, made.pods, NEW), (
        "a shard that leaves is emptied first"
    )
    current = {m: replace(pod, outdated=False) for m, pod in pods.items()}
    assert not migration_waits_for_rollout(four, view, current, NEW), "nobody is replaced"
    # After an interruption the new shard runs already.
    made.declare(four, NEW)
    made.heal()
    assert migration_waits_for_rollout(made.spec, made.world.view(), made.pods, NEW)


def test_a_shard_that_leaves_is_emptied_before_anybody_is_upgraded() -> None:
    """It is of the older version, and so are those that it gives to: they can give all back."""
    made = older(4)
    made.declare(spec_from(made, 3), NEW)
    made.heal()
    assert not made.world.at(made.world.primary_of(0)).version.startswith("9")
    assert set(made.world.layout()) >= {3}
    assert not made.world.layout()[3]
    up(made)


def test_slots_that_stay_are_no_fault_and_those_without_an_owner_are_given_away() -> None:
    made = older(3)
    spec = replace(spec_from(made, 4), keep_slots=True)
    made.world.change_spec(spec)
    assert not moves(plan(made.world.spec, made.world.view()))
    made.world.at(Member(0, 0)).slots -= SlotSet.span(0, 9)
    up_to_done(made)
    assert made.world.layout() == {**dict(enumerate(made.spec.layout)), 3: SlotSet()}


def up_to_done(made: Scene) -> None:
    for _ in range(50):
        if not isinstance(what := plan(made.world.spec, made.world.view()), Steps):
            break
        for step in what.actions:
            made.world.apply(step)
        made.world.settle()
    assert what == Done()


@settings(max_examples=8)
@given(data=st.data(), before=st.integers(1, 3), replicas=st.integers(0, 1))
def test_whatever_is_declared_after_an_interruption_the_next_run_ends_it(
    data: st.DataObject, before: int, replicas: int
) -> None:
    """Also where a run of an earlier revision moved slots to newer servers first."""
    made = older(before, replicas)
    made.declare(spec_from(made, data.draw(st.integers(1, 4), "shards")), NEW)
    made.world.phases = lambda: data.draw(st.integers(0, PHASES))
    for _ in range(data.draw(st.integers(0, 12))):
        match data.draw(st.sampled_from(["plan", "moves first", "settle", "declare"])):
            case "plan":
                what = made.plan()
            case "moves first":
                what = plan(made.world.spec, made.world.view())
            case "settle":
                made.world.settle()
                continue
            case _:
                made.declare(spec_from(made, data.draw(st.integers(1, 4), "shards")), NEW)
                continue
        if isinstance(what, Steps):
            steps = random_subset(data, what).actions if len(what.actions) < 50 else what.actions
            for step in steps:
                made.world.apply(step)
                made.world.check()
        elif isinstance(what, Done) and not isinstance(step := made.next(), Finished):
            made.take(step)
    made.world.phases = lambda: PHASES
    made.world.new_run()
    made.world.settle()
    up(made)
