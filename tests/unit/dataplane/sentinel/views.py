"""Helpers that derive planner inputs from a healthy `SentinelsView` by changing single fields."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from tests.unit.dataplane.sentinel.world import World, address, member, spec_of
from valkeyctl.dataplane.model import Address, Endpoint
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.model import MonitoredServerView, SentinelsView, SentinelView, sentinel
from valkeyctl.dataplane.sentinel.plan import plan
from valkeyctl.dataplane.view import Absent, Unreachable, UnreachableReason

SPEC = spec_of()
FOREIGN_ADDRESS = Address("elsewhere", 6379)


def actions(world: World) -> tuple[steps.Action, ...]:
    """Return the steps of the current plan."""
    next_plan = plan(world.spec, world.view())
    assert isinstance(next_plan, Steps), next_plan
    return next_plan.actions


def with_sentinel(view: SentinelsView, ordinal: int, change: Callable[[SentinelView], SentinelView]) -> SentinelsView:
    """Return `view` with `change` applied to one Sentinel."""
    observed = view.outcomes[sentinel(ordinal)]
    assert isinstance(observed, SentinelView)
    return SentinelsView({**view.outcomes, sentinel(ordinal): change(observed)}, view.servers)


def with_server(view: SentinelsView, ordinal: int, **fields: object) -> SentinelsView:
    """Return `view` with fields of one server replaced."""
    observed = view.servers[member(ordinal)]
    assert isinstance(observed, MonitoredServerView)
    return SentinelsView(view.outcomes, {**view.servers, member(ordinal): replace(observed, **fields)})  # type: ignore[arg-type]


def monitoring(view: SentinelsView, ordinal: int, **fields: object) -> SentinelsView:
    """Return `view` with fields of one Sentinel's monitored primary replaced."""

    def change(current: SentinelView) -> SentinelView:
        assert current.monitored is not None
        return replace(current, monitored=replace(current.monitored, **fields))  # type: ignore[arg-type]

    return with_sentinel(view, ordinal, change)


def with_cached_replica(view: SentinelsView, server: int, **fields: object) -> SentinelsView:
    """Return `view` with fields replaced in every Sentinel's cached entry for the replica `server`."""

    def change(current: SentinelView) -> SentinelView:
        replicas = (replace(one, **fields) if one.address == address(server) else one for one in current.replicas)  # type: ignore[arg-type]
        return replace(current, replicas=tuple(replicas))

    for ordinal in range(3):
        view = with_sentinel(view, ordinal, change)
    return view


def without_server(view: SentinelsView, ordinal: int) -> SentinelsView:
    """Return `view` with the Pod of one server absent."""
    return SentinelsView(view.outcomes, {**view.servers, member(ordinal): Absent(member(ordinal))})


def unreachable_sentinel(view: SentinelsView, ordinal: int) -> SentinelsView:
    """Return `view` with one Sentinel unreachable."""
    target = sentinel(ordinal)
    outcome = Unreachable(
        Endpoint(target, f"t-{target}", "", "10.1.0.9", 26379), UnreachableReason.TIMEOUT, f"{target}: no answer"
    )
    return SentinelsView({**view.outcomes, target: outcome}, view.servers)
