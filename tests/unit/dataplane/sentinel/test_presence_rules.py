"""Sentinels are who they are declared to be, and reach the replicas before an `up` is done."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.sentinel.views import with_sentinel
from tests.unit.dataplane.sentinel.world import formed, id_of, spec_of
from valkeyctl.dataplane.client import Credentials, DirectDialer
from valkeyctl.dataplane.plan import Blocked, Done, Steps
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.dataplane.sentinel.apply import MonitorReconciler
from valkeyctl.dataplane.sentinel.model import SentinelView
from valkeyctl.dataplane.sentinel.plan import plan


@pytest.mark.parametrize("facts", [{"down": True}, {"linked": False}])
def test_an_up_waits_until_each_sentinel_reaches_the_replicas(facts: dict[str, bool]) -> None:
    """Seen after a roll of Sentinels: `up` said Ready, and the last one could have promoted nobody yet."""
    world = formed()
    nobody = ConnectionPool(DirectDialer(Credentials()), timeout_s=1, max_parallel=1)
    work = MonitorReconciler(world.spec, dict, dict, (nobody, nobody))
    assert work.plan(world.view()) == Done()

    def change(told: SentinelView) -> SentinelView:
        return replace(told, replicas=(replace(told.replicas[0], **facts), *told.replicas[1:]))

    view = with_sentinel(world.view(), 1, change)
    assert plan(world.spec, view) == Done(), "a busy machine is no drift"
    what = work.plan(view)
    assert isinstance(what, Steps)
    assert [wait.describe() for wait in what.waits] == ["sentinel-1: wait until it reaches s0-1"]


@pytest.mark.parametrize(
    ("ids", "reason"),
    [({1: id_of(9)}, "has the Sentinel ID"), ({1: id_of(1)}, "")],
    ids=["another id", "the declared id"],
)
def test_ids_are_verified(ids: dict[int, str], reason: str) -> None:
    world = formed(spec_of(ids=ids))
    what = plan(world.spec, world.view())
    assert reason in what.reason if isinstance(what, Blocked) else not reason


def test_two_sentinels_with_one_id_are_refused() -> None:
    world = formed()
    view = with_sentinel(world.view(), 1, lambda told: replace(told, sentinel_id=id_of(0)))
    what = plan(world.spec, view)
    blocked = what if isinstance(what, Blocked) else what.blocked if isinstance(what, Steps) else None
    assert blocked is not None
    assert "shares the ID" in blocked.reason
