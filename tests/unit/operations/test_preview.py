"""Tests of the preview lines for changes of replicas, version, architecture and settings."""

import re
from typing import Any

import pytest
from pulumi.runtime import rpc

from tests.unit.operations.changes import change
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.operations.output.preview import describe_config_changes, describe_sentinel_changes
from valkeyctl.operations.preflight.preview import describe_changes


def sized(replicas: Any, shards: Any = 3.0, **more: Any) -> dict[str, Any]:
    return {"replicas": replicas, "shards": shards, **more}


@pytest.mark.parametrize(
    ("olds", "news", "expected"),
    [
        (sized(0.0), sized(1.0), "add replicas s0-1, s1-1, s2-1 (full sync"),
        # Added and removed shards are reported with the slot migration.
        (sized(1.0, 2.0), sized(2.0, 3.0), "add replicas s0-2, s1-2 ("),
        (sized(1.0, 3.0), sized(2.0, 2.0), "add replicas s0-2, s1-2 ("),
        (sized(1.0, None), sized(2.0, None), "add replica s0-2 (full sync"),
        (sized(0.0, 9.0), sized(1.0, 9.0), "s7-1 and 1 more ("),
    ],
)
def test_added_replicas_are_reported(olds: dict[str, Any], news: dict[str, Any], expected: str) -> None:
    (line,) = (line for line in describe_changes(change(olds, news)) if line.startswith("add "))
    assert expected in line


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        ({}, sized(1.0)),
        (sized(2.0), sized(1.0)),
        (sized(1.0), sized(1.0, 4.0)),
        (sized(1.0), sized(rpc.UNKNOWN)),
        (sized(1.0), sized(2.0, paused=True)),
    ],
    ids=["new", "fewer", "more shards", "unknown", "paused"],
)
def test_nothing_is_reported_without_added_replicas(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_changes(change(olds, news))) == []


@pytest.mark.parametrize(
    ("olds", "news", "expected"),
    [
        ({"version": "8.1.8"}, {"version": "9.1.2"}, "upgrade Valkey from 8.1.8 to 9.1.2, .* once a primary runs it"),
        ({"version": "8.1.8"}, {"version": "9.1.2", "storage": {"size": "1Gi"}}, "upgrade .* once a server runs it"),
        ({"version": "9.1.1"}, {"version": "9.1.2"}, "change Valkey from 9.1.1 to 9.1.2"),
        # An unfinished upgrade is reverted.
        ({"version": "9.1.2"}, {"version": "8.1.8"}, "change Valkey from 9.1.2 to 8.1.8"),
        (
            {"architecture": "replica"},
            {"architecture": "failover"},
            "change the architecture from `replica` to `failover`, .* start monitoring it",
        ),
        (
            {"architecture": "failover"},
            {"architecture": "replica"},
            "change the architecture from `failover` to `replica`, .*`-rw` Service",
        ),
        (sized(1.0, 4.0), sized(1.0, 3.0), "delete the Pods of s3 after .* have migrated"),
        (
            sized(1.0, 5.0),
            sized(1.0, 3.0, storage={"size": "1Gi"}),
            "delete the Pods of s3, s4 after .*`reclaimPolicy`.*",
        ),
    ],
)
def test_version_architecture_and_shard_removal_are_reported(
    olds: dict[str, Any], news: dict[str, Any], expected: str
) -> None:
    (line,) = describe_changes(change(olds, news))
    assert re.fullmatch(expected, line)


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        ({"version": "9.1.2", "architecture": "replica"}, {"version": "9.1.2", "architecture": "replica"}),
        ({"version": "8.1.8"}, {"version": None}),
        ({"version": None}, {"version": "9.1.2"}),
        (sized(1.0, 4.0), sized(1.0, rpc.UNKNOWN)),
    ],
    ids=["unchanged", "new version unknown", "old version unknown", "unknown"],
)
def test_unchanged_or_unknown_values_are_not_reported(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_changes(change(olds, news))) == []


def with_settings(live: Any = None, restart: Any = None, **more: Any) -> dict[str, Any]:
    return {"settings": {"live": live or {}, "restart": restart or {}}, **more}


def with_limit(mebibytes: int, config: dict[str, str] | None = None) -> dict[str, Any]:
    live = MemoryBudget(mebibytes * MIB).directives() | (config or {})
    return with_settings(live, memory_limit=float(mebibytes * MIB), workload_revision=str(mebibytes))


