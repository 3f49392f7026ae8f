"""Loss of most primaries at once: no election is possible, and replicas take over only if the spec allows it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.dataplane import cluster_helpers
from tests.dataplane.servers import NODE_TIMEOUT_MS, Fleet
from tests.operation import ProgressLog
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.conditions import report
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.steps import TakeOver
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.view import Phase, View

SPEC = cluster_helpers.spec_of(3, 1, node_timeout_ms=NODE_TIMEOUT_MS, formed=True)


@pytest.mark.core
def test_replicas_take_over_only_if_enabled_and_old_primaries_rejoin(version: str) -> None:
    with Fleet(SPEC, version) as fleet:
        view = cluster_helpers.run_fresh(fleet)
        keys: dict[str, str] = {}
        for member in cluster_helpers.primaries(view).values():
            keys |= cluster_helpers.write(fleet, member, view.nodes[member].slots)
        lost = [cluster_helpers.primaries(view)[shard] for shard in (0, 1)]
        replicas = [Member(member.shard, 1 - member.ordinal) for member in lost]
        fleet.stop(*lost)
        with pytest.raises(errors.DeadlineExceededError, match="a majority of the primaries returns and elects"):
            cluster_helpers.run(fleet, deadline_s=3 * NODE_TIMEOUT_MS / 1000 + 2)
        assert not any(cluster_helpers.observe_once(fleet).nodes[replica].slots for replica in replicas), (
            "takeover is not enabled"
        )

        reports = ProgressLog()
        with_takeover = replace(SPEC, takeover_after_s=1.0)
        with pytest.raises(errors.DeadlineExceededError, match="Pod is running"):
            cluster_helpers.run(fleet, with_takeover, progress=reports, deadline_s=15)
        assert any("CLUSTER FAILOVER TAKEOVER" in step for step in reports.done)
        for replica, gone in zip(replicas, lost, strict=True):
            fleet.await_state_ok(replica)
            assert cluster_helpers.observe_once(fleet).nodes[replica].slots == view.nodes[gone].slots

        fleet.resume(*lost)
        after = cluster_helpers.run(fleet)
        assert report(SPEC, after).phase is Phase.READY
        assert cluster_helpers.primaries(after)[0] == replicas[0]
        assert cluster_helpers.read(fleet, list(keys)) == keys


def test_takeover_interrupted_between_shards_is_resumed(version: str) -> None:
    """The first takeover restores a majority, which then elects the other replica."""
    with_takeover, reports = replace(SPEC, takeover_after_s=1.0), ProgressLog()

    def one_at_a_time(spec: Spec, view: View) -> ClusterPlan:
        next_plan = plan(spec, view)
        if not isinstance(next_plan, Steps):
            return next_plan
        others = [step for step in next_plan.steps if isinstance(step, TakeOver)][1:]
        return replace(next_plan, actions=tuple(step for step in next_plan.actions if step not in others))

    def check_interrupted() -> None:
        if any("CLUSTER FAILOVER TAKEOVER" in step for step in reports.done):
            raise errors.ReconcileInterruptedError("the parent process is gone")

    with Fleet(SPEC, version) as fleet:
        view = cluster_helpers.run_fresh(fleet)
        keys: dict[str, str] = {}
        for member in cluster_helpers.primaries(view).values():
            keys |= cluster_helpers.write(fleet, member, view.nodes[member].slots)
        lost = [Member(0, 0), Member(1, 0)]
        fleet.stop(*lost)
        with pytest.raises(errors.ReconcileInterruptedError):
            reconcile_cluster(
                with_takeover,
                fleet.directory,
                fleet.dialer,
                deadline_s=cluster_helpers.DEADLINE_S,
                operation=replace(reports, on_check=check_interrupted),
                planner=one_at_a_time,
            )
        # The Pods return without their data.
        fleet.start(*lost)
        after = cluster_helpers.run(fleet, with_takeover)
        cluster_helpers.assert_ready(fleet, after, with_takeover)
        assert cluster_helpers.primaries(after) == {0: Member(0, 1), 1: Member(1, 1), 2: Member(2, 0)}
        assert cluster_helpers.read(fleet, list(keys)) == keys


def test_all_empty_volumes_require_allow_data_loss(version: str) -> None:
    persistent = replace(SPEC, persistent=True)
    with Fleet(persistent, version) as fleet:
        fleet.start()
        with pytest.raises(errors.BlockedError, match="all its volumes are empty"):
            cluster_helpers.run(fleet)
        # The nodes have met by now, but their epochs are no evidence that they held data.
        with pytest.raises(errors.BlockedError, match="all its volumes are empty"):
            cluster_helpers.run(fleet)
        view = cluster_helpers.run(fleet, replace(persistent, accept_data_loss=True))
        cluster_helpers.assert_ready(fleet, view)
