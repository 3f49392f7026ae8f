"""The whole rollout of three Sentinels on a simulated clock: its order, its waits, and what stops it."""

import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest

from tests.unit.clock import Clock
from tests.unit.operations.templated_pods import VARIABLE, Object, Shard, restarted, template
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import DNS_CACHE_S, Member
from valkeyctl.dataplane.sentinel.model import sentinel
from valkeyctl.operations.inputs.props import SentinelInputs
from valkeyctl.operations.plan.sentinels import Monitored, PrimaryStatus
from valkeyctl.operations.steps.rollout import evict, sentinels

NAME = "sessions-s0"
OWN_BUDGET = f"The disruption budget {NAME} needs 2 healthy pods and has 2 currently"
UNREADY_SIDECAR = {"name": "logger", "ready": False, "state": {"running": {}}}


class SentinelPods(Shard):
    """Outdated Sentinels whose successors start at once. `on_start` receives the ordinal of each."""

    set_name = NAME

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(is_recorded=False)
        self.declare(template(**VARIABLE))
        self.clock = Clock()
        self.clock.now = 0.0
        self.engine = Mock()
        self.on_start: Callable[[int], object] = lambda _ordinal: None
        self.primary = PrimaryStatus(3)
        self.rejecting: list[str] = []
        self.refusal = ""
        self.silent: set[int] = set()
        self.removed_at: dict[int, float] = {}
        self._listed_at: float | None = None
        self.api.now = lambda: datetime.now(tz=UTC) + timedelta(seconds=self.clock.now)
        monkeypatch.setattr(time, "monotonic", self.clock.monotonic)
        monkeypatch.setattr(time, "sleep", self.clock.sleep)
        monkeypatch.setattr(evict, "evict", self._evict)
        monkeypatch.setattr(evict, "delete_pod", self._delete)
        for name in ("WatchedSentinels", "SentinelAuthCheck"):
            monkeypatch.setattr(sentinels, name, Mock(return_value=self))
        for name in ("kube_client", "disown_template_defaults", "CodeStore"):
            monkeypatch.setattr(sentinels, name, Mock())

    def roll_out(self, timeout_s: float = 100.0) -> None:
        inputs = SentinelInputs(namespace="valkey", set_name=NAME, replicas=3, timeout_s=timeout_s)
        sentinels.roll_out_sentinels(inputs, self.engine)

    def member_of(self, pod: Object) -> Member:
        return sentinel(int(pod["metadata"]["name"][-1]))

    def workload(self) -> Object:
        return self.statefulset

    def expire(self) -> None:
        self._listed_at = self.clock.now

    def close(self) -> None:
        pass

    def query(self) -> tuple[Mapping[Member, Monitored], frozenset[Member]]:
        responding = (ordinal for ordinal in range(3) if ordinal not in self.silent)
        return {sentinel(ordinal): {"orders": self.primary} for ordinal in responding}, frozenset()

    def servers_rejecting_password(self) -> list[str]:
        return self.rejecting

    def add_unready_sidecar(self, ordinal: int) -> None:
        self.manifests[ordinal]["status"]["containerStatuses"].append(UNREADY_SIDECAR)

    def set_quota(self, *, hard: int, used: int) -> None:
        status = {"hard": {"pods": str(hard)}, "used": {"pods": str(used)}}
        quota = {"metadata": {"name": "team"}, "spec": {}, "status": status}
        self.api.items = lambda path, *_: [quota] if path.endswith("/resourcequotas") else []
        self.api.get = lambda _path: {"data": self.statefulset}  # The ControllerRevision.

    def _evict(self, api: object, namespace: str, pod: str, **_: object) -> str:
        if not self.refusal:
            self._delete(api, namespace, pod)
        return self.refusal

    def _delete(self, _api: object, _namespace: str, pod: str, **_: object) -> None:
        assert self._listed_at == self.clock.now, "the watched view is not enough to remove a Pod"
        ordinal = int(pod[-1])
        self.removed_at[ordinal] = self.clock.now
        self.create(ordinal, -int(self.clock.now))
        self.on_start(ordinal)


@pytest.fixture
def pods(monkeypatch: pytest.MonkeyPatch) -> SentinelPods:
    return SentinelPods(monkeypatch)


