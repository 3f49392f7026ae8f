"""Tests for the reconcile deadline, which is extended while a slot migration makes progress."""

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
STALL_TIMEOUT_S = 600.0
# A function in the package shadows the module's name.
CLUSTER_RECONCILE = import_module("valkeyctl.dataplane.cluster.reconcile")


class Clock:
    """A fake `time` module whose `sleep` advances the clock without blocking."""

    def __init__(self) -> None:
        self.now = 1000.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    fake = Clock()
    for module in (reconcile, progress, pool, shards):
        monkeypatch.setattr(module, "time", fake)
    return fake


@pytest.fixture(scope="module")
def view() -> View:
    return formed(THREE).view()


def extends(deadline: Deadline, clock: Clock, view: View) -> bool:
    """Return whether observing `view` 100 s later extends the deadline."""
    clock.now += 100
    before = deadline.at
    deadline.extend_on_progress(view)
    assert deadline.at in (before, clock.now + STALL_TIMEOUT_S)
    return deadline.at != before


def test_migrated_slots_extend_deadline(clock: Clock, view: View) -> None:
    deadline = Deadline(clock.now + STALL_TIMEOUT_S, STALL_TIMEOUT_S)
    assert not extends(deadline, clock, view), "the first observation is not progress"
    assert not extends(deadline, clock, view)
    slots = view.nodes[S00].slots
    moved = change(change(view, S00, slots=slots - SlotSet.of([7])), S10, slots=view.nodes[S10].slots | SlotSet.of([7]))
    assert extends(deadline, clock, moved)
    assert not extends(deadline, clock, moved)
    assert not extends(deadline, clock, view), "a slot that moves back and forth is not progress"
    assert not extends(deadline, clock, moved)


def test_keys_migrated_from_open_slot_extend_deadline(clock: Clock, view: View) -> None:
    deadline = Deadline(clock.now + STALL_TIMEOUT_S, STALL_TIMEOUT_S)

    def holding(keys: int) -> View:
        return change(view, S00, migrating={7: "x"}, open_slot_keys={7: keys})

    assert [extends(deadline, clock, holding(keys)) for keys in (900, 900, 800, 850, 800, 0)] == [
        False,
        False,
        True,
        False,
        False,
        True,
    ]


def test_outage_and_failover_do_not_extend_deadline(clock: Clock, view: View) -> None:
    deadline = Deadline(clock.now + STALL_TIMEOUT_S, STALL_TIMEOUT_S)
    taken_over = change(change(view, S10, slots=EMPTY), S11, slots=view.nodes[S10].slots)
    for observed in (view, absent(view, S10, S11), view, taken_over, view):
        assert not extends(deadline, clock, observed)


class SlowCluster:
    """A simulated cluster in which each batch of migrations takes 200 s."""

    def __init__(self, world: World, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world, self.clock, self.stuck = world, clock, False
        monkeypatch.setattr(CLUSTER_RECONCILE, "observe_over", lambda *_: world.view())
        monkeypatch.setattr(CLUSTER_RECONCILE, "apply_all", self.apply)
        monkeypatch.setattr(CLUSTER_RECONCILE, "measure_slots", lambda *_: None)

    def endpoints(self) -> dict[Member, Endpoint]:
        return dict(self.world.view().endpoints)

    def apply(self, _: object, actions: Sequence[Action], __: object) -> Mapping[Any, errors.ValkeyctlError]:
        moves = [step for step in actions if isinstance(step, MigrateSlots)]
        self.clock.now += 200 if moves else 1
        for step in actions:
            if not (self.stuck and step in moves):
                self.world.apply(step)
        self.world.settle()
        return {}

    def run(self) -> float:
        """Reconcile the cluster and return the elapsed seconds."""
        started_at = self.clock.now
        CLUSTER_RECONCILE.reconcile_cluster(
            self.world.spec,
            self.endpoints,
            lambda _: pytest.fail("no connection is expected"),
            deadline_s=float("inf"),
            deadline=Deadline(started_at + STALL_TIMEOUT_S, STALL_TIMEOUT_S),
            progress=lambda _: None,
            check_interrupted=lambda: None,
        )
        return self.clock.now - started_at


def test_slow_migration_completes_and_stalled_one_times_out(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rebalance, "MAX_KEYS_PER_JOB", 1)
    world = formed(THREE, writes=20)
    world.change_spec(target(4, 1, THREE.layout))
    slow = SlowCluster(world, clock, monkeypatch)
    assert slow.run() > 2 * STALL_TIMEOUT_S
    world.change_spec(target(3, 1, world.spec.layout))
    slow.stuck = True
    started_at = clock.now
    with pytest.raises(errors.DeadlineExceededError):
        slow.run()
    assert STALL_TIMEOUT_S <= clock.now - started_at <= STALL_TIMEOUT_S + 200


def test_retry_delay_counts_from_end_of_slow_step(clock: Clock, view: View, monkeypatch: pytest.MonkeyPatch) -> None:
    """The election retries in `apply_all` restart the server's timeout, so the delay must count from their end."""
    step, apply_s = ClusterSwitchover(S11, S10), 2.0
    started_at: list[float] = []

    def apply_slowly(
        _pool: object, actions: Sequence[Action], _endpoints: object
    ) -> Mapping[Any, errors.ValkeyctlError]:
        if actions:
            started_at.append(clock.now)
            clock.now += apply_s
        return {}

    monkeypatch.setattr(CLUSTER_RECONCILE, "observe_over", lambda *_: view)
    monkeypatch.setattr(CLUSTER_RECONCILE, "apply_all", apply_slowly)
    with pytest.raises(errors.DeadlineExceededError):
        CLUSTER_RECONCILE.reconcile_cluster(
            THREE,
            lambda: view.endpoints,
            lambda _: pytest.fail("no connection is expected"),
            deadline_s=12.0,
            progress=lambda _: None,
            check_interrupted=lambda: None,
            planner=lambda *_: Steps((step,)),
        )
    assert started_at[1] - started_at[0] >= apply_s + step.retry_after_s
