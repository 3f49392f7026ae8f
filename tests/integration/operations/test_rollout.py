"""Rolls end to end, but for Kubernetes and Pulumi: real servers under a writer, an API server in this process."""

from __future__ import annotations

import base64
import json
import re
import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.dataplane.cluster_helpers import fail_over
from tests.dataplane.servers import NODE_TIMEOUT_MS, PORT, Fleet
from tests.dataplane.writer import Writer
from tests.integration.operations.stateful_sets import StatefulSets
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, unschedulable, workload
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.slots import planned_layout
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.kube.discovery import MemberDiscovery
from valkeyctl.kube.errors import KubeError
from valkeyctl.operations import pod_wait, rollout
from valkeyctl.operations.pod_wait import scale_down_drained_shards
from valkeyctl.operations.preflight import steps as preflight_steps
from valkeyctl.operations.progress import ProgressReporter, UpdateFailedError
from valkeyctl.operations.topology import cluster as cluster_topology
from valkeyctl.providers.assignment import SlotAssignmentProvider
from valkeyctl.providers.preflight import PreflightProvider

PASSWORD = "very-secret-password"  # noqa: S105 - of these servers alone
SECRET = "/api/v1/namespaces/valkey/secrets/sessions-auth"  # noqa: S105 - a path
STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"
GOOD, BAD, BETTER = "r1", "bad", "r3"
NO_IMAGE = ("ImagePullBackOff", 'image "valkey:9.9" not found')
REFUSES = ("CrashLoopBackOff", "back-off restarting failed container; exited with 1 Error: FATAL CONFIG FILE ERROR")


@dataclass
class RolloutEnv:
    """A formed instance with its Pods, the resource's state, and who makes Pods anew."""

    fake: FakeApi
    fleet: Fleet
    sets: StatefulSets
    outs: dict[str, Any] = field(default_factory=dict[str, Any])

    def inputs(self, **more: Any) -> dict[str, Any]:
        declared = {
            "kubeconfig": self.fake.kubeconfig,
            "transport": "direct",
            "owner": "acme/valkey/prod/sessions",
            "namespace": "valkey",
            "instance": "sessions",
            "shards": float(self.fleet.spec.shards),
            "replicas": float(self.fleet.spec.replicas),
            "port": float(PORT),
            "timeout_s": 60.0,
            "node_timeout_ms": float(NODE_TIMEOUT_MS),
            "credentials": {"user": None, "secretName": "sessions-auth", "key": "password"},
            "workload_revision": GOOD,
            **more,
        }
        checked = SlotAssignmentProvider().check(self.outs, declared)
        assert checked.failures == []
        return checked.inputs

    def create(self) -> None:
        made = SlotAssignmentProvider().create(self.inputs())
        self.outs = made.outs or {}

    def update(self, **more: Any) -> dict[str, Any]:
        self.outs = SlotAssignmentProvider().update("valkey/sessions", self.outs, self.inputs(**more)).outs or {}
        return self.outs

    def applied_steps(self) -> list[str]:
        return json.loads(self.fake.objects[STATUS]["data"]["done"])

    def rollout_steps(self) -> list[str]:
        """What a roll did, in its order."""
        return [line for line in self.applied_steps() if "replaced Pod" in line or "switch over" in line]


def rollout_envs(
    fake: FakeApi,
    shards: int,
    replicas: int,
    line: str = "9.1",
    nodes: Mapping[str, str] | None = None,
    *,
    volumes: bool = False,
) -> Iterator[RolloutEnv]:
    fake.put(SECRET, {"data": {"password": base64.b64encode(PASSWORD.encode()).decode()}})
    spec = Spec("sessions", shards, replicas, planned_layout(shards))
    options = {"appendonly": "yes"} if volumes else {}
    with Fleet(spec, line, options, password=PASSWORD, namespace="valkey") as fleet:
        fleet.start()
        sets = StatefulSets(fake, fleet, volumes=volumes)
        sets.nodes.update(nodes or {})
        sets.declare(GOOD)
        for member in fleet.spec.members:
            sets.publish(member, GOOD)
        env = RolloutEnv(fake, fleet, sets)
        env.create()
        with sets:
            yield env


@pytest.fixture
def env(fake: FakeApi) -> Iterator[RolloutEnv]:
    yield from rollout_envs(fake, 3, 1)


