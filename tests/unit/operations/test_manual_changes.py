"""What the preview, the update and `status` do about manual changes, against a fake API server."""

from contextlib import nullcontext
from copy import deepcopy
from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.managed_objects import PULUMI, copy_by, entry, managed
from tests.unit.kube.pod_builders import SETS, labels, pod, store, workload
from tests.unit.operations.changes import change
from tests.unit.providers.instance import OWNER, props
from valkeyctl.cli.manual_changes import WRONG_ENDPOINTS, change_conditions
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.endpointslices import slice_path
from valkeyctl.kube.field_paths import FieldPath, field_path
from valkeyctl.kube.labels import (
    CONTROLLER_REVISION_LABEL,
    IGNORED_ANNOTATION,
    INSTANCE_LABEL,
    MANAGED_LABEL,
    NAME_LABEL,
    ORDINAL_LABEL,
    OWNER_ANNOTATION,
    REVERTS_ANNOTATION,
    ROLE_LABEL,
    SERVICE_LABEL,
    SHARD_LABEL,
)
from valkeyctl.kube.pods.digests import template_digest
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.stray_endpoints import delete_stray_endpoints, find_stray_slices
from valkeyctl.operations.inputs.templates import PlannedTemplate
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.steps.manual_changes import (
    disown_template_defaults,
    plan_reverts,
    refuse_ignored_insertions,
    release_changed_fields,
)

SERVICES, ENDPOINTS = (f"/api/v1/namespaces/valkey/{plural}" for plural in ("services", "endpoints"))
DECLARED = entry(PULUMI, {"f:spec": {"f:type": {}, "f:template": {"f:metadata": {}, "f:spec": {}}}}, "Apply")
SELECTOR = entry("kubectl-patch", {"f:spec": {"f:selector": {}}})
DEFAULTS = {"sessionAffinity": "None"}
COPY = copy_by("scheduler", {"f:spec": {"f:type": {}, "f:sessionAffinity": {}}})
DNS_POLICY = field_path("spec", "template", "spec", "dnsPolicy")
OWNS_DNS_POLICY: Object = {"f:spec": {"f:template": {"f:spec": {"f:dnsPolicy": {}}}}}
ALL_MEMBERS = {NAME_LABEL: "valkey", INSTANCE_LABEL: "sessions"}


def put_service(fake: FakeApi, name: str, *others: Object, selector: Object | None = None) -> None:
    metadata = managed(DECLARED, *others)["metadata"] | {"name": name, "labels": labels(0)}
    metadata["annotations"][OWNER_ANNOTATION] = OWNER
    fake.put(f"{SERVICES}/{name}", {"metadata": metadata, "spec": {"selector": selector, **DEFAULTS}})


def inputs(fake: FakeApi, *ignored: str) -> Object:
    return props(fake, objects=[{"apiVersion": "v1", "kind": "Service", "name": "sessions-rw", "ignored": ignored}])


def test_each_revert_makes_pulumi_update_the_object(fake: FakeApi) -> None:
    news, engine = inputs(fake), Mock()
    olds = news | {"reverts": {"Service/sessions-rw": "1", "Service/removed": "1"}}
    put_service(fake, "sessions-rw")
    assert plan_reverts(change(olds, news, engine)) == {"Service/sessions-rw": "1"}

    put_service(fake, "sessions-rw", SELECTOR, selector=ALL_MEMBERS)
    assert plan_reverts(change(olds, inputs(fake, "spec.selector"), engine)) == {"Service/sessions-rw": "1"}
    assert plan_reverts(change(olds, news, engine)) == {"Service/sessions-rw": "2"}
    (line,) = engine.log_planned.call_args_list
    assert "Service sessions-rw: spec.selector (by kubectl-patch)" in line.args[0]


def owning_variables(*names: str) -> Object:
    variables: Object = {f'k:{{"name":"{name}"}}': {".": {}, "f:name": {}} for name in names} | {".": {}}
    return {"f:spec": {"f:template": {"f:spec": {"f:containers": {'k:{"name":"server"}': {"f:env": variables}}}}}}


