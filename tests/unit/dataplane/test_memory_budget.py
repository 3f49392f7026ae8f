"""The division of the memory limit, and its adaptation to a container with another limit."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from valkeyctl.dataplane.memory_budget import (
    MIB,
    OUTPUT_BUFFER_LIMIT,
    MemoryBudget,
    buffer_limits,
    fit_to_limit,
    limit_for,
    with_loan,
)
from valkeyctl.dataplane.settings import changed_settings

SPEC = MemoryBudget(256 * MIB).directives()


@given(st.integers(min_value=32 * MIB, max_value=1 << 40))
def test_a_lost_replica_does_not_delay_the_writes_of_a_full_server(limit: int) -> None:
    budget = MemoryBudget(limit)
    assert 0.6 * limit < budget.maxmemory + budget.replication_buffer < budget.throttle_at < budget.critical_at < limit


@given(st.integers(min_value=32 * MIB, max_value=1 << 40))
def test_maxmemory_of_release_0_4_keeps_its_backlog_and_its_room_for_data(limit: int) -> None:
    kept = MemoryBudget.crowded(limit)
    assert limit // 64 <= kept.backlog == MemoryBudget(limit).backlog
    assert kept.maxmemory - kept.backlog == limit * 70 // 100 - 10 * MIB
    assert MemoryBudget(limit, configured_maxmemory=limit // 2).backlog == 10 * MIB


@pytest.mark.parametrize(("limit_mib", "maxmemory_mib"), [(256, 128), (1024, 518), (4096, 2409)])
def test_default_maxmemory(limit_mib: int, maxmemory_mib: int) -> None:
    assert MemoryBudget(limit_mib * MIB).maxmemory // MIB == maxmemory_mib


@given(st.integers(min_value=0, max_value=1 << 40))
def test_suggested_limit_holds_the_data(data: int) -> None:
    budget = MemoryBudget(limit_for(data))
    assert budget.maxmemory - budget.backlog >= data - 10 * MIB


@pytest.mark.parametrize("actual", [None, 256 * MIB, 1024 * MIB])
def test_only_a_lower_limit_changes_the_settings(actual: int | None) -> None:
    assert fit_to_limit(SPEC, spec_limit=256 * MIB, actual_limit=actual) == SPEC


@pytest.mark.parametrize(("settings", "spec_limit"), [(SPEC, 256 * MIB), ({}, None), ({"maxmemory": "0"}, None)])
def test_lower_limit_keeps_as_much_data_as_it_safely_holds(settings: dict[str, str], spec_limit: int | None) -> None:
    fitted = fit_to_limit({**settings, "hz": "20"}, spec_limit=spec_limit, actual_limit=128 * MIB)
    assert fitted == {**MemoryBudget.crowded(128 * MIB).directives(), "hz": "20"}


def test_lower_values_from_the_spec_are_kept() -> None:
    own = {"maxmemory": str(MIB), "maxmemory-clients": "5%", OUTPUT_BUFFER_LIMIT: "normal 0 0 0 replica 100 50 60"}
    fitted = fit_to_limit(own, spec_limit=None, actual_limit=128 * MIB)
    assert (fitted["maxmemory"], fitted["maxmemory-clients"]) == (str(MIB), "5%")
    assert fitted[OUTPUT_BUFFER_LIMIT].startswith(f"normal {16 * MIB} 0 0 replica 100 50 60 ")


@pytest.mark.parametrize("limit", [64 * MIB, 500_000_000, 16384 * MIB])
@pytest.mark.parametrize("has_aof", [False, True])
def test_loan_is_no_drift_but_a_change_to_it_is(limit: int, *, has_aof: bool) -> None:
    desired = MemoryBudget(limit).directives()
    lent = with_loan(desired, limit // 2, has_aof=has_aof)
    clients, reply = int(lent["maxmemory-clients"]), int(buffer_limits(lent[OUTPUT_BUFFER_LIMIT])["normal"][0])
    assert min(clients, reply) > limit // 4
    assert MemoryBudget(limit).maxmemory - limit // 2 + clients + reply < MemoryBudget(limit).throttle_at
    assert int(lent["client-query-buffer-limit"]) * (4 if has_aof else 2) <= limit // 2 + limit // 8
    assert changed_settings(desired, lent) == {}
    assert "maxmemory-clients" in changed_settings(desired, {**lent, "maxmemory-clients": "0"})
    assert with_loan(desired, limit // 16, has_aof=has_aof) == desired


@pytest.mark.parametrize(
    "own",
    [
        {"maxmemory-clients": "5%"},
        {"client-query-buffer-limit": str(MIB)},
        {OUTPUT_BUFFER_LIMIT: "normal 0 0 0 replica 0 0 0"},
        {"maxmemory-clients": "0", OUTPUT_BUFFER_LIMIT: "normal 0 0 0 replica 0 0 0"},
    ],
)
def test_limits_in_config_get_no_loan(own: dict[str, str]) -> None:
    assert with_loan(SPEC | own, 150 * MIB, has_aof=False) == SPEC | own
