"""The providers as Pulumi calls them, on an API server in this process."""

import base64
import json
from typing import Any

import pytest
from google.protobuf.struct_pb2 import Struct
from pulumi.dynamic.dynamic import serialize_provider
from pulumi.runtime import rpc

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.slots import describe_layout, planned_layout
from valkeyctl.kube.desired_state import DesiredState
from valkeyctl.kube.errors import ApiUnreachableError, OwnershipError
from valkeyctl.kube.labels import OWNER_ANNOTATION, RECLAIM_ANNOTATION
from valkeyctl.kube.status import InstanceStatus, parse_status, render_status
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.operations.teardown import RETAINED_STATE_ANNOTATION
from valkeyctl.providers import assignment
from valkeyctl.providers.agent_bundle import AgentCodeProvider
from valkeyctl.providers.assignment import PrimaryAssignmentProvider, ShardGuardProvider, SlotAssignmentProvider
from valkeyctl.providers.base import Provider
from valkeyctl.providers.namespace import NamespaceProvider
from valkeyctl.providers.password import PasswordProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.sentinels import SentinelMonitorProvider

OWNER, OTHER = "acme/valkey/prod/sessions", "acme/valkey/dev/sessions"
NAMESPACE = "/api/v1/namespaces/valkey"
SECRET = f"{NAMESPACE}/secrets/sessions-auth"
STATUS = f"{NAMESPACE}/configmaps/sessions-status"
FOR_AGENTS = f"{NAMESPACE}/configmaps/sessions-declared"
LEASE = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions"
PROVIDERS: list[type[Provider]] = [
    PreflightProvider,
    NamespaceProvider,
    PasswordProvider,
    ShardGuardProvider,
    SlotAssignmentProvider,
    AgentCodeProvider,
    PrimaryAssignmentProvider,
    SentinelMonitorProvider,
]


def props(fake: FakeApi, **more: Any) -> dict[str, Any]:
    return {
        "kubeconfig": fake.kubeconfig,
        "transport": "portForward",
        "owner": OWNER,
        "namespace": "valkey",
        "instance": "sessions",
        "__provider": "pickled",
        **more,
    }


@pytest.mark.parametrize("provider", PROVIDERS)
def test_a_provider_is_pickled_by_reference_to_a_permanent_path(provider: type[Provider]) -> None:
    pickled = base64.b64decode(serialize_provider(provider()))
    assert provider.__module__.encode() in pickled
    assert provider.__name__.encode() in pickled
    assert len(pickled) < 120
    assert vars(provider()) == {}


# --- Preflight --------------------------------------------------------------------------------------------------------

OBJECTS = [
    {"apiVersion": "v1", "kind": "Secret", "name": "sessions-auth"},
    {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "sessions-s0"},
]


def test_prepare_refuses_at_preview_and_again_before_the_first_write(fake: FakeApi) -> None:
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
def test_prepare_refuses_what_the_lifecycle_itself_would_write(fake: FakeApi, path: str) -> None:
    fake.put(path, {})
    assert len(PreflightProvider().check({}, props(fake, objects=[])).failures) == 1


def test_prepare_lets_a_renamed_stack_have_its_own_until_all_is_renamed(fake: FakeApi) -> None:
    fake.put(SECRET, owned(OTHER))
    olds = props(fake, objects=OBJECTS, owner=OTHER)
    renamed = PreflightProvider().check(olds, props(fake, objects=OBJECTS))
    assert renamed.failures == []
    # The `up` failed half way: the next one still knows the former name.
    assert PreflightProvider().check(renamed.inputs, props(fake, objects=OBJECTS)).failures == []
    assert PreflightProvider().create(renamed.inputs).id == "valkey/sessions"