@pytest.mark.parametrize(
    ("olds", "news", "expected"),
    [
        (with_settings({"hz": "10"}), with_settings({"hz": "20"}), ["apply live: hz '20'"]),
        (with_settings(), with_settings({"save": "", "hz": "20"}), ["apply live: hz '20', save ''"]),
        (with_settings({"hz": "20"}), with_settings(), ["apply live: hz (reset to the default)"]),
        (
            with_limit(256),
            with_limit(512, {"proto-max-bulk-len": "9"}),
            [
                "change the memory limit from 256 MiB to 512 MiB; the limits of client buffers follow it",
                "apply live, or with the new Pods: maxmemory 179 MiB -> 358 MiB, proto-max-bulk-len '9'",
            ],
        ),
        (
            with_limit(256),
            with_settings(workload_revision="256"),
            [
                "change the memory limit from 256 MiB to unlimited; the limits of client buffers follow it",
                "apply live: maxmemory 179 MiB -> unlimited",
            ],
        ),
        (with_limit(256) | {"memory_limit": None}, with_limit(256), []),  # The state of release 0.2.
        (
            with_limit(256) | {"memory_limit": None},
            with_limit(256, {"maxmemory": str(100 * MIB)}),
            ["apply live: maxmemory 179 MiB -> 100 MiB"],
        ),
        # The value is hidden because it may be a secret seed.
        (
            with_settings(None, {"hash-seed": "a"}),
            with_settings(None, {"hash-seed": "b"}),
            ["replace Pods to change hash-seed"],
        ),
        (with_settings(None, {"tcp-backlog": "9"}), with_settings(), ["replace Pods to change tcp-backlog"]),
        (
            with_settings({"hz": "10"}, {"tcp-backlog": "9"}),
            with_settings({"timeout": "5"}, {"databases": "4"}),
            [
                "apply live: hz (reset to the default), timeout '5'",
                "replace Pods to change databases, tcp-backlog",
            ],
        ),
        (
            with_settings(),
            with_settings({f"s{n}": str(n) for n in range(10)}),
            ["apply live: s0 '0', s1 '1', s2 '2', s3 '3', s4 '4', s5 '5', s6 '6', s7 '7' and 2 more"],
        ),
    ],
)
def test_config_changes_are_reported(olds: dict[str, Any], news: dict[str, Any], expected: list[str]) -> None:
    assert list(describe_config_changes(olds, news)) == expected


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        (with_settings({"hz": "10"}), with_settings({"hz": "10"})),
        # The value is unchanged; the new version can set it at run time.
        (with_settings(None, {"io-threads": "2"}), with_settings({"io-threads": "2"})),
        (with_settings({"shutdown-on-sigterm": "default"}), with_settings({"shutdown-on-sigterm": "failover"})),
        (with_settings({"hz": "10"}), with_settings({"hz": "20"}, paused=True)),
        (with_settings({"hz": "10"}, paused=True), with_settings({"hz": "20"})),
        (with_settings({"hz": "10"}), {"settings": rpc.UNKNOWN}),
        ({}, with_settings({"hz": "10"})),
        (with_settings({"hz": "10"}), {"settings": None}),
    ],
    ids=[
        "unchanged",
        "became live",
        "managed by the component",
        "pausing",
        "resuming",
        "unknown",
        "not in old state",
        "omitted",
    ],
)
def test_config_is_not_reported_unless_changed_on_running_servers(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_config_changes(olds, news)) == []


def with_sentinels(**changes: Any) -> dict[str, Any]:
    defaults = {"quorum": 2.0, "down_after_ms": 5000.0, "failover_timeout_ms": 60_000.0, "parallel_syncs": 1.0}
    return {"sentinel": {"name": "valkey.orders", "replicas": 3.0, **defaults, **changes}}


def test_sentinel_setting_changes_are_reported() -> None:
    changed = with_sentinels(replicas=5, quorum=3, down_after_ms=2000)
    assert list(describe_sentinel_changes(with_sentinels(), changed)) == [
        "reconfigure the Sentinels: quorum 2 -> 3, downAfterMilliseconds 5000 -> 2000"
    ]


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        (with_sentinels(), with_sentinels(replicas=3, quorum=2)),
        ({}, with_sentinels()),
        ({"sentinel": None}, with_sentinels()),
        (with_sentinels(), {"sentinel": None}),
        (with_sentinels(), with_sentinels(quorum=rpc.UNKNOWN)),
        (with_sentinels(), {**with_sentinels(quorum=3), "paused": True}),
        ({**with_sentinels(), "paused": True}, with_sentinels(quorum=3)),
    ],
    ids=["unchanged", "new", "Sentinels added", "Sentinels removed", "unknown", "pausing", "resuming"],
)
def test_sentinel_settings_are_not_reported_unless_changed_while_running(
    olds: dict[str, Any], news: dict[str, Any]
) -> None:
    assert list(describe_sentinel_changes(olds, news)) == []
