"""Tests for the capacity check before a slot migration, using synthetic memory statistics."""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster.scenarios import finish
from tests.unit.dataplane.cluster.views import absent, change, formed
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots.capacity import (
    OverfullShard,
    capacity_blocked,
    capacity_warning,
    eviction_blocked,
    fits_without_counting,
    overfull_shards,
)
from valkeyctl.dataplane.cluster.slots.layout import Layout, SlotSet, planned_layout
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.info import Memory, parse_memory
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Blocked, Done
from valkeyctl.dataplane.view import ClusterView

MB = 1_000_000
LIMIT = 100 * MB
FOUR = ClusterSpec("t", 4, 0, planned_layout(4), formed=True)
THREE = replace(FOUR, shards=3, layout=planned_layout(3, FOUR.layout), leaving=(Member(3, 0),))
EVENLY = dict.fromkeys(range(16384), 1)


def view_with_usage(
    usage: float, policy: str = "noeviction", *, limit: int = LIMIT, expiring: float = 0.0
) -> ClusterView:
    """Return a view of four shards that each use the fraction `usage` of 100 MB, with one key per slot."""
    observed = formed(FOUR).view()
    for member in FOUR.members:
        used, keys = int(usage * LIMIT), len(FOUR.layout[member.shard])
        memory = Memory(limit, policy, used=used, data=used, keys=keys, expiring=int(expiring * keys))
        observed = change(observed, member, memory=memory)
    return observed


def overfull(
    spec: ClusterSpec,
    observed: ClusterView,
    keys: Mapping[int, int] = EVENLY,
    settings: Mapping[str, str] | None = None,
) -> tuple[OverfullShard, ...]:
    return overfull_shards(ClusterState(spec, observed), keys, dict.fromkeys(range(spec.shards), settings or {}))


def explicit(layout: Layout) -> ClusterSpec:
    return replace(FOUR, layout=layout, explicit=True)


def test_scale_in_is_blocked_when_data_does_not_fit() -> None:
    full = overfull(THREE, view_with_usage(0.8))
    assert [one.shard for one in full] == [0, 1, 2]
    assert all(106 * MB < one.needed < 107 * MB for one in full)
    blocked = capacity_blocked(full)
    assert blocked is not None
    assert "shard 0 would need about 107 MB (`maxmemory` is about 100 MB), shard 1" in blocked.reason
    assert "`noeviction` would reject writes" in blocked.reason
    assert "resources.limits.memory" in blocked.remedy


@pytest.mark.parametrize(
    ("observed", "settings"),
    [
        (view_with_usage(0.7), {}),
        (view_with_usage(0.8, limit=0), {}),
        (view_with_usage(0.8), {"maxmemory": "120000000"}),
        (view_with_usage(0.8), {"maxmemory": "0"}),
        (formed(FOUR).view(), {}),
    ],
    ids=["fits", "no limit", "maxmemory raised", "maxmemory removed", "usage unknown"],
)
def test_no_shard_is_overfull_when_data_fits_or_usage_is_unknown(
    observed: ClusterView, settings: Mapping[str, str]
) -> None:
    assert overfull(THREE, observed, settings=settings) == ()


@pytest.mark.parametrize(
    ("usage", "settings", "fits"),
    [(0.49, {}, True), (0.51, {}, False), (0.49, {"maxmemory": str(90 * MB)}, False), (0.9, {"maxmemory": "0"}, True)],
)
def test_key_count_is_skipped_when_entire_source_fits(usage: float, settings: Mapping[str, str], *, fits: bool) -> None:
    """The worst case is that all keys of the leaving shard are in one slot."""
    observed = view_with_usage(usage)
    assert fits_without_counting(ClusterState(THREE, observed), dict.fromkeys(range(3), settings)) is fits
    in_one_slot = {next(iter(FOUR.layout[3])): len(FOUR.layout[3])}
    assert (overfull(THREE, observed, in_one_slot, settings) == ()) is fits


def test_lower_maxmemory_in_spec_is_used() -> None:
    assert capacity_blocked(overfull(THREE, view_with_usage(0.6))) is None
    assert capacity_blocked(overfull(THREE, view_with_usage(0.6), settings={"maxmemory": str(70 * MB)})) is not None


def test_marginal_overflow_warns_without_blocking() -> None:
    full = overfull(THREE, view_with_usage(0.765))
    assert len(full) == 3
    assert capacity_blocked(full) is None
    assert capacity_warning(full).startswith(
        "shards will be full, and `noeviction` will reject writes: shard 0 would need"
    )


