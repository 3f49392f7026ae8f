"""What a person is told of data that is lost."""

from __future__ import annotations

import pytest

from valkeyctl.dataplane.plan import Blocked, Done, PlanLine, Round
from valkeyctl.operations.drift import Observation, Partial, what_is_at_stake

GONE, OTHER = Blocked("slots 0-5460 have no owner", "Set `allowDataLoss: true`."), Blocked("a stranger", "")


@pytest.mark.parametrize(
    ("alone", "consenting", "expected"),
    [
        (GONE, Done(), GONE),
        (Round((), (), GONE), Round(()), GONE),
        (OTHER, OTHER, None),
        (Done(), Done(), None),
    ],
)
def test_at_stake_is_what_only_consent_gets_past(
    alone: Done | Blocked | Partial, consenting: Done | Blocked | Partial, expected: Blocked | None
) -> None:
    assert what_is_at_stake(lambda consent: consenting if consent else alone) == expected


def test_a_preview_tells_the_loss_once() -> None:
    seen = Observation(
        right=False,
        todo=(PlanLine("any text", blocked=GONE), PlanLine(GONE.reason), PlanLine("other", blocked=OTHER)),
        at_stake=GONE,
    )
    assert seen.steps == (GONE.reason, "other")
    assert GONE.reason in seen.loss(consent=True)
    assert GONE.remedy in seen.loss(consent=False)
