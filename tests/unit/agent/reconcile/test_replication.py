"""Whom the agent that heals takes for the primary, where Sentinels decide."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.unit.dataplane.replication.test_plan_rules import SPEC, A, B, C, formed, gone, name, promote_manually
from valkeyctl.agent.reconcile.replication import ReplicationReconciler
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Plan, Steps
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.replication.plan import Action, Demote, Promote
from valkeyctl.dataplane.view import Role


def decided(way: Any, view: ReplicationView, *withheld: Member) -> Plan[Action]:
    """What is done by an agent that may not read the Pods of `forbidden_members`."""
    nobody: Any = SimpleNamespace(update=lambda _spec, _view: None)
    attending: Any = SimpleNamespace(
        directory=SimpleNamespace(forbidden_members=withheld, terminating_members=frozenset)
    )
    return ReplicationReconciler(attending, nobody, SPEC, nobody, way, nobody)._plan(SPEC, view)


@pytest.mark.parametrize(("asked", "demoted"), [(B, {A}), (A, {B}), (None, set())])
def test_of_two_primaries_none_steps_back_by_an_old_word(asked: Member | None, demoted: set[Member]) -> None:
    """Seen: Sentinels had just promoted B, and the agent that healed made it a replica of A again. They failed over
    once more, and what A had taken meanwhile was lost.
    """
    world = formed()
    promote_manually(world, B)
    way: Any = SimpleNamespace(
        primary=lambda: A,
        refresh_primary=lambda: asked,
        selects_primary=lambda: True,
        changes_roles=False,
        unfenced=False,
    )
    what = decided(way, world.view())
    steps = actions_of(what)
    assert {step.member for step in steps if isinstance(step, Demote)} == demoted
    assert all(step.to == name(asked) for step in steps if isinstance(step, Demote) and asked)


def test_nobody_begins_empty_while_a_member_that_was_to_go_may_have_the_data() -> None:
    """An `up` with fewer replicas narrows the agents' rights first, and was killed before it told them."""
    way: Any = SimpleNamespace(selects_primary=lambda: False, changes_roles=False, unfenced=True, required_offsets=dict)
    world = formed()
    for member in (A, B):
        world.remove(member)
        world.recreate(member, Role.REPLICA)
    view = gone(world.view(), C)
    assert any(isinstance(step, Promote) for step in actions_of(decided(way, view)))
    assert not any(isinstance(step, Promote) for step in actions_of(decided(way, view, C)))


def actions_of(what: Plan[Action]) -> tuple[Action, ...]:
    return what.actions if isinstance(what, Steps) else ()
