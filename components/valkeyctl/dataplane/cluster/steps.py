"""The steps of the cluster planner: immutable records of one action on one member."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import ClassVar

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.model import Member, join_names
from valkeyctl.dataplane.reconcile.steps import BaseStep, CompletedStep


@dataclass(frozen=True)
class SetEpoch(BaseStep):
    """`CLUSTER SET-CONFIG-EPOCH` on a node without peers, which avoids epoch collisions between primaries."""

    epoch: int
    took_effect: ClassVar[tuple[str, ...]] = ("already non-zero", "does not know any other node")
    template: ClassVar[str] = "set config epoch {epoch} (CLUSTER SET-CONFIG-EPOCH)"


@dataclass(frozen=True)
class AssignSlots(BaseStep):
    """`CLUSTER ADDSLOTSRANGE`, which assigns unowned slots to a primary.

    `raise_epoch` adds `CLUSTER BUMPEPOCH`, so that the claim overrides that of a lost owner. `lost` means that the
    previous owner and its data are gone.
    """

    slots: SlotSet
    raise_epoch: bool = False
    lost: bool = False

    def describe(self) -> str:
        text = f"{self.member}: assign slots {self.slots} (CLUSTER ADDSLOTSRANGE)"
        return f"{text}; DATA LOSS: the previous keys and functions of these slots are gone" if self.lost else text


@dataclass(frozen=True)
class DropSlots(BaseStep):
    """`CLUSTER DELSLOTSRANGE`, which drops a claim without keys to slots that another node owns or should own."""

    slots: SlotSet
    template: ClassVar[str] = "drop its empty claim to slots {slots} (CLUSTER DELSLOTSRANGE)"


@dataclass(frozen=True)
class Meet(BaseStep):
    """`CLUSTER MEET` with the current address of `to`."""

    to: Member
    retry_after_s: ClassVar[float] = 1.0
    template: ClassVar[str] = "meet {to} (CLUSTER MEET)"


@dataclass(frozen=True)
class Announce(BaseStep):
    """A cluster bus ping, which sends the member's role and slots to a peer at once. All other peers get one too."""

    to: Member
    retry_after_s: ClassVar[float] = 1.0
    template: ClassVar[str] = "announce its role and slots to {to} (CONFIG SET cluster-ping-interval)"


@dataclass(frozen=True)
class ClusterReplicate(BaseStep):
    """`CLUSTER REPLICATE`, which makes a member a replica of its shard's primary."""

    primary: Member
    primary_id: str
    template: ClassVar[str] = "replicate {primary} (CLUSTER REPLICATE)"


@dataclass(frozen=True)
class Detach(BaseStep):
    """The conversion of a replica of another shard's primary into an empty primary. That primary keeps the data."""

    retry_after_s: ClassVar[float] = 1.0
    template: ClassVar[str] = "stop replicating a node of another shard (CLUSTER REPLICATE NO ONE)"


@dataclass(frozen=True)
class ForceFailover(BaseStep):
    """`CLUSTER FAILOVER FORCE` on a replica that has lost its primary and would not start an election by itself."""

    retry_after_s: ClassVar[float] = 6.0
    template: ClassVar[str] = "start an election because its primary is gone (CLUSTER FAILOVER FORCE)"


@dataclass(frozen=True)
class TakeOver(BaseStep):
    """`CLUSTER FAILOVER TAKEOVER` on a replica of a lost primary, when there is no majority for an election.

    Writes that the replica has not received are lost. If the old primary is only partitioned, it serves the same slots
    until it learns of the newer epoch. The step therefore requires the user's `takeover` setting and is reported
    prominently. `confirm_after_s` keeps one missed reply from a server that is loading newer data from triggering it.
    """

    retry_after_s: ClassVar[float] = 3.0
    confirm_after_s: ClassVar[float] = 5.0
    # The node is already a primary: it failed over by itself, or the reply to an earlier attempt was lost.
    took_effect: ClassVar[tuple[str, ...]] = ("CLUSTER FAILOVER to a replica",)
    template: ClassVar[str] = (
        "take over without an election, as `takeover` allows (CLUSTER FAILOVER TAKEOVER); "
        "DATA LOSS: a majority of the primaries is gone, and their unreplicated writes are lost"
    )

    @property
    def discards_writes(self) -> bool:
        """Return True: writes that only the lost primary had are gone."""
        return True


