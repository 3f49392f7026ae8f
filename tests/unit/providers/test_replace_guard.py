"""Who else stands for the same instance: a component that moved under another parent has two URNs."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OBJECTS, OWNER, SECRET, SET, STATUS, props
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.providers import base, preflight
from valkeyctl.providers.assignment import SlotAssignmentProvider
from valkeyctl.providers.password import PasswordProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.replace_guard import KnownUrns

FORMER = "urn:pulumi:prod::shop::valkey:index:Cluster$pulumi-python:dynamic/valkey:SlotAssignment::sessions"
LATTER = FORMER.replace("valkey:index", "acme:index:Platform$valkey:index")
DECLARED: dict[str, Any] = {"shards": 3.0, "replicas": 1.0}
PULUMIS = {"manager": "pulumi-kubernetes-0a1b2c3d", "operation": "Apply", "fieldsV1": {"f:spec": {}}}


@pytest.fixture
def as_urn(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """A run of its own; tells whose methods are called next."""
    urns = KnownUrns()
    for module in (base, preflight):
        monkeypatch.setattr(module, "urns", urns)

    def called(urn: str) -> None:
        for module in (base, preflight):
            monkeypatch.setattr(module, "requested_urn", lambda: urn)

    return called


def test_an_instance_under_another_parent_is_refused_at_preview(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    as_urn(FORMER)
    state = props(fake, objects=[])
    PreflightProvider().read("valkey/sessions", state)
    assert PreflightProvider().check(state, state).failures == []
    as_urn(LATTER)
    [failure] = PreflightProvider().check({}, state).failures
    assert FORMER in failure.reason
    assert "aliases=[pulumi.Alias(parent=…)]" in failure.reason
    # With an alias Pulumi knows it, and gives what was there.
    assert PreflightProvider().check(state, state).failures == []


def test_without_a_refresh_its_former_self_is_not_deleted(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    state = props(fake, **DECLARED)
    as_urn(LATTER)
    assert SlotAssignmentProvider().check({}, state).failures == []
    as_urn(FORMER)
    with pytest.raises(ChangeRefusedError, match="pulumi state delete"):
        SlotAssignmentProvider().delete("valkey/sessions", state)
    assert STATUS not in fake.objects


def test_what_is_replaced_by_itself_keeps_its_objects(
    fake: FakeApi, as_urn: Callable[[str], None], capsys: pytest.CaptureFixture[str]
) -> None:
    as_urn(FORMER)
    state = props(fake, objects=OBJECTS)
    fake.put(SET, {"metadata": {**owned(OWNER)["metadata"], "managedFields": [PULUMIS]}, "spec": {}})
    PreflightProvider().read("valkey/sessions", state)
    assert PreflightProvider().check({}, state).failures == [], "without old inputs, as Pulumi does with `--replace`"
    assert capsys.readouterr().err == "", "nobody is warned of what the state has"
    PreflightProvider().create(state)
    PreflightProvider().delete("valkey/sessions", state)
    assert {SET, STATUS} <= set(fake.objects)
    assert fake.objects[SET]["metadata"]["managedFields"] == [PULUMIS], "Pulumi goes on under this name"
    assert SlotAssignmentProvider().check({}, props(fake, **DECLARED)).failures == []
    SlotAssignmentProvider().delete("valkey/sessions", props(fake, **DECLARED, secret_name="sessions-auth"))  # noqa: S106 - a name
    assert not fake.objects[STATUS]["data"]


def test_a_replacement_at_another_api_server_address_refuses_the_delete(
    fake: FakeApi, as_urn: Callable[[str], None]
) -> None:
    """Both addresses may lead to the same cluster."""
    other_address = FakeApi()
    try:
        as_urn(FORMER)
        fake.put(SET, {**owned(OWNER), "spec": {}})
        assert PreflightProvider().check({}, props(other_address, objects=OBJECTS)).failures == []
        with pytest.raises(ChangeRefusedError, match="pulumi stack export"):
            PreflightProvider().delete("valkey/sessions", props(fake, objects=OBJECTS))
        assert SET in fake.objects
    finally:
        other_address.close()


def test_a_replacement_with_other_names_deletes_the_old_objects(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    as_urn(FORMER)
    old = props(fake, secret_name="sessions-auth", key="password")  # noqa: S106 - a name
    PasswordProvider().create(old)
    assert PasswordProvider().check(old, {**old, "namespace": "other"}).failures == []
    PasswordProvider().delete("valkey/sessions-auth", old)
    assert SECRET not in fake.objects


def test_one_of_two_passwords_in_a_secret_is_replaced_by_itself(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    clients, operators = (props(fake, secret_name="sessions-auth", key=key) for key in ("password", "operator"))  # noqa: S106 - a name
    for urn, declared in ((FORMER, clients), (LATTER, operators)):
        as_urn(urn)
        assert PasswordProvider().check({}, declared).failures == []
        PasswordProvider().create(declared)
    as_urn(FORMER)
    PasswordProvider().delete("valkey/sessions-auth", clients)
    assert set(fake.objects[SECRET]["data"]) == {"password", "operator"}


def test_in_another_cluster_it_is_another_instance(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    elsewhere = FakeApi()
    try:
        as_urn(FORMER)
        PreflightProvider().read("valkey/sessions", props(elsewhere, objects=[]))
        SlotAssignmentProvider().check({}, props(elsewhere, **DECLARED))
        as_urn(LATTER)
        assert PreflightProvider().check({}, props(fake, objects=[])).failures == []
        SlotAssignmentProvider().delete("valkey/sessions", props(fake, **DECLARED))
        assert STATUS in fake.objects
    finally:
        elsewhere.close()
