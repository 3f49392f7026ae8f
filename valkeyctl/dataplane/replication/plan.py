"""The replication planner and its steps: attach replicas and switch over. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import ClassVar, TypeAlias

from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.plan import IS_REPLACED, Gathered, Plan
from valkeyctl.dataplane.replication.election import NEEDS_A_PERSON, Choice, ReplicationState, decide_primary, name_of
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView, SwitchoverState
from valkeyctl.dataplane.steps import AtMember
from valkeyctl.dataplane.view import Absent, Role, Unreachable

# ----------------------------------------------------------------------------------------------------------------------
# The steps of a plan for one dataset: frozen records that say what to do at which member, and describe themselves.

HANDOVER_TIMEOUT_MS = 5000
"""After so long a primary gives up a handover that its replica doesn't catch up for, and takes writes again."""


@dataclass(frozen=True)
class Announce(AtMember):
    """Have a server tell others its name in the place of its address, which changes with its Pod."""

    settles_in_s: ClassVar[float] = 1.0

    def describe(self) -> str:
        """One line for a person."""
        return f"{self.member}: announce its name"


@dataclass(frozen=True)
class Promote(AtMember):
    """Make a replica the primary, where there is none.

    Only after a second look: members are asked at the same time and answer one after the other, so that a role that
    changes hands meanwhile may seem to be with nobody. `lost` says that no member has any data left.
    """

    lost: bool = False
    settles_in_s: ClassVar[float] = 1.0
    sure_in_s: ClassVar[float] = 0.2

    def describe(self) -> str:
        """One line for a person."""
        return f"{self.member}: become the primary{', empty: no member has any data left' if self.lost else ''}"


@dataclass(frozen=True)
class Replicate(AtMember):
    """Make a replica, or a server that holds nothing, a replica of another.

    `to` names that one's server for good: it is a DNS name wherever there are any.
    """

    primary: Member
    to: Address
    settles_in_s: ClassVar[float] = 1.0

    def describe(self) -> str:
        """One line for a person."""
        return f"{self.member}: replicate {self.primary}"


@dataclass(frozen=True)
class Demote(AtMember):
    """Make a primary that isn't the one that stays a replica of that one. What it took by itself is dropped.

    Not at once, so that it is told before, and isn't done for what another look doesn't confirm. `own_bytes` is how
    much it took since the two parted, for people: it may grow from look to look, and the step is the same.
    """

    primary: Member
    to: Address
    own_bytes: int = field(default=0, compare=False)
    settles_in_s: ClassVar[float] = 1.0
    sure_in_s: ClassVar[float] = 1.0

    @property
    def discards_writes(self) -> bool:
        """Whether this server accepted writes after it diverged from the primary that stays."""
        return bool(self.own_bytes)

    def describe(self) -> str:
        """One line for a person."""
        told = f"{self.member}: stop being a second primary, and replicate {self.primary}"
        if not self.own_bytes:
            return told
        return f"{told}; THE {self.own_bytes:,} BYTES OF WRITES THAT IT TOOK BY ITSELF since they parted ARE DROPPED"


@dataclass(frozen=True)
class Switchover(AtMember):
    """Have the primary, `member`, hand its role over to a replica in sync.

    It takes no writes until the replica has all of them, so that nothing acknowledged is lost. `to` is the replica as
    the primary lists it.
    """

    heir: Member
    to: Address
    settles_in_s: ClassVar[float] = 1.0 + HANDOVER_TIMEOUT_MS / 1000

    def describe(self) -> str:
        """One line for a person."""
        return f"{self.member}: hand the primary's role over to {self.heir}"


@dataclass(frozen=True)
class AbortSwitchover(AtMember):
    """Have a primary give up a handover that doesn't end, so that it takes writes again.

    One with a timeout ends before this is sure; without it, or when the replica vanished at the last moment, none does.
    """

    settles_in_s: ClassVar[float] = 1.0
    sure_in_s: ClassVar[float] = 3.0 + HANDOVER_TIMEOUT_MS / 1000

    def describe(self) -> str:
        """One line for a person."""
        return f"{self.member}: give up a handover that doesn't end"


Action: TypeAlias = Announce | Promote | Replicate | Demote | Switchover | AbortSwitchover


# ----------------------------------------------------------------------------------------------------------------------
# Touch nothing that belongs to somebody else.


def refuse_foreign(k: ReplicationState, found: Gathered[Action]) -> None:
    """Refuse to go on where a server isn't one of this dataset's: any step could then reach what isn't ours."""
    seen: dict[str, Member] = {}
    for member, node in k.nodes.items():
        if node.cluster_mode:
            found.refuse(
                f"{member} runs in cluster mode ({node.endpoint.pod}), and is no server of this instance",
                "Name another instance, or replace that Pod.",
                member,
            )
        twin = seen.setdefault(node.run_id, member)
        if twin != member:
            found.refuse(
                f"{twin} and {member} are one and the same server: they have the same run id",
                f"See which Pod has the address {node.endpoint.address}.",
                twin,
                member,
            )