@dataclass(frozen=True)
class ClusterSwitchover(BaseStep):
    """`CLUSTER FAILOVER` on an in-sync replica, coordinated with its primary.

    The primary pauses writes until the replica has caught up, so no acknowledged write is lost. The server aborts the
    attempt after 5 s.

    Two consecutive plans must contain the step. Members are observed in parallel, so one may have closed a cluster bus
    link that the other just reported as connected, and the votes sent over that link would be lost. `version` is
    that of the primary.
    """

    primary: Member
    version: str = field(default="", compare=False)
    retry_after_s: ClassVar[float] = 6.0
    confirm_after_s: ClassVar[float] = 0.001
    template: ClassVar[str] = "switch over from {primary} (CLUSTER FAILOVER)"


@dataclass(frozen=True)
class Forget(BaseStep):
    """`CLUSTER FORGET` for a node that no longer exists.

    `name` names the node for display. `former_member` is the member that had the node ID, if known.
    """

    node_id: str
    name: str
    former_member: Member | None = field(default=None, compare=False)
    took_effect: ClassVar[tuple[str, ...]] = ("Unknown node",)
    template: ClassVar[str] = "forget {name} (CLUSTER FORGET {node_id:.8})"


@dataclass(frozen=True)
class CloseSlot(BaseStep):
    """`CLUSTER SETSLOT STABLE` for an open slot of which no key has migrated."""

    slot: int
    template: ClassVar[str] = "close slot {slot} (CLUSTER SETSLOT STABLE)"


@dataclass(frozen=True)
class MigrateSlots(BaseStep):
    """`CLUSTER MIGRATESLOTS`, which starts an asynchronous atomic slot migration to the primary `to`.

    Attributes:
        first: The target owns no slots yet, so the function libraries are copied to it first.
        untouched: The target is not importing any slots either, so any functions that it has are stale.
    """

    to: Member
    to_id: str
    slots: SlotSet
    first: bool = False
    untouched: bool = False

    def describe(self) -> str:
        return f"{self.member}: migrate {format_slots(self.slots)} to {self.to} (CLUSTER MIGRATESLOTS)"


@dataclass(frozen=True)
class MigrateKeys(BaseStep):
    """A time-limited part of a key-by-key slot migration: `CLUSTER SETSLOT` and `MIGRATE`.

    Unfinished slots stay open until a later pass; clients that follow redirections are still served. `begun` is the
    subset of `slots` that is already open. See `MigrateSlots` for `first` and `untouched`, and `Migration` for
    `pipeline`.

    `LargeKeyCheck` sets the remaining fields from the servers' free memory. They vary, so they do not identify a step.

    Attributes:
        batch_bytes: The maximum size of one pipeline with several keys.
        max_key_bytes: The size of a key above which the step fails instead of sending it.
        timeout_s: How long `MIGRATE` blocks the source while the target does not respond.
    """

    member_id: str
    to: Member
    to_id: str
    slots: SlotSet
    begun: SlotSet = EMPTY
    first: bool = False
    untouched: bool = False
    pipeline: int = 1000
    batch_bytes: int = field(default=1 << 20, compare=False)
    max_key_bytes: int = field(default=1 << 20, compare=False)
    timeout_s: float = field(default=3.0, compare=False)
    template: ClassVar[str] = "migrate slots to {to} key by key (MIGRATE)"


