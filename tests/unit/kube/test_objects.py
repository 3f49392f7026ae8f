"""Tests of the status ConfigMap, Events, password Secrets, object ownership and namespaces."""

import base64
import json
from typing import Any

import pytest

from tests.unit.kube.fake_api import DISCOVERY, FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.kube.pod_builders import pod, store, terminating, workload
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError, OwnershipError, SecretMissingError
from valkeyctl.kube.api.events import record_event
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.ownership import ObjectRef, check_ownership, delete_owned, foreign_objects, list_kinds
from valkeyctl.kube.records.desired_state import ClusterSection, DesiredState
from valkeyctl.kube.records.status import (
    InstanceStatus,
    delete_runtime_objects,
    mark_destroying,
    read_status,
    write_status,
)
from valkeyctl.kube.secrets import ALPHABET, ensure_passwords, read_credentials
from valkeyctl.operations.steps import namespaces
from valkeyctl.operations.steps.namespaces import contents, delete_namespace, ensure_namespace, is_ours

OWNER = "acme/valkey/prod/sessions"
OTHER = "acme/valkey/dev/sessions"
NAMESPACE = "/api/v1/namespaces/valkey"
STATUS = f"{NAMESPACE}/configmaps/sessions-status"
LEASE = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions"
SECRET = f"{NAMESPACE}/secrets/sessions-auth"
DELETED_WORKLOAD = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "gone", "controller": True}
CLUSTER_SCOPED = {"apiVersion": "example.test/v1", "kind": "Database", "name": "orders", "uid": "database"}


FULL = InstanceStatus(
    phase="Degraded",
    conditions=(Condition("SlotsCovered", Status.FALSE, "Uncovered", "no shard has 0-99"),),
    layout={"s0": "100-16383"},
    primaries={"s0": "sessions-s0-1"},
    server_version="9.1.2",
    applied_steps=("s0-0: meet s0-1",),
    failure="it did not work",
    formed=True,
    desired=DesiredState(
        shards=1,
        replicas=1,
        port=6379,
        cluster=ClusterSection(layout={"s0": "0-16383"}),
        credentials={"user": None, "secretName": "a", "key": "b"},
    ),
    observed_at="2026-01-01T00:00:00Z",
    owner=OWNER,
)


def test_status_round_trips(api: Api) -> None:
    assert read_status(api, "valkey", "sessions") is None
    write_status(api, "valkey", "sessions", OWNER, FULL)
    assert read_status(api, "valkey", "sessions") == FULL


def test_new_status_clears_stale_fields(api: Api, fake: FakeApi) -> None:
    write_status(api, "valkey", "sessions", OWNER, FULL)
    mark_destroying(api, "valkey", "sessions", OWNER)
    stored = read_status(api, "valkey", "sessions")
    assert stored is not None
    assert stored.destroying
    assert stored.phase == "Degraded"
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True))
    data = fake.objects[STATUS]["data"]
    assert "failure" not in data
    assert "destroying" not in data


def test_status_of_another_owner_is_not_modified(api: Api, fake: FakeApi) -> None:
    fake.put(STATUS, owned(OTHER, data={"phase": "Ready"}))
    mark_destroying(api, "valkey", "sessions", OWNER)
    delete_runtime_objects(api, "valkey", "sessions", [OWNER])
    assert fake.objects[STATUS]["data"] == {"phase": "Ready"}


def _events(fake: FakeApi) -> list[dict[str, Any]]:
    return [o for path, o in fake.objects.items() if "/events/" in path]


def stateful_set(shard: int) -> dict[str, Any]:
    one = workload(shard)
    one["metadata"] |= {"uid": f"uid-{shard}", "namespace": "valkey"}
    return one


def test_repeated_event_increments_count(api: Api, fake: FakeApi) -> None:
    for _ in range(3):
        record_event(api, stateful_set(0), kind="Warning", reason="Failed", message="it broke")
    record_event(api, stateful_set(0), kind="Warning", reason="Failed", message="it broke otherwise")
    assert sorted((e["message"], e["count"]) for e in _events(fake)) == [("it broke", 3), ("it broke otherwise", 1)]
    first = _events(fake)[0]
    assert first["involvedObject"]["uid"] == "uid-0"
    assert first["source"] == {"component": "valkeyctl"}


