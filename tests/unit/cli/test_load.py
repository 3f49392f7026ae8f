"""The plans of `valkeyctl rebalance` and the advice of `valkeyctl top`, from simulated measurements."""

import re
from collections.abc import Mapping
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.large_cluster.skew import MAXMEMORY, cluster, skewed
from tests.support.budget import examples
from tests.support.specs import IN_MEMORY
from valkey_components.args.cluster import ClusterSettings
from valkeyctl.cli.load.balance import totals
from valkeyctl.cli.load.rebalance import FULL, Measurement, print_proposal, propose
from valkeyctl.cli.load.sample import ServerSample, SlotSize
from valkeyctl.cli.load.top import saturation_advice
from valkeyctl.dataplane.cluster.slots.layout import SLOTS, Layout, parse_layout
from valkeyctl.dataplane.errors import ValkeyctlError

MB = 10**6


def planned(measured: Measurement, by: str, shards: int) -> Layout:
    """Return the proposed layout, after the validation that the spec applies to it."""
    slots = propose(measured, "valkey", "sessions", by, shards).slots
    if slots is None:
        return measured.layout
    return parse_layout(ClusterSettings.model_validate(IN_MEMORY | {"shards": shards, "slots": slots}).slots or {})


def check_plan(measured: Measurement, by: str, shards: int) -> None:
    """Check that a plan is even, moves little data, is short, and that a second run proposes nothing."""
    sizes = [measured.sizes[slot].total for slot in range(SLOTS)]
    load = {"memory": sizes, "cpu": measured.cores}[by]
    after, mean = planned(measured, by, shards), sum(load) / shards
    assert all(after)
    assert max(totals(after, load)) <= (1.17 if after == measured.layout else 1.06) * mean
    assert sum(len(slots.ranges) for slots in after) <= 8 * max(shards, len(measured.layout))
    excess = sum(max(0, own - mean * (shard < shards)) for shard, own in enumerate(totals(measured.layout, load)))
    # By CPU time, a plan must not move more than if it had picked slots blindly.
    assert propose(measured, "valkey", "sessions", by, shards).moved_bytes <= (1.1 * excess / sum(load) + 0.01) * sum(
        sizes
    )
    assert planned(cluster(after, sizes, measured.cores), by, shards) == after


@settings(max_examples=examples(quick=6, full=150), deadline=None)
@given(st.integers(3, 12), st.integers(-2, 4), st.sampled_from(["memory", "cpu"]), st.integers(0, 1000))
def test_plan_evens_out_hash_tags(shards: int, added: int, by: str, seed: int) -> None:
    check_plan(skewed(shards, Random(seed)), by, max(3, shards + added))  # noqa: S311 - test data


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(128, 128), (120, 128), (128, 100)])
def test_plan_for_the_largest_cluster(before: int, after: int) -> None:
    check_plan(skewed(before, Random(1)), "cpu", after)  # noqa: S311 - test data


def with_cpu(hot: Mapping[int, float], *, full: float = 0.1, policy: str = "noeviction") -> Measurement:
    """Return three shards with evenly spread data, in which only the `hot` slots use CPU time."""
    return cluster(3, [full * MAXMEMORY * 3 / SLOTS] * SLOTS, [hot.get(slot, 0) for slot in range(SLOTS)], policy)


@pytest.mark.parametrize(
    ("hot", "peak", "moved_slots"),
    [
        ({1000: 1, 2000: 1, 4000: 1}, 1, 2),
        ({10: 5, 20: 5, 6000: 3, 7000: 3, 12000: 4, 13000: 4}, 8, 2),  # Only a swap helps.
        ({10: 1, 20: 1, 6000: 1, 12000: 1}, 2, 0),
        ({10: 1, 20: 0.05, 6000: 1, 12000: 1}, 1.05, 0),
    ],
)
def test_only_the_heavy_slots_move(hot: Mapping[int, float], peak: float, moved_slots: int) -> None:
    measured = with_cpu(hot)
    assert max(totals(planned(measured, "cpu", 3), measured.cores)) == peak
    assert propose(measured, "valkey", "sessions", "cpu", 3).moved_slots == moved_slots


