"""Tests of upgrading and resharding in one update: members are upgraded before slots migrate to new shards."""

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.budget import examples
from tests.unit.dataplane.cluster.scenarios import random_subset
from tests.unit.dataplane.cluster.views import change_all
from tests.unit.dataplane.cluster.world import PHASES
from tests.unit.operations.rollout_world import Rollout, simulate_rollout, spec_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, planned_layout
from valkeyctl.dataplane.cluster.steps import MigrateKeys, MigrateSlots
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Done, Steps
from valkeyctl.operations.plan.rollout import migration_waits_for_rollout
from valkeyctl.operations.plan.rollout_model import Finished

OLD, NEW = "8.1.8", "9.1.2"


def old_cluster(shards: int, replicas: int = 1) -> Rollout:
    """Return a healthy cluster that runs Valkey 8.1."""
    return simulate_rollout(spec_of(shards, replicas, accept_data_loss=replicas == 0), outdated=False, version=OLD)


def spec_from(rollout: Rollout, shards: int) -> ClusterSpec:
    return replace(
        spec_of(shards, rollout.spec.replicas, accept_data_loss=rollout.spec.accept_data_loss),
        layout=planned_layout(shards, rollout.spec.layout),
    )


def migrations(next_plan: object) -> list[MigrateKeys | MigrateSlots]:
    actions = next_plan.actions if isinstance(next_plan, Steps) else ()
    return [step for step in actions if isinstance(step, MigrateKeys | MigrateSlots)]


def run_update(rollout: Rollout) -> None:
    """Run the whole update, and check the final state."""
    for _ in range(100):
        rollout.reconcile()
        step, next_plan = rollout.next(), plan(rollout.world.spec, rollout.world.view())
        if isinstance(step, Finished) and next_plan == Done():
            break
        rollout.take(step)
    assert next_plan == Done()
    assert {rollout.world.at(member).version for member in rollout.spec.members} == {rollout.world.version}
    rollout.world.delete_leaving_pods()
    rollout.world.check()
    rollout.world.check_served()


def test_new_shard_gets_slots_only_after_upgrade() -> None:
    rollout = old_cluster(3)
    rollout.set_spec(spec_from(rollout, 4), NEW)
    while rollout.next() != Finished():
        rollout.reconcile()
        assert not rollout.world.at(Member(3, 0)).slots
        rollout.take(rollout.next())
    run_update(rollout)
    assert rollout.world.layout() == dict(enumerate(rollout.spec.layout))


def test_migration_is_not_deferred_without_minor_version_change() -> None:
    rollout = old_cluster(3)
    rollout.set_spec(spec_from(rollout, 4), OLD)
    rollout.pods = {m: replace(pod, outdated=m.shard < 3) for m, pod in rollout.pods.items()}
    view = rollout.world.view()
    assert defer_migration_until_upgraded(rollout.spec, view, outdated=True) == rollout.spec
    assert (
        defer_migration_until_upgraded(rollout.spec, change_all(view, version="8.1.9"), outdated=True) == rollout.spec
    )


def test_preview_predicts_deferred_migration() -> None:
    rollout = old_cluster(3)
    four, view = spec_from(rollout, 4), rollout.world.view()
    assert migration_waits_for_rollout(four, view, NEW)
    assert not migration_waits_for_rollout(four, view, "8.1.9"), "same minor version"
    assert not migration_waits_for_rollout(four, view, ""), "unknown version"
    assert not migration_waits_for_rollout(spec_from(rollout, 2), view, NEW), "a departing shard is drained first"
    # After an interrupted update, the new shard is already running.
    rollout.set_spec(four, NEW)
    rollout.reconcile()
    assert migration_waits_for_rollout(rollout.spec, rollout.world.view(), NEW)


def test_departing_shard_is_drained_before_upgrade() -> None:
    """Source and targets still run the old version, so the migration can be reverted."""
    rollout = old_cluster(4)
    rollout.set_spec(spec_from(rollout, 3), NEW)
    rollout.reconcile()
    assert not rollout.world.at(rollout.world.primary_of(0)).version.startswith("9")
    assert set(rollout.world.layout()) >= {3}
    assert not rollout.world.layout()[3]
    run_update(rollout)


def test_keep_slots_skips_migration_but_assigns_unowned_slots() -> None:
    rollout = old_cluster(3)
    spec = replace(spec_from(rollout, 4), keep_slots=True)
    rollout.world.change_spec(spec)
    assert not migrations(plan(rollout.world.spec, rollout.world.view()))
    rollout.world.at(Member(0, 0)).slots -= SlotSet.span(0, 9)
    reconcile(rollout)
    assert rollout.world.layout() == {**dict(enumerate(rollout.spec.layout)), 3: SlotSet()}


def reconcile(rollout: Rollout) -> None:
    for _ in range(50):
        if not isinstance(next_plan := plan(rollout.world.spec, rollout.world.view()), Steps):
            break
        for step in next_plan.actions:
            rollout.world.apply(step)
        rollout.world.settle()
    assert next_plan == Done()


@settings(max_examples=examples(quick=8, full=40))
@given(data=st.data(), before=st.integers(1, 3), replicas=st.integers(0, 1))
def test_update_finishes_after_any_interruption_and_spec_change(
    data: st.DataObject, before: int, replicas: int
) -> None:
    """This includes states in which slots were migrated to upgraded servers first."""
    rollout = old_cluster(before, replicas)
    rollout.set_spec(spec_from(rollout, data.draw(st.integers(1, 4), label="shards")), NEW)
    rollout.world.phases = lambda: data.draw(st.integers(0, PHASES))
    for _ in range(data.draw(st.integers(0, 12))):
        match data.draw(st.sampled_from(["plan", "moves first", "settle", "declare"])):
            case "plan":
                next_plan = rollout.plan()
            case "moves first":
                next_plan = plan(rollout.world.spec, rollout.world.view())
            case "settle":
                rollout.world.settle()
                continue
            case _:
                rollout.set_spec(spec_from(rollout, data.draw(st.integers(1, 4), label="shards")), NEW)
                continue
        if isinstance(next_plan, Steps):
            steps = random_subset(data, next_plan).actions if len(next_plan.actions) < 50 else next_plan.actions
            for step in steps:
                rollout.world.apply(step)
                rollout.world.check()
        elif isinstance(next_plan, Done) and not isinstance(step := rollout.next(), Finished):
            rollout.take(step)
    rollout.world.phases = lambda: PHASES
    rollout.world.new_run()
    rollout.world.settle()
    run_update(rollout)
