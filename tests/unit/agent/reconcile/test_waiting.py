"""The work of an agent that waits for `pulumi up` to release the Lease."""

from unittest.mock import Mock

import pytest

from tests.unit.clock import Clock
from valkeyctl.agent.reconcile import leader
from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.agent.reconcile.lock import Outcome, ReconcileLock, ReconcileResult
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.leases.reconcile import LockTiming
from valkeyctl.kube.records.overrides import Overrides

ME = Member(0, 0)
HEALTHY = HealthResult((), frozenset({ME}), Role.PRIMARY)
BROKEN = HealthResult(("s0-1 has failed",), frozenset({ME}), Role.PRIMARY)


class Waiter:
    """An agent that has seen a problem while `pulumi up` holds the Lease, in simulated time."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._clock = Clock()
        self._metadata = {"resourceVersion": "0"}
        spec = {"holderIdentity": "up", "leaseDurationSeconds": LockTiming.duration_s}
        lease = {"metadata": self._metadata, "spec": spec}
        api = Mock(get=lambda _: lease, find=lambda _: lease, replace=lambda _, body: body)
        self.read_state = Mock(return_value=Mock(members=(ME,)))
        self.repair = Mock(return_value=ReconcileResult(Outcome.HEALED))
        monkeypatch.setattr(leader, "time", self._clock)
        monkeypatch.setattr("valkeyctl.kube.leases.reconcile.time", self._clock)
        monkeypatch.setattr("valkeyctl.agent.reconcile.lock.parse_desired_state", self.read_state)
        monkeypatch.setattr("valkeyctl.agent.reconcile.lock.parse_overrides", lambda _: Overrides())
        monkeypatch.setattr(ReconcileLock, "_reconcile", self.repair)
        self._policy = Mock(labels_own_pod=False)
        local = Mock(api=lambda: api, environment=Mock(member=ME, namespace="valkey", instance="sessions"))
        self._leader = leader.Leader(local, Mock(unresponsive=()), self._policy)
        self.run(BROKEN, 30, is_renewed=True)
        self.read_state.reset_mock()

    def run(self, health: HealthResult, seconds: int, *, is_renewed: bool) -> None:
        self._policy.check_health.return_value = health
        for _ in range(seconds):
            self._clock.sleep(1)
            if is_renewed:
                self._metadata["resourceVersion"] = str(self._clock.now)
            self._leader._process(Mock(), Mock())


def test_healthy_agent_reads_the_desired_state_only_after_the_update(monkeypatch: pytest.MonkeyPatch) -> None:
    agent = Waiter(monkeypatch)
    agent.run(HEALTHY, 30, is_renewed=True)
    agent.read_state.assert_not_called()
    agent.run(HEALTHY, 30, is_renewed=False)
    agent.read_state.assert_called_once()
    agent.repair.assert_not_called()


def test_agent_repairs_once_the_lease_of_a_killed_update_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    agent = Waiter(monkeypatch)
    agent.run(HEALTHY, 10, is_renewed=True)
    agent.run(HEALTHY, LockTiming.duration_s - 4, is_renewed=False)
    agent.run(BROKEN, 2, is_renewed=False)
    agent.repair.assert_not_called()
    agent.run(BROKEN, 4, is_renewed=False)
    agent.repair.assert_called_once()
