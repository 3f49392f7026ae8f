"""Tests of computing the live settings for one Pod from the desired config file."""

import pytest

from valkeyctl.agent.config.live import (
    MIN_REPLICAS,
    count_in_sync_replicas,
    desired_config,
    unsupported_directives,
)
from valkeyctl.dataplane.settings import directive, read_directives, same_value

DEFAULTS = {"hz": "10", "maxmemory": "0", "save": "3600 1 300 100 60 10000"}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("save", ""),
        ("save", "900 1 300 10"),
        ("proc-title-template", '{title} a "quoted" \\ backslash \\" #'),
        ("bind", "* -::*"),
    ],
)
def test_rendered_directive_round_trips(name: str, value: str) -> None:
    text = f"# A comment.\n\n{directive('timeout', '5')}\n{directive(name, value)}\n"
    assert read_directives(text) == {"timeout": "5", name: value}


def test_removed_setting_reverts_to_default_or_is_reported() -> None:
    result = desired_config('timeout "5"\n', 'hz "20"\nnew-thing "1"\ntimeout "9"\n', DEFAULTS)
    assert result.settings == {"timeout": "5", "hz": "10"}
    assert result.without_default == ("new-thing",)
    assert result.text == 'timeout "5"\n'


@pytest.mark.parametrize(("requested", "fits"), [("1000", True), ("1048576", False), ("0", False), ("2000000", False)])
def test_maxmemory_beyond_pod_limit_is_postponed(requested: str, *, fits: bool) -> None:
    result = desired_config(f'maxmemory "{requested}"\nhz "20"\n', 'maxmemory "500"\n', DEFAULTS, memory_limit=1 << 20)
    assert result.settings == {"maxmemory": requested if fits else "500", "hz": "20"}
    assert read_directives(result.text)["maxmemory"] == (requested if fits else "500")
    assert bool(result.postponed) is not fits


def test_persistence_is_postponed_in_a_pod_without_a_volume() -> None:
    result = desired_config('appendonly "yes"\nhz "20"\n', 'appendonly "no"\n', DEFAULTS, awaits_volume=True)
    assert result.settings == read_directives(result.text) == {"appendonly": "no", "hz": "20"}


@pytest.mark.parametrize(
    ("before", "retained"),
    [
        ('shutdown-on-sigterm "default"\nhz "20"\n', {"shutdown-on-sigterm": "default"}),
        ('hz "20"\n', {}),
        ("save 900 1 300 10\n", {"save": "900 1 300 10"}),
    ],
    ids=["previously different", "previously unset", "multiple arguments"],
)
def test_settings_for_newer_version_are_postponed_others_applied(before: str, retained: dict[str, str]) -> None:
    text = 'timeout "5"\nshutdown-on-sigterm "failover"\nsave 60 1\n'
    result = desired_config(text, before, DEFAULTS, unsupported={"shutdown-on-sigterm", "save"})
    assert result.settings == {"timeout": "5", **retained, **({"hz": "10"} if "hz" in before else {})}
    assert set(result.postponed) == {"shutdown-on-sigterm", "save"}
    assert read_directives(result.text) == {"timeout": "5", **retained}, "the old server must be able to restart"
    assert result.text.endswith("\n")
    again = desired_config(text, result.text, DEFAULTS, unsupported={"shutdown-on-sigterm", "save"})
    assert (again.settings, again.text) == ({"timeout": "5", **retained}, result.text)


@pytest.mark.parametrize(
    ("before", "requested", "in_sync", "expected"),
    [
        ("0", "1", 0, "0"),
        (None, "1", 0, None),
        ("0", "2", 1, "0"),
        ("1", "2", 1, "1"),
        ("0", "1", 1, "1"),
        ("0", "1", float("inf"), "1"),
        ("1", "1", 0, "1"),
        ("2", "1", 0, "1"),
        ("1", "0", 0, "0"),
    ],
)
def test_min_replicas_is_raised_only_with_enough_replicas(
    before: str | None, requested: str, in_sync: float, expected: str | None
) -> None:
    applied = "" if before is None else f'{MIN_REPLICAS} "{before}"\n'
    result = desired_config(f'{MIN_REPLICAS} "{requested}"\nhz "20"\n', applied, DEFAULTS, in_sync=in_sync)
    assert (
        result.settings
        == read_directives(result.text)
        == {"hz": "20", **({} if expected is None else {MIN_REPLICAS: expected})}
    )
    assert result.awaited_replicas == (0 if expected == requested else int(requested))
    assert set(result.postponed) == (set[str]() if expected == requested else {MIN_REPLICAS})


