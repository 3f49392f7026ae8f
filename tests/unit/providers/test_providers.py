"""Tests of the dynamic providers, called as Pulumi calls them, against a fake API server."""

import base64
import json
from typing import Any
from unittest.mock import Mock

import pytest
from google.protobuf.struct_pb2 import Struct
from pulumi.runtime import rpc

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.providers.instance import NAMESPACE, OBJECTS, OTHER, OWNER, SECRET, SET, STATUS, props
from tests.unit.providers.requests import first_request
from valkeyctl.dataplane.cluster.slots.layout import describe_layout, planned_layout
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.errors import ApiUnreachableError, OwnershipError
from valkeyctl.kube.labels import OWNER_ANNOTATION, RECLAIM_ANNOTATION
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.status import InstanceStatus, parse_status, render_status
from valkeyctl.kube.retained_state import RETAINED_STATE_ANNOTATION
from valkeyctl.operations.inputs.props import UNKNOWN
from valkeyctl.providers.assignment import PrimaryAssignmentProvider, ShardGuardProvider, SlotAssignmentProvider
from valkeyctl.providers.base import Provider
from valkeyctl.providers.certificate import IssuedCertificateProvider
from valkeyctl.providers.code import PodCodeProvider
from valkeyctl.providers.namespace import NamespaceProvider
from valkeyctl.providers.password import PasswordProvider, SystemPasswordsProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.prerequisites import PrerequisiteGuardProvider
from valkeyctl.providers.sentinels import SentinelMonitorProvider

DESIRED_STATE = f"{NAMESPACE}/configmaps/sessions-declared"
LEASE = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions"
PROVIDERS: list[type[Provider]] = [
    PreflightProvider,
    NamespaceProvider,
    PasswordProvider,
    PrerequisiteGuardProvider,
    ShardGuardProvider,
    SlotAssignmentProvider,
    PodCodeProvider,
    PrimaryAssignmentProvider,
    SentinelMonitorProvider,
    IssuedCertificateProvider,
]


def test_preflight_refuses_foreign_object_in_check_and_create(fake: FakeApi) -> None:
    news = props(fake, objects=OBJECTS)
    assert PreflightProvider().check({}, news).failures == []
    fake.put(SECRET, owned(OTHER))
    failures = PreflightProvider().check({}, news).failures
    assert len(failures) == 1
    assert f"Secret sessions-auth (owned by {OTHER})" in failures[0].reason
    with pytest.raises(OwnershipError):
        PreflightProvider().create(news)
    assert {method for method, _ in fake.seen} == {"GET"}


@pytest.mark.parametrize("path", [STATUS, "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions"])
def test_preflight_refuses_unowned_status_or_lease(fake: FakeApi, path: str) -> None:
    fake.put(path, {})
    assert len(PreflightProvider().check({}, props(fake, objects=[])).failures) == 1


def test_preflight_accepts_objects_of_renamed_stack(fake: FakeApi) -> None:
    fake.put(SECRET, owned(OTHER))
    olds = props(fake, objects=OBJECTS, owner=OTHER)
    renamed = PreflightProvider().check(olds, props(fake, objects=OBJECTS))
    assert renamed.failures == []
    # After a partly failed update, the next one still knows the former name.
    assert PreflightProvider().check(renamed.inputs, props(fake, objects=OBJECTS)).failures == []
    assert PreflightProvider().create(renamed.inputs).id == "valkey/sessions"


def test_moving_instance_to_another_kubernetes_cluster_is_refused(fake: FakeApi) -> None:
    news, former = props(fake, objects=OBJECTS), FakeApi()
    try:
        before = props(former, objects=OBJECTS)
        assert PreflightProvider().check(before, news).failures == [], "the old cluster has no objects"
        former.put(SECRET, owned(OWNER))
        (failure,) = PreflightProvider().check(before, news).failures
        assert "kubernetes.kubeconfig" in failure.reason
        assert "create a new stack" in failure.reason
    finally:
        former.close()
    assert len(PreflightProvider().check(before, news).failures) == 1, "the old cluster is unreachable"
    renewed = {**news, "kubeconfig": f"{fake.kubeconfig}\n# another token"}
    assert PreflightProvider().check(renewed, news).failures == [], "all objects were deleted by hand"
    fake.put(SECRET, owned(OWNER))
    assert PreflightProvider().check(before, news).failures == [], "the new cluster has the instance"


