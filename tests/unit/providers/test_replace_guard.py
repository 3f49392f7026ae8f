"""Tests of the guard against deleting an instance that has two URNs, e.g. after a change of parent."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OBJECTS, OWNER, SECRET, SET, STATUS, props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.providers import base, preflight
from valkeyctl.providers.assignment import SlotAssignmentProvider
from valkeyctl.providers.password import PasswordProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.replace_guard import KnownUrns

OLD_URN = "urn:pulumi:prod::shop::valkey:index:Cluster$pulumi-python:dynamic/valkey:SlotAssignment::sessions"
NEW_URN = OLD_URN.replace("valkey:index", "acme:index:Platform$valkey:index")
INPUTS: dict[str, Any] = {"shards": 3.0, "replicas": 1.0}
PULUMI_MANAGER = {"manager": "pulumi-kubernetes-0a1b2c3d", "operation": "Apply", "fieldsV1": {"f:spec": {}}}


@pytest.fixture
def as_urn(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Start a new Pulumi run, and return a function that sets the URN of the following requests."""
    urns = KnownUrns()
    for module in (base, preflight):
        monkeypatch.setattr(module, "urns", urns)

    def set_urn(urn: str) -> None:
        for module in (base, preflight):
            monkeypatch.setattr(module, "requested_urn", lambda: urn)

    return set_urn


def test_new_parent_without_alias_is_refused_at_preview(fake: FakeApi, as_urn: Callable[[str], None]) -> None:
    as_urn(OLD_URN)
    state = props(fake, objects=[])
    PreflightProvider().read("valkey/sessions", state)
    assert PreflightProvider().check(state, state).failures == []
    as_urn(NEW_URN)
    [failure] = PreflightProvider().check({}, state).failures
    assert OLD_URN in failure.reason
    assert "aliases=[pulumi.Alias(parent=…)]" in failure.reason
    # With an alias, Pulumi passes the old inputs.
    assert PreflightProvider().check(state, state).failures == []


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
