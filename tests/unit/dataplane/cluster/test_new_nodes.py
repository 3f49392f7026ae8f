"""What a run remembers of whom others knew: who was seen to be lacked isn't trusted at once when it is known again."""

from __future__ import annotations

import pytest

from tests.unit.dataplane.cluster.views import S00, S01, S10, SPEC, change, change_peers, formed
from valkeyctl.dataplane.cluster import shards as module
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.shards import NewNodeTracker, ping_cycle_s
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Done, Steps
from valkeyctl.dataplane.view import View

TAKE_S = ping_cycle_s(SPEC)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [1000.0]
    monkeypatch.setattr(module.time, "monotonic", lambda: now[0])
    return now


def recently_unknown(view: View) -> set[Member]:
    return {member for member, node in view.nodes.items() if node.recently_unknown}


@pytest.mark.parametrize("member", [S00, S01])
def test_who_was_lacked_has_to_stay_known(clock: list[float], member: Member) -> None:
    right = formed().view()
    wrong = change_peers(right, right.nodes[member].node_id, [S10], lambda _peer: None)
    run = NewNodeTracker(TAKE_S)
    assert recently_unknown(View(run.mark(wrong.outcomes))) == {member}
    clock[0] += TAKE_S - 0.1
    known_again = View(run.mark(right.outcomes))
    assert recently_unknown(known_again) == {member}
    assert isinstance(plan(SPEC, known_again), Steps)
    assert recently_unknown(View(run.mark(wrong.outcomes))) == {member}
    clock[0] += TAKE_S - 0.1
    assert recently_unknown(View(run.mark(right.outcomes))) == {member}
    clock[0] += 0.2
    assert plan(SPEC, View(run.mark(right.outcomes))) == Done()


def test_what_is_right_at_the_first_look_is_done(clock: list[float]) -> None:
    assert clock
    assert plan(SPEC, View(NewNodeTracker(TAKE_S).mark(formed().view().outcomes))) == Done()


def test_who_is_being_introduced_is_lacked_by_nobody(clock: list[float]) -> None:
    """Be it a new server, or one that was reset and knows only some of the others yet."""
    assert clock
    right = formed().view()
    run = NewNodeTracker(TAKE_S)
    run.mark(change(right, S01, peers={}).outcomes)
    some = dict(list(right.nodes[S01].peers.items())[:2])
    assert not recently_unknown(View(run.mark(change(right, S01, peers=some).outcomes)))
