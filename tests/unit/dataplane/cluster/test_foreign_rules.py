"""Nodes that aren't declared members: somebody else's, dead entries, and shards that come back undeclared."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S00, S01, S11, S20, S21, SPEC, change, formed
from tests.unit.dataplane.cluster.world import World
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.slots import SlotSet, planned_layout
from valkeyctl.dataplane.steps import AssignSlots, ClusterReplicate, ClusterSwitchover, Forget, LeaveForeignCluster
from valkeyctl.dataplane.view import Job, JobState, Role, View

EMPTY = views.foreign_peer(2, slots=SlotSet())
FOREIGN = [
    views.foreign_peer(1),
    views.foreign_peer(3, failed=True),
    views.foreign_peer(4, host="t-s0-0.headless.other.svc"),
    views.foreign_peer(5, host=""),
]


@pytest.mark.parametrize("peer", FOREIGN)
def test_nothing_is_done_beside_somebody_elses_node(peer: object) -> None:
    view = views.add_peer(formed().view(), peer, [S20])  # type: ignore[arg-type]
    view = change(view, S01, role=Role.PRIMARY, primary_id="", link=None, keys=0)  # there would be something to do
    what = views.blocked(SPEC, view)
    assert "s2-0 is in the same cluster as" in what.reason
    assert "does not belong to this instance" in what.reason
    assert what.members == (S20,)


def test_beside_a_stranger_that_owns_nothing_the_instance_is_healed() -> None:
    """The stranger itself is left: it would come back, and its own cluster's nodes would forget whom ours forget."""
    dead = views.foreign_peer(3, slots=SlotSet(), failed=True, linked=False)
    view = views.add_peer(views.add_peer(formed().view(), EMPTY, SPEC.members), dead, SPEC.members)
    assert "CLUSTER RESET HARD on that node" in views.blocked(SPEC, view).remedy
    view = change(view, S01, role=Role.PRIMARY, primary_id="", link=None, keys=0)
    what = plan(SPEC, view)
    assert isinstance(what, Steps)
    assert [type(step) for step in what.actions] == [ClusterReplicate]
    assert what.blocked is not None
    assert "u-s0-0" in what.blocked.reason


def test_beside_a_stranger_nobody_is_given_free_slots() -> None:
    """Seen: it owned them, and who remembered another owner with a newer epoch didn't believe it."""
    world = formed()
    for node in world.nodes.values():
        node.slots -= SlotSet.of([5])
        node.known = {key: replace(peer, slots=peer.slots - SlotSet.of([5])) for key, peer in node.known.items()}
    assert [type(step) for step in views.actions(SPEC, world.view())] == [AssignSlots]
    assert views.actions(SPEC, views.add_peer(world.view(), EMPTY, SPEC.members)) == ()


@pytest.mark.parametrize(
    "entangled",
    [
        {"migrating": {5: EMPTY.node_id}},
        {"jobs": (Job("j", is_source=True, other_id=EMPTY.node_id, slots=SlotSet.of([5]), state=JobState.RUNNING),)},
    ],
)
def test_a_stranger_that_is_being_given_slots_may_have_keys(entangled: dict[str, object]) -> None:
    view = change(views.add_peer(formed().view(), EMPTY, SPEC.members), S00, **entangled)
    assert "Separate the two clusters manually" in views.blocked(SPEC, view).remedy


def test_a_fresh_member_leaves_the_cluster_that_it_was_pulled_into() -> None:
    """It owns nothing, and nobody of ours would bring the strangers back to it."""
    world = formed()
    world.recreate(S21)
    world.recreate(S11)
    pulled = views.add_peer(world.view(), views.foreign_peer(1), [S21])
    assert views.actions(SPEC, pulled) == (LeaveForeignCluster(S21),), "and nothing else, before it has left"
    peer = replace(EMPTY, node_id="f" * 40, handshake=True)
    assert "CLUSTER MEET handshakes" in views.waits(SPEC, views.add_peer(pulled, peer, [S21]))

    node, known = pulled.nodes[S21], pulled.nodes[S00].peers[world.at(S20).node_id]
    follower = replace(EMPTY, role=Role.REPLICA, primary_id=node.node_id)
    stays = {
        "it has keys": change(pulled, S21, keys=1),
        "it replicates somebody": change(pulled, S21, role=Role.REPLICA, primary_id=views.foreign_peer(1).node_id),
        "a stranger replicates it": views.add_peer(pulled, follower, [S21]),
        "it remembers whose our slots are": views.add_peer(pulled, known, [S21]),
        "an owner of ours is in that cluster too": views.add_peer(pulled, views.foreign_peer(1), [S00]),
    }
    for why, view in stays.items():
        assert "does not belong to this instance" in views.blocked(SPEC, view).reason, why