@pytest.mark.parametrize(
    ("policy", "expiring", "rejects_writes"),
    [
        ("allkeys-lru", 0.0, False),
        ("volatile-lru", 0.0, True),
        ("volatile-ttl", 0.01, True),
        ("volatile-ttl", 0.5, False),
        ("noeviction", 1.0, True),
    ],
)
def test_eviction_policy_decides_between_blocking_and_warning(
    policy: str, expiring: float, *, rejects_writes: bool
) -> None:
    full = overfull(THREE, view_with_usage(0.8, policy, expiring=expiring))
    assert (capacity_blocked(full) is not None) is rejects_writes
    if not rejects_writes:
        assert capacity_warning(full).startswith(f"`{policy}` will evict about 20 MB of keys: shard 0")


@pytest.mark.parametrize(
    ("before", "after", "needs_consent"),
    [
        ("volatile-lru", "volatile-lru", True),
        ("noeviction", "allkeys-lru", True),
        ("allkeys-lru", "allkeys-lru", False),
    ],
)
def test_scale_in_that_evicts_keys_of_a_store_needs_consent(before: str, after: str, *, needs_consent: bool) -> None:
    settings = {"maxmemory-policy": after}
    full = overfull(THREE, view_with_usage(0.8, before, expiring=0.5), settings=settings)
    assert ("set THE LINE" in repr(eviction_blocked(full, "THE LINE"))) is needs_consent
    assert eviction_blocked(full, "") is None
    roomy = overfull(THREE, view_with_usage(0.5, before, expiring=0.5), settings=settings)
    assert eviction_blocked(roomy, "THE LINE") is None


def test_eviction_policy_in_spec_is_used() -> None:
    assert capacity_blocked(overfull(THREE, view_with_usage(0.8), settings={"maxmemory-policy": "allkeys-lfu"})) is None


def test_estimate_uses_key_counts_not_slot_counts() -> None:
    """If one slot holds nearly all keys of shard 0, its other slots fit anywhere."""
    layout = (SlotSet.span(0, 0), FOUR.layout[1] | SlotSet.span(1, 4095), *FOUR.layout[2:])
    assert overfull(explicit(layout), view_with_usage(0.8), dict.fromkeys(range(1, 4096), 0)) == ()
    (one,) = overfull(explicit(layout), view_with_usage(0.8))
    assert one.shard == 1
    assert capacity_blocked([one]) is not None


def test_shard_with_net_outflow_is_never_overfull() -> None:
    """The migration reduces its memory usage, however high that is."""
    layout = (
        SlotSet.span(0, 2000) | SlotSet.span(4096, 4100),
        SlotSet.span(2001, 4095) | SlotSet.span(4101, 8191),
        *FOUR.layout[2:],
    )
    observed = view_with_usage(0.2)
    full = Memory(LIMIT, "noeviction", used=2 * LIMIT, data=2 * LIMIT, keys=4096)
    assert [one.shard for one in overfull(explicit(layout), change(observed, Member(0, 0), memory=full))] == [1]


def test_new_shard_is_checked_against_spec_settings() -> None:
    """During a preview, a new shard has no servers to query."""
    five = replace(
        FOUR, shards=5, layout=(*(SlotSet.span(n, n) for n in range(4)), SlotSet.span(4, 16383)), explicit=True
    )
    observed = absent(
        ClusterView({**view_with_usage(0.8).outcomes, Member(4, 0): view_with_usage(0.8).outcomes[Member(0, 0)]}),
        Member(4, 0),
    )
    assert overfull(five, observed) == ()
    (one,) = overfull(five, observed, settings={"maxmemory": str(LIMIT), "maxmemory-policy": "noeviction"})
    assert one.shard == 4


def test_misplaced_slots_are_accepted_with_keep_slots() -> None:
    observed = view_with_usage(0.8)
    for spec in (THREE, explicit((FOUR.layout[1], FOUR.layout[0], *FOUR.layout[2:]))):
        assert isinstance(plan(replace(spec, allow_migration=False), observed), Blocked)
        assert isinstance(plan(replace(spec, keep_slots=True), observed), Done)


def test_new_shard_stays_empty_while_keep_slots_is_set() -> None:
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


def test_parse_memory_excludes_transient_usage() -> None:
    info = {
        "used_memory": "50000000",
        "used_memory_startup": "2000000",
        "mem_clients_normal": "3000000",
        "mem_replication_backlog": "10000000",
        "maxmemory": "100000000",
        "maxmemory_policy": "volatile-lru",
    }
    assert parse_memory({**info, "db0": "keys=9,expires=3"}) == Memory(LIMIT, "volatile-lru", 47 * MB, 34_750_000, 9, 3)
    assert parse_memory({"db0": "keys=9,expires=3"}) is None
