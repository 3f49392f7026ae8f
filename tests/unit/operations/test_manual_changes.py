"""What the preview, the update and `status` do about manual changes, against a fake API server."""

from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.managed_objects import PULUMI, entry, managed
from tests.unit.kube.pod_builders import SETS, labels, pod, store, workload
from tests.unit.operations.changes import change
from tests.unit.providers.instance import OWNER, props
from valkeyctl.cli.manual_changes import WRONG_ENDPOINTS, change_conditions
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.endpointslices import slice_path
from valkeyctl.kube.labels import INSTANCE_LABEL, MANAGED_LABEL, NAME_LABEL, OWNER_ANNOTATION, SERVICE_LABEL
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.stray_endpoints import delete_stray_endpoints, find_stray_slices
from valkeyctl.operations.inputs.templates import PlannedTemplate
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.steps.manual_changes import plan_reverts, release_changed_fields

SERVICES, ENDPOINTS = (f"/api/v1/namespaces/valkey/{plural}" for plural in ("services", "endpoints"))
DECLARED = entry(PULUMI, {"f:spec": {"f:type": {}, "f:template": {"f:metadata": {}}}}, "Apply")
SELECTOR = entry("kubectl-patch", {"f:spec": {"f:selector": {}}})
ALL_MEMBERS = {NAME_LABEL: "valkey", INSTANCE_LABEL: "sessions"}


def put_service(fake: FakeApi, name: str, *others: Object, selector: Object | None = None) -> None:
    metadata = managed(DECLARED, *others)["metadata"] | {"name": name, "labels": labels(0)}
    metadata["annotations"][OWNER_ANNOTATION] = OWNER
    fake.put(f"{SERVICES}/{name}", {"metadata": metadata, "spec": {"selector": selector}})


def inputs(fake: FakeApi, *ignored: str) -> Object:
    return props(fake, objects=[{"apiVersion": "v1", "kind": "Service", "name": "sessions-rw", "ignored": ignored}])


def test_each_revert_makes_pulumi_update_the_object(fake: FakeApi) -> None:
    news, engine = inputs(fake), Mock()
    olds = news | {"reverts": {"Service/sessions-rw": "1", "Service/removed": "1"}}
    put_service(fake, "sessions-rw")
    assert plan_reverts(change(olds, news, engine)) == {"Service/sessions-rw": "1"}

    put_service(fake, "sessions-rw", SELECTOR)
    assert plan_reverts(change(olds, inputs(fake, "spec.selector"), engine)) == {"Service/sessions-rw": "1"}
    assert plan_reverts(change(olds, news, engine)) == {"Service/sessions-rw": "2"}
    (line,) = engine.log_planned.call_args_list
    assert "Service sessions-rw: spec.selector (by kubectl-patch)" in line.args[0]


def test_fields_pass_to_pulumi_despite_a_conflict(fake: FakeApi) -> None:
    put_service(fake, "sessions-rw", SELECTOR, selector=ALL_MEMBERS)
    conflicts = [409]
    fake.fault = lambda method, _path: conflicts.pop() if method == "PATCH" and conflicts else None
    release_changed_fields(change(inputs(fake), inputs(fake)))
    service = fake.objects[f"{SERVICES}/sessions-rw"]
    assert [one["manager"] for one in service["metadata"]["managedFields"]] == [PULUMI, "pulumi-kubernetes"]
    assert service["spec"] == {"selector": ALL_MEMBERS}


@pytest.mark.parametrize(
    ("name", "selector", "is_misrouted"),
    [("sessions-rw", ALL_MEMBERS, True), ("sessions", {"app": "other"}, True), ("sessions", ALL_MEMBERS, False)],
    ids=["added", "changed", "changed back"],
)
def test_status_reports_a_selector(fake: FakeApi, api: Api, name: str, selector: Object, *, is_misrouted: bool) -> None:
    put_service(fake, name, SELECTOR, selector=selector)
    (condition,) = change_conditions(api, "valkey", "sessions", OWNER)
    assert (condition.reason == WRONG_ENDPOINTS) is is_misrouted
    assert change_conditions(api, "valkey", "sessions", "another/owner") == []


def test_endpoints_of_a_removed_selector_are_deleted(fake: FakeApi, api: Api) -> None:
    managers = {"own": "valkeyctl", "mesh": "mesh.example.com", "stray": "endpointslice-controller.k8s.io"}
    for name, manager in managers.items():
        metadata = {"name": name, "labels": {SERVICE_LABEL: "sessions-rw", MANAGED_LABEL: manager}}
        fake.put(slice_path("valkey", name), {"metadata": metadata})
    fake.put(f"{ENDPOINTS}/sessions-rw", {"metadata": {"name": "sessions-rw"}})
    put_service(fake, "sessions-rw", selector=ALL_MEMBERS)
    assert find_stray_slices(api, "valkey", "sessions") == {}, "the team keeps its selector"
    put_service(fake, "sessions-rw", SELECTOR, selector=ALL_MEMBERS)
    assert find_stray_slices(api, "valkey", "sessions") == {}, "`Preflight` deletes them with the selector"

    put_service(fake, "sessions-rw")
    assert [one.reason for one in change_conditions(api, "valkey", "sessions", OWNER)] == [WRONG_ENDPOINTS]
    fake.fault = lambda method, _path: 403 if method == "DELETE" else None
    with pytest.raises(ApiForbiddenError) as raised:
        delete_stray_endpoints(api, "valkey", "sessions-rw", ["stray"])
    assert "endpoints/sessions-rw endpointslice/stray" in raised.value.remedy

    fake.fault = lambda _method, _path: None
    assert find_stray_slices(api, "valkey", "sessions") == {"sessions-rw": ["stray"]}
    delete_stray_endpoints(api, "valkey", "sessions-rw", ["stray"])
    assert set(fake.objects) == {slice_path("valkey", "own"), slice_path("valkey", "mesh"), f"{SERVICES}/sessions-rw"}


def test_edited_template_replaces_only_the_pods_that_have_the_edit(fake: FakeApi, api: Api) -> None:
    statefulset = workload(0, replicas=3)
    edit = entry("kubectl-set", {"f:spec": {"f:template": {"f:spec": {"f:hostNetwork": {}}}}})
    statefulset["metadata"] |= managed(DECLARED, edit)["metadata"] | {"generation": 2}
    statefulset["status"]["updateRevision"] = "edited"
    fake.put(f"{SETS}/sessions-s0", statefulset)
    pods = [pod(0, 0), pod(0, 1), pod(0, 2, revision="r0")]
    for item, day in zip(pods, (1, 3, 1), strict=True):
        item["metadata"]["creationTimestamp"] = f"2026-01-0{day}T00:00:00Z"
    store(fake, *pods)
    discovery = MemberDiscovery(api, "valkey", "sessions")

    states = read_pod_states(discovery, [Member(0, ordinal) for ordinal in range(3)])
    assert [state.outdated for state in states] == [False, False, True]
    planned = PendingWrites("r1", {"sessions-s0": PlannedTemplate(3, "reverted")}).applied_to(states, discovery)
    assert [state.outdated for state in planned.values()] == [False, True, True]
