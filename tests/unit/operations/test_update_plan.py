"""The planner of an update, against a model of one shard whose stages have no safeguards of their own."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import islice

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.budget import examples
from tests.unit.operations.rollout_world import pod_of
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.operations.inputs.props import AssignmentInputs, ExtraCopyMode
from valkeyctl.operations.plan.model import (
    AddTemporaryReplicas,
    History,
    Migrate,
    Observed,
    PendingMigration,
    Reconcile,
    RemoveTemporaryReplicas,
    Resize,
    RollingUpdate,
    SpecOverrides,
    Stage,
)
from valkeyctl.operations.plan.update import plan_update

MAX_STAGES = 10


@dataclass(frozen=True)
class Template:
    """The parts of a spec that an update changes. `volume` is 0 for none."""

    image: int
    memory: int
    volume: int


@dataclass(frozen=True)
class Faults:
    """What Kubernetes and the servers refuse. Only `quota` is known in advance."""

    quota: bool = False
    no_room_for_copy: bool = False
    no_room_for_member: bool = False
    resize: bool = False
    large_key: bool = False


class NoRoomError(Exception):
    pass


@dataclass
class World:
    """A shard's Pods by ordinal, and those that are good copies. Each `yield` is a point at which a kill can strike."""

    replicas: int
    mode: ExtraCopyMode
    template: Template
    faults: Faults
    migration: PendingMigration = PendingMigration.NONE
    ran: list[str] = field(default_factory=list[str])

    def __post_init__(self) -> None:
        self.pods = dict.fromkeys(range(1 + self.replicas), self.template)
        self.good = set(self.pods)

    @property
    def desired(self) -> AssignmentInputs:
        persistent = bool(self.template.volume)
        return AssignmentInputs(
            replicas=self.replicas, may_add_replica=not self.replicas, extra_copy=self.mode, persistent=persistent
        )

    def observe(self) -> Observed:
        wanted = self.template
        outdated = {Member(0, ordinal): pod for ordinal, pod in self.pods.items() if pod != wanted}
        resizable = frozenset(one for one, pod in outdated.items() if replace(pod, memory=wanted.memory) == wanted)
        return Observed(
            formed=True,
            pods=[self._state(ordinal) for ordinal in range(1 + self.replicas)],
            temporary_replicas=len(self.pods) - 1 - self.replicas,
            resizable=resizable,
            growable=frozenset(one for one, pod in outdated.items() if pod.memory < wanted.memory) - resizable,
            obstacle="quota" if self.faults.quota else "",
            migration=self.migration,
        )

    def _state(self, ordinal: int) -> PodState:
        pod = self.pods[ordinal]
        change = None
        if pod.volume != self.template.volume:
            change = VolumeChange.REPLACE if pod.volume else VolumeChange.ADD
        outdated = replace(pod, volume=self.template.volume) != self.template
        return pod_of(Member(0, ordinal), outdated=outdated, volume_change=change, ready=ordinal in self.good)

    def update(self) -> Iterator[None]:
        history = History()
        self.ran = []
        while not history.has_run(Reconcile):
            stage = plan_update(self.desired, self.observe(), history).stages[0]
            self.ran.append(stage.name)
            assert len(self.ran) <= MAX_STAGES, self.ran
            try:
                yield from self._run(stage)
                history = replace(history, stages=(*history.stages, stage))
            except NoRoomError:
                history = replace(history, no_room="full")

    def _run(self, stage: Stage) -> Iterator[None]:
        if isinstance(stage, Resize):
            observed = self.observe()
            for member in () if self.faults.resize else sorted(observed.resizable | observed.growable):
                self.pods[member.ordinal] = replace(self.pods[member.ordinal], memory=self.template.memory)
                yield
            return
        spec = (SpecOverrides() if isinstance(stage, Reconcile) else stage.overrides).apply_to(self.desired)
        has_volumes = all(self.pods[ordinal].volume for ordinal in range(1 + self.replicas))
        assert has_volumes or not spec.persistent, "the agents would count on volumes that do not exist"
        if isinstance(stage, AddTemporaryReplicas | RemoveTemporaryReplicas):
            yield from self._scale(1 + spec.replicas)
            return
        assert len(self.pods) == 1 + spec.replicas, "no other stage changes the number of Pods"
        self._sync()
        yield
        if isinstance(stage, RollingUpdate):
            yield from self._replace(is_in_memory=not spec.persistent)
        elif isinstance(stage, Migrate) and not (stage.precedes_rollout and self.faults.large_key):
            assert self.migration is PendingMigration.READY or set(self.pods.values()) == {self.template}
            self.migration = PendingMigration.NONE

    def _scale(self, size: int) -> Iterator[None]:
        for ordinal in range(len(self.pods), size):
            if ordinal == 2 and self.faults.no_room_for_copy:
                raise NoRoomError
            self.pods[ordinal] = self.template
            yield
        for ordinal in range(size, len(self.pods)):
            self._stop(ordinal)
            del self.pods[ordinal]
        yield

    def _replace(self, *, is_in_memory: bool) -> Iterator[None]:
        has_room = not (self.faults.quota or self.faults.no_room_for_copy or self.faults.no_room_for_member)
        for ordinal in [ordinal for ordinal, pod in self.pods.items() if pod != self.template]:
            self._stop(ordinal)
            if is_in_memory and has_room and self.mode is not ExtraCopyMode.DISABLED and ordinal <= self.replicas:
                assert len(self.good) >= 2, "one crash would lose the data"
            self.pods[ordinal] = self.template
            yield
            if self.faults.no_room_for_member and self.replicas < 2 < len(self.pods):
                raise NoRoomError
            self._sync()
            yield

    def _stop(self, ordinal: int) -> None:
        self.good.discard(ordinal)
        assert self.good, "the last good copy was stopped"

    def _sync(self) -> None:
        has_memory = all(pod.memory >= self.template.memory for pod in self.pods.values())
        assert has_memory or self.faults.resize, "a full sync precedes the higher limit"
        self.good = set(self.pods)


