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
# The steps: immutable records of one action on one member.

HANDOVER_TIMEOUT_MS = 5000
"""The `TIMEOUT` of `FAILOVER`. If the target has not caught up by then, the primary aborts and resumes writes."""


@dataclass(frozen=True)
class Announce(AtMember):
    """A step that sets `replica-announce-ip` to the server's DNS name, because its IP address changes with its Pod."""

    settles_in_s: ClassVar[float] = 1.0

    def describe(self) -> str:
        """Return a one-line description for the user."""
        return f"{self.member}: announce its name"


@dataclass(frozen=True)
class Promote(AtMember):
    """A step that promotes a replica with `REPLICAOF NO ONE` when there is no primary.

    A second observation must confirm it. Members respond at slightly different times, so a single observation during a
    switchover can show no primary. `lost` means that no member has any data left.
    """

    lost: bool = False
    settles_in_s: ClassVar[float] = 1.0
    sure_in_s: ClassVar[float] = 0.2

    def describe(self) -> str:
        """Return a one-line description for the user."""
        return f"{self.member}: become the primary{', empty: no member has any data left' if self.lost else ''}"


@dataclass(frozen=True)
class Replicate(AtMember):
    """A step that points a replica or an empty server at `primary` with `REPLICAOF`.

    `to` is the primary's stable address, which is its DNS name if it has one.
    """

    primary: Member
    to: Address
    settles_in_s: ClassVar[float] = 1.0

    def describe(self) -> str:
        """Return a one-line description for the user."""
        return f"{self.member}: replicate {self.primary}"