@pytest.mark.parametrize(
    ("order", "field", "is_refused"),
    [
        pytest.param("XAB", "env", True, id="first"),
        pytest.param("AXB", "env", True, id="in between"),
        pytest.param("ABX", "env", False, id="appended"),
        pytest.param("XAB", "image", False, id="reverted"),
    ],
)
def test_ignored_variable_must_follow_the_declared(fake: FakeApi, order: str, field: str, *, is_refused: bool) -> None:
    statefulset = workload(0, replicas=1)
    managers = entry(PULUMI, owning_variables("A", "B"), "Apply"), entry("other", owning_variables("A", "X"))
    statefulset["metadata"] |= managed(*managers)["metadata"] | {"name": "sessions-s0"}
    statefulset["metadata"]["annotations"][OWNER_ANNOTATION] = OWNER
    server = {"name": "server", "env": [{"name": name} for name in order]}
    statefulset["spec"]["template"]["spec"] = {"containers": [server]}
    fake.put(f"{SETS}/sessions-s0", statefulset)
    ignored = [f"spec.template.spec.containers[0].{field}"]
    ref = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "sessions-s0", "ignored": ignored}
    news = props(fake, objects=[ref])

    refusal = pytest.raises(ChangeRefusedError, match=r"env\[name=X\] \(by other\)")
    with refusal if is_refused else nullcontext():
        refuse_ignored_insertions(change(news, news))


def test_fields_pass_to_pulumi_despite_a_conflict(fake: FakeApi) -> None:
    put_service(fake, "sessions-rw", SELECTOR, selector=ALL_MEMBERS)
    conflicts = [409]
    fake.fault = lambda method, _path: conflicts.pop() if method == "PATCH" and conflicts else None
    release_changed_fields(change(inputs(fake), inputs(fake) | {"reverts": {"Service/sessions-rw": "1"}}))
    service = fake.objects[f"{SERVICES}/sessions-rw"]
    assert [one["manager"] for one in service["metadata"]["managedFields"]] == [PULUMI, "pulumi-kubernetes"]
    assert service["spec"] == {"selector": ALL_MEMBERS, **DEFAULTS}


@pytest.mark.parametrize(
    ("name", "selector", "is_misrouted"),
    [
        ("sessions-rw", ALL_MEMBERS, True),
        ("sessions", {"app": "other"}, True),
        ("sessions", ALL_MEMBERS, False),
        ("sessions-s0-1", ALL_MEMBERS | {SHARD_LABEL: "0", ORDINAL_LABEL: "2"}, True),
        ("sessions-s0-1", ALL_MEMBERS | {SHARD_LABEL: "0", ORDINAL_LABEL: "1"}, False),
        ("sessions-sentinel-2", ALL_MEMBERS | {ORDINAL_LABEL: "2"}, False),
    ],
    ids=["added", "changed", "changed back", "other member", "same member", "same Sentinel"],
)
def test_status_reports_a_selector(fake: FakeApi, api: Api, name: str, selector: Object, *, is_misrouted: bool) -> None:
    put_service(fake, name, SELECTOR, selector=selector)
    (condition,) = change_conditions(api, "valkey", "sessions", OWNER)
    assert (condition.reason == WRONG_ENDPOINTS) is is_misrouted
    assert change_conditions(api, "valkey", "sessions", "another/owner") == []


@pytest.mark.parametrize(
    ("name", "selector", "reasons"),
    [
        ("sessions-sentinel", {"app": "transformed"}, ["Recreated"]),
        ("sessions-rw", ALL_MEMBERS | {ROLE_LABEL: "primary"}, ["Recreated"]),
        ("sessions-rw", ALL_MEMBERS, [WRONG_ENDPOINTS, "Recreated"]),
    ],
)
def test_recreated_service_is_misrouted_only_if_that_is_certain(
    fake: FakeApi, api: Api, name: str, selector: Object, reasons: list[str]
) -> None:
    put_service(fake, name, selector=selector)
    fake.objects[f"{SERVICES}/{name}"]["metadata"]["managedFields"] = [copy_by("backup", SELECTOR["fieldsV1"])]
    assert [one.reason for one in change_conditions(api, "valkey", "sessions", OWNER)] == reasons


