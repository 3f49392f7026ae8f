"""Tests of how data loss is detected in a plan and reported at preview."""

from __future__ import annotations

from typing import Any

import pytest

from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Plan, PlanLine, Steps
from valkeyctl.operations.updater import Observation, data_loss_blocker

DATA_LOSS, OTHER = Blocked("slots 0-5460 have no owner", "Set `allowDataLoss: true`."), Blocked("a foreign node", "")


@pytest.mark.parametrize(
    ("without_consent", "with_consent", "expected"),
    [
        (DATA_LOSS, Done(), DATA_LOSS),
        (Steps((), (), DATA_LOSS), Steps(()), DATA_LOSS),
        (OTHER, OTHER, None),
        (Done(), Done(), None),
    ],
)
def test_blocker_is_data_loss_only_if_consent_removes_it(
    without_consent: Plan[Any], with_consent: Plan[Any], expected: Blocked | None
) -> None:
    assert data_loss_blocker(lambda consent: with_consent if consent else without_consent) == expected


def test_preview_reports_data_loss_once() -> None:
    observation = Observation(
        up_to_date=False,
        todo=(PlanLine("any text", blocked=DATA_LOSS), PlanLine(DATA_LOSS.reason), PlanLine("other", blocked=OTHER)),
        data_loss=DATA_LOSS,
    )
    assert observation.steps == (DATA_LOSS.reason, "other")
    assert DATA_LOSS.reason in observation.describe_data_loss(allowed=True)
    assert DATA_LOSS.remedy in observation.describe_data_loss(allowed=False)
    for allowed in (False, True):
        assert "inPlace" in observation.describe_data_loss(allowed=allowed, has_backups=True)
