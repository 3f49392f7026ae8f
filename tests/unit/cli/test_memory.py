"""Tests for the conditions about `maxmemory` and the containers' memory limits."""

import pytest

from tests.unit.dataplane.cluster.views import S00, S01, S10, absent, change, formed
from valkeyctl.cli.memory import limit_conditions, memory_conditions, sentinel_memory_conditions
from valkeyctl.cli.overrides.setting import _warnings
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.dataplane.sentinel.model import SentinelView, sentinel
from valkeyctl.dataplane.view import ClusterView, Status
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.observe.limits import PodLimits

MB = 1_000_000


def with_memory(view: ClusterView, policy: str, used: int, *, expiring: int = 0) -> ClusterView:
    """Return `view` with both members of shard 0 using `used` MB of 100 MB."""
    memory = Memory(100 * MB, policy, expiring=expiring, counted=used * MB)
    return change(change(view, S00, memory=memory), S01, memory=memory)


def test_evictions_of_a_sentinel_are_reported_with_the_setting() -> None:
    def view(ordinal: int, evicted_clients: int) -> SentinelView:
        endpoint = Endpoint(sentinel(ordinal), f"t-sentinel-{ordinal}", "host", "10.1.0.1", 26379)
        return SentinelView(endpoint, "a" * 40, "9.1.2", evicted_clients=evicted_clients)

    assert sentinel_memory_conditions([view(0, 0), *formed().view().outcomes.values()]) == ()
    (condition,) = sentinel_memory_conditions([view(0, 0), view(1, 5300)])
    assert (condition.status, condition.reason) == (Status.FALSE, "ClientsEvicted")
    assert condition.message.startswith(f"{sentinel(1)} has closed 5,300 connections")
    assert "`sentinel.resources.limits.memory`" in condition.message


def test_full_primary_is_reported_with_remedy() -> None:
    observed = with_memory(absent(formed().view(), S10), "noeviction", 100)
    (condition,) = memory_conditions(observed.outcomes.values())
    assert (condition.type, condition.status) == ("MemoryAvailable", Status.FALSE)
    assert condition.message.startswith("s0-0 uses about 100 of 100 MB of its `maxmemory`, and `noeviction` ")
    assert "s0-1" not in condition.message, "replicas receive no writes"
    assert "`config.maxmemory`" in condition.message


@pytest.mark.parametrize(
    ("policy", "used", "expiring", "rejects_writes"),
    [
        ("noeviction", 98, 0, False),
        ("volatile-lru", 100, 0, True),
        ("volatile-lru", 100, 9, False),
        ("allkeys-lru", 100, 0, False),
    ],
)
def test_condition_depends_on_eviction_policy(policy: str, used: int, expiring: int, *, rejects_writes: bool) -> None:
    observed = with_memory(formed().view(), policy, used, expiring=expiring)
    assert bool(memory_conditions(observed.outcomes.values())) is rejects_writes


def test_server_without_maxmemory_is_never_full() -> None:
    observed = change(formed().view(), S00, memory=Memory(0, "noeviction", counted=MB))
    assert memory_conditions(observed.outcomes.values()) == ()


def limit_messages(limits: PodLimits, *, resident: int = 0, maxmemory: int = 0, killed: str = "") -> dict[str, str]:
    """Return the messages by reason, for two members with these limits. The other sizes are in MiB, and for s0-0."""
    default = MemoryBudget(limits.actual or 0).maxmemory
    memory = Memory(maxmemory * MIB or default, "allkeys-lru", resident=resident * MIB)
    pod = PodState(S00, "sessions-s0-0", "Running", container=killed, recent_oom_kill=killed and "OOMKilled")
    outcomes = change(formed().view(), S00, memory=memory).outcomes
    return {found.reason: found.message for found in limit_conditions({S00: limits, S01: limits}, outcomes, [pod])}


@pytest.mark.parametrize(("limit", "resident"), [(32, 33), (64, 57), (256, 200), (8192, 6300)])
def test_full_cache_with_default_settings_has_no_condition(limit: int, resident: int) -> None:
    assert limit_messages(PodLimits(limit * MIB, limit * MIB), resident=resident) == {}


@pytest.mark.parametrize(
    ("limits", "reason", "fact"),
    [
        (PodLimits(256 * MIB, 128 * MIB), "LowerThanSpec", "s0-0 and 1 more is 128Mi, and the spec has 256Mi"),
        (PodLimits(None, 128 * MIB), "LowerThanSpec", "the spec has none"),
        (PodLimits(256 * MIB, 1024 * MIB), "HigherThanSpec", "does not raise `maxmemory`"),
    ],
)
def test_limit_that_differs_from_the_spec_is_reported_once(limits: PodLimits, reason: str, fact: str) -> None:
    messages = limit_messages(limits)
    assert list(messages) == [reason]
    assert fact in messages[reason]


def test_limit_that_kubernetes_rounds_up_is_as_specified() -> None:
    assert not limit_messages(PodLimits(1288490188, 1288490189))


def test_small_headroom_gets_a_suggested_limit() -> None:
    limits = PodLimits(256 * MIB, 256 * MIB)
    for messages, fact in (
        (limit_messages(limits, resident=230), "s0-0 uses 90%"),
        (limit_messages(limits, maxmemory=240), "`maxmemory` of 94%"),
        (limit_messages(limits, killed="server"), "OOM-killed"),
    ):
        assert fact in messages["NearLimit"]
        assert "512Mi" in messages["NearLimit"]
    assert limit_messages(limits, killed="agent") == {}


@pytest.mark.parametrize(
    ("spec_mib", "override_mib", "warns"), [(825, 700, False), (825, 900, True), (518, 700, True), (400, 500, False)]
)
def test_config_set_warns_of_headroom_only_if_it_takes_some(spec_mib, override_mib, warns):
    """At 1Gi, Valkey 9.2 has a default of 825 MiB, so an override below it leaves more room."""
    lines = _warnings("maxmemory", str(override_mib * MIB), str(spec_mib * MIB), 1024 * MIB)
    assert any("of the memory limit" in line for line in lines) is warns
