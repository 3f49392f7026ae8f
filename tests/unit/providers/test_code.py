"""Tests of the PodCode resource: writing, repairing and deleting the ConfigMaps with code."""

from base64 import b64decode, b64encode
from compression import zstd
from typing import Any

import pytest

from tests.support.bundle import agent_bundle
from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import OTHER, OWNER, props
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.errors import OwnershipError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import instance_labels
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, code_files, digest_of
from valkeyctl.providers.code import PodCodeProvider

CONFIG_MAPS = "/api/v1/namespaces/valkey/configmaps/"
FIRST, LABELS = f"{CONFIG_MAPS}v1", instance_labels("sessions")
POD = {"spec": {"volumes": [{"name": "code", "emptyDir": {}}, {"name": "code-source", "configMap": {"name": "v1"}}]}}
WORKLOAD = {"spec": {"template": POD}}
PROVIDER = PodCodeProvider()


def inputs(fake: FakeApi, version: str = "v1", bundle: str | None = None, **overrides: Any) -> dict[str, Any]:
    texts = {"probe.sh": version}
    code = {"config_map": version, "texts": texts, "bundle": bundle, "digest": digest_of(code_files(texts, bundle))}
    return props(fake, family="sessions-agent", labels=LABELS, **{**code, **overrides})


def write(fake: FakeApi, version: str = "v1", **overrides: Any) -> dict[str, Any]:
    return PROVIDER.create(inputs(fake, version, **overrides)).outs or {}


def versions(fake: FakeApi) -> set[str]:
    return {path.removeprefix(CONFIG_MAPS) for path in fake.objects if path.startswith(CONFIG_MAPS)}


def put(fake: FakeApi, api_version: str, resource: str, item: dict[str, Any]) -> None:
    fake.put(path_of(api_version, resource, "valkey", "user"), {"metadata": {"labels": LABELS}, **item})


def test_create_writes_the_bundle_and_keeps_it_out_of_the_state(fake: FakeApi) -> None:
    state = write(fake, bundle=BUNDLE_FILE)
    assert zstd.decompress(b64decode(fake.objects[FIRST]["binaryData"]["agent.pyz.zst"])) == agent_bundle().content
    assert fake.objects[FIRST]["immutable"]
    assert len(repr(state)) < 2000
    assert PROVIDER.read("id", state).outs == state
    assert not PROVIDER.diff("id", state, inputs(fake, bundle=BUNDLE_FILE)).changes


def test_a_bundle_that_another_libzstd_has_compressed_is_left_alone(fake: FakeApi) -> None:
    state = write(fake, bundle=BUNDLE_FILE)
    other = b64encode(zstd.compress(agent_bundle().content, 1)).decode()
    fake.objects[FIRST]["binaryData"]["agent.pyz.zst"] = other
    assert not PROVIDER.diff("id", state, inputs(fake, bundle=BUNDLE_FILE)).changes
    PROVIDER.update("id", state, inputs(fake, bundle=BUNDLE_FILE))
    assert fake.objects[FIRST]["binaryData"]["agent.pyz.zst"] == other


@pytest.mark.parametrize("forgery", ["not zstd", "other code", "not compressed"])
def test_a_forged_bundle_is_repaired(fake: FakeApi, forgery: str) -> None:
    state = write(fake, bundle=BUNDLE_FILE)
    data = fake.objects[FIRST]["binaryData"]
    original = data.pop("agent.pyz.zst")
    key, content = {
        "not zstd": ("agent.pyz.zst", b"exit 1"),
        "other code": ("agent.pyz.zst", zstd.compress(b"exit 1")),
        "not compressed": ("agent.pyz", agent_bundle().content),
    }[forgery]
    data[key] = b64encode(content).decode()
    assert PROVIDER.diff("id", state, inputs(fake, bundle=BUNDLE_FILE)).changes
    PROVIDER.update("id", state, inputs(fake, bundle=BUNDLE_FILE))
    assert fake.objects[FIRST]["binaryData"]["agent.pyz.zst"] == original


