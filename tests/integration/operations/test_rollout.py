"""Rolling updates of a cluster, with real servers, a writing client and a fake API server."""

import re
import threading
from collections.abc import Iterator, Sequence

import pytest

from tests.dataplane.cluster_helpers import fail_over
from tests.dataplane.writer import Writer
from tests.integration.operations.rollout_env import (
    BAD,
    FIXED,
    GOOD,
    RolloutEnv,
    env,
    preflight_inputs,
    remove_last_replicas,
    rollout_envs,
    two_replicas,
)
from tests.integration.providers.replication_env import PASSWORD, STATUS
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, unschedulable, workload
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import BlockedError, ReconcileInterruptedError
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.steps.pods import watch as pod_watch
from valkeyctl.operations.steps.pods.repair import scale_down_drained_shards
from valkeyctl.operations.steps.progress import ProgressReporter, UpdateFailedError
from valkeyctl.operations.steps.rollout import evict, replacer
from valkeyctl.operations.steps.scale_in import replicas as scale_in
from valkeyctl.operations.topology import cluster as cluster_topology
from valkeyctl.providers.assignment import SlotAssignmentProvider
from valkeyctl.providers.preflight import PreflightProvider

__all__ = ["env", "two_replicas"]  # fixtures

NO_IMAGE = ("ImagePullBackOff", 'image "valkey:9.9" not found')
BAD_CONFIG = ("CrashLoopBackOff", "back-off restarting failed container; exited with 1 Error: FATAL CONFIG FILE ERROR")


