"""Sentinels are given the declared parameters, the quorum in its time, and with what to sign in."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.sentinel.views import SPEC, actions, monitoring, remembering, with_server
from tests.unit.dataplane.sentinel.world import NAME, formed, spec_of
from valkeyctl.dataplane.client import Credentials
from valkeyctl.dataplane.plan import Done, Steps
from valkeyctl.dataplane.replication.conditions import report_sentinels
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.apply import commands_of
from valkeyctl.dataplane.sentinel.model import Parameters, SentinelsView, sentinel
from valkeyctl.dataplane.sentinel.plan import plan


def test_differing_parameters_are_set() -> None:
    world = formed(spec_of(parameters=Parameters(2000, 9000, 1)))
    watch = world.sentinels[2]
    assert watch is not None
    watch.parameters = Parameters(2000, 9000, 5)
    assert actions(world) == (steps.SetParameters(sentinel(2), NAME, Parameters(2000, 9000, 1)),)


@pytest.mark.parametrize("facts", [{"linked": False}, {"down": True}, {"ping_age_ms": 3000}])
def test_who_cannot_reach_a_living_primary_is_told_with_what_to_sign_in(facts: dict[str, int]) -> None:
    world = formed()
    view = monitoring(world.view(), 1, **facts)
    spec = replace(SPEC, user="watcher", authenticated=True)
    what = plan(spec, view)
    assert isinstance(what, Steps)
    assert what.actions == (steps.SetAuth(sentinel(1), NAME, "watcher"),)
    without = plan(SPEC, view)
    assert isinstance(without, Steps)
    assert without.actions == ()


def test_who_is_refused_by_a_living_replica_is_told_too() -> None:
    """And not who is answered by nobody: that mends itself."""
    spec = replace(SPEC, user="watcher", authenticated=True)
    refused = remembering(formed().view(), 1, down=True, linked=False, rejects=True)
    what = plan(spec, refused)
    assert isinstance(what, Steps)
    assert what.actions == tuple(steps.SetAuth(each, NAME, "watcher") for each in SPEC.members)
    assert report_sentinels(spec, refused).condition("SentinelsAgree").reason == "RejectedByReplica"
    silent = remembering(refused, 1, rejects=False)
    assert isinstance(plan(spec, silent), Done)


@pytest.mark.parametrize("server", [0, 1], ids=["the primary", "a replica"])
def test_who_asks_another_server_in_the_place_of_one_connects_anew(server: int) -> None:
    """Their Pods had each other's addresses for a moment, and the other one lets the Sentinels in as well."""
    spec = replace(SPEC, user="watcher", authenticated=True)

    def seen(*, run_id: str, info_age_ms: int, uptime_s: int) -> SentinelsView:
        view = with_server(formed().view(), server, run_id="own", uptime_s=uptime_s)
        facts: dict[str, object] = {"run_id": run_id, "info_age_ms": info_age_ms}
        return remembering(view, 1, **facts) if server else monitoring(view, 2, **facts)

    stays = seen(run_id="another", info_age_ms=9_000, uptime_s=60)
    what = plan(spec, stays)
    assert isinstance(what, Steps)
    those = SPEC.members if server else (sentinel(2),)
    assert what.actions == tuple(steps.Reconnect(each, NAME, "watcher") for each in those)
    assert report_sentinels(spec, stays).condition("SentinelsAgree").reason == "WrongServer"
    assert [command[:3] for command in commands_of(what.actions[0], Credentials("watcher", "secret"))] == [
        ("SENTINEL", "SET", NAME)
    ]
    for well in (
        seen(run_id="own", info_age_ms=9_000, uptime_s=60),
        seen(run_id="", info_age_ms=0, uptime_s=60),
        # It has started again, and the Sentinels haven't asked since.
        seen(run_id="former", info_age_ms=9_000, uptime_s=9),
    ):
        assert plan(spec, well) == Done()


@pytest.mark.parametrize(
    ("count", "known", "old", "new", "now"),
    [
        pytest.param(5, 2, 2, 3, False, id="up: not before the new ones are known"),
        pytest.param(5, 3, 2, 3, True, id="up: when it is a majority of those known"),
        pytest.param(3, 4, 3, 2, False, id="down: not while more are remembered"),
        pytest.param(3, 2, 3, 2, True, id="down: when they are forgotten"),
        pytest.param(3, 4, 4, 2, True, id="down: when the old one can't be reached"),
    ],
)
def test_the_quorum_is_changed_when_it_suits_those_who_are_known(
    count: int,
    known: int,
    old: int,
    new: int,
    now: bool,  # noqa: FBT001
) -> None:
    world = formed(spec_of(sentinels=count))
    for ordinal in range(count):
        watch = world.sentinels[ordinal]
        assert watch is not None
        watch.quorum = old
        watch.others = set(range(min(known + 1, count))) - {ordinal}
        watch.foreign_nodes = {f"gone-{number}" for number in range(known - len(watch.others))}
    world.spec = replace(world.spec, quorum=new)
    at_first = [step for step in actions(world) if step.member == sentinel(0)]
    assert (steps.SetQuorum(sentinel(0), NAME, new) in at_first) is now
