"""Until when an `up` works: for as long as slots, or the keys of one, come further, and then for its time once more."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any

import pytest

from tests.unit.dataplane.cluster.test_rebalance import formed, target
from tests.unit.dataplane.cluster.views import absent, change
from tests.unit.dataplane.cluster.world import World
from valkeyctl.dataplane import errors, pool, progress, reconcile
from valkeyctl.dataplane.cluster import rebalance, shards
from valkeyctl.dataplane.model import Endpoint, Member, Spec
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.reconcile import Deadline
from valkeyctl.dataplane.slots import EMPTY, SlotSet, planned_layout
from valkeyctl.dataplane.steps import Action, ClusterSwitchover, MigrateSlots
from valkeyctl.dataplane.view import View

THREE = Spec("t", 3, 1, planned_layout(3), formed=True)
S00, S10, S11 = Member(0, 0), Member(1, 0), Member(1, 1)
STILL_S = 600.0
#: The package has the function under the module's name.
CONVERGE = import_module("valkeyctl.dataplane.cluster.reconcile")


class Clock:
    """Stands in for the module `time`: a sleep is over at once, and counts."""

    def __init__(self) -> None:
        self.now = 1000.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    made = Clock()
    for module in (reconcile, progress, pool, shards):
        monkeypatch.setattr(module, "time", made)
    return made


@pytest.fixture(scope="module")
def view() -> View:
    return formed(THREE).view()


def put_off(deadline: Deadline, clock: Clock, view: View) -> bool:
    """Whether a look, a hundred seconds after the last one, puts the deadline off."""
    clock.now += 100
    before = deadline.at
    deadline.extend_on_progress(view)
    assert deadline.at in (before, clock.now + STILL_S)
    return deadline.at != before


def test_slots_that_arrive_put_it_off_and_standing_still_does_not(clock: Clock, view: View) -> None:
    deadline = Deadline(clock.now + STILL_S, STILL_S)
    assert not put_off(deadline, clock, view), "what is there at first is no progress"
    assert not put_off(deadline, clock, view)
    slots = view.nodes[S00].slots
    moved = change(change(view, S00, slots=slots - SlotSet.of([7])), S10, slots=view.nodes[S10].slots | SlotSet.of([7]))
    assert put_off(deadline, clock, moved)
    assert not put_off(deadline, clock, moved)
    assert not put_off(deadline, clock, view), "a slot that goes back and forth is no progress"
    assert not put_off(deadline, clock, moved)


def test_keys_that_leave_an_open_slot_put_it_off(clock: Clock, view: View) -> None:
    deadline = Deadline(clock.now + STILL_S, STILL_S)

    def holding(keys: int) -> View:
        return change(view, S00, migrating={7: "x"}, open_slot_keys={7: keys})

    assert [put_off(deadline, clock, holding(keys)) for keys in (900, 900, 800, 850, 800, 0)] == [
        False,
        False,
        True,
        False,
        False,
        True,
    ]


def test_members_that_come_and_go_put_off_nothing(clock: Clock, view: View) -> None:
    deadline = Deadline(clock.now + STILL_S, STILL_S)
    taken_over = change(change(view, S10, slots=EMPTY), S11, slots=view.nodes[S10].slots)
    for seen in (view, absent(view, S10, S11), view, taken_over, view):
        assert not put_off(deadline, clock, seen)


class Slow:
    """A cluster in which each round of moves takes minutes, instead of servers."""

    def __init__(self, world: World, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world, self.clock, self.stuck = world, clock, False
        monkeypatch.setattr(CONVERGE, "observe_over", lambda *_: world.view())
        monkeypatch.setattr(CONVERGE, "apply_all", self.take)
        monkeypatch.setattr(CONVERGE, "measure_slots", lambda *_: None)

    def directory(self) -> dict[Member, Endpoint]:
        return dict(self.world.view().endpoints)

    def take(self, _: object, todo: Sequence[Action], __: object) -> Mapping[Any, errors.ValkeyctlError]:
        moves = [step for step in todo if isinstance(step, MigrateSlots)]
        self.clock.now += 200 if moves else 1
        for step in todo:
            if not (self.stuck and step in moves):
                self.world.apply(step)
        self.world.settle()
        return {}

    def converge(self) -> float:
        """Returns how long it took."""
        began = self.clock.now
        CONVERGE.reconcile_cluster(
            self.world.spec,
            self.directory,
            lambda _: pytest.fail("nobody is dialled"),
            deadline_s=float("inf"),
            deadline=Deadline(began + STILL_S, STILL_S),
            progress=lambda _: None,
            check_interrupted=lambda: None,
        )
        return self.clock.now - began


def test_a_long_move_ends_well_and_one_that_stands_still_does_not(
    clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebalance, "MAX_KEYS_PER_JOB", 1)
    world = formed(THREE, writes=20)
    world.change_spec(target(4, 1, THREE.layout))
    slow = Slow(world, clock, monkeypatch)
    assert slow.converge() > 2 * STILL_S
    world.change_spec(target(3, 1, world.spec.layout))
    slow.stuck = True
    began = clock.now
    with pytest.raises(errors.DeadlineExceededError):
        slow.converge()
    assert STILL_S <= clock.now - began <= STILL_S + 200


def test_a_slow_step_is_not_repeated_before_it_has_had_time_to_take_effect(
    clock: Clock, view: View, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The election retries in `apply_all` restart the server's timeout, so the delay must count from their end."""
    step, apply_s = ClusterSwitchover(S11, S10), 2.0
    started_at: list[float] = []

    def apply_slowly(_pool: object, todo: Sequence[Action], _endpoints: object) -> Mapping[Any, errors.ValkeyctlError]:
        if todo:
            started_at.append(clock.now)
            clock.now += apply_s
        return {}

    monkeypatch.setattr(CONVERGE, "observe_over", lambda *_: view)
    monkeypatch.setattr(CONVERGE, "apply_all", apply_slowly)
    with pytest.raises(errors.DeadlineExceededError):
        CONVERGE.reconcile_cluster(
            THREE,
            lambda: view.endpoints,
            lambda _: pytest.fail("no connection is expected"),
            deadline_s=12.0,
            progress=lambda _: None,
            check_interrupted=lambda: None,
            planner=lambda *_: Steps((step,)),
        )
    assert started_at[1] - started_at[0] >= apply_s + step.retry_after_s
