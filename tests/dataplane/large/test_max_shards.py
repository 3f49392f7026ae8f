"""Scaling from half the maximum shard count to the maximum and back, under a concurrent writer."""

from dataclasses import replace

import pytest

from tests.dataplane import cluster_helpers
from tests.dataplane.redirecting_client import writing
from tests.dataplane.scaling import assert_no_write_lost, fill, formed_spec, scale
from tests.dataplane.servers import Fleet
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import MAX_SHARDS, ClusterSpec

#: The production value. With this many servers on one machine, some respond late.
NODE_TIMEOUT_MS = 5000
FORMATION_TIMEOUT_S = 120.0


def spec_with(shards: int, before: ClusterSpec | None = None) -> ClusterSpec:
    layout = planned_layout(shards, before.layout) if before else None
    return replace(formed_spec(shards, layout=layout), node_timeout_ms=NODE_TIMEOUT_MS)


@pytest.mark.timeout(600)
def test_scales_to_max_shards_and_back() -> None:
    half = spec_with(MAX_SHARDS // 2)
    with Fleet(half, "9.1", {"cluster-node-timeout": str(NODE_TIMEOUT_MS)}) as fleet:
        fleet.start()
        cluster_helpers.run(fleet, deadline_s=FORMATION_TIMEOUT_S)
        keys = fill(fleet, 20)
        with writing(fleet) as written:
            largest = spec_with(MAX_SHARDS, half)
            scale(fleet, largest)
            scale(fleet, spec_with(half.shards, largest))
        assert_no_write_lost(fleet, written, keys)
