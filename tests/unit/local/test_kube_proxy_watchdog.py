"""The watchdog restarts kube-proxy only on nodes where DNS has been failing for long enough."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from local.cluster import kube_proxy_watchdog
from local.cluster.cluster import Cluster
from local.cluster.health import Problem


class FakeMachine:
    def __init__(self, name: str) -> None:
        self.name = name
        self.calls: list[tuple[str, bool]] = []

    def enabled(self) -> dict[str, bool]:
        return {"kube-proxy": True, "kubelet": True}

    def enable(self, service: str, *, on: bool) -> None:
        self.calls.append((service, on))


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    now = SimpleNamespace(s=0.0)
    monkeypatch.setattr(kube_proxy_watchdog, "time", SimpleNamespace(monotonic=lambda: now.s))
    return now


def test_kube_proxy_is_restarted_repeatedly_while_dns_keeps_failing(clock: SimpleNamespace) -> None:
    machines = [FakeMachine(f"node{number}") for number in (1, 2, 3)]
    watchdog = kube_proxy_watchdog.KubeProxyWatchdog(cast("Cluster", cast("Any", SimpleNamespace(machines=machines))))
    problems = [Problem("DNS timed out", node, service_unreachable=True) for node in ("node2", "node3")]
    problems.append(Problem("kubelet is stopped", "node1"))
    watchdog(problems)
    clock.s = 5.0
    watchdog(problems[1:])  # node2 recovered without a restart.
    clock.s = 11.0
    watchdog(problems)
    restart = [("kube-proxy", False), ("kube-proxy", True)]
    assert [machine.calls for machine in machines] == [[], [], restart]
    clock.s = 20.0
    watchdog(problems[1:])
    assert machines[2].calls == restart, "a restart resets the timer"
    clock.s = 22.0
    watchdog(problems[1:])
    assert machines[2].calls == restart * 2
    assert machines[1].calls == []
