"""A crash of all servers in the `failover` topology. Writes that only the primary's disk holds must survive."""

from __future__ import annotations

import time
from collections.abc import Generator
from contextlib import contextmanager

import pytest
import valkey

from tests.agent.dataset_pods import FIRST, SECOND, THIRD, DatasetPods, eventually, seconds_until
from tests.agent.dataset_sentinels import NAME, SENTINEL_PORT, Watching, watched
from valkeyctl.agent.failover.sentinel_rules import FAILED_OVER_S
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import OPERATOR

ALL = (FIRST, SECOND, THIRD)
DOWN_AFTER_S = 2.0
PATIENT_S = 60.0
"""The default `failoverTimeout`. Without the agents' help, the Sentinels need once or twice this long to recover."""


@contextmanager
def scene() -> Generator[tuple[DatasetPods, Watching]]:
    """Start a `failover` instance with persistent volumes and `appendfsync always`."""
    times = {"down_after_ms": int(DOWN_AFTER_S * 1000), "failover_timeout_ms": int(PATIENT_S * 1000)}
    with watched("9.1", **times, persistent=True, appendonly="yes", appendfsync="always") as both:
        yield both


def write_to_the_primary_alone(pods: DatasetPods) -> dict[str, str]:
    """Write keys to the primary without waiting for replicas, and return them. The replicas must be stopped."""
    keys = {f"late {number}": str(number) for number in range(50)}
    with pods.client(FIRST) as client:
        for key, value in keys.items():
            client.set(key, value)
    return keys


def found_nobody(watching: Watching) -> bool:
    """Return whether a Sentinel has aborted a failover because no replica was eligible."""
    return any("-failover-abort-no-good-slave" in watching.log(number) for number in range(3))


def serves_again(pods: DatasetPods, watching: Watching) -> float:
    """Wait until there is one primary and the Sentinels agree on it. Return the elapsed seconds."""
    return seconds_until(lambda: pods.settled() and watching.named() == pods.primaries()[0], pods, 2 * PATIENT_S)


@pytest.mark.parametrize(
    ("order", "apart_s"),
    [
        pytest.param((SECOND, FIRST), 0.3, id="one stays away"),
        pytest.param((FIRST, SECOND, THIRD), 0.0, id="all at once"),
        pytest.param((SECOND, THIRD, FIRST), DOWN_AFTER_S / 2, id="the primary last"),
    ],
)
def test_nothing_is_lost_that_was_on_the_primarys_disk(order: tuple[Member, ...], apart_s: float) -> None:
    with scene() as (pods, watching):
        pods.take_away(SECOND)
        pods.take_away(THIRD)
        keys = write_to_the_primary_alone(pods)
        pods.take_away(FIRST)
        for member in order:
            pods.begin(member)
            time.sleep(apart_s)
        assert serves_again(pods, watching) < PATIENT_S / 3
        assert pods.held_by(pods.primaries()[0], keys)
        eventually(lambda: all(pods.held_by(member, keys) for member in order), pods)


def test_a_failover_to_one_that_died_just_then_is_given_up() -> None:
    with scene() as (pods, watching):
        for member in (SECOND, THIRD):
            pods.pods[member].freeze_server()
        keys = write_to_the_primary_alone(pods)
        pods.take_away(FIRST)
        with valkey.Valkey(watching.addresses[0], SENTINEL_PORT, username=OPERATOR, password=watching.key) as sentinel:
            # The Sentinel still considers the frozen replicas reachable, so it selects one.
            assert sentinel.execute_command("SENTINEL", "FAILOVER", NAME)
        eventually(lambda: "+selected-slave" in watching.log(0), pods)
        pods.take_away(SECOND)
        pods.take_away(THIRD)
        for member in ALL:
            pods.begin(member)
        assert serves_again(pods, watching) < PATIENT_S / 3
        assert pods.held_by(pods.primaries()[0], keys)
        assert watching.failover_timeouts() == {int(PATIENT_S * 1000)}, "it is as declared again"


def test_a_failover_that_found_nobody_is_tried_again_at_once() -> None:
    """The primary stays down, and the replicas return only after the Sentinels have aborted their failover."""
    with scene() as (pods, watching):
        keys = pods.fill()
        for member in ALL:
            pods.take_away(member)
        eventually(lambda: found_nobody(watching), pods)
        for member in (SECOND, THIRD):
            pods.begin(member)
        assert serves_again(pods, watching) < PATIENT_S / 3
        assert pods.held_by(pods.primaries()[0], keys)


def test_a_primary_that_is_back_after_its_replicas_is_the_primary_again_within_seconds() -> None:
    """The replicas are eligible again by then, but the Sentinels would not retry the failover for two minutes."""
    with scene() as (pods, watching):
        keys = pods.fill()
        pods.take_away(SECOND)
        pods.take_away(THIRD)
        keys |= write_to_the_primary_alone(pods)
        pods.take_away(FIRST)
        eventually(lambda: found_nobody(watching), pods)
        time.sleep(DOWN_AFTER_S + FAILED_OVER_S)
        for member in (SECOND, THIRD):
            pods.begin(member)
        eventually(lambda: pods.info(SECOND).get("slave_priority") == "100", pods)
        pods.begin(FIRST)
        assert serves_again(pods, watching) < PATIENT_S / 6
        assert pods.primaries() == [FIRST]
        eventually(lambda: all(pods.held_by(member, keys) for member in ALL), pods)
