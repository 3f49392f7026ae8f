"""How members become a cluster: epochs, slots, then introductions, again for who has a new address."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S00, S10, S20, S21, SPEC, change_peers, formed
from valkeyctl.dataplane.model import Spec
from valkeyctl.dataplane.slots import SlotSet, planned_layout
from valkeyctl.dataplane.steps import Announce, AssignSlots, Meet, SetEpoch


def test_epochs_and_slots_come_before_anybody_is_introduced() -> None:
    steps = views.actions(SPEC, views.World(SPEC).view())
    assert steps == (
        SetEpoch(S00, 1),
        AssignSlots(S00, SPEC.layout[0]),
        SetEpoch(S10, 2),
        AssignSlots(S10, SPEC.layout[1]),
        SetEpoch(S20, 3),
        AssignSlots(S20, SPEC.layout[2]),
    )


def test_members_without_slots_call_on_primaries_and_each_pair_meets_once() -> None:
    world = views.World(SPEC)
    for step in views.actions(SPEC, world.view()):
        world.apply(step)
    steps = [step for step in views.actions(SPEC, world.view()) if isinstance(step, Meet)]
    assert len({frozenset((step.member, step.to)) for step in steps}) == len(steps) == 15
    mixed = [step for step in steps if step.member.ordinal != step.to.ordinal]
    assert all(step.to.ordinal == 0 for step in mixed)


def test_a_primary_tells_its_slots_to_who_knows_it_without_them() -> None:
    world = formed()
    owner = world.at(S10)
    view = change_peers(world.view(), owner.node_id, [S21], lambda p: replace(p, slots=SlotSet(), config_epoch=0))
    assert views.actions(SPEC, view) == (Announce(S10, S21),)


def test_a_member_with_a_new_address_is_introduced_again_at_that_address() -> None:
    world = formed()
    world.at(S10).address = "10.0.7.7"
    steps = views.actions(SPEC, world.view())
    assert {frozenset((step.member, step.to)) for step in steps} == {
        frozenset((S10, member)) for member in SPEC.members if member != S10
    }
    assert all(isinstance(step, Meet) for step in steps)


def test_many_members_are_all_introduced_again_when_each_has_a_new_address() -> None:
    """Of strangers gossip tells soon; a new address of somebody known isn't believed before the node timeout."""
    spec = Spec("t", 17, 1, planned_layout(17))
    world = formed(spec, keys=False)
    for member in spec.members:
        world.at(member).address = f"10.9.0.{spec.members.index(member)}"
    steps = views.actions(spec, world.view())
    assert len({frozenset((step.member, step.to)) for step in steps if isinstance(step, Meet)}) == 34 * 33 // 2


def test_a_broken_link_to_the_right_address_is_left_to_the_server() -> None:
    world = formed()
    view = change_peers(world.view(), world.at(S10).node_id, [S21], lambda p: replace(p, linked=False))
    assert "s2-1: wait until it is connected to s1-0" in views.waits(SPEC, view)


def test_an_introduction_under_way_is_not_begun_again() -> None:
    world = formed()
    world.at(S10).address = "10.0.7.7"
    temporary = views.foreign_peer(3, handshake=True, host="", slots=SlotSet())
    under_way = replace(temporary, address="10.0.7.7", port=6379)
    view = views.add_peer(world.view(), under_way, [m for m in SPEC.members if m != S10])
    assert "it is connected to" in views.waits(SPEC, view)