@pytest.mark.core
def test_rollout_replaces_pods_in_order_without_losing_writes(
    env: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    env.sets.declare("r2")
    with Writer(env.fleet) as writer:
        outs = env.update(workload_revision="r2")
    assert outs["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {"r2"}
    assert env.rollout_steps() == [
        line
        for shard in range(3)
        for line in (
            f"s{shard}-1: replaced Pod",
            f"s{shard}-1: switch over from s{shard}-0 (CLUSTER FAILOVER)",
            f"s{shard}-0: replaced Pod",
        )
    ]
    assert outs["primaries"] == {f"s{shard}": f"sessions-s{shard}-1" for shard in range(3)}
    assert writer.lost() == []
    assert writer.acknowledged
    output = capsys.readouterr().err
    assert "5 of 6 Pods updated" in output
    assert "0 of 6 Pods updated" not in output
    assert PASSWORD not in output
    assert {path for method, path in env.fake.seen if method == "DELETE" and "/pods/" in path} == set(), (
        "Pods are evicted, not deleted"
    )


def test_outdated_pods_are_a_change_with_equal_inputs(env: RolloutEnv) -> None:
    assert env.changes() is False
    env.sets.declare("r2")
    news = env.inputs(workload_revision="r2")
    assert SlotAssignmentProvider().diff("id", {**env.outs, "workload_revision": "r2"}, news).changes is True
    env.update(workload_revision="r2")
    assert SlotAssignmentProvider().diff("id", env.outs, news).changes is False


def test_stuck_rollout_stops_at_first_pod_and_fixed_template_recovers(
    env: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    reason, message = NO_IMAGE
    env.sets.broken = lambda revision: NO_IMAGE if revision == BAD else ("", "")
    monkeypatch.setitem(pod_watch.STUCK_POD_TIMEOUT_S, reason, 0.5)
    monkeypatch.setattr(pod_watch, "POD_CHECK_INTERVAL_S", 0.2)
    env.sets.declare(BAD)
    with pytest.raises(UpdateFailedError) as raised:
        env.update(workload_revision=BAD)
    output = str(raised.value)
    assert "Pods cannot start: sessions-s0-1" in output, "the stuck Pod fails the update, not the timeout"
    assert f"sessions-s0-1: {reason} ({message})" in output
    assert "may fail to start if they restart before this is fixed: s0-0 (only reachable copy)" in output
    assert "s1-0 (primary)" in output
    assert list(env.sets.revisions().values()).count(BAD) == 1, "the rollout stops at the first Pod"

    # Another Pod is lost meanwhile, and comes back stuck as well.
    env.fake.remove(f"{PODS}/sessions-s1-1")
    while env.sets.revisions().get("sessions-s1-1") != BAD:
        pass
    env.sets.declare(FIXED)
    outs = env.update(workload_revision=FIXED)
    assert outs["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {FIXED}
    first = [line for line in env.rollout_steps() if "was not running" in line]
    assert first == [f"{member}: replaced Pod that was not running ({reason})" for member in ("s0-1", "s1-1")]


def test_crash_looping_pod_is_replaced_after_config_fix(env: RolloutEnv) -> None:
    """Live directives are not in the Pod template, so the revision is unchanged.

    A Pod keeps its initial config until its server accepts another.
    """
    env.sets.broken = lambda _revision: BAD_CONFIG
    env.fake.remove(f"{PODS}/sessions-s0-1")
    while "sessions-s0-1" not in env.sets.revisions():
        pass
    env.sets.broken = lambda _revision: ("", "")
    path = f"{PODS}/sessions-s0-1"
    crashes = env.fake.objects[path]
    running = [{"name": "server", "ready": False, "state": {"running": {}}}]
    env.fake.put(path, {**crashes, "status": {**crashes["status"], "containerStatuses": running}})
    threading.Timer(1.0, env.fake.put, (path, crashes)).start()
    changed = {"managedFields": [{"time": "2026-01-01T00:00:00Z"}, {"time": "2026-01-02T00:00:00Z"}]}
    env.fake.put("/api/v1/namespaces/valkey/configmaps/sessions-config", {"metadata": changed})
    assert env.update()["phase"] == "Ready"
    assert env.rollout_steps() == ["s0-1: replaced Pod that was not running (CrashLoopBackOff)"]


@pytest.mark.parametrize("version", ["8.1", "9.1"])
def test_rollout_interrupted_after_each_step_completes(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    record_steps = ProgressReporter.record_steps

    def record_and_interrupt(reporter: ProgressReporter, steps: Sequence[CompletedStep], **options: bool) -> None:
        record_steps(reporter, steps, **options)
        if any("replaced Pod" in step.message or "switch over" in step.message for step in steps):
            raise ReconcileInterruptedError("pulumi is gone")

    for cluster in rollout_envs(fake, 3, 1, version):
        cluster.sets.declare("r2")
        stops = 0
        with Writer(cluster.fleet) as writer:
            monkeypatch.setattr(ProgressReporter, "record_steps", record_and_interrupt)
            while stops < 20:
                try:
                    cluster.update(workload_revision="r2")
                except ReconcileInterruptedError:
                    stops += 1
                else:
                    break
        assert stops == 9, "per shard: the replica, the switchover and the former primary"
        assert set(cluster.sets.revisions().values()) == {"r2"}
        assert writer.lost() == []


def test_rollout_fails_if_pdb_never_allows_eviction(env: RolloutEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evict, "EVICTION_TIMEOUT_S", 1.0)
    env.fake.budget = lambda _path: "The disruption budget theirs needs 6 healthy pods and has 6 currently"
    env.sets.declare("r2")
    with pytest.raises(UpdateFailedError, match=r"sessions-s0-1 was refused for 1 s.*budget theirs") as raised:
        env.update(workload_revision="r2")
    assert "kubectl get pods" in str(raised.value)
    assert set(env.sets.revisions().values()) == {GOOD}


def test_rollout_stops_if_a_quota_would_reject_the_next_pod(env: RolloutEnv) -> None:
    """The quota has been lowered since the preview."""
    status = {"hard": {"pods": "5"}, "used": {"pods": "6"}}
    env.fake.put("/api/v1/namespaces/valkey/resourcequotas/team", {"spec": {}, "status": status})
    revision = {"data": {"spec": {"template": {"spec": {}}}}}
    env.fake.put(f"/apis/apps/v1/namespaces/valkey/controllerrevisions/{GOOD}", revision)
    env.sets.declare("r2")
    with pytest.raises(UpdateFailedError, match="stopped before Pod sessions-s0-1: ResourceQuota team has no room"):
        env.update(workload_revision="r2")
    assert set(env.sets.revisions().values()) == {GOOD}


def test_pending_pod_of_removed_shard_does_not_block_rollout(env: RolloutEnv) -> None:
    """An unschedulable scale-out is reverted together with a template change."""
    env.fake.put(f"{SETS}/sessions-s3", workload(3, replicas=1))
    env.fake.put(f"{PODS}/sessions-s3-0", unschedulable(3, 0, "0/3 nodes are available"))
    env.fake.budget = lambda _path: "The disruption budget sessions needs 6 healthy pods and has 6 currently"
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    lines = env.rollout_steps()
    assert lines[0] == "s0-1: replaced Pod"
    assert "switch over" in lines[1], "shards are still updated one at a time"


@pytest.mark.parametrize("runs", [True, False])
def test_shard_missing_from_pulumi_state_is_scaled_to_zero(
    env: RolloutEnv, capsys: pytest.CaptureFixture[str], *, runs: bool
) -> None:
    """An interrupted scale-out was reverted.

    The extra shard's Pods never become Ready, so the PDB would block all evictions.
    """
    orphan = Member(3, 0)
    env.fake.put(f"{SETS}/sessions-s3", workload(3, replicas=1))
    if runs:
        env.fleet.start(orphan)
        env.sets.publish(orphan, GOOD)
    else:
        env.fake.put(f"{PODS}/sessions-{orphan}", unschedulable(3, 0, "0/3 nodes are available"))
    capsys.readouterr()
    assert env.changes()
    assert "to do: scale StatefulSet sessions-s3 to 0" in capsys.readouterr().err
    env.update()
    assert env.fake.objects[f"{SETS}/sessions-s3"]["spec"]["replicas"] == 0
    env.fake.remove(f"{PODS}/sessions-s3-0")
    assert not env.changes()


def test_rollout_fails_if_controller_does_not_observe_generation(
    env: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replacer, "CONTROLLER_TIMEOUT_S", 0.5)
    monkeypatch.setattr(env.fake, "observe_workloads", lambda: None)
    one = env.fake.objects[f"{SETS}/sessions-s1"]
    one["metadata"]["generation"], one["status"]["observedGeneration"] = 2, 1
    with pytest.raises(UpdateFailedError, match="did not observe sessions-s1"):
        env.update(workload_revision="r2")


def test_pinned_primaries_are_applied_and_restored_after_failover(
    env: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    wanted = {"primary_ordinals": {"0": 1.0, "2": 1.0}}
    assert env.changes(**wanted)
    assert "to do: switch over from s0-0 to s0-1" in capsys.readouterr().err
    with Writer(env.fleet) as writer:
        outs = env.update(**wanted)
    assert outs["primaries"] == {"s0": "sessions-s0-1", "s1": "sessions-s1-0", "s2": "sessions-s2-1"}
    assert writer.lost() == []
    assert env.changes(**wanted) is False
    # The pinned primary dies, which causes a failover.
    env.fake.remove(f"{PODS}/sessions-s0-1")
    outs = env.update(**wanted)
    assert outs["primaries"]["s0"] == "sessions-s0-1", "the pinned primary is restored once it is in sync"
    assert outs["phase"] == "Ready"


#: All primaries are on one node, and another node of the same zone has a replica. A zone is a name's last letter.
CROWDED = {"s0-0": "n1a", "s1-0": "n1a", "s2-0": "n1a", "s0-1": "n2a", "s1-1": "n1b", "s2-1": "n1c"}
SPREAD = {"spread_primaries": ["zone", "node"]}


@pytest.fixture
def crowded(env: RolloutEnv) -> RolloutEnv:
    env.sets.nodes.update(CROWDED)
    for member, node in CROWDED.items():
        env.fake.objects[f"{PODS}/sessions-{member}"]["spec"]["nodeName"] = node
        labels = {"topology.kubernetes.io/zone": node[-1]}
        env.fake.put(f"/api/v1/nodes/{node}", {"metadata": {"labels": labels}})
    return env


@pytest.mark.core
def test_primaries_are_spread_over_zones_idempotently(crowded: RolloutEnv, capsys: pytest.CaptureFixture[str]) -> None:
    diff = SlotAssignmentProvider().diff("id", crowded.outs, crowded.inputs(**SPREAD))
    output = capsys.readouterr().err
    assert diff.changes
    for shard in (1, 2):
        assert f"to do: switch over from s{shard}-0 to s{shard}-1" in output
    with Writer(crowded.fleet) as writer:
        outs = crowded.update(**SPREAD)
    assert outs["primaries"] == {"s0": "sessions-s0-0", "s1": "sessions-s1-1", "s2": "sessions-s2-1"}
    assert writer.lost() == []
    assert crowded.changes(**SPREAD) is False
    before = crowded.rollout_steps()
    assert crowded.update(**SPREAD, timeout_s=61.0)["primaries"] == outs["primaries"]
    assert len(before) == 2
    assert crowded.rollout_steps() == [], "the second update changes nothing"


@pytest.mark.core
def test_colocated_primaries_are_no_drift_but_an_update_spreads_them(
    crowded: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    assert crowded.changes() is False
    assert "node n1a has 3 of 3 primaries" in capsys.readouterr().err
    SlotAssignmentProvider().diff("id", crowded.outs, crowded.inputs(automatic_switchover=True))
    assert capsys.readouterr().err.count("to do: switch over") == 2
    outs = crowded.update(automatic_switchover=True)
    assert outs["primaries"] == {"s0": "sessions-s0-0", "s1": "sessions-s1-1", "s2": "sessions-s2-1"}
    assert "zone a has every copy of shard 0" in capsys.readouterr().err


def test_primaries_are_spread_on_create_even_without_automatic_switchover(fake: FakeApi) -> None:
    """If a Pod starts late, its replica gets the slots, which can put two primaries on one node."""
    for cluster in rollout_envs(fake, 3, 1, nodes=CROWDED):
        spread = cluster.outs["primaries"]
        assert len({CROWDED[pod.removeprefix("sessions-")] for pod in spread.values()}) == 3
        assert cluster.changes() is False
        moved, primary_pod = next((shard, pod) for shard, pod in spread.items() if pod.endswith("-1"))
        fail_over(cluster.fleet, Member(int(moved[1:]), 0))
        outs = cluster.update(timeout_s=61.0)
        assert outs["primaries"] == {**spread, moved: f"{primary_pod[:-1]}0"}, "the failover is not reverted"


def test_rollout_spreads_primaries_only_at_the_end(crowded: RolloutEnv) -> None:
    crowded.update(**SPREAD)
    crowded.sets.declare("r2")
    with Writer(crowded.fleet) as writer:
        outs = crowded.update(workload_revision="r2", **SPREAD)
    assert outs["primaries"] == {"s0": "sessions-s0-1", "s1": "sessions-s1-1", "s2": "sessions-s2-1"}
    assert writer.lost() == []
    lines = crowded.rollout_steps()
    assert ["switch over" in line for line in lines[:9]] == [False, True, False] * 3, "the rollout ignores the spread"
    assert lines[9:] == [f"s{shard}-1: switch over from s{shard}-0 (CLUSTER FAILOVER)" for shard in (1, 2)]
    again = crowded.inputs(workload_revision="r2", **SPREAD)
    assert SlotAssignmentProvider().diff("id", crowded.outs, again).changes is False


def test_spread_falls_back_to_node_names_without_rbac(crowded: RolloutEnv, capsys: pytest.CaptureFixture[str]) -> None:
    crowded.fake.fault = lambda _method, path: 403 if "/nodes/" in path else None
    outs = crowded.update(**SPREAD)
    on = [CROWDED[pod.removeprefix("sessions-")] for pod in outs["primaries"].values()]
    assert len(set(on)) == 3
    assert "RBAC does not allow `get` on `nodes`" in capsys.readouterr().err
    assert crowded.changes(**SPREAD) is False


@pytest.mark.core
def test_scale_in_switches_over_from_departing_primary(
    two_replicas: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    two_replicas.update(primary_ordinals={"1": 2.0})
    olds, news = preflight_inputs(two_replicas, replicas=2.0), preflight_inputs(two_replicas, replicas=1.0)
    assert PreflightProvider().diff("id", olds, news).changes
    assert "to do: switch over from s1-2 to a replica" in capsys.readouterr().err
    with Writer(two_replicas.fleet) as writer:
        PreflightProvider().update("id", olds, news)
    role = str(two_replicas.fleet.execute(Member(1, 2), "INFO", "replication"))
    assert "role:slave" in role
    assert writer.lost() == []
    # The diff persists until all StatefulSets are scaled down, because an update may be interrupted between two.
    assert PreflightProvider().diff("id", news, news).changes


@pytest.mark.parametrize("missing", ["the status", "another shard's StatefulSet"])
def test_scale_in_switches_over_despite_missing_objects(two_replicas: RolloutEnv, missing: str) -> None:
    two_replicas.update(primary_ordinals={"1": 2.0})
    del two_replicas.fake.objects[STATUS if missing == "the status" else f"{SETS}/sessions-s0"]
    remove_last_replicas(two_replicas)
    assert "role:slave" in str(two_replicas.fleet.execute(Member(1, 2), "INFO", "replication"))


def test_scale_in_fails_if_statefulsets_cannot_be_read(
    two_replicas: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    two_replicas.update(primary_ordinals={"1": 2.0})
    monkeypatch.setattr(scale_in, "WRITE_RETRY_S", 0.5)
    two_replicas.fake.fault = lambda method, path: 503 if method == "GET" and "/statefulsets" in path else None
    with pytest.raises(KubeError):
        remove_last_replicas(two_replicas)


def test_scale_in_is_blocked_without_remaining_in_sync_replica(
    two_replicas: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    two_replicas.update(primary_ordinals={"1": 2.0})
    monkeypatch.setattr(scale_in, "SCALE_IN_TIMEOUT_S", 2.0)
    for ordinal in (0, 1):
        two_replicas.fleet.servers[Member(1, ordinal)].freeze()
    try:
        with pytest.raises(BlockedError, match="healthy disk is in sync with s1-2"):
            remove_last_replicas(two_replicas)
    finally:
        for ordinal in (0, 1):
            two_replicas.fleet.servers[Member(1, ordinal)].thaw()


@pytest.mark.core
def test_minor_downgrade_is_refused_in_preview(env: RolloutEnv) -> None:
    failures = PreflightProvider().check({}, preflight_inputs(env, version="8.1.8")).failures
    assert len(failures) == 1
    assert re.search(r"cannot downgrade from Valkey 9\.1\S* to 8\.1\.8", failures[0].reason)
    assert 'Set `version: "9.1"`' in failures[0].reason
    assert PreflightProvider().check({}, preflight_inputs(env, version="9.1.1")).failures == [], (
        "a patch downgrade is allowed"
    )
    assert PreflightProvider().check({}, preflight_inputs(env, version=None)).failures == [], (
        "an unknown version is allowed"
    )


def test_stale_newer_version_in_status_is_not_a_downgrade(env: RolloutEnv) -> None:
    env.fake.objects[STATUS]["data"]["serverVersion"] = "9.1.0, 10.0.1"
    assert PreflightProvider().check({}, preflight_inputs(env, version="9.1.2")).failures == [], "no server runs 10.0"


def test_reverting_interrupted_upgrade_is_refused_as_downgrade(env: RolloutEnv) -> None:
    """The status only records the version at the end of the last completed update."""
    env.fake.objects[STATUS]["data"]["serverVersion"] = "8.1.8"
    olds, news = preflight_inputs(env, version="9.1.2"), preflight_inputs(env, version="8.1.8")
    (failure,) = PreflightProvider().check(olds, news).failures
    assert re.search(r"cannot downgrade from Valkey 9\.1\S* to 8\.1\.8", failure.reason)
    for server in env.fleet.servers.values():
        server.freeze()
    try:
        assert PreflightProvider().check(olds, news).failures == [], "no server reports the newer version"
    finally:
        for server in env.fleet.servers.values():
            server.thaw()


def test_failing_sidecar_stops_rollout_at_first_pod(env: RolloutEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    crashing = {"name": "proxy", "ready": False, "state": {"waiting": {"reason": "CrashLoopBackOff"}}}
    env.sets.sidecars = lambda revision: [crashing] if revision == BAD else []
    monkeypatch.setitem(pod_watch.STUCK_POD_TIMEOUT_S, "CrashLoopBackOff", 3.0)
    env.sets.declare(BAD)
    with pytest.raises(UpdateFailedError, match="container proxy: CrashLoopBackOff") as raised:
        env.update(workload_revision=BAD)
    assert "-c proxy" in raised.value.remedy
    assert env.rollout_steps() == ["s0-1: replaced Pod"]

    # The unready Pod uses up the budget, which must not block the fix.
    def budget(_path: str) -> str:
        return "The disruption budget sessions needs 5 healthy pods" if BAD in env.sets.revisions().values() else ""

    env.fake.budget = budget
    env.sets.declare(FIXED)
    assert env.update(workload_revision=FIXED)["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {FIXED}


def test_configuration_warning_is_a_condition_with_one_event(env: RolloutEnv) -> None:
    def events() -> list[int]:
        return [
            item["count"] for item in list(env.fake.objects.values()) if item.get("reason") == "GracePeriodTooShort"
        ]

    condition = {"type": "ConfigurationWarning", "status": "True", "reason": "GracePeriodTooShort"}
    for message in ("is 5", "is 6"):
        assert condition in env.update(warnings={"GracePeriodTooShort": message})["conditions"]
        assert message in env.fake.objects[STATUS]["data"]["conditions"]
        assert events() == [1]
    assert condition not in env.update()["conditions"]
    assert "ConfigurationWarning" not in env.fake.objects[STATUS]["data"]["conditions"]


@pytest.fixture
def no_replicas(fake: FakeApi) -> Iterator[RolloutEnv]:
    yield from rollout_envs(fake, 2, 0)


def test_drained_shard_is_scaled_down_to_make_room_for_new_replica(
    no_replicas: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two shards without replicas become one with a replica, and no more than two Pods fit."""
    fleet, sets, left, new = no_replicas.fleet, no_replicas.sets, Member(1, 0), Member(0, 1)
    no_replicas.fake.put(f"{PODS}/sessions-{new}", unschedulable(0, 1, "0/3 nodes are available"))
    fleet.spec = ClusterSpec("sessions", 1, 1, planned_layout(1), formed=True)
    sets.declare(GOOD)

    def scale_down_and_schedule(
        directory: MemberDiscovery, state: ClusterState, **options: float
    ) -> list[CompletedStep]:
        steps = scale_down_drained_shards(directory, state, **options)
        if steps:
            no_replicas.fake.remove(f"{PODS}/sessions-{left}")
            fleet.servers[left].kill()
            fleet.start(new)
            sets.publish(new, GOOD)
        return steps

    monkeypatch.setattr(cluster_topology, "scale_down_drained_shards", scale_down_and_schedule)
    assert no_replicas.update()["phase"] == "Ready"
