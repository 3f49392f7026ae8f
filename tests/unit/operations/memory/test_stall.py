"""The warning about a full sync that would stall writes."""

import pytest

from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Member
from valkeyctl.operations.memory.stall import WriteLoad, describe_stall

GIB, PRIMARY = 1024 * MIB, Member(0, 0)


def load(limit: int, data: int, writes_per_s: int, value_bytes: int = 1000) -> WriteLoad:
    budget = MemoryBudget(limit)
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
    [(load(8 * GIB, 5 * GIB, 10_000), 78), (load(8 * GIB, 2 * GIB, 500, 100_000), 30)],
    ids=["copy-on-write", "the replica's buffer"],
)
def test_warning_has_a_limit_that_avoids_the_stall(busy: WriteLoad, stall_s: int) -> None:
    warning, limit = describe_stall({PRIMARY: busy}, {PRIMARY: 8 * GIB}), busy.sufficient_limit
    assert all(fact in warning for fact in ("s0-0", f"about {stall_s} s", f"{limit // MIB}Mi", "5734mb")), warning
    buffer = MemoryBudget(limit, busy.memory.limit).replication_buffer
    assert WriteLoad(busy.memory, busy.writes_per_s, busy.bytes_per_s, buffer).stall_s(limit) == 0
