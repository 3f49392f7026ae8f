"""Members that are out of reach while they leave: forgotten once their shard has given all it had, and not before."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.dataplane.cluster.test_properties import advance, finish
from tests.unit.dataplane.cluster.test_rebalance import formed, target
from tests.unit.dataplane.cluster.views import actions, add_peer, change, change_all, change_peers, endpoint
from tests.unit.dataplane.cluster.world import World
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Blocked, Done, Steps
from valkeyctl.dataplane.slots import EMPTY, planned_layout
from valkeyctl.dataplane.steps import Detach, Forget, MigrateSlots
from valkeyctl.dataplane.view import Role, Unreachable, UnreachableReason, View

THREE = Spec("t", 3, 1, planned_layout(3), formed=True)
AWAY = Member(2, 1)


def without_one() -> World:
    """A scale-in whose leaving shard has lost a replica's server, but not its Pod."""
    world = formed(THREE)
    world.change_spec(target(2, 1, THREE.layout))
    world.remove(AWAY)
    world.settle()
    return world


def test_is_forgotten_by_all_after_its_shard_has_given_all_it_had() -> None:
    world = without_one()
    what = plan(world.spec, world.view())
    assert isinstance(what, Steps)
    assert any(isinstance(step, MigrateSlots) for step in what.actions)
    assert not any(isinstance(step, Forget) for step in what.actions)
    gone = next(node.node_id for node in world.nodes.values() if node.member == AWAY)
    assert finish(world) == Done()
    assert not any(gone in node.known for node in world.nodes.values() if node.alive)
    world.check_served()


def test_is_not_forgotten_while_slots_are_open_to_it() -> None:
    """A scale-out that was killed while keys were sent, and reverted: they may be where nobody answers now."""
    three = Spec("t", 3, 0, planned_layout(3), formed=True)
    world = formed(three, since_9=False)
    world.change_spec(target(4, 0, three.layout))
    world.phases = lambda: 3
    taker = Member(3, 0)
    while not world.at(taker).importing:
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        for step in what.actions:
            world.apply(step)
        world.settle()
    world.change_spec(three)
    seen = world.view()
    silent = Unreachable(
        seen.nodes[taker].endpoint, UnreachableReason.TIMEOUT, "silent", for_s=MISSING_MEMBER_TIMEOUT_S
    )
    view = View({**seen.outcomes, taker: silent})
    lost = world.at(taker).node_id
    missed = change_peers(view, lost, three.members, lambda peer: replace(peer, linked=False, failed=True))
    what = plan(world.spec, missed)
    assert isinstance(what, Steps)
    assert not [step for step in what.actions if isinstance(step, Forget)]
    assert "slots are open between the two" in "; ".join(what.describe())
    closed = change_all(missed, migrating={}, importing={})
    what = plan(world.spec, closed)
    assert isinstance(what, Steps)
    assert {step.member for step in what.actions if isinstance(step, Forget)} == set(three.members)


def test_one_that_owns_nothing_and_still_holds_keys_is_left_to_a_person() -> None:
    """To leave, it would be reset, and nobody else has them."""
    world = formed(THREE)
    world.change_spec(target(2, 1, THREE.layout))
    leaver = world.at(Member(2, 0))
    while leaver.slots:
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        advance(world, what)
        world.settle()
    leaver.data |= {(0, "a stray")}
    what = finish(world)
    assert isinstance(what, Blocked)
    assert "s2-0 is being removed and owns no slots, but still holds 1 keys" in what.reason
    assert "FLUSHALL on t-s2-0" in what.remedy
    assert world.at(leaver.member) is leaver, "it wasn't reset"


@pytest.mark.parametrize("why", [UnreachableReason.TIMEOUT, UnreachableReason.LOADING])
def test_one_that_the_others_reach_is_awaited_for_a_while_and_then_left(why: UnreachableReason) -> None:
    world = without_one()
    assert finish(world) == Done()
    view = world.view()
    one = view.nodes[Member(0, 0)]
    former = next(node for node in world.nodes.values() if node.member == AWAY)
    alive = replace(one, peers={**one.peers, former.node_id: world._peer(former)})
    for for_s, waits in ((0.0, True), (MISSING_MEMBER_TIMEOUT_S, False)):
        away = Unreachable(endpoint(AWAY, former.address), why, "silent", for_s=for_s)
        what = plan(world.spec, View({**view.outcomes, Member(0, 0): alive, AWAY: away}))
        assert isinstance(what, Steps) is waits
        assert not (isinstance(what, Steps) and what.actions)


@pytest.mark.parametrize("facts", [{}, {"address": "", "failed": True}], ids=["at first", "once it was missed"])
def test_the_former_self_of_who_has_left_is_forgotten_also_without_its_name(facts: dict[str, Any]) -> None:
    """Who is introduced once more is nameless for a moment, and it may leave in just that."""
    world = without_one()
    assert finish(world) == Done()
    left = world.at(Member(2, 0))
    peer = replace(world._peer(left), node_id="f" * 40, host="", linked=False, **facts)
    what = plan(world.spec, add_peer(world.view(), peer, THREE.members[:4]))
    assert isinstance(what, Steps)
    assert [step.node_id for step in what.actions if isinstance(step, Forget)] == [peer.node_id] * 4


@pytest.mark.parametrize("who", ["the one that stays", "the one that leaves"])
def test_nobody_leaves_while_it_is_being_introduced(who: str) -> None:
    """A scale-out that was stopped just after it began, and reverted: who is met would be known again."""
    world = formed(THREE)
    world.change_spec(Spec("t", 4, 0, planned_layout(4)))
    world.change_spec(replace(THREE, leaving=()))
    leaver, stays = Member(3, 0), Member(0, 0)
    view = world.view()
    assert plan(world.spec, view) == Done()
    one, other = (stays, leaver) if who == "the one that stays" else (leaver, stays)
    met = replace(world._peer(world.at(other)), node_id="f" * 40, handshake=True, linked=False, slots=EMPTY)
    node = view.nodes[one]
    what = plan(world.spec, View({**view.outcomes, one: replace(node, peers={**node.peers, met.node_id: met})}))
    assert isinstance(what, Steps)
    assert what.actions == ()
    assert "s3-0: wait until its CLUSTER MEET handshakes finish" in what.describe()


def test_a_shard_that_replicates_a_drained_member_detaches_from_it() -> None:
    """The drained member is not in `ClusterState.nodes`, but other members can still be its replicas."""
    two = target(2, 1, THREE.layout)
    view = formed(THREE).view()
    drained = view.nodes[Member(2, 0)]
    view = change(view, drained.member, slots=EMPTY, keys=0)
    link = view.nodes[Member(1, 1)].link
    for member in two.shard_members(1):
        view = change(view, member, role=Role.REPLICA, primary_id=drained.node_id, slots=EMPTY, keys=0, link=link)
    assert Detach(Member(1, 0)) in actions(replace(two, leaving=THREE.shard_members(2)), view)
