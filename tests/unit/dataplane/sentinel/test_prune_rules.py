"""Who is gone is forgotten by one Sentinel at a time, and only while nothing is wrong."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.unit.dataplane.sentinel.views import (
    SPEC,
    STRANGER,
    actions,
    monitoring,
    unreachable_sentinel,
    with_sentinel,
    with_server,
    without_server,
)
from tests.unit.dataplane.sentinel.world import NAME, World, formed, id_of, spec_of
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.model import SentinelsView, SentinelView, sentinel
from valkeyctl.dataplane.sentinel.plan import plan


def test_who_is_refused_by_another_sentinel_finds_it_anew_one_at_a_time() -> None:
    def refused(told: SentinelView) -> SentinelView:
        others = (replace(one, down=True, rejects=one.sentinel_id == id_of(1)) for one in told.others)
        return replace(told, others=tuple(others))

    view = with_sentinel(with_sentinel(formed().view(), 0, refused), 2, refused)
    what = plan(SPEC, view)
    assert isinstance(what, Steps)
    assert [(type(step), step.member) for step in what.actions] == [(steps.Reset, sentinel(0))]


def stale(world: World, *ordinals: int) -> World:
    for ordinal in ordinals:
        watch = world.sentinels[ordinal]
        assert watch is not None
        watch.foreign_nodes, watch.lost = {"gone"}, {"lost"}
    return world


def test_one_sentinel_forgets_at_a_time() -> None:
    world = stale(formed(), 0, 2)
    (step,) = actions(world)
    assert step == steps.Reset(sentinel(0), NAME, ("Sentinel gone:26379", "replica lost:6379"))
    world.apply(step)
    assert actions(world) == (), "it has yet to find the others"
    world.settle()
    (step,) = actions(world)
    assert step.member == sentinel(2)


UNWELL: list[tuple[str, Callable[[SentinelsView], SentinelsView]]] = [
    ("a silent Sentinel", lambda v: unreachable_sentinel(v, 1)),
    ("an absent server", lambda v: without_server(v, 2)),
    ("a primary that one calls down", lambda v: monitoring(v, 1, down=True)),
    ("a primary that most call down", lambda v: monitoring(v, 1, down=True, objectively_down=True)),
    ("no quorum", lambda v: with_sentinel(v, 1, lambda s: replace(s, reaches_quorum=False))),
    ("TILT", lambda v: with_sentinel(v, 1, lambda s: replace(s, in_tilt=True))),
    ("one that doesn't know the others", lambda v: with_sentinel(v, 1, lambda s: replace(s, others=()))),
    ("one that doesn't know the replicas", lambda v: with_sentinel(v, 1, lambda s: replace(s, replicas=()))),
    ("a replica out of sync", lambda v: with_server(v, 1, link=None)),
]


@pytest.mark.parametrize(("why", "change"), UNWELL, ids=[name for name, _ in UNWELL])
def test_nobody_forgets_while_something_is_wrong(why: str, change: Callable[[SentinelsView], SentinelsView]) -> None:
    world = stale(formed(), 0)
    what = plan(world.spec, change(world.view()))
    assert isinstance(what, Steps)
    assert not any(isinstance(step, steps.Reset) for step in what.actions)
    assert what.waits, why


def test_who_is_gone_is_forgotten_also_where_they_are_too_many_for_a_quorum() -> None:
    """Three Sentinels that were all replaced, and remember three who are gone: no vote could be won."""
    world = formed()
    for ordinal in range(3):
        watch = world.sentinels[ordinal]
        assert watch is not None
        watch.foreign_nodes = {"gone-1", "gone-2", "gone-3"}
    assert not any(told.reaches_quorum for told in world.view().sentinels.values())
    (step,) = actions(world)
    assert isinstance(step, steps.Reset)


def test_who_leaves_and_monitors_another_server_is_stopped_at_once() -> None:
    world = formed(spec_of(sentinels=5))
    world.spec = spec_of(sentinels=3, leaving=(sentinel(3), sentinel(4)))
    what = plan(world.spec, unreachable_sentinel(monitoring(world.view(), 4, address=STRANGER), 1))
    assert isinstance(what, Steps)
    assert what.actions == (steps.RemoveWrongPrimary(sentinel(4), NAME),)


def test_who_is_alive_is_not_forgotten_in_vain() -> None:
    """A RESET would find a Sentinel or a replica again that isn't declared and lives."""
    world = formed()

    def change(told: SentinelView) -> SentinelView:
        other = replace(told.others[0], sentinel_id="e" * 40, hello_age_ms=300)
        replica = replace(told.replicas[0], address=STRANGER)
        return replace(told, others=(*told.others, other), replicas=(*told.replicas, replica))

    what = plan(world.spec, with_sentinel(world.view(), 0, change))
    assert isinstance(what, Steps)
    assert what.actions == ()
    assert "Sentinel 10.1.0.1:26379" in what.waits[0].describe()


def test_sentinels_that_leave_stop_first_and_are_forgotten_then() -> None:
    world = formed(spec_of(sentinels=5))
    world.spec = spec_of(sentinels=3, leaving=(sentinel(3), sentinel(4)))
    done: list[str] = []
    while isinstance(what := plan(world.spec, world.view()), Steps):
        for step in what.actions:
            world.apply(step)
            done.append(f"{type(step).__name__} {step.member}")
        world.settle()
    assert done == [
        *(f"Remove sentinel-{ordinal}" for ordinal in (3, 4)),
        *(f"{kind} sentinel-{ordinal}" for ordinal in range(3) for kind in ("Reset", "SetQuorum")),
    ]
