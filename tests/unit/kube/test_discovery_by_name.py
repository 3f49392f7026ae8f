"""The directory of an agent: Pods read by name, no more often than needed, and never somebody else's."""

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, unschedulable, waiting, workload
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import FOUND_TTL_S, MISSING_TTL_S, NamedMemberDiscovery
from valkeyctl.kube.errors import ApiBusyError, ApiForbiddenError
from valkeyctl.kube.pods import read_pod_states

MEMBERS = [Member(shard, ordinal) for shard in range(2) for ordinal in range(2)]


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def directory(api: Api, fake: FakeApi, clock: Clock) -> NamedMemberDiscovery:
    for member in MEMBERS:
        fake.put(f"{PODS}/sessions-{member}", pod(member.shard, member.ordinal))
    return NamedMemberDiscovery(api, "valkey", "sessions", MEMBERS, 6379, now=clock)


def test_every_pod_with_an_address_is_where_its_member_is(directory: NamedMemberDiscovery) -> None:
    found = directory()
    assert {member: endpoint.address for member, endpoint in found.items()} == {
        Member(0, 0): "10.0.0.1",
        Member(0, 1): "10.0.0.2",
        Member(1, 0): "10.0.1.1",
        Member(1, 1): "10.0.1.2",
    }
    assert found[Member(1, 0)].host == "sessions-s1-0.sessions-headless.valkey.svc"


def test_pods_are_read_by_name_and_not_again_before_they_are_old(
    directory: NamedMemberDiscovery, fake: FakeApi, clock: Clock
) -> None:
    del fake.objects[f"{PODS}/sessions-s1-1"]
    assert Member(1, 1) not in directory()
    assert {path for _, path in fake.seen} == {f"{PODS}/sessions-{member}" for member in MEMBERS}
    fake.seen.clear()
    directory()
    assert fake.seen == []
    clock.now += MISSING_TTL_S
    directory()
    assert fake.seen == [("GET", f"{PODS}/sessions-s1-1")], "one that is missing is looked for again soon"
    clock.now += FOUND_TTL_S
    directory()
    assert len(fake.seen) == 1 + len(MEMBERS)


def test_a_pod_that_came_back_is_found_at_its_new_address(
    directory: NamedMemberDiscovery, fake: FakeApi, clock: Clock
) -> None:
    directory()
    del fake.objects[f"{PODS}/sessions-s0-1"]
    clock.now += FOUND_TTL_S
    assert Member(0, 1) not in directory()
    fake.put(f"{PODS}/sessions-s0-1", pod(0, 1, podIP="10.9.9.9", containerStatuses=[]))
    clock.now += MISSING_TTL_S
    assert directory()[Member(0, 1)].address == "10.9.9.9", "before Kubernetes has noticed that its server runs"


def test_pods_that_may_not_be_read_keep_no_other_from_being_found(
    directory: NamedMemberDiscovery, api: Api, fake: FakeApi
) -> None:
    partly = NamedMemberDiscovery(api, "valkey", "sessions", MEMBERS, 6379, skip_forbidden=True)
    fake.fault = lambda _method, path: 403 if "sessions-s1" in path else None
    assert set(partly()) == {Member(0, 0), Member(0, 1)}
    assert partly.forbidden_members == (Member(1, 0), Member(1, 1))
    with pytest.raises(ApiForbiddenError):
        directory()
    fake.fault = lambda _method, _path: 403
    with pytest.raises(ApiForbiddenError):
        NamedMemberDiscovery(api, "valkey", "sessions", MEMBERS, 6379, skip_forbidden=True)()


def test_pods_that_go_or_are_somebody_elses_are_nobody(directory: NamedMemberDiscovery, fake: FakeApi) -> None:
    going, foreign = pod(0, 0), pod(1, 0)
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    foreign["metadata"]["ownerReferences"] = []
    fake.put(f"{PODS}/sessions-s0-0", going)
    fake.put(f"{PODS}/sessions-s1-0", foreign)
    assert sorted(directory()) == [Member(0, 1), Member(1, 1)]
    assert directory.terminating_members() == {Member(0, 0)}, "its server may run on, on a node that is lost"


def test_a_pod_that_goes_and_whose_server_has_ended_is_not_dying_any_more(
    directory: NamedMemberDiscovery, fake: FakeApi
) -> None:
    gone = pod(0, 0, containerStatuses=[{"name": "server", "state": {"terminated": {"exitCode": 0}}}])
    gone["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    fake.put(f"{PODS}/sessions-s0-0", gone)
    assert not directory.terminating_members()


def test_an_api_server_that_fails_is_an_error_and_no_empty_directory(
    directory: NamedMemberDiscovery, fake: FakeApi, clock: Clock
) -> None:
    fake.fault = lambda _method, _path: 500
    with pytest.raises(ApiBusyError):
        directory()
    fake.fault = lambda _method, _path: None
    assert len(directory()) == len(MEMBERS)


def test_a_large_instance_is_read_slowly(api: Api, fake: FakeApi, clock: Clock) -> None:
    many = [Member(shard, 0) for shard in range(100)]
    for member in many:
        fake.put(f"{PODS}/sessions-{member}", pod(member.shard))
    directory = NamedMemberDiscovery(api, "valkey", "sessions", many, now=clock)
    assert len(directory()) == 100
    clock.now += FOUND_TTL_S
    directory()
    assert len(fake.seen) == 100
    clock.now += FOUND_TTL_S
    directory()
    assert len(fake.seen) == 200


def test_it_tells_what_is_wrong_with_pods_without_reading_events(
    directory: NamedMemberDiscovery, fake: FakeApi, clock: Clock
) -> None:
    fake.put(f"{SETS}/sessions-s0", workload(0))
    fake.put(f"{SETS}/sessions-s1", workload(1, revision="r2"))
    fake.put(f"{PODS}/sessions-s0-0", pod(0, 0, podIP=None, containerStatuses=waiting("ImagePullBackOff", "none")))
    fake.put(f"{PODS}/sessions-s0-1", unschedulable(0, 1, "too full"))
    del fake.objects[f"{PODS}/sessions-s1-1"]
    fake.fault = lambda _method, path: 403 if "/events" in path else None
    facts = {fact.pod: fact for fact in read_pod_states(directory, MEMBERS)}
    assert facts["sessions-s0-0"].reason == "ImagePullBackOff"
    assert facts["sessions-s0-1"].message == "too full"
    assert facts["sessions-s1-0"].outdated
    assert (facts["sessions-s1-1"].phase, facts["sessions-s1-1"].reason) == ("Absent", "")
