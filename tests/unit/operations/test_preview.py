"""A preview says what a lower `maxmemory` does to the data, who gets a copy of it, and how settings change."""

import re
from typing import Any

import pytest
from pulumi.runtime import rpc

from valkeyctl.operations.preview import describe_changes, describe_config_changes, describe_sentinel_changes


def limited(maxmemory: int, policy: str = "noeviction") -> dict[str, Any]:
    return {"settings": {"maxmemory": str(maxmemory), "maxmemory-policy": policy}}


@pytest.mark.parametrize(
    ("olds", "news", "told"),
    [
        (
            limited(200),
            limited(100),
            "from 200 to 100 bytes: a server above the new limit rejects writes",
        ),
        (limited(0), limited(100), "from no limit to"),
        ({"settings": {"hz": "10"}}, limited(100), "from no limit to"),
        (limited(200, "allkeys-lru"), limited(100, "allkeys-lru"), "evicts keys immediately (allkeys-lru)"),
        ({**limited(200), "shards": 3}, {**limited(100), "shards": 6}, "; add the shards first"),
    ],
)
def test_less_is_told(olds: dict[str, Any], news: dict[str, Any], told: str) -> None:
    (line,) = describe_changes(olds, news)
    assert told in line


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        ({}, limited(100)),
        (limited(100), limited(100)),
        (limited(100), limited(200)),
        (limited(100), limited(0)),
        (limited(200), {"settings": rpc.UNKNOWN}),
        (limited(200), {}),
    ],
    ids=["new", "as it was", "more", "no limit any more", "unknown", "not declared"],
)
def test_nothing_else_is(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_changes(olds, news)) == []


def sized(replicas: Any, shards: Any = 3.0, **more: Any) -> dict[str, Any]:
    return {"replicas": replicas, "shards": shards, **more}


@pytest.mark.parametrize(
    ("olds", "news", "told"),
    [
        (sized(0.0), sized(1.0), "add replicas s0-1, s1-1, s2-1 (full sync"),
        # New shards, and those that go, are told of with their slots.
        (sized(1.0, 2.0), sized(2.0, 3.0), "add replicas s0-2, s1-2 ("),
        (sized(1.0, 3.0), sized(2.0, 2.0), "add replicas s0-2, s1-2 ("),
        (sized(1.0, None), sized(2.0, None), "add replica s0-2 (full sync"),
        (sized(0.0, 9.0), sized(1.0, 9.0), "s7-1 and 1 more ("),
    ],
)
def test_new_copies_are_told(olds: dict[str, Any], news: dict[str, Any], told: str) -> None:
    (line,) = (line for line in describe_changes(olds, news) if line.startswith("add "))
    assert told in line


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
def test_no_new_copies_are_not(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_changes(olds, news)) == []


@pytest.mark.parametrize(
    ("olds", "news", "told"),
    [
        ({"version": "8.1.8"}, {"version": "9.1.2"}, "upgrade Valkey from 8.1.8 to 9.1.2, .* once a primary runs it"),
        ({"version": "8.1.8"}, {"version": "9.1.2", "storage": {"size": "1Gi"}}, "upgrade .* once a server runs it"),
        ({"version": "9.1.1"}, {"version": "9.1.2"}, "change Valkey from 9.1.1 to 9.1.2"),
        # An upgrade that is taken back in time.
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
def test_what_the_instance_becomes_is_told(olds: dict[str, Any], news: dict[str, Any], told: str) -> None:
    (line,) = describe_changes(olds, news)
    assert re.fullmatch(told, line)


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        ({"version": "9.1.2", "architecture": "replica"}, {"version": "9.1.2", "architecture": "replica"}),
        ({"version": "8.1.8"}, {"version": None}),
        ({"version": None}, {"version": "9.1.2"}),
        (sized(1.0, 4.0), sized(1.0, rpc.UNKNOWN)),
    ],
    ids=["as it was", "an image that tells none", "one that told none", "unknown"],
)
def test_what_stays_or_is_not_known_is_not(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_changes(olds, news)) == []


