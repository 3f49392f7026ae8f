"""Members that don't answer: for whom the planner waits, for how long, and what a person has to mend."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S00, S01, S21, SPEC, absent, change_peers, formed
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.slots import SlotSet
from valkeyctl.dataplane.steps import AssignSlots, Forget
from valkeyctl.dataplane.view import UnreachableReason


@pytest.mark.parametrize("formed_before", [False, True])
def test_an_unheard_member_is_waited_for_before_slots_are_given_away(formed_before: bool) -> None:  # noqa: FBT001
    """It may own them: a while in a new instance, as long as it takes in one that was Ready."""
    spec = replace(SPEC, formed=formed_before)
    fresh = views.World(spec).view()
    consenting = replace(spec, accept_data_loss=True)
    at_first, later = absent(fresh, S21, for_s=1.0), absent(fresh, S21, for_s=60.0)
    assert "s2-1 responds: it may own slots 0-5460" in repr(plan(spec, at_first))
    assert not [step for step in views.actions(spec, at_first) if isinstance(step, AssignSlots)]
    assert (AssignSlots(S00, SPEC.layout[0]) in views.actions(spec, later)) is not formed_before
    assert AssignSlots(S00, SPEC.layout[0], lost=formed_before) in views.actions(consenting, later)
    assert ("set `allowDataLoss: true`" in repr(plan(spec, later))) is formed_before
    assert "allowDataLoss" not in repr(plan(spec, at_first))


def test_a_member_that_cant_have_anything_is_waited_for_a_while_only() -> None:
    """All Pods were replaced, there are no volumes, and one has no room."""
    spec = replace(SPEC, formed=True)
    fresh = views.World(spec).view()
    at_first, later = absent(fresh, S21, for_s=1.0), absent(fresh, S21, for_s=60.0)
    blank = frozenset({S21})
    assert not [
        step for step in views.actions(spec, replace(at_first, without_data=blank)) if isinstance(step, AssignSlots)
    ]
    assert AssignSlots(S00, SPEC.layout[0], lost=True) in views.actions(spec, replace(later, without_data=blank))


def test_nobody_is_attached_to_a_primary_before_it_owns_slots() -> None:
    """Until then a member that has the data may still turn up."""
    world = views.World(SPEC)
    for member in SPEC.members:
        world._meet(world.at(S00), world.at(member))
    world._gossip()
    world.remove(S21)
    view = world.view(for_s=1.0)
    view = change_peers(view, views.World(SPEC).at(S21).node_id, SPEC.members[:5], lambda _: None)
    assert views.actions(SPEC, view) == ()


def test_another_ordinal_is_primary_where_the_first_never_comes() -> None:
    steps = views.actions(SPEC, absent(views.World(SPEC).view(), S00, for_s=60.0))
    assert AssignSlots(S01, SPEC.layout[0]) in steps


@pytest.mark.parametrize(
    "why",
    [
        UnreachableReason.TIMEOUT,
        UnreachableReason.CONNECT_FAILED,
        UnreachableReason.LOADING,
        UnreachableReason.INVALID_REPLY,
        UnreachableReason.ERROR_REPLY,
    ],
)
def test_an_unreachable_member_is_waited_for_and_neither_forgotten_nor_replaced(why: UnreachableReason) -> None:
    for member in (S00, S01):
        told = views.waits(SPEC, views.unreachable(formed().view(), member, why))
        assert f"{member}: wait until it responds (t-{member}: {why.value})" in told


@pytest.mark.parametrize("why", [UnreachableReason.AUTH_FAILED, UnreachableReason.NO_PERMISSION])
def test_a_refused_login_or_right_needs_a_person(why: UnreachableReason) -> None:
    view = views.unreachable(formed().view(), S21, why)
    assert why.value in views.blocked(SPEC, view).reason
    assert views.blocked(SPEC, view).members == (S21,)


def test_a_loading_member_keeps_its_entry_and_a_former_one_of_its_place_goes() -> None:
    world = formed()
    now, former = world.at(S21).node_id, views.foreign_peer(7, host=world.endpoint(world.at(S21)).host, slots=SlotSet())
    view = views.add_peer(world.view(), former, [S00])
    view = views.unreachable(view, S21, UnreachableReason.LOADING, node_id=now)
    assert views.actions(SPEC, view) == (Forget(S00, former.node_id, "s2-1"),)


def test_a_cut_off_primary_that_the_others_reach_is_waited_for() -> None:
    told = views.waits(SPEC, views.unreachable(formed().view(), S00))
    assert "t-s0-0.headless.test.svc" in told
    assert "the other nodes can reach it" in told
