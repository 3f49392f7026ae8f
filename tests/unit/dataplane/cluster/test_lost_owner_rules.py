"""A lost owner of slots is forgotten and replaced only when no replica can take over from it."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import DOWN, S00, S01, S10, S11, S20, S21, SPEC, absent, change, formed
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.steps import AssignSlots, ClusterReplicate, ForceFailover, Forget


def test_nobody_is_forgotten_while_a_replica_may_take_over() -> None:
    world = formed()
    gone = world.at(S00).node_id
    world.recreate(S00)
    world._notice_the_dead()
    view = world.view()
    assert not [step for step in views.actions(SPEC, view) if isinstance(step, Forget | AssignSlots)]
    what = plan(SPEC, view)
    assert isinstance(what, Steps)
    assert any("s0-1 takes over from t-s0-0" in line for line in what.describe())
    world.settle()
    forgets = [step for step in views.actions(SPEC, world.view()) if isinstance(step, Forget)]
    assert {step.member for step in forgets} == {S01, S10, S11, S20, S21}
    assert {step.node_id for step in forgets} == {gone}


def test_a_lost_owner_is_kept_while_an_absent_replica_may_have_its_data() -> None:
    world = formed()
    world.recreate(S00)
    world._notice_the_dead()
    view = absent(world.view(), S01)
    assert not [step for step in views.actions(SPEC, view) if isinstance(step, Forget | AssignSlots)]
    what = plan(SPEC, view)
    assert isinstance(what, Steps)
    assert any("may have the only copy of the data of t-s0-0" in line for line in what.describe())


def test_a_replica_of_another_shards_lost_owner_is_not_taken_from_it() -> None:
    """By hand s1-1 copies shard 0; then shard 0's members are lost: s1-1 has the only copy."""
    world = formed()
    owner = world.at(S00).node_id
    world.at(S11).primary_id = owner
    world.settle()
    world.recreate(S00)
    world.recreate(S01)
    world._notice_the_dead()
    steps = views.actions(SPEC, world.view())
    assert not [step for step in steps if isinstance(step, ClusterReplicate | AssignSlots)]
    assert not [step for step in steps if isinstance(step, Forget) and step.node_id == owner]


def test_a_lost_owner_that_others_still_reach_is_not_replaced() -> None:
    world = formed(keys=False)
    world.at(S01).linked = False
    world.recreate(S00)
    view = change(world.view(), S01, link=replace(DOWN, was_up=False))
    assert not [step for step in views.actions(SPEC, view) if isinstance(step, AssignSlots | Forget)]


def test_asks_for_the_election_that_a_restarted_replica_does_not_ask_for() -> None:
    world = formed()
    world.recreate(S00)
    world._notice_the_dead()
    for step in views.actions(SPEC, world.view()):
        world.apply(step)
    restarted = change(world.view(), S01, link=replace(DOWN, was_up=False))
    assert ForceFailover(S01) in views.actions(SPEC, restarted)
    linked_before = change(world.view(), S01, link=DOWN)
    assert ForceFailover(S01) not in views.actions(SPEC, linked_before), "the server does it by itself"
    long_ago = change(world.view(), S01, link=replace(DOWN, down_s=300))
    assert ForceFailover(S01) in views.actions(SPEC, long_ago), "its data is too old to the server"
    assert ForceFailover(S01) not in views.actions(SPEC, absent(restarted, S00)), "a better copy may be away"


def test_nobody_is_forgotten_while_an_election_is_due_in_another_shard() -> None:
    world = formed()
    world.recreate(S21)
    world.recreate(S00)
    world._notice_the_dead()
    for step in views.actions(SPEC, world.view()):
        world.apply(step)
    what = plan(SPEC, world.view())
    assert isinstance(what, Steps)
    assert any("s0-1 takes over from t-s0-0" in line for line in what.describe())
    assert not [step for step in what.actions if isinstance(step, Forget)]
    world.settle()
    assert [step for step in views.actions(SPEC, world.view()) if isinstance(step, Forget)]
