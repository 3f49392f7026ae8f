"""Loss of most primaries at once: no election is possible, and replicas take over only if the spec allows it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.core import core_on
from tests.dataplane import scenes
from tests.dataplane.servers import LINES, NODE_TIMEOUT_MS, Fleet
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.conditions import report
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.steps import TakeOver
from valkeyctl.dataplane.view import Phase, View

SPEC = scenes.spec_of(3, 1, node_timeout_ms=NODE_TIMEOUT_MS, formed=True)


@core_on("9.1")
def test_copies_take_over_when_declared_and_the_lost_come_back_as_replicas(line: str) -> None:
    with Fleet(SPEC, line) as fleet:
        view = scenes.run_fresh(fleet)
        keys: dict[str, str] = {}
        for member in scenes.primaries(view).values():
            keys |= scenes.write(fleet, member, view.nodes[member].slots)
        lost = [scenes.primaries(view)[shard] for shard in (0, 1)]
        replicas = [Member(member.shard, 1 - member.ordinal) for member in lost]
        fleet.stop(*lost)
        with pytest.raises(errors.DeadlineExceededError, match="a majority of the primaries returns and elects"):
            scenes.run(fleet, deadline_s=3 * NODE_TIMEOUT_MS / 1000 + 2)
        assert not any(scenes.look(fleet).nodes[replica].slots for replica in replicas), "nobody declared it"

        reports = scenes.Told()
        with_takeover = replace(SPEC, takeover_after_s=1.0)
        with pytest.raises(errors.DeadlineExceededError, match="Pod is running"):
            scenes.run(fleet, with_takeover, told=reports, deadline_s=15)
        assert any("CLUSTER FAILOVER TAKEOVER" in step for step in reports.done)
        for replica, gone in zip(replicas, lost, strict=True):
            fleet.await_state_ok(replica)
            assert scenes.look(fleet).nodes[replica].slots == view.nodes[gone].slots

        fleet.resume(*lost)
        after = scenes.run(fleet)
        assert report(SPEC, after).phase is Phase.READY
        assert scenes.primaries(after)[0] == replicas[0]
        assert scenes.read(fleet, list(keys)) == keys


@pytest.mark.parametrize("line", LINES)
def test_a_takeover_that_was_stopped_between_two_shards_is_finished_by_the_next_run(line: str) -> None:
    """The first takeover restores a majority, which then elects the other replica."""
    with_takeover, reports = replace(SPEC, takeover_after_s=1.0), scenes.Told()

    def one_at_a_time(spec: Spec, view: View) -> ClusterPlan:
        next_plan = plan(spec, view)
        if not isinstance(next_plan, Steps):
            return next_plan
        others = [step for step in next_plan.steps if isinstance(step, TakeOver)][1:]
        return replace(next_plan, actions=tuple(step for step in next_plan.actions if step not in others))

    def check_interrupted() -> None:
        if any("CLUSTER FAILOVER TAKEOVER" in step for step in reports.done):
            raise errors.ReconcileInterruptedError("the parent process is gone")

    with Fleet(SPEC, line) as fleet:
        view = scenes.run_fresh(fleet)
        keys: dict[str, str] = {}
        for member in scenes.primaries(view).values():
            keys |= scenes.write(fleet, member, view.nodes[member].slots)
        lost = [Member(0, 0), Member(1, 0)]
        fleet.stop(*lost)
        with pytest.raises(errors.ReconcileInterruptedError):
            reconcile_cluster(
                with_takeover,
                fleet.directory,
                fleet.dialer,
                deadline_s=scenes.DEADLINE_S,
                progress=reports,
                check_interrupted=check_interrupted,
                planner=one_at_a_time,
            )
        # The Pods return without their data.
        fleet.start(*lost)
        after = scenes.run(fleet, with_takeover)
        scenes.assert_ready(fleet, after, with_takeover)
        assert scenes.primaries(after) == {0: Member(0, 1), 1: Member(1, 1), 2: Member(2, 0)}
        assert scenes.read(fleet, list(keys)) == keys


@pytest.mark.parametrize("line", LINES)
def test_disks_that_are_all_empty_are_formed_anew_with_consent_only(line: str) -> None:
    persistent = replace(SPEC, persistent=True)
    with Fleet(persistent, line) as fleet:
        fleet.start()
        with pytest.raises(errors.BlockedError, match="all its volumes are empty"):
            scenes.run(fleet)
        # The nodes have met by now, but their epochs are no evidence that they held data.
        with pytest.raises(errors.BlockedError, match="all its volumes are empty"):
            scenes.run(fleet)
        view = scenes.run(fleet, replace(persistent, accept_data_loss=True))
        scenes.assert_ready(fleet, view)