@pytest.mark.parametrize(
    ("replica_info", "count"),
    [
        ("state=online,offset=14,lag=1,type=replica", 1),
        ("state=online,offset=14,lag=0", 1),
        ("state=online,offset=0,lag=0,type=replica", 0),
        ("state=online,offset=14,lag=10,type=replica", 0),
        ("state=wait_bgsave,offset=0,lag=0,type=replica", 0),
    ],
    ids=["in sync", "older version", "loading the RDB", "lagging", "waiting for BGSAVE"],
)
def test_count_in_sync_replicas(replica_info: str, count: int) -> None:
    info = {"role": "master", "slave0": f"ip=10.0.0.1,port=6379,{replica_info}"}
    assert count_in_sync_replicas(info) == count
    assert count_in_sync_replicas({**info, "role": "slave"}) == float("inf"), "a replica accepts no writes anyway"
    assert count_in_sync_replicas({}) == 0


@pytest.mark.parametrize(
    ("version", "names"),
    [
        ("8.0.9", {"log-format", "io-threads"}),
        ("8.1.8", {"log-format", "io-threads"}),
        ("9.1.2", {"log-format"}),
        ("10.0.0", set[str]()),
        ("", set[str]()),
    ],
)
def test_unsupported_directives_come_from_next_known_minor_version(version: str, names: set[str]) -> None:
    assert unsupported_directives(version, {"9.1": "log-format", "8.1": "io-threads log-format"}) == names


def test_settings_for_larger_pod_wait_for_new_limit() -> None:
    def desired(maxmemory: int, buffer: int) -> str:
        buffers = f"normal 0 0 0 replica {buffer} 0 0 pubsub 33554432 8388608 60"
        return f'client-output-buffer-limit {buffers}\nmaxmemory "{maxmemory}"\n'

    def resolve(text: str, limit: int, applied: str = desired(750, 125)) -> dict[str, str]:
        result = desired_config(text, applied, DEFAULTS, memory_limit=1000, new_memory_limit=limit)
        assert read_directives(result.text) == result.settings
        return dict(result.settings)

    before = read_directives(desired(750, 125))
    assert resolve(desired(3000, 500), 4000) == before
    assert resolve(desired(900, 300), 1500) == before, "it fits, but leaves too little headroom"
    assert resolve(desired(750, 1125), 3000) == before, "maxmemory is set explicitly"
    assert resolve(desired(750, 1125), 3000, 'maxmemory "750"\n') == {"maxmemory": "750"}
    assert resolve(desired(600, 100), 800) == read_directives(desired(600, 100))
    assert resolve(desired(600, 900), 2400) == {**before, "maxmemory": "600"}, "a decrease applies immediately"


@pytest.mark.parametrize(
    ("name", "desired", "found", "same"),
    [
        ("notify-keyspace-events", "KEA", "AKE", True),
        ("notify-keyspace-events", "Kg$lshzxetd", "AK", True),
        ("notify-keyspace-events", "K", "AK", False),
        ("client-output-buffer-limit", "replica 1 2 3 normal 0 0 0", "normal 0 0 0 slave 1 2 3", True),
        ("client-output-buffer-limit", "replica 1 2 4", "slave 1 2 3", False),
        ("latency-tracking-info-percentiles", "50 99.90", "50 99.9", True),
        ("save", "900 1  300 10", "900 1 300 10", True),
        ("maxmemory-policy", "noeviction", "allkeys-lru", False),
    ],
)
def test_same_value_normalizes_equivalent_forms(name: str, desired: str, found: str, *, same: bool) -> None:
    assert same_value(name, desired, found) is same