@dataclass(frozen=True)
class Demote(AtMember):
    """A step that makes a second primary a replica of `primary`, which discards the writes that only it has.

    The step is delayed, so that it is reported beforehand and confirmed by another observation. `own_bytes` is the size
    of those writes. It is excluded from equality because it can grow between observations.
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
        """Return a one-line description for the user."""
        text = f"{self.member}: stop being a second primary, and replicate {self.primary}"
        if not self.own_bytes:
            return text
        return f"{text}; THE {self.own_bytes:,} BYTES OF WRITES THAT IT TOOK BY ITSELF since they parted ARE DROPPED"


@dataclass(frozen=True)
class Switchover(AtMember):
    """A step that transfers the primary role from `member` to the in-sync replica `heir` with `FAILOVER TO`.

    The primary pauses writes until the replica has caught up, so no acknowledged write is lost. `to` is the replica's
    address as the primary lists it.
    """

    heir: Member
    to: Address
    settles_in_s: ClassVar[float] = 1.0 + HANDOVER_TIMEOUT_MS / 1000

    def describe(self) -> str:
        """Return a one-line description for the user."""
        return f"{self.member}: hand the primary's role over to {self.heir}"


@dataclass(frozen=True)
class AbortSwitchover(AtMember):
    """A step that ends a stuck switchover with `FAILOVER ABORT`, so that the primary accepts writes again.

    A switchover with a timeout normally ends before `sure_in_s` has passed. It gets stuck if it has no timeout, or if
    the target disappears at the last moment.
    """

    settles_in_s: ClassVar[float] = 1.0
    sure_in_s: ClassVar[float] = 3.0 + HANDOVER_TIMEOUT_MS / 1000

    def describe(self) -> str:
        """Return a one-line description for the user."""
        return f"{self.member}: give up a handover that doesn't end"


Action: TypeAlias = Announce | Promote | Replicate | Demote | Switchover | AbortSwitchover


# ----------------------------------------------------------------------------------------------------------------------
# Protection of foreign servers.


def refuse_foreign(k: ReplicationState, found: Gathered[Action]) -> None:
    """Block the plan if a server runs in cluster mode or two members are the same server.

    Any step could then affect a server that does not belong to this group.
    """
    by_run_id: dict[str, Member] = {}
    for member, node in k.nodes.items():
        if node.cluster_mode:
            found.refuse(
                f"{member} runs in cluster mode ({node.endpoint.pod}), and is no server of this instance",
                "Name another instance, or replace that Pod.",
                member,
            )
        first = by_run_id.setdefault(node.run_id, member)
        if first != member:
            found.refuse(
                f"{first} and {member} are one and the same server: they have the same run id",
                f"See which Pod has the address {node.endpoint.address}.",
                first,
                member,
            )


# ----------------------------------------------------------------------------------------------------------------------
# Promotion, and attachment of the other members as replicas without losing data that only they hold.


def announce_names(k: ReplicationState, found: Gathered[Action]) -> None:
    """Plan for every desired member to announce its DNS name, because an IP address changes with the Pod."""
    for node in k.nodes.values():
        if node.announces != node.endpoint.host and node.member in k.spec.members:
            found.do(Announce(node.member))


def make_a_primary(k: ReplicationState, choice: Choice, found: Gathered[Action]) -> None:
    """Plan the promotion of the chosen candidate, after the primaries in `choice.outdone` have been demoted.

    This order ensures that two servers never accept writes at once. The next pass chooses the same candidate, because
    it has all the data of the demoted servers.
    """
    for member, description in choice.waits:
        found.wait(member, description)
    if choice.problem is not None:
        found.problems.append(choice.problem)
    candidate = choice.heir
    if candidate is None or choice.problem is not None:
        return
    if k.spec.decided_elsewhere and k.spec.formed:
        found.wait(candidate.member, "it is decided who the primary is", WaitReason.PRIMARY_UNDECIDED)
        return
    others = [node for node in choice.outdone if node is not candidate]
    for node in others:
        found.do(_demotion(k, node, candidate))
    if not choice.waits and not others:
        found.do(Promote(candidate.member, lost=k.spec.formed and not candidate.has_data))


def attach_replicas(k: ReplicationState, primary: ServerView, found: Gathered[Action]) -> None:
    """Plan to attach the other members to the primary, and wait until the desired ones are in sync."""
    at_risk = [node for node in k.nodes.values() if _would_lose_keys(k, node, primary)]
    for node in at_risk:
        found.refuse(
            f"{node.member} holds {node.keys} keys, and {primary.member}, the primary, is empty and never had them",
            f"Hand the role over to {node.member} by hand if its keys are wanted; if not, empty it "
            f"(REPLICAOF NO ONE and FLUSHALL on {node.endpoint.pod}).",
            node.member,
        )
    # Also leave their upstreams alone, which would pass the empty dataset on to them.
    untouched = {node.member for node in at_risk} | {upstream for node in at_risk for upstream in k.above(node.member)}
    for node in k.nodes.values():
        if node is primary or node.member in untouched:
            continue
        if node.role is Role.PRIMARY:
            _attach_second_primary(k, node, primary, found)
        elif not k.follows_by_name(node, primary):
            # A leaving replica is harmless wherever it points, so it is not reattached.
            if node.member in k.spec.members:
                found.do(Replicate(node.member, primary.member, name_of(primary)))
        elif node.member in k.spec.members and not k.in_sync(node, primary):
            found.wait(node.member, f"it is in sync with {primary.member}", WaitReason.REPLICA_SYNC)


def _would_lose_keys(k: ReplicationState, node: ServerView, primary: ServerView) -> bool:
    """Return whether attaching another server's replica to an empty primary would delete the replica's keys.

    The result is false if the two share a history, because the keys were then deleted on the primary.
    """
    if node.role is Role.PRIMARY or not node.keys or primary.keys or k.spec.accept_data_loss:
        return False
    related = node.placed and k.lineage.own_bytes(node.history, primary.history) is not None
    return not related and k.upstream_of[node.member] != primary.member


def _attach_second_primary(k: ReplicationState, node: ServerView, primary: ServerView, found: Gathered[Action]) -> None:
    """Plan to make a second primary a replica.

    Its writes since the two diverged are discarded. It is usually the former primary with writes that it never
    replicated, or a promoted replica on which keys expired. Two servers accept writes until it is attached, so waiting
    for the user would lose more.

    Data without any common history is different: only the user can decide to discard it. If the primary is elected
    externally, the plan just waits, because that mechanism demotes the server within seconds anyway.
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
        found.do(_demotion(k, node, primary))


def _demotion(k: ReplicationState, node: ServerView, primary: ServerView) -> Action:
    if not node.has_data:
        return Replicate(node.member, primary.member, name_of(primary))
    own_bytes = k.lineage.own_bytes(node.history, primary.history) if node.placed else None
    return Demote(node.member, primary.member, name_of(primary), own_bytes or 0)


