"""Tests of teardown: the wait for the Pods, and the state that is saved on retained PVCs."""

from dataclasses import replace
from unittest.mock import Mock, patch

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, ensure_job_status, pod
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.endpointslices import DesiredEndpoints, ensure_endpoints, write_endpoints
from valkeyctl.kube.labels import OWNER_ANNOTATION, RECLAIM_ANNOTATION
from valkeyctl.kube.leases.primary import (
    HolderIdentity,
    assign_holder,
    ensure_primary_lease,
    read_primary_lease,
    with_holder,
)
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.status import (
    InstanceStatus,
    ensure_status,
    mark_destroying,
    read_status,
    recorded_primary,
    write_bootstrap,
    write_bootstrap_progress,
    write_status,
)
from valkeyctl.kube.retained_state import RETAINED_STATE_ANNOTATION, read_retained_state
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.steps.teardown import (
    MAX_FULL_COPIES,
    save_retained_state,
    wait_for_pods_to_stop,
)
from valkeyctl.providers.pulumi_compat import PulumiEngine

NAMESPACE, INSTANCE, OWNER = "valkey", "sessions", "acme/valkey/prod/sessions"
CLAIMS = [f"data-sessions-s0-{ordinal}" for ordinal in range(3)]
READY = InstanceStatus("Ready", primaries={"s0": "sessions-s0-0"}, formed=True, switchover_id="monday")


def claim(fake: FakeApi, name: str, policy: str = "Retain") -> None:
    metadata = {"name": name, "namespace": NAMESPACE, "annotations": {RECLAIM_ANNOTATION: policy}}
    fake.put(path_of("v1", "persistentvolumeclaims", NAMESPACE, name), {"metadata": metadata})


def recreate(api: Api) -> InstanceStatus:
    """Return the initial status of an instance that is recreated on the retained PVCs."""
    api.delete(path_of("v1", "configmaps", NAMESPACE, "sessions-status"))
    ensure_status(api, NAMESPACE, INSTANCE, OWNER, initial=read_retained_state(api, NAMESPACE, CLAIMS))
    status = read_status(api, NAMESPACE, INSTANCE)
    assert status is not None
    return status


@pytest.mark.parametrize("source", ["status", "endpoints", "lease"])
def test_last_primary_is_saved_from_most_current_source(api: Api, fake: FakeApi, source: str) -> None:
    for name in CLAIMS[:2]:  # the third PVC does not exist
        claim(fake, name)
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    if source != "status":
        # The status is stale: the primary has changed since it was written.
        ensure_endpoints(api, NAMESPACE, INSTANCE, OWNER, architecture="failover", family="IPv4")
        endpoint = Endpoint(Member(0, 1), "sessions-s0-1", "", "10.0.0.2")
        write_endpoints(api, NAMESPACE, INSTANCE, DesiredEndpoints(rw=(endpoint,)))
    if source == "lease":
        ensure_primary_lease(api, NAMESPACE, INSTANCE, OWNER)
        assign_holder(api, NAMESPACE, INSTANCE, Member(0, 2), candidates=())
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    found = recreate(api)
    assert recorded_primary(found) == ["status", "endpoints", "lease"].index(source)
    assert (found.formed, found.finished, found.switchover_id) == (True, False, "monday")


def route_writes_to_second_member(api: Api, fake: FakeApi) -> None:
    """Create an instance whose `-rw` Service points to s0-1 and whose Lease has no holder."""
    claim(fake, CLAIMS[0])
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    ensure_endpoints(api, NAMESPACE, INSTANCE, OWNER, architecture="replica", family="IPv4")
    write_endpoints(
        api, NAMESPACE, INSTANCE, DesiredEndpoints(rw=(Endpoint(Member(0, 1), "sessions-s0-1", "", "10.0.0.2"),))
    )
    ensure_primary_lease(api, NAMESPACE, INSTANCE, OWNER)


def test_target_of_unfinished_switchover_is_not_saved_as_primary(api: Api, fake: FakeApi) -> None:
    """All Pods stopped during a switchover, so the previous Lease holder has the latest writes."""
    route_writes_to_second_member(api, fake)
    lease = read_primary_lease(api, NAMESPACE, INSTANCE)
    assert lease is not None
    previous = HolderIdentity(Member(0, 1), "token")
    body = with_holder(
        lease, HolderIdentity(Member(0, 2), "token"), candidates=(), previous_holder=previous, duration_s=10
    )
    fake.put(path_of("coordination.k8s.io/v1", "leases", NAMESPACE, "sessions-primary"), body)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert recorded_primary(recreate(api)) == 1


def test_lease_holder_that_was_never_promoted_is_not_saved_as_primary(api: Api, fake: FakeApi) -> None:
    """The primary's server had stopped, and its agent had transferred the Lease."""
    route_writes_to_second_member(api, fake)
    for ordinal, serves in ((1, True), (2, False)):
        lease = read_primary_lease(api, NAMESPACE, INSTANCE)
        assert lease is not None
        body = with_holder(lease, HolderIdentity(Member(0, ordinal), "token"), candidates=(), is_primary=serves)
        fake.put(path_of("coordination.k8s.io/v1", "leases", NAMESPACE, "sessions-primary"), body)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert recorded_primary(recreate(api)) == 1


