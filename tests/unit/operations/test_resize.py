"""A resize in place: which Pods get it, in which order, and what remains for the rollout."""

from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, Object, pod, store, unschedulable, with_memory_limit, workload
from tests.unit.operations.fake_dry_run_node import DryRunNode
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import BlockedError, ChangeRefusedError
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import Clock
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.labels import REVISION_ANNOTATION, WorkloadKind
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.resize import ResizePhase, announce_memory_limits, resize_status
from valkeyctl.kube.pods.size import in_whole_bytes, server_container, server_status, size_of
from valkeyctl.kube.pods.state import NODE_LOST, PodState, VolumeChange, read_pod_states
from valkeyctl.kube.pods.volumes import claims_path
from valkeyctl.operations.apply.fallback import check_fallback, was_foreseen
from valkeyctl.operations.check.immutable import refuse_unsafe
from valkeyctl.operations.inputs.change import Change, parse_preflight
from valkeyctl.operations.inputs.props import AssignmentInputs, ExtraCopyMode
from valkeyctl.operations.inputs.templates import PlannedTemplate
from valkeyctl.operations.observe import temporary_replicas
from valkeyctl.operations.observe.instance import observe_pods
from valkeyctl.operations.observe.limits import read_limits
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.observe.resize import ResizePlan, in_rounds, plan_resize
from valkeyctl.operations.observe.servers import ServerMemory
from valkeyctl.operations.plan.update import plan_update
from valkeyctl.operations.steps.memory import resize as execute
from valkeyctl.operations.steps.rollout.replacer import PodReplacer

REVISIONS = "/apis/apps/v1/namespaces/valkey/controllerrevisions"
REPLICA, PRIMARY = MEMBERS = Member(0, 1), Member(0, 0)
NO_ROOM = {"type": "PodResizePending", "status": "True", "reason": "Deferred", "message": "not enough memory"}
FAILING = {"type": "PodResizeInProgress", "status": "True", "reason": "Error", "message": "below current usage"}
SLOW = {"type": "PodResizeInProgress", "status": "True"}


class KilledError(Exception):
    pass


@dataclass
class World(Clock, Operation):
    """One shard. The kubelets act while the update sleeps, unless `stuck` has a condition for their Pod."""

    fake: FakeApi
    limit_mib: int = 256
    server: ServerMemory = field(default_factory=lambda: ServerMemory(Memory(MIB, ""), is_primary=False))
    stuck: dict[Member, Object] = field(default_factory=dict[Member, Object])
    applied: list[Member] = field(default_factory=list[Member])
    warnings: list[str] = field(default_factory=list[str])
    crashes: bool = False
    kill_after: Member | None = None
    time_s: float = 0.0

    def __post_init__(self) -> None:
        self.discovery = MemberDiscovery(connect(self.fake.kubeconfig, None), "valkey", "sessions")
        self.declare(self.limit_mib)
        for member in MEMBERS:
            self.create_pod(member)

    @property
    def revision(self) -> str:
        return f"base+{self.limit_mib}"

    def declare(self, limit_mib: int) -> None:
        self.limit_mib = limit_mib
        statefulset = workload(0, revision=self.revision)
        statefulset["status"]["updateRevision"] = f"hash-{limit_mib}"
        statefulset["spec"]["template"]["metadata"]["labels"] = statefulset["metadata"]["labels"]
        with_memory_limit(statefulset["spec"]["template"], spec=limit_mib * MIB, actual=f"{limit_mib}Mi")
        self.fake.put(f"{SETS}/sessions-s0", statefulset)
        self.fake.put(f"{REVISIONS}/hash-{limit_mib}", {"data": deepcopy(statefulset)})

    def create_pod(self, member: Member) -> None:
        manifest = pod(0, member.ordinal, revision=self.revision)
        manifest["metadata"]["labels"]["controller-revision-hash"] = f"hash-{self.limit_mib}"
        with_memory_limit(manifest, spec=self.limit_mib * MIB, actual=f"{self.limit_mib}Mi")
        server_status(manifest)["resources"] = server_container(manifest)["resources"]
        store(self.fake, manifest)

    def manifest(self, member: Member) -> Object:
        return self.fake.objects[f"{PODS}/sessions-{member}"]

    def now(self) -> float:
        return self.time_s

    def sleep(self, seconds: float) -> None:
        self.time_s += 20 * seconds
        for member in MEMBERS:
            manifest = self.manifest(member)
            wanted = server_container(manifest)["resources"]
            status = server_status(manifest)
            if member in self.stuck:
                manifest["status"]["conditions"].append(self.stuck[member])
            elif status["resources"]["limits"] != wanted["limits"]:
                status.update(resources=wanted, restartCount=int(self.crashes))
                self.applied.append(member)
                if member == self.kill_after:
                    self.kill_after = None
                    raise KilledError

    def warn(self, message: str, /) -> None:
        self.warnings.append(message)

    def read_servers(self, _: object, endpoints: Mapping[Member, object]) -> dict[Member, ServerMemory]:
        return {member: replace(self.server, is_primary=member == PRIMARY) for member in endpoints}

    def pods(self) -> list[PodState]:
        return read_pod_states(self.discovery, MEMBERS)

    def plan(self, **changes: Any) -> ResizePlan:
        return plan_resize(self.discovery, [replace(state, **changes) for state in self.pods()], self.revision, {})

    def update(self, limit_mib: int) -> None:
        self.declare(limit_mib)
        settings = {"live": MemoryBudget(limit_mib * MIB).directives()}
        desired = AssignmentInputs(replicas=1, settings=settings, memory_limit=limit_mib * MIB)
        execute.Resizer(desired, self.discovery, Mock(ConnectionPool), self, self).run(self.plan())

    def outdated(self) -> set[Member]:
        return {state.member for state in self.pods() if state.outdated}

    def limits_mib(self, member: Member) -> tuple[int, int]:
        """Return the limit in force, and the one that the agent uses."""
        limits = read_limits(self.discovery)[member]
        return (limits.actual or 0) // MIB, (limits.spec or 0) // MIB


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    world = World(FakeApi())
    monkeypatch.setattr(execute, "read_servers", world.read_servers)
    yield world
    world.fake.close()


