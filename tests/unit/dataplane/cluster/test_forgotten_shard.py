"""A shard whose every copy is gone, and that the others were told to forget, isn't written off in silence."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster.test_properties import finish
from tests.unit.dataplane.cluster.test_rebalance import formed
from tests.unit.dataplane.cluster.world import World
from valkeyctl.dataplane.model import Spec
from valkeyctl.dataplane.plan import Blocked, Done
from valkeyctl.dataplane.slots import planned_layout

THREE = Spec("t", 3, 1, planned_layout(3), formed=True)


def lost_and_forgotten(writes: int, shard: int = 2, *, persistent: bool = True) -> World:
    world = formed(THREE, writes=writes)
    world.spec = replace(THREE, persistent=persistent)
    for member in THREE.shard_members(shard):
        former = world.at(member).node_id
        world.recreate(member)
        for node in world.nodes.values():
            node.known.pop(former, None)
    return world


@pytest.mark.parametrize("shard", range(3))
def test_it_takes_consent(shard: int) -> None:
    world = lost_and_forgotten(2, shard)
    ended = finish(world)
    assert isinstance(ended, Blocked)
    assert f"slots {THREE.layout[shard]} have no owner, and shard {shard} restarted without data" in ended.reason
    assert "`allowDataLoss: true`" in ended.remedy
    assert set(ended.members) == set(THREE.shard_members(shard))
    world.spec = replace(world.spec, accept_data_loss=True)
    assert finish(world) == Done()


def test_an_instance_without_any_key_has_nothing_to_lose() -> None:
    assert finish(lost_and_forgotten(0)) == Done()


def test_without_volumes_a_shard_that_starts_after_the_others_gets_its_slots() -> None:
    """All Pods were lost, and the others were formed anew without it: it never had what they have by now."""
    world = lost_and_forgotten(2, persistent=False)
    assert finish(world) == Done()
    world.check_served()


def test_slots_that_were_taken_from_a_shard_that_still_has_its_data_go_back_to_it() -> None:
    world = formed(THREE)
    slots = world.at(world.primary_of(1)).slots
    for node in world.nodes.values():  # by hand: CLUSTER DELSLOTS, at everybody
        node.slots -= slots
        node.known = {key: replace(peer, slots=peer.slots - slots) for key, peer in node.known.items()}
    assert finish(world) == Done()
    world.check_served()