def test_preflight_skips_checks_while_kubeconfig_is_unknown(fake: FakeApi) -> None:
    fake.put(SECRET, {})
    news = props(fake, objects=OBJECTS)
    assert PreflightProvider().check({}, {**news, "kubeconfig": rpc.UNKNOWN}).failures == []
    assert fake.seen == []


def test_unknown_kubeconfig_does_not_fail_preview(fake: FakeApi) -> None:
    """The kubeconfig of a cluster that the same program creates reaches the provider as an `Unknown` object."""
    sent = Struct()
    sent.update(
        props(fake, objects=OBJECTS, kubeconfig=rpc.UNKNOWN, shards=3, replicas=1, keys=["password"], instances=[])
    )
    news = rpc.deserialize_properties(sent, keep_unknowns=True)
    assert not isinstance(news["kubeconfig"], str)
    for provider in PROVIDERS:
        checked = provider().check({}, dict(news))
        assert (checked.failures, checked.inputs["kubeconfig"]) == ([], rpc.UNKNOWN), provider
        assert provider().diff("id", {**props(fake), **checked.inputs, "kubeconfig": "k"}, dict(news)).changes, provider
    assert fake.seen == []


def test_preflight_reports_unreachable_cluster(fake: FakeApi) -> None:
    news = props(fake, objects=OBJECTS)
    fake.close()
    failures = PreflightProvider().check({}, news).failures
    assert "cannot be reached" in failures[0].reason


def test_lost_instance_is_recreated_only_after_a_refresh(fake: FakeApi) -> None:
    provider, news = PreflightProvider(), props(fake, objects=OBJECTS)
    olds = provider.create(news).outs or {}
    assert not provider.diff("id", olds, news).changes
    del fake.objects[STATUS]
    assert provider.diff("id", olds, news).changes
    with pytest.raises(ChangeRefusedError, match="--refresh"):
        provider.update("id", olds, news)
    provider.update("id", provider.read("id", olds).outs or {}, news)
    assert fake.objects[STATUS]["data"] == {"original": "true"}


def test_preflight_manages_config_maps_and_lease_for_agents(fake: FakeApi) -> None:
    news = props(fake, objects=OBJECTS)
    PreflightProvider().create(news)
    assert fake.objects[STATUS].get("data") == {"original": "true"}
    assert "data" not in fake.objects[DESIRED_STATE]
    assert not fake.objects[LEASE]["spec"]["holderIdentity"]
    owners = {
        fake.objects[path]["metadata"]["annotations"]["valkeyctl/owner"] for path in (STATUS, DESIRED_STATE, LEASE)
    }
    assert owners == {OWNER}
    fake.objects[STATUS]["data"] = {"phase": "Ready"}
    PreflightProvider().update("valkey/sessions", news, news)
    assert fake.objects[STATUS]["data"] == {"phase": "Ready"}, "existing data is preserved"
    PreflightProvider().delete("valkey/sessions", news)
    assert not {STATUS, DESIRED_STATE, LEASE} & set(fake.objects)


@pytest.mark.parametrize("change", ["create", "update"])
def test_preflight_waits_for_terminating_objects(fake: FakeApi, change: str) -> None:
    # Right after a scale-in or destroy, an update to a terminating object would be deleted with it.
    terminating = owned(OWNER)
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    fake.put(SECRET, terminating)
    requests: list[str] = []

    def delete_on_fifth_request(_method: str, path: str) -> None:
        requests.extend([path] if "/secrets" in path else [])
        if len(requests) == 5:
            fake.objects.pop(SECRET, None)

    fake.fault = delete_on_fifth_request
    news = props(fake, objects=OBJECTS)
    if change == "create":
        PreflightProvider().create(news)
    else:
        PreflightProvider().update("valkey/sessions", news, news)
    assert SECRET not in fake.objects


