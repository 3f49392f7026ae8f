"""What the ConfigMap tells the agents beside the settings themselves."""

import json

import pytest

from components import ClusterArgs, FailoverArgs, ReplicaArgs
from components.config.render import config_data, persists_data
from components.config.versions import DEFAULTS, START_ONLY

MOVING = "slot-migration-max-failover-repl-bytes"
SAVING = "cluster-config-save-behavior"
DIGEST = f"valkey/valkey@sha256:{'a' * 64}"


def told(name: str, image: str, **config: str) -> dict[str, object]:
    return json.loads(config_data(ClusterArgs.model_validate({"image": image, "config": config}))[name])


@pytest.mark.parametrize("image", ["valkey/valkey:8.0.1", "valkey/valkey:9.0.1", "valkey/valkey:9.2", DIGEST])
def test_an_image_of_any_version_has_defaults_to_go_back_to(image: str) -> None:
    defaults = told("defaults.json", image)
    assert defaults.items() >= told("defaults.json", "valkey/valkey:8.1.8").items()
    assert defaults["maxmemory-policy"] == "noeviction"
    assert "io-threads" not in defaults, "what a server of some known line takes at its start alone"


def test_settings_that_two_lines_have_have_the_same_default() -> None:
    """Which is why one line's defaults do for its neighbours."""
    older, newer = DEFAULTS["8.1"], DEFAULTS["9.1"]
    assert {name for name in older.keys() & newer.keys() if older[name] != newer[name]} == set()
    assert START_ONLY["8.1"].isdisjoint(older)


@pytest.mark.parametrize(
    ("image", "config", "newer"),
    [
        ("valkey/valkey:9.1.2", {}, {"8.1": f"{SAVING} shutdown-on-sigterm {MOVING}", "9.0": SAVING}),
        ("valkey/valkey:9.0.1", {}, {"8.1": f"shutdown-on-sigterm {MOVING}"}),
        (
            "valkey/valkey:9.1.2",
            {"io-threads": "2", "log-format": "json", "cluster-slot-migration-log-max-len": "9", "hz": "20"},
            {
                "8.1": f"{SAVING} cluster-slot-migration-log-max-len io-threads log-format "
                f"shutdown-on-sigterm {MOVING}",
                "9.0": SAVING,
            },
        ),
        (
            "valkey/valkey:9.1.2",
            {"log-format": "logfmt"},
            {"8.1": f"{SAVING} shutdown-on-sigterm {MOVING}", "9.0": SAVING},
        ),
        ("valkey/valkey:9.2", {}, {"8.1": f"{SAVING} shutdown-on-sigterm {MOVING}", "9.0": SAVING, "9.1": ""}),
        ("valkey/valkey:8.1.8", {}, {}),
        (DIGEST, {"log-format": "json"}, {}),
    ],
)
def test_agents_are_told_what_older_servers_can_not_have(
    image: str, config: dict[str, str], newer: dict[str, str]
) -> None:
    assert told("newer.json", image, **config) == newer


@pytest.mark.parametrize(
    ("more", "buffers"),
    [
        ({}, "normal 0 0 0 replica 33554432 0 0 pubsub 33554432 8388608 60"),
        ({"config": {"maxmemory": "128mb"}}, "normal 0 0 0 replica 67108864 0 0 pubsub 33554432 8388608 60"),
        (
            {"config": {"client-output-buffer-limit": "normal 1gb 0 0"}},
            "normal 1073741824 0 0 replica 33554432 0 0 pubsub 33554432 8388608 60",
        ),
        (
            {"config": {"client-output-buffer-limit": "replica 64mb 1mb 5"}},
            "normal 0 0 0 replica 67108864 1048576 5 pubsub 33554432 8388608 60",
        ),
        ({"resources": {"limits": {"memory": None}}}, None),
    ],
    ids=["256Mi", "less data", "another kind of client", "the user's own", "no limit"],
)
def test_what_waits_for_a_lost_replica_fits_beside_the_data(more: dict[str, object], buffers: str | None) -> None:
    lines = config_data(ClusterArgs.model_validate(more))["live.conf"].splitlines()
    found = [line for line in lines if line.startswith("client-output-buffer-limit ")]
    assert found == ([] if buffers is None else [f"client-output-buffer-limit {buffers}"])


@pytest.mark.parametrize("args", [ClusterArgs, ReplicaArgs, FailoverArgs])
@pytest.mark.parametrize("no", ["no", "No", "NO"])
def test_a_word_means_the_same_however_it_is_spelt(
    args: type[ClusterArgs | ReplicaArgs | FailoverArgs], no: str
) -> None:
    """`appendonly: No` once had all members stop for a pause without saving anything."""
    paused = args.model_validate({"persistence": {"size": "1Gi"}, "paused": True, "config": {"appendonly": no}})
    assert 'shutdown-on-sigterm "save"' in config_data(paused)["live.conf"]
    assert not persists_data(paused)
    assert persists_data(args.model_validate({"persistence": {"size": "1Gi"}, "config": {"appendonly": "Yes"}}))
