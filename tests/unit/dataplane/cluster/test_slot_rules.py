"""Tests for assigning, dropping, migrating and closing slots."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import (
    S00,
    S01,
    S10,
    S11,
    S20,
    SPEC,
    absent,
    actions_of,
    change,
    formed,
)
from valkeyctl.dataplane.cluster.conditions import report as report_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots import migration_order
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, parse_layout
from valkeyctl.dataplane.cluster.steps import AssignSlots, CloseSlot, DropSlots, Meet, MigrateKeys, MigrateSlots
from valkeyctl.dataplane.model import Member, Migration
from valkeyctl.dataplane.reconcile.plan import Done
from valkeyctl.dataplane.view import Role

FORMED = replace(SPEC, formed=True)
#: A spec that moves most slots of shard 0 to shard 1.
MOVED = replace(SPEC, layout=parse_layout({0: "0-99", 1: "100-10921", 2: "10922-16383"}), explicit=True)


def test_even_layout_of_another_tool_is_adopted() -> None:
    """A different shard has the extra slot."""
    existing = parse_layout({0: "0-5460", 1: "5461-10922", 2: "10923-16383"})
    assert plan(SPEC, formed(replace(SPEC, layout=existing, explicit=True)).view()) == Done()


def test_deleted_slots_return_to_owner_known_by_peers() -> None:
    """The peers' node tables take precedence over the planned layout."""
    initial = parse_layout({0: "0-5461", 1: "5462-10922", 2: "10923-16383"})
    world = formed(replace(SPEC, layout=initial, explicit=True))
    world.at(S00).slots -= SlotSet.span(5000, 5461)
    steps = views.actions(SPEC, world.view())
    assert [step for step in steps if isinstance(step, AssignSlots)] == [
        AssignSlots(S00, SlotSet.span(5000, 5461), raise_epoch=True)
    ]


def test_stale_ownership_is_dropped_before_slots_are_assigned() -> None:
    desired = replace(SPEC, layout=parse_layout({0: "0-5400", 1: "5401-10921", 2: "10922-16383"}), explicit=True)
    world = formed()
    world.at(S00).slots -= SlotSet.span(5401, 5460)
    steps = views.actions(desired, world.view())
    assert DropSlots(S10, SlotSet.span(5401, 5460)) in steps
    assert not [step for step in steps if isinstance(step, AssignSlots)]


def test_migration_waits_for_a_forkless_save_of_its_source() -> None:
    view = formed().view()
    assert [step.member for step in views.actions(MOVED, view) if isinstance(step, MigrateSlots)] == [S00]
    saving = change(view, S00, writing_rdb_in_thread=True)
    assert views.actions(MOVED, saving) == ()
    assert "forkless save" in str(plan(MOVED, saving))


def test_misplaced_slots_are_migrated_to_match_layout() -> None:
    world = formed()
    to_id = world.at(S10).node_id
    assert views.actions(MOVED, world.view()) == (MigrateSlots(S00, S10, to_id, SlotSet.span(100, 5460)),)
    no_migration = replace(MOVED, allow_migration=False)
    assert "5,361 slots must move to another shard" in views.blocked(no_migration, world.view()).reason
    assert report_of(MOVED, formed().view()).condition("SlotsCovered").reason == "SlotsMisplaced"


def test_empty_one_of_two_owners_in_shard_drops_its_slots() -> None:
    world = formed()
    world.at(S00).slots -= SlotSet.span(0, 9)
    view = change(world.view(), S01, role=Role.PRIMARY, primary_id="", link=None, slots=SlotSet.span(0, 9), keys=0)
    assert DropSlots(S01, SlotSet.span(0, 9)) in views.actions(SPEC, view)
    both = change(view, S01, keys=1)
    assert DropSlots(S01, SlotSet.span(0, 9)) not in views.actions(SPEC, both)


def test_nodes_with_conflicting_slots_and_data_do_not_meet() -> None:
    world = views.World(SPEC)
    for member in (S00, S10):
        world.at(member).slots = SlotSet.span(0, 5460)
        world.at(member).data = frozenset({(0, str(member))})
    next_plan = plan(SPEC, world.view())
    assert "are not connected, both claim slots 0-5460, and both hold keys" in repr(next_plan)
    world.at(S20).slots, world.at(S20).epoch = SPEC.layout[2], 3
    assert not actions_of(Meet, SPEC, world.view())
    world.at(S10).data = frozenset()
    assert DropSlots(S10, SlotSet.span(0, 5460)) in views.actions(SPEC, world.view())


def test_absent_leaving_member_without_slots_is_ignored() -> None:
    """A scale-out was reverted before its Pods were scheduled."""
    spec = replace(FORMED, leaving=(Member(3, 0), Member(3, 1)))
    view = absent(formed().view(), *spec.leaving)
    assert plan(spec, view) == Done()
    report = report_of(spec, view)
    assert [one.type for one in report.conditions if one.status != "True"] == []