def test_create_releases_fields_of_former_field_manager(fake: FakeApi) -> None:
    # Otherwise two managers would own each field, and removing a field from the program would have no effect.
    spec = {"f:spec": {"f:template": {}}}
    former = {"manager": "pulumi-kubernetes-0a1b2c3d", "operation": "Apply", "fieldsV1": spec}
    others = [
        {"manager": "kube-controller-manager", "operation": "Update", "subresource": "status", "fieldsV1": spec},
        {"manager": "kubectl", "operation": "Apply", "fieldsV1": spec},
    ]
    workload = owned(OWNER, spec={"replicas": 2})
    workload["metadata"]["managedFields"] = [former, *others]
    fake.put(SET, workload)
    news = props(fake, objects=OBJECTS)
    PreflightProvider().update("valkey/sessions", news, news)
    assert fake.objects[SET]["metadata"]["managedFields"] == [former, *others], "an update keeps the current manager"
    PreflightProvider().create(news)
    mark = {"f:metadata": {"f:annotations": {f"f:{OWNER_ANNOTATION}": {}}}}
    assert fake.objects[SET]["metadata"]["managedFields"] == [{**former, "fieldsV1": mark}, *others]
    assert fake.objects[SET]["spec"] == {"replicas": 2}
    written = fake.now
    PreflightProvider().create(news)
    assert fake.since(written, SET) == []