# ----------------------------------------------------------------------------------------------------------------------
# Make every member that isn't the primary a replica of it, under its name, without losing what it may hold alone.


def announce_names(k: ReplicationState, found: Gathered[Action]) -> None:
    """Have every server tell others its name: an address that others keep is wrong as soon as its Pod is replaced."""
    for node in k.nodes.values():
        if node.announces != node.endpoint.host and node.member in k.spec.members:
            found.do(Announce(node.member))


def make_a_primary(k: ReplicationState, choice: Choice, found: Gathered[Action]) -> None:
    """Where there is no primary, promote the one that was chosen; but first those step back that are outdone.

    In that order there are never two that take writes, and the next round finds the same heir: it has all that they
    have.
    """
    for member, what in choice.waits:
        found.wait(member, what)
    if choice.problem is not None:
        found.problems.append(choice.problem)
    heir = choice.heir
    if heir is None or choice.problem is not None:
        return
    if k.spec.decided_elsewhere and k.spec.formed:
        found.wait(heir.member, "it is decided who the primary is", WaitReason.PRIMARY_UNDECIDED)
        return
    others = [node for node in choice.outdone if node is not heir]
    for node in others:
        found.do(_step_back(k, node, heir))
    if not choice.waits and not others:
        found.do(Promote(heir.member, lost=k.spec.formed and not heir.has_data))


def attach_replicas(k: ReplicationState, primary: ServerView, found: Gathered[Action]) -> None:
    """Attach every other member to the primary, and wait until the declared ones are in sync."""
    kept = [node for node in k.nodes.values() if _would_lose_keys(k, node, primary)]
    for node in kept:
        found.refuse(
            f"{node.member} holds {node.keys} keys, and {primary.member}, the primary, is empty and never had them",
            f"Hand the role over to {node.member} by hand if its keys are wanted; if not, empty it "
            f"(REPLICAOF NO ONE and FLUSHALL on {node.endpoint.pod}).",
            node.member,
        )
    # Whoever they try to follow passes on what it gets.
    untouched = {node.member for node in kept} | {above for node in kept for above in k.above(node.member)}
    for node in k.nodes.values():
        if node is primary or node.member in untouched:
            continue
        if node.role is Role.PRIMARY:
            _take_in(k, node, primary, found)
        elif not k.follows_by_name(node, primary):
            # A leaving member that follows somebody who takes no writes harms nobody.
            if node.member in k.spec.members:
                found.do(Replicate(node.member, primary.member, name_of(primary)))
        elif node.member in k.spec.members and not k.in_sync(node, primary):
            found.wait(node.member, f"it is in sync with {primary.member}", WaitReason.REPLICA_SYNC)


def _would_lose_keys(k: ReplicationState, node: ServerView, primary: ServerView) -> bool:
    """Whether a replica that follows somebody else holds keys that its copy of an empty primary would delete.

    Not where the primary has had them, and they were deleted there.
    """
    if node.role is Role.PRIMARY or not node.keys or primary.keys or k.spec.accept_data_loss:
        return False
    related = node.placed and k.lineage.own_bytes(node.history, primary.history) is not None
    return not related and k.upstream_of[node.member] != primary.member


def _take_in(k: ReplicationState, node: ServerView, primary: ServerView, found: Gathered[Action]) -> None:
    """A second primary becomes a replica.

    What it took by itself since the two parted is dropped: most often it is the former primary, come back with what it
    had not sent to anybody, or a replica on which keys expired, and as long as it isn't attached there are two
    servers that take writes, so that waiting for a person would lose more. But data that has nothing in common with
    the primary's isn't such a rest: only a person can say that it isn't wanted. Unless somebody else decides who the
    primary is: that one demotes the other in any case, a few seconds later.
    """
    own_bytes = k.lineage.own_bytes(node.history, primary.history) if node.placed else None
    if node.keys and own_bytes is None and k.spec.decided_elsewhere and k.spec.formed:
        found.wait(node.member, f"it is demoted by who made {primary.member} the primary")
    elif node.keys and own_bytes is None and not k.spec.accept_data_loss:
        found.refuse(
            f"{node.member} is a second primary and holds {node.keys} keys that have nothing in common with those of "
            f"{primary.member}, the primary",
            f"See whether they are wanted; if not, empty it (FLUSHALL on {node.endpoint.pod}).",
            node.member,
        )
    else:
        found.do(_step_back(k, node, primary))


