"""A replica that has the last copy is ready while it waits to be promoted: a drain may evict any Pod that isn't."""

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
"""A kubelet doesn't notice what is shorter."""


def unready_until_promoted(pods: Pods, member: Member) -> set[str]:
    """Why a kubelet finds that this replica isn't ready, until it is a primary, which isn't at once.

    It asks again before it says so: a moment doesn't count.
    """
    answers: list[tuple[float, int, str]] = []

    def promoted() -> bool:
        answers.append((time.monotonic(), *pods.pods[member].probe("/ready")))
        return scenes.is_primary(pods, member)

    eventually(promoted, pods)
    assert len(answers) > 10
    well_at = [at for at, status, _ in answers if status == 200]
    return {why for at, _, why in answers if not any(abs(at - well) < UNREADY_S for well in well_at)}


def lose_all_but_the_third(pods: DatasetPods) -> None:
    """One is drained, and the primary's Pod dies before there is another copy."""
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
