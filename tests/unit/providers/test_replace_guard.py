"""Tests of the guards against deleting an instance that is only replaced, and of the connection that a delete uses."""

import json
import re
from collections.abc import Callable
from typing import Any

import pytest
from pulumi.runtime import rpc

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.operations.changes import change
from tests.unit.providers.instance import OBJECTS, OTHER, OWNER, SECRET, SET, STATUS, props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.records.desired_state import ConnectionSecretSpec
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.check.immutable import refuse_replaced_provider
from valkeyctl.providers import base
from valkeyctl.providers.assignment import ShardGuardProvider, SlotAssignmentProvider
from valkeyctl.providers.password import PasswordProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.pulumi_compat import PulumiCompatError
from valkeyctl.providers.replace_guard import KnownConnections

OLD_URN = "urn:pulumi:prod::shop::valkey:index:Cluster$pulumi-python:dynamic/valkey:SlotAssignment::sessions"
NEW_URN = OLD_URN.replace("valkey:index", "acme:index:Platform$valkey:index")
INPUTS: dict[str, Any] = {"shards": 3.0, "replicas": 1.0}
PULUMI_MANAGER = {"manager": "pulumi-kubernetes-0a1b2c3d", "operation": "Apply", "fieldsV1": {"f:spec": {}}}


