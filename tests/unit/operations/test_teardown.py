"""What the claims of a destroyed dataset tell one that comes back to them."""

from __future__ import annotations

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.client import Api, path_of
from valkeyctl.kube.endpointslices import DesiredEndpoints, ensure_endpoints, write_endpoints
from valkeyctl.kube.labels import OWNER_ANNOTATION, RECLAIM_ANNOTATION
from valkeyctl.kube.primary_lease import (
    HolderIdentity,
    assign_holder,
    ensure_primary_lease,
    read_primary_lease,
    with_holder,
)
from valkeyctl.kube.status import InstanceStatus, ensure_status, read_status, recorded_primary, write_status
from valkeyctl.operations.teardown import read_retained_state, save_retained_state

NAMESPACE, INSTANCE, OWNER = "valkey", "sessions", "acme/valkey/prod/sessions"
CLAIMS = [f"data-sessions-s0-{ordinal}" for ordinal in range(3)]
READY = InstanceStatus("Ready", primaries={"s0": "sessions-s0-0"}, formed=True, switchover_id="monday")


def claim(fake: FakeApi, name: str, policy: str = "Retain") -> None:
    metadata = {"name": name, "namespace": NAMESPACE, "annotations": {RECLAIM_ANNOTATION: policy}}
    fake.put(path_of("v1", "persistentvolumeclaims", NAMESPACE, name), {"metadata": metadata})


def again(api: Api) -> InstanceStatus:
    """The status that an instance begins with which finds the claims."""
    api.delete(path_of("v1", "configmaps", NAMESPACE, "sessions-status"))
    ensure_status(api, NAMESPACE, INSTANCE, OWNER, initial=read_retained_state(api, NAMESPACE, CLAIMS))
    status = read_status(api, NAMESPACE, INSTANCE)
    assert status is not None
    return status


@pytest.mark.parametrize("by", ["status", "endpoints", "lease"])
def test_who_was_the_primary_last(api: Api, fake: FakeApi, by: str) -> None:
    for name in CLAIMS[:2]:  # the third is gone
        claim(fake, name)
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    if by != "status":
        # The status is behind: the role has moved since.
        ensure_endpoints(api, NAMESPACE, INSTANCE, OWNER, architecture="failover", family="IPv4")
        there = Endpoint(Member(0, 1), "sessions-s0-1", "", "10.0.0.2")
        write_endpoints(api, NAMESPACE, INSTANCE, DesiredEndpoints(rw=(there,)))
    if by == "lease":
        ensure_primary_lease(api, NAMESPACE, INSTANCE, OWNER)
        assign_holder(api, NAMESPACE, INSTANCE, Member(0, 2), candidates=())
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    found = again(api)
    assert recorded_primary(found) == ["status", "endpoints", "lease"].index(by)
    assert (found.formed, found.finished, found.switchover_id) == (True, False, "monday")


def led_by_the_second(api: Api, fake: FakeApi) -> None:
    """Clients are led to s0-1; nobody holds the Lease yet."""
    claim(fake, CLAIMS[0])
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    ensure_endpoints(api, NAMESPACE, INSTANCE, OWNER, architecture="replica", family="IPv4")
    write_endpoints(
        api, NAMESPACE, INSTANCE, DesiredEndpoints(rw=(Endpoint(Member(0, 1), "sessions-s0-1", "", "10.0.0.2"),))
    )
    ensure_primary_lease(api, NAMESPACE, INSTANCE, OWNER)


def test_a_successor_that_did_not_get_to_it_was_not_the_primary(api: Api, fake: FakeApi) -> None:
    """All Pods stopped together, in a handover: the last writes are with who was about to give the role away."""
    led_by_the_second(api, fake)
    lease = read_primary_lease(api, NAMESPACE, INSTANCE)
    assert lease is not None
    yielding = HolderIdentity(Member(0, 1), "token")
    body = with_holder(
        lease, HolderIdentity(Member(0, 2), "token"), candidates=(), previous_holder=yielding, duration_s=10
    )
    fake.put(path_of("coordination.k8s.io/v1", "leases", NAMESPACE, "sessions-primary"), body)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert recorded_primary(again(api)) == 1


def test_a_successor_that_ended_first_was_not_the_primary(api: Api, fake: FakeApi) -> None:
    """The primary's server had ended, and its agent had given the Lease away."""
    led_by_the_second(api, fake)
    for ordinal, serves in ((1, True), (2, False)):
        lease = read_primary_lease(api, NAMESPACE, INSTANCE)
        assert lease is not None
        body = with_holder(lease, HolderIdentity(Member(0, ordinal), "token"), candidates=(), is_primary=serves)
        fake.put(path_of("coordination.k8s.io/v1", "leases", NAMESPACE, "sessions-primary"), body)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert recorded_primary(again(api)) == 1


def test_a_claim_that_was_made_anew_says_whose_it_is(api: Api, fake: FakeApi) -> None:
    """Its StatefulSet made it again after it had been deleted by hand, and the next `up` refused it."""
    path = path_of("v1", "persistentvolumeclaims", NAMESPACE, CLAIMS[0])
    fake.put(path, {"metadata": {"name": CLAIMS[0], "namespace": NAMESPACE}})
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    notes = fake.objects[path]["metadata"]["annotations"]
    assert (notes[OWNER_ANNOTATION], notes[RECLAIM_ANNOTATION]) == (OWNER, "Retain")
    assert read_retained_state(api, NAMESPACE, CLAIMS)


def test_claims_that_go_too_are_told_nothing(api: Api, fake: FakeApi) -> None:
    claim(fake, CLAIMS[0], "Delete")
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert not read_retained_state(api, NAMESPACE, CLAIMS)


def test_who_never_was_ready_has_nothing_to_go_on_from(api: Api, fake: FakeApi) -> None:
    claim(fake, CLAIMS[0])
    write_status(api, NAMESPACE, INSTANCE, OWNER, InstanceStatus("Initializing"))
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert not again(api).formed


def test_a_status_that_is_there_knows_better(api: Api, fake: FakeApi) -> None:
    claim(fake, CLAIMS[0])
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    write_status(api, NAMESPACE, INSTANCE, OWNER, InstanceStatus("Ready", primaries={"s0": "sessions-s0-2"}))
    ensure_status(api, NAMESPACE, INSTANCE, OWNER, initial=read_retained_state(api, NAMESPACE, CLAIMS))
    assert recorded_primary(read_status(api, NAMESPACE, INSTANCE)) == 2