@pytest.mark.parametrize("change", [None, {"binaryData": {"probe.sh": "eA=="}}, {"immutable": False}])
def test_a_deleted_or_recreated_config_map_is_repaired(
    fake: FakeApi, change: dict[str, Any] | None, capsys: pytest.CaptureFixture[str]
) -> None:
    state = write(fake)
    original = fake.objects.pop(FIRST)
    if change:
        fake.put(FIRST, original | change)
    assert PROVIDER.read("id", state).outs == state | {"drifted": True}
    PROVIDER.check(state, inputs(fake))
    assert PROVIDER.diff("id", state, inputs(fake)).changes
    assert "to do: restore ConfigMap v1" in capsys.readouterr().err
    assert PROVIDER.update("id", state, inputs(fake)).outs == state
    assert not PROVIDER.diff("id", state, inputs(fake)).changes


@pytest.mark.parametrize(
    ("api_version", "resource", "item"),
    [
        ("v1", "pods", POD),
        *(("apps/v1", resource, WORKLOAD) for resource in ("statefulsets", "deployments", "replicasets")),
        ("batch/v1", "jobs", WORKLOAD),
        ("batch/v1", "cronjobs", {"spec": {"jobTemplate": WORKLOAD}}),
    ],
)
def test_a_version_stays_while_in_use(fake: FakeApi, api_version: str, resource: str, item: dict[str, Any]) -> None:
    put(fake, "apps/v1", "deployments", {"spec": {}})
    put(fake, "batch/v1", "cronjobs", {"spec": {}})
    put(fake, api_version, resource, item)
    *_, state = (write(fake, version) for version in ("v1", "v2", "v3"))
    assert versions(fake) == {"v1", "v3"}
    for _ in range(2):
        PROVIDER.delete("id", state)
        assert versions(fake) == set()


@pytest.mark.parametrize(("forbidden", "left"), [("cronjobs", {"v2"}), ("replicasets", {"v1", "v2"})])
def test_only_unused_kinds_may_be_unreadable(fake: FakeApi, forbidden: str, left: set[str]) -> None:
    put(fake, "apps/v1", "deployments", {"spec": {}})
    fake.fault = lambda _method, path: 403 if forbidden in path else None
    write(fake)
    write(fake, "v2")
    assert versions(fake) == left


def test_an_unavailable_api_server_changes_nothing(fake: FakeApi) -> None:
    state = write(fake)
    fake.fault = lambda _method, _path: 503
    assert PROVIDER.read("id", state).outs == state
    assert not PROVIDER.diff("id", state, inputs(fake)).changes


def test_a_config_map_of_another_stack_is_neither_written_nor_deleted(fake: FakeApi) -> None:
    write(fake, owner=OTHER)
    with pytest.raises(OwnershipError, match=OTHER):
        write(fake)
    PROVIDER.delete("id", inputs(fake))
    assert versions(fake) == {"v1"}


def test_a_renamed_stack_keeps_its_older_versions(fake: FakeApi) -> None:
    put(fake, "v1", "pods", POD)
    PROVIDER.update("id", write(fake, owner=OTHER), inputs(fake, "v2"))
    assert fake.objects[FIRST]["metadata"]["annotations"]["valkeyctl/owner"] == OWNER


def test_nothing_is_written_if_the_sources_changed_during_the_update(fake: FakeApi) -> None:
    with pytest.raises(ValkeyctlError, match="sources changed"):
        write(fake, digest="0123abcd")
    assert fake.objects == {}


@pytest.mark.parametrize(("key", "replaces"), [("namespace", ["namespace"]), ("family", ["family"]), ("digest", [])])
def test_only_a_new_name_or_namespace_replaces_the_resource(fake: FakeApi, key: str, replaces: list[str]) -> None:
    result = PROVIDER.diff("id", inputs(fake), inputs(fake) | {key: "other"})
    assert (result.changes, result.replaces) == (True, replaces)