# ----------------------------------------------------------------------------------------------------------------------
# Switchover: a planned transfer of the primary role between two responding servers, never a forced failover.
#
# No acknowledged write is lost, because the primary pauses writes until the replica has caught up.


def await_handover(k: ReplicationState, found: Gathered[Action]) -> bool:
    """Plan to wait for a running switchover or to abort a stuck one, and return whether one is running.

    A primary pauses writes while it waits for the target, and does so forever if `FAILOVER` had no timeout. Once it has
    demoted itself, aborting is safe only if the target has not taken over: the target still reports the replica role,
    or is gone.
    """
    for node in k.nodes.values():
        if node.handover is SwitchoverState.NONE:
            continue
        found.wait(node.member, "its handover ends")
        if not k.spec.decided_elsewhere and (
            node.handover is SwitchoverState.WAITING or _target_did_not_take_over(k, node)
        ):
            found.do(AbortSwitchover(node.member))
    return any(node.handover is not SwitchoverState.NONE for node in k.nodes.values())


def _target_did_not_take_over(k: ReplicationState, node: ServerView) -> bool:
    target = k.upstream_of.get(node.member)
    if target is None:
        return False
    outcome = k.view.outcomes[target]
    if isinstance(outcome, Unreachable):
        return outcome.for_s >= k.spec.patience_s and target not in k.seen_alive
    return isinstance(outcome, Absent) or outcome.role is Role.REPLICA


def hand_over(k: ReplicationState, primary: ServerView, found: Gathered[Action]) -> None:
    """Plan a switchover to the preferred primary, or away from a leaving member.

    It comes last: the target must be in sync, and the plan must have no other action.
    """
    target = _switchover_target(k, primary)
    if target is None:
        return
    node = k.nodes.get(target)
    listed = _listed_address(k, primary, target)
    if (
        found.actions
        or node is None
        or listed is None
        or not k.can_take_over(node, primary)
        or k.spec.decided_elsewhere
    ):
        found.symptom(target, f"it can take the primary's role over from {primary.member}")
    else:
        found.do(Switchover(primary.member, target, listed))


def _switchover_target(k: ReplicationState, primary: ServerView) -> Member | None:
    """Return the member that should become the primary, or None if the current one should remain."""
    spec = k.spec
    if spec.primary is not None:
        preferred = Member(0, spec.primary)
        return None if preferred == primary.member else preferred
    if primary.member in spec.members:
        return None
    ready = [member for member in spec.members if member in k.nodes and k.can_take_over(k.nodes[member], primary)]
    return ready[0] if ready else spec.members[0]


def _listed_address(k: ReplicationState, primary: ServerView, heir: Member) -> Address | None:
    """Return the address under which the primary lists an online replica. `FAILOVER TO` requires that address."""
    return next(
        (replica.at for replica in primary.replicas if replica.online and k.view.member_at(replica.at) == heir), None
    )


# ----------------------------------------------------------------------------------------------------------------------
# The planner.


def plan(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
    """Return the next steps from the observed state toward the desired state, or Done. Pure and deterministic.

    The plan contains only the steps that this observation justifies. The caller applies them, observes and plans again.
    A pass promotes at most one server, and only if no responding server is the primary and no unresponsive one may be.
    Replicas are attached in a later pass, once the new primary is observed. The result is Blocked only if there is
    nothing else to do or wait for.
    """
    state = ReplicationState(spec, view)
    gathered = Gathered[Action]()
    refuse_foreign(state, gathered)
    if gathered.problems:
        return gathered.plan()
    if await_handover(state, gathered):
        _await_members(state, (), gathered)
        return gathered.plan()
    choice = decide_primary(state)
    _await_members(state, {member for member, _ in choice.waits}, gathered)
    announce_names(state, gathered)
    if choice.primary is None:
        make_a_primary(state, choice, gathered)
    else:
        attach_replicas(state, choice.primary, gathered)
        hand_over(state, choice.primary, gathered)
    return gathered.plan()


def _await_members(k: ReplicationState, but: Collection[Member], found: Gathered[Action]) -> None:
    """Plan to wait for desired members that are unresponsive (except those in `but`) and for terminating Pods."""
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
