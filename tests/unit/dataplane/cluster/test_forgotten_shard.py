"""Tests for a shard that lost all its copies and that the other nodes have already forgotten."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster.scenarios import finish, formed
from tests.unit.dataplane.cluster.world import World
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Blocked, Done

THREE = ClusterSpec("t", 3, 1, planned_layout(3), formed=True)


def lost_and_forgotten(writes: int, shard: int = 2, *, persistent: bool = True) -> World:
    world = formed(THREE, writes=writes)
    world.spec = replace(THREE, persistent=persistent)
    for member in THREE.shard_members(shard):
        former = world.at(member).node_id
        world.recreate(member)
        for node in world.nodes.values():
            node.known.pop(former, None)
    return world


@pytest.mark.parametrize("shard", [0, 2])
def test_reassigning_lost_slots_requires_consent(shard: int) -> None:
    world = lost_and_forgotten(2, shard)
    replaced = world.recreate(Member(1, 1))
    result = finish(world)
    assert isinstance(result, Blocked)
    assert f"slots {THREE.layout[shard]} have no owner, and shard {shard} restarted without data" in result.reason
    assert "`allowDataLoss`" in result.remedy
    assert replaced.linked, "the other shards are repaired meanwhile"
    world.spec = replace(world.spec, accept_data_loss=True)
    assert finish(world) == Done()


def test_instance_without_keys_needs_no_consent() -> None:
    assert finish(lost_and_forgotten(0)) == Done()


def test_ephemeral_shard_that_starts_late_gets_its_slots() -> None:
    """All Pods were lost and the other shards formed a new cluster first, so this shard had no data to lose."""
    world = lost_and_forgotten(2, persistent=False)
    assert finish(world) == Done()
    world.check_served()


def test_deleted_slots_return_to_shard_that_holds_their_keys() -> None:
    world = formed(THREE)
    slots = world.at(world.primary_of(1)).slots
    for node in world.nodes.values():  # manual CLUSTER DELSLOTS on every node
        node.slots -= slots
        node.known = {key: replace(peer, slots=peer.slots - slots) for key, peer in node.known.items()}
    assert finish(world) == Done()
    world.check_served()
