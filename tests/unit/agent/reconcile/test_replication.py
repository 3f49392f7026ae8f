"""Tests of the plans that an agent's `ReplicationHealer` makes in each failover mode."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.unit.dataplane.replication.test_plan_rules import SPEC, A, B, C, formed, gone, name, promote_manually
from valkeyctl.agent.reconcile.replication import ReplicationHealer
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Plan, Steps
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.replication.steps import Action, Demote, Promote
from valkeyctl.dataplane.view import Role


def plan_for(failover: Any, view: ReplicationView, *forbidden: Member) -> Plan[Action]:
    """Return the plan of an agent that RBAC forbids to read the Pods of `forbidden`."""
    stub: Any = SimpleNamespace(update=lambda _spec, _view: None)
    reporter: Any = SimpleNamespace(
        discovery=SimpleNamespace(forbidden_members=forbidden, terminating_members=frozenset)
    )
    return ReplicationHealer(reporter, stub, SPEC, stub, failover, stub)._plan(SPEC, view)


@pytest.mark.parametrize(("refreshed", "demoted"), [(B, {A}), (A, {B}), (None, set())])
def test_primary_is_refreshed_before_demoting_one_of_two(refreshed: Member | None, demoted: set[Member]) -> None:
    """With a stale primary, the agent would demote the member that the Sentinels just promoted, and lose writes."""
    world = formed()
    promote_manually(world, B)
    failover: Any = SimpleNamespace(
        primary=lambda: A,
        refresh_primary=lambda: refreshed,
        selects_primary=lambda: True,
        changes_roles=False,
        unfenced=False,
    )
    planned = plan_for(failover, world.view())
    steps = actions_of(planned)
    assert {step.member for step in steps if isinstance(step, Demote)} == demoted
    assert all(step.to == name(refreshed) for step in steps if isinstance(step, Demote) and refreshed)


def test_empty_member_is_not_promoted_while_unreadable_pod_may_have_data() -> None:
    """A scale-in narrowed the agents' RBAC Role, and was killed before it published the desired state."""
    failover: Any = SimpleNamespace(
        selects_primary=lambda: False, changes_roles=False, unfenced=True, required_offsets=dict
    )
    world = formed()
    for member in (A, B):
        world.remove(member)
        world.recreate(member, Role.REPLICA)
    view = gone(world.view(), C)
    assert any(isinstance(step, Promote) for step in actions_of(plan_for(failover, view)))
    assert not any(isinstance(step, Promote) for step in actions_of(plan_for(failover, view, C)))


def actions_of(planned: Plan[Action]) -> tuple[Action, ...]:
    return planned.actions if isinstance(planned, Steps) else ()