def test_single_hot_slot_is_named() -> None:
    measured = with_cpu({6000: 0.9, 10: 0.05, 7000: 0.05})
    proposal = propose(measured, "valkey", "sessions", "cpu", 3)
    assert proposal.slots is None
    assert "connect sessions -n valkey --shard 1 -- cluster getkeysinslot 6000" in proposal.notes[0]
    assert all(planned(measured, "cpu", 5))


def test_slot_with_a_huge_key_stays_unless_it_migrates_atomically() -> None:
    measured = with_cpu({10: 1, 20: 1, 30: 1})
    huge = SlotSize(0.1 * MAXMEMORY, int(0.1 * MAXMEMORY))
    measured = replace(measured, sizes={**measured.sizes, 10: huge, 30: huge})
    assert 10 in (kept := planned(measured, "cpu", 3)[0])
    assert (20 in kept, 30 in kept) == (False, True)
    assert "10 (about 100 MB)" in propose(measured, "valkey", "sessions", "cpu", 3).notes[0]
    atomic = propose(replace(measured, is_atomic=True), "valkey", "sessions", "cpu", 3)
    assert max(atomic.after) < 0.34
    assert "may refuse" in atomic.notes[0]


def test_plan_respects_memory_unless_the_policy_evicts() -> None:
    busy = dict.fromkeys(range(5000), 0.001)
    measured = with_cpu(busy, full=0.8)
    used = totals(planned(measured, "cpu", 3), [size.total for size in measured.sizes.values()])
    assert used[1:] == pytest.approx([FULL * MAXMEMORY] * 2, rel=0.01)
    assert max(used) <= FULL * MAXMEMORY
    assert "90% of `maxmemory`" in propose(measured, "valkey", "sessions", "cpu", 3).notes[0]
    cache = propose(with_cpu(busy, full=1, policy="allkeys-lru"), "valkey", "sessions", "cpu", 3)
    assert max(cache.after) < 0.36
    assert "will evict" in cache.notes[0]
    assert propose(with_cpu(busy, full=1, policy="allkeys-lru"), "valkey", "sessions", "keys", 1).slots == {
        "0": "0-16383"
    }
    with pytest.raises(ValkeyctlError, match="does not fit into 3 shards"):
        propose(cluster(4, [3 * MAXMEMORY / SLOTS] * SLOTS, [0] * SLOTS), "valkey", "sessions", "keys", 3)


def test_load_that_the_sample_missed_is_reported() -> None:
    measured = with_cpu({})
    memory = [replace(measured.memory[0], data=800 * MB, used=800 * MB), *measured.memory[1:]]
    assert (
        "--shard 0 -- --memkeys"
        in propose(replace(measured, memory=memory), "valkey", "sessions", "memory", 3).notes[-1]
    )


def test_empty_cluster_is_spread_by_slots(capsys: pytest.CaptureFixture[str]) -> None:
    empty = cluster(3, [0] * SLOTS, [0] * SLOTS)
    print_proposal(propose(empty, "valkey", "sessions", "memory", 3), "sessions")
    assert capsys.readouterr().out == "There is too little data to compare the shards.\nNo change is proposed.\n"
    print_proposal(propose(empty, "valkey", "sessions", "memory", 1), "sessions")
    assert re.search("(?s)`allowFewShards: true`.*own 16,384 to 16,384 slots", capsys.readouterr().out)
    assert [len(slots) for slots in planned(empty, "memory", 4)] == pytest.approx([4096] * 4, abs=5)


@pytest.mark.parametrize(
    ("in_commands", "threads", "cpu_request", "advice"),
    [
        (0.2, 1, 4.5, "room for `io-threads: 3`"),
        (0.2, 1, 32, "room for `io-threads: 8`"),
        (0.2, 1, 2, "requests.cpu` of 3"),
        (0.2, 3, 4, "requests.cpu` of 5"),
        (0.9, 1, 8, "would not help"),
    ],
)
def test_io_threads_are_suggested_if_they_can_help(
    in_commands: float, threads: int, cpu_request: float, advice: str
) -> None:
    later = {"run_id": "a", "server_time_usec": "1000000", "eventloop_duration_cmd_sum": str(in_commands * 1e6)}
    samples = ServerSample({"run_id": "a", "server_time_usec": "0"}, threads), ServerSample(later, threads)
    assert advice in saturation_advice(*samples, cpu_request)