@pytest.mark.parametrize("limit", [128, 512])
def test_replica_is_resized_first_and_nothing_remains(world: World, limit: int) -> None:
    world.update(limit)
    assert world.applied == [REPLICA, PRIMARY]
    assert world.limits_mib(REPLICA) == world.limits_mib(PRIMARY) == (limit, limit)
    assert (world.outdated(), world.warnings, world.plan().preview()) == (set(), [], ())


def test_one_pod_goes_first_and_then_one_per_shard() -> None:
    members = [Member(shard, ordinal) for shard in range(2) for ordinal in range(3)]
    rounds = [" ".join(map(str, one)) for one in in_rounds(members, {Member(0, 0), Member(1, 2)})]
    assert rounds == ["s0-1", "s0-2 s1-0", "s1-1", "s0-0 s1-2"]


def reject_names(_: object, hosts: list[str]) -> Mock:
    return Mock(missing_names=hosts)


@pytest.mark.parametrize("fact", ["", "PVC data-sessions-s0-1", "not valid for sessions-s0-1", "Insufficient memory"])
def test_temporary_replica_is_checked_for_the_fallback(
    world: World, monkeypatch: pytest.MonkeyPatch, fact: str
) -> None:
    desired = AssignmentInputs(namespace="valkey", instance="sessions", replicas=0, may_add_replica=True)
    desired = replace(desired, kubeconfig=world.fake.kubeconfig, timeout_s=0.1)
    if "PVC" in fact:
        world.fake.put(f"{claims_path('valkey')}/data-sessions-s0-1", {})
    if "not valid" in fact:
        desired = replace(desired, credentials={"tls": "own"})
        monkeypatch.setattr(temporary_replicas, "read_certificates", Mock())
        monkeypatch.setattr(temporary_replicas, "verify_certificates", reject_names)
    trial_pod = unschedulable(0, 1, fact) if "memory" in fact else pod(0)
    DryRunNode(world.fake, lambda _spec: trial_pod["status"])
    pods = [replace(state, has_claim=True) for state in world.pods() if state.member == PRIMARY]
    with pytest.raises(ChangeRefusedError, match=fact) if fact else nullcontext():
        check_fallback(desired, world.discovery, pods, Mock())


def test_silent_kubelet_is_awaited_once(world: World) -> None:
    world.stuck = dict.fromkeys(MEMBERS, SLOW)
    world.update(512)
    assert world.outdated() == set(MEMBERS)
    assert world.time_s < 1.5 * execute.KUBELET_TIMEOUTS_S[ResizePhase.WAITING]


