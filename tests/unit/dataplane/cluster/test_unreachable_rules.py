"""Tests for unreachable members: which are awaited, for how long, and which block the plan."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import (
    S00,
    S01,
    S21,
    SPEC,
    absent,
    actions_of,
    change_peers,
    formed,
)
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.cluster.steps import AssignSlots, Forget
from valkeyctl.dataplane.view import ACCESS_DENIED, UnreachableReason


@pytest.mark.parametrize("formed_before", [False, True])
def test_absent_member_is_awaited_before_slots_are_assigned(formed_before: bool) -> None:  # noqa: FBT001
    """It may own the slots. A new instance waits until a timeout; one that was Ready waits indefinitely."""
    spec = replace(SPEC, formed=formed_before)
    fresh = views.World(spec).view()
    consenting = replace(spec, accept_data_loss=True)
    at_first, later = absent(fresh, S21, for_s=1.0), absent(fresh, S21, for_s=60.0)
    assert "s2-1 responds: it may own slots 0-5460" in repr(plan(spec, at_first))
    assert not actions_of(AssignSlots, spec, at_first)
    assert (AssignSlots(S00, SPEC.layout[0]) in views.actions(spec, later)) is not formed_before
    assert AssignSlots(S00, SPEC.layout[0], lost=formed_before) in views.actions(consenting, later)
    assert ("allowDataLoss" in repr(plan(spec, later))) is formed_before
    assert "allowDataLoss" not in repr(plan(spec, at_first))


def test_member_without_data_is_awaited_only_until_timeout() -> None:
    """All Pods of an instance without volumes were replaced, and one cannot be scheduled."""
    spec = replace(SPEC, formed=True)
    fresh = views.World(spec).view()
    at_first, later = absent(fresh, S21, for_s=1.0), absent(fresh, S21, for_s=60.0)
    without_data = frozenset({S21})
    assert not actions_of(AssignSlots, spec, replace(at_first, without_data=without_data))
    assert AssignSlots(S00, SPEC.layout[0], lost=True) in views.actions(spec, replace(later, without_data=without_data))


def test_replicas_are_not_attached_before_primary_owns_slots() -> None:
    """Until then, a member that has the data may still appear."""
    world = views.World(SPEC)
    for member in SPEC.members:
        world._meet(world.at(S00), world.at(member))
    world._gossip()
    world.remove(S21)
    view = world.view(for_s=1.0)
    view = change_peers(view, views.World(SPEC).at(S21).node_id, SPEC.members[:5], lambda _: None)
    assert views.actions(SPEC, view) == ()


def test_next_ordinal_becomes_primary_when_first_stays_absent() -> None:
    steps = views.actions(SPEC, absent(views.World(SPEC).view(), S00, for_s=60.0))
    assert AssignSlots(S01, SPEC.layout[0]) in steps


@pytest.mark.parametrize("reason", sorted(set(UnreachableReason) - ACCESS_DENIED))
def test_unreachable_member_is_awaited_not_replaced(reason: UnreachableReason) -> None:
    for member in (S00, S01):
        reasons = views.waits(SPEC, views.unreachable(formed().view(), member, reason))
        assert f"{member}: wait until it responds (t-{member}: {reason.value})" in reasons


@pytest.mark.parametrize("reason", [UnreachableReason.AUTH_FAILED, UnreachableReason.NO_PERMISSION])
def test_auth_or_acl_failure_blocks(reason: UnreachableReason) -> None:
    view = views.unreachable(formed().view(), S21, reason)
    assert reason.value in views.blocked(SPEC, view).reason


def test_loading_member_is_kept_and_its_old_id_is_forgotten() -> None:
    world = formed()
    current_id = world.at(S21).node_id
    former = views.foreign_peer(7, host=world.endpoint(world.at(S21)).host, slots=SlotSet())
    view = views.add_peer(world.view(), former, [S00])
    view = views.unreachable(view, S21, UnreachableReason.LOADING, node_id=current_id)
    assert views.actions(SPEC, view) == (Forget(S00, former.node_id, "s2-1"),)


def test_primary_reachable_only_by_peers_is_awaited() -> None:
    reasons = views.waits(SPEC, views.unreachable(formed().view(), S00))
    assert "t-s0-0.headless.test.svc" in reasons
    assert "the other nodes can reach it" in reasons
