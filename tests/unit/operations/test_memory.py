"""Tests of the memory limits that Pods really have, of a lower limit, and of the warning about a long full sync."""

from dataclasses import replace

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import pod, store, with_memory_limit
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget, fit_to_limit
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.check.memory import (
    Measurement,
    MemorySpec,
    describe_eviction_for_forks,
    describe_unwanted_eviction,
    evaluate,
)
from valkeyctl.operations.observe.limits import PodLimits, limits_of, settings_by_shard
from valkeyctl.operations.steps.memory.stall import WriteLoad, describe_stall

MB, MEMBER = 1_000_000, Member(0, 0)
#: A server with 140 MB of data, a tenth of it with a TTL, and a limit of 256Mi.
SERVER = Memory(MemoryBudget.crowded(256 * MIB).maxmemory, "noeviction", 140 * MB, 138 * MB, keys=1000, expiring=100)
LOWER = MemorySpec(128 * MIB, MemoryBudget(128 * MIB).maxmemory)


def preview(spec: MemorySpec, server: Memory = SERVER, limit: int | None = 256 * MIB) -> str:
    return evaluate(spec, {MEMBER: server}, {MEMBER: PodLimits(limit, limit)})


@pytest.mark.parametrize(
    ("spec", "cause", "remedy"),
    [
        (LOWER, "140 MB (`maxmemory` is about 67 MB)", "Set `resources.limits.memory` to at least 320Mi, or"),
        (replace(LOWER, policy="volatile-lru"), "TTL", "320Mi"),
        (replace(LOWER, policy="allkeys-lru", eviction_blocker="paused"), "paused", "320Mi"),
        (
            MemorySpec(320 * MIB, 100 * MB),
            "140 MB (`maxmemory` is about 100 MB)",
            "Set `config.maxmemory` to at least 134mb, or",
        ),
        (MemorySpec(128 * MIB, None, "allkeys-lru"), "140 MB, which leaves no room", "320Mi"),
        (MemorySpec(128 * MIB, 130 * MB, "allkeys-lru"), "130 MB, which leaves no room", "lower `config.maxmemory`"),
    ],
    ids=["limit", "few keys expire", "pause", "maxmemory", "unlimited maxmemory", "maxmemory near the limit"],
)
def test_data_that_cannot_fit_is_refused_with_the_numbers(spec: MemorySpec, cause: str, remedy: str) -> None:
    with pytest.raises(ChangeRefusedError) as raised:
        preview(spec)
    assert cause in raised.value.cause
    assert remedy in raised.value.remedy


def test_first_limit_is_checked_too() -> None:
    with pytest.raises(ChangeRefusedError, match=r"140 MB .* 67 MB"):
        preview(LOWER, replace(SERVER, limit=0), None)


@pytest.mark.parametrize(("policy", "expiring"), [("allkeys-lru", 0), ("volatile-ttl", 700)])
def test_eviction_is_previewed_with_its_size(policy: str, expiring: int) -> None:
    line = preview(replace(LOWER, policy=policy), replace(SERVER, expiring=expiring))
    assert f"`{policy}` will evict about 73 MB" in line


HIGHER = MemorySpec(256 * MIB, SERVER.limit)


@pytest.mark.parametrize(
    ("before", "after", "memory", "used", "fact"),
    [
        ("volatile-lru", "volatile-lru", LOWER, 140 * MB, "will evict about 73 MB"),
        ("noeviction", "allkeys-lru", LOWER, 140 * MB, "will evict about 73 MB"),
        ("volatile-lru", "allkeys-lru", HIGHER, SERVER.limit, "is full"),
        ("volatile-lru", "volatile-lru", LOWER, None, "may evict"),
        ("allkeys-lfu", "allkeys-lru", LOWER, 140 * MB, ""),
        ("allkeys-lru", "allkeys-lru", LOWER, None, ""),
        ("noeviction", "noeviction", LOWER, None, ""),
        ("volatile-lru", "volatile-lru", LOWER, 10 * MB, ""),
        ("volatile-lru", "volatile-ttl", HIGHER, SERVER.limit, ""),
        ("noeviction", "allkeys-lru", HIGHER, 10 * MB, ""),
        ("noeviction", "allkeys-lru", HIGHER, None, ""),
    ],
)
def test_only_a_cache_evicts_without_consent(
    before: str, after: str, memory: MemorySpec, used: int | None, fact: str
) -> None:
    """`used` is None if the shard does not respond."""
    measured = Measurement(problem="no server of s0 responds")
    if used is not None:
        measured = Measurement(1, {MEMBER: replace(SERVER, policy=before, used=used, expiring=900)})
    eviction = describe_unwanted_eviction(replace(HIGHER, policy=before), replace(memory, policy=after), measured)
    assert fact in eviction if fact else not eviction


FORKLESS = MemorySpec(1024 * MIB, MemoryBudget.raised(1024 * MIB, 80).maxmemory, "allkeys-lru")
FORKING = replace(FORKLESS, maxmemory=MemoryBudget(1024 * MIB).maxmemory)


def with_aof(limit_mib: int) -> MemorySpec:
    return MemorySpec(limit_mib * MIB, MemoryBudget.raised(limit_mib * MIB, 60).maxmemory, "allkeys-lru")