@pytest.mark.core
def test_every_pod_is_replaced_in_order_and_no_write_is_lost(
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
    told = capsys.readouterr().err
    assert "5 of 6 Pods updated" in told
    assert PASSWORD not in told
    assert {path for method, path in env.fake.seen if method == "DELETE" and "/pods/" in path} == set(), "evicted"


@pytest.mark.core
def test_a_preview_tells_what_will_be_replaced_in_which_order(
    env: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    found = SlotAssignmentProvider().diff("id", env.outs, env.inputs(workload_revision="r2"))
    assert found.changes
    assert (
        "to do: replace Pods of shard 0: s0-1, then switch over from s0-0 to s0-1, then s0-0" in capsys.readouterr().err
    )


def test_outdated_pods_are_a_change_with_equal_inputs(env: RolloutEnv) -> None:
    assert SlotAssignmentProvider().diff("id", env.outs, env.inputs()).changes is False
    env.sets.declare("r2")
    news = env.inputs(workload_revision="r2")
    assert SlotAssignmentProvider().diff("id", {**env.outs, "workload_revision": "r2"}, news).changes is True
    env.update(workload_revision="r2")
    assert SlotAssignmentProvider().diff("id", env.outs, news).changes is False


@pytest.mark.parametrize("why", [NO_IMAGE, REFUSES], ids=["no image", "a refused setting"])
def test_a_stuck_roll_stops_at_the_first_pod_and_a_corrected_one_mends_it_though_another_was_lost(
    env: RolloutEnv, monkeypatch: pytest.MonkeyPatch, why: tuple[str, str]
) -> None:
    env.sets.broken = lambda revision: why if revision == BAD else ("", "")
    monkeypatch.setitem(pod_wait.STUCK_POD_TIMEOUT_S, why[0], 0.5)
    monkeypatch.setattr(pod_wait, "POD_CHECK_INTERVAL_S", 0.2)
    env.sets.declare(BAD)
    with pytest.raises(UpdateFailedError) as raised:
        env.update(workload_revision=BAD)
    told = str(raised.value)
    assert "Pods cannot start: sessions-s0-1" in told, "it ended over that, and not when its time was up"
    assert f"sessions-s0-1: {why[0]} ({why[1]})" in told
    assert "will fail to start if they restart before this is fixed: s0-0 (only reachable copy)" in told
    assert "s1-0 (primary)" in told
    assert list(env.sets.revisions().values()).count(BAD) == 1, "it stopped at the first Pod"

    # Another Pod is lost meanwhile, and comes back stuck as well.
    env.fake.remove(f"{PODS}/sessions-s1-1")
    while env.sets.revisions().get("sessions-s1-1") != BAD:
        pass
    env.sets.declare(BETTER)
    outs = env.update(workload_revision=BETTER)
    assert outs["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {BETTER}
    first = [line for line in env.rollout_steps() if "was not running" in line]
    assert first == [f"{member}: replaced Pod that was not running ({why[0]})" for member in ("s0-1", "s1-1")]


def test_a_server_that_refused_a_setting_gets_a_new_pod_once_that_is_corrected(env: RolloutEnv) -> None:
    """Of what running servers are told the template has nothing, so it is the same; and a Pod keeps what it began with,
    until a server has taken something else.
    """
    env.sets.broken = lambda _revision: REFUSES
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


def test_a_roll_that_was_stopped_goes_on(env: RolloutEnv) -> None:
    env.sets.declare("r2")
    env.sets.broken = lambda _revision: ("PodInitializing", "") if len(env.sets.made) >= 3 else ("", "")
    with pytest.raises(UpdateFailedError):
        env.update(workload_revision="r2", timeout_s=15.0)
    assert sorted(env.sets.revisions().values()) == [GOOD] * 3 + ["r2"] * 3, "two are new, and one is stuck"
    env.sets.broken = lambda _revision: ("", "")
    for path in [f"{PODS}/{name}" for name in env.sets.revisions()]:
        if not env.fake.objects[path]["status"].get("podIP"):
            env.fake.remove(path)
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {"r2"}


@pytest.mark.parametrize("version", ["8.1", "9.1"])
def test_a_roll_that_is_stopped_after_each_step_is_finished(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    keep = ProgressReporter.record_steps

    def keep_and_stop(account: ProgressReporter, steps: Sequence[CompletedStep]) -> None:
        keep(account, steps)
        if any("replaced Pod" in step.message or "switch over" in step.message for step in steps):
            raise ReconcileInterruptedError("pulumi is gone")

    for env in rollout_envs(fake, 3, 1, version):
        env.sets.declare("r2")
        stops = 0
        with Writer(env.fleet) as writer:
            monkeypatch.setattr(ProgressReporter, "record_steps", keep_and_stop)
            while stops < 20:
                try:
                    env.update(workload_revision="r2")
                except ReconcileInterruptedError:
                    stops += 1
                else:
                    break
        assert stops == 9, "in each shard the replica, the role, and the former primary"
        assert set(env.sets.revisions().values()) == {"r2"}
        assert writer.lost() == []


def test_a_budget_is_waited_for_and_said(
    env: RolloutEnv, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(rollout, "REPORT_REFUSAL_AFTER_S", 0.2)
    asked: list[str] = []

    def budget(path: str) -> str:
        asked.append(path)
        return "The disruption budget sessions needs 5 healthy pods and has 5 currently" if len(asked) < 4 else ""

    env.fake.budget = budget
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert asked[:4] == [f"{PODS}/sessions-s0-1"] * 4
    assert "waiting to evict Pod sessions-s0-1: " in capsys.readouterr().err


def test_a_budget_that_never_agrees_ends_it(env: RolloutEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rollout, "EVICTION_TIMEOUT_S", 1.0)
    env.fake.budget = lambda _path: "The disruption budget theirs needs 6 healthy pods and has 6 currently"
    env.sets.declare("r2")
    with pytest.raises(UpdateFailedError, match=r"sessions-s0-1 was refused for 1 s.*budget theirs") as raised:
        env.update(workload_revision="r2")
    assert "kubectl get pods" in str(raised.value)
    assert set(env.sets.revisions().values()) == {GOOD}


def test_a_pod_that_leaves_and_never_started_uses_up_no_budget(env: RolloutEnv) -> None:
    """A scale-out whose Pods fit nowhere is taken back, with smaller ones for those that stay."""
    env.fake.put(f"{SETS}/sessions-s3", workload(3, replicas=1))
    env.fake.put(f"{PODS}/sessions-s3-0", unschedulable(3, 0, "0/3 nodes are available"))
    env.fake.budget = lambda _path: "The disruption budget sessions needs 6 healthy pods and has 6 currently"
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    lines = env.rollout_steps()
    assert lines[0] == "s0-1: replaced Pod"
    assert "switch over" in lines[1], "one shard after the other all the same"


@pytest.fixture
def single(fake: FakeApi) -> Iterator[RolloutEnv]:
    yield from rollout_envs(fake, 2, 0)


def test_shards_leave_though_the_replicas_that_need_their_room_arent_there(
    single: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two shards without replicas become one with a replica, and no more than two Pods fit."""
    fleet, sets, left, new = single.fleet, single.sets, Member(1, 0), Member(0, 1)
    single.fake.put(f"{PODS}/sessions-{new}", unschedulable(0, 1, "0/3 nodes are available"))
    fleet.spec = Spec("sessions", 1, 1, planned_layout(1), formed=True)
    sets.declare(GOOD)

    def then_it_fits(directory: MemberDiscovery, k: ClusterState, **how: float) -> list[CompletedStep]:
        told = scale_down_drained_shards(directory, k, **how)
        if told:
            single.fake.remove(f"{PODS}/sessions-{left}")
            fleet.servers[left].kill()
            fleet.start(new)
            sets.publish(new, GOOD)
        return told

    monkeypatch.setattr(cluster_topology, "scale_down_drained_shards", then_it_fits)
    assert single.update()["phase"] == "Ready"


@pytest.mark.parametrize("runs", [True, False])
def test_a_shard_that_pulumi_does_not_know_stops_running(
    env: RolloutEnv, capsys: pytest.CaptureFixture[str], *, runs: bool
) -> None:
    """An `up` was killed as it made one more, and was taken back. With its Pods, which are never ready, no other may be
    evicted.
    """
    stray = Member(3, 0)
    env.fake.put(f"{SETS}/sessions-s3", workload(3, replicas=1))
    if runs:
        env.fleet.start(stray)
        env.sets.publish(stray, GOOD)
    else:
        env.fake.put(f"{PODS}/sessions-{stray}", unschedulable(3, 0, "0/3 nodes are available"))
    capsys.readouterr()
    assert SlotAssignmentProvider().diff("id", env.outs, env.inputs()).changes
    assert "to do: scale StatefulSet sessions-s3 to 0" in capsys.readouterr().err
    env.update()
    assert env.fake.objects[f"{SETS}/sessions-s3"]["spec"]["replicas"] == 0
    env.fake.remove(f"{PODS}/sessions-s3-0")
    assert not SlotAssignmentProvider().diff("id", env.outs, env.inputs()).changes


def test_several_shards_at_a_time_though_the_own_budget_allows_one(env: RolloutEnv) -> None:
    def budget(path: str) -> str:
        others = {name for name in env.sets.revisions() if name != path.rpartition("/")[2]}
        return "" if len(others) == 5 else "The disruption budget sessions needs 5 healthy pods and has 5 currently"

    env.fake.budget = budget
    env.sets.declare("r2")
    env.update(workload_revision="r2", parallel_shards=3.0)
    lines = env.rollout_steps()
    assert lines[:3] == [f"s{shard}-1: replaced Pod" for shard in range(3)]
    assert all("switch over" in line for line in lines[3:6])
    assert set(env.sets.revisions().values()) == {"r2"}


def test_a_controller_that_takes_no_notice_is_told_of(env: RolloutEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rollout, "CONTROLLER_TIMEOUT_S", 0.5)
    one = env.fake.objects[f"{SETS}/sessions-s1"]
    one["metadata"]["generation"], one["status"]["observedGeneration"] = 2, 1
    with pytest.raises(UpdateFailedError, match="did not observe sessions-s1"):
        env.update(workload_revision="r2")


def test_roles_go_where_they_are_declared_and_come_back_after_an_incident(
    env: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    wanted = {"primary_ordinals": {"0": 1.0, "2": 1.0}}
    assert SlotAssignmentProvider().diff("id", env.outs, env.inputs(**wanted)).changes
    assert "to do: switch over from s0-0 to s0-1" in capsys.readouterr().err
    with Writer(env.fleet) as writer:
        outs = env.update(**wanted)
    assert outs["primaries"] == {"s0": "sessions-s0-1", "s1": "sessions-s1-0", "s2": "sessions-s2-1"}
    assert writer.lost() == []
    assert SlotAssignmentProvider().diff("id", env.outs, env.inputs(**wanted)).changes is False
    # An incident: the server of a declared primary dies, and the other takes over.
    env.fake.remove(f"{PODS}/sessions-s0-1")
    outs = env.update(**wanted)
    assert outs["primaries"]["s0"] == "sessions-s0-1", "as declared, once it is in sync"
    assert outs["phase"] == "Ready"


def test_a_role_that_is_elsewhere_is_something_to_do_and_no_fault(env: RolloutEnv) -> None:
    outs = env.update(primary_ordinals={"1": 0.0})
    fail_over(env.fleet, Member(1, 1))
    seen = outs
    while (seen["primaries"] or {}).get("s1") != "sessions-s1-1" or seen["phase"] != "Ready":
        seen = SlotAssignmentProvider().read("valkey/sessions", outs).outs or {}
    assert SlotAssignmentProvider().diff("id", seen, env.inputs(primary_ordinals={"1": 0.0})).changes is True


# --- roles that are spread -------------------------------------------------------------------------------------------

#: All primaries are on one node, and another node of the same zone has a replica. A zone is a name's last letter.
CROWDED = {"s0-0": "n1a", "s1-0": "n1a", "s2-0": "n1a", "s0-1": "n2a", "s1-1": "n1b", "s2-1": "n1c"}
SPREAD = {"spread_primaries": True}


@pytest.fixture
def crowded(env: RolloutEnv) -> RolloutEnv:
    env.sets.nodes.update(CROWDED)
    for member, node in CROWDED.items():
        env.fake.objects[f"{PODS}/sessions-{member}"]["spec"]["nodeName"] = node
        labels = {"topology.kubernetes.io/zone": node[-1]}
        env.fake.put(f"/api/v1/nodes/{node}", {"metadata": {"labels": labels}})
    return env


@pytest.mark.core
def test_roles_are_spread_over_zones_and_once_they_are_nothing_moves(
    crowded: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    found = SlotAssignmentProvider().diff("id", crowded.outs, crowded.inputs(**SPREAD))
    told = capsys.readouterr().err
    assert found.changes
    for shard in (1, 2):
        assert f"to do: switch over from s{shard}-0 to s{shard}-1" in told
    with Writer(crowded.fleet) as writer:
        outs = crowded.update(**SPREAD)
    assert outs["primaries"] == {"s0": "sessions-s0-0", "s1": "sessions-s1-1", "s2": "sessions-s2-1"}
    assert writer.lost() == []
    assert SlotAssignmentProvider().diff("id", crowded.outs, crowded.inputs(**SPREAD)).changes is False
    before = crowded.rollout_steps()
    assert crowded.update(**SPREAD, timeout_s=61.0)["primaries"] == outs["primaries"]
    assert len(before) == 2
    assert crowded.rollout_steps() == [], "the second one moved nothing"


def test_a_cluster_is_spread_by_the_up_that_forms_it_and_later_as_it_is_declared(fake: FakeApi) -> None:
    """Seen: a Pod started late, its replica got the slots, and two of three primaries were on one node."""
    for env in rollout_envs(fake, 3, 1, nodes=CROWDED):
        spread = env.outs["primaries"]
        assert len({CROWDED[pod.removeprefix("sessions-")] for pod in spread.values()}) == 3
        assert SlotAssignmentProvider().diff("id", env.outs, env.inputs()).changes is False
        moved, there = next((shard, pod) for shard, pod in spread.items() if pod.endswith("-1"))
        fail_over(env.fleet, Member(int(moved[1:]), 0))
        outs = env.update(timeout_s=61.0)
        assert outs["primaries"] == {**spread, moved: f"{there[:-1]}0"}, "it stays where a failover has put it"


def test_roles_are_spread_again_after_an_incident(crowded: RolloutEnv, capsys: pytest.CaptureFixture[str]) -> None:
    outs = crowded.update(**SPREAD)
    fail_over(crowded.fleet, Member(2, 0))
    seen = outs
    while (seen["primaries"] or {}).get("s2") != "sessions-s2-0" or seen["phase"] != "Ready":
        seen = SlotAssignmentProvider().read("valkey/sessions", outs).outs or {}
    capsys.readouterr()
    assert SlotAssignmentProvider().diff("id", seen, crowded.inputs(**SPREAD)).changes is True
    assert "to do: switch over from s2-0 to s2-1" in capsys.readouterr().err
    assert crowded.update(**SPREAD)["primaries"] == outs["primaries"]


def test_named_roles_go_first_and_ordinal_zero_where_that_is_as_good(crowded: RolloutEnv) -> None:
    outs = crowded.update(**SPREAD, prefer_ordinal_zero=True, primary_ordinals={"1": 0.0})
    # s1-0 holds the zone a, so that s0, both members of which are there, is one too many whatever it does.
    assert outs["primaries"] == {"s0": "sessions-s0-1", "s1": "sessions-s1-0", "s2": "sessions-s2-1"}


def test_a_roll_spreads_roles_only_at_its_end(crowded: RolloutEnv) -> None:
    crowded.update(**SPREAD)
    crowded.sets.declare("r2")
    with Writer(crowded.fleet) as writer:
        outs = crowded.update(workload_revision="r2", **SPREAD)
    assert outs["primaries"] == {"s0": "sessions-s0-1", "s1": "sessions-s1-1", "s2": "sessions-s2-1"}
    assert writer.lost() == []
    lines = crowded.rollout_steps()
    assert ["switch over" in line for line in lines[:9]] == [False, True, False] * 3, "the roll goes by what it needs"
    assert lines[9:] == [f"s{shard}-1: switch over from s{shard}-0 (CLUSTER FAILOVER)" for shard in (1, 2)]
    again = crowded.inputs(workload_revision="r2", **SPREAD)
    assert SlotAssignmentProvider().diff("id", crowded.outs, again).changes is False


def test_who_may_not_read_nodes_has_roles_spread_over_them_by_name(
    crowded: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    crowded.fake.fault = lambda _method, path: 403 if "/nodes/" in path else None
    outs = crowded.update(**SPREAD)
    on = [CROWDED[pod.removeprefix("sessions-")] for pod in outs["primaries"].values()]
    assert len(set(on)) == 3
    assert "RBAC does not allow `get` on `nodes`" in capsys.readouterr().err
    assert SlotAssignmentProvider().diff("id", crowded.outs, crowded.inputs(**SPREAD)).changes is False


# --- fewer replicas --------------------------------------------------------------------------------------------------


@pytest.fixture
def wide(fake: FakeApi) -> Iterator[RolloutEnv]:
    yield from rollout_envs(fake, 3, 2)


def preflight_inputs(env: RolloutEnv, **more: Any) -> dict[str, Any]:
    inputs = {key: value for key, value in env.inputs().items() if key not in ("layout", "workload_revision")}
    return {**inputs, "objects": [], "storage": None, "settings": None, "version": "9.1.2", **more}


@pytest.mark.core
def test_a_primary_that_is_to_go_hands_over_before_anything_shrinks(
    wide: RolloutEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    wide.update(primary_ordinals={"1": 2.0})
    olds, news = preflight_inputs(wide, replicas=2.0), preflight_inputs(wide, replicas=1.0)
    assert PreflightProvider().diff("id", olds, news).changes
    assert "to do: switch over from s1-2 to a replica" in capsys.readouterr().err
    with Writer(wide.fleet) as writer:
        PreflightProvider().update("id", olds, news)
    role = str(wide.fleet.ask(Member(1, 2), "INFO", "replication"))
    assert "role:slave" in role
    assert writer.lost() == []
    # Until the StatefulSets have shrunk, it is looked at again: an `up` may have been killed between two of them.
    assert PreflightProvider().diff("id", news, news).changes


@pytest.mark.parametrize("lacking", ["the status", "another shard's StatefulSet"])
def test_a_primary_that_is_to_go_hands_over_whatever_else_is_missing(wide: RolloutEnv, lacking: str) -> None:
    wide.update(primary_ordinals={"1": 2.0})
    del wide.fake.objects[STATUS if lacking == "the status" else f"{SETS}/sessions-s0"]
    PreflightProvider().update("id", preflight_inputs(wide, replicas=2.0), preflight_inputs(wide, replicas=1.0))
    assert "role:slave" in str(wide.fleet.ask(Member(1, 2), "INFO", "replication"))


def test_nothing_shrinks_while_the_api_server_doesn_t_tell_who_is_to_go(
    wide: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    wide.update(primary_ordinals={"1": 2.0})
    monkeypatch.setattr(preflight_steps, "WRITE_RETRY_S", 0.5)
    wide.fake.fault = lambda method, path: 503 if method == "GET" and "/statefulsets" in path else None
    with pytest.raises(KubeError):
        PreflightProvider().update("id", preflight_inputs(wide, replicas=2.0), preflight_inputs(wide, replicas=1.0))


def test_a_primary_that_no_staying_member_can_follow_keeps_all(
    wide: RolloutEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    from valkeyctl.dataplane.errors import BlockedError  # noqa: PLC0415
    from valkeyctl.operations import scale_in  # noqa: PLC0415

    wide.update(primary_ordinals={"1": 2.0})
    monkeypatch.setattr(scale_in, "SCALE_IN_TIMEOUT_S", 2.0)
    for ordinal in (0, 1):
        wide.fleet.servers[Member(1, ordinal)].freeze()
    try:
        with pytest.raises(BlockedError, match="healthy disk is in sync with s1-2"):
            PreflightProvider().update("id", preflight_inputs(wide, replicas=2.0), preflight_inputs(wide, replicas=1.0))
    finally:
        for ordinal in (0, 1):
            wide.fleet.servers[Member(1, ordinal)].thaw()


# --- versions --------------------------------------------------------------------------------------------------------


@pytest.mark.core
def test_an_older_line_is_refused_at_preview_with_the_reason(env: RolloutEnv) -> None:
    failures = PreflightProvider().check({}, preflight_inputs(env, version="8.1.8")).failures
    assert len(failures) == 1
    assert re.search(r"cannot downgrade from Valkey 9\.1\S* to 8\.1\.8", failures[0].reason)
    assert 'Set `version: "9.1"`' in failures[0].reason
    assert PreflightProvider().check({}, preflight_inputs(env, version="9.1.1")).failures == [], "of the same line"
    assert PreflightProvider().check({}, preflight_inputs(env, version=None)).failures == [], "an image that tells none"


def test_what_the_status_remembers_of_a_newer_line_is_asked_for(env: RolloutEnv) -> None:
    env.fake.objects[STATUS]["data"]["serverVersion"] = "9.1.0, 10.0.1"
    assert PreflightProvider().check({}, preflight_inputs(env, version="9.1.2")).failures == [], (
        "nobody runs it any more"
    )


def test_an_upgrade_that_was_killed_half_way_is_not_taken_back_unasked(env: RolloutEnv) -> None:
    """The status tells what was there when an `up` last came to its end."""
    env.fake.objects[STATUS]["data"]["serverVersion"] = "8.1.8"
    olds, news = preflight_inputs(env, version="9.1.2"), preflight_inputs(env, version="8.1.8")
    (failure,) = PreflightProvider().check(olds, news).failures
    assert re.search(r"cannot downgrade from Valkey 9\.1\S* to 8\.1\.8", failure.reason)
    for server in env.fleet.servers.values():
        server.freeze()
    try:
        assert PreflightProvider().check(olds, news).failures == [], "nobody says that any has the newer one"
    finally:
        for server in env.fleet.servers.values():
            server.thaw()
