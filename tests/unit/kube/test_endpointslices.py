"""Tests of the EndpointSlices of a replication group's read-write and read-only Services."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiNotFoundError
from valkeyctl.kube.endpointslices import (
    desired_endpoints,
    ensure_endpoints,
    pods_in,
    slice_path,
    with_endpoints,
    write_endpoints,
)

OWNER = "acme/valkey/prod/sessions"
RW, RO = slice_path("valkey", "sessions-rw"), slice_path("valkey", "sessions-ro")


def endpoint(ordinal: int) -> Endpoint:
    return Endpoint(Member(0, ordinal), f"sessions-s0-{ordinal}", f"host-{ordinal}", f"10.0.0.{ordinal + 1}")


def test_rw_points_to_primary_and_ro_to_replicas() -> None:
    desired = desired_endpoints(endpoint(1), [endpoint(2), endpoint(1), endpoint(0)])
    assert desired.rw == (endpoint(1),)
    assert desired.ro == (endpoint(0), endpoint(2))


def test_unknown_primary_changes_nothing(fake: FakeApi, api: Api) -> None:
    ensure_endpoints(api, "valkey", "sessions", OWNER, architecture="replica")
    write_endpoints(api, "valkey", "sessions", desired_endpoints(endpoint(0), [endpoint(1)]))
    before = dict(fake.objects)
    assert write_endpoints(api, "valkey", "sessions", desired_endpoints(None, [endpoint(1)])) == ()
    assert fake.objects == before


def test_slices_are_created_once_and_written_only_on_change(fake: FakeApi, api: Api) -> None:
    with pytest.raises(ApiNotFoundError):
        write_endpoints(api, "valkey", "sessions", desired_endpoints(endpoint(0), []))
    service = {"spec": {"ipFamilies": ["IPv6"]}}
    fake.put("/api/v1/namespaces/valkey/services/sessions-ro", service)
    for _ in range(2):
        ensure_endpoints(api, "valkey", "sessions", OWNER, architecture="replica")
    assert fake.objects[RW]["addressType"] == "IPv4"
    assert fake.objects[RO]["addressType"] == "IPv6"
    assert fake.objects[RW]["metadata"]["labels"]["kubernetes.io/service-name"] == "sessions-rw"
    assert write_endpoints(api, "valkey", "sessions", desired_endpoints(endpoint(0), [endpoint(1)])) == (
        "sessions-rw: s0-0",
        "sessions-ro: s0-1",
    )
    assert write_endpoints(api, "valkey", "sessions", desired_endpoints(endpoint(0), [endpoint(1)])) == ()
    assert pods_in(fake.objects[RW]) == ("sessions-s0-0",)
    assert fake.objects[RW]["ports"] == [{"name": "valkey", "port": 6379, "protocol": "TCP"}]


def test_changed_pod_address_updates_slice() -> None:
    first = with_endpoints({"metadata": {"namespace": "valkey"}}, [endpoint(0)])
    assert first is not None
    assert with_endpoints(first, [endpoint(0)]) is None
    moved = Endpoint(endpoint(0).member, endpoint(0).pod, endpoint(0).host, "10.9.9.9")
    again = with_endpoints(first, [moved])
    assert again is not None
    assert again["endpoints"][0]["addresses"] == ["10.9.9.9"]


def test_fields_added_by_api_server_are_not_a_change() -> None:
    existing = with_endpoints({"metadata": {"namespace": "valkey"}}, [endpoint(0)])
    assert existing is not None
    existing["endpoints"][0]["nodeName"] = "node"
    existing["ports"][0]["appProtocol"] = None
    assert with_endpoints(existing, [endpoint(0)]) is None


def test_concurrent_write_causes_conflict(fake: FakeApi, api: Api) -> None:
    ensure_endpoints(api, "valkey", "sessions", OWNER, architecture="replica")

    def concurrent_write(method: str, path: str) -> None:
        if method == "PUT" and path == RW:
            fake.fault = lambda _method, _path: None
            fake.put(RW, {**fake.objects[RW], "metadata": dict(fake.objects[RW]["metadata"])})

    fake.fault = concurrent_write
    with pytest.raises(ApiConflictError):
        write_endpoints(api, "valkey", "sessions", desired_endpoints(endpoint(0), []))
    assert pods_in(fake.objects[RW]) == ()


def test_explicit_ip_family_needs_no_service_access(fake: FakeApi, api: Api) -> None:
    fake.fault = lambda _method, path: 403 if "/services/" in path or path.endswith("/endpointslices") else None
    created = ensure_endpoints(api, "valkey", "sessions", OWNER, architecture="replica", family="IPv6")
    assert created == ("sessions-rw", "sessions-ro")
    assert fake.objects[RW]["addressType"] == "IPv6"
    assert ensure_endpoints(api, "valkey", "sessions", OWNER, architecture="replica", family="IPv6") == ()


@pytest.mark.parametrize("zone_hints", [True, False])
def test_only_requested_hints_are_written(fake: FakeApi, api: Api, *, zone_hints: bool) -> None:
    ensure_endpoints(api, "valkey", "sessions", OWNER, architecture="replica", zone_hints=zone_hints)
    primary, replica = (replace(endpoint(ordinal), zone="north") for ordinal in (0, 1))
    write_endpoints(api, "valkey", "sessions", desired_endpoints(primary, [replica]))
    hints = [fake.objects[path]["endpoints"][0].get("hints") for path in (RW, RO)]
    assert hints == [None, {"forZones": [{"name": "north"}]} if zone_hints else None]


def test_writer_without_zones_keeps_a_hint_until_the_pod_moves(fake: FakeApi, api: Api) -> None:
    def write(*replicas: Endpoint) -> list[str | None]:
        write_endpoints(api, "valkey", "sessions", desired_endpoints(endpoint(0), replicas))
        return [entry.get("zone") for entry in fake.objects[RO]["endpoints"]]

    ensure_endpoints(api, "valkey", "sessions", OWNER, architecture="replica", zone_hints=True)
    replica = replace(endpoint(1), node_name="node1")
    assert write(replace(replica, zone="north")) == ["north"]
    assert write(replica, endpoint(2)) == ["north", None]
    assert write(replace(replica, node_name="node2"), endpoint(2)) == [None, None]
