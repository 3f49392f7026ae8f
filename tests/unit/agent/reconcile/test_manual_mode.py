"""What agents leave to `up` where nobody could stop a primary that can't be reached."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.replication.test_plan_rules import DOWN, SPEC, A, B, C, change, formed, gone, unreachable
from valkeyctl.agent.reconcile.replication import block_unfenced_promotion
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked, Done, Steps
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.replication.plan import Promote, plan


def unreached(view: ReplicationView, member: Member) -> ReplicationView:
    """The same view with a member that nobody reaches, as behind a cut network."""
    for other in view.nodes:
        if other != member:
            view = change(view, other, link=DOWN, cut_off_s=60)
    return unreachable(view, member)


@pytest.mark.parametrize("recorded", [None, 0])
def test_nobody_is_promoted_beside_a_primary_that_nobody_reaches(recorded: int | None) -> None:
    spec, view = replace(SPEC, last_primary=recorded), unreached(formed().view(), A)
    planned = plan(spec, view)
    assert isinstance(planned, Steps)
    assert planned.actions == (Promote(B),), "as `up` does it"
    left = block_unfenced_promotion(planned, spec, view)
    assert isinstance(left, Steps)
    assert left.actions == ()
    assert left.blocked is not None
    assert "cannot promote s0-1: unreachable s0-0 may still accept writes" in left.blocked.reason
    assert "`pulumi up`" in left.blocked.remedy


def test_a_pod_that_is_gone_takes_no_writes() -> None:
    view = gone(formed().view(), A)
    planned = plan(SPEC, view)
    assert block_unfenced_promotion(planned, SPEC, view) == planned
    assert isinstance(planned, Steps)
    assert planned.actions == (Promote(B),)


def test_a_pod_that_is_only_about_to_go_may_take_writes_on_its_lost_node() -> None:
    view = gone(formed().view(), A)
    left = block_unfenced_promotion(plan(SPEC, view), SPEC, view, {A})
    assert isinstance(left, Steps)
    assert left.actions == ()
    assert left.blocked is not None
    assert "s0-0 may still accept writes" in left.blocked.reason


def test_a_replica_that_is_away_keeps_nobody_waiting() -> None:
    world, spec = formed(), replace(SPEC, last_primary=0)
    world.restart(A)
    view = unreached(world.view(), C)
    planned = plan(spec, view)
    assert isinstance(planned, Steps)
    assert any(isinstance(step, Promote) for step in planned.actions)
    assert block_unfenced_promotion(planned, spec, view) == planned


def test_where_nobody_knows_who_was_the_primary_all_have_to_answer() -> None:
    view = formed().view()
    for member in (A, B):
        view = change(view, member, role=view.nodes[C].role, upstream=None, link=DOWN, cut_off_s=60)
    view = unreachable(view, C)
    planned = Steps((Promote(A),))
    left = block_unfenced_promotion(planned, SPEC, view)
    assert isinstance(left, Blocked)
    assert "s0-2 may still accept writes" in left.reason


def test_other_plans_are_left_alone() -> None:
    view = formed().view()
    assert block_unfenced_promotion(plan(SPEC, view), SPEC, view) == Done()