def test_request_of_a_killed_update_is_withdrawn_too(world: World) -> None:
    server_container(world.manifest(REPLICA))["resources"] = {"limits": {"memory": "128Mi"}}
    world.stuck[REPLICA] = FAILING
    world.update(128)
    assert server_container(world.manifest(REPLICA))["resources"]["limits"] == {"memory": "256Mi"}


@pytest.mark.parametrize(("observed", "phase"), [(2, ResizePhase.WAITING), (3, ResizePhase.NO_ROOM)])
def test_lack_of_room_for_an_earlier_request_does_not_count(observed: int, phase: ResizePhase) -> None:
    manifest = pod(0, conditions=[{**NO_ROOM, "observedGeneration": observed}])
    manifest["metadata"]["generation"] = 3
    assert resize_status(manifest, {"limits": {"memory": "1Gi"}}).phase is phase


def test_limit_with_a_fraction_of_a_byte_is_reached() -> None:
    manifest = pod(0)
    server_status(manifest)["resources"] = {"limits": {"memory": "1288490189"}}
    assert resize_status(manifest, {"limits": {"memory": "1.2Gi"}}).phase is ResizePhase.DONE


def test_only_a_fraction_of_a_byte_is_rounded_for_the_kubelet() -> None:
    requests = {"cpu": "0.5", "memory": "0.5Gi"}
    rounded = in_whole_bytes({"requests": requests, "limits": {"memory": "1.2Gi"}})
    assert rounded == {"requests": requests, "limits": {"memory": "1288490189"}}


def test_preview_changes_nothing(world: World) -> None:
    version = world.fake.now
    size = {"requests": {"memory": "1Gi"}, "limits": {"memory": "1Gi"}}
    (line,) = plan_resize(world.discovery, world.pods(), "base+1024", size).preview()
    assert "resize s0-0, s0-1 in place" in line
    assert world.fake.now == version


@pytest.mark.parametrize("condition", [NO_ROOM, FAILING, SLOW])
def test_primary_uses_its_memory_only_after_the_replica_was_replaced(world: World, condition: Object) -> None:
    world.stuck[REPLICA] = condition
    world.update(512)
    assert world.outdated() == {REPLICA}
    assert condition.get("message", "in time") in world.warnings[0]
    assert server_container(world.manifest(REPLICA))["resources"]["limits"] == {"memory": "256Mi"}, "withdrawn"
    assert world.limits_mib(PRIMARY) == (512, 256)
    world.create_pod(REPLICA)
    announce_memory_limits(world.discovery.api, world.pods())
    assert world.limits_mib(PRIMARY) == (512, 512)


@pytest.mark.parametrize("last", MEMBERS)
@pytest.mark.parametrize("limit", [256, 512, 1024])
def test_killed_update_is_reverted_resumed_or_superseded(world: World, last: Member, limit: int) -> None:
    world.kill_after = last
    with pytest.raises(KilledError):
        world.update(512)
    world.update(limit)
    assert world.limits_mib(REPLICA) == world.limits_mib(PRIMARY) == (limit, limit)
    assert world.outdated() == set()


@pytest.mark.parametrize(
    ("path", "status", "fact"),
    [
        ("/resize", 404, "1.33"),
        ("/resize", 403, "refuses"),
        ("/resize", 422, "refuses"),
        (REVISIONS, 403, "controllerrevisions"),
        (REVISIONS, 404, "no record"),
    ],
)
def test_refused_resize_is_left_to_the_rollout(world: World, path: str, status: int, fact: str) -> None:
    world.fake.fault = lambda _, requested: status if path in requested else None
    world.update(512)
    (warning,) = world.warnings
    assert fact in warning
    assert world.plan().preview() == (warning,)
    assert (world.applied, world.outdated()) == ([], set(MEMBERS))


