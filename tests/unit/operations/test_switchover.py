"""Whom `up` takes for the primary, where somebody else decides that."""

from __future__ import annotations

import time
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from tests.unit.dataplane.replication.test_plan_rules import SPEC, A, B, formed, promote_manually
from tests.unit.dataplane.sentinel import views
from tests.unit.dataplane.sentinel.world import address
from tests.unit.dataplane.sentinel.world import formed as watched
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.replication.plan import Demote, plan
from valkeyctl.dataplane.sentinel.model import SentinelOutcome, SentinelsView
from valkeyctl.dataplane.sentinel.state import primary_reported_by
from valkeyctl.operations.switchover import SentinelStrategy, spec_with_fresh_primary

BEFORE = watched().view()


class Watched(SentinelStrategy):
    """With Sentinels that have said `BEFORE` a moment ago, and say `now` when they are asked."""

    def __init__(self, now: SentinelsView) -> None:
        nobody: Any = None
        side: Any = SimpleNamespace(spec=views.SPEC)
        super().__init__(side, nobody, nobody, nobody, last_primary=A.ordinal)
        self._reported, self._read_at = primary_reported_by(views.SPEC, BEFORE.outcomes), time.monotonic()
        self.now = now

    def _query_sentinels(self) -> Mapping[Member, SentinelOutcome]:
        return self.now.outcomes


PROMOTED = views.monitoring(BEFORE, 1, address=address(B.ordinal), config_epoch=7)
PROMOTING = views.monitoring(BEFORE, 1, failing_over=True)
HARDLY_HEARD = views.unreachable_sentinel(views.unreachable_sentinel(BEFORE, 1), 2)


@pytest.mark.parametrize(
    ("now", "demoted"), [(PROMOTED, {A}), (BEFORE, {B}), (PROMOTING, set[Member]()), (HARDLY_HEARD, set[Member]())]
)
def test_of_two_primaries_none_steps_back_by_an_old_word(now: SentinelsView, demoted: set[Member]) -> None:
    """The Sentinels may have promoted B since they were asked last: it would be made a replica of A again."""
    world = formed()
    promote_manually(world, B)
    view = world.view()
    what = plan(spec_with_fresh_primary(view, Watched(now), SPEC), view)
    steps = what.actions if isinstance(what, Steps) else ()
    assert {step.member for step in steps if isinstance(step, Demote)} == demoted


def test_with_one_primary_they_are_not_asked_at_every_look() -> None:
    spec = spec_with_fresh_primary(formed().view(), Watched(PROMOTED), SPEC)
    assert (spec.external_election, spec.last_primary) == (True, A.ordinal)
