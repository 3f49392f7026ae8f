"""Tests for slot migration progress: slots and the estimated time left."""

from __future__ import annotations

import pytest

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.reconcile import progress
from valkeyctl.dataplane.reconcile.progress import MB, MigrationProgress, format_bytes, format_migration

ALL = SlotSet.span(0, 99)


@pytest.mark.parametrize(
    ("migrated", "elapsed_s", "details"),
    [(0, 0.0, ""), (25, 5.0, ", about 15s left"), (50, 7200.0, ", about 2h0m left"), (100, 5.0, "")],
)
def test_migration_line_shows_slots_and_time_left(migrated: int, elapsed_s: float, details: str) -> None:
    line = format_migration(ALL, SlotSet.span(migrated, 99), elapsed_s)
    assert line == f"{migrated} of 100 slots migrated{details}"


@pytest.mark.parametrize(
    ("size", "text"), [(999_999, "less than 1 MB"), (9999 * MB, "about 9999 MB"), (10_500 * MB, "about 10.5 GB")]
)
def test_bytes_are_formatted(size: float, text: str) -> None:
    assert format_bytes(size) == text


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
    migration.begin()
    assert migration.line() == "0 of 100 slots migrated"
    clock[0] += 1
    migration.update(SlotSet.span(50, 99), moving=True)
    assert migration.line() == "50 of 100 slots migrated, about 1s left"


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
