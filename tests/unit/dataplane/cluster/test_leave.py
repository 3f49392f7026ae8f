"""Tests for members that leave the cluster, including those that are unreachable during the scale-in."""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.dataplane.cluster.scenarios import drained, finish, formed, target
from tests.unit.dataplane.cluster.views import (
    actions,
    actions_of,
    add_peer,
    change,
    change_all,
    change_peers,
    described,
    endpoint,
    run_until,
    unreachable,
    waits,
)
from tests.unit.dataplane.cluster.world import World
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.scale_in import CLIENT_DRAIN_TIMEOUT_S, SERVICE_DELAY_S, ClientTracker
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, planned_layout
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S
from valkeyctl.dataplane.cluster.steps import Detach, Forget, Leave, MigrateSlots
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Steps
from valkeyctl.dataplane.view import ClusterView, Role, Unreachable, UnreachableReason

THREE = ClusterSpec("t", 3, 1, planned_layout(3), formed=True)
DEAD_REPLICA = Member(2, 1)


def scale_in_with_dead_replica() -> World:
    """Return a scale-in in which a replica of the leaving shard has stopped."""
    world = formed(THREE)
    world.change_spec(target(2, 1, THREE.layout))
    world.remove(DEAD_REPLICA)
    world.settle()
    return world


def test_dead_member_is_forgotten_after_its_shard_is_drained() -> None:
    world = scale_in_with_dead_replica()
    assert actions_of(MigrateSlots, world.spec, world.view())
    assert not actions_of(Forget, world.spec, world.view())
    gone = next(node.node_id for node in world.nodes.values() if node.member == DEAD_REPLICA)
    assert finish(world) == Done()
    assert not any(gone in node.known for node in world.nodes.values() if node.alive)
    world.check_served()


def test_member_with_open_slots_is_not_forgotten() -> None:
    """After an interrupted and reverted scale-out, the unreachable target may hold the only copy of some keys."""
    three = ClusterSpec("t", 3, 0, planned_layout(3), formed=True)
    world = formed(three, atomic=False)
    world.change_spec(target(4, 0, three.layout))
    world.phases = lambda: 3
    new_member = Member(3, 0)
    run_until(world, lambda: world.at(new_member).importing)
    world.change_spec(three)
    view = unreachable(world.view(), new_member, for_s=MISSING_MEMBER_TIMEOUT_S)
    lost = world.at(new_member).node_id
    failed = change_peers(view, lost, three.members, lambda peer: replace(peer, linked=False, failed=True))
    assert not actions_of(Forget, world.spec, failed)
    assert "slots are open between the two" in described(world.spec, failed)
    closed = change_all(failed, migrating={}, importing={})
    assert {step.member for step in actions_of(Forget, world.spec, closed)} == set(three.members)


def test_leaving_member_with_stray_keys_blocks() -> None:
    """Leaving resets the node, which would drop the only copy of those keys."""
    world = formed(THREE)
    world.change_spec(target(2, 1, THREE.layout))
    leaving = world.at(Member(2, 0))
    run_until(world, lambda: not leaving.slots)
    leaving.data |= {(0, "stray key")}
    next_plan = finish(world)
    assert isinstance(next_plan, Blocked)
    assert "s2-0 is being removed and owns no slots, but still holds 1 key" in next_plan.reason
    assert "FLUSHALL on t-s2-0" in next_plan.remedy
    assert world.at(leaving.member) is leaving, "the node must not be reset"


@pytest.mark.parametrize("reason", [UnreachableReason.TIMEOUT, UnreachableReason.LOADING])
def test_member_reachable_only_by_peers_is_awaited_until_timeout(reason: UnreachableReason) -> None:
    world = scale_in_with_dead_replica()
    assert finish(world) == Done()
    view = world.view()
    one = view.nodes[Member(0, 0)]
    former = next(node for node in world.nodes.values() if node.member == DEAD_REPLICA)
    alive = replace(one, peers={**one.peers, former.node_id: world._peer(former)})
    for for_s, awaited in ((0.0, True), (MISSING_MEMBER_TIMEOUT_S, False)):
        outcome = Unreachable(endpoint(DEAD_REPLICA, former.address), reason, "timed out", for_s=for_s)
        next_plan = plan(world.spec, ClusterView({**view.outcomes, Member(0, 0): alive, DEAD_REPLICA: outcome}))
        assert isinstance(next_plan, Steps) is awaited
        assert not (isinstance(next_plan, Steps) and next_plan.actions)


