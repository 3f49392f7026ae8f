"""What a person is told of data that is lost."""

from __future__ import annotations

import pytest

from valkeyctl.dataplane.plan import Blocked, Done, PlanLine, Steps
from valkeyctl.operations.topology.base import Observation, PartialPlan, data_loss_blocker

GONE, OTHER = Blocked("slots 0-5460 have no owner", "Set `allowDataLoss: true`."), Blocked("a stranger", "")


@pytest.mark.parametrize(
    ("alone", "consenting", "expected"),
    [
        (GONE, Done(), GONE),
        (Steps((), (), GONE), Steps(()), GONE),
        (OTHER, OTHER, None),
        (Done(), Done(), None),
    ],
)
def test_at_stake_is_what_only_consent_gets_past(
    alone: Done | Blocked | PartialPlan, consenting: Done | Blocked | PartialPlan, expected: Blocked | None
) -> None:
    assert data_loss_blocker(lambda consent: consenting if consent else alone) == expected


def test_a_preview_tells_the_loss_once() -> None:
    seen = Observation(
        up_to_date=False,
        todo=(PlanLine("any text", blocked=GONE), PlanLine(GONE.reason), PlanLine("other", blocked=OTHER)),
        data_loss=GONE,
    )
    assert seen.steps == (GONE.reason, "other")
    assert GONE.reason in seen.describe_data_loss(allowed=True)
    assert GONE.remedy in seen.describe_data_loss(allowed=False)
