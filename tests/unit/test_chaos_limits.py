"""The fault campaign's limits follow a member, and are lifted in any case."""

from dataclasses import dataclass, field
from unittest.mock import Mock

import pytest

from tests.e2e.chaos.degraded import conditions, limits
from tests.e2e.chaos.plan import CLUSTER, Condition
from tests.e2e.harness.kube import Object, eventually

FOLLOW_TIMEOUT_S = 30
MEMBER = "cluster-s0-0"


@dataclass
class FakeLimit:
    """A limit on the processes `pids` that has no effect, and fails for those in `broken`."""

    pids: list[int]
    broken: set[int] = field(default_factory=set[int])
    limited: set[int] = field(default_factory=set[int])

    def targets(self, pod: Object) -> list[int]:
        del pod
        return self.pids

    def impose(self, target: int) -> None:
        if target in self.broken:
            raise PermissionError
        self.limited.add(target)

    def lift(self, target: int) -> None:
        if target in self.broken:
            raise PermissionError
        self.limited.remove(target)

    def has_effect(self, pod: Object) -> bool:
        del pod
        return False


@pytest.fixture
def instances() -> Mock:
    pod, fake = {"spec": {"nodeName": "node1"}}, Mock()
    fake.kube.get.return_value = pod
    fake.pods.return_value = {MEMBER: pod}
    fake.locate.return_value = ("node1", "10.244.1.2")
    return fake


def test_limit_follows_a_restart_and_spares_the_old_pid(instances: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FOLLOW_INTERVAL_S", 0.01)
    limit = FakeLimit([1])
    with limits.Limiter(instances, [MEMBER], limit).imposed():
        limit.pids = [2]
        eventually("the new process is limited", lambda: 2 in limit.limited, timeout_s=FOLLOW_TIMEOUT_S, pause_s=0.01)
    assert limit.limited == {1}


def test_failure_for_one_target_leaves_no_other_limited(instances: Mock) -> None:
    limit = FakeLimit([1, 2, 3], broken={2})
    with pytest.raises(PermissionError), limits.Limiter(instances, [MEMBER], limit).imposed():
        pytest.fail("the block ran without the limit")
    assert not limit.limited


def test_interrupt_lifts_the_limit(instances: Mock) -> None:
    limit = FakeLimit([1])
    with pytest.raises(KeyboardInterrupt), limits.Limiter(instances, [MEMBER], limit).imposed():
        raise KeyboardInterrupt
    assert not limit.limited


def test_condition_without_an_effect_fails_and_is_undone(instances: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    limit = FakeLimit([1])
    monkeypatch.setattr(conditions, "SlowLink", lambda: limit)
    monkeypatch.setattr(conditions, "EFFECT_TIMEOUT_S", 0)
    slow_link = conditions.Conditions(instances, {CLUSTER: MEMBER}, CLUSTER).imposed(Condition.SLOW_LINK)
    with pytest.raises(AssertionError, match=MEMBER), slow_link:
        pytest.fail("the block ran without an effect")
    assert not limit.limited
