"""The schedule of an agent's placement checks."""

from dataclasses import replace

from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.agent.reconcile.placement import PlacementCheck
from valkeyctl.dataplane.model import Member

FIRST, OTHER = Member(0, 0), Member(0, 1)
HEALTHY = HealthResult(primaries=frozenset(Member(shard, 0) for shard in range(3)))


def test_one_check_follows_each_disturbance_and_retries_back_off() -> None:
    check, checked_at = PlacementCheck(), list[int]()
    for now in range(3000):
        health = HEALTHY if now < 1000 else HealthResult(primaries=HEALTHY.primaries ^ {FIRST, OTHER})
        health = replace(health, problems=("s1-1 has failed",) if 100 <= now <= 200 else ())
        assert not check.is_due(health, OTHER, now)
        if check.is_due(health, FIRST, now):
            checked_at.append(now)
            check.record_attempt(now, settled=not 1000 < now < 1500)
    assert checked_at == [30, 230, 1030, 1090, 1210, 1450, 1750]


def test_promotions_of_one_member_are_limited() -> None:
    check = PlacementCheck()
    assert [check.admit_promotion(FIRST, now) for now in (0, 60, 120, 180, 1800)] == [True, True, True, False, True]
    assert check.admit_promotion(OTHER, 1800)