def test_adopting_instance_missing_from_state_logs_warning(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    """Stacks in two self-managed backends can have the same organization, project and stack name."""
    news, workload = props(fake, objects=OBJECTS), owned(OWNER, spec={})

    def warned(olds: dict[str, Any]) -> bool:
        assert PreflightProvider().check(olds, news).failures == []
        return "rename your stack" in capsys.readouterr().err

    assert not warned({}), "new instance"
    fake.put(SET, workload)
    assert warned({})
    assert not warned(news), "the instance is in the state"
    workload["metadata"]["deletionTimestamp"] = "2026-12-23T04:00:01Z"
    fake.put(SET, workload)
    assert not warned({}), "the instance is terminating"


def test_preflight_delete_removes_only_owned_leftovers(fake: FakeApi) -> None:
    fake.put(STATUS, owned(OWNER))
    fake.put(SECRET, owned("somebody/else"))
    PreflightProvider().delete("valkey/sessions", props(fake, objects=OBJECTS))
    assert list(fake.objects) == [SECRET]
    # An owned object that a killed update created but did not record in the state.
    fake.put(SECRET, owned(OWNER))
    PreflightProvider().delete("valkey/sessions", props(fake, objects=OBJECTS))
    assert list(fake.objects) == []


def cluster_inputs(fake: FakeApi, shards: int, **more: Any) -> dict[str, Any]:
    """Return the inputs of a persistent cluster."""
    objects = [
        {"apiVersion": version, "kind": kind, "name": name.format(shard)}
        for shard in range(shards)
        for version, kind, name in (
            ("apps/v1", "StatefulSet", "sessions-s{}"),
            ("v1", "PersistentVolumeClaim", "data-sessions-s{}-0"),
        )
    ]
    return props(fake, shards=float(shards), objects=objects, **more)


def destroy_cluster(fake: FakeApi, status: InstanceStatus) -> None:
    """Destroy a cluster of four shards and retain its PVCs."""
    for shard in range(4):
        annotations = {OWNER_ANNOTATION: OWNER, RECLAIM_ANNOTATION: "Retain"}
        path = f"{NAMESPACE}/persistentvolumeclaims/data-sessions-s{shard}-0"
        fake.put(path, {"metadata": {"annotations": annotations}})
    data = {key: value for key, value in render_status(status).items() if value is not None}
    fake.put(STATUS, {**owned(OWNER), "data": data})
    SlotAssignmentProvider().delete("valkey/sessions", cluster_inputs(fake, 4))
    PreflightProvider().delete("valkey/sessions", cluster_inputs(fake, 4))
    assert STATUS not in fake.objects


LAYOUT = describe_layout(planned_layout(4))


def test_cluster_recreated_on_retained_pvcs_counts_as_formed(fake: FakeApi) -> None:
    """Recovering a shard that has lost its data in the meantime therefore requires consent."""
    destroy_cluster(fake, InstanceStatus("Ready", formed=True, finished=True, layout=LAYOUT))
    PreflightProvider().create(cluster_inputs(fake, 4))
    found = parse_status(fake.objects[STATUS])
    assert (found.formed, found.finished, found.destroying, found.layout) == (True, False, False, LAYOUT)


def test_recreating_cluster_with_fewer_shards_is_refused(fake: FakeApi) -> None:
    destroy_cluster(fake, InstanceStatus("Ready", formed=True, layout=LAYOUT))
    (failure,) = PreflightProvider().check({}, cluster_inputs(fake, 3)).failures
    assert "slots 12288-16383 of shard 3 would be lost" in failure.reason
    assert "Set `shards: 4`" in failure.reason
    for shards in (4, 5):
        assert PreflightProvider().check({}, cluster_inputs(fake, shards)).failures == []


def test_retained_pvcs_of_another_architecture_are_refused(fake: FakeApi) -> None:
    """A replication group would load one shard's keys, and a cluster node drops keys outside its slots."""
    for before, after in (("cluster", "replica"), ("failover", "cluster")):
        destroy_cluster(fake, InstanceStatus("Ready", formed=True, layout=LAYOUT))
        claims = [path for path in fake.objects if "/persistentvolumeclaims/" in path]
        for path in claims:
            fake.objects[path]["metadata"]["labels"] = {"app.kubernetes.io/component": before}
        (failure,) = PreflightProvider().check({}, cluster_inputs(fake, 4, architecture=after)).failures
        assert f"as a {after} instance on the retained PVCs of a {before} instance" in failure.reason
        assert "kubectl -n valkey delete pvc data-sessions-s0-0 data-sessions-s1-0" in failure.reason
        for path in claims:
            fake.objects[path]["metadata"]["labels"] = {"app.kubernetes.io/component": after}
        assert PreflightProvider().check({}, cluster_inputs(fake, 4, architecture=after)).failures == []


def test_cluster_that_never_formed_can_be_recreated_with_any_shards(fake: FakeApi) -> None:
    destroy_cluster(fake, InstanceStatus("Initializing", layout=LAYOUT))
    assert PreflightProvider().check({}, cluster_inputs(fake, 3)).failures == []
    PreflightProvider().create(cluster_inputs(fake, 3))
    assert not parse_status(fake.objects[STATUS]).formed


def test_recreated_cluster_must_include_pvcs_of_last_primaries(fake: FakeApi) -> None:
    """Without these PVCs, stale replicas would take over, or no election could succeed."""
    claim = f"{NAMESPACE}/persistentvolumeclaims/data-sessions-s2-1"
    fake.put(claim, {"metadata": {"annotations": {OWNER_ANNOTATION: OWNER, RECLAIM_ANNOTATION: "Retain"}}})
    primaries = {"s0": "sessions-s0-0", "s2": "sessions-s2-1"}
    destroy_cluster(fake, InstanceStatus("Ready", formed=True, layout=LAYOUT, primaries=primaries))
    (failure,) = PreflightProvider().check({}, cluster_inputs(fake, 4, replicas=0.0)).failures
    assert "s2-1 was the primary" in failure.reason
    assert "Set `replicas: 1`" in failure.reason
    assert PreflightProvider().check({}, cluster_inputs(fake, 4, replicas=1.0)).failures == []
    fake.remove(claim)
    assert PreflightProvider().check({}, cluster_inputs(fake, 4, replicas=0.0)).failures == []


def test_recreated_group_must_include_pvc_of_last_primary(fake: FakeApi) -> None:
    claims = [f"data-sessions-s0-{ordinal}" for ordinal in range(2)]
    retained_state = json.dumps({"formed": "true", "primaries": json.dumps({"s0": "sessions-s0-1"})})
    for claim in claims:
        annotations = {OWNER_ANNOTATION: OWNER, RETAINED_STATE_ANNOTATION: retained_state}
        fake.put(f"{NAMESPACE}/persistentvolumeclaims/{claim}", {"metadata": {"annotations": annotations}})

    def refusals(replicas: int) -> list[str]:
        objects = [
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": claim} for claim in claims[: replicas + 1]
        ]
        news = props(fake, architecture="replica", replicas=float(replicas), objects=objects)
        return [failure.reason for failure in PreflightProvider().check({}, news).failures]

    assert refusals(1) == []
    (reason,) = refusals(0)
    assert "data-sessions-s0-1 has the newest data" in reason
    assert "Set `replicas: 1`" in reason
    status = InstanceStatus("Ready", owner=OWNER, formed=True, primaries={"s0": "sessions-s0-1"})
    data = {key: value for key, value in render_status(status).items() if value is not None}
    fake.put(STATUS, {**owned(OWNER), "data": data})
    assert refusals(0) == [reason], "a killed `destroy` leaves the status"
    fake.put(SET, owned(OWNER))
    assert refusals(0) == [], "a running instance switches over first"
    fake.remove(SET)
    fake.remove(f"{NAMESPACE}/persistentvolumeclaims/{claims[1]}")
    assert refusals(0) == []


def test_namespace_and_password_are_created_and_deleted(fake: FakeApi) -> None:
    created = NamespaceProvider().create(props(fake, owner="acme/valkey/prod"))
    assert created.id == "valkey"
    assert NAMESPACE in fake.objects
    secret = props(fake, secret_name="sessions-auth", keys=["password"], labels={"a": "b"})  # noqa: S106 - a name
    secret_result = PasswordProvider().create(secret)
    assert secret_result.outs is not None
    password = base64.b64decode(fake.objects[SECRET]["data"]["password"]).decode()
    assert password not in repr(secret_result.outs)
    assert PasswordProvider().diff("id", secret_result.outs, secret).changes is False
    PasswordProvider().delete("id", secret_result.outs)
    NamespaceProvider().delete("valkey", props(fake, owner="acme/valkey/prod"))
    assert fake.objects == {}


RUNNING, PAUSED = (
    InstanceStatus(phase, desired=DesiredState(shards=1, replicas=0, persistent=False)) for phase in ("Ready", "Paused")
)


@pytest.mark.parametrize(
    ("policies", "status", "expected"),
    [
        ([], None, "its data is permanently deleted, because it has no PVCs"),
        (["Retain", "Retain"], None, "its data is retained on 2 PVCs"),
        (["Retain"], RUNNING, "its data is permanently deleted, because it is not persisted to its 1 PVC"),
        (["Retain"], PAUSED, "its data is retained on 1 PVC"),
        (["Delete"], None, "its data and 1 PVC are permanently deleted"),
    ],
)
def test_preview_describes_fate_of_data_of_removed_instance(
    fake: FakeApi, capsys: pytest.CaptureFixture[str], policies: list[str], status: InstanceStatus | None, expected: str
) -> None:
    labels = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": "sessions", "valkeyctl/shard": "0"}
    statefulset = {"metadata": {"name": "sessions-s0", "labels": labels, "annotations": {"valkeyctl/owner": OWNER}}}
    fake.put(f"/apis/apps/v1{NAMESPACE[7:]}/statefulsets/sessions-s0", statefulset)
    if status is not None:
        data = {key: value for key, value in render_status(status).items() if value is not None}
        fake.put(f"{NAMESPACE}/configmaps/sessions-status", owned(OWNER, data=data))
    for index, policy in enumerate(policies):
        annotations = {"valkeyctl/owner": OWNER, "valkeyctl/reclaim-policy": policy}
        claim = {"metadata": {"name": f"data-{index}", "labels": labels, "annotations": annotations}}
        fake.put(f"{NAMESPACE}/persistentvolumeclaims/data-{index}", claim)

    def preview_output(stack: str, *instances: str) -> str:
        inputs = props(fake, owner=stack, instances=list(instances))
        assert NamespaceProvider().diff("valkey", inputs, inputs).changes is False
        return capsys.readouterr().err

    stack = OWNER.rpartition("/")[0]
    assert f"to do: delete sessions, which is no longer in the stack: {expected}" in preview_output(stack, "cache")
    assert preview_output(stack, "cache", "sessions") == ""
    assert preview_output("acme/valkey/other") == ""
    fake.fault = lambda _method, _path: 503
    assert preview_output(stack) == ""


def test_reference_to_removed_or_missing_sentinels_is_refused(fake: FakeApi) -> None:
    labels = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": "sessions", "valkeyctl/shard": "0"}
    statefulset = {"metadata": {"name": "sessions-s0", "labels": labels, "annotations": {"valkeyctl/owner": OWNER}}}
    fake.put(f"/apis/apps/v1{NAMESPACE[7:]}/statefulsets/sessions-s0", statefulset)
    stack = OWNER.rpartition("/")[0]

    def refusals(*instances: str, referenced: str) -> list[str]:
        inputs = props(fake, owner=stack, instances=list(instances), sentinel_owners={"cache": referenced})
        return [one.reason for one in NamespaceProvider().check({}, inputs).failures]

    (refused,) = refusals("cache", referenced="sessions")
    assert refused.startswith("valkey:instances.cache.sentinel.reference.name: cache references the Sentinels of ")
    assert refusals("cache", "sessions", referenced="sessions") == []
    (refused,) = refusals("cache", referenced="of-another-program")
    assert "has no Sentinels that belong to of-another-program" in refused
    assert "Correct the name" in refused
    fake.put(f"/apis/apps/v1{NAMESPACE[7:]}/statefulsets/of-another-program-sentinel", {"metadata": {"name": "x"}})
    assert refusals("cache", referenced="of-another-program") == []


def test_password_with_missing_key_is_recreated_only_in_owned_secret(fake: FakeApi) -> None:
    secret = props(fake, secret_name="sessions-auth", keys=["password"], labels={})  # noqa: S106 - a name
    fake.put(SECRET, owned(OWNER))
    assert PasswordProvider().diff("id", secret, secret).changes is True
    fake.put(SECRET, {})
    assert "has no owner" in PasswordProvider().check({}, secret).failures[0].reason
    PasswordProvider().delete("id", secret)
    assert SECRET in fake.objects


def test_preview_names_a_rotation_beside_a_missing_value(fake: FakeApi) -> None:
    """The Secret of an earlier release lacks the hash seed."""
    inputs = props(fake, secret_name="sessions-system", keys=["hash-seed"], rotate="new")  # noqa: S106 - a name
    assert SystemPasswordsProvider().is_outdated(owned(OWNER), inputs, engine := Mock())
    assert [call.args[0].split()[0] for call in engine.log_planned.call_args_list] == ["generate", "rotate"]


@pytest.mark.parametrize("provider", [NamespaceProvider, PasswordProvider])
def test_read_drops_resource_only_on_not_found(fake: FakeApi, provider: type[Provider]) -> None:
    state = props(fake, secret_name="sessions-auth", keys=["password"])  # noqa: S106 - a name
    assert provider().read("id", state).id is None
    fake.fault = lambda _method, _path: 503
    kept = provider().read("id", state)
    assert kept.id == "id"
    assert kept.outs is not None
    assert kept.outs["namespace"] == "valkey"


INPUTS: dict[str, Any] = {"shards": 3.0, "replicas": 1.0, "timeout_s": 5.0, "workload_revision": "a"}


def test_preview_knows_the_endpoints_unless_they_can_change(fake: FakeApi) -> None:
    def endpoints(**more: Any) -> Any:
        return SlotAssignmentProvider().on_check({}, props(fake, **INPUTS) | more, first_request()).get("endpoints")

    assert endpoints()["uri"] == "redis://sessions.valkey.svc:6379"
    assert endpoints(cluster_domain=UNKNOWN) == UNKNOWN
    assert endpoints(access={"type": "LoadBalancer", "services": ["s0-0"]}) is None


def test_new_cluster_takes_and_keeps_the_layout_of_its_backup(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    scaled = describe_layout(planned_layout(3, planned_layout(2)))
    result = {"backup": "latest", "slots": list(scaled.values())}
    job = {"metadata": {"labels": {}}, "spec": {"template": {"spec": {"containers": [{"name": "job"}]}}}}
    template = {"metadata": {"name": "t", "namespace": "valkey", "uid": "1"}, "spec": {"jobTemplate": job}}
    monkeypatch.setattr("valkeyctl.operations.steps.bootstrap.lifecycle.read_template", lambda *_: template)
    monkeypatch.setattr("valkeyctl.operations.steps.bootstrap.lifecycle.run_job", lambda *_, **__: result)
    monkeypatch.setattr("valkeyctl.providers.assignment.update", lambda *_, **__: {"formed": True})
    provider, news = SlotAssignmentProvider(), props(fake, **INPUTS, bootstrap={"origin": "o", "backup": "latest"})
    inputs = provider.on_check({}, news, first_request())
    outputs = provider.on_update({}, inputs, first_request())
    assert inputs["layout"] != outputs["planned_layout"] == scaled
    result.clear()  # The backup is read only once, even if the status is lost.
    assert (
        provider.on_update(outputs, provider.on_check(inputs, news, first_request()), first_request())["planned_layout"]
        == scaled
    )
    status = render_status(InstanceStatus("Ready", formed=True, layout=scaled))
    fake.put(STATUS, {**owned(OWNER), "data": {key: value for key, value in status.items() if value is not None}})
    assert provider.on_check(inputs, news, first_request()) == {
        **news,
        "layout": scaled,
        "endpoints": inputs["endpoints"],
    }


def test_slot_assignment_read_reports_unreachable_and_keeps_id(fake: FakeApi) -> None:
    state = SlotAssignmentProvider().check({}, props(fake, **INPUTS)).inputs | {
        "phase": "Ready",
        "primaries": {"s0": "p"},
    }
    fake.close()
    result = SlotAssignmentProvider().read("valkey/sessions", state)
    assert result.id == "valkey/sessions"
    assert result.outs is not None
    assert result.outs["phase"] == "Unreachable"
    assert result.outs["primaries"] == {"s0": "p"}
    assert SlotAssignmentProvider().diff("id", result.outs, state).changes is True


def test_slot_assignment_is_replaced_only_for_new_namespace(fake: FakeApi) -> None:
    state = SlotAssignmentProvider().check({}, props(fake, **INPUTS)).inputs
    result = SlotAssignmentProvider().diff("id", state, {**state, "namespace": "elsewhere"})
    assert (result.changes, result.replaces) == (True, ["namespace"])
    for change in (
        {"shards": 4.0},
        {"timeout_s": 9.0},
        {"node_timeout_ms": 9000.0},
        {"workload_revision": "b"},
        {"kubeconfig": "k"},
    ):
        result = SlotAssignmentProvider().diff("id", state, {**state, **change})
        assert (result.changes, result.replaces) == (True, [])


def test_slot_assignment_delete_marks_instance_as_destroying(fake: FakeApi) -> None:
    SlotAssignmentProvider().delete("id", props(fake, **INPUTS))
    assert fake.objects[STATUS]["data"]["destroying"] == "true"
    fake.close()
    with pytest.raises(ApiUnreachableError):
        SlotAssignmentProvider().delete("id", props(fake, **INPUTS))


@pytest.mark.parametrize("provider", [SlotAssignmentProvider, PrimaryAssignmentProvider])
def test_former_owner_cannot_delete_transferred_instance(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, provider: type[Provider]
) -> None:
    fake.put(STATUS, owned(OTHER))
    state = props(fake, architecture="replica", **INPUTS)
    with pytest.raises(ChangeRefusedError, match=f"belongs to {OTHER} now.*pulumi state delete"):
        provider().delete("id", state)
    assert "data" not in fake.objects[STATUS]
    # The stack was renamed: the status already has the new owner, but the resource's state has the old one.
    renamed = "urn:pulumi:dev::valkey::valkey:index:Cluster$pulumi-python:dynamic/valkey:SlotAssignment::sessions"
    monkeypatch.setattr("valkeyctl.providers.run.find_request_urn", lambda: renamed)
    provider().delete("id", state)
    assert fake.objects[STATUS]["data"]["destroying"] == "true"


def test_preflight_sends_its_reads_together_and_once(fake: FakeApi) -> None:
    news = cluster_inputs(fake, 3)
    with fake.requiring_together("/leases?", "/pods?", "-backup-status", "-declared"):
        assert PreflightProvider().check({}, news).failures == []
    requests = [request for request in fake.seen if "claims" not in request[1]]  # Also listed as metadata only.
    assert sorted(requests) == sorted(set(requests))
    with fake.requiring_together("/statefulsets?", "-backup-status", "-declared"):
        assert not PreflightProvider().diff("id", news, news).changes
