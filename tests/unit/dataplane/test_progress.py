"""Tests for slot migration progress: slots, bytes and the estimated time left."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster.views import absent, formed
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, moved, planned_layout
from valkeyctl.dataplane.cluster.slots.migrate import outgoing_slots
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.reconcile import progress
from valkeyctl.dataplane.reconcile.progress import MB, MigrationProgress, SlotSizes, format_bytes, format_migration

ALL = SlotSet.span(0, 99)


def slot_sizes(slots: SlotSet, *, keys: int = 10, size: float = MB, unknown: SlotSet = EMPTY) -> SlotSizes:
    """Return sizes with `keys` keys and `size` bytes in each of `slots`."""
    return SlotSizes(dict.fromkeys(slots, keys), dict.fromkeys(slots, size), unknown)


@pytest.mark.parametrize(
    ("remaining", "sizes", "elapsed_s", "line"),
    [
        (ALL, None, 0.0, "0 of 100 slots migrated"),
        (ALL, slot_sizes(ALL), 9.0, "0 of 100 slots migrated, about 0 of 100 MB"),
        (SlotSet.span(25, 99), None, 5.0, "25 of 100 slots migrated, about 15 s left"),
        (SlotSet.span(25, 99), slot_sizes(ALL), 5.0, "25 of 100 slots migrated, about 25 of 100 MB, about 15 s left"),
        # Measured after a quarter had migrated, so the size of that quarter is extrapolated.
        (
            SlotSet.span(50, 99),
            slot_sizes(SlotSet.span(25, 99)),
            60.0,
            "50 of 100 slots migrated, about 50 of 100 MB, about 60 s left",
        ),
        (SlotSet.span(1, 99), slot_sizes(ALL, size=1.0), 1.0, "1 of 100 slots migrated, about 2 min left"),
        (
            SlotSet.span(50, 99),
            slot_sizes(ALL, size=200 * MB),
            7200.0,
            "50 of 100 slots migrated, about 10.0 of 20.0 GB, about 2.0 h left",
        ),
        # Keys that share a hash tag are in one slot, so the estimate uses bytes instead of slots.
        (
            SlotSet.span(99, 99),
            SlotSizes({}, {**dict.fromkeys(ALL, 0.0), 0: 10 * MB, 99: 90 * MB}),
            2.0,
            "99 of 100 slots migrated, about 10 of 100 MB, about 18 s left",
        ),
        (EMPTY, None, 5.0, "100 of 100 slots migrated"),
    ],
)
def test_migration_line_shows_slots_bytes_and_time_left(
    remaining: SlotSet, sizes: SlotSizes | None, elapsed_s: float, line: str
) -> None:
    assert format_migration(ALL, remaining, sizes, elapsed_s) == line


@pytest.mark.parametrize(
    ("size", "of", "text"),
    [
        (0, None, "less than 1 MB"),
        (999_999, None, "less than 1 MB"),
        (12.4 * MB, None, "about 12 MB"),
        (9999 * MB, None, "about 9999 MB"),
        (10_500 * MB, None, "about 10.5 GB"),
        (0.2 * MB, 12 * MB, "about 0 of 12 MB"),
        (500 * MB, 20_000 * MB, "about 0.5 of 20.0 GB"),
    ],
)
def test_bytes_are_formatted(size: float, of: float | None, text: str) -> None:
    assert format_bytes(size, of=of) == text


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return a fake monotonic clock that the test advances."""
    now = [100.0]
    monkeypatch.setattr(progress.time, "monotonic", lambda: now[0])
    return now


def test_line_changes_at_most_twice_per_second(clock: list[float]) -> None:
    migration, lines = MigrationProgress(), list[str]()
    for number in range(64):
        migration.update(SlotSet.span(number, 99), moving=True)
        lines.append(migration.line())
        clock[0] += 1 / 32
    assert len(set(lines)) == 4, "four updates in two seconds"
    assert lines[0] == "0 of 100 slots migrated"
    assert lines[-1].startswith("48 of 100 slots migrated, about ")
    migration.update(EMPTY, moving=False)
    assert migration.line() == ""