def test_an_instance_is_not_left_behind_in_another_kubernetes_cluster(fake: FakeApi) -> None:
    news, former = props(fake, objects=OBJECTS), FakeApi()
    try:
        before = props(former, objects=OBJECTS)
        assert PreflightProvider().check(before, news).failures == [], "nothing is there either"
        former.put(SECRET, owned(OWNER))
        (failure,) = PreflightProvider().check(before, news).failures
        assert "kubernetes.kubeconfig" in failure.reason
        assert "create a new stack" in failure.reason
    finally:
        former.close()
    assert len(PreflightProvider().check(before, news).failures) == 1, "it doesn't answer, and may have it still"
    renewed = {**news, "kubeconfig": f"{fake.kubeconfig}\n# another token"}
    assert PreflightProvider().check(renewed, news).failures == [], "everything was deleted by hand"
    fake.put(SECRET, owned(OWNER))
    assert PreflightProvider().check(before, news).failures == [], "it is there"


CLAIM = f"{NAMESPACE}/persistentvolumeclaims/data-sessions-s0-0"
SET = "/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s0"
STORED = [
    {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": "data-sessions-s0-0"},
    {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "sessions-s0"},
]
BEFORE, THEN, AFTER = (f"2026-12-23T04:00:0{second}Z" for second in (0, 1, 2))


def stored(storage_class: str) -> dict[str, Any]:
    return {"storage": {"size": "1Gi", "bytes": 2.0**30, "storageClassName": storage_class}, "objects": STORED}


def made(at: str, **more: Any) -> dict[str, Any]:
    one = owned(OWNER, **more)
    one["metadata"]["creationTimestamp"] = at
    return one


@pytest.mark.parametrize(
    "declared", [stored("standard"), {"objects": STORED[1:]}], ids=["another class", "no persistence"]
)
def test_storage_of_a_first_up_that_failed_is_corrected_once_what_it_made_is_gone(
    fake: FakeApi, declared: dict[str, Any]
) -> None:
    olds, news = props(fake, **stored("standrad")), props(fake, **declared)
    fake.put(STATUS, made(THEN, data={"phase": "Degraded"}))
    fake.put(SET, made(AFTER))
    fake.put(CLAIM, made(THEN))
    (failure,) = PreflightProvider().check(olds, news).failures
    assert "`kubectl -n valkey delete sts/sessions-s0 pvc/data-sessions-s0-0`" in failure.reason
    assert "never Ready" in failure.reason
    fake.remove(SET)
    fake.remove(CLAIM)
    assert PreflightProvider().check(olds, news).failures == []


def test_claims_that_an_earlier_instance_left_are_never_to_be_deleted(fake: FakeApi) -> None:
    olds, news = props(fake, **stored("fast")), props(fake, **stored("standard"))
    fake.put(STATUS, made(THEN, data={"phase": "Degraded"}))
    fake.put(CLAIM, made(BEFORE))
    assert PreflightProvider().check(olds, news).failures == []
    fake.put(SET, made(AFTER))
    (failure,) = PreflightProvider().check(olds, news).failures
    assert "delete sts/sessions-s0`" in failure.reason


@pytest.mark.parametrize(
    ("status", "workload"),
    [(made(THEN, data={"formed": "true"}), AFTER), (made(THEN, data={"phase": "Initializing"}), BEFORE), (None, AFTER)],
    ids=["Ready once", "status made anew", "no status"],
)
def test_storage_that_may_have_data_stays_as_it_is(fake: FakeApi, status: dict[str, Any] | None, workload: str) -> None:
    if status is not None:
        fake.put(STATUS, status)
    fake.put(SET, made(workload))
    (failure,) = PreflightProvider().check(props(fake, **stored("fast")), props(fake, **stored("standard"))).failures
    assert "StorageClass from fast to standard" in failure.reason
    assert "delete" not in failure.reason


def test_prepare_waits_with_what_is_unknown_at_preview(fake: FakeApi) -> None:
    fake.put(SECRET, {})
    news = props(fake, objects=OBJECTS)
    assert PreflightProvider().check({}, {**news, "kubeconfig": rpc.UNKNOWN}).failures == []
    assert fake.seen == []


def test_what_is_known_only_later_ends_no_preview(fake: FakeApi) -> None:
    """A kubeconfig of a cluster that the same program makes: Pulumi's server hands it on as an object."""
    sent = Struct()
    sent.update(
        props(fake, objects=OBJECTS, kubeconfig=rpc.UNKNOWN, shards=3, replicas=1, key="password", instances=[])
    )
    news = rpc.deserialize_properties(sent, keep_unknowns=True)
    assert not isinstance(news["kubeconfig"], str)
    for provider in PROVIDERS:
        checked = provider().check({}, dict(news))
        assert (checked.failures, checked.inputs["kubeconfig"]) == ([], rpc.UNKNOWN), provider
        assert provider().diff("id", {**props(fake), **checked.inputs, "kubeconfig": "k"}, dict(news)).changes, provider
    assert fake.seen == []


def test_prepare_against_an_unreachable_cluster_says_so(fake: FakeApi) -> None:
    news = props(fake, objects=OBJECTS)
    fake.close()
    failures = PreflightProvider().check({}, news).failures
    assert "cannot be reached" in failures[0].reason


def test_prepare_makes_what_agents_write_into_and_may_not_make(fake: FakeApi) -> None:
    news = props(fake, objects=OBJECTS)
    PreflightProvider().create(news)
    assert fake.objects[STATUS].get("data") == {}
    assert fake.objects[FOR_AGENTS].get("data") == {}
    assert not fake.objects[LEASE]["spec"]["holderIdentity"]
    owners = {fake.objects[path]["metadata"]["annotations"]["valkeyctl/owner"] for path in (STATUS, FOR_AGENTS, LEASE)}
    assert owners == {OWNER}
    fake.objects[STATUS]["data"] = {"phase": "Ready"}
    PreflightProvider().update("valkey/sessions", news, news)
    assert fake.objects[STATUS]["data"] == {"phase": "Ready"}, "what is there stays"
    PreflightProvider().delete("valkey/sessions", news)
    assert not {STATUS, FOR_AGENTS, LEASE} & set(fake.objects)


@pytest.mark.parametrize("change", ["create", "update"])
def test_prepare_waits_for_what_is_still_being_deleted(fake: FakeApi, change: str) -> None:
    # As after a scale in, or a `destroy`, a moment ago: what is written over it would go with it.
    going = owned(OWNER)
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    fake.put(SECRET, going)
    looks: list[str] = []

    def gone_at_last(_method: str, path: str) -> None:
        looks.extend([path] if "/secrets" in path else [])
        if len(looks) == 5:
            fake.objects.pop(SECRET, None)

    fake.fault = gone_at_last
    news = props(fake, objects=OBJECTS)
    if change == "create":
        PreflightProvider().create(news)
    else:
        PreflightProvider().update("valkey/sessions", news, news)
    assert SECRET not in fake.objects


def test_without_pulumis_state_its_former_name_lets_go_of_all_fields(fake: FakeApi) -> None:
    # Else nothing that is taken out of the program later would go: the new name is but one of two that own it.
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
    assert fake.objects[SET]["metadata"]["managedFields"] == [former, *others], "it is Pulumi's present name"
    PreflightProvider().create(news)
    mark = {"f:metadata": {"f:annotations": {f"f:{OWNER_ANNOTATION}": {}}}}
    assert fake.objects[SET]["metadata"]["managedFields"] == [{**former, "fieldsV1": mark}, *others]
    assert fake.objects[SET]["spec"] == {"replicas": 2}
    written = fake.now
    PreflightProvider().create(news)
    assert fake.since(written, SET) == []


def test_an_instance_that_only_looks_like_this_stacks_is_taken_over_with_a_warning(
    fake: FakeApi, capsys: pytest.CaptureFixture[str]
) -> None:
    """Two people with backends of their own, which call every organization the same, may have stacks of one name."""
    news, workload = props(fake, objects=OBJECTS), owned(OWNER, spec={})

    def warned(olds: dict[str, Any]) -> bool:
        assert PreflightProvider().check(olds, news).failures == []
        return "rename your stack" in capsys.readouterr().err

    assert not warned({}), "a new one"
    fake.put(SET, workload)
    assert warned({})
    assert not warned(news), "Pulumi knows it"
    workload["metadata"]["deletionTimestamp"] = THEN
    fake.put(SET, workload)
    assert not warned({}), "it goes"


def test_prepare_goes_last_and_takes_the_traces_along(fake: FakeApi) -> None:
    fake.put(STATUS, owned(OWNER))
    fake.put(SECRET, owned("somebody/else"))
    PreflightProvider().delete("valkey/sessions", props(fake, objects=OBJECTS))
    assert list(fake.objects) == [SECRET]
    # One of ours, which a killed run made without coming to write it down.
    fake.put(SECRET, owned(OWNER))
    PreflightProvider().delete("valkey/sessions", props(fake, objects=OBJECTS))
    assert list(fake.objects) == []


def of_shards(fake: FakeApi, shards: int, **more: Any) -> dict[str, Any]:
    """The inputs of a cluster with volumes."""
    objects = [
        {"apiVersion": version, "kind": kind, "name": name.format(shard)}
        for shard in range(shards)
        for version, kind, name in (
            ("apps/v1", "StatefulSet", "sessions-s{}"),
            ("v1", "PersistentVolumeClaim", "data-sessions-s{}-0"),
        )
    ]
    return props(fake, shards=float(shards), objects=objects, **more)


def destroyed(fake: FakeApi, status: InstanceStatus) -> None:
    """A cluster of four shards goes, and its volumes stay."""
    for shard in range(4):
        annotations = {OWNER_ANNOTATION: OWNER, RECLAIM_ANNOTATION: "Retain"}
        path = f"{NAMESPACE}/persistentvolumeclaims/data-sessions-s{shard}-0"
        fake.put(path, {"metadata": {"annotations": annotations}})
    data = {key: value for key, value in render_status(status).items() if value is not None}
    fake.put(STATUS, {**owned(OWNER), "data": data})
    SlotAssignmentProvider().delete("valkey/sessions", of_shards(fake, 4))
    PreflightProvider().delete("valkey/sessions", of_shards(fake, 4))
    assert STATUS not in fake.objects


LAYOUT = describe_layout(planned_layout(4))


def test_a_cluster_that_comes_back_to_its_volumes_was_ready_before(fake: FakeApi) -> None:
    """Then what a shard has lost meanwhile takes a person's consent."""
    destroyed(fake, InstanceStatus("Ready", formed=True, finished=True, layout=LAYOUT))
    PreflightProvider().create(of_shards(fake, 4))
    found = parse_status(fake.objects[STATUS])
    assert (found.formed, found.finished, found.destroying, found.layout) == (True, False, False, LAYOUT)


def test_a_cluster_comes_back_with_no_fewer_shards_than_had_slots(fake: FakeApi) -> None:
    destroyed(fake, InstanceStatus("Ready", formed=True, layout=LAYOUT))
    (failure,) = PreflightProvider().check({}, of_shards(fake, 3)).failures
    assert "slots 12288-16383 of shard 3 would be lost" in failure.reason
    assert "Set `shards: 4`" in failure.reason
    for shards in (4, 5):
        assert PreflightProvider().check({}, of_shards(fake, shards)).failures == []


def test_another_architecture_finds_no_volumes_of_the_former_one(fake: FakeApi) -> None:
    """A dataset would begin with one shard's keys; and a cluster drops at its start what isn't of its own slots."""
    for before, after in (("cluster", "replica"), ("failover", "cluster")):
        destroyed(fake, InstanceStatus("Ready", formed=True, layout=LAYOUT))
        claims = [path for path in fake.objects if "/persistentvolumeclaims/" in path]
        for path in claims:
            fake.objects[path]["metadata"]["labels"] = {"app.kubernetes.io/component": before}
        (failure,) = PreflightProvider().check({}, of_shards(fake, 4, architecture=after)).failures
        assert f"as a {after} instance on the retained PVCs of a {before} instance" in failure.reason
        assert "kubectl -n valkey delete pvc data-sessions-s0-0 data-sessions-s1-0" in failure.reason
        for path in claims:
            fake.objects[path]["metadata"]["labels"] = {"app.kubernetes.io/component": after}
        assert PreflightProvider().check({}, of_shards(fake, 4, architecture=after)).failures == []


def test_a_cluster_comes_back_with_the_volumes_of_its_last_primaries(fake: FakeApi) -> None:
    """Without them older copies would begin, or nobody could elect any."""
    claim = f"{NAMESPACE}/persistentvolumeclaims/data-sessions-s2-1"
    fake.put(claim, {"metadata": {"annotations": {OWNER_ANNOTATION: OWNER, RECLAIM_ANNOTATION: "Retain"}}})
    primaries = {"s0": "sessions-s0-0", "s2": "sessions-s2-1"}
    destroyed(fake, InstanceStatus("Ready", formed=True, layout=LAYOUT, primaries=primaries))
    (failure,) = PreflightProvider().check({}, of_shards(fake, 4, replicas=0.0)).failures
    assert "s2-1 was the primary" in failure.reason
    assert "Set `replicas: 1`" in failure.reason
    assert PreflightProvider().check({}, of_shards(fake, 4, replicas=1.0)).failures == []
    fake.remove(claim)
    assert PreflightProvider().check({}, of_shards(fake, 4, replicas=0.0)).failures == []


def test_a_cluster_that_never_was_ready_comes_back_as_declared(fake: FakeApi) -> None:
    destroyed(fake, InstanceStatus("Initializing", layout=LAYOUT))
    assert PreflightProvider().check({}, of_shards(fake, 3)).failures == []
    PreflightProvider().create(of_shards(fake, 3))
    assert not parse_status(fake.objects[STATUS]).formed


def test_a_dataset_comes_back_with_the_volume_of_its_last_primary(fake: FakeApi) -> None:
    claims = [f"data-sessions-s0-{ordinal}" for ordinal in range(2)]
    note = json.dumps({"formed": "true", "primaries": json.dumps({"s0": "sessions-s0-1"})})
    for claim in claims:
        annotations = {OWNER_ANNOTATION: OWNER, RETAINED_STATE_ANNOTATION: note}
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
    assert refusals(0) == [], "the role moves first"
    fake.remove(SET)
    fake.remove(f"{NAMESPACE}/persistentvolumeclaims/{claims[1]}")
    assert refusals(0) == []


def test_prepare_is_updated_in_place_by_a_new_kubeconfig(fake: FakeApi) -> None:
    olds, news = props(fake, objects=OBJECTS), props(fake, objects=OBJECTS, kubeconfig="other", former_owners=[])
    result = PreflightProvider().diff("id", olds, news)
    assert (result.changes, result.replaces) == (True, [])
    assert PreflightProvider().diff("id", olds, olds).changes is False


# --- what changes of settings ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("provider", [SlotAssignmentProvider, PrimaryAssignmentProvider])
def test_a_preview_tells_which_settings_are_applied_live(
    fake: FakeApi, capsys: pytest.CaptureFixture[str], provider: type[Provider]
) -> None:
    def declared(policy: str) -> dict[str, Any]:
        settings = {"live": {"maxmemory-policy": policy}, "restart": {}}
        return props(fake, architecture="replica", shards=3.0, replicas=1.0, settings=settings)

    olds, news = (provider().check({}, declared(policy)).inputs for policy in ("noeviction", "allkeys-lru"))
    assert provider().diff("valkey/sessions", olds, news).changes is True
    assert capsys.readouterr().err.splitlines() == ["to do: apply live: maxmemory-policy 'allkeys-lru'"]


# --- Namespace and Password ------------------------------------------------------------------------------------------


def test_namespace_and_password_come_and_go(fake: FakeApi) -> None:
    created = NamespaceProvider().create(props(fake, owner="acme/valkey/prod"))
    assert created.id == "valkey"
    assert NAMESPACE in fake.objects
    secret = props(fake, secret_name="sessions-auth", key="password", labels={"a": "b"})  # noqa: S106 - a name
    made = PasswordProvider().create(secret)
    assert made.outs is not None
    password = base64.b64decode(fake.objects[SECRET]["data"]["password"]).decode()
    assert password not in repr(made.outs)
    assert PasswordProvider().diff("id", made.outs, secret).changes is False
    PasswordProvider().delete("id", made.outs)
    NamespaceProvider().delete("valkey", props(fake, owner="acme/valkey/prod"))
    assert fake.objects == {}


RUNS, RESTS = (
    InstanceStatus(phase, desired=DesiredState(shards=1, replicas=0, persistent=False)) for phase in ("Ready", "Paused")
)


@pytest.mark.parametrize(
    ("policies", "status", "told"),
    [
        ([], None, "its data is permanently deleted, because it has no PVCs"),
        (["Retain", "Retain"], None, "its data is retained on 2 PVCs"),
        (["Retain"], RUNS, "its data is permanently deleted, because it is not persisted to its 1 PVC"),
        (["Retain"], RESTS, "its data is retained on 1 PVC"),
        (["Delete"], None, "its data and 1 PVC are permanently deleted"),
    ],
)
def test_a_preview_says_what_becomes_of_the_data_of_an_instance_that_is_not_declared_any_more(
    fake: FakeApi, capsys: pytest.CaptureFixture[str], policies: list[str], status: InstanceStatus | None, told: str
) -> None:
    labels = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": "sessions", "valkeyctl/shard": "0"}
    mine = {"metadata": {"name": "sessions-s0", "labels": labels, "annotations": {"valkeyctl/owner": OWNER}}}
    fake.put(f"/apis/apps/v1{NAMESPACE[7:]}/statefulsets/sessions-s0", mine)
    if status is not None:
        data = {key: value for key, value in render_status(status).items() if value is not None}
        fake.put(f"{NAMESPACE}/configmaps/sessions-status", owned(OWNER, data=data))
    for place, policy in enumerate(policies):
        annotations = {"valkeyctl/owner": OWNER, "valkeyctl/reclaim-policy": policy}
        claim = {"metadata": {"name": f"data-{place}", "labels": labels, "annotations": annotations}}
        fake.put(f"{NAMESPACE}/persistentvolumeclaims/data-{place}", claim)

    def said(stack: str, *instances: str) -> str:
        declared = props(fake, owner=stack, instances=list(instances))
        assert NamespaceProvider().diff("valkey", declared, declared).changes is False
        return capsys.readouterr().err

    stack = OWNER.rpartition("/")[0]
    assert f"to do: delete sessions, which is no longer in the stack: {told}" in said(stack, "cache")
    assert said(stack, "cache", "sessions") == ""
    assert said("acme/valkey/other") == ""
    fake.fault = lambda _method, _path: 503
    assert said(stack) == ""


def test_sentinels_that_another_instance_has_still_are_not_deleted(fake: FakeApi) -> None:
    labels = {"app.kubernetes.io/name": "valkey", "app.kubernetes.io/instance": "sessions", "valkeyctl/shard": "0"}
    mine = {"metadata": {"name": "sessions-s0", "labels": labels, "annotations": {"valkeyctl/owner": OWNER}}}
    fake.put(f"/apis/apps/v1{NAMESPACE[7:]}/statefulsets/sessions-s0", mine)
    stack = OWNER.rpartition("/")[0]

    def refusals(*instances: str, watched: str) -> list[str]:
        declared = props(fake, owner=stack, instances=list(instances), sentinel_owners={"cache": watched})
        return [one.reason for one in NamespaceProvider().check({}, declared).failures]

    (refused,) = refusals("cache", watched="sessions")
    assert refused.startswith("valkey:instances.cache.sentinel.reference.name: cache references the Sentinels of ")
    assert refusals("cache", "sessions", watched="sessions") == []
    (refused,) = refusals("cache", watched="of-another-program")
    assert "has no Sentinels that belong to of-another-program" in refused
    assert "Correct the name" in refused
    fake.put(f"/apis/apps/v1{NAMESPACE[7:]}/statefulsets/of-another-program-sentinel", {"metadata": {"name": "x"}})
    assert refusals("cache", watched="of-another-program") == []


def test_a_password_whose_key_is_gone_is_made_again(fake: FakeApi) -> None:
    secret = props(fake, secret_name="sessions-auth", key="password", labels={})  # noqa: S106 - a name
    fake.put(SECRET, owned(OWNER))
    assert PasswordProvider().diff("id", secret, secret).changes is True
    fake.put(SECRET, {})
    assert "has no owner" in PasswordProvider().check({}, secret).failures[0].reason
    PasswordProvider().delete("id", secret)
    assert SECRET in fake.objects


@pytest.mark.parametrize("provider", [NamespaceProvider, PasswordProvider])
def test_gone_is_only_what_the_api_server_says_is_gone(fake: FakeApi, provider: type[Provider]) -> None:
    known = props(fake, secret_name="sessions-auth", key="password")  # noqa: S106 - a name
    assert provider().read("id", known).id is None
    fake.fault = lambda _method, _path: 503
    kept = provider().read("id", known)
    assert kept.id == "id"
    assert kept.outs is not None
    assert kept.outs["namespace"] == "valkey"


# --- SlotAssignment ---------------------------------------------------------------------------------------------------

DECLARED: dict[str, Any] = {"shards": 3.0, "replicas": 1.0, "timeout_s": 5.0, "workload_revision": "a"}


def test_topology_plans_its_layout_in_check(fake: FakeApi) -> None:
    checked = SlotAssignmentProvider().check({}, props(fake, **DECLARED))
    assert checked.failures == []
    assert checked.inputs["layout"] == {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}
    fewer = SlotAssignmentProvider().check(checked.inputs, props(fake, **{**DECLARED, "shards": 2.0}))
    assert fewer.failures == []
    layout = fewer.inputs["layout"]
    assert {shard: slots.split(",")[0] for shard, slots in layout.items()} == {"s0": "0-5460", "s1": "5461-10921"}


def test_topology_reads_unreachable_under_the_same_id_and_never_raises(fake: FakeApi) -> None:
    state = SlotAssignmentProvider().check({}, props(fake, **DECLARED)).inputs | {
        "phase": "Ready",
        "primaries": {"s0": "p"},
    }
    fake.close()
    seen = SlotAssignmentProvider().read("valkey/sessions", state)
    assert seen.id == "valkey/sessions"
    assert seen.outs is not None
    assert seen.outs["phase"] == "Unreachable"
    assert seen.outs["primaries"] == {"s0": "p"}


def test_topology_that_cannot_be_seen_counts_as_changed(fake: FakeApi) -> None:
    state = SlotAssignmentProvider().check({}, props(fake, **DECLARED)).inputs
    assert SlotAssignmentProvider().diff("id", state, state).changes is True
    fake.close()
    assert SlotAssignmentProvider().diff("id", state, state).changes is True


def test_topology_of_another_namespace_is_another_one(fake: FakeApi) -> None:
    state = SlotAssignmentProvider().check({}, props(fake, **DECLARED)).inputs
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


def test_topology_goes_by_saying_so(fake: FakeApi) -> None:
    SlotAssignmentProvider().delete("id", props(fake, **DECLARED))
    assert fake.objects[STATUS]["data"]["destroying"] == "true"
    fake.close()
    with pytest.raises(ApiUnreachableError):
        SlotAssignmentProvider().delete("id", props(fake, **DECLARED))


@pytest.mark.parametrize("provider", [SlotAssignmentProvider, PrimaryAssignmentProvider])
def test_an_instance_that_was_handed_over_is_not_deleted_by_its_former_stack(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, provider: type[Provider]
) -> None:
    fake.put(STATUS, owned(OTHER))
    state = props(fake, architecture="replica", **DECLARED)
    with pytest.raises(ChangeRefusedError, match=f"belongs to {OTHER} now.*pulumi state delete"):
        provider().delete("id", state)
    assert "data" not in fake.objects[STATUS]
    # The same stack by a new name, which an `up` has written here already, but not into all of Pulumi's state.
    renamed = "urn:pulumi:dev::valkey::valkey:index:Cluster$pulumi-python:dynamic/valkey:SlotAssignment::sessions"
    monkeypatch.setattr(assignment, "requested_urn", lambda: renamed)
    provider().delete("id", state)
    assert fake.objects[STATUS]["data"]["destroying"] == "true"


def test_the_errors_are_all_meant_for_people(fake: FakeApi) -> None:
    fake.close()
    with pytest.raises(ValkeyctlError) as raised:
        NamespaceProvider().delete("valkey", props(fake))
    assert "\n" not in str(raised.value)