@pytest.mark.parametrize("fields", [{}, {"address": "", "failed": True}], ids=["disconnected", "failed"])
def test_old_id_of_departed_member_is_forgotten_without_hostname(fields: dict[str, Any]) -> None:
    """A node's entry has no hostname briefly after `CLUSTER MEET`, and the node may leave in that window."""
    world = scale_in_with_dead_replica()
    assert finish(world) == Done()
    left = world.at(Member(2, 0))
    peer = replace(world._peer(left), node_id="f" * 40, host="", linked=False, **fields)
    forgets = actions_of(Forget, world.spec, add_peer(world.view(), peer, THREE.members[:4]))
    assert [step.node_id for step in forgets] == [peer.node_id] * 4


@pytest.mark.parametrize("initiator", ["remaining member", "leaving member"])
def test_member_does_not_leave_during_handshake(initiator: str) -> None:
    """After an interrupted and reverted scale-out, a pending `CLUSTER MEET` would add the node again."""
    world = formed(THREE)
    world.change_spec(ClusterSpec("t", 4, 0, planned_layout(4)))
    world.change_spec(replace(THREE, leaving=()))
    leaving, remaining = Member(3, 0), Member(0, 0)
    view = world.view()
    assert plan(world.spec, view) == Done()
    one, other = (remaining, leaving) if initiator == "remaining member" else (leaving, remaining)
    handshake = replace(world._peer(world.at(other)), node_id="f" * 40, handshake=True, linked=False, slots=EMPTY)
    assert "s3-0: wait until its CLUSTER MEET handshakes finish" in waits(world.spec, add_peer(view, handshake, [one]))


def test_replicas_of_drained_member_detach() -> None:
    """The drained member is not in `ClusterState.nodes`, but other members can still be its replicas."""
    two = target(2, 1, THREE.layout)
    view = formed(THREE).view()
    drained = view.nodes[Member(2, 0)]
    view = change(view, drained.member, slots=EMPTY, keys=0)
    link = view.nodes[Member(1, 1)].link
    for member in two.shard_members(1):
        view = change(view, member, role=Role.REPLICA, primary_id=drained.node_id, slots=EMPTY, keys=0, link=link)
    assert Detach(Member(1, 0)) in actions(replace(two, leaving=THREE.shard_members(2)), view)


@pytest.mark.parametrize("addressed", THREE.shard_members(2), ids=str)
def test_drained_shard_leaves_when_no_client_can_reach_it_or_the_wait_times_out(addressed: Member) -> None:
    world, now = drained(THREE), 0.0
    tracker = ClientTracker(world.spec.leaving, CLIENT_DRAIN_TIMEOUT_S, lambda: now)

    def leaving(redirects: int, *ready: Member) -> set[Member]:
        view = ClusterView(tracker.mark(change(world.view(), addressed, redirects=redirects).outcomes, ready))
        return {step.member for step in actions_of(Leave, world.spec, view)}

    shard = set(THREE.shard_members(2))
    assert leaving(redirects=7) == shard, "earlier redirections do not count"
    assert leaving(redirects=8) == set()
    assert leaving(redirects=8) == shard
    assert leaving(8, addressed) == set(), "the Service still leads to it"
    now = SERVICE_DELAY_S - Leave.confirm_after_s - 0.01
    assert leaving(redirects=8) == set(), "kube-proxy may lag behind"
    now = SERVICE_DELAY_S - Leave.confirm_after_s
    assert leaving(redirects=8) == shard, "the rest of the delay passes while the step is confirmed"
    now = CLIENT_DRAIN_TIMEOUT_S - 1
    assert leaving(redirects=9) == set()
    now = CLIENT_DRAIN_TIMEOUT_S
    assert leaving(10, addressed) == shard


def test_wait_for_clients_starts_when_the_last_slot_has_migrated() -> None:
    view, now = formed(THREE).view(), 0.0
    tracker = ClientTracker(THREE.shard_members(2), CLIENT_DRAIN_TIMEOUT_S, lambda: now)
    now = 10 * CLIENT_DRAIN_TIMEOUT_S
    tracker.mark(view.outcomes, ())
    marked = ClusterView(tracker.mark(change(view, Member(2, 0), slots=EMPTY, redirects=1).outcomes, ()))
    assert marked.nodes[Member(2, 0)].awaits_clients
