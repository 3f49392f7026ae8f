"""Tests of inferring from its Pod that an unreachable member without a volume has no data."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S00, S21, absent
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod, terminating
from valkeyctl.dataplane.model import ClusterSpec
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.pods.discovery import MemberDiscovery, NamedMemberDiscovery
from valkeyctl.kube.pods.state import mark_members_without_data

SPEC = replace(views.SPEC, formed=True)
VIEW = absent(views.World(SPEC).view(), S21)


def server(**status: object) -> Object:
    return pod(2, 1, containerStatuses=[{"name": "server", "restartCount": 0, **status}])


PULLING = {"waiting": {"reason": "ImagePullBackOff"}}


@pytest.mark.parametrize(
    ("manifest", "empty"),
    [
        pytest.param(None, True, id="no Pod"),
        pytest.param(pod(2, 1, podIP=None, containerStatuses=[]), True, id="unschedulable"),
        pytest.param(server(state=PULLING), True, id="image pull failure"),
        pytest.param(server(state={"running": {}}), False, id="runs"),
        pytest.param(server(state=PULLING, lastState={"terminated": {}}), False, id="ran before"),
        pytest.param(server(state=PULLING, restartCount=1), False, id="restarted"),
        pytest.param(terminating(pod(2, 1, containerStatuses=[])), False, id="terminating, possibly on a lost node"),
    ],
)
@pytest.mark.parametrize("by_name", [False, True], ids=["up", "agent"])
def test_member_has_no_data_if_no_server_ran_in_its_pod(
    api: Api, fake: FakeApi, manifest: Object | None, *, empty: bool, by_name: bool
) -> None:
    fake.put(f"{PODS}/sessions-{S00}", pod(0, 0))
    if manifest is not None:
        fake.put(f"{PODS}/sessions-{S21}", manifest)
    at = (api, "valkey", "sessions")
    discovery = NamedMemberDiscovery(*at, SPEC.members) if by_name else MemberDiscovery(*at)
    assert mark_members_without_data(SPEC, VIEW, discovery).without_data == (frozenset({S21}) if empty else frozenset())


def test_member_with_volume_may_always_have_data(api: Api, fake: FakeApi) -> None:
    persistent: ClusterSpec = replace(SPEC, persistent=True)
    assert (
        mark_members_without_data(persistent, VIEW, MemberDiscovery(api, "valkey", "sessions")).without_data
        == frozenset()
    )
    assert fake.seen == [], "no Pod is read"
