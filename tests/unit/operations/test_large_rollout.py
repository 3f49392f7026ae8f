"""The rollout loop, its evictions and its deadline in a cluster of 128 shards, on a simulated clock.

The servers are reduced to "up or down", because the full cluster model is too slow at this size.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from tests.unit.dataplane.cluster.views import endpoint, formed
from tests.unit.operations.rollout_world import spec_of
from valkeyctl.dataplane import deadline, wait
from valkeyctl.dataplane.cluster.steps import Action
from valkeyctl.dataplane.copies import Copy
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.dataplane.reconcile import loop as reconcile
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.view import Absent, ClusterView, ReplicaLink
from valkeyctl.kube.labels import SERVER_CONTAINER
from valkeyctl.kube.pods.state import Crash, PodState
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.observe import volumes
from valkeyctl.operations.plan.rollout_model import (
    ObservedInstance,
    ObservedShard,
    PendingWork,
    Replace,
    RolloutOptions,
    default_parallel_shards,
)
from valkeyctl.operations.steps.rollout import evict, replacer, servers
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.replacer import PodReplacer
from valkeyctl.operations.steps.rollout.servers import ServerRollout

SPEC = spec_of(128, 1)
TIMEOUT_S = 600.0
POD_START_S = 100.0
TICK_S = 50.0
IN_SYNC = ReplicaLink(up=True, syncing=False, was_up=True)
SYNCING = ReplicaLink(up=False, syncing=True, was_up=False)
CRASH = Crash(SERVER_CONTAINER, "exited with 139", "2026-01-01T00:00:00Z", 300)


class LargeCluster(ServerRollout[ClusterSpec, ClusterView, Action]):
    """The real rollout on simulated Pods, with a PodDisruptionBudget that allows one eviction at a time.

    `link_of` returns a new Pod's link from the seconds since it was created, or None while its server is down.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, parallel_shards: int) -> None:
        self.now = 0.0
        self.link_of: Callable[[Member, float], ReplicaLink | None] = starts_normally
        self.budget = "t"
        self.primaries = dict.fromkeys(range(SPEC.shards), 0)
        self.replaced_at: dict[Member, float] = {}
        self.drained: set[Member] = set()
        self.crashed: set[Member] = set()
        self.unready: set[Member] = set()
        self.overrides: dict[Member, dict[str, Any]] = {}
        self.crashes_after_s = float("inf")
        self.most_down = 0
        server = formed(spec_of(1, 0)).view().nodes[Member(0, 0)]
        self._servers = {m: replace(server, endpoint=endpoint(m, "10.0.0.1"), link=IN_SYNC) for m in SPEC.members}
        self._members = {f"t-{member}": member for member in SPEC.members}
        for module in (deadline, reconcile, evict, replacer, wait):
            monkeypatch.setattr(module, "time", self)
        monkeypatch.setattr(volumes, "read_pod_states", self._read_pods)
        monkeypatch.setattr(evict, "evict", self._evict)
        monkeypatch.setattr(evict, "delete_pod", self._delete)
        monkeypatch.setattr(servers, "read_avoided_nodes", lambda *_: frozenset())
        self.deadline = deadline.Deadline.after(TIMEOUT_S)
        session = SimpleNamespace(
            discovery=Mock(api=Mock(items=Mock(return_value=[])), namespace="valkey", pods=list, workloads=list),
            api=Mock(find=self._find_pod),
            ref=InstanceRef("valkey", "t", "owner"),
            desired=SimpleNamespace(
                members=SPEC.members,
                extra_copy=None,
                volumes=None,
                temporary_members=(),
                extra_members=(),
                has_extra_copy=False,
                announces_pod_names=False,
            ),
            spec=SPEC,
            members=SPEC.members,
        )
        canary = Canary(Mock(evicted_pods=list, pods=list), self.deadline)
        self.replacer = PodReplacer(session, SILENT, Mock(deadline=self.deadline), Mock(), canary)
        self.replacer.maintain()
        super().__init__(self.replacer, RolloutOptions(parallel_shards))

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += TICK_S if seconds else 0.0

    def _link(self, member: Member) -> ReplicaLink | None:
        return self.link_of(member, self.now - self.replaced_at[member]) if member in self.replaced_at else IN_SYNC

    def _uid(self, member: Member) -> str:
        return f"{member}-{self.replaced_at.get(member)}"

    def _down(self) -> list[Member]:
        return [member for member in self.replaced_at if self._link(member) != IN_SYNC]

    def _read_pods(self, _discovery: object, members: Sequence[Member]) -> list[PodState]:
        running = {member: self._link(member) is not None for member in members}
        pods = [
            PodState(m, f"t-{m}", "Running", outdated=m not in self.replaced_at, server_running=up, ready=up)
            for m, up in running.items()
        ]
        pods = [replace(pod, uid=self._uid(pod.member), **self.overrides.get(pod.member, {})) for pod in pods]
        restarted = {member for member, at in self.replaced_at.items() if self.now - at >= self.crashes_after_s}
        return [replace(pod, crashes=(CRASH,)) if pod.member in restarted else pod for pod in pods]

    def _find_pod(self, path: str) -> dict[str, Any] | None:
        name = path.rpartition("/")[2]
        member = self._members[name]
        if member in self.drained:
            return None
        state: dict[str, object] = {"terminated": {"exitCode": 137}} if member in self.crashed else {"running": {}}
        status = {
            "conditions": [{"type": "Ready", "status": str(member not in self.unready)}],
            "containerStatuses": [{"name": SERVER_CONTAINER, "state": state}],
        }
        return {"metadata": {"name": name, "uid": self._uid(member)}, "status": status}

    def _evict(self, api: object, namespace: str, pod: str, **_: object) -> str:
        if self._down():
            return f"The disruption budget {self.budget} needs 255 healthy pods and has 255 currently"
        self._delete(api, namespace, pod)
        return ""

    def _delete(self, _api: object, _namespace: str, pod: str, **_: object) -> None:
        member = self._members[pod]
        assert self.primaries[member.shard] != member.ordinal, "a primary is never replaced"
        assert member.shard not in {other.shard for other in self._down()}
        self.replaced_at[member] = self.now
        self.most_down = max(self.most_down, len(self._down()))

    def observe(self) -> ClusterView:
        links = {member: self._link(member) for member in SPEC.members}
        view = ClusterView(
            {m: replace(self._servers[m], link=link) if link else Absent(m) for m, link in links.items()}
        )
        self.deadline.observe_cluster(SPEC, view)
        return view

    def _reconcile(self, planner: Callable[[ClusterSpec, ClusterView], Plan[Action]]) -> ClusterView:
        def plan(view: ClusterView) -> Plan[Action]:
            return planner(SPEC, view)

        work = Mock(observe=self.observe, plan=plan, background_failures=lambda _: (), records=lambda *_: ())
        return reconcile.run(work, deadline_s=float("inf"), deadline=self.deadline)

    def _current_spec(self) -> ClusterSpec:
        return SPEC

    def _plan(self, spec: ClusterSpec, view: ClusterView) -> Plan[Action]:  # noqa: ARG002
        waits = tuple(Wait(member, "it is in sync") for member in self._down())
        return Steps((), waits) if waits else Done()

    def _observed(self, spec: ClusterSpec, view: ClusterView) -> ObservedInstance:  # noqa: ARG002
        def other_member(shard: int, _preferred: int | None = None) -> Member:
            return Member(shard, 1 - self.primaries[shard])

        instance = Mock(spec=["spec", "shards", "has_lost_slots", "pending_work", "switchover_candidate"])
        instance.replica_copy = lambda member: Copy(has_data=self._link(member) == IN_SYNC)
        instance.spec, instance.has_lost_slots, instance.switchover_candidate = spec, False, other_member
        instance.extra_copies = ()
        instance.shards = {
            i: ObservedShard(i, {other_member(i): self._servers[other_member(i)]}, Member(i, ordinal), None)
            for i, ordinal in self.primaries.items()
        }
        instance.pending_work.return_value = PendingWork(frozenset(self._down()))
        return cast("ObservedInstance", instance)

    def _switch_over(self, primaries: Mapping[int, int]) -> None:
        self.primaries.update(primaries)


