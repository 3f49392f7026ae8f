"""The base types that the steps of all topologies share."""

from dataclasses import dataclass, field
from typing import ClassVar

from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Member


@dataclass(frozen=True)
class CompletedStep:
    """A change that was applied, as reported to the log, the Events and the status.

    `message` is for display only; code uses the other fields. `shards` are the shards whose StatefulSets get the Event.
    `step_type` is the class of the plan step, or None for a change outside a plan, such as replacing a Pod.
    `discards_writes` is true if the change may have discarded acknowledged writes. `steps` are the plan steps that the
    record covers.
    """

    message: str
    shards: frozenset[int] = frozenset()
    step_type: type[BaseStep] | None = None
    discards_writes: bool = False
    steps: tuple[BaseStep, ...] = field(default=(), compare=False, repr=False)


@dataclass(frozen=True)
class BaseStep:
    """The base class of plan steps.

    Attributes:
        member: The member that the step is applied to.
        retry_after_s: Seconds that the effect may take to become visible. An identical step is not retried earlier.
        confirm_after_s: Seconds for which consecutive plans must contain the step before it is applied.
        took_effect: Parts of the error replies that mean that the step has already taken effect or is in progress.
        template: The description after the member's name, with fields in braces. `describe` may be overridden instead.
    """

    member: Member
    retry_after_s: ClassVar[float] = 0.0
    confirm_after_s: ClassVar[float] = 0.0
    took_effect: ClassVar[tuple[str, ...]] = ()
    template: ClassVar[str]

    @property
    def discards_writes(self) -> bool:
        """Return whether the step may discard writes that a running primary has acknowledged."""
        return False

    def describe(self) -> str:
        """Return a one-line description, for display only."""
        return f"{self.member}: {self.template.format_map(vars(self))}"

    def completed(self) -> CompletedStep:
        """Return the record that reports this step as applied, on the shards of all members that the step refers to."""
        shards = frozenset(value.shard for value in vars(self).values() if isinstance(value, Member))
        return CompletedStep(self.describe(), shards, type(self), self.discards_writes, (self,))


@dataclass(frozen=True)
class Wait(BaseStep):
    """A condition that Valkey or Kubernetes will reach without a command. Code reads only `reason`."""

    condition: str
    reason: WaitReason = WaitReason.OTHER
    template: ClassVar[str] = "wait until {condition}"
