"""A version upgrade combined with scaling in one update, on real servers."""

import json
from collections.abc import Iterator
from dataclasses import replace

import pytest

from tests.dataplane import cluster_helpers
from tests.dataplane.writer import Writer
from tests.integration.operations.rollout_env import GOOD, RolloutEnv, preflight_inputs, rollout_envs
from tests.integration.providers.replication_env import STATUS
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Done
from valkeyctl.dataplane.view import ClusterView
from valkeyctl.operations.observe import canaries
from valkeyctl.operations.steps.progress import UpdateFailedError
from valkeyctl.providers.preflight import PreflightProvider

NEW = "r2"


@pytest.fixture
def older(fake: FakeApi) -> Iterator[RolloutEnv]:
    """Two shards of Valkey 8.1."""
    yield from rollout_envs(fake, 2, 1, "8.1")


def declare_newer(env: RolloutEnv, shards: int, version: str = "9.1") -> ClusterSpec:
    """Apply new Pod templates and start the new shards, as Pulumi does before `SlotAssignment` runs."""
    fleet = env.fleet
    fleet.version = version
    spec = ClusterSpec("sessions", shards, 1, planned_layout(shards, fleet.spec.layout), formed=True)
    new = [member for member in spec.members if member not in fleet.servers]
    if new:
        fleet.start(*new)
    for member in new:
        env.sets.publish(member, NEW)
    fleet.spec = spec
    env.sets.declare(NEW)
    return spec


def lines(env: RolloutEnv) -> set[str]:
    """Return the minor versions that the members of the spec run."""
    view = cluster_helpers.observe_once(env.fleet)
    return {view.nodes[member].version[:4] for member in env.fleet.spec.members}


@pytest.mark.core
@pytest.mark.slow
def test_upgrade_finishes_before_slots_migrate_to_new_shard(older: RolloutEnv) -> None:
    declare_newer(older, 3)
    with Writer(older.fleet) as writer:
        outs = older.update(workload_revision=NEW, version="9.1.2")
    assert outs["phase"] == "Ready"
    assert lines(older) == {"9.1."}
    assert writer.lost() == []
    assert_pods_were_replaced_first(older)


def test_new_code_is_rolled_out_before_slots_migrate_to_new_shard(older: RolloutEnv) -> None:
    """All Pods of a new shard have the new code, so a broken release would restart every copy of its keys."""
    declare_newer(older, 3, "8.1")
    older.update(workload_revision=NEW, version="8.1.8", code_version="new")
    assert_pods_were_replaced_first(older)


def test_new_containers_are_rolled_out_before_slots_migrate_to_new_shard(
    older: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(canaries, "running_s", lambda _pod, _now: 60)
    older.sets.pod_spec["initContainers"] = [{"name": "added"}]
    declare_newer(older, 3, "8.1")
    for member in older.fleet.spec.members:
        if member.shard < 2:
            older.fake.objects[f"{PODS}/sessions-{member}"]["spec"]["initContainers"] = [{"name": "removed"}]
    older.update(workload_revision=NEW, version="8.1.8", min_ready_s=60.0)
    assert_pods_were_replaced_first(older)


def assert_pods_were_replaced_first(env: RolloutEnv) -> None:
    done = env.applied_steps()
    last_replaced = max(i for i, line in enumerate(done) if "replaced Pod" in line)
    first_moved = min(i for i, line in enumerate(done) if "migrate slots" in line)
    assert last_replaced < first_moved, done


def migrate_before_upgrade(env: RolloutEnv) -> dict[str, str]:
    """Migrate slots to a new 9.1 shard while the others still run 8.1.

    Returns the keys that were written to the migrating slots.
    """
    before = env.fleet.spec.layout
    spec = declare_newer(env, 3)
    keys = cluster_helpers.write(env.fleet, Member(0, 0), spec.layout[2] & before[0])

    def until_new_shard_has_slots(spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
        return Done() if view.nodes[Member(2, 0)].slots else plan(spec, view)

    reconcile_cluster(
        spec,
        env.fleet.directory,
        env.fleet.dialer,
        deadline_s=cluster_helpers.DEADLINE_S,
        planner=until_new_shard_has_slots,
    )
    return keys


@pytest.mark.parametrize("shards", [2, 3], ids=["reverted", "resumed"])
def test_newer_shard_with_slots_does_not_block_upgrade(older: RolloutEnv, shards: int) -> None:
    keys = migrate_before_upgrade(older)
    older.fleet.spec = ClusterSpec("sessions", shards, 1, planned_layout(shards), formed=True)
    outs = older.update(workload_revision=NEW, version="9.1.2")
    assert outs["phase"] == "Ready"
    assert len(outs["layout"]) == shards
    assert lines(older) == {"9.1."}
    assert cluster_helpers.read(older.fleet, list(keys)) == keys


def test_upgrade_with_scale_out_is_revertible_until_old_pod_is_replaced(older: RolloutEnv) -> None:
    cluster_helpers.run(older.fleet, replace(declare_newer(older, 3), keep_slots=True))
    older.fake.objects[STATUS]["data"]["serverVersion"] = "8.1.8, 9.1.2"
    wanted = preflight_inputs(older, version="8.1.8", shards=2.0)
    assert PreflightProvider().check({}, wanted).failures == []
    refused = PreflightProvider().check({}, {**wanted, "shards": 3.0}).failures
    assert 'Set `version: "9.1"`' in refused[0].reason
    older.fleet.spec = ClusterSpec("sessions", 2, 1, planned_layout(2), formed=True)
    older.sets.declare(GOOD)
    older.fake.objects[STATUS]["data"]["contents.s2"] = json.dumps({"runId": "old", "hasKeys": True})
    assert older.update(version="8.1.8")["phase"] == "Ready"
    assert lines(older) == {"8.1."}
    assert not json.loads(older.fake.objects[STATUS]["data"]["contents.s2"])["hasKeys"], "a removed shard has no keys"


def test_reverting_version_after_migration_fails_with_remedy(older: RolloutEnv) -> None:
    migrate_before_upgrade(older)
    older.fleet.spec = ClusterSpec("sessions", 2, 1, planned_layout(2), formed=True)
    older.sets.declare(GOOD)
    with pytest.raises(UpdateFailedError) as raised:
        older.update(version="8.1.8")
    assert 'Run `pulumi up` with `version: "9.1"` and `shards: 2`' in str(raised.value)
