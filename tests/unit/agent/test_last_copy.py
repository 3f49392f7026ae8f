"""When a primary that is to go waits for a replica."""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any, cast

import pytest

from tests.unit.kube.pod_builders import pod
from valkeyctl.agent import prestop
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.monitor import ServerPhase, ServerState
from valkeyctl.agent.prestop import LastCopyGuard
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import Api, Object
from valkeyctl.kube.errors import ApiForbiddenError, ApiUnreachableError
from valkeyctl.kube.labels import STILL_SERVING_ANNOTATION

OWN, OTHER, WORKLOAD = "sessions-s0-0", "sessions-s0-1", "sessions-s0"
PLACE = Environment(OWN, "valkey", "sessions", "10.0.0.1", f"{OWN}.sessions-headless.valkey.svc", Member(0, 0))
ALONE = ("role:master", "connected_slaves:0", "db0:keys=3,expires=0,avg_ttl=0")


class Kubernetes:
    """As much of the API as is asked: objects by name. `silent`: it doesn't answer."""

    def __init__(self) -> None:
        self.objects: dict[str, Object] = {
            OWN: going(pod(0, podIP="10.0.0.1")),
            OTHER: pod(0, 1, podIP="10.0.0.2"),
            WORKLOAD: {"metadata": {"name": WORKLOAD}, "spec": {"replicas": 2}},
        }
        self.silent = False
        self.marks: list[bool] = []
        self.forbidden = ""

    def with_timeout(self, _answer_s: float) -> Kubernetes:
        return self

    def merge(self, path: str, patch: Object) -> Object:
        self.marks.append(patch["metadata"]["annotations"][STILL_SERVING_ANNOTATION] is not None)
        return self.objects[path.rpartition("/")[2]]

    def find(self, path: str) -> Object | None:
        if self.silent:
            raise ApiUnreachableError("nobody answers")
        name = path.rpartition("/")[2]
        if name == self.forbidden:
            raise ApiForbiddenError("it may not", status=403)
        return self.objects.get(name)


def going(item: Object, grace_s: int = 60) -> Object:
    item["metadata"] |= {"deletionTimestamp": "2026-12-24T00:01:00Z", "deletionGracePeriodSeconds": grace_s}
    return item


def copied_by(host: str) -> tuple[str, ...]:
    return (*ALONE, f"slave0:ip={host},port=6379,state=online,offset=90,lag=0")


@pytest.fixture
def kubernetes(monkeypatch: pytest.MonkeyPatch) -> Kubernetes:
    monkeypatch.setattr(prestop, "LAST_COPY_POLL_S", 0.001)
    monkeypatch.setattr(prestop, "QUERY_S", 0.0)
    monkeypatch.setattr(prestop, "UNRESPONSIVE_S", 0.001)
    return Kubernetes()


def looks(kubernetes: Kubernetes, *told: tuple[str, ...]) -> int:
    """How often the server was looked at before it may end; each look tells the next of these, in the end the last.

    One that tells nothing is silent.
    """
    seen = 0

    def look(_within_s: float) -> ServerState:
        nonlocal seen
        seen += 1
        assert seen < 100, "it waits for ever"
        lines = told[min(seen, len(told)) - 1]
        return ServerState(
            seen, ServerPhase.SERVING if lines else ServerPhase.UNRESPONSIVE, 0, 0, info="\n".join(lines).encode()
        )

    LastCopyGuard(PLACE, look, lambda: cast("Api", kubernetes), Log(to=io.StringIO())).wait(lambda: None)
    return seen


@pytest.mark.parametrize("host", ["10.0.0.2", f"{OTHER}.sessions-headless.valkey.svc"])
def test_it_waits_until_a_replica_is_in_sync(kubernetes: Kubernetes, host: str) -> None:
    assert looks(kubernetes, ALONE, ALONE, copied_by(host)) == 3
    # Meanwhile it counts as there, so that it gets its replica.
    assert kubernetes.marks == [True, False]


def test_a_server_that_is_silent_for_a_moment_is_waited_with(kubernetes: Kubernetes) -> None:
    assert looks(kubernetes, ALONE, (), (), copied_by("10.0.0.2")) == 4


def test_a_replica_that_still_reads_what_it_was_sent_saves_nothing_yet(kubernetes: Kubernetes) -> None:
    reading = tuple(line.replace("offset=90", "offset=0") for line in copied_by("10.0.0.2"))
    assert looks(kubernetes, reading, copied_by("10.0.0.2")) == 2


def test_a_replica_that_is_to_go_too_saves_nothing(kubernetes: Kubernetes) -> None:
    kubernetes.objects[OTHER] = going(kubernetes.objects[OTHER])
    assert looks(kubernetes, copied_by("10.0.0.2"), copied_by("10.0.0.2"), ("role:slave",)) == 3


def _without(name: str) -> Callable[[Any], object]:
    return lambda objects: objects.pop(name)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(_without(WORKLOAD), id="its StatefulSet is deleted"),
        pytest.param(lambda objects: going(objects[WORKLOAD]), id="its StatefulSet is being deleted"),
        pytest.param(lambda objects: objects[WORKLOAD].update(spec={"replicas": 0}), id="a pause"),
        pytest.param(lambda objects: objects[WORKLOAD].update(spec={"replicas": 1}), id="one member is all there is"),
        pytest.param(lambda objects: objects.update({OWN: pod(0)}), id="only its container is started anew"),
        pytest.param(lambda objects: going(objects[OWN], grace_s=10), id="its Pod has little time"),
    ],
)
def test_nobody_waits_in_vain(kubernetes: Kubernetes, change: Callable[[Any], object]) -> None:
    change(kubernetes.objects)
    assert looks(kubernetes, ALONE) == 1
    assert kubernetes.marks == []


def test_a_member_that_may_not_be_read_is_none_to_wait_for(kubernetes: Kubernetes) -> None:
    """An `up` takes it out."""
    kubernetes.objects[WORKLOAD]["spec"]["replicas"] = 3
    kubernetes.forbidden = f"{WORKLOAD}-2"
    assert looks(kubernetes, ALONE, copied_by("10.0.0.2")) == 2


def test_a_server_without_a_key_has_nothing_to_save(kubernetes: Kubernetes) -> None:
    assert looks(kubernetes, ALONE[:2]) == 1
    assert kubernetes.marks == []


def test_while_the_api_server_is_silent_any_replica_will_do(kubernetes: Kubernetes) -> None:
    kubernetes.silent = True
    assert looks(kubernetes, ALONE, copied_by("10.9.9.9")) == 2


def test_a_primary_that_is_silent_at_first_is_waited_for_too(
    kubernetes: Kubernetes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It forks just then, to copy everything to its replica."""
    monkeypatch.setattr(prestop, "UNRESPONSIVE_S", 5.0)
    assert looks(kubernetes, (), ALONE, copied_by("10.0.0.2")) == 3
