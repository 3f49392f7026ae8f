"""Tests of the preview line for a slot migration: slot counts per shard, keys and size."""

from __future__ import annotations

from typing import Any

import pytest
from pulumi.runtime import rpc

from valkeyctl.dataplane.cluster.slots.layout import SlotSet, describe_layout, planned_layout
from valkeyctl.dataplane.reconcile.progress import MB, SlotSizes
from valkeyctl.operations.output.preview import describe_migration, describe_misplaced_slots, planned_moves

THREE = planned_layout(3)
FOUR = planned_layout(4, THREE)
SCALE_OUT = "scale out 3 -> 4 shards: migrate 4,096 slots"
COUNTS = "slots per shard: s0 5461 -> 4096, s1 5461 -> 4096, s2 5462 -> 4096, s3 0 -> 4096"


def props(*layout: SlotSet) -> dict[str, Any]:
    return {"layout": describe_layout(layout)}


def sizes_of(slots: SlotSet, **more: Any) -> SlotSizes:
    return SlotSizes(dict.fromkeys(slots, 2), dict.fromkeys(slots, 0.1 * MB), **more)


def test_scale_out_reports_slots_keys_and_size() -> None:
    moving = planned_moves(props(*THREE), props(*FOUR))
    assert moving == FOUR[3]
    assert describe_migration(props(*THREE), props(*FOUR), sizes_of(moving)) == (
        f"{SCALE_OUT} (8,192 keys, about 410 MB); {COUNTS}"
    )


def test_size_is_unknown_if_primaries_do_not_respond() -> None:
    before, after = props(*THREE), props(*FOUR)
    assert describe_migration(before, after) == f"{SCALE_OUT} (size unknown: the servers did not respond); {COUNTS}"
    assert describe_migration(before, after, SlotSizes(unknown=FOUR[3])) == (
        f"{SCALE_OUT} (size unknown: their primaries did not respond); {COUNTS}"
    )
    unreachable = THREE[1] & FOUR[3]
    assert describe_migration(before, after, sizes_of(FOUR[3] - unreachable, unknown=unreachable)) == (
        f"{SCALE_OUT} (2,731 of them hold 5,462 keys, about 273 MB; the primaries of the other 1,365 did not respond); "
        f"{COUNTS}"
    )


def test_slots_migrated_by_interrupted_update_are_reported() -> None:
    done = FOUR[3].lowest(1000)
    assert describe_migration(props(*THREE), props(*FOUR), sizes_of(FOUR[3] - done), migrated=done) == (
        f"{SCALE_OUT} (1,000 already migrated; 6,192 keys, about 310 MB); {COUNTS}"
    )


@pytest.mark.parametrize(
    ("before", "after"),
    [(props(*THREE), props(*THREE)), ({}, props(*THREE)), (props(*THREE), {"layout": rpc.UNKNOWN})],
    ids=["nothing moves", "a new instance", "unknown at preview"],
)
def test_unchanged_new_or_unknown_layout_reports_no_migration(before: dict[str, Any], after: dict[str, Any]) -> None:
    assert not planned_moves(before, after)
    assert describe_migration(before, after, SlotSizes()) == ""


def test_misplaced_slots_are_reported() -> None:
    assert describe_misplaced_slots(sizes_of(SlotSet.span(0, 9))) == (
        "restore the slot layout: migrate 10 slots (20 keys, about 1 MB)"
    )
    assert describe_misplaced_slots(SlotSizes()) == ""