def set_defaults(_stored: Object, written: Object) -> str:
    written["spec"] = DEFAULTS | written["spec"]
    return ""


def test_untouched_object_costs_no_request_besides_the_lists(fake: FakeApi) -> None:
    put_service(fake, "sessions-rw")
    unchanged = change(inputs(fake), inputs(fake), Mock())
    assert unchanged.found
    fake.seen.clear()
    assert plan_reverts(unchanged) == {}
    assert fake.seen == []


def test_copy_is_taken_back_only_when_the_spec_changes(fake: FakeApi, api: Api) -> None:
    fake.admission = set_defaults
    put_service(fake, "sessions-rw", COPY)
    olds, engine = inputs(fake) | {"spec_digest": "a"}, Mock()
    assert plan_reverts(change(olds, olds, engine)) == {}
    assert change_conditions(api, "valkey", "sessions", OWNER) == []

    assert plan_reverts(change(olds, olds | {"spec_digest": "b"}, engine)) == {"Service/sessions-rw": "1"}
    (line,) = engine.log_planned.call_args_list
    assert line.args[0] == "take back Service sessions-rw (written by scheduler)"


def test_without_a_dry_run_status_says_less_and_the_preview_reverts(fake: FakeApi, api: Api) -> None:
    fake.fault = lambda method, _path: 403 if method == "PATCH" else None
    put_service(fake, "sessions-rw", COPY)
    assert change_conditions(api, "valkey", "sessions", OWNER) == []
    assert plan_reverts(change(inputs(fake), inputs(fake), Mock())) == {"Service/sessions-rw": "1"}

    put_service(fake, "sessions-rw", copy_by("scheduler", SELECTOR["fieldsV1"]), selector=ALL_MEMBERS)
    assert [one.reason for one in change_conditions(api, "valkey", "sessions", OWNER)] == [WRONG_ENDPOINTS]


def test_service_that_cannot_be_read_is_not_called_misrouted(fake: FakeApi, api: Api) -> None:
    put_service(fake, "sessions", SELECTOR, selector=ALL_MEMBERS)
    fake.fault = lambda _method, path: 403 if path.endswith("/services/sessions") else None
    assert [one.reason for one in change_conditions(api, "valkey", "sessions", OWNER)] == ["ManualChange"]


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


