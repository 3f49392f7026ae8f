"""Who is given slots, who drops them, and how they are moved and closed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S00, S01, S10, S11, S20, SPEC, absent, change, formed
from valkeyctl.dataplane.cluster import rebalance
from valkeyctl.dataplane.cluster.conditions import report as report_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.model import Member, Migration
from valkeyctl.dataplane.plan import Done
from valkeyctl.dataplane.slots import SlotSet, parse_layout
from valkeyctl.dataplane.steps import AssignSlots, CloseSlot, DropSlots, Meet, MigrateKeys, MigrateSlots
from valkeyctl.dataplane.view import Role

FORMED = replace(SPEC, formed=True)


def test_deleted_slots_go_back_to_whom_the_others_believe_to_own_them() -> None:
    """Also those outside the planned layout: what others remember counts as the shard's."""
    made_as = parse_layout({0: "0-5461", 1: "5462-10922", 2: "10923-16383"})
    world = formed(replace(SPEC, layout=made_as, explicit=True))
    world.at(S00).slots -= SlotSet.span(5000, 5461)
    steps = views.actions(SPEC, world.view())
    assert [step for step in steps if isinstance(step, AssignSlots)] == [
        AssignSlots(S00, SlotSet.span(5000, 5461), raise_epoch=True)
    ]


def test_what_a_primary_wrongly_believes_is_dropped_before_it_is_given_the_slots() -> None:
    declared = replace(SPEC, layout=parse_layout({0: "0-5400", 1: "5401-10921", 2: "10922-16383"}), explicit=True)
    world = formed()
    world.at(S00).slots -= SlotSet.span(5401, 5460)
    steps = views.actions(declared, world.view())
    assert DropSlots(S10, SlotSet.span(5401, 5460)) in steps
    assert not [step for step in steps if isinstance(step, AssignSlots)]


def test_slots_of_living_shards_are_moved_as_declared() -> None:
    declared = replace(SPEC, layout=parse_layout({0: "0-99", 1: "100-10921", 2: "10922-16383"}), explicit=True)
    world = formed()
    to_id = world.at(S10).node_id
    assert views.actions(declared, world.view()) == (MigrateSlots(S00, S10, to_id, SlotSet.span(100, 5460)),)
    unseen = replace(declared, allow_migration=False)
    assert "5361 slots are not on their desired shard" in views.blocked(unseen, world.view()).reason
    assert report_of(declared, formed().view()).condition("SlotsCovered").reason == "SlotsMisplaced"


def test_of_two_owners_in_a_shard_the_empty_one_gives_way() -> None:
    world = formed()
    world.at(S00).slots -= SlotSet.span(0, 9)
    view = change(world.view(), S01, role=Role.PRIMARY, primary_id="", link=None, slots=SlotSet.span(0, 9), keys=0)
    assert DropSlots(S01, SlotSet.span(0, 9)) in views.actions(SPEC, view)
    both = change(view, S01, keys=1)
    assert DropSlots(S01, SlotSet.span(0, 9)) not in views.actions(SPEC, both)


def test_strangers_that_claim_the_same_slots_are_kept_apart() -> None:
    world = views.World(SPEC)
    for member in (S00, S10):
        world.at(member).slots = SlotSet.span(0, 5460)
        world.at(member).data = frozenset({(0, str(member))})
    what = plan(SPEC, world.view())
    assert "are not connected, both claim slots 0-5460, and both hold keys" in repr(what)
    world.at(S20).slots, world.at(S20).epoch = SPEC.layout[2], 3
    assert not [step for step in views.actions(SPEC, world.view()) if isinstance(step, Meet)]
    world.at(S10).data = frozenset()
    assert DropSlots(S10, SlotSet.span(0, 5460)) in views.actions(SPEC, world.view())


def test_who_leaves_and_owns_nothing_is_neither_waited_for_nor_missed() -> None:
    """A scale-out that is taken back before its Pods fitted anywhere."""
    spec = replace(FORMED, leaving=(Member(3, 0), Member(3, 1)))
    view = absent(formed().view(), *spec.leaving)
    assert plan(spec, view) == Done()
    told = report_of(spec, view)
    assert [one.type for one in told.conditions if one.status != "True"] == []


def test_open_slots_are_closed_on_every_node_a_replicas_through_its_primary() -> None:
    world = formed()
    one, other = world.at(S00).node_id, world.at(S10).node_id
    view = change(world.view(), S00, migrating={77: other})
    view = change(view, S11, importing={77: one})
    assert views.actions(SPEC, view) == (CloseSlot(S00, 77),), "the owner first"
    assert views.actions(SPEC, change(view, S00, migrating={})) == (CloseSlot(S10, 77),)
    assert report_of(SPEC, view).condition("NoOpenSlots").reason == "OpenSlots"
    half_moved = change(view, S10, open_slot_keys={77: 2})
    assert [(type(step), step.member) for step in views.actions(SPEC, half_moved)] == [(MigrateKeys, S00)]
    elsewhere = change(view, S20, open_slot_keys={77: 2})
    assert (
        "slot 77 is partially migrated: s0-0 owns it, but s2-0 holds some of its keys"
        in views.blocked(SPEC, elsewhere).reason
    )