@pytest.mark.parametrize(
    ("new", "used", "suggested"),
    [
        pytest.param(FORKING, 800 * MB, "1600Mi", id="module"),
        pytest.param(with_aof(1024), 800 * MB, "1408Mi", id="AOF"),
        pytest.param(FORKING, None, "1600Mi", id="unknown"),
        pytest.param(FORKING, 400 * MB, "", id="fits"),
        pytest.param(replace(FORKING, maxmemory=500 * MB), 800 * MB, "", id="explicit maxmemory"),
        pytest.param(
            MemorySpec(1600 * MIB, MemoryBudget(1600 * MIB).maxmemory, "allkeys-lru"), 800 * MB, "", id="more"
        ),
        pytest.param(with_aof(1408), 800 * MB, "", id="more with an AOF"),
    ],
)
def test_even_a_cache_needs_consent_to_evict_for_forks(new: MemorySpec, used: int | None, suggested: str) -> None:
    measured = Measurement(problem="no server of s0 responds")
    if used is not None:
        server = replace(SERVER, limit=FORKLESS.maxmemory, policy="allkeys-lru", used=used)
        measured = Measurement(1, {MEMBER: server})
    eviction = describe_eviction_for_forks(FORKLESS, new, measured)
    assert f"a limit of {suggested}" in eviction if suggested else not eviction


def test_store_that_holds_more_than_the_forking_share_is_refused() -> None:
    with pytest.raises(ChangeRefusedError, match="does not fit") as raised:
        preview(replace(FORKING, policy="noeviction"), replace(SERVER, limit=FORKLESS.maxmemory, used=800 * MB))
    assert "config.maxmemory" not in raised.value.remedy


def test_data_that_fits_needs_no_line() -> None:
    assert preview(MemorySpec(192 * MIB, MemoryBudget.crowded(192 * MIB).maxmemory)) == ""


def test_full_server_may_keep_its_maxmemory() -> None:
    full = replace(SERVER, used=SERVER.limit + MB)
    assert preview(MemorySpec(256 * MIB, SERVER.limit), full) == ""
    assert preview(MemorySpec(256 * MIB, SERVER.limit), full, 512 * MIB) == ""


SETTINGS = MemoryBudget(256 * MIB).directives()


def test_status_has_the_limit_during_a_resize() -> None:
    manifest = with_memory_limit(pod(0), spec=None, actual="128Mi")
    assert limits_of(manifest) == PodLimits(None, 128 * MIB, "r1")
    manifest["status"]["containerStatuses"][0]["resources"] = {"limits": {"memory": "1Gi"}}
    assert limits_of(manifest).actual == 1024 * MIB


def test_agent_that_does_not_know_the_spec_limit_keeps_the_directives() -> None:
    manifest = with_memory_limit(pod(0), spec=None, actual="128Mi")
    manifest["spec"]["initContainers"][0]["env"] = []
    assert limits_of(manifest).fit(SETTINGS) == SETTINGS


def test_page_rounding_of_the_cgroup_changes_nothing() -> None:
    limit, in_cgroup = 200_000_000, 200_000_000 // 4096 * 4096
    assert fit_to_limit(SETTINGS, spec_limit=limit, actual_limit=in_cgroup) == SETTINGS
    assert fit_to_limit(SETTINGS, spec_limit=None, actual_limit=in_cgroup) == PodLimits(None, limit).fit(SETTINGS)


def test_shard_has_the_maxmemory_of_its_smallest_remaining_pod(fake: FakeApi) -> None:
    pods = ((pod(0), "128Mi"), (pod(0, 1), "192Mi"), (pod(1), "512Mi"), (pod(2, revision="old"), "64Mi"))
    store(fake, *(with_memory_limit(manifest, spec=256 * MIB, actual=actual) for manifest, actual in pods))
    discovery = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    settings = settings_by_shard(discovery, SETTINGS, 4, "r1")
    assert [int(settings[shard]["maxmemory"]) for shard in range(4)] == [
        MemoryBudget.crowded(128 * MIB).maxmemory,
        *[128 * MIB] * 3,
    ]


GIB, PRIMARY = 1024 * MIB, Member(0, 0)


def load(limit: int, data: int, writes_per_s: int, value_bytes: int = 1000) -> WriteLoad:
    budget = MemoryBudget.crowded(limit)
    memory = Memory(budget.maxmemory, "allkeys-lru", data, data, resident=data)
    return WriteLoad(memory, writes_per_s, writes_per_s * value_bytes, budget.replication_buffer)


@pytest.mark.parametrize(
    "quiet",
    [load(8 * GIB, 5 * GIB, 0), load(8 * GIB, 5 * GIB, 2000), load(8 * GIB, 2 * GIB, 10_000)],
    ids=["no writes", "few writes", "a whole copy fits"],
)
def test_no_warning_if_the_sync_fits(quiet: WriteLoad) -> None:
    assert describe_stall({PRIMARY: quiet}, {PRIMARY: 8 * GIB}) == ""


def test_no_warning_for_a_short_sync_or_without_a_limit() -> None:
    assert describe_stall({PRIMARY: load(256 * MIB, 179 * MIB, 50_000)}, {PRIMARY: 256 * MIB}) == ""
    assert describe_stall({PRIMARY: load(8 * GIB, 5 * GIB, 50_000)}, {PRIMARY: None}) == ""


@pytest.mark.parametrize(
    ("busy", "stall_s"),
    [(load(8 * GIB, 5 * GIB, 10_000), 70), (load(8 * GIB, 2 * GIB, 500, 100_000), 31)],
    ids=["copy-on-write", "the replica's buffer"],
)
def test_warning_has_a_limit_that_avoids_the_stall(busy: WriteLoad, stall_s: int) -> None:
    warning, limit = describe_stall({PRIMARY: busy}, {PRIMARY: 8 * GIB}), busy.sufficient_limit
    assert all(fact in warning for fact in ("s0-0", f"about {stall_s} s", f"{limit // MIB}Mi", "5852mb")), warning
    buffer = MemoryBudget(limit, busy.memory.limit).replication_buffer
    assert WriteLoad(busy.memory, busy.writes_per_s, busy.bytes_per_s, buffer).stall_s(limit) == 0