def test_last_sentinel_stays_until_dns_caches_have_a_new_one(pods: SentinelPods) -> None:
    pods.roll_out()
    assert [call.args[0] for call in pods.engine.info.mock_calls] == [f"sentinel-{n}: replaced Pod" for n in (2, 1, 0)]
    assert pods.engine.debug.call_args.args[0].startswith("rollout: replace sentinel-0: the Sentinel is outdated")
    assert pods.removed_at[1] < 1
    assert DNS_CACHE_S / 2 < pods.removed_at[0] < DNS_CACHE_S + 2
    assert "DNS caches to get the new address of Pod sessions-s0-" in pods.engine.progress.call_args.args[0]


@pytest.mark.parametrize(
    ("obstacle", "reason"),
    [
        (lambda pods: pods.statefulset["metadata"].update(generation=9), "the StatefulSet controller to observe"),
        (lambda pods: pods.rejecting.append("orders-s0-1"), "orders-s0-1 to accept the Sentinels' new password"),
    ],
    ids=["controller", "password"],
)
def test_no_sentinel_is_replaced_during_a_wait_and_the_timeout_names_it(
    pods: SentinelPods, obstacle: Callable[[SentinelPods], None], reason: str
) -> None:
    obstacle(pods)
    with pytest.raises(DeadlineExceededError, match=f"Sentinel rollout timed out after 3 s .*waiting for {reason}"):
        pods.roll_out(timeout_s=3)
    assert not pods.removed_at


def test_unhealthy_name_delays_the_rollout_once_and_is_named_in_one_warning(pods: SentinelPods) -> None:
    pods.primary = PrimaryStatus(3, down=True)
    pods.roll_out()
    assert 0 <= pods.removed_at[2] - sentinels.UNHEALTHY_NAME_TIMEOUT_S < 1
    pods.engine.warn.assert_called_once_with(
        "replacing Sentinels although orders has been unhealthy for 60 s: the primary is down"
    )


@pytest.mark.parametrize(
    ("fault", "error", "message"),
    [
        (lambda pods: pods.crash(2, restarted("sentinel")), BlockedError, "^the new Pod sessions-s0-2 has crashed"),
        (lambda pods: pods.declare(template(restart="again")), BlockedError, "^Pod sessions-s0-2 is outdated again"),
        (lambda pods: pods.add_unready_sidecar(2), DeadlineExceededError, "container logger of Pod sessions-s0-2"),
    ],
    ids=["crash", "outdated again", "sidecar"],
)
def test_broken_canary_costs_one_sentinel(
    pods: SentinelPods, fault: Callable[[SentinelPods], None], error: type[Exception], message: str
) -> None:
    pods.on_start = lambda _ordinal: fault(pods)
    with pytest.raises(error, match=message):
        pods.roll_out(timeout_s=3)
    assert list(pods.removed_at) == [2]


def test_rollout_stops_if_a_quota_would_reject_the_next_sentinel(pods: SentinelPods) -> None:
    pods.on_start = lambda _ordinal: pods.set_quota(hard=6, used=7)
    with pytest.raises(BlockedError, match="stopped before Pod sessions-s0-1: ResourceQuota team has no room"):
        pods.roll_out()
    assert list(pods.removed_at) == [2]


def test_quota_that_is_exactly_full_allows_the_rollout(pods: SentinelPods) -> None:
    pods.set_quota(hard=7, used=7)
    pods.roll_out()
    assert list(pods.removed_at) == [2, 1, 0]


def test_error_for_a_sentinel_that_cannot_start_has_the_cause(pods: SentinelPods) -> None:
    def fail_to_pull(ordinal: int) -> None:
        waiting = {"reason": "ErrImagePull", "message": "not found"}
        pods.manifests[ordinal]["status"]["containerStatuses"] = [{"name": "sentinel", "state": {"waiting": waiting}}]
        pods.silent.add(ordinal)

    pods.on_start = fail_to_pull
    with pytest.raises(BlockedError, match="Pods cannot start: sessions-s0-2") as raised:
        pods.roll_out()
    assert raised.value.cause == "sessions-s0-2: ErrImagePull (not found)"


@pytest.mark.parametrize(
    ("refusal", "has_failing_sidecar", "expected"),
    [(OWN_BUDGET, True, [2]), (OWN_BUDGET, False, []), (OWN_BUDGET.replace(NAME, "other"), True, [])],
    ids=["failing sidecar", "healthy", "foreign budget"],
)
def test_own_budget_is_bypassed_only_for_a_failing_sidecar(
    pods: SentinelPods, refusal: str, expected: list[int], *, has_failing_sidecar: bool
) -> None:
    pods.refusal = refusal
    if has_failing_sidecar:
        pods.add_unready_sidecar(2)
    with pytest.raises(BlockedError, match="was refused for"):
        pods.roll_out(timeout_s=3)
    assert list(pods.removed_at) == expected
