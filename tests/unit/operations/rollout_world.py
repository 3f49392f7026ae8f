"""A simulated rolling update: the cluster model plus Pod states, with safety checks on every step."""

from dataclasses import dataclass, field, replace

from tests.unit.dataplane.cluster.views import formed
from tests.unit.dataplane.cluster.world import Unsafe, World
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded, plan_roles
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.plan.rollout import plan_rollout
from valkeyctl.operations.plan.rollout_model import (
    Finished,
    ObservedCluster,
    Replace,
    RolloutOptions,
    RolloutStep,
    SwitchPrimaries,
)

MAX_STEPS = 200


def spec_of(shards: int, replicas: int, **fields: object) -> ClusterSpec:
    return replace(ClusterSpec("t", shards, replicas, planned_layout(shards), formed=True), **fields)  # type: ignore[arg-type]


def pod_of(member: Member, **fields: object) -> PodState:
    return replace(PodState(member, str(member), "Running", server_running=True), **fields)  # type: ignore[arg-type]


@dataclass
class Rollout:
    """A cluster in a rolling update. By default, it matches its spec except that all Pods are outdated."""

    spec: ClusterSpec
    world: World
    pods: dict[Member, PodState]
    options: RolloutOptions = field(default_factory=RolloutOptions)
    replaced: list[Member] = field(default_factory=list[Member])
    moved: list[Member] = field(default_factory=list[Member])

    def next(self) -> RolloutStep:
        step = plan_rollout(ObservedCluster(self.spec, self.world.view()), self.pods, self.options)
        assert getattr(step, "reason", True), f"{step} has no reason"
        return step

    def set_spec(self, spec: ClusterSpec, version: str) -> None:
        """Change the shards and the version at once. New members start with the new version."""
        self.world.version = version
        self.world.change_spec(replace(spec, primaries={}, persistent=False))
        self.spec = replace(spec, leaving=self.world.spec.leaving)
        self.pods = {m: pod_of(m, outdated=self.world.at(m).version != version) for m in spec.members}

    def plan(self) -> ClusterPlan:
        """Return the data plane's plan as it is computed during a rolling update."""
        view, outdated = self.world.view(), any(pod.outdated for pod in self.pods.values())
        return plan(replace(defer_migration_until_upgraded(self.spec, view, outdated=outdated), primaries={}), view)

    def reconcile(self) -> None:
        """Simulate a reconcile: apply the plan until it has no more steps."""
        for _ in range(MAX_STEPS):
            next_plan = self.plan()
            if not isinstance(next_plan, Steps) or not next_plan.actions:
                break
            for step in next_plan.actions:
                self.world.apply(step)
            self.world.settle()
        self.world.settle()

    def take(self, step: RolloutStep) -> None:
        """Apply one rollout step, check that it is safe, and reconcile."""
        if isinstance(step, Replace):
            self.check_safety(step)
            for member in step.members:
                self.replaced.append(member)
                created_at = f"{len(self.replaced):04}"
                self.pods[member] = pod_of(member, node=self.pods[member].node, created_at=created_at)
                self.world.recreate(member)
            self.world.settle()
            if not step.loses_data:
                self.world.check()
        elif isinstance(step, SwitchPrimaries):
            wanted = replace(self.spec, primaries=step.primaries)
            while isinstance(next_plan := plan_roles(wanted, self.world.view()), Steps) and next_plan.actions:
                for action in next_plan.actions:
                    self.world.apply(action)
                self.world.settle()
            for shard, ordinal in step.primaries.items():
                assert self.world.primary_of(shard) == Member(shard, ordinal)
                self.moved.append(Member(shard, ordinal))
        self.reconcile()

    def check_safety(self, step: Replace) -> None:
        """Raise `Unsafe` if the step replaces a primary that has replicas, a last copy, or too many Pods at once."""
        running = [member for member in step.members if self.pods[member].server_running]
        shards = {member.shard for member in running}
        if len(shards) != len(running) or len(shards) > self.options.parallel_shards:
            raise Unsafe(f"{len(running)} running Pods of {len(shards)} shards at once")
        owners = [member for member in running if self.world.at(member).slots]
        if owners and self.spec.replicas:
            raise Unsafe("a primary is replaced before its switchover")
        if len(owners) > 1:
            raise Unsafe("two voting primaries are replaced at once")
        if owners and not (self.spec.persistent or self.spec.accept_data_loss):
            raise Unsafe("the only copy of the data is replaced")

    def run(self) -> list[RolloutStep]:
        """Run the rolling update to completion, and return its steps."""
        taken: list[RolloutStep] = []
        while not isinstance(step := self.next(), Finished):
            taken.append(step)
            assert len(taken) < MAX_STEPS, taken[-3:]
            self.take(step)
        return taken


def simulate_rollout(spec: ClusterSpec, *, parallel: int = 1, outdated: bool = True, version: str = "9.1.2") -> Rollout:
    world = formed(replace(spec, primaries={}, persistent=False), version=version)
    pods = {member: pod_of(member, outdated=outdated) for member in spec.members}
    return Rollout(spec, world, pods, RolloutOptions(parallel))