@dataclass(frozen=True)
class Leave(BaseStep):
    """`CLUSTER RESET HARD` on a drained member, which leaves it empty, without peers and with a new node ID.

    After the reset it returns CLUSTERDOWN, on which some client libraries back off and others fail the request. The
    step is not planned while the node redirects clients, so `confirm_after_s` is the time without any redirection.
    """

    retry_after_s: ClassVar[float] = 1.0
    confirm_after_s: ClassVar[float] = 1.0
    template: ClassVar[str] = "leave the cluster (CLUSTER RESET HARD)"


@dataclass(frozen=True)
class ResetNode(BaseStep):
    """`CLUSTER RESET HARD` on an empty member whose node ID may be banned by a `CLUSTER FORGET`."""

    retry_after_s: ClassVar[float] = 1.0
    template: ClassVar[str] = "get a new node ID because its current one may be banned (CLUSTER RESET HARD)"


@dataclass(frozen=True)
class LeaveForeignCluster(BaseStep):
    """`CLUSTER RESET HARD` on an empty member, which takes it out of a foreign cluster by changing its node ID.

    `confirm_after_s` lets all foreign nodes learn the old ID first. They then consider that ID failed, whereas a node
    that learned of the member only after the reset would connect to the new ID.
    """

    retry_after_s: ClassVar[float] = 1.0
    confirm_after_s: ClassVar[float] = 3.0
    template: ClassVar[str] = "leave a foreign cluster, of which it holds no data (CLUSTER RESET HARD)"


def format_slots(slots: SlotSet) -> str:
    """Format slots for display: the ranges if there are at most two, otherwise the count and the first slot."""
    noun = "slot" if len(slots) == 1 else "slots"
    return f"{noun} {slots}" if len(slots.ranges) <= 2 else f"{len(slots)} {noun} starting at {slots.ranges[0][0]}"


@dataclass(frozen=True)
class SetNodeTimeout(BaseStep):
    """`CONFIG SET cluster-node-timeout`, which shortens the timeout of a new primary or restores the desired value."""

    timeout_ms: int
    template: ClassVar[str] = "set the node timeout to {timeout_ms} ms (CONFIG SET cluster-node-timeout)"


@dataclass(frozen=True)
class RestorePingInterval(BaseStep):
    """`CONFIG SET cluster-ping-interval`, which restores the default after an interrupted `Announce`."""

    template: ClassVar[str] = "restore the ping interval (CONFIG SET cluster-ping-interval)"


@dataclass(frozen=True)
class SetClientAddress(BaseStep):
    """`CONFIG SET cluster-announce-*`, which changes the address that clients get in redirections and slot maps."""

    directives: tuple[tuple[str, str], ...]
    template: ClassVar[str] = "change the address that it announces to clients (CONFIG SET cluster-announce-*)"


Action = (
    SetEpoch
    | AssignSlots
    | DropSlots
    | Meet
    | Announce
    | ClusterReplicate
    | Detach
    | ForceFailover
    | TakeOver
    | ClusterSwitchover
    | Forget
    | CloseSlot
    | MigrateSlots
    | MigrateKeys
    | Leave
    | ResetNode
    | LeaveForeignCluster
    | SetNodeTimeout
    | RestorePingInterval
    | SetClientAddress
)
_MAX_LINES_PER_TYPE = 4


def summarize_steps(done: Iterable[Action]) -> tuple[CompletedStep, ...]:
    """Return one record per applied step, but a single record for many steps of one type, to keep logs short."""
    by_kind: dict[type[Action], list[Action]] = {}
    for step in done:
        by_kind.setdefault(type(step), []).append(step)
    records: list[CompletedStep] = []
    for kind, group in by_kind.items():
        if len(group) <= _MAX_LINES_PER_TYPE:
            records += [step.completed() for step in group]
            continue
        members = sorted({step.member for step in group})
        names = join_names([str(member) for member in members])
        message = f"{group[0].describe()}; the first of {len(group)} such steps on {names}"
        shards = frozenset(member.shard for member in members)
        records.append(CompletedStep(message, shards, kind, any(step.discards_writes for step in group), tuple(group)))
    return tuple(records)
