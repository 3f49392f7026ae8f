"""The input of the update planner, and its stages."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import ClassVar

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.operations.inputs.props import AssignmentInputs


class PendingMigration(Enum):
    """Whether slots must change shard, and whether they can do so between the existing Pods."""

    NONE = auto()
    READY = auto()
    NEEDS_NEW_PODS = auto()


@dataclass(frozen=True, kw_only=True)
class Observed:
    """What the plan of an update depends on, besides the spec.

    Attributes:
        formed: Whether the instance has ever been Ready.
        pods: The Pods of the members in the spec, compared with the desired template and volumes.
        surge: The number of temporary Pods per shard in the published state.
        resizable: The members whose Pods a resize in place brings up to date.
        growable: The members whose Pods must be replaced, but can get their higher memory limit before that.
        obstacle: Why the shards cannot get an extra copy, or "".
    """

    formed: bool
    pods: Sequence[PodState]
    surge: int = 0
    resizable: frozenset[Member] = frozenset()
    growable: frozenset[Member] = frozenset()
    obstacle: str = ""
    migration: PendingMigration = PendingMigration.NONE


@dataclass(frozen=True)
class Shape:
    """How the spec under which a stage runs differs from the desired one. The default is no difference.

    Attributes:
        surge: The number of temporary Pods per shard.
        lacks_volumes: Some members have no volume yet, so the instance must not count as persistent.
    """

    surge: int = 0
    lacks_volumes: bool = False

    def of(self, desired: AssignmentInputs) -> AssignmentInputs:
        """Return the spec with this shape. During a surge, no primary moves only for a better spread."""
        if self.lacks_volumes:
            desired = replace(desired, persistent=False)
        if not self.surge:
            return desired
        replicas = desired.replicas + self.surge
        return replace(
            desired,
            replicas=replicas,
            has_temporary_replica=desired.replicas == 0,
            has_extra_copy=replicas == EXTRA_ORDINAL,
            cluster=desired.cluster and replace(desired.cluster, spread_primaries=(), automatic_switchover=False),
        )


@dataclass(frozen=True)
class Resize:
    """Change the CPU and memory of running Pods."""

    name: ClassVar[str] = "resize Pods"


@dataclass(frozen=True)
class Surge:
    """Add the temporary `members`, so that the instance has `shape`."""

    name: ClassVar[str] = "add extra copies"
    shape: Shape
    members: tuple[Member, ...]


@dataclass(frozen=True)
class Replace:
    """Replace the outdated `pods` in a rolling update, and wait until every member is in sync. No slot migrates."""

    name: ClassVar[str] = "replace Pods"
    shape: Shape
    pods: tuple[PodState, ...]


@dataclass(frozen=True)
class Migrate:
    """Join the new shards of a cluster, and migrate the slots: a scale-out, a rebalance or the drain of a shard."""

    name: ClassVar[str] = "migrate slots"
    shape: Shape
    precedes_rollout: bool = False


@dataclass(frozen=True)
class ScaleIn:
    """Switch over from the temporary Pods that `shape` lacks, and remove them."""

    name: ClassVar[str] = "remove extra copies"
    shape: Shape


@dataclass(frozen=True)
class Reconcile:
    """Publish the desired state, repair whatever differs from it, and place the primaries."""

    name: ClassVar[str] = "reconcile"


Stage = Resize | Surge | Replace | Migrate | ScaleIn | Reconcile


@dataclass(frozen=True)
class History:
    """What the running update has tried, so that it tries nothing forever. A killed update needs none of it.

    Attributes:
        no_room: Why it has given up the optional surge, or "".
    """

    stages: tuple[Stage, ...] = ()
    no_room: str = ""

    def has_run(self, kind: type[Stage]) -> bool:
        """Return whether a stage of this kind has ended."""
        return any(isinstance(stage, kind) for stage in self.stages)


@dataclass(frozen=True)
class SurgeSize:
    """The temporary Pods per shard during a rollout. The required ones have the lower ordinals.

    Attributes:
        required: The update fails without them.
        optional: The update gives them up if they, or the members beside them, have no room.
        obstacle: Why the shards get no extra copy although they need one, or "".
    """

    required: int = 0
    optional: int = 0
    obstacle: str = ""

    @property
    def total(self) -> int:
        """The number of both kinds."""
        return self.required + self.optional


@dataclass(frozen=True)
class UpdatePlan:
    """The remaining stages of an update, of which the last is always `Reconcile`, and the peak of its surge."""

    stages: tuple[Stage, ...] = (Reconcile(),)
    surge: SurgeSize = SurgeSize()

    @property
    def only_reconciles(self) -> bool:
        """Whether the Pods and the slots stay as they are."""
        return len(self.stages) == 1

    @property
    def replaced(self) -> list[PodState]:
        """The Pods that the update replaces."""
        return [pod for stage in self.stages if isinstance(stage, Replace) for pod in stage.pods]