TEMPLATES = st.builds(Template, st.integers(0, 1), st.integers(0, 1), st.integers(0, 2))
FAULTS = st.just(Faults()) | st.builds(Faults, *[st.booleans()] * 5)


@settings(max_examples=examples(quick=200, full=5000))
@given(
    world=st.builds(World, st.integers(0, 2), st.sampled_from(ExtraCopyMode), TEMPLATES, FAULTS),
    new=TEMPLATES,
    migration=st.sampled_from(PendingMigration),
    kills=st.lists(st.tuples(st.integers(0, 10), st.booleans()), max_size=4),
)
def test_killed_update_is_resumed_or_reverted_without_stopping_the_last_copy(
    world: World, new: Template, migration: PendingMigration, kills: list[tuple[int, bool]]
) -> None:
    if world.mode is ExtraCopyMode.REQUIRED:  # It fails without room.
        world.faults = Faults(resize=world.faults.resize, large_key=world.faults.large_key)
    previous = world.template
    world.template = new
    world.migration = migration
    for steps, reverts in kills:
        list(islice(world.update(), steps))
        world.template = previous if reverts else new

    previewed = [stage.name for stage in plan_update(world.desired, world.observe()).stages]
    list(world.update())
    assert world.pods == dict.fromkeys(range(1 + world.replicas), world.template)
    assert (world.good, world.migration) == (set(world.pods), PendingMigration.NONE)
    assert plan_update(world.desired, world.observe()).only_reconciles
    if world.faults == Faults(quota=world.faults.quota):
        assert world.ran == previewed


@pytest.mark.parametrize(
    ("faults", "migration", "expected"),
    [
        (
            Faults(),
            PendingMigration.NEEDS_NEW_PODS,
            "resize Pods, add temporary replicas, replace Pods, migrate slots, remove temporary replicas, reconcile",
        ),
        (
            Faults(),
            PendingMigration.READY,
            "resize Pods, add temporary replicas, migrate slots, replace Pods, remove temporary replicas, reconcile",
        ),
        (Faults(quota=True), PendingMigration.NONE, "resize Pods, replace Pods, reconcile"),
        (
            Faults(quota=True, large_key=True),
            PendingMigration.READY,
            "resize Pods, migrate slots, replace Pods, migrate slots, reconcile",
        ),
        (
            Faults(no_room_for_member=True),
            PendingMigration.NONE,
            "resize Pods, add temporary replicas, replace Pods, remove temporary replicas, replace Pods, reconcile",
        ),
    ],
)
def test_order_of_a_rollout_with_more_memory(faults: Faults, migration: PendingMigration, expected: str) -> None:
    world = World(1, ExtraCopyMode.PREFERRED, Template(0, 0, 0), faults, migration)
    world.template = Template(1, 1, 0)
    list(world.update())
    assert ", ".join(world.ran) == expected
