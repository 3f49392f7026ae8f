"""One fixed seed of the fault campaign. It has no volumes, so only replication can keep the data."""

import pytest

from tests.e2e.chaos.campaign import Campaign
from tests.e2e.chaos.plan import TWO_NODE_STEPS, Action, steps_of
from tests.e2e.chaos.two_nodes import third_node_cordoned
from tests.e2e.harness.sandbox import Sandbox

SEED = 1
#: The journeys of `make test-e2e` do these to every topology. `make chaos` includes them.
COVERED = {Action.SETTINGS, Action.SWITCHOVER, Action.SCALE, Action.KILL_SERVER, Action.DELETE_POD}


@pytest.mark.exclusive
@pytest.mark.usefixtures("repaired")
def test_guarantees_hold(sandbox: Sandbox) -> None:
    assert Campaign(sandbox, SEED, [step for step in steps_of(SEED) if step.action not in COVERED]).run() == []


@pytest.mark.exclusive
@pytest.mark.usefixtures("repaired")
def test_default_specs_serve_on_two_nodes(sandbox: Sandbox) -> None:
    with third_node_cordoned(sandbox):
        assert Campaign(sandbox, SEED, TWO_NODE_STEPS, two_nodes=True).run() == []
