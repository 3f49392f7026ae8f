"""With Lease failover, an update waits for the agents: to know an extra copy, and to finish a switchover."""

from unittest.mock import Mock

import pytest

from valkeyctl.dataplane.model import Member
from valkeyctl.operations.steps.primary import lease

PRIMARY = Member(0, 0)
EXTRA = Member(0, 2)


@pytest.fixture
def stored(monkeypatch: pytest.MonkeyPatch) -> Mock:
    stored = Mock(candidates={PRIMARY})
    monkeypatch.setattr(lease, "read_primary_lease", Mock(return_value=stored))
    return stored


@pytest.fixture
def strategy() -> lease.LeaseStrategy:
    return lease.LeaseStrategy(Mock(), Mock(), (PRIMARY, EXTRA))


def test_rollout_waits_until_the_extra_copy_is_a_candidate(stored: Mock, strategy: lease.LeaseStrategy) -> None:
    assert str(EXTRA) in strategy.pending_discovery(EXTRA)
    stored.candidates = {PRIMARY, EXTRA}
    assert not strategy.pending_discovery(EXTRA)


def test_vacant_lease_delays_nothing(stored: Mock, strategy: lease.LeaseStrategy) -> None:
    stored.holder = None
    assert not strategy.pending_discovery(EXTRA)


@pytest.mark.usefixtures("stored")
def test_wait_is_bounded(strategy: lease.LeaseStrategy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease, "DISCOVERY_TIMEOUT_S", 0.0)
    assert not strategy.pending_discovery(EXTRA)


@pytest.mark.parametrize("is_running", [True, False])
def test_update_does_not_join_a_switchover_that_an_agent_is_running(
    stored: Mock, strategy: lease.LeaseStrategy, monkeypatch: pytest.MonkeyPatch, *, is_running: bool
) -> None:
    stored.holder.member = EXTRA
    stored.previous_holder = Mock(member=PRIMARY) if is_running else None
    monkeypatch.setattr(lease, "read_failover_modes", Mock(return_value={}))
    monkeypatch.setattr(strategy, "_switch_over_through_agent", wait := Mock())
    loop = Mock()
    strategy.switch_over(EXTRA, PRIMARY, loop)
    assert wait.called is is_running
    assert ("wanted" in loop.reconcile.call_args.kwargs) is not is_running
