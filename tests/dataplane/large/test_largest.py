"""The largest cluster that there may be is scaled like any other: half of it comes and goes under a writer."""

from dataclasses import replace

import pytest

from tests.dataplane import scenes
from tests.dataplane.follower import writing
from tests.dataplane.servers import Fleet
from tests.dataplane.test_scale import assert_kept, declared, fill, scale
from valkeyctl.dataplane.model import MAX_SHARDS, Spec
from valkeyctl.dataplane.slots import planned_layout

#: As users have it: so many servers on one machine answer late now and then.
NODE_TIMEOUT_MS = 5000
FORMED_S = 120.0


def of(shards: int, before: Spec | None = None) -> Spec:
    layout = planned_layout(shards, before.layout) if before else None
    return replace(declared(shards, layout=layout), node_timeout_ms=NODE_TIMEOUT_MS)


@pytest.mark.timeout(600)
def test_scales_to_the_most_shards_and_back() -> None:
    half = of(MAX_SHARDS // 2)
    with Fleet(half, "9.1", {"cluster-node-timeout": str(NODE_TIMEOUT_MS)}) as fleet:
        fleet.start()
        scenes.run(fleet, deadline_s=FORMED_S)
        keys = fill(fleet, 20)
        with writing(fleet) as written:
            whole = of(MAX_SHARDS, half)
            scale(fleet, whole)
            scale(fleet, of(half.shards, whole))
        assert_kept(fleet, written, keys)
