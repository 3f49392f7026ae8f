"""What is waited for before all members stop, and what is none of a pause's business."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster.views import (
    DOWN,
    S00,
    S01,
    S10,
    S11,
    S20,
    S21,
    SPEC,
    absent,
    change,
    change_peers,
    formed,
)
from valkeyctl.dataplane.cluster.pause import in_sync_with_primary, plan_pause, serving_primaries
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.info import aof_problem, disk_problem, persistence_problem
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Done, Steps
from valkeyctl.dataplane.slots import SlotSet, planned_layout
from valkeyctl.dataplane.view import Peer, View

ALL = frozenset(SPEC.members)


def decided(view: View, members: frozenset[Member] = ALL, *, exactly: bool = False) -> ClusterPlan:
    return plan_pause(SPEC, view, members=members, exactly=exactly)


def waits(view: View, members: frozenset[Member] = ALL, *, exactly: bool = False) -> tuple[str, ...]:
    what = decided(view, members, exactly=exactly)
    assert isinstance(what, Steps), what
    assert what.actions == (), "nothing is done"
    return what.describe()


def test_one_that_is_whole_may_stop() -> None:
    view = formed().view()
    assert decided(view) == Done()
    assert serving_primaries(SPEC, view) == (S00, S10, S20)
    assert in_sync_with_primary(SPEC, view) == ALL


@pytest.mark.parametrize("gone", [False, True], ids=["its link is down", "it doesn't answer"])
def test_a_replica_that_lacks_something_is_waited_for(gone: bool) -> None:  # noqa: FBT001
    view = formed().view()
    view = absent(view, S11) if gone else change(view, S11, link=DOWN)
    assert waits(view) == ("s1-1: wait until it has caught up with its primary s1-0",)
    assert in_sync_with_primary(SPEC, view) == ALL - {S11}
    assert decided(view, ALL - {S11}) == Done(), "unless it was given up"


def test_under_writes_a_little_may_be_under_way_and_in_the_end_nothing() -> None:
    view = formed().view()
    view = change(view, S00, offset=view.nodes[S01].offset + 1)
    assert decided(view) == Done()
    assert waits(view, exactly=True) == ("s0-1: wait until it has caught up with its primary s0-0",)
    assert decided(change(view, S01, offset=view.nodes[S00].offset), exactly=True) == Done()


def test_a_shard_without_its_primary_is_waited_for_once() -> None:
    world = formed()

    def failed(peer: Peer) -> Peer:
        return replace(peer, failed=True, linked=False)

    lost = change_peers(world.view(), world.at(S20).node_id, ALL - {S20}, failed)
    view = change(absent(lost, S20), S21, link=DOWN)
    assert waits(view) == ("s2-0: wait until shard 2 has exactly one reachable primary",)
    assert serving_primaries(SPEC, view) == (S00, S10)


def test_shards_that_have_stopped_before_are_not_missed() -> None:
    view = absent(formed().view(), S00, S01, S10, S11)
    assert decided(view, frozenset({S20, S21}), exactly=True) == Done()


@pytest.mark.parametrize("exactly", [False, True])
def test_of_a_shard_without_slots_nothing_is_waited_for(exactly: bool) -> None:  # noqa: FBT001
    spec = replace(SPEC, layout=(*planned_layout(2), SlotSet()), explicit=True)
    view = formed(spec).view()
    assert plan_pause(spec, view, members=ALL, exactly=exactly) == Done()
    assert isinstance(plan_pause(spec, absent(view, S10), members=ALL, exactly=exactly), Steps)


@pytest.mark.parametrize(
    ("info", "told"),
    [
        ("aof_enabled:1 aof_last_write_status:ok rdb_last_bgsave_status:err", "the last RDB save failed"),
        (
            "aof_enabled:1 aof_last_write_status:err rdb_last_bgsave_status:err",
            "the last AOF write failed",
        ),
        ("aof_enabled:1 aof_last_write_status:err", "the last AOF write failed"),
        ("aof_enabled:0 rdb_last_bgsave_status:err", "the last RDB save failed"),
        ("aof_enabled:0 rdb_last_bgsave_status:ok aof_last_write_status:err", ""),
        ("", ""),
    ],
)
def test_a_disk_that_takes_nothing_is_told_of(info: str, told: str) -> None:
    facts = dict(word.split(":") for word in info.split())
    assert disk_problem(facts) == told
    assert disk_problem(facts, include_rdb=False) == ("" if "RDB" in told else told)
    assert persistence_problem(facts) == ("" if "RDB" in told and "aof_enabled:1" in info else told)


STILL = "an AOF rewrite is in progress"


@pytest.mark.parametrize(
    ("info", "told"),
    [
        ("aof_enabled:0", "AOF is not enabled yet"),
        ("aof_enabled:1 aof_rewrite_in_progress:1 aof_base_size:0", STILL),
        ("aof_enabled:1 aof_rewrite_scheduled:1 aof_base_size:0", STILL),
        # Switched off and on again: the size is that of the file before.
        ("aof_enabled:1 aof_rewrite_in_progress:1 aof_rewrite_scheduled:0 aof_base_size:88", STILL),
        ("aof_enabled:1 aof_rewrite_in_progress:0 aof_rewrite_scheduled:0 aof_base_size:0", ""),
    ],
)
def test_a_log_that_has_not_all_yet_is_told_of(info: str, told: str) -> None:
    assert aof_problem(dict(word.split(":") for word in info.split())) == told
