"""What a declared file comes to in one Pod."""

from __future__ import annotations

import pytest

from valkeyctl.agent.config.live import (
    MIN_REPLICAS,
    count_in_sync_replicas,
    desired_config,
    read_directives,
    unsupported_directives,
)
from valkeyctl.dataplane.info import changed_settings, directive, same_value

DEFAULTS = {"hz": "10", "maxmemory": "0", "save": "3600 1 300 100 60 10000"}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("hz", "10"),
        ("save", ""),
        ("save", "900 1 300 10"),
        ("proc-title-template", '{title} a "quoted" \\ backslash \\" #'),
        ("bind", "* -::*"),
        ("locale-collate", ""),
    ],
)
def test_what_the_program_writes_is_read_as_it_was_meant(name: str, value: str) -> None:
    text = f"# A comment.\n\n{directive('timeout', '5')}\n{directive(name, value)}\n"
    assert read_directives(text) == {"timeout": "5", name: value}


def test_of_two_lines_the_last_one_holds() -> None:
    assert read_directives('hz "10"\nhz "20"\n') == {"hz": "20"}


def test_a_removed_setting_goes_back_to_its_default_and_an_unknown_one_is_named() -> None:
    what = desired_config('timeout "5"\n', 'hz "20"\nnew-thing "1"\ntimeout "9"\n', DEFAULTS)
    assert what.settings == {"timeout": "5", "hz": "10"}
    assert what.without_default == ("new-thing",)
    assert what.text == 'timeout "5"\n'


@pytest.mark.parametrize(("asked", "fits"), [("1000", True), ("1048576", False), ("0", False), ("2000000", False)])
def test_memory_that_the_pod_does_not_have(asked: str, *, fits: bool) -> None:
    what = desired_config(f'maxmemory "{asked}"\nhz "20"\n', 'maxmemory "500"\n', DEFAULTS, memory_limit=1 << 20)
    assert what.settings == {"maxmemory": asked if fits else "500", "hz": "20"}
    assert read_directives(what.text)["maxmemory"] == (asked if fits else "500")
    assert bool(what.postponed) is not fits


def test_memory_that_was_never_limited_stays_so_at_the_next_start() -> None:
    what = desired_config('maxmemory "1048576"\n', 'hz "20"\n', DEFAULTS, memory_limit=1 << 20)
    assert (what.settings, read_directives(what.text)) == ({"hz": "10"}, {})


@pytest.mark.parametrize(
    ("before", "stays"),
    [
        ('shutdown-on-sigterm "default"\nhz "20"\n', {"shutdown-on-sigterm": "default"}),
        ('hz "20"\n', {}),
        ("save 900 1 300 10\n", {"save": "900 1 300 10"}),
    ],
    ids=["another value before", "not declared before", "several words"],
)
def test_what_only_a_newer_server_can_have_waits_for_it_and_all_else_is_taken(
    before: str, stays: dict[str, str]
) -> None:
    text = 'timeout "5"\nshutdown-on-sigterm "failover"\nsave 60 1\n'
    what = desired_config(text, before, DEFAULTS, too_new={"shutdown-on-sigterm", "save"})
    assert what.settings == {"timeout": "5", **stays, **({"hz": "10"} if "hz" in before else {})}
    assert set(what.postponed) == {"shutdown-on-sigterm", "save"}
    assert read_directives(what.text) == {"timeout": "5", **stays}, "or the server wouldn't start again in this Pod"
    assert what.text.endswith("\n")
    again = desired_config(text, what.text, DEFAULTS, too_new={"shutdown-on-sigterm", "save"})
    assert (again.settings, again.text) == ({"timeout": "5", **stays}, what.text)


