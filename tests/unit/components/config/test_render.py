"""Tests of the rendered ConfigMap: defaults, version-specific settings and derived values."""

import json
from typing import Any

import pytest

from tests.support.specs import IN_MEMORY
from valkey_components import ClusterArgs, ReplicaArgs
from valkey_components.config.render import config_data, grace_period_s, headroom_warning, volume_warning
from valkeyctl.dataplane.directives.catalog import DEFAULTS, START_ONLY

MIGRATION_LIMIT = "slot-migration-max-failover-repl-bytes"
SAVE_BEHAVIOR = "cluster-config-save-behavior"
DIGEST = f"valkey/valkey@sha256:{'a' * 64}"


def rendered_json(name: str, image: str, **config: str) -> dict[str, object]:
    return json.loads(config_data(ClusterArgs.model_validate(IN_MEMORY | {"image": image, "config": config}))[name])


@pytest.mark.parametrize("image", ["valkey/valkey:unstable", DIGEST])
def test_defaults_are_rendered_for_any_image_version(image: str) -> None:
    defaults = rendered_json("defaults.json", image)
    assert defaults.items() >= rendered_json("defaults.json", "valkey/valkey:8.1.8").items()
    assert defaults["maxmemory-policy"] == "noeviction"
    assert "io-threads" not in defaults, "immutable in at least one supported version"


def test_shared_settings_have_same_default_in_all_versions() -> None:
    """The defaults of one minor version can therefore be used for adjacent versions."""
    newest = DEFAULTS["9.1"]
    for version, older in DEFAULTS.items():
        assert {name for name in older.keys() & newest.keys() if older[name] != newest[name]} == set()
        assert START_ONLY[version].isdisjoint(older)


@pytest.mark.parametrize(
    ("image", "config", "newer"),
    [
        ("valkey/valkey:9.0.1", {}, {"8.1": f"shutdown-on-sigterm {MIGRATION_LIMIT}"}),
        (
            "valkey/valkey:9.1.2",
            {"io-threads": "2", "log-format": "json", "cluster-slot-migration-log-max-len": "9", "hz": "20"},
            {
                "8.1": f"{SAVE_BEHAVIOR} cluster-slot-migration-log-max-len io-threads log-format "
                f"shutdown-on-sigterm {MIGRATION_LIMIT}",
                "9.0": f"{SAVE_BEHAVIOR} log-format",
            },
        ),
        (
            "valkey/valkey:9.1.2",
            {"log-format": "logfmt"},
            {"8.1": f"{SAVE_BEHAVIOR} shutdown-on-sigterm {MIGRATION_LIMIT}", "9.0": SAVE_BEHAVIOR},
        ),
        ("valkey/valkey:8.0.1", {}, {}),
        (DIGEST, {"log-format": "json"}, {}),
    ],
)
def test_settings_unsupported_by_older_versions_are_listed(
    image: str, config: dict[str, str], newer: dict[str, str]
) -> None:
    listed = rendered_json("newer.json", image, **config)
    assert set(listed.pop("8.0", "").split()) >= set(newer.get("8.1", "").split())
    assert listed == newer


@pytest.mark.parametrize(
    ("more", "buffers"),
    [
        ({}, "normal 33554432 0 0 replica 67108864 0 0 pubsub 33554432 8388608 60"),
        ({"config": {"maxmemory": "96mb"}}, "normal 33554432 0 0 replica 83886080 0 0 pubsub 33554432 8388608 60"),
        (
            {"config": {"client-output-buffer-limit": "normal 1gb 0 0"}},
            "normal 1073741824 0 0 replica 67108864 0 0 pubsub 33554432 8388608 60",
        ),
        (
            {"config": {"client-output-buffer-limit": "replica 64mb 1mb 5"}},
            "normal 33554432 0 0 replica 67108864 1048576 5 pubsub 33554432 8388608 60",
        ),
        ({"resources": {"limits": {"memory": None}}}, None),
    ],
    ids=["256Mi", "lower maxmemory", "other client class", "explicit limit", "no limit"],
)
def test_replica_output_buffer_fits_within_memory_limit(more: dict[str, object], buffers: str | None) -> None:
    lines = config_data(ClusterArgs.model_validate(IN_MEMORY | more))["live.conf"].splitlines()
    found = [line for line in lines if line.startswith("client-output-buffer-limit ")]
    assert found == ([] if buffers is None else [f"client-output-buffer-limit {buffers}"])