@pytest.fixture
def as_urn(one_run: None, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Start a new Pulumi run, and return a function that sets the URN of the following requests."""

    def set_urn(urn: str) -> None:
        monkeypatch.setattr("valkeyctl.providers.run.find_request_urn", lambda: urn)

    return set_urn


def test_new_parent_without_alias_is_refused_at_preview(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    as_urn(OLD_URN)
    state = props(fake, objects=[])
    PreflightProvider().read("valkey/sessions", state)
    as_urn(NEW_URN)
    [failure] = PreflightProvider().check({}, state).failures
    assert OLD_URN in failure.reason
    assert "aliases=[pulumi.Alias(name=…, parent=…)]" in failure.reason
    # With an alias, Pulumi passes the old inputs.
    assert PreflightProvider().check(state, state).failures == []


@pytest.mark.parametrize(
    ("namespaces", "copies", "duplicate"),
    [
        (["valkey", "valkey"], [], "instance valkey/sessions"),
        (["valkey", "other"], ["shop"], "Secret shop/sessions-connection"),
        (["valkey", "other"], [], None),
        ([rpc.UNKNOWN, rpc.UNKNOWN], [], None),
    ],
)
def test_two_components_may_share_a_name_but_no_object(
    fake: FakeApi, as_urn: Callable[[str], None], namespaces: list[str], copies: list[str], duplicate: str | None
) -> None:
    secret = encode(ConnectionSecretSpec(name="sessions-connection", user="default", namespaces=tuple(copies)))
    failures: list[Any] = []
    for urn, namespace in zip((OLD_URN, NEW_URN), namespaces, strict=True):
        as_urn(urn)
        news = props(fake, objects=[], namespace=namespace, connection_secrets=[secret])
        failures += PreflightProvider().check({}, news).failures
    expected = [f"two components declare the {duplicate}"] if duplicate else []
    assert [failure.reason.splitlines()[0] for failure in failures] == expected


def test_copies_of_different_secrets_may_not_share_a_role(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    failures: list[Any] = []
    for urn, tenant in ((OLD_URN, "a"), (NEW_URN, "b")):
        as_urn(urn)
        secret = ConnectionSecretSpec(name=f"sessions-connection-{tenant}", user=tenant, namespaces=("shop",))
        news = props(fake, objects=[], namespace=tenant, connection_secrets=[encode(secret)])
        failures += PreflightProvider().check({}, news).failures
    [failure] = failures
    assert "two components declare the Role shop/sessions-connection" in failure.reason


def test_delete_of_old_urn_is_refused_without_refresh(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    state = props(fake, **INPUTS)
    as_urn(NEW_URN)
    assert SlotAssignmentProvider().check({}, state).failures == []
    as_urn(OLD_URN)
    with pytest.raises(ChangeRefusedError, match="pulumi state delete"):
        SlotAssignmentProvider().delete("valkey/sessions", state)
    assert STATUS not in fake.objects


def test_replacement_under_same_urn_keeps_objects(
    fake: FakeApi, as_urn: Callable[[str], None], capsys: pytest.CaptureFixture[str]
) -> None:
    as_urn(OLD_URN)
    state = props(fake, objects=OBJECTS)
    fake.put(SET, {"metadata": {**owned(OWNER)["metadata"], "managedFields": [PULUMI_MANAGER]}, "spec": {}})
    PreflightProvider().read("valkey/sessions", state)
    assert PreflightProvider().check({}, state).failures == [], "without old inputs, as Pulumi does with `--replace`"
    assert capsys.readouterr().err == "", "no adoption warning for an instance in the state"
    PreflightProvider().create(state)
    PreflightProvider().delete("valkey/sessions", state)
    assert {SET, STATUS} <= set(fake.objects)
    assert fake.objects[SET]["metadata"]["managedFields"] == [PULUMI_MANAGER], "the field manager is still in use"
    assert SlotAssignmentProvider().check({}, props(fake, **INPUTS)).failures == []
    SlotAssignmentProvider().delete("valkey/sessions", props(fake, **INPUTS, secret_name="sessions-auth"))  # noqa: S106 - a name
    assert "destroying" not in fake.objects[STATUS]["data"]


def test_a_replacement_at_another_api_server_address_refuses_the_delete(
    fake: FakeApi, as_urn: Callable[[str], None]
) -> None:
    """Both addresses may lead to the same cluster."""
    other_address = FakeApi()
    try:
        as_urn(OLD_URN)
        fake.put(SET, {**owned(OWNER), "spec": {}})
        assert PreflightProvider().check({}, props(other_address, objects=OBJECTS)).failures == []
        with pytest.raises(ChangeRefusedError, match="pulumi stack export"):
            PreflightProvider().delete("valkey/sessions", props(fake, objects=OBJECTS))
        assert SET in fake.objects
    finally:
        other_address.close()


def test_a_delete_without_a_urn_is_refused_for_declared_objects(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    state = props(fake, objects=[])
    as_urn(OLD_URN)
    PreflightProvider().check({}, state)
    as_urn("")
    with pytest.raises(PulumiCompatError, match="refusing to delete"):
        PreflightProvider().delete("valkey/sessions", state)


def test_a_replacement_with_other_names_deletes_the_old_objects(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    as_urn(OLD_URN)
    old = props(fake, secret_name="sessions-auth", keys=["password"])  # noqa: S106 - a name
    PasswordProvider().create(old)
    assert PasswordProvider().check(old, {**old, "namespace": "other"}).failures == []
    PasswordProvider().delete("valkey/sessions-auth", old)
    assert SECRET not in fake.objects


def test_same_name_in_another_cluster_is_separate_instance(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    elsewhere = FakeApi()
    try:
        as_urn(OLD_URN)
        PreflightProvider().read("valkey/sessions", props(elsewhere, objects=[]))
        SlotAssignmentProvider().check({}, props(elsewhere, **INPUTS))
        as_urn(NEW_URN)
        assert PreflightProvider().check({}, props(fake, objects=[])).failures == []
        SlotAssignmentProvider().delete("valkey/sessions", props(fake, **INPUTS))
        assert STATUS in fake.objects
    finally:
        elsewhere.close()


@pytest.mark.usefixtures("one_run")
def test_delete_uses_connection_of_remaining_resources(fake: FakeApi) -> None:
    """The kubeconfig context in the deleted resource's state was renamed after the last update."""
    fake.put(SECRET, owned(OWNER))
    kept, deleted = props(fake), props(fake, secret_name="sessions-auth", keys=["password"], context="renamed")  # noqa: S106
    ShardGuardProvider().check({**kept, "context": "renamed"}, kept)
    PasswordProvider().delete("id", deleted)
    assert SECRET not in fake.objects


@pytest.mark.usefixtures("one_run")
def test_only_a_destroy_with_the_variable_gives_up_on_a_cluster(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    reachable = props(fake, secret_name="sessions-auth", keys=["password"])  # noqa: S106
    gone = reachable | {"kubeconfig": re.sub(r"127.0.0.1:\d+", "127.0.0.1:9", fake.kubeconfig)}
    with pytest.raises(KubeError, match=f"{base.DELETE_UNREACHABLE}=true pulumi destroy"):
        PasswordProvider().delete("id", gone)

    monkeypatch.setenv(base.DELETE_UNREACHABLE, "true")
    PasswordProvider().delete("id", gone)
    fake.put(SECRET, owned(OWNER))
    PasswordProvider().delete("id", reachable)
    assert SECRET not in fake.objects

    ShardGuardProvider().check({}, props(fake))  # The run is an update.
    with pytest.raises(KubeError, match="cannot be reached"):
        PasswordProvider().delete("id", gone)


def test_newest_connection_is_used_if_stored_one_is_rejected(fake: FakeApi) -> None:
    """A resource whose earlier delete failed has an older token than any other resource."""
    elsewhere = props(fake, kubeconfig=json.dumps({**json.loads(fake.kubeconfig), "clusters": []}))
    oldest, newest = (fake.kubeconfig.replace("not-so-secret", name) for name in ("oldest", "newest"))
    connections = KnownConnections()
    connections.record_declared({}, props(fake, kubeconfig=newest))
    connections.record_declared({}, elsewhere)
    # The stored connection is preferred while it works, because the newer one may lack permissions.
    assert connections.with_working_connection(props(fake, kubeconfig=oldest))["kubeconfig"] == oldest
    fake.fault = lambda _method, _path: 401
    assert connections.with_working_connection(props(fake, kubeconfig=oldest))["kubeconfig"] == newest
    assert connections.with_working_connection(elsewhere) == elsewhere


def test_connection_to_another_cluster_is_never_substituted(fake: FakeApi) -> None:
    other = FakeApi()
    try:
        connections = KnownConnections()
        connections.record_declared({}, props(other))
        deleted = props(fake)
        assert connections.with_working_connection(deleted) == deleted
    finally:
        other.close()


def kubeconfig(server: str = "https://one", token: str = "first") -> str:  # noqa: S107 - not a real token
    contexts = [{"name": "prod", "context": {"cluster": "prod", "user": "me"}}]
    clusters = [{"name": "prod", "cluster": {"server": server}}]
    users = [{"name": "me", "user": {"token": token}}]
    return json.dumps({"current-context": "prod", "contexts": contexts, "clusters": clusters, "users": users})


def inputs(config: str | None = None, provider: str | None = rpc.UNKNOWN, **more: Any) -> dict[str, Any]:
    return {"instance": "sessions", "kubeconfig": config or kubeconfig(), "provider_id": provider, **more}


MOVED = kubeconfig("https://two")


def test_new_api_server_address_is_refused() -> None:
    with pytest.raises(ChangeRefusedError, match="cluster_identifier"):
        refuse_replaced_provider(change(inputs(), inputs(MOVED)))


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        ({}, inputs()),
        (inputs(), inputs(kubeconfig(token="second"))),  # noqa: S106
        (inputs(), inputs(MOVED, "known-id")),
        (inputs(), inputs(MOVED, None)),  # the managed provider has a constant identifier
        (inputs(), inputs(MOVED, context=rpc.UNKNOWN)),
        (inputs() | {"kubeconfig": None}, inputs() | {"kubeconfig": None, "context": "other"}),
    ],
)
def test_change_that_replaces_nothing_is_accepted(olds: dict[str, Any], news: dict[str, Any]) -> None:
    refuse_replaced_provider(change(olds, news))


def test_unknown_provider_id_does_not_skip_preflight_checks(fake: FakeApi) -> None:
    fake.put(SECRET, owned(OTHER))
    checked = PreflightProvider().check({}, props(fake, objects=OBJECTS, provider_id=rpc.UNKNOWN))
    assert len(checked.failures) == 1
    fake.objects.clear()
    assert "provider_id" not in PreflightProvider().check({}, props(fake, objects=[], provider_id="known")).inputs
