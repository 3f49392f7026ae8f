"""Scaling from half the maximum shard count to the maximum and back, under a concurrent writer."""

from dataclasses import replace

import pytest

from tests.dataplane import cluster_helpers
from tests.dataplane.follower import writing
from tests.dataplane.servers import Fleet
from tests.dataplane.test_scale import assert_kept, declared, fill, scale
from valkeyctl.dataplane.model import MAX_SHARDS, Spec
from valkeyctl.dataplane.slots import planned_layout

#: The production value. With this many servers on one machine, some respond late.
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
        cluster_helpers.run(fleet, deadline_s=FORMED_S)
        keys = fill(fleet, 20)
        with writing(fleet) as written:
            largest = of(MAX_SHARDS, half)
            scale(fleet, largest)
            scale(fleet, of(half.shards, largest))
        assert_kept(fleet, written, keys)