def test_open_slots_are_closed_or_completed() -> None:
    world = formed()
    one, other = world.at(S00).node_id, world.at(S10).node_id
    view = change(world.view(), S00, migrating={77: other})
    view = change(view, S11, importing={77: one})
    assert views.actions(SPEC, view) == (CloseSlot(S00, 77),), "the owner closes the slot first"
    assert views.actions(SPEC, change(view, S00, migrating={})) == (CloseSlot(S10, 77),)
    assert report_of(SPEC, view).condition("NoOpenSlots").reason == "OpenSlots"
    partial = change(view, S10, open_slot_keys={77: 2})
    assert [(type(step), step.member) for step in views.actions(SPEC, partial)] == [(MigrateKeys, S00)]
    elsewhere = change(view, S20, open_slot_keys={77: 2})
    assert (
        "slot 77 is partially migrated: s0-0 owns it, but s2-0 holds some of its keys"
        in views.blocked(SPEC, elsewhere).reason
    )


def test_open_slot_with_unreachable_target_stays_open() -> None:
    world = formed()
    view = change(world.view(), S00, migrating={77: world.at(S10).node_id})
    assert not actions_of(CloseSlot, SPEC, views.unreachable(view, S10))


def test_keys_outside_database_0_block_key_by_key_migration() -> None:
    """Keys are counted and sent for one database, but slot ownership changes for all databases."""
    world = formed()
    other = world.at(S10).node_id
    begun = change(world.view(), S00, migrating={77: other})
    key_by_key = replace(MOVED, migration=Migration(method="keys"))
    assert [type(step) for step in views.actions(key_by_key, world.view())] == [MigrateKeys]
    multi_db = change(world.view(), S00, other_databases=True)
    assert "s0-0 holds keys outside database 0" in views.blocked(key_by_key, multi_db).reason
    assert [type(step) for step in views.actions(MOVED, multi_db)] == [MigrateSlots], (
        "atomic migration covers all databases"
    )
    # An open slot is closed if the target cannot hold any of its keys. Otherwise the plan is blocked.
    assert views.actions(SPEC, change(begun, S00, other_databases=True)) == (CloseSlot(S00, 77),)
    partial = change(change(begun, S00, other_databases=True), S10, open_slot_keys={77: 2})
    assert "s0-0 holds keys outside database 0" in views.blocked(SPEC, partial).reason
    assert "s1-0 holds keys outside database 0" in views.blocked(SPEC, change(begun, S10, other_databases=True)).reason


def test_slots_are_not_migrated_to_older_server() -> None:
    """During a partial upgrade, an upgraded node can be a target but not a source."""
    newer_source = change(formed().view(), S10, version="8.1.8")
    blocked = views.blocked(MOVED, newer_source)
    assert "s0-0 runs Valkey 9.1.2 and s1-0 runs 8.1.8, which cannot read the keys of a newer server" in blocked.reason
    assert '`version: "9.1"` and `shards: 3`' in blocked.remedy
    older_source = change(formed().view(), S00, version="8.1.8")
    assert [type(step) for step in views.actions(MOVED, older_source)] == [MigrateKeys]


def test_open_slot_does_not_force_key_by_key_for_other_slots() -> None:
    world = formed()
    begun = change(world.view(), S00, migrating={177: world.at(S10).node_id})
    [step] = views.actions(MOVED, begun)
    assert isinstance(step, MigrateKeys)
    assert step.slots == step.begun == SlotSet.span(177, 177)
    key_by_key = replace(MOVED, migration=Migration(method="keys"))
    [step] = views.actions(key_by_key, begun)
    assert isinstance(step, MigrateKeys)
    assert len(step.slots) > 1


def test_large_dataset_is_migrated_in_batches() -> None:
    """A single job would report no progress for minutes."""
    whole, batches = (
        views.actions(MOVED, change(formed().view(), S00, keys=1000, dataset_bytes=size))
        for size in (1 << 20, 100 << 30)
    )
    (all_at_once,), (some,) = whole, batches
    assert isinstance(all_at_once, MigrateSlots)
    assert isinstance(some, MigrateSlots)
    assert 10 < len(some.slots) < len(all_at_once.slots) / 10


def test_batch_is_stable_under_concurrent_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Failures are counted per step, so a retry must produce an equal step."""
    monkeypatch.setattr(migration_order, "MAX_KEYS_PER_JOB", 1000)
    monkeypatch.setattr(migration_order, "MAX_OPEN_KEYS", 100)
    view = formed().view()
    for spec in (MOVED, replace(MOVED, migration=Migration(method="keys"))):
        batches = {views.actions(spec, change(view, S00, keys=40_000 + written)) for written in (0, 7, 300, 1000)}
        assert len(batches) == 1
