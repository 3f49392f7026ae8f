"""Tests of the advice for a member whose volume is on a Kubernetes node that no longer exists."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.replication.replies import PRIMARY, REPLICA, read
from tests.unit.operations.node_views import node
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.dataplane.view import Absent
from valkeyctl.kube.pods.diagnosis import mark_served_data, suggest_fixes
from valkeyctl.kube.pods.state import PodState

STRANDED = PodState(
    Member(0, 1),
    "i-s0-1",
    "Pending",
    namespace="valkey",
    reason="PodUnschedulable",
    message="0/3 nodes are available: 3 node(s) didn't match PersistentVolume's node affinity.",
)
CLUSTER_PRIMARY = node(Member(0, 0), "0-16383")
GROUP_PRIMARY = replace(read(PRIMARY), endpoint=CLUSTER_PRIMARY.endpoint)


def advice(state: PodState, outcome: object) -> list[str]:
    return suggest_fixes(mark_served_data([state], [outcome]))


@pytest.mark.parametrize("primary", [CLUSTER_PRIMARY, GROUP_PRIMARY], ids=["cluster", "replication group"])
def test_volume_may_be_discarded_if_the_primary_has_the_data(primary: object) -> None:
    restore, discard = advice(STRANDED, primary)
    assert "restore a node" in restore
    assert "`valkeyctl replace i i-s0-1 -n valkey`" in discard
    assert "from i-s0-0" in discard


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(Absent(Member(0, 0)), id="missing"),
        pytest.param(read(REPLICA), id="replica"),
        pytest.param(replace(GROUP_PRIMARY, keys=0), id="empty primary"),
        pytest.param(node(Member(1, 0), "0-16383"), id="primary of another shard"),
        pytest.param(replace(CLUSTER_PRIMARY, slots=node(Member(0, 0), "").slots), id="primary without slots"),
        pytest.param(replace(CLUSTER_PRIMARY, state_ok=False), id="primary in a minority"),
    ],
)
def test_volume_that_may_have_the_newest_data_is_kept(other: object) -> None:
    (restore,) = advice(STRANDED, other)
    assert "restore a node" in restore


@pytest.mark.parametrize(
    "state",
    [replace(STRANDED, message="3 Insufficient cpu."), replace(STRANDED, member=Sentinel(0, 1))],
    ids=["another cause", "Sentinel"],
)
def test_no_other_volume_is_discarded(state: PodState) -> None:
    (fix,) = advice(state, GROUP_PRIMARY)
    assert "delete" not in fix


def test_move_to_another_node_pool_links_to_its_steps_first() -> None:
    moved = replace(STRANDED, message=f"{STRANDED.message} 2 node(s) didn't match Pod's node affinity/selector.")
    assert "schedule-pods.md#move-to-another-node-pool-or-zone" in advice(moved, GROUP_PRIMARY)[0]
