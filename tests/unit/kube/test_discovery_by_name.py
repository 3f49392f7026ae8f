"""Tests of the agent's Pod discovery, which reads Pods by name and caches them."""

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import (
    PODS,
    SETS,
    pod,
    store,
    terminating,
    unschedulable,
    waiting,
    without_owner,
    workload,
)
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError, ApiForbiddenError
from valkeyctl.kube.pods.discovery import FOUND_TTL_S, MISSING_TTL_S, NamedMemberDiscovery
from valkeyctl.kube.pods.state import read_pod_states

MEMBERS = [Member(shard, ordinal) for shard in range(2) for ordinal in range(2)]


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def discovery(api: Api, fake: FakeApi, clock: Clock) -> NamedMemberDiscovery:
    for member in MEMBERS:
        fake.put(f"{PODS}/sessions-{member}", pod(member.shard, member.ordinal))
    return NamedMemberDiscovery(api, "valkey", "sessions", MEMBERS, 6379, now=clock)


def test_pods_are_read_by_name_and_cached(discovery: NamedMemberDiscovery, fake: FakeApi, clock: Clock) -> None:
    del fake.objects[f"{PODS}/sessions-s1-1"]
    assert Member(1, 1) not in discovery()
    assert {path for _, path in fake.seen} == {f"{PODS}/sessions-{member}" for member in MEMBERS}
    fake.seen.clear()
    discovery()
    assert fake.seen == []
    clock.now += MISSING_TTL_S
    discovery()
    assert fake.seen == [("GET", f"{PODS}/sessions-s1-1")], "a missing Pod has a shorter TTL"
    clock.now += FOUND_TTL_S
    discovery()
    assert len(fake.seen) == 1 + len(MEMBERS)


def test_recreated_pod_is_found_at_new_address(discovery: NamedMemberDiscovery, fake: FakeApi, clock: Clock) -> None:
    discovery()
    del fake.objects[f"{PODS}/sessions-s0-1"]
    clock.now += FOUND_TTL_S
    assert Member(0, 1) not in discovery()
    fake.put(f"{PODS}/sessions-s0-1", pod(0, 1, podIP="10.9.9.9", containerStatuses=[]))
    clock.now += MISSING_TTL_S
    assert discovery()[Member(0, 1)].address == "10.9.9.9", "found before its container status is reported"


def test_skip_forbidden_returns_readable_pods(discovery: NamedMemberDiscovery, api: Api, fake: FakeApi) -> None:
    lenient = NamedMemberDiscovery(api, "valkey", "sessions", MEMBERS, 6379, skip_forbidden=True)
    fake.fault = lambda _method, path: 403 if "sessions-s1" in path else None
    assert set(lenient()) == {Member(0, 0), Member(0, 1)}
    assert lenient.forbidden_members == (Member(1, 0), Member(1, 1))
    with pytest.raises(ApiForbiddenError):
        discovery()
    fake.fault = lambda _method, _path: 403
    with pytest.raises(ApiForbiddenError):
        NamedMemberDiscovery(api, "valkey", "sessions", MEMBERS, 6379, skip_forbidden=True)()


def test_terminating_and_foreign_pods_are_excluded(discovery: NamedMemberDiscovery, fake: FakeApi) -> None:
    exited = pod(0, 1, containerStatuses=[{"name": "server", "state": {"terminated": {"exitCode": 0}}}])
    store(fake, terminating(pod(0, 0)), terminating(exited), without_owner(pod(1, 0), {}))
    assert sorted(discovery()) == [Member(1, 1)]
    assert discovery.terminating_members() == {Member(0, 0)}, "its server may still run on a lost node"


def test_api_error_is_not_an_empty_result(discovery: NamedMemberDiscovery, fake: FakeApi, clock: Clock) -> None:
    fake.fault = lambda _method, _path: 500
    with pytest.raises(ApiBusyError):
        discovery()
    fake.fault = lambda _method, _path: None
    assert len(discovery()) == len(MEMBERS)


def test_pod_diagnosis_works_without_access_to_events(
    discovery: NamedMemberDiscovery, fake: FakeApi, clock: Clock
) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    fake.put(f"{SETS}/sessions-s1", workload(1, revision="r2"))
    fake.put(f"{PODS}/sessions-s0-0", pod(0, 0, podIP=None, containerStatuses=waiting("ImagePullBackOff", "none")))
    fake.put(f"{PODS}/sessions-s0-1", unschedulable(0, 1, "too full"))
    del fake.objects[f"{PODS}/sessions-s1-1"]
    fake.fault = lambda _method, path: 403 if "/events" in path else None
    states = {state.pod: state for state in read_pod_states(discovery, MEMBERS)}
    assert states["sessions-s0-0"].reason == "ImagePullBackOff"
    assert states["sessions-s0-1"].message == "too full"
    assert states["sessions-s1-0"].outdated
    assert (states["sessions-s1-1"].phase, states["sessions-s1-1"].reason) == ("Absent", "")