def having(live: Any = None, restart: Any = None, **more: Any) -> dict[str, Any]:
    return {"settings": {"live": live or {}, "restart": restart or {}}, **more}


@pytest.mark.parametrize(
    ("olds", "news", "told"),
    [
        (having({"hz": "10"}), having({"hz": "20"}), ["apply live: hz '20'"]),
        (having(), having({"save": "", "hz": "20"}), ["apply live: hz '20', save ''"]),
        (having({"hz": "20"}), having(), ["apply live: hz (reset to the default)"]),
        (
            having({"maxmemory": "100"}, workload_revision="r1"),
            having({"maxmemory": "200"}, workload_revision="r2"),
            ["apply live, or with the new Pods: maxmemory '200'"],
        ),
        # The value isn't shown: it may be a seed.
        (having(None, {"hash-seed": "a"}), having(None, {"hash-seed": "b"}), ["replace Pods to change hash-seed"]),
        (having(None, {"tcp-backlog": "9"}), having(), ["replace Pods to change tcp-backlog"]),
        (
            having({"hz": "10"}, {"tcp-backlog": "9"}),
            having({"timeout": "5"}, {"databases": "4"}),
            [
                "apply live: hz (reset to the default), timeout '5'",
                "replace Pods to change databases, tcp-backlog",
            ],
        ),
        (
            having(),
            having({f"s{n}": str(n) for n in range(10)}),
            ["apply live: s0 '0', s1 '1', s2 '2', s3 '3', s4 '4', s5 '5', s6 '6', s7 '7' and 2 more"],
        ),
    ],
)
def test_settings_that_change_are_told(olds: dict[str, Any], news: dict[str, Any], told: list[str]) -> None:
    assert list(describe_config_changes(olds, news)) == told


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        (having({"hz": "10"}), having({"hz": "10"})),
        # Another version takes it while it runs: nobody has changed it.
        (having(None, {"io-threads": "2"}), having({"io-threads": "2"})),
        (having({"shutdown-on-sigterm": "default"}), having({"shutdown-on-sigterm": "failover"})),
        (having({"hz": "10"}), having({"hz": "20"}, paused=True)),
        (having({"hz": "10"}, paused=True), having({"hz": "20"})),
        (having({"hz": "10"}), {"settings": rpc.UNKNOWN}),
        ({}, having({"hz": "10"})),
        (having({"hz": "10"}), {"settings": None}),
    ],
    ids=["as it was", "moved", "the component's own", "pauses", "wakes", "unknown", "not kept", "not declared"],
)
def test_settings_that_nobody_changes_on_running_servers_are_not(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_config_changes(olds, news)) == []


def watched(**changes: Any) -> dict[str, Any]:
    standard = {"quorum": 2.0, "down_after_ms": 5000.0, "failover_timeout_ms": 60_000.0, "parallel_syncs": 1.0}
    return {"sentinel": {"name": "valkey.orders", "replicas": 3.0, **standard, **changes}}


def test_how_sentinels_watch_is_told_where_it_changes() -> None:
    changed = watched(replicas=5, quorum=3, down_after_ms=2000)
    assert list(describe_sentinel_changes(watched(), changed)) == [
        "reconfigure the Sentinels: quorum 2 -> 3, downAfterMilliseconds 5000 -> 2000"
    ]


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        (watched(), watched(replicas=3, quorum=2)),
        ({}, watched()),
        ({"sentinel": None}, watched()),
        (watched(), {"sentinel": None}),
        (watched(), watched(quorum=rpc.UNKNOWN)),
        (watched(), {**watched(quorum=3), "paused": True}),
        ({**watched(), "paused": True}, watched(quorum=3)),
    ],
    ids=["as it was", "new", "they come", "they go", "unknown", "pauses", "wakes"],
)
def test_how_they_watch_is_not_told_elsewhere(olds: dict[str, Any], news: dict[str, Any]) -> None:
    assert list(describe_sentinel_changes(olds, news)) == []