@pytest.mark.parametrize("args", [ClusterArgs, ReplicaArgs])
def test_appendonly_value_is_case_insensitive(args: type[ClusterArgs | ReplicaArgs]) -> None:
    """`appendonly: No` must make servers save an RDB file before a pause, as `no` does."""
    paused = args.model_validate({"persistence": {"size": "1Gi"}, "paused": True, "config": {"appendonly": "No"}})
    assert 'shutdown-on-sigterm "save"' in config_data(paused)["live.conf"]


@pytest.mark.parametrize("args", [ClusterArgs, ReplicaArgs])
@pytest.mark.parametrize(
    ("persistence", "config", "save"),
    [
        ({"size": "1Gi"}, {"appendonly": "No"}, DEFAULTS["9.1"]["save"]),
        ({"size": "1Gi"}, {"appendonly": False, "save": "60 1"}, "60 1"),
        ({"size": "1Gi"}, {"save": ""}, ""),
        ({"size": "1Gi"}, {}, ""),
        (False, {"appendonly": False}, ""),
    ],
)
def test_volume_without_an_aof_has_save_points(args: Any, persistence: Any, config: Any, save: str) -> None:
    spec = args.model_validate({"persistence": persistence, "config": config})
    assert f'\nsave "{save}"\n'.replace('"', "") in config_data(spec)["live.conf"].replace('"', "")


@pytest.mark.parametrize("save", ["", " ", []])
def test_volume_without_an_aof_and_save_points_is_refused(save: Any) -> None:
    with pytest.raises(ValueError, match="persistence: false"):
        ReplicaArgs.model_validate({"persistence": {"size": "1Gi"}, "config": {"appendonly": "No", "save": save}})


def test_large_server_without_an_aof_gets_time_for_its_last_snapshot() -> None:
    def grace_s(limit: str, **config: Any) -> int:
        spec = {"persistence": {"size": "1Ti"}, "resources": {"limits": {"memory": limit}}, "config": config}
        return grace_period_s(ReplicaArgs.model_validate(spec))

    assert grace_s("1Gi", appendonly=False) == grace_s("1Gi") == grace_s("32Gi") < grace_s("32Gi", appendonly=False)


@pytest.mark.parametrize(
    ("limit", "config", "needed"),
    [
        ("8Gi", {}, "15Gi"),
        ("8Gi", {"maxmemory": "100mb"}, "300Mi"),
        ("8Gi", {"maxmemory": "100mb", "appendonly": "no", "save": "60 1"}, "200Mi"),
        ("8Gi", {"maxmemory": "100mb", "save": "60 1"}, "400Mi"),
        ("8Gi", {"maxmemory": "0"}, "24Gi"),
        (None, {"maxmemory": "1gb"}, "3Gi"),
        (None, {}, None),
        ("8Gi", {"appendonly": "no"}, "10Gi"),
    ],
)
def test_volume_warning_names_a_size(limit: str | None, config: dict[str, str], needed: str | None) -> None:
    def warning(size: str) -> str:
        resources = {"limits": {"memory": limit} if limit else {}}
        spec = {"resources": resources, "config": config, "persistence": {"size": size}}
        return volume_warning(ReplicaArgs.model_validate(IN_MEMORY | spec))

    assert warning(needed or "64Mi") == ""
    assert needed is None or f"at least {needed}," in warning("199Mi")


def test_maxmemory_that_leaves_no_room_for_a_fork_gets_a_warning() -> None:
    def warning(limit: str, **config: str) -> str:
        return headroom_warning(
            ReplicaArgs.model_validate(IN_MEMORY | {"resources": {"limits": {"memory": limit}}, "config": config})
        )

    assert "85% of the memory limit" in warning("256Mi", maxmemory="218mb")
    assert "at least 448Mi" in warning("256Mi", maxmemory="218mb")
    assert warning("448Mi", maxmemory="218mb") == warning("256Mi") == warning("64Gi") == ""