def test_step_events_are_capped_and_failures_do_not_raise(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("valkeyctl.kube.events.MAX_EVENTS", 3)
    recorder = EventRecorder(api, "valkey", "sessions", [stateful_set(0)])
    for number in range(10):
        recorder.step(f"s0-0: step {number}")
    assert len(_events(fake)) == 3
    recorder.phase("Failed", "no", warning=True)
    assert len(_events(fake)) == 4, "phase Events are not capped"
    fake.fault = lambda _method, _path: 403
    recorder.phase("Failed", "again", warning=True)
    assert len(_events(fake)) == 4


def put_secret(fake: FakeApi, owner: str | None, **data: bytes) -> None:
    encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
    fake.put(SECRET, {**(owned(owner) if owner else {}), "data": encoded})


def ensure_secret(api: Api, *owners: str, name: str = "sessions-auth") -> None:
    ensure_passwords(api, "valkey", name, keys=["password"], owners=owners or (OWNER,), labels={}, instance="sessions")


def read(api: Api, **reference: Any) -> Credentials:
    return read_credentials(api, "valkey", {"secretName": "sessions-auth", "key": "password", **reference})


def test_password_is_generated_once(api: Api) -> None:
    ensure_secret(api)
    first = read(api)
    ensure_secret(api)
    assert read(api) == first
    assert first.password is not None
    assert len(first.password) == 32
    assert set(first.password) <= set(ALPHABET)


@pytest.mark.parametrize("secret", ["sessions-auth", "mine"])
def test_lost_password_is_not_regenerated_while_servers_run(api: Api, fake: FakeApi, secret: str) -> None:
    server = pod(0)
    server["spec"]["volumes"][0]["secret"]["secretName"] = secret
    store(fake, server)
    with pytest.raises(SecretMissingError, match="a new one would lock out all clients") as refused:
        ensure_secret(api)
    assert "exec sessions-s0-0 -c server -- cat /run/valkey/default.password" in str(refused.value)
    assert SECRET not in fake.objects
    put_secret(fake, OWNER)
    with pytest.raises(SecretMissingError, match="a new one would lock out all clients") as refused:
        ensure_secret(api)
    # `kubectl create` would fail because the Secret exists.
    assert "kubectl -n valkey apply --server-side -f -\n" in str(refused.value)


@pytest.mark.parametrize(
    ("server", "name"),
    [(pod(0, phase="Pending"), "sessions-auth"), (terminating(pod(0)), "sessions-auth"), (pod(0), "sessions-sentinel")],
    ids=["not running", "right after a destroy", "Sentinels are added"],
)
def test_password_that_locks_out_no_client_is_generated(api: Api, fake: FakeApi, server: Any, name: str) -> None:
    store(fake, server)
    ensure_secret(api, name=name)
    assert read(api, secretName=name).password


def test_missing_key_is_added_and_other_keys_are_kept(api: Api, fake: FakeApi) -> None:
    put_secret(fake, OWNER, other=b"mine")
    ensure_secret(api)
    assert base64.b64decode(fake.objects[SECRET]["data"]["other"]) == b"mine"
    assert read(api).password


def test_concurrent_writer_wins_password_race(api: Api, fake: FakeApi) -> None:
    put_secret(fake, OWNER)
    raced = False

    def race(method: str, _path: str) -> None:
        nonlocal raced
        if method == "PATCH" and not raced:
            raced = True
            put_secret(fake, OWNER, password=b"theirs")

    fake.fault = race
    ensure_secret(api)
    assert raced
    assert read(api).password == "theirs"  # noqa: S105 - made up


@pytest.mark.parametrize("owner", [None, OTHER])
def test_foreign_secret_is_refused_and_not_modified(api: Api, fake: FakeApi, owner: str | None) -> None:
    put_secret(fake, owner, password=b"theirs")
    before = json.dumps(fake.objects[SECRET])
    with pytest.raises(OwnershipError) as raised:
        ensure_secret(api)
    assert json.dumps(fake.objects[SECRET]) == before
    assert (owner or "has no owner") in str(raised.value)


def test_renamed_stack_adopts_its_secret(api: Api, fake: FakeApi) -> None:
    put_secret(fake, OTHER, password=b"kept")
    ensure_secret(api, OWNER, OTHER)
    assert fake.objects[SECRET]["metadata"]["annotations"]["valkeyctl/owner"] == OWNER
    assert read(api).password == "kept"  # noqa: S105 - made up


MISSING: dict[str, tuple[dict[str, bytes] | None, str]] = {
    "no Secret": (None, "namespace valkey has no Secret 'sessions-auth'"),
    "no key": ({"other": b"x"}, "has no key 'password'; available keys: other"),
    "empty": ({"password": b""}, "is empty"),
    "not UTF-8": ({"password": b"\xff\xfe"}, "is not UTF-8 text"),
}


@pytest.mark.parametrize("case", MISSING)
def test_missing_password_error_names_the_setting(api: Api, fake: FakeApi, case: str) -> None:
    data, message = MISSING[case]
    if data is not None:
        put_secret(fake, OWNER, **data)
    with pytest.raises(SecretMissingError) as raised:
        read(api)
    assert message in str(raised.value)
    assert "auth.passwordSecret" in str(raised.value)


def test_repr_hides_password(api: Api, fake: FakeApi) -> None:
    put_secret(fake, OWNER, password=b"very-secret")
    credentials = read(api, user="app")
    assert credentials.user == "app"
    assert "very-secret" not in f"{credentials}{credentials!r}{[credentials]}"
    assert read_credentials(api, "valkey", None) == Credentials()


CONFIG = ObjectRef("v1", "ConfigMap", "sessions-config")


def test_unannotated_pvc_of_owned_statefulset_is_owned() -> None:
    # The StatefulSet controller recreates a deleted PVC without the owner annotation.
    claim, bare = ObjectRef("v1", "PersistentVolumeClaim", "data-sessions-s0-1"), {"metadata": {}}
    ours, theirs = (ObjectRef("apps/v1", "StatefulSet", name) for name in ("sessions-s0", "sessions-s0-1"))
    assert foreign_objects({claim: bare, ours: owned(OWNER)}, [OWNER]) == {}
    assert foreign_objects({claim: owned(OTHER), ours: owned(OWNER)}, [OWNER]) == {claim: OTHER}
    assert foreign_objects({claim: bare, ours: owned(OTHER)}, [OWNER]) == {claim: "", ours: OTHER}
    assert foreign_objects({claim: bare}, [OWNER]) == {claim: ""}
    assert foreign_objects({claim: bare, theirs: owned(OWNER)}, [OWNER]) == {claim: ""}
    config = ObjectRef("v1", "ConfigMap", "data-sessions-s0-1")
    assert foreign_objects({config: bare, ours: owned(OWNER)}, [OWNER]) == {config: ""}


def test_ownership_error_lists_objects_and_fix_without_writing(api: Api, fake: FakeApi) -> None:
    fake.put(f"{NAMESPACE}/configmaps/sessions-config", {})
    fake.put("/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s1", owned(OTHER))
    fake.put(f"{NAMESPACE}/configmaps/unrelated", {})
    wanted = [
        CONFIG,
        ObjectRef("apps/v1", "StatefulSet", "sessions-s0"),
        ObjectRef("apps/v1", "StatefulSet", "sessions-s1"),
    ]
    with pytest.raises(OwnershipError) as raised:
        check_ownership(list_kinds(api, "valkey", wanted), "valkey", wanted, [OWNER])
    message = str(raised.value)
    assert "ConfigMap sessions-config (no owner)" in message
    assert f"StatefulSet sessions-s1 (owned by {OTHER})" in message
    assert "unrelated" not in message
    each = "statefulset/sessions-s1 configmap/sessions-config"
    assert f"kubectl -n valkey annotate {each} --overwrite valkeyctl/owner={OWNER}" in message
    assert {method for method, _ in fake.seen} == {"GET"}


def test_delete_owned_skips_foreign_and_terminating_objects(api: Api, fake: FakeApi) -> None:
    ours, others = (f"/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s{shard}" for shard in (0, 1))
    deleted = "/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s2"
    fake.put(ours, owned(OWNER))
    fake.put(others, owned(OTHER))
    # Already deleted, and waiting for its Pods to stop.
    fake.put(deleted, terminating(owned(OWNER)))
    wanted = [CONFIG, *(ObjectRef("apps/v1", "StatefulSet", f"sessions-s{shard}") for shard in (0, 1, 2))]
    assert delete_owned(api, "valkey", wanted, [OWNER]) == [wanted[1]]
    assert ours not in fake.objects
    assert others in fake.objects
    assert deleted in fake.objects
    assert delete_owned(api, "valkey", wanted, [OWNER]) == []


def test_missing_namespace_is_created_owned_and_restricted(api: Api, fake: FakeApi) -> None:
    assert ensure_namespace(api, "valkey", "acme/valkey/prod", SILENT)
    metadata = fake.objects[NAMESPACE]["metadata"]
    assert metadata["labels"]["pod-security.kubernetes.io/enforce"] == "restricted"
    assert metadata["annotations"]["valkeyctl/owner"] == "acme/valkey/prod"
    assert ensure_namespace(api, "valkey", OWNER, SILENT)


def test_existing_namespace_is_not_modified_or_deleted(api: Api, fake: FakeApi) -> None:
    fake.put(NAMESPACE, {"metadata": {"labels": {"theirs": "yes"}}})
    assert not ensure_namespace(api, "valkey", OWNER, SILENT)
    assert fake.objects[NAMESPACE]["metadata"]["labels"] == {"theirs": "yes"}
    assert "this stack did not create it" in delete_namespace(api, "valkey", OWNER, SILENT)
    assert NAMESPACE in fake.objects


def test_renamed_stack_adopts_its_namespace(api: Api, fake: FakeApi) -> None:
    fake.put(NAMESPACE, owned("acme/valkey/dev"))
    assert ensure_namespace(api, "valkey", "acme/valkey/prod", SILENT, previous=["acme/valkey/dev"])
    assert is_ours(fake.objects[NAMESPACE], OWNER)


def test_contents_exclude_default_controlled_and_terminating_objects(api: Api, fake: FakeApi) -> None:
    controlled = {"metadata": {"ownerReferences": [DELETED_WORKLOAD]}}
    for path, body in {
        "configmaps/kube-root-ca.crt": {},
        "configmaps/istio-ca-root-cert": {},
        "configmaps/mine": {},
        "limitranges/by-the-platform": {},
        "resourcequotas/gke-resource-quotas": {},
        "serviceaccounts/default": {},
        "serviceaccounts/app": {},
        "pods/p": controlled,
        "pods/q": terminating({"metadata": {}}),
        "events/e": {},
        "persistentvolumeclaims/kept": {},
        "persistentvolumeclaims/going": controlled,
    }.items():
        fake.put(f"{NAMESPACE}/{path}", json.loads(json.dumps(body)))
    assert contents(api, "valkey", OWNER) == [
        "ConfigMap mine",
        "PersistentVolumeClaim kept",
        "ServiceAccount app",
    ]


@pytest.mark.parametrize(
    "owners",
    [
        pytest.param([CLUSTER_SCOPED], id="cluster-scoped"),
        pytest.param([{**CLUSTER_SCOPED, "kind": "StatefulSet"}], id="with the name of a built-in kind"),
        pytest.param([DELETED_WORKLOAD, CLUSTER_SCOPED], id="one of two"),
        pytest.param([{"apiVersion": "v1", "kind": "ServiceAccount", "name": "default"}], id="a default object"),
        pytest.param([{**DELETED_WORKLOAD, "uid": "orphaning"}], id="deleted without its dependents"),
    ],
)
def test_owned_namespace_is_kept_for_an_object_whose_owner_is_not_counted(
    api: Api, fake: FakeApi, owners: list[dict[str, Any]]
) -> None:
    fake.put(NAMESPACE, owned(OWNER))
    account = fake.put(f"{NAMESPACE}/serviceaccounts/default", {})
    orphaning = terminating({"metadata": {"uid": "orphaning", "finalizers": ["orphan"]}})
    fake.put("/apis/apps/v1/namespaces/valkey/statefulsets/s", orphaning)
    references = [{"uid": account["metadata"]["uid"], **reference} for reference in owners]
    fake.put(f"{NAMESPACE}/persistentvolumeclaims/theirs", {"metadata": {"ownerReferences": references}})
    assert "PersistentVolumeClaim theirs" in delete_namespace(api, "valkey", OWNER, SILENT)
    assert NAMESPACE in fake.objects


def test_owned_namespace_with_only_runtime_objects_is_deleted(api: Api, fake: FakeApi) -> None:
    fake.put(NAMESPACE, owned("acme/valkey/prod"))
    fake.put(STATUS, owned(OWNER))
    fake.put(LEASE, owned(OWNER))
    fake.put("/apis/batch/v1/namespaces/valkey/jobs/sessions-dry-run-0a1b2c", owned(OWNER))
    assert delete_namespace(api, "valkey", "acme/valkey/prod", SILENT) == ""
    assert NAMESPACE not in fake.objects
    assert delete_namespace(api, "valkey", "acme/valkey/prod", SILENT) == ""


@pytest.mark.parametrize("path", ["persistentvolumeclaims/data-sessions-s0-0", "configmaps/theirs", "secrets/x"])
def test_owned_namespace_with_contents_is_kept(api: Api, fake: FakeApi, path: str) -> None:
    fake.put(NAMESPACE, owned(OWNER))
    fake.put(f"{NAMESPACE}/{path}", {})
    assert path.partition("/")[2] in delete_namespace(api, "valkey", OWNER, SILENT)
    assert NAMESPACE in fake.objects


@pytest.mark.parametrize(
    ("version", "plural", "kind"),
    [
        pytest.param("monitoring.coreos.com/v1alpha1", "scrapeconfigs", "ScrapeConfig", id="not the preferred version"),
        pytest.param("rabbitmq.com/v1beta1", "bindings", "Binding", id="the name of a built-in kind"),
    ],
)
def test_owned_namespace_with_a_custom_object_is_kept(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch, version: str, plural: str, kind: str
) -> None:
    monkeypatch.setitem(DISCOVERY, "monitoring.coreos.com/v1", [("podmonitors", "PodMonitor")])
    monkeypatch.setitem(DISCOVERY, version, [(plural, kind)])
    fake.put(NAMESPACE, owned(OWNER))
    fake.put(f"/apis/{version}/namespaces/valkey/{plural}/theirs", {})
    assert f"{kind} theirs" in delete_namespace(api, "valkey", OWNER, SILENT)
    assert NAMESPACE in fake.objects


def test_kind_is_not_listed_in_an_older_version_whose_conversion_may_fail(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    for version in ("example.test/v1", "example.test/v1beta1"):
        monkeypatch.setitem(DISCOVERY, version, [("widgets", "Widget")])
    fake.put(NAMESPACE, owned(OWNER))
    fake.fault = lambda _method, path: 500 if "/v1beta1/namespaces/" in path else None
    assert delete_namespace(api, "valkey", OWNER, SILENT) == ""


def test_owned_namespace_is_kept_if_listing_is_forbidden(api: Api, fake: FakeApi) -> None:
    fake.put(NAMESPACE, owned(OWNER))
    fake.fault = lambda _method, path: 403 if "/secrets" in path else None
    assert "cannot list its contents" in delete_namespace(api, "valkey", OWNER, SILENT)
    assert NAMESPACE in fake.objects


def test_owned_namespace_is_kept_if_api_server_is_busy(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(namespaces, "_LIST_RETRY_S", 0.0)
    fake.put(NAMESPACE, owned(OWNER))
    fake.put(f"{NAMESPACE}/persistentvolumeclaims/data-0", owned(OWNER))
    fake.fault = lambda _method, path: 429 if path == "/api/v1" else None
    with pytest.raises(ApiBusyError):
        delete_namespace(api, "valkey", OWNER, SILENT, wait_s=0)
    assert NAMESPACE in fake.objects


@pytest.mark.parametrize(
    ("group", "status", "is_kept"),
    [("snapshot.storage.k8s.io", 503, True), ("snapshot.storage.k8s.io", 404, False), ("metrics.k8s.io", 503, False)],
)
def test_owned_namespace_is_kept_if_an_unavailable_api_may_have_objects_in_it(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch, group: str, status: int, *, is_kept: bool
) -> None:
    monkeypatch.setattr(namespaces, "_LIST_RETRY_S", 0.0)
    monkeypatch.setitem(DISCOVERY, f"{group}/v1", [])
    fake.put(NAMESPACE, owned(OWNER))
    fake.fault = lambda _method, path: status if group in path else None
    assert (group in delete_namespace(api, "valkey", OWNER, SILENT)) is is_kept
    assert (NAMESPACE in fake.objects) is is_kept
