"""The steps of the replication planner: immutable records of one action on one member."""

from dataclasses import dataclass, field
from typing import ClassVar

from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.reconcile.steps import BaseStep
from valkeyctl.dataplane.replication.clients import MAX_FENCE_S


@dataclass(frozen=True)
class SetAnnounceIp(BaseStep):
    """A step that sets `replica-announce-ip` to a stable address: `external`, or else the server's DNS name."""

    external: Address | None = None
    retry_after_s: ClassVar[float] = 1.0

    def describe(self) -> str:
        return f"{self.member}: set replica-announce-ip to {self.external or 'its DNS name'}"


@dataclass(frozen=True)
class Promote(BaseStep):
    """A step that promotes a replica with `REPLICAOF NO ONE` when there is no primary.

    A second observation must confirm it. Members respond at slightly different times, so a single observation during a
    switchover can show no primary. `data_lost` means that no member has any data left.
    """

    data_lost: bool = False
    retry_after_s: ClassVar[float] = 1.0
    confirm_after_s: ClassVar[float] = 0.2

    def describe(self) -> str:
        text = f"{self.member}: promote to primary (REPLICAOF NO ONE)"
        return f"{text}; DATA LOSS: no member has any data left" if self.data_lost else text


@dataclass(frozen=True)
class Replicate(BaseStep):
    """A step that points a replica or an empty server at `primary` with `REPLICAOF`.

    `to` is the primary's stable address: the external one, or else its DNS name.
    """

    primary: Member
    to: Address
    retry_after_s: ClassVar[float] = 1.0
    template: ClassVar[str] = "replicate {primary}"


@dataclass(frozen=True)
class Demote(BaseStep):
    """A step that makes a second primary a replica of `primary`, which discards the writes that only it has.

    The step is delayed, so that another observation confirms it. `discarded_bytes` is the size of those writes.
    It is excluded from equality because it can grow between observations.
    """

    primary: Member
    to: Address
    discarded_bytes: int = field(default=0, compare=False)
    retry_after_s: ClassVar[float] = 1.0
    confirm_after_s: ClassVar[float] = 1.0

    @property
    def discards_writes(self) -> bool:
        """Whether this server accepted writes after it diverged from the primary that stays."""
        return bool(self.discarded_bytes)

    def describe(self) -> str:
        text = f"{self.member}: demote extra primary to a replica of {self.primary}"
        if not self.discarded_bytes:
            return text
        return (
            f"{text}; DATA LOSS: discards {self.discarded_bytes:,} bytes of writes that it accepted after they diverged"
        )


@dataclass(frozen=True)
class Switchover(BaseStep):
    """A step that transfers the primary role from `member` to the in-sync replica `target` with `SwitchoverDriver`.

    `to` is the target's address as the primary lists it. `followers` are the other replicas that are in sync.
    """

    target: Member
    to: Address
    followers: tuple[Member, ...] = field(default=(), compare=False)
    retry_after_s: ClassVar[float] = 6.0
    template: ClassVar[str] = "switch over to {target}"


@dataclass(frozen=True)
class DemoteFenced(BaseStep):
    """A step that demotes the fenced primary of an interrupted switchover. It keeps its data, and follows no member."""

    retry_after_s: ClassVar[float] = 1.0
    confirm_after_s: ClassVar[float] = MAX_FENCE_S
    template: ClassVar[str] = "demote the fenced primary of an interrupted switchover"


@dataclass(frozen=True)
class AbortSwitchover(BaseStep):
    """A step that ends a user's stuck `FAILOVER` with `FAILOVER ABORT`, so that the primary accepts writes again.

    A switchover with a timeout normally ends before `confirm_after_s` has passed. It gets stuck if it has no timeout,
    or if the target disappears at the last moment.
    """

    retry_after_s: ClassVar[float] = 1.0
    confirm_after_s: ClassVar[float] = 8.0
    took_effect: ClassVar[tuple[str, ...]] = ("No failover in progress",)
    template: ClassVar[str] = "abort a stuck switchover (FAILOVER ABORT)"


type Action = SetAnnounceIp | Promote | Replicate | Demote | Switchover | DemoteFenced | AbortSwitchover
