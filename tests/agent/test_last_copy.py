"""Readiness of a replica that holds the last copy and awaits promotion. A drain may evict any unready Pod."""

from __future__ import annotations

import time

import pytest

from tests.agent import scenes
from tests.agent.dataset_pods import FIRST, SECOND, THIRD, DatasetPods, pods_of
from tests.agent.dataset_sentinels import watched
from tests.agent.pods import Pods, eventually
from tests.agent.test_dataset_lease import BY_LEASE, form
from tests.dataplane.servers import NEWEST
from valkeyctl.dataplane.model import Member

UNREADY_S = 1.0
"""The kubelet does not notice a shorter period of failed probes."""


def unready_until_promoted(pods: Pods, member: Member) -> set[str]:
    """Poll a replica's readiness probe until it is promoted, and return the reasons for sustained failures.

    Failures within `UNREADY_S` of a success are ignored, because the kubelet requires consecutive failures.
    """
    results: list[tuple[float, int, str]] = []

    def promoted() -> bool:
        results.append((time.monotonic(), *pods.pods[member].probe("/ready")))
        return scenes.is_primary(pods, member)

    eventually(promoted, pods)
    assert len(results) > 10
    ready_times = [at for at, status, _ in results if status == 200]
    return {reason for at, _, reason in results if not any(abs(at - ready_at) < UNREADY_S for ready_at in ready_times)}


def lose_all_but_the_third(pods: DatasetPods) -> None:
    """Stop one replica, as a drain does, and then the primary before a new replica has synced."""
    pods.take_away(SECOND)
    pods.take_away(FIRST)


def test_in_a_cluster() -> None:
    with Pods(scenes.SPEC, NEWEST) as pods:
        scenes.formed(pods)
        pods.pods[Member(0, 0)].stop()
        assert unready_until_promoted(pods, Member(0, 1)) == set()


@pytest.mark.core
def test_where_a_lease_decides() -> None:
    with pods_of(NEWEST, BY_LEASE) as pods:
        form(pods)
        lose_all_but_the_third(pods)
        assert unready_until_promoted(pods, THIRD) == set()


def test_where_sentinels_decide() -> None:
    with watched(NEWEST) as (pods, _):
        lose_all_but_the_third(pods)
        assert unready_until_promoted(pods, THIRD) == set()