@pytest.mark.parametrize(
    ("container", "fact"),
    [
        ({"image": "edited"}, "more than the size"),
        ({"resources": {"limits": {"memory": "256Mi", "cpu": "1"}}}, "limits.cpu"),
        ({"resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]}, "resizePolicy"),
        ({"env": [{"name": "N", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}]}, "resourceFieldRef"),
    ],
)
def test_container_that_a_resize_would_not_update_is_replaced(world: World, container: Object, fact: str) -> None:
    original = world.fake.objects[f"{REVISIONS}/hash-256"]["data"]["spec"]["template"]
    for manifest in (original, *map(world.manifest, MEMBERS)):
        server_container(manifest).update(container)
    world.declare(512)
    assert fact in world.plan().obstacles[PRIMARY]


@pytest.mark.parametrize(
    "change",
    [
        {"revision": "other+256"},
        {"revision": "0123456789abcdef"},
        {"server_running": False},
        {"terminating": True},
        {"reason": NODE_LOST},
        {"volume_change": VolumeChange.REPLACE},
        {"workload_kind": WorkloadKind.DEPLOYMENT},
    ],
)
def test_pod_that_needs_more_than_a_resize_gets_none(world: World, change: Object) -> None:
    world.declare(512)
    assert world.plan().resizes
    assert not world.plan(**change).resizes


@pytest.mark.parametrize(
    ("change", "fact"),
    [
        ({"memory": Memory(MIB, "", resident=120 * MIB)}, "resident memory"),
        ({"memory": Memory(170 * MIB, "")}, "maxmemory"),
        ({"is_saving": True}, "fork"),
        ({"aof_busy": True}, "fork"),
    ],
)
def test_server_that_may_not_fit_can_grow_but_not_shrink(world: World, change: Object, fact: str) -> None:
    world.server = replace(world.server, **change)
    world.update(128)
    assert fact in world.warnings[0]
    assert (world.applied, world.outdated()) == ([], set(MEMBERS))
    world.update(512)
    assert world.outdated() == set()


def test_lower_limit_stops_at_the_first_server_that_it_harms(world: World) -> None:
    world.crashes = True
    with pytest.raises(BlockedError, match="sessions-s0-1"):
        world.update(128)
    assert world.applied == [REPLICA]


def test_only_copy_needs_consent_only_if_it_cannot_be_resized(world: World) -> None:
    template = with_memory_limit({}, spec=512 * MIB, actual="512Mi")
    location = {"namespace": "valkey", "instance": "sessions", "kubeconfig": world.fake.kubeconfig}
    old = parse_preflight({**location, "replicas": 0, "workload_revision": world.revision})
    new = replace(old, workload_revision="base+512", size=size_of(server_container(template)))
    change = Change(old, new, Mock(), is_new=False, is_in_state=True)
    refuse_unsafe(replace(change), None)
    world.fake.fault = lambda _, path: 403 if "/resize" in path else None
    with pytest.raises(ChangeRefusedError, match="lose all data"):
        refuse_unsafe(change, None)


def test_replica_that_cannot_sync_does_not_prevent_more_memory(world: World) -> None:
    world.declare(512)
    assert world.plan(ready=False).resizes.keys() == set(MEMBERS)


def observe(world: World, limit_mib: int) -> tuple[list[str], ResizePlan]:
    """Return the stages and the resizes of an update to this limit."""
    size = {"requests": {"memory": f"{limit_mib}Mi"}, "limits": {"memory": f"{limit_mib}Mi"}}
    desired = AssignmentInputs(replicas=1, workload_revision=f"base+{limit_mib}", size=size)
    desired = replace(desired, namespace="valkey", extra_copy=ExtraCopyMode.PREFERRED)
    pods = observe_pods(
        desired, world.discovery, PendingWrites(desired.workload_revision), temporary_replicas=0, formed=True
    )
    return [stage.name for stage in plan_update(desired, pods.state).stages], pods.resize


def test_higher_limit_precedes_the_first_sync_of_a_rollout(world: World) -> None:
    rollout = ["add temporary replicas", "replace Pods", "remove temporary replicas", "reconcile"]
    for member in MEMBERS:
        world.manifest(member)["metadata"]["annotations"][REVISION_ANNOTATION] = "other+256"
    assert observe(world, 128)[0] == rollout, "a lower limit comes with the new Pods"
    previewed, resize = observe(world, 512)
    assert "raise the memory limit of s0-0, s0-1" in resize.preview()[0]

    world.declare(512)
    world.fake.fault = lambda _, path: 403 if "/resize" in path else None
    assert observe(world, 512)[0] == rollout, "a resize that Kubernetes refuses does not start"
    world.fake.fault = lambda _, __: None
    stages, resize = observe(world, 512)
    assert stages == previewed == ["resize Pods", *rollout]

    desired = AssignmentInputs(replicas=1, memory_limit=512 * MIB)
    execute.Resizer(desired, world.discovery, Mock(ConnectionPool), world, world).run(resize)
    assert world.limits_mib(PRIMARY) == (512, 256), "`maxmemory` stays, so the added memory is free for the fork"
    assert observe(world, 512)[0] == rollout


def test_limit_that_admission_has_lowered_is_not_raised_for_a_rollout(world: World) -> None:
    for manifest in map(world.manifest, MEMBERS):
        manifest["metadata"]["annotations"][REVISION_ANNOTATION] = "other+256"
        server_status(manifest)["resources"] = {"limits": {"memory": "128Mi"}}
    assert "resize Pods" not in observe(world, 256)[0]


@pytest.mark.parametrize("transformed", ["", "labels", "annotations"])
def test_transform_turns_a_resize_into_a_rollout_also_in_the_preview(world: World, transformed: str) -> None:
    world.declare(128)
    planned = deepcopy(world.fake.objects[f"{SETS}/sessions-s0"])
    if transformed:
        planned["spec"]["template"]["metadata"][transformed]["team"] = "a"
    desired = AssignmentInputs(replicas=1, workload_revision=world.revision)
    desired = replace(desired, size={"requests": {"memory": "128Mi"}, "limits": {"memory": "128Mi"}})
    pending = PendingWrites(
        world.revision, {"sessions-s0": PlannedTemplate.of({"generation": 1}, planned["spec"]["template"])}
    )
    world.declare(256)
    previewed = observe_pods(desired, world.discovery, pending, temporary_replicas=0, formed=True).state
    world.fake.put(f"{SETS}/sessions-s0", planned)
    applied = observe_pods(desired, world.discovery, PendingWrites(), temporary_replicas=0, formed=True).state
    assert previewed.resizable == applied.resizable == set(() if transformed else MEMBERS)
    assert not any(was_foreseen(state, "base+128") for state in applied.pods), "the update must check the PVCs"


def limit_quota(world: World, hard_mib: int) -> None:
    """Refuse each resize that takes the members' memory limits above `hard_mib`, as a ResourceQuota does."""

    def limit_mib(manifest: Object) -> int:
        return int(server_container(manifest)["resources"]["limits"]["memory"].removesuffix("Mi"))

    def admit(old: Object, new: Object) -> str:
        growth = limit_mib(new) - limit_mib(old)
        used = sum(limit_mib(world.manifest(member)) for member in MEMBERS)
        return "exceeded quota: team" if growth > 0 and used + growth > hard_mib else ""

    world.fake.admission = admit


@pytest.mark.parametrize("hard_mib", [512, 768], ids=["first Pod", "second Pod"])
@pytest.mark.parametrize("next_limit", [256, 512], ids=["reverted", "resumed"])
def test_resize_that_a_quota_refuses_stops_the_update(world: World, hard_mib: int, next_limit: int) -> None:
    limit_quota(world, hard_mib)
    with pytest.raises(BlockedError, match="exceeded quota: team"):
        world.update(512)
    assert observe(world, 512)[0] == ["resize Pods", "reconcile"], "the next update replaces no Pod either"
    limit_quota(world, 2 * next_limit)
    world.update(next_limit)
    assert (world.outdated(), world.warnings) == (set(), [])


def test_update_continues_if_a_departing_pod_has_the_quota_of_a_resize(world: World) -> None:
    world.create_pod(Member(0, 2))
    limit_quota(world, 512)
    world.update(512)
    assert world.outdated() == set(MEMBERS)


def test_quota_must_fit_the_rest_of_the_rollout(world: World) -> None:
    world.declare(512)
    desired = AssignmentInputs(namespace="valkey", instance="sessions", replicas=1, workload_revision=world.revision)
    discovery = world.discovery
    session = Mock(desired=desired, ref=desired.ref, api=discovery.api, discovery=discovery, members=MEMBERS)
    replacer = PodReplacer(session, world, Mock(), Mock(), Mock())
    status = {"hard": {"limits.memory": "1023Mi"}, "used": {"limits.memory": "512Mi"}}
    world.fake.put("/api/v1/namespaces/valkey/resourcequotas/team", {"spec": {}, "status": status})
    assert "needs 1024Mi" in str(replacer.find_shortfall())
    status["hard"]["limits.memory"] = "1Gi"
    assert replacer.find_shortfall() is None