def store_with_foreign_field(fake: FakeApi, manager: Object) -> Object:
    """Store a StatefulSet whose `dnsPolicy` belongs to `manager`. Only the second Pod has its current template."""
    statefulset = workload(0, replicas=2)
    statefulset["metadata"] |= managed(DECLARED, manager)["metadata"] | {"generation": 2}
    statefulset["spec"]["template"]["spec"] = {"dnsPolicy": "ClusterFirst"}
    statefulset["status"]["updateRevision"] = "current"
    pods = [pod(0, 0), pod(0, 1)]
    pods[1]["metadata"]["labels"][CONTROLLER_REVISION_LABEL] = "current"
    for item in pods:
        item["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z"
    fake.put(f"{SETS}/sessions-s0", statefulset)
    store(fake, *pods)
    return statefulset


def set_dns_policy(_stored: Object, written: Object) -> str:
    written["spec"]["template"]["spec"] = {"dnsPolicy": "ClusterFirst"}
    return ""


@pytest.mark.parametrize(
    ("additions", "reverts", "is_default", "expected"),
    [
        ((DNS_POLICY,), "1", False, [False, True]),
        ((DNS_POLICY,), "", False, [False, False]),
        ((DNS_POLICY,), "1", True, [True, False]),
        ((), "", False, [True, False]),
    ],
    ids=["reverted", "not yet reverted", "a default", "declared or newly ignored"],
)
def test_preview_replaces_the_pods_that_differ_from_the_final_template(
    fake: FakeApi, api: Api, additions: tuple[FieldPath, ...], reverts: str, expected: list[bool], *, is_default: bool
) -> None:
    statefulset = store_with_foreign_field(fake, entry("other", OWNS_DNS_POLICY))
    if is_default:
        fake.admission = set_dns_policy
    digest = template_digest(statefulset["spec"]["template"])
    pending = PendingWrites("r1", {"sessions-s0": PlannedTemplate(2, digest, additions=additions, reverts=reverts)})
    discovery = MemberDiscovery(api, "valkey", "sessions")
    planned = pending.applied_to(read_pod_states(discovery, [Member(0, 0), Member(0, 1)]), discovery)
    assert [state.outdated for state in planned.values()] == expected


@pytest.mark.parametrize(
    ("ignored", "is_transformed", "expected"),
    [
        pytest.param(["dnsPolicy"], False, [True, True], id="one is kept and one is reverted"),
        pytest.param(["dnsPolicy", "hostNetwork"], True, [True, True], id="kept and transformed"),
        pytest.param([], True, [True, True], id="reverted and transformed"),
        pytest.param([], False, [False, True], id="only reverted"),
        pytest.param(["priority"], False, [False, True], id="an absent field is ignored"),
    ],
)
def test_preview_spares_an_old_pod_only_if_the_update_restores_its_template(
    fake: FakeApi, api: Api, ignored: list[str], expected: list[bool], *, is_transformed: bool
) -> None:
    other = entry("other", {"f:spec": {"f:template": {"f:spec": {"f:dnsPolicy": {}, "f:hostNetwork": {}}}}})
    statefulset = store_with_foreign_field(fake, other)
    statefulset["spec"]["template"]["spec"]["hostNetwork"] = True
    fake.put(f"{SETS}/sessions-s0", statefulset)

    written = deepcopy(statefulset)
    paths = " ".join(f"spec.template.spec.{name}" for name in ignored)
    written["metadata"]["annotations"] |= {IGNORED_ANNOTATION: paths, REVERTS_ANNOTATION: "1"}
    owns_annotation = {"f:metadata": {"f:annotations": {f"f:{IGNORED_ANNOTATION}": {}}}}
    written["metadata"]["managedFields"].append(entry(PULUMI, owns_annotation, "Apply"))
    if is_transformed:
        written["metadata"]["generation"] += 1
        written["spec"]["template"]["metadata"]["labels"] = {"team": "a"}
    pending = PendingWrites("r1", {"sessions-s0": PlannedTemplate.of(written["metadata"], written["spec"]["template"])})

    discovery = MemberDiscovery(api, "valkey", "sessions")
    planned = pending.applied_to(read_pod_states(discovery, [Member(0, 0), Member(0, 1)]), discovery)
    assert [state.outdated for state in planned.values()] == expected


@pytest.mark.parametrize("is_default", [True, False])
def test_update_sees_an_old_pod_behind_a_default_but_rolls_out_no_edit(
    fake: FakeApi, api: Api, *, is_default: bool
) -> None:
    store_with_foreign_field(fake, copy_by("scheduler", OWNS_DNS_POLICY))
    if is_default:
        fake.admission = set_dns_policy
    discovery = MemberDiscovery(api, "valkey", "sessions")
    disown_template_defaults(api, "valkey", discovery.workloads())
    states = read_pod_states(discovery, [Member(0, 0), Member(0, 1)])
    assert [state.outdated for state in states] == [is_default, False]


@pytest.mark.parametrize(("forbidden", "reasons"), [("/admissionregistration", []), ("/policy/", ["NotListed"])])
def test_status_expects_only_the_permissions_of_a_role(fake: FakeApi, api: Api, forbidden: str, reasons: list[str]):
    fake.fault = lambda _method, path: 403 if forbidden in path else None
    assert [one.reason for one in change_conditions(api, "valkey", "sessions", OWNER)] == reasons
