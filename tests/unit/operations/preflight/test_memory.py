"""Tests of the refusal and the preview of a lower memory limit or `maxmemory`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Member
from valkeyctl.operations.memory.limits import PodLimits
from valkeyctl.operations.preflight.memory import MemorySpec, evaluate

MB, MEMBER = 1_000_000, Member(0, 0)
#: A server with 140 MB of data, a tenth of it with a TTL, and a limit of 256Mi.
SERVER = Memory(MemoryBudget(256 * MIB).maxmemory, "noeviction", 140 * MB, 138 * MB, keys=1000, expiring=100)
LOWER = MemorySpec(128 * MIB, MemoryBudget(128 * MIB).maxmemory)


def preview(spec: MemorySpec, server: Memory = SERVER, limit: int | None = 256 * MIB) -> str:
    return evaluate(spec, {MEMBER: server}, {MEMBER: PodLimits(limit, limit)})


@pytest.mark.parametrize(
    ("spec", "cause", "remedy"),
    [
        (LOWER, "140 MB (`maxmemory` is about 94 MB)", "Set `resources.limits.memory` to at least 192Mi, or"),
        (replace(LOWER, policy="volatile-lru"), "TTL", "192Mi"),
        (replace(LOWER, policy="allkeys-lru", eviction_blocker="paused"), "paused", "192Mi"),
        (
            MemorySpec(256 * MIB, 100 * MB),
            "140 MB (`maxmemory` is about 100 MB)",
            "Set `config.maxmemory` to at least 134mb, or",
        ),
        (MemorySpec(128 * MIB, None, "allkeys-lru"), "140 MB, which leaves no room", "192Mi"),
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
    with pytest.raises(ChangeRefusedError, match=r"140 MB .* 94 MB"):
        preview(LOWER, replace(SERVER, limit=0), None)


@pytest.mark.parametrize(("policy", "expiring"), [("allkeys-lru", 0), ("volatile-ttl", 500)])
def test_eviction_is_previewed_with_its_size(policy: str, expiring: int) -> None:
    line = preview(replace(LOWER, policy=policy), replace(SERVER, expiring=expiring))
    assert f"`{policy}` will evict about 46 MB" in line


def test_data_that_fits_needs_no_line() -> None:
    assert preview(MemorySpec(192 * MIB, MemoryBudget(192 * MIB).maxmemory)) == ""


def test_full_server_may_keep_its_maxmemory() -> None:
    full = replace(SERVER, used=SERVER.limit + MB)
    assert preview(MemorySpec(256 * MIB, SERVER.limit), full) == ""
    assert preview(MemorySpec(256 * MIB, SERVER.limit), full, 512 * MIB) == ""
