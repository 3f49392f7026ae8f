"""Failures of other Pods while a rollout or a scale-in is waiting."""

import time

import pytest

from tests.dataplane import cluster_helpers
from tests.integration.operations.rollout_env import RolloutEnv, env, remove_last_replicas, two_replicas
from tests.unit.kube.pod_builders import PODS
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.cluster.rollout import plan_roles
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.view import ClusterView
from valkeyctl.operations.steps.rollout import evict, servers
from valkeyctl.operations.steps.scale_in import replicas as scale_in

__all__ = ["env", "two_replicas"]

REFUSAL = "The disruption budget sessions needs 5 healthy pods and has 5 currently"


def recreate_empty(env: RolloutEnv, *members: Member) -> None:
    """Delete Pods without volumes, and wait until all are recreated."""
    before = len(env.sets.made)
    for member in members:
        env.fake.remove(f"{PODS}/sessions-{member}")
    while not set(members) <= {*env.sets.made[before:]}:
        time.sleep(0.02)


def test_last_copy_is_not_evicted_if_primary_dies_during_pdb_wait(env: RolloutEnv) -> None:
    written = cluster_helpers.write(env.fleet, Member(1, 0), env.fleet.spec.layout[1])
    lost: list[str] = []

    def budget(path: str) -> str:
        if lost or not path.endswith("s1-1"):
            return ""
        lost.append(path)
        env.fleet.servers[Member(1, 0)].kill()  # Its node is gone, and the Pod still counts as Ready.
        return REFUSAL

    env.fake.budget = budget
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert lost
    assert cluster_helpers.read(env.fleet, list(written)) == written


def test_rollout_finishes_although_its_watches_deliver_nothing(env: RolloutEnv) -> None:
    env.fake.stalled = True
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert sorted(env.sets.made) == sorted(env.fleet.spec.members)


def test_empty_replica_is_rejoined_during_pdb_wait(env: RolloutEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evict, "EVICTION_TIMEOUT_S", 15.0)
    empty, lost, healed = Member(2, 1), list[str](), list[str]()

    def budget(path: str) -> str:
        if not lost:
            lost.append(path)
            env.fake.remove(f"{PODS}/sessions-{empty}")
        elif healed or (empty in env.sets.made and "known_nodes:6" in str(env.fleet.execute(empty, "CLUSTER", "INFO"))):
            healed.append(path)
            return ""
        return REFUSAL

    env.fake.budget = budget
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"


def test_empty_replica_is_rejoined_during_switchover(env: RolloutEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servers, "SWITCHOVER_TIMEOUT_S", 15.0)
    lost: list[Member] = []

    def planned(spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
        if not lost:
            lost.append(Member(2, 1))
            recreate_empty(env, *lost)
        return plan_roles(spec, view)

    monkeypatch.setattr(servers, "plan_roles", planned)
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert lost


def test_empty_remaining_members_are_resynced_before_scale_in(
    two_replicas: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scale_in, "SCALE_IN_TIMEOUT_S", 20.0)
    two_replicas.update(primary_ordinals={"1": 2.0})
    written = cluster_helpers.write(two_replicas.fleet, Member(1, 2), two_replicas.fleet.spec.layout[1])
    recreate_empty(two_replicas, Member(1, 0), Member(1, 1))
    remove_last_replicas(two_replicas)
    assert "role:slave" in str(two_replicas.fleet.execute(Member(1, 2), "INFO", "replication"))
    assert cluster_helpers.read(two_replicas.fleet, list(written)) == written