def test_an_instance_that_may_have_lost_its_slots_to_strangers_leaves_them_by_consent() -> None:
    """Two clusters that meet both claim all slots, and the older claims are dropped, with their keys."""
    view = views.add_peer(World(SPEC).view(), views.foreign_peer(1), SPEC.members)
    everybody = tuple(LeaveForeignCluster(member) for member in SPEC.members)
    assert views.actions(SPEC, view) == everybody, "it was never Ready"
    was_ready = replace(SPEC, formed=True)
    assert "holds this instance's data" in views.blocked(was_ready, view).remedy
    assert views.actions(replace(was_ready, accept_data_loss=True), view) == everybody


def test_two_members_with_one_id_are_left_to_a_person() -> None:
    world = formed()
    view = change(world.view(), S21, node_id=world.at(S11).node_id)
    assert "s1-1 and s2-1 have the same node ID" in views.blocked(SPEC, view).reason


def test_a_dead_entry_that_owns_nothing_is_forgotten_whoever_it_was() -> None:
    for host in ("", "u-s0-0.headless.test.svc", "t-s2-1.headless.test.svc", "t-s9-0.headless.test.svc"):
        peer = views.foreign_peer(8, host=host, failed=True, linked=False, slots=SlotSet())
        steps = views.actions(SPEC, views.add_peer(formed().view(), peer, [S00, S21]))
        assert [(step.member, type(step)) for step in steps] == [(S00, Forget), (S21, Forget)]


def test_a_node_that_has_not_told_its_name_yet_is_waited_for() -> None:
    peer = views.foreign_peer(8, host="", slots=SlotSet())
    assert "learns the host name of 10.9.9.8:6379" in views.waits(SPEC, views.add_peer(formed().view(), peer, [S00]))
    nobody = replace(peer, suspect=True)
    steps = views.actions(SPEC, views.add_peer(formed().view(), nobody, [S00]))
    assert [type(step) for step in steps] == [Forget]


def test_an_owner_that_was_lost_before_anybody_heard_its_name_is_nobody_elses() -> None:
    """Seen on a busy machine: killed a moment after it was given its slots, and replaced by an empty one."""
    peer = views.foreign_peer(8, host="", linked=False)
    view = change(formed().view(), S01, role=Role.PRIMARY, primary_id="", link=None, keys=0)  # there is something to do
    for silent in (peer, replace(peer, suspect=True)):
        seen = views.add_peer(view, silent, [S00, S20])
        assert views.actions(SPEC, seen) == (), "nothing, until it is known whether it lives"
        assert "s0-0: wait until 10.9.9.8:6379 (node" in views.waits(SPEC, seen)


def test_slots_on_a_member_that_is_not_declared_any_more_are_left_there() -> None:
    world = formed(Spec("t", 4, 0, planned_layout(4)))
    fewer = Spec("t", 3, 0, planned_layout(3))
    view = world.view()
    view = views.View({m: o for m, o in view.outcomes.items() if m.shard < 3})
    what = views.blocked(fewer, view)
    assert "t-s3-0" in what.reason
    assert "not in the spec" in what.reason


def come_back(before: World, fewer: Spec, lost: Member) -> tuple[View, View]:
    """What the declared members of a destroyed instance tell on their volumes: at once, and when they miss `lost`."""
    view = before.view()
    found = View({m: o for m, o in view.outcomes.items() if m in fewer.members})
    gone = view.nodes[lost].node_id

    def seen(**facts: bool) -> View:
        return views.change_peers(found, gone, found.nodes, lambda peer: replace(peer, linked=False, **facts))

    return seen(), seen(failed=True)


def test_slots_of_a_shard_that_comes_back_undeclared_take_consent() -> None:
    fewer = Spec("t", 3, 0, planned_layout(3), formed=True)
    silent, missed = come_back(formed(Spec("t", 4, 0, planned_layout(4))), fewer, Member(3, 0))
    assert "is marked as failed; to restore it, set `shards: 4`" in views.waits(fewer, silent)
    what = views.blocked(fewer, missed)
    assert "slots 12288-16383 have no owner" in what.reason
    assert "Set `shards: 4` again" in what.remedy


def test_the_copy_of_a_primary_that_comes_back_undeclared_takes_over() -> None:
    world = formed()
    world.apply(ClusterSwitchover(S21, S20))
    world.settle()
    fewer = Spec("t", 3, 0, planned_layout(3), formed=True)
    silent, missed = come_back(world, fewer, S21)
    assert "is marked as failed; to restore it, set `replicas: 1`" in views.waits(fewer, silent)
    assert "s2-0 takes over from t-s2-1" in views.waits(fewer, missed)