def test_recreated_pvc_gets_owner_and_reclaim_annotations(api: Api, fake: FakeApi) -> None:
    """A PVC that the StatefulSet recreated has no owner annotation, so the next update would refuse it."""
    path = path_of("v1", "persistentvolumeclaims", NAMESPACE, CLAIMS[0])
    fake.put(path, {"metadata": {"name": CLAIMS[0], "namespace": NAMESPACE}})
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    annotations = fake.objects[path]["metadata"]["annotations"]
    assert (annotations[OWNER_ANNOTATION], annotations[RECLAIM_ANNOTATION]) == (OWNER, "Retain")
    assert read_retained_state(api, NAMESPACE, CLAIMS)


def test_no_state_is_saved_on_pvcs_with_delete_policy(api: Api, fake: FakeApi) -> None:
    claim(fake, CLAIMS[0], "Delete")
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert not read_retained_state(api, NAMESPACE, CLAIMS)


def test_instance_that_never_formed_is_recreated_unformed(api: Api, fake: FakeApi) -> None:
    claim(fake, CLAIMS[0])
    write_status(api, NAMESPACE, INSTANCE, OWNER, InstanceStatus("Initializing"))
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    assert not recreate(api).formed


def test_existing_status_overrides_retained_state(api: Api, fake: FakeApi) -> None:
    claim(fake, CLAIMS[0])
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, CLAIMS)
    write_status(api, NAMESPACE, INSTANCE, OWNER, InstanceStatus("Ready", primaries={"s0": "sessions-s0-2"}))
    ensure_status(api, NAMESPACE, INSTANCE, OWNER, initial=read_retained_state(api, NAMESPACE, CLAIMS))
    assert recorded_primary(read_status(api, NAMESPACE, INSTANCE)) == 2


def test_layout_is_saved_on_a_bounded_number_of_pvcs(api: Api, fake: FakeApi) -> None:
    shards = range(MAX_FULL_COPIES + 4)
    claims, layout = [f"data-sessions-s{shard}-0" for shard in shards], {f"s{shard}": str(shard) for shard in shards}
    for name in claims:
        claim(fake, name)
    write_status(api, NAMESPACE, INSTANCE, OWNER, replace(READY, layout=layout))
    save_retained_state(api, NAMESPACE, INSTANCE, OWNER, claims)
    annotations = [item["metadata"]["annotations"] for path, item in fake.objects.items() if "/data-" in path]
    assert sum("layout" in one[RETAINED_STATE_ANNOTATION] for one in annotations) == MAX_FULL_COPIES
    assert "layout" in read_retained_state(api, NAMESPACE, claims)
    assert read_retained_state(api, NAMESPACE, claims[-1:])["formed"] == "true", "any PVC shows that data may be lost"


def wait_for_pods(fake: FakeApi, *, stopping: int, stuck: int = 0) -> list[str]:
    """Wait while one of the `stopping` Pods disappears at each poll. Return the paths of the Pods that are left."""
    paths = [f"{PODS}/sessions-s{shard}-0" for shard in range(stuck + stopping)]
    for shard, path in enumerate(paths):
        fake.put(path, pod(shard))

    def stop_one(_method: str, path: str) -> None:
        if path.startswith(PODS) and len(paths) > stuck:
            fake.remove(paths.pop())

    fake.fault = stop_one
    ref = InstanceRef(NAMESPACE, INSTANCE, OWNER, kubeconfig=fake.kubeconfig)
    sleeps: list[float] = []
    clock = Mock(monotonic=lambda: sum(sleeps), sleep=sleeps.append)
    with patch("valkeyctl.dataplane.wait.time", clock), patch("valkeyctl.dataplane.deadline.time", clock):
        wait_for_pods_to_stop(ref, PulumiEngine(None), timeout_s=0.125)  # Shorter than one poll.
    return paths


def test_destroy_waits_as_long_as_pods_keep_stopping(api: Api, fake: FakeApi) -> None:
    mark_destroying(api, NAMESPACE, INSTANCE, OWNER)
    assert wait_for_pods(fake, stopping=3) == []


def test_stuck_pod_does_not_block_destroy(api: Api, fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    mark_destroying(api, NAMESPACE, INSTANCE, OWNER)
    assert len(wait_for_pods(fake, stopping=2, stuck=1)) == 1
    assert "the last 1 Pod" in capsys.readouterr().err


def test_restore_that_began_is_recorded_before_the_jobs_objects_are_deleted(api: Api, fake: FakeApi) -> None:
    mark_destroying(api, NAMESPACE, INSTANCE, OWNER)
    ensure_job_status(api, NAMESPACE, INSTANCE)
    write_bootstrap(api, NAMESPACE, INSTANCE, BootstrapRecord(BootstrapState.PENDING, "a file"))
    write_bootstrap_progress(api, NAMESPACE, INSTANCE, BootstrapRecord(BootstrapState.STARTED, "a file"))
    wait_for_pods(fake, stopping=0)
    assert "Started" in api.get(path_of("v1", "configmaps", NAMESPACE, "sessions-status"))["data"]["bootstrap"]


def test_pods_of_an_instance_that_stays_are_not_awaited(api: Api, fake: FakeApi) -> None:
    write_status(api, NAMESPACE, INSTANCE, OWNER, READY)
    assert len(wait_for_pods(fake, stopping=3)) == 3
