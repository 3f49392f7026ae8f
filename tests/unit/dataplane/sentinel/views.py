"""Views to plan on: Sentinels and servers at their goal, with single facts changed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from tests.unit.dataplane.sentinel.world import World, address, member, spec_of
from valkeyctl.dataplane.model import Address, Endpoint
from valkeyctl.dataplane.plan import Round
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.model import SentinelsView, SentinelView, ServerView, sentinel
from valkeyctl.dataplane.sentinel.plan import plan
from valkeyctl.dataplane.view import Absent, Unreachable, Why

SPEC = spec_of()
STRANGER = Address("elsewhere", 6379)


def actions(world: World) -> tuple[steps.Action, ...]:
    """What the plan does."""
    what = plan(world.spec, world.view())
    assert isinstance(what, Round), what
    return what.actions


def with_sentinel(view: SentinelsView, ordinal: int, change: Callable[[SentinelView], SentinelView]) -> SentinelsView:
    """The same view in which a Sentinel tells something else."""
    told = view.outcomes[sentinel(ordinal)]
    assert isinstance(told, SentinelView)
    return SentinelsView({**view.outcomes, sentinel(ordinal): change(told)}, view.servers)


def with_server(view: SentinelsView, ordinal: int, **facts: object) -> SentinelsView:
    """The same view with some facts of one server changed."""
    told = view.servers[member(ordinal)]
    assert isinstance(told, ServerView)
    return SentinelsView(view.outcomes, {**view.servers, member(ordinal): replace(told, **facts)})  # type: ignore[arg-type]


def monitoring(view: SentinelsView, ordinal: int, **facts: object) -> SentinelsView:
    """The same view with some facts changed of what a Sentinel monitors."""

    def change(told: SentinelView) -> SentinelView:
        assert told.monitored is not None
        return replace(told, monitored=replace(told.monitored, **facts))  # type: ignore[arg-type]

    return with_sentinel(view, ordinal, change)


def remembering(view: SentinelsView, server: int, **facts: object) -> SentinelsView:
    """All Sentinels have known this of a replica since they asked it last."""

    def change(told: SentinelView) -> SentinelView:
        replicas = (replace(one, **facts) if one.address == address(server) else one for one in told.replicas)  # type: ignore[arg-type]
        return replace(told, replicas=tuple(replicas))

    for ordinal in range(3):
        view = with_sentinel(view, ordinal, change)
    return view


def without_server(view: SentinelsView, ordinal: int) -> SentinelsView:
    """The same view without the Pod of a server."""
    return SentinelsView(view.outcomes, {**view.servers, member(ordinal): Absent(member(ordinal))})


def silent_sentinel(view: SentinelsView, ordinal: int) -> SentinelsView:
    """The same view in which a Sentinel didn't answer."""
    who = sentinel(ordinal)
    outcome = Unreachable(Endpoint(who, f"t-{who}", "", "10.1.0.9", 26379), Why.NO_ANSWER, f"{who}: no answer")
    return SentinelsView({**view.outcomes, who: outcome}, view.servers)
