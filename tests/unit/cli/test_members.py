"""Tests for the `MemoryAvailable` condition of primaries that have reached `maxmemory`."""

from __future__ import annotations

import pytest

from tests.unit.dataplane.cluster.views import S00, S01, S10, absent, change, formed
from valkeyctl.cli.members import memory_conditions
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.view import Status, View

MB = 1_000_000


def with_memory(view: View, policy: str, used: int, *, expiring: int = 0) -> View:
    """Return `view` with both members of shard 0 using `used` MB of 100 MB."""
    memory = Memory(100 * MB, policy, expiring=expiring, counted=used * MB)
    return change(change(view, S00, memory=memory), S01, memory=memory)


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
def test_condition_depends_on_eviction_policy(
    policy: str,
    used: int,
    expiring: int,
    rejects_writes: bool,  # noqa: FBT001
) -> None:
    observed = with_memory(formed().view(), policy, used, expiring=expiring)
    assert bool(memory_conditions(observed.outcomes.values())) is rejects_writes


def test_server_without_maxmemory_is_never_full() -> None:
    observed = change(formed().view(), S00, memory=Memory(0, "noeviction", counted=MB))
    assert memory_conditions(observed.outcomes.values()) == ()