def starts_normally(_member: Member, age_s: float) -> ReplicaLink | None:
    return IN_SYNC if age_s >= POD_START_S else None


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> LargeCluster:
    return LargeCluster(monkeypatch, default_parallel_shards(SPEC.shards, SPEC.replicas))


def test_rollout_outlasts_timeout_in_batches_of_a_quarter(cluster: LargeCluster) -> None:
    cluster.run()
    assert cluster.replaced_at.keys() == set(SPEC.members)
    assert cluster.now > TIMEOUT_S
    assert cluster.most_down == 32
    assert len(set(cluster.replaced_at.values())) == 9, "the first Pod, and two rounds for each of four batches"


def test_broken_template_costs_one_pod(cluster: LargeCluster) -> None:
    cluster.link_of = lambda _member, _age_s: None
    with pytest.raises(DeadlineExceededError, match="600 s without progress"):
        cluster.run()
    assert list(cluster.replaced_at) == [Member(0, 1)]
    assert cluster.now == TIMEOUT_S


def test_crash_looping_pod_times_out_and_is_named(cluster: LargeCluster) -> None:
    flapping = Member(100, 0)

    def link_of(member: Member, age_s: float) -> ReplicaLink | None:
        if member != flapping:
            return starts_normally(member, age_s)
        return SYNCING if age_s % POD_START_S else None

    cluster.link_of = link_of
    with pytest.raises(DeadlineExceededError, match="600 s without progress") as raised:
        cluster.run()
    assert raised.value.cause == Wait(flapping, "it is in sync").describe()
    assert cluster.replaced_at[flapping] > TIMEOUT_S
    assert cluster.now == cluster.replaced_at[flapping] + POD_START_S + TIMEOUT_S