def _step_back(k: ReplicationState, node: ServerView, primary: ServerView) -> Action:
    if not node.has_data:
        return Replicate(node.member, primary.member, name_of(primary))
    own_bytes = k.lineage.own_bytes(node.history, primary.history) if node.placed else None
    return Demote(node.member, primary.member, name_of(primary), own_bytes or 0)


# ----------------------------------------------------------------------------------------------------------------------
# Move the primary's role, as planned: a handover between two that answer, never a takeover.
#
# The server does it without losing an acknowledged write: the primary pauses writes until the replica has all of them.


def await_handover(k: ReplicationState, found: Gathered[Action]) -> bool:
    """Whether a handover is under way: then there is nothing to do but to wait, or to give it up if it doesn't end.

    While it waits for its replica, a primary pauses writes, and one that was told no timeout does so for ever. Once it
    has stepped back, it can only take the role again where the other hasn't taken it: that one says so, or is gone.
    """
    for node in k.nodes.values():
        if node.handover is SwitchoverState.NONE:
            continue
        found.wait(node.member, "its handover ends")
        if not k.spec.decided_elsewhere and (node.handover is SwitchoverState.WAITING or _is_refused(k, node)):
            found.do(AbortSwitchover(node.member))
    return any(node.handover is not SwitchoverState.NONE for node in k.nodes.values())


def _is_refused(k: ReplicationState, node: ServerView) -> bool:
    heir = k.upstream_of.get(node.member)
    if heir is None:
        return False
    outcome = k.view.outcomes[heir]
    if isinstance(outcome, Unreachable):
        return outcome.for_s >= k.spec.patience_s and heir not in k.seen_alive
    return isinstance(outcome, Absent) or outcome.role is Role.REPLICA


def hand_over(k: ReplicationState, primary: ServerView, found: Gathered[Action]) -> None:
    """Hand the primary's role to the member that is wished for, or away from one that is leaving.

    Last of all: only to a replica in sync, and while nothing else is to be done.
    """
    heir = _wanted(k, primary)
    if heir is None:
        return
    node = k.nodes.get(heir)
    listed = _as_listed(k, primary, heir)
    if (
        found.actions
        or node is None
        or listed is None
        or not k.can_take_over(node, primary)
        or k.spec.decided_elsewhere
    ):
        found.symptom(heir, f"it can take the primary's role over from {primary.member}")
    else:
        found.do(Switchover(primary.member, heir, listed))


def _wanted(k: ReplicationState, primary: ServerView) -> Member | None:
    """Who is to have the role in the place of the one that has it; None where that is right."""
    spec = k.spec
    if spec.primary is not None:
        wanted = Member(0, spec.primary)
        return None if wanted == primary.member else wanted
    if primary.member in spec.members:
        return None
    ready = [member for member in spec.members if member in k.nodes and k.can_take_over(k.nodes[member], primary)]
    return ready[0] if ready else spec.members[0]


def _as_listed(k: ReplicationState, primary: ServerView, heir: Member) -> Address | None:
    """What a primary calls one of its replicas: a handover is told in these words."""
    return next((each.at for each in primary.replicas if each.online and k.view.member_at(each.at) == heir), None)


# ----------------------------------------------------------------------------------------------------------------------
# What to do next for one dataset: a pure function of what is declared and what was seen.


def plan(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
    """What to do next to get from what was seen to what is declared. Pure and deterministic; Done at the goal.

    Steps are those that can be taken from this view; after them the caller observes and plans again. A round promotes
    at most one server, and only where no server that answers is the primary and none that doesn't may be; whoever is to
    follow it is told so in a later round, when it is seen to be the primary. Blocked only when nothing else is left to
    do or to wait for.
    """
    k = ReplicationState(spec, view)
    found = Gathered[Action]()
    refuse_foreign(k, found)
    if found.problems:
        return found.plan()
    if await_handover(k, found):
        _await_members(k, (), found)
        return found.plan()
    choice = decide_primary(k)
    _await_members(k, {member for member, _ in choice.waits}, found)
    announce_names(k, found)
    if choice.primary is None:
        make_a_primary(k, choice, found)
    else:
        attach_replicas(k, choice.primary, found)
        hand_over(k, choice.primary, found)
    return found.plan()


def _await_members(k: ReplicationState, but: Collection[Member], found: Gathered[Action]) -> None:
    """Wait for the declared members that didn't answer, `but` for those that are waited for anyway."""
    for member, outcome in k.view.missing.items():
        if member in but or member in k.spec.leaving:
            continue
        if isinstance(outcome, Absent):
            found.wait(member, "it has a running Pod", WaitReason.POD_MISSING)
        elif outcome.why in NEEDS_A_PERSON:
            found.refuse(outcome.detail, "", member)
        else:
            found.wait(member, f"it answers ({outcome.detail})")
    for node in k.nodes.values():
        if node.endpoint.leaving:
            found.wait(node.member, IS_REPLACED)