def test_an_open_slot_whose_other_end_is_away_is_left_open() -> None:
    world = formed()
    view = change(world.view(), S00, migrating={77: world.at(S10).node_id})
    assert not [s for s in views.actions(SPEC, views.unreachable(view, S10)) if isinstance(s, CloseSlot)]


def test_keys_in_other_databases_are_never_taken_for_moved() -> None:
    """Servers count and send the keys of a slot in one database; the slot changes hands in all of them."""
    world = formed()
    other = world.at(S10).node_id
    begun = change(world.view(), S00, migrating={77: other})
    by_name = replace(SPEC, layout=parse_layout({0: "0-99", 1: "100-10921", 2: "10922-16383"}), explicit=True)
    by_keys = replace(by_name, migration=Migration(method="keys"))
    assert [type(step) for step in views.actions(by_keys, world.view())] == [MigrateKeys]
    several = change(world.view(), S00, other_databases=True)
    assert "s0-0 holds keys outside database 0" in views.blocked(by_keys, several).reason
    assert [type(step) for step in views.actions(by_name, several)] == [MigrateSlots], "servers move them all"
    # What is open: closed where the other end can't hold a key of it, and else left to a person.
    assert views.actions(SPEC, change(begun, S00, other_databases=True)) == (CloseSlot(S00, 77),)
    half_moved = change(change(begun, S00, other_databases=True), S10, open_slot_keys={77: 2})
    assert "s0-0 holds keys outside database 0" in views.blocked(SPEC, half_moved).reason
    assert "s1-0 holds keys outside database 0" in views.blocked(SPEC, change(begun, S10, other_databases=True)).reason


def test_slots_never_go_to_a_server_that_cant_read_them() -> None:
    """An upgrade that stopped half way: what was upgraded may take, and can't give."""
    declared = replace(SPEC, layout=parse_layout({0: "0-99", 1: "100-10921", 2: "10922-16383"}), explicit=True)
    newer_gives = change(formed().view(), S10, version="8.1.8")
    blocked = views.blocked(declared, newer_gives)
    assert "s0-0 runs Valkey 9.1.2 and s1-0 runs 8.1.8, which cannot read the keys of a newer server" in blocked.reason
    assert '`version: "9.1"` and `shards: 3`' in blocked.remedy
    older_gives = change(formed().view(), S00, version="8.1.8")
    assert [type(step) for step in views.actions(declared, older_gives)] == [MigrateKeys]


def test_a_slot_that_was_left_open_doesnt_make_all_others_go_key_by_key() -> None:
    declared = replace(SPEC, layout=parse_layout({0: "0-99", 1: "100-10921", 2: "10922-16383"}), explicit=True)
    world = formed()
    begun = change(world.view(), S00, migrating={177: world.at(S10).node_id})
    [step] = views.actions(declared, begun)
    assert isinstance(step, MigrateKeys)
    assert step.slots == step.begun == SlotSet.span(177, 177)
    by_keys = replace(declared, migration=Migration(method="keys"))
    [step] = views.actions(by_keys, begun)
    assert isinstance(step, MigrateKeys)
    assert len(step.slots) > 1


def test_large_values_are_moved_in_pieces_too() -> None:
    """Else nobody sees for minutes that anything moves."""
    declared = replace(SPEC, layout=parse_layout({0: "0-99", 1: "100-10921", 2: "10922-16383"}), explicit=True)
    whole, pieces = (
        views.actions(declared, change(formed().view(), S00, keys=1000, dataset_bytes=size))
        for size in (1 << 20, 100 << 30)
    )
    (all_at_once,), (some,) = whole, pieces
    assert isinstance(all_at_once, MigrateSlots)
    assert isinstance(some, MigrateSlots)
    assert 10 < len(some.slots) < len(all_at_once.slots) / 10


def test_the_same_piece_is_asked_for_again_while_clients_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """What fails is counted by its step."""
    monkeypatch.setattr(rebalance, "MAX_KEYS_PER_JOB", 1000)
    monkeypatch.setattr(rebalance, "MAX_OPEN_KEYS", 100)
    declared = replace(SPEC, layout=parse_layout({0: "0-99", 1: "100-10921", 2: "10922-16383"}), explicit=True)
    view = formed().view()
    for spec in (declared, replace(declared, migration=Migration(method="keys"))):
        pieces = {views.actions(spec, change(view, S00, keys=40_000 + written)) for written in (0, 7, 300, 1000)}
        assert len(pieces) == 1