BATCH = Replace((Member(0, 1), Member(1, 1), Member(2, 1)))


@pytest.mark.parametrize("fault", ["drained", "crashed", "unready"])
def test_batch_stops_at_shard_whose_primary_failed_meanwhile(cluster: LargeCluster, fault: str) -> None:
    getattr(cluster, fault).add(Member(2, 0))
    assert cluster.replacer.replace(BATCH)
    assert list(cluster.replaced_at) == [Member(0, 1), Member(1, 1)]


@pytest.mark.parametrize("budget", ["t-s1", "someone-elses"])
def test_batch_bypasses_only_the_budget_of_the_whole_instance(cluster: LargeCluster, budget: str) -> None:
    cluster.budget = budget
    assert cluster.replacer.replace(BATCH)
    assert list(cluster.replaced_at) == [Member(0, 1)]


def test_no_pod_is_replaced_once_one_of_many_new_pods_has_crashed(cluster: LargeCluster) -> None:
    cluster.crashes_after_s = 3 * POD_START_S
    with pytest.raises(BlockedError, match="has crashed"):
        cluster.run()
    assert 1 < len(cluster.replaced_at) < len(SPEC.members)
    assert max(cluster.replaced_at.values()) < min(cluster.replaced_at.values()) + cluster.crashes_after_s


FIRST = Member(0, 1)


def test_unready_sidecar_is_awaited_before_the_crash_of_an_unready_pod_is_reported(cluster: LargeCluster) -> None:
    cluster.replaced_at[FIRST] = -POD_START_S
    cluster.replacer.canary.record_replaced(PodState(FIRST, "t-s0-1", "Running", uid="old"))
    cluster.overrides[FIRST] = {"ready": False, "crashes": (CRASH,), "unready_sidecars": ("logger",)}
    with pytest.raises(DeadlineExceededError, match="container logger of Pod t-s0-1"):
        cluster.run()
    cluster.overrides[FIRST]["unready_sidecars"] = ()
    with pytest.raises(BlockedError, match=r"^t: the new Pod t-s0-1 has crashed"):
        cluster.run()
    assert list(cluster.replaced_at) == [FIRST]


@pytest.mark.parametrize(
    ("member", "flaw", "is_bypassed"),
    [
        pytest.param(FIRST, {}, False, id="healthy"),
        pytest.param(FIRST, {"ready": False}, True, id="unready itself"),
        pytest.param(Member(5, 1), {"ready": False}, False, id="another is unready"),
        pytest.param(Member(5, 1), {"unready_sidecars": ("logger",)}, True, id="sidecar of an outdated Pod"),
        pytest.param(Member(5, 1), {"unproven": True, "evictable": True}, True, id="canary"),
        pytest.param(Member(5, 1), {"unproven": True, "evictable": True, "terminating": True}, False, id="drain"),
    ],
)
def test_budget_is_bypassed_only_if_waiting_would_not_free_it(
    cluster: LargeCluster, member: Member, flaw: dict[str, Any], *, is_bypassed: bool
) -> None:
    cluster.replaced_at[Member(9, 1)] = 0.0  # It uses up the budget.
    cluster.replacer.pods = [replace(pod, **flaw) if pod.member == member else pod for pod in cluster.replacer.pods]
    assert cluster.replacer.replace(Replace((FIRST,))) is is_bypassed


def test_migration_replaces_only_the_outdated_pod_that_holds_it_up(
    cluster: LargeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    blocker = Member(7, 1)
    cluster.overrides[blocker] = {"server_running": False}
    cluster.replacer.maintain()
    waiting = Steps((), (Wait(blocker, "it responds"),))
    monkeypatch.setattr(cluster, "_plan", lambda *_: Done() if cluster.replaced_at else waiting)
    cluster.run(only_for_migration=True)
    assert list(cluster.replaced_at) == [blocker]


def test_migration_that_replacements_do_not_help_times_out(
    cluster: LargeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "_plan", lambda *_: Steps((), (Wait(FIRST, "it responds"),)))
    monkeypatch.setattr(cluster.replacer, "replace", lambda _step: cluster.sleep(1) or True)
    with pytest.raises(DeadlineExceededError, match="slots remain to migrate; 256 of 256 Pods are outdated"):
        cluster.run(only_for_migration=True)


def test_no_primary_moves_to_an_avoided_node(cluster: LargeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.overrides = {member: {"node": f"node{member.ordinal}"} for member in SPEC.members}
    monkeypatch.setattr(servers, "read_avoided_nodes", lambda *_: frozenset({"node1"}))
    with pytest.raises(DeadlineExceededError, match="until the replica has moved"):
        cluster.run()
    assert set(cluster.primaries.values()) == {0}
