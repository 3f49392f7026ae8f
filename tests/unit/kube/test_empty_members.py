"""Of members without volumes that don't answer: who may have something still, by its Pod."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S00, S21, absent
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod
from valkeyctl.dataplane.model import Spec
from valkeyctl.kube.client import Api, Object
from valkeyctl.kube.discovery import MemberDiscovery, NamedMemberDiscovery, mark_members_without_data

SPEC = replace(views.SPEC, formed=True)
VIEW = absent(views.World(SPEC).view(), S21)


def server(**status: object) -> Object:
    return pod(2, 1, containerStatuses=[{"name": "server", "restartCount": 0, **status}])


def going(found: Object) -> Object:
    found["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    return found


PULLING = {"waiting": {"reason": "ImagePullBackOff"}}


@pytest.mark.parametrize(
    ("found", "blank"),
    [
        pytest.param(None, True, id="no Pod"),
        pytest.param(pod(2, 1, podIP=None, containerStatuses=[]), True, id="no room"),
        pytest.param(server(state=PULLING), True, id="no image"),
        pytest.param(server(state={"running": {}}), False, id="runs"),
        pytest.param(server(state=PULLING, lastState={"terminated": {}}), False, id="ran before"),
        pytest.param(server(state=PULLING, restartCount=1), False, id="was started again"),
        pytest.param(going(pod(2, 1, containerStatuses=[])), False, id="about to go, on a node that may be cut off"),
    ],
)
@pytest.mark.parametrize("named", [False, True], ids=["up", "agent"])
def test_who_has_no_pod_in_which_a_server_ran_has_nothing(
    api: Api,
    fake: FakeApi,
    found: Object | None,
    blank: bool,  # noqa: FBT001
    named: bool,  # noqa: FBT001
) -> None:
    fake.put(f"{PODS}/sessions-{S00}", pod(0, 0))
    if found is not None:
        fake.put(f"{PODS}/sessions-{S21}", found)
    at = (api, "valkey", "sessions")
    directory = NamedMemberDiscovery(*at, SPEC.members) if named else MemberDiscovery(*at)
    assert mark_members_without_data(SPEC, VIEW, directory).without_data == (frozenset({S21}) if blank else frozenset())


def test_on_a_volume_there_may_be_something_whatever_became_of_the_pod(api: Api, fake: FakeApi) -> None:
    persistent: Spec = replace(SPEC, persistent=True)
    assert (
        mark_members_without_data(persistent, VIEW, MemberDiscovery(api, "valkey", "sessions")).without_data
        == frozenset()
    )
    assert fake.seen == [], "nobody asks where it makes no difference"
