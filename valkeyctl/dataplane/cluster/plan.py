"""The cluster planner: applies the rules in order to the spec and an observation. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from valkeyctl.dataplane.cluster.membership import (
    forget_the_gone,
    introduce_members,
    keep_to_ours,
    release_members,
    remind_of_slots,
)
from valkeyctl.dataplane.cluster.open_slots import close_open_slots
from valkeyctl.dataplane.cluster.rebalance import assign_slots, move_slots, settle_claims, start_anew
from valkeyctl.dataplane.cluster.replicas import attach_replicas, hand_over
from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import IS_REPLACED, Blocked, Done, PlanBuilder, together
from valkeyctl.dataplane.slots import EMPTY, SlotSet, union
from valkeyctl.dataplane.steps import Action, SetNodeTimeout, Step, Wait
from valkeyctl.dataplane.view import Absent, Role, View, Why

# ----------------------------------------------------------------------------------------------------------------------
# What has to be true beside the steps: members answer, all serve, and all go on to know each other.

KNOWN_FOR_GOOD = "all go on knowing it, which takes a minute after a CLUSTER FORGET"
NEEDS_A_PERSON = frozenset({Why.AUTH_FAILED, Why.RIGHT_MISSING})


def await_members(k: ClusterState, found: PlanBuilder) -> None:
    """Wait for members that didn't answer. A refused login or a missing right goes away only by a person's hand."""
    for member, outcome in k.awaited.items():
        if isinstance(outcome, Absent):
            found.wait(member, "it has a running Pod", WaitReason.POD_MISSING)
        elif outcome.why in NEEDS_A_PERSON:
            found.refuse(outcome.detail, "", member)
        else:
            found.wait(member, f"it answers ({outcome.detail})")
    for node in k.nodes.values():
        if node.endpoint.leaving:
            found.wait(node.member, IS_REPLACED)


def await_service(k: ClusterState, found: PlanBuilder) -> None:
    """Wait until every shard owns its slots and every member serves."""
    for shard, wanted in enumerate(k.target):
        lacking = wanted - union(slots for member, slots in k.owned.items() if member.shard == shard)
        if lacking:
            found.symptom(Member(shard, 0), f"shard {shard} owns slots {lacking}")
    for node in k.nodes.values():
        if not node.state_ok:
            found.symptom(node.member, "it calls the cluster's state ok")
        if node.lacked:
            found.symptom(node.member, KNOWN_FOR_GOOD)


# ----------------------------------------------------------------------------------------------------------------------
# Let primaries serve as soon as it is safe, instead of after the node timeout.
#
# A primary that was in a minority waits for the node timeout (at most 5 s) before it calls the cluster's state ok, so
# that the others can tell it if it isn't a primary any more; one without slots counts as in a minority of none. With
# the default timeout a new cluster therefore is down for 5 s after all else is done. Here every node has been asked,
# and all agree who owns which slots, so there is nothing left to wait for. The only thing that ends the wait is a
# shorter timeout; it is set for the fraction of a second that the servers need to notice, and set back in the next
# round, or by the next run.

SHORT_MS = 500
"""The server waits no less, whatever the timeout is."""


def end_the_wait(k: ClusterState, found: PlanBuilder, *, settled: bool) -> None:
    """Shorten the timeout of primaries that only wait, and set it back on all others.

    `settled` says that every member answers, knows every other, and agrees on all slots. It is never done under any
    other circumstances: while nodes are still being introduced, a short timeout makes them call each other failed.
    """
    declared = k.spec.node_timeout_ms
    if declared is None or declared <= SHORT_MS:
        return
    quiet = settled and not found.actions and not found.waits and not found.problems
    for node in k.nodes.values():
        wanted = SHORT_MS if quiet and node.role is Role.PRIMARY and not node.state_ok else declared
        if node.node_timeout_ms != wanted:
            found.do(SetNodeTimeout(node.member, wanted))


# ----------------------------------------------------------------------------------------------------------------------
# What to do next: a pure function of what is declared and what was seen.


@dataclass(frozen=True)
class Steps:
    """What to do now. Any part of it may be carried out and the rest left: the state in between is safe.

    `blocked` is what will be left for a person when all else is done. `to_move` are the slots that have yet to be
    moved from one living shard to another.
    """

    steps: tuple[Step, ...]
    blocked: Blocked | None = None
    to_move: SlotSet = EMPTY

    @property
    def actions(self) -> tuple[Action, ...]:
        """What there is to do."""
        return tuple(step for step in self.steps if not isinstance(step, Wait))

    @property
    def waits(self) -> tuple[Wait, ...]:
        """What there is only to wait for."""
        return tuple(step for step in self.steps if isinstance(step, Wait))

    def describe(self) -> tuple[str, ...]:
        """One line for a person per step."""
        return tuple(step.describe() for step in self.steps)


Plan = Done | Blocked | Steps


def plan(spec: Spec, view: View) -> Plan:
    """What to do next to get from what was seen to what is declared. Pure and deterministic; Done at the goal.

    Steps are those that can be taken from this view; after them the caller observes and plans again. What can't be
    decided or repaired in one shard keeps nothing from being done in the others. Blocked only when nothing
    else is left to do or to wait for.
    """
    k = ClusterState(spec, view)
    found = PlanBuilder()
    if not keep_to_ours(k, found):
        return _stopped(found)
    shards = decide_shards(k)
    await_members(k, found)
    settle_claims(k, shards, found)
    apart = start_anew(k, shards, found)
    assign_slots(k, shards, found, apart=apart)
    introduce_members(k, shards, found, apart=apart)
    attach_replicas(k, shards, found)
    forget_the_gone(k, shards, found)
    close_open_slots(k, shards, found)
    move_slots(k, shards, found)
    release_members(k, shards, found)
    agreed = remind_of_slots(k, shards, found)
    await_service(k, found)
    end_the_wait(k, found, settled=agreed and all(shard.primary is not None for shard in shards))
    hand_over(k, shards, found)
    blocked = together(found.problems) if found.problems else None
    if found.actions or found.waits:
        return Steps((*found.actions, *found.waits), blocked, found.to_move)
    if blocked:
        return blocked
    return Steps(tuple(found.symptoms), to_move=found.to_move) if found.symptoms else Done()


def _stopped(found: PlanBuilder) -> Plan:
    """What was found where the other rules may not go on. Who is blocked, and has nothing to do, isn't kept waiting."""
    blocked = together(found.problems) if found.problems else None
    if blocked and not found.actions:
        return blocked
    return Steps((*found.actions, *found.waits), blocked)
