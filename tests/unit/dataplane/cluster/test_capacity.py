"""Whether slots fit where they are to go: the rule, with what servers tell made up."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster.test_properties import finish
from tests.unit.dataplane.cluster.views import absent, change, formed
from valkeyctl.dataplane.cluster.capacity import (
    OverfullShard,
    capacity_blocked,
    capacity_warning,
    fits_without_counting,
    overfull_shards,
)
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.info import Memory, parse_memory
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Blocked, Done
from valkeyctl.dataplane.slots import Layout, SlotSet, planned_layout
from valkeyctl.dataplane.view import View

MB = 1_000_000
LIMIT = 100 * MB
FOUR = Spec("t", 4, 0, planned_layout(4), formed=True)
THREE = replace(FOUR, shards=3, layout=planned_layout(3, FOUR.layout), leaving=(Member(3, 0),))
EVENLY = dict.fromkeys(range(16384), 1)


def view(part: float, policy: str = "noeviction", *, limit: int = LIMIT, expiring: float = 0.0) -> View:
    """Four shards that use so much of 100 MB, all of it for keys: one in each slot."""
    seen = formed(FOUR).view()
    for member in FOUR.members:
        used, keys = int(part * LIMIT), len(FOUR.layout[member.shard])
        memory = Memory(limit, policy, used=used, data=used, keys=keys, expiring=int(expiring * keys))
        seen = change(seen, member, memory=memory)
    return seen


def found(
    spec: Spec, seen: View, keys: Mapping[int, int] = EVENLY, settings: Mapping[str, str] | None = None
) -> tuple[OverfullShard, ...]:
    return overfull_shards(ClusterState(spec, seen), keys, settings or {})


def explicit(layout: Layout) -> Spec:
    return replace(FOUR, layout=layout, explicit=True)


def test_three_shards_do_not_hold_what_four_did() -> None:
    full = found(THREE, view(0.8))
    assert [one.shard for one in full] == [0, 1, 2]
    assert all(106 * MB < one.needed < 107 * MB for one in full)
    blocked = capacity_blocked(full)
    assert blocked is not None
    assert "shard 0 would need about 107 of 100 MB of `maxmemory`, shard 1" in blocked.reason
    assert "`noeviction` would reject writes" in blocked.reason
    assert "resources.limits.memory" in blocked.remedy


@pytest.mark.parametrize(
    ("seen", "settings"),
    [
        (view(0.7), {}),
        (view(0.8, limit=0), {}),
        (view(0.8), {"maxmemory": "120000000"}),
        (view(0.8), {"maxmemory": "0"}),
        (formed(FOUR).view(), {}),
    ],
    ids=["it fits", "no limit", "more is declared", "none is declared", "no server tells"],
)
def test_nothing_is_said_where_it_fits_or_nobody_knows(seen: View, settings: Mapping[str, str]) -> None:
    assert found(THREE, seen, settings=settings) == ()


@pytest.mark.parametrize(
    ("part", "settings", "fits"),
    [(0.49, {}, True), (0.51, {}, False), (0.49, {"maxmemory": str(90 * MB)}, False), (0.9, {"maxmemory": "0"}, True)],
)
def test_keys_need_no_counting_where_all_of_a_giver_would_fit(
    part: float, settings: Mapping[str, str], *, fits: bool
) -> None:
    """The worst case: all keys of the shard that goes are in one slot."""
    seen = view(part)
    assert fits_without_counting(ClusterState(THREE, seen), settings) is fits
    in_one_slot = {next(iter(FOUR.layout[3])): len(FOUR.layout[3])}
    assert (found(THREE, seen, in_one_slot, settings) == ()) is fits


def test_less_memory_that_is_declared_counts() -> None:
    assert capacity_blocked(found(THREE, view(0.6))) is None
    assert capacity_blocked(found(THREE, view(0.6), settings={"maxmemory": str(70 * MB)})) is not None


def test_what_is_not_sure_is_told_and_not_refused() -> None:
    full = found(THREE, view(0.765))
    assert len(full) == 3
    assert capacity_blocked(full) is None
    assert capacity_warning(full).startswith(
        "shards will be full, and `noeviction` will reject writes: shard 0 would need"
    )


@pytest.mark.parametrize(
    ("policy", "expiring", "refuses"),
    [
        ("allkeys-lru", 0.0, False),
        ("volatile-lru", 0.0, True),
        ("volatile-ttl", 0.01, True),
        ("volatile-ttl", 0.5, False),
        ("noeviction", 1.0, True),
    ],
)
def test_the_policy_says_what_comes_of_it(policy: str, expiring: float, *, refuses: bool) -> None:
    full = found(THREE, view(0.8, policy, expiring=expiring))
    assert (capacity_blocked(full) is not None) is refuses
    if not refuses:
        assert capacity_warning(full).startswith(f"`{policy}` will evict about 20 MB of keys: shard 0")


def test_a_declared_policy_counts() -> None:
    assert capacity_blocked(found(THREE, view(0.8), settings={"maxmemory-policy": "allkeys-lfu"})) is None


def test_where_keys_are_counts_and_not_how_many_slots_there_are() -> None:
    """One slot has nearly all of shard 0: the others may go anywhere."""
    layout = (SlotSet.span(0, 0), FOUR.layout[1] | SlotSet.span(1, 4095), *FOUR.layout[2:])
    assert found(explicit(layout), view(0.8), dict.fromkeys(range(1, 4096), 0)) == ()
    (one,) = found(explicit(layout), view(0.8))
    assert one.shard == 1
    assert capacity_blocked([one]) is not None


def test_a_shard_that_gives_more_than_it_gets_is_never_in_the_way() -> None:
    """Full as it is, it gets better."""
    layout = (
        SlotSet.span(0, 2000) | SlotSet.span(4096, 4100),
        SlotSet.span(2001, 4095) | SlotSet.span(4101, 8191),
        *FOUR.layout[2:],
    )
    seen = view(0.2)
    full = Memory(LIMIT, "noeviction", used=2 * LIMIT, data=2 * LIMIT, keys=4096)
    assert [one.shard for one in found(explicit(layout), change(seen, Member(0, 0), memory=full))] == [1]


def test_new_shards_are_judged_by_what_is_declared() -> None:
    """They have no servers yet at a preview."""
    five = replace(
        FOUR, shards=5, layout=(*(SlotSet.span(n, n) for n in range(4)), SlotSet.span(4, 16383)), explicit=True
    )
    seen = absent(View({**view(0.8).outcomes, Member(4, 0): view(0.8).outcomes[Member(0, 0)]}), Member(4, 0))
    assert found(five, seen) == ()
    (one,) = found(five, seen, settings={"maxmemory": str(LIMIT), "maxmemory-policy": "noeviction"})
    assert one.shard == 4


def test_slots_that_stay_for_now_are_nothing_that_is_wrong() -> None:
    seen = view(0.8)
    for spec in (THREE, explicit((FOUR.layout[1], FOUR.layout[0], *FOUR.layout[2:]))):
        assert isinstance(plan(replace(spec, allow_migration=False), seen), Blocked)
        assert isinstance(plan(replace(spec, keep_slots=True), seen), Done)


def test_a_new_shard_without_slots_is_right_until_they_move() -> None:
    five = replace(FOUR, shards=5, replicas=1, layout=planned_layout(5, FOUR.layout))
    world = formed(replace(FOUR, replicas=1))
    for member in five.members[8:]:
        world.recreate(member)
    world.spec = replace(five, keep_slots=True)
    assert finish(world) == Done()
    assert not any(world.at(member).slots for member in five.shard_members(4))
    world.spec = five
    assert finish(world) == Done()
    assert world.at(Member(4, 0)).slots == five.layout[4]


def test_reads_what_lasts_of_a_server_s_memory() -> None:
    told = {
        "used_memory": "50000000",
        "used_memory_startup": "2000000",
        "mem_clients_normal": "3000000",
        "mem_replication_backlog": "10000000",
        "maxmemory": "100000000",
        "maxmemory_policy": "volatile-lru",
    }
    assert parse_memory({**told, "db0": "keys=9,expires=3"}) == Memory(LIMIT, "volatile-lru", 47 * MB, 34_750_000, 9, 3)
    assert parse_memory({"db0": "keys=9,expires=3"}) is None
