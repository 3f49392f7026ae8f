"""Tests of a Valkey that is newer than the catalog."""

import json

import pytest

from tests.unit.components.recording import declare
from valkey_components import ClusterArgs
from valkey_components.config.render import config_data, settings_input, start_input
from valkey_components.config.validate import check
from valkeyctl.operations.inputs.instance import StartInputs

IMAGE = "valkey/valkey:9.3.2"


@pytest.mark.parametrize(
    ("spec", "floats"),
    [
        ({"version": "9.3"}, True),
        ({"version": "9.3.2"}, False),
        ({"image": f"valkey/valkey:9.3@sha256:{'a' * 64}"}, False),
        ({"image": "valkey/valkey-bundle:9.3.0", "modules": []}, False),
        ({"sentinel": {"image": IMAGE}}, False),
        ({"version": "9.3.2", "sentinel": {"image": "valkey/valkey:9.3-alpine"}}, True),
    ],
)
def test_preview_warns_once(spec: dict[str, object], *, floats: bool) -> None:
    (warning,) = declare("failover", **spec).warnings
    assert warning.startswith("instance sessions: Valkey 9.3 is untested")
    assert ("floats" in warning) is floats


def test_preview_of_standalone_sentinels_warns() -> None:
    (warning,) = declare("sentinel", version="10.0.1").warnings
    assert warning.startswith("Sentinel set sessions: Valkey 10.0 is untested")


def test_unknown_setting_reaches_only_the_dry_run_and_new_pods() -> None:
    """The agents would otherwise need its default for a removal, and its normal form for the drift check."""
    args = ClusterArgs(persistence=False, image=IMAGE, config={"future-policy": "Prefer-Future"})
    assert start_input(args) == StartInputs(IMAGE, settings_input(args)["restart"], [])
    assert settings_input(args)["restart"]["future-policy"] == "Prefer-Future"
    before, after = config_data(ClusterArgs(persistence=False, image=IMAGE)), config_data(args)
    assert [name for name in after if after[name] != before[name]] == ["valkey.conf"]
    assert 'future-policy "Prefer-Future"' in after["valkey.conf"]


def test_unknown_choice_stays_live_and_is_withheld_from_older_servers() -> None:
    args = ClusterArgs(
        persistence=False, image=IMAGE, config={"loglevel": "Trace", "notify-keyspace-events": "Kr", "hz": 20}
    )
    assert settings_input(args)["live"].items() >= {"loglevel": "trace", "notify-keyspace-events": "Kr"}.items()
    assert json.loads(config_data(args)["newer.json"])["9.2"] == "loglevel notify-keyspace-events"


def test_upgrade_changes_no_setting() -> None:
    config = {"io-threads": 2, "dynamic-hz": True}
    assert settings_input(ClusterArgs(persistence=False, image=IMAGE, config=config)) == settings_input(
        ClusterArgs(persistence=False, version="9.2", config=config)
    )


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("requirepass", "x", "is reserved"),
        ("tls-alt-key-file", "/key", "is reserved"),
        ("tls-auth-clients", "sometimes", "is reserved"),
        ("cluster-bus-secret", "x", "passwords do not belong"),
        ("REQUIREPASS", "x", "lowercase"),
        ("rename-command config", "x", "lowercase"),
        ("hz\nport", "1", "lowercase"),
        ("appendonly", "maybe", "true or false"),
        ("maxmemory", "much", "must be"),
        ("rdbcompression", "lz4", "cannot rank"),
    ],
)
def test_what_the_product_depends_on_is_still_rejected(name: str, value: str, reason: str) -> None:
    (problem,) = check({name: value}, IMAGE)
    assert reason in problem.reason
