"""Tests of the AgentCode resource: create, drift detection, repair and deletion of the agent's ConfigMap."""

import base64
import io
import zipfile
from collections.abc import Callable
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OTHER, OWNER, props
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.errors import OwnershipError
from valkeyctl.providers.agent_bundle import AgentCodeProvider
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, agent_bundle

CONFIG_MAP = "/api/v1/namespaces/valkey/configmaps/sessions-agent"


def inputs(fake: FakeApi, **overrides: Any) -> dict[str, Any]:
    defaults = {"config_map": "sessions-agent", "digest": agent_bundle().digest, "labels": {"a": "b"}}
    return props(fake, **{**defaults, **overrides})


def create(fake: FakeApi, **overrides: Any) -> dict[str, Any]:
    state = AgentCodeProvider().create(inputs(fake, **overrides)).outs
    assert state is not None
    return state


def refresh(state: dict[str, Any]) -> dict[str, Any]:
    refreshed = AgentCodeProvider().read("id", state).outs
    assert refreshed is not None
    return refreshed


def needs_update(fake: FakeApi, state: dict[str, Any]) -> bool | None:
    return AgentCodeProvider().diff("id", state, inputs(fake)).changes


def stored_bundle(fake: FakeApi) -> bytes:
    return base64.b64decode(fake.objects[CONFIG_MAP]["binaryData"][BUNDLE_FILE])


def store_bundle(fake: FakeApi, content: bytes) -> None:
    fake.put(CONFIG_MAP, {**owned(OWNER), "binaryData": {BUNDLE_FILE: base64.b64encode(content).decode()}})


def add_zip_entry(content: bytes) -> bytes:
    """Add a module that shadows the standard library's `bz2`, because the zip file comes first on `sys.path`."""
    buffer = io.BytesIO(content)
    with zipfile.ZipFile(buffer, "a") as archive:
        archive.writestr("bz2.py", "print('injected')")
    return buffer.getvalue()


def test_create_writes_the_bundle_and_keeps_it_out_of_the_state(fake: FakeApi) -> None:
    created = AgentCodeProvider().create(inputs(fake))
    assert created.id == "valkey/sessions-agent"
    assert stored_bundle(fake) == agent_bundle().content
    metadata = fake.objects[CONFIG_MAP]["metadata"]
    assert metadata["labels"] == {"a": "b"}
    assert metadata["annotations"]["valkeyctl/owner"] == OWNER
    assert len(repr(created.outs)) < 2000


def test_an_unmodified_config_map_needs_no_update(fake: FakeApi) -> None:
    state = create(fake)
    assert refresh(state) == state
    assert needs_update(fake, state) is False


def test_delete_is_idempotent(fake: FakeApi) -> None:
    state = create(fake)
    for _ in range(2):
        AgentCodeProvider().delete("id", state)
        assert fake.objects == {}


def test_a_new_digest_updates_the_config_map_in_place(fake: FakeApi) -> None:
    state = inputs(fake, digest="older")
    store_bundle(fake, b"older")
    result = AgentCodeProvider().diff("id", state, inputs(fake))
    assert (result.changes, result.replaces) == (True, [])
    AgentCodeProvider().update("id", state, inputs(fake))
    assert stored_bundle(fake) == agent_bundle().content


@pytest.mark.parametrize(
    "tamper",
    [add_zip_entry, lambda content: b"#!prefix\n" + content, lambda content: content + b"\0"],
    ids=["added zip entry", "leading bytes", "trailing byte"],
)
def test_the_drift_check_covers_every_byte(fake: FakeApi, tamper: Callable[[bytes], bytes]) -> None:
    state = create(fake)
    store_bundle(fake, tamper(stored_bundle(fake)))
    assert needs_update(fake, state) is True
    assert needs_update(fake, refresh(state)) is True


@pytest.mark.parametrize("data", [{}, {BUNDLE_FILE: "eA=="}, {BUNDLE_FILE: "not base64"}, {"other": "eA=="}])
def test_drift_is_detected_and_reverted(fake: FakeApi, data: dict[str, str]) -> None:
    state = create(fake)
    fake.put(CONFIG_MAP, {**owned(OWNER), "binaryData": data})
    assert needs_update(fake, state) is True
    refreshed = refresh(state)
    assert refreshed["drifted"] is True
    assert needs_update(fake, refreshed) is True
    updated = AgentCodeProvider().update("id", refreshed, inputs(fake)).outs
    assert stored_bundle(fake) == agent_bundle().content
    assert updated == state


def test_drift_that_was_reverted_by_hand_needs_no_update(fake: FakeApi) -> None:
    state = create(fake)
    store_bundle(fake, b"edited")
    drifted = refresh(state)
    store_bundle(fake, agent_bundle().content)
    assert refresh(drifted) == state
    assert needs_update(fake, drifted) is False


def test_refresh_drops_the_resource_when_the_config_map_is_gone(fake: FakeApi) -> None:
    state = create(fake)
    fake.objects.clear()
    assert AgentCodeProvider().read("id", state).id is None
    assert needs_update(fake, state) is True


def test_an_unavailable_api_server_changes_nothing(fake: FakeApi) -> None:
    state = create(fake)
    fake.fault = lambda _method, _path: 503
    result = AgentCodeProvider().read("id", state)
    assert (result.id, result.outs) == ("id", state)
    assert needs_update(fake, state) is False


def test_a_config_map_of_another_stack_is_neither_written_nor_deleted(fake: FakeApi) -> None:
    fake.put(CONFIG_MAP, owned(OTHER))
    with pytest.raises(OwnershipError, match=OTHER):
        create(fake)
    AgentCodeProvider().delete("id", inputs(fake))
    assert "binaryData" not in fake.objects[CONFIG_MAP]


def test_a_renamed_stack_keeps_its_config_map(fake: FakeApi) -> None:
    state = create(fake, owner=OTHER)
    AgentCodeProvider().update("id", state, inputs(fake))
    assert fake.objects[CONFIG_MAP]["metadata"]["annotations"]["valkeyctl/owner"] == OWNER


def test_nothing_is_written_if_the_sources_changed_during_the_update(fake: FakeApi) -> None:
    with pytest.raises(ValkeyctlError, match=f"0123abcd.*{agent_bundle().digest}"):
        create(fake, digest="0123abcd")
    assert fake.objects == {}


@pytest.mark.parametrize("change", [{"namespace": "elsewhere"}, {"config_map": "other-agent"}])
def test_a_new_name_or_namespace_replaces_the_resource(fake: FakeApi, change: dict[str, str]) -> None:
    state = inputs(fake)
    result = AgentCodeProvider().diff("id", state, {**state, **change})
    assert (result.changes, result.replaces) == (True, list(change))
