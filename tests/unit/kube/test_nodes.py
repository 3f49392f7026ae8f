"""Tests of finding the Kubernetes node and zone of each Pod."""

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import Object, pod
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiError
from valkeyctl.kube.pods.placement import placement_of
from valkeyctl.kube.pods.state import PodState, pod_state_of

ZONE = "topology.kubernetes.io/zone"
NODES = {Member(0, 0): "node1", Member(1, 0): "node2", Member(2, 0): "node3"}


def states(*pods: Object) -> list[PodState]:
    return [pod_state_of(Member(shard, 0), one, None) for shard, one in enumerate(pods)]


def put_node(fake: FakeApi, name: str, zone: str = "") -> None:
    fake.put(f"/api/v1/nodes/{name}", {"metadata": {"labels": {ZONE: zone} if zone else {}}})


def node_requests(fake: FakeApi) -> list[str]:
    return sorted(path for _, path in fake.seen if "/nodes/" in path)


def test_each_node_is_read_once_and_zone_is_optional(api: Api, fake: FakeApi) -> None:
    put_node(fake, "node1", zone="north")
    put_node(fake, "node2")
    pods = [*states(pod(0), pod(1), pod(2)), pod_state_of(Member(0, 1), pod(0, 1), None)]
    assert placement_of(api, pods) == Placement({**NODES, Member(0, 1): "node1"}, {"node1": "north"}), (
        "node3 is deleted"
    )
    assert node_requests(fake) == [f"/api/v1/nodes/node{number}" for number in (1, 2, 3)]


def test_zone_label_on_pods_avoids_reading_nodes(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda _method, path: 403 if "/nodes/" in path else None
    labeled = [pod(shard) for shard in range(3)]
    for shard, one in enumerate(labeled):
        one["metadata"]["labels"][ZONE] = f"zone{shard}"
    zones = {"node1": "zone0", "node2": "zone1", "node3": "zone2"}
    assert placement_of(api, states(*labeled)) == Placement(NODES, zones)
    assert node_requests(fake) == []


def test_api_error_reading_nodes_raises(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda _method, path: 500 if "/nodes/" in path else None
    with pytest.raises(ApiError):
        placement_of(api, states(pod(0)))