def test_wait_before_migration_is_excluded_from_estimate(clock: list[float]) -> None:
    migration = MigrationProgress()
    migration.update(ALL, moving=False)
    assert migration.line() == "", "no progress line before the migration starts"
    clock[0] += 60
    assert not migration.should_measure
    migration.begin()
    assert migration.line() == "0 of 100 slots migrated"
    clock[0] += 1
    migration.update(SlotSet.span(50, 99), moving=True)
    assert migration.line() == "50 of 100 slots migrated, about 1 s left"


def test_slot_sizes_are_measured_once_and_only_for_slow_migration(clock: list[float]) -> None:
    migration = MigrationProgress()
    migration.update(ALL, moving=True)
    assert not migration.should_measure
    clock[0] += progress.MEASURE_AFTER_S
    assert migration.should_measure
    migration.sizes = SlotSizes(unknown=ALL)
    assert not migration.should_measure, "a failed measurement is not retried"
    assert migration.line() == "0 of 100 slots migrated"


def test_repeated_slots_count_once_and_new_slots_restart_progress(clock: list[float]) -> None:
    migration = MigrationProgress()
    migration.update(ALL, moving=True)
    migration.update(EMPTY, moving=False)
    migration.update(SlotSet.span(90, 99), moving=True)
    clock[0] += 1
    assert migration.line().startswith("90 of 100 slots migrated")
    migration.update(EMPTY, moving=False)
    migration.update(SlotSet.span(200, 209), moving=True)
    assert migration.line() == "0 of 10 slots migrated"


THREE = Spec("t", 3, 1, planned_layout(3), formed=True)


def test_outgoing_slots_are_known_before_new_members_exist() -> None:
    world = formed(THREE)
    four = replace(THREE, shards=4, layout=planned_layout(4, THREE.layout))
    outgoing = outgoing_slots(ClusterState(four, absent(world.view(), Member(3, 0), Member(3, 1))))
    assert {member: len(slots) for member, slots in outgoing.items()} == {
        Member(0, 0): 1365,
        Member(1, 0): 1365,
        Member(2, 0): 1366,
    }
    assert sum(map(len, outgoing.values())) == len(moved(THREE.layout, four.layout))


def test_all_slots_of_leaving_shard_are_outgoing() -> None:
    world = formed(THREE)
    two = replace(THREE, shards=2, layout=planned_layout(2, THREE.layout), leaving=(Member(2, 0), Member(2, 1)))
    assert outgoing_slots(ClusterState(two, world.view())) == {Member(2, 0): THREE.layout[2]}


def test_absent_primary_has_no_outgoing_slots() -> None:
    world = formed(THREE)
    four = replace(THREE, shards=4, layout=planned_layout(4, THREE.layout))
    outgoing = outgoing_slots(ClusterState(four, absent(world.view(), Member(0, 0), Member(3, 0), Member(3, 1))))
    assert set(outgoing) == {Member(1, 0), Member(2, 0)}


def test_bytes_per_key_is_parsed() -> None:
    memory = "# Memory\r\nused_memory:3000000\r\nused_memory_dataset:1250000\r\n# Keyspace\r\n"
    keyspace = "db0:keys=400,expires=0,avg_ttl=0\r\ndb3:keys=100,expires=0,avg_ttl=0\r\n"
    assert parse.bytes_per_key(f"{memory}{keyspace}".encode()) == 2000
    assert parse.bytes_per_key(memory.encode()) == 0, "no keys"
    assert parse.bytes_per_key(f"used_memory_dataset:200000\r\n{keyspace}".encode()) == 0, (
        "the baseline of an empty server is excluded"
    )
    for malformed in (b"", b"used_memory_dataset:many\r\ndb0:keys=1", 7, None):
        with pytest.raises((ValueError, LookupError)):
            parse.bytes_per_key(malformed)
    assert parse.numbers([1, 0]) == [1, 0]
    with pytest.raises(ValueError, match="unexpected reply type"):
        parse.numbers([1, b"x"])
