"""One fixed seed of the fault campaign. It has no volumes, so only replication can keep the data."""

import pytest

from tests.e2e.chaos.campaign import Campaign
from tests.e2e.chaos.plan import Action, steps_of
from tests.e2e.harness.sandbox import Sandbox

SEED = 1
#: The journeys of `make test-e2e` do these to every topology. `make chaos` includes them.
COVERED = {Action.SETTINGS, Action.SWITCHOVER, Action.SCALE, Action.KILL_SERVER, Action.DELETE_POD}


@pytest.mark.exclusive
@pytest.mark.usefixtures("repaired")
def test_guarantees_hold(sandbox: Sandbox) -> None:
    assert Campaign(sandbox, SEED, [step for step in steps_of(SEED) if step.action not in COVERED]).run() == []