@pytest.mark.parametrize(
    ("before", "asked", "in_touch", "has"),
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
def test_a_primary_gets_a_higher_number_of_replicas_to_write_when_it_has_them(
    before: str | None, asked: str, in_touch: float, has: str | None
) -> None:
    kept = "" if before is None else f'{MIN_REPLICAS} "{before}"\n'
    what = desired_config(f'{MIN_REPLICAS} "{asked}"\nhz "20"\n', kept, DEFAULTS, in_sync=in_touch)
    assert what.settings == read_directives(what.text) == {"hz": "20", **({} if has is None else {MIN_REPLICAS: has})}
    assert what.awaited_replicas == (0 if has == asked else int(asked))
    assert set(what.postponed) == (set[str]() if has == asked else {MIN_REPLICAS})


@pytest.mark.parametrize(
    ("told", "count"),
    [
        ("state=online,offset=14,lag=1,type=replica", 1),
        ("state=online,offset=14,lag=0", 1),
        ("state=online,offset=0,lag=0,type=replica", 0),
        ("state=online,offset=14,lag=10,type=replica", 0),
        ("state=wait_bgsave,offset=0,lag=0,type=replica", 0),
        ("state=send_bulk,offset=0,lag=0,type=replica", 0),
    ],
    ids=["in touch", "an older server", "still loads the copy", "silent", "waits for the copy", "is sent the copy"],
)
def test_who_counts_as_in_touch(told: str, count: int) -> None:
    facts = {"role": "master", "slave0": f"ip=10.0.0.1,port=6379,{told}"}
    assert count_in_sync_replicas(facts) == count
    assert count_in_sync_replicas({**facts, "role": "slave"}) == float("inf"), "a replica takes no writes anyway"
    assert count_in_sync_replicas({}) == 0


@pytest.mark.parametrize(
    ("version", "names"),
    [
        ("8.0.9", {"log-format", "io-threads"}),
        ("8.1.8", {"log-format", "io-threads"}),
        ("9.0.1", {"log-format"}),
        ("9.1.2", {"log-format"}),
        ("9.2.0", set[str]()),
        ("10.0.0", set[str]()),
        ("", set[str]()),
    ],
)
def test_a_server_can_not_have_what_the_next_known_line_can_not(version: str, names: set[str]) -> None:
    assert unsupported_directives(version, {"9.1": "log-format", "8.1": "io-threads log-format"}) == names


def test_what_is_for_a_larger_pod_waits_for_it() -> None:
    def declared(maxmemory: int, buffer: int) -> str:
        buffers = f"normal 0 0 0 replica {buffer} 0 0 pubsub 33554432 8388608 60"
        return f'client-output-buffer-limit {buffers}\nmaxmemory "{maxmemory}"\n'

    def told(text: str, limit: int, kept: str = declared(750, 125)) -> dict[str, str]:
        what = desired_config(text, kept, DEFAULTS, memory_limit=1000, new_memory_limit=limit)
        assert read_directives(what.text) == what.settings
        return dict(what.settings)

    before = read_directives(declared(750, 125))
    assert told(declared(3000, 500), 4000) == before
    assert told(declared(900, 300), 1500) == before, "it would fit, and leave next to nothing"
    assert told(declared(750, 1125), 3000) == before, "a person says how much the dataset may take"
    assert told(declared(750, 1125), 3000, 'maxmemory "750"\n') == {"maxmemory": "750"}
    assert told(declared(600, 100), 800) == read_directives(declared(600, 100))
    assert told(declared(600, 900), 2400) == {**before, "maxmemory": "600"}, "less is less at once"


def test_without_a_limit_any_memory_fits() -> None:
    assert desired_config('maxmemory "0"\n', "", DEFAULTS).settings == {"maxmemory": "0"}


@pytest.mark.parametrize(
    ("name", "declared", "found", "same"),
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
def test_what_counts_as_the_same_value(name: str, declared: str, found: str, *, same: bool) -> None:
    assert same_value(name, declared, found) is same


def test_a_setting_that_the_server_does_not_tell_differs() -> None:
    assert changed_settings({"hz": "10", "new-thing": "1"}, {"hz": "10"}) == {"new-thing": "1"}
