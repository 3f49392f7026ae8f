"""One Sentinel is replaced at a time, and only while the others could fail over without it."""

from __future__ import annotations

import pytest

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import sentinel
from valkeyctl.operations.rollout_plan import Await, Finished, Replace, RolloutPod
from valkeyctl.operations.sentinel_rollout import (
    Monitored,
    PrimaryStatus,
    SentinelStep,
    plan_sentinel_rollout,
    unhealthy_names,
)

THREE = tuple(sentinel(ordinal) for ordinal in range(3))
S0, S1, S2 = THREE


def names(quorum_errors: dict[str, str], voters: int = 3) -> Monitored:
    return {name: PrimaryStatus(voters, quorum_error=error) for name, error in quorum_errors.items()}


WELL = names({"a.orders": "", "b.carts": ""})


def pods(*outdated: Member, **more: RolloutPod) -> dict[Member, RolloutPod]:
    found: dict[Member, RolloutPod] = {one: RolloutPod(one, outdated=one in outdated) for one in THREE}
    return {**found, **{state.member: state for state in more.values()}}


def told(**instead: Monitored | None) -> dict[Member, Monitored]:
    """What each Sentinel says; `s1=None`: nothing."""
    every: dict[Member, Monitored | None] = dict.fromkeys(THREE, WELL)
    every |= {sentinel(int(name[1:])): names for name, names in instead.items()}
    return {one: names for one, names in every.items() if names is not None}


@pytest.mark.parametrize(
    ("states", "heard", "expected"),
    [
        (pods(), told(), Finished()),
        (pods(), told(s1=None), Await("waiting for sentinel-1 to respond")),
        (pods(S0, S1, S2), told(), Replace((S2,))),
        (pods(S0, S1), told(), Replace((S1,))),
        # One that runs and doesn't answer is mended by nothing else, and comes first.
        (pods(S0, S1, S2), told(s0=None), Replace((S0,))),
        (pods(S0, S1), told(s2=None), Await("waiting for sentinel-2 to respond")),
        (pods(S0), told(s1=names({"a.orders": ""})), Await("waiting for sentinel-1 to monitor b.carts again")),
        (
            pods(S0),
            told(s2=names({"a.orders": "NOQUORUM 1 usable", "b.carts": ""})),
            Await("waiting for sentinel-2 to report a.orders as healthy: NOQUORUM 1 usable"),
        ),
        # What the one that goes says itself is no matter.
        (pods(S0), told(s0={}), Replace((S0,))),
        (pods(s1=RolloutPod(S1, outdated=True, running=False)), told(s1=None), Replace((S1,), not_running=True)),
        (
            pods(S0, s2=RolloutPod(S2, outdated=True, terminating=True)),
            told(s2=None),
            Await("waiting for sentinel-2 to respond"),
        ),
    ],
)
def test_who_is_next(states: dict[Member, RolloutPod], heard: dict[Member, Monitored], expected: SentinelStep) -> None:
    assert plan_sentinel_rollout(THREE, states, heard) == expected


def test_a_set_that_monitors_nothing_yet_is_rolled_all_the_same() -> None:
    assert plan_sentinel_rollout(THREE, pods(S0), told(s0={}, s1={}, s2={})) == Replace((S0,))


def test_sentinels_that_are_new_need_not_know_a_name_yet() -> None:
    """Its `PrimaryAssignment` tells them, and comes after them. So it is for good with a name that only some of them
    monitor.
    """
    five = (*THREE, sentinel(3), sentinel(4))
    states = {one: RolloutPod(one, outdated=one in THREE) for one in five}
    heard = {**told(), sentinel(3): {}, sentinel(4): {}}
    assert plan_sentinel_rollout(five, states, heard) == Replace((S2,))
    assert not unhealthy_names(heard)
    # The one that was replaced has forgotten it, and is needed.
    heard[S2] = {}
    waits = Await("waiting for sentinel-2 to monitor a.orders again")
    assert plan_sentinel_rollout(five, {**states, S2: RolloutPod(S2)}, heard) == waits


def test_sentinels_that_are_gone_and_still_counted_keep_nobody_waiting() -> None:
    """As by an instance of another program, until that has had its turn."""
    heard = dict.fromkeys(THREE, names({"a.orders": ""}, voters=5))
    assert plan_sentinel_rollout(THREE, pods(S0, S1, S2), heard) == Replace((S2,))


def test_sentinels_that_nobody_tells_again_are_waited_for_only_so_long() -> None:
    """As with agents that don't heal: the `PrimaryAssignment` tells all of them at the end."""
    forgot = told(s2={})
    assert plan_sentinel_rollout(THREE, pods(S0, S1), forgot) == Await(
        "waiting for sentinel-2 to monitor a.orders again"
    )
    assert unhealthy_names(forgot) == dict.fromkeys(("a.orders", "b.carts"), "not all Sentinels monitor it")
    assert plan_sentinel_rollout(THREE, pods(S0, S1), forgot, ignored_names=unhealthy_names(forgot)) == Replace((S1,))


def test_a_single_one_has_nobody_to_wait_for() -> None:
    one = (S0,)
    assert plan_sentinel_rollout(one, {S0: RolloutPod(S0, outdated=True)}, {S0: WELL}) == Replace((S0,))


def test_one_with_a_former_password_is_started_anew_whatever_the_others_say() -> None:
    assert plan_sentinel_rollout(THREE, pods(), {}, THREE) == Replace((S2,))
    assert plan_sentinel_rollout(THREE, pods(s2=RolloutPod(S2, terminating=True)), {}, (S1, S2)) == Replace((S1,))
    assert plan_sentinel_rollout(THREE, pods(s2=RolloutPod(S2, terminating=True)), told(s2=None), (S2,)) == Await(
        "waiting for sentinel-2 to respond"
    )


def test_a_primary_that_stays_down_is_waited_for_only_so_long() -> None:
    """As that of a paused neighbour, or of servers that crash until the same `up` mends them."""
    down = {**WELL, "a.orders": PrimaryStatus(3, down=True)}
    heard = told(s0=down, s1=down, s2=WELL)  # s2 has just started
    assert plan_sentinel_rollout(THREE, pods(S0, S1), heard) == Await(
        "waiting for sentinel-0 to report a.orders as healthy: the primary is down"
    )
    assert unhealthy_names(heard) == {"a.orders": "the primary is down"}
    assert plan_sentinel_rollout(THREE, pods(S0, S1), heard, ignored_names=unhealthy_names(heard)) == Replace((S1,))
    # Nobody tells a Sentinel without a volume of an instance that is paused; of the others it must know.
    forgot = told(s0=down, s1=down, s2=names({"b.carts": ""}))
    assert plan_sentinel_rollout(THREE, pods(S0, S1), forgot, ignored_names=("a.orders",)) == Replace((S1,))
    assert plan_sentinel_rollout(
        THREE, pods(S0, S1), told(s0=down, s1=down, s2={}), ignored_names=("a.orders",)
    ) == Await("waiting for sentinel-2 to monitor b.carts again")
    assert not unhealthy_names(told(s1=down)), "one that sees it down may be cut off itself"
