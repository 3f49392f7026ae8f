"""The replication planner: promote, attach replicas and switch over. Pure.

A switchover loses no acknowledged write, because the primary pauses writes until the replica has caught up.
"""

from collections.abc import Collection

from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Address, Member, pluralize
from valkeyctl.dataplane.reconcile.plan import WAIT_FOR_REPLACEMENT, Plan, PlanBuilder
from valkeyctl.dataplane.replication.election import PrimaryChoice, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView, SwitchoverState
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.replication.steps import (
    AbortSwitchover,
    Action,
    Demote,
    DemoteFenced,
    Promote,
    Replicate,
    SetAnnounceIp,
    Switchover,
)
from valkeyctl.dataplane.view import Absent, Role, Unreachable


def refuse_foreign(state: ReplicationState, builder: PlanBuilder[Action]) -> None:
    """Block the plan if a server runs in cluster mode or two members are the same server.

    Any step could then affect a server that does not belong to this group.
    """
    by_run_id: dict[str, Member] = {}
    for member, node in state.nodes.items():
        if node.cluster_mode:
            builder.block(
                f"{member} (Pod {node.endpoint.pod}) runs in cluster mode, so it does not belong to this instance",
                "Use a different instance name, or delete that Pod.",
            )
        first = by_run_id.setdefault(node.run_id, member)
        if first != member:
            builder.block(
                f"{first} and {member} are the same server: they report the same run_id",
                f"Check which Pod has the IP address {node.endpoint.address}.",
            )


def announce_names(state: ReplicationState, builder: PlanBuilder[Action]) -> None:
    """Plan for every desired member to announce its stable address, because an IP address changes with the Pod."""
    for node in state.nodes.values():
        announced = Address(node.announced_host, node.announced_port or node.endpoint.port)
        if announced != state.view.address_of(node) and node.member in state.spec.members:
            builder.add(SetAnnounceIp(node.member, state.view.external.get(node.member)))


def plan_promotion(state: ReplicationState, choice: PrimaryChoice, builder: PlanBuilder[Action]) -> None:
    """Plan the promotion of the chosen candidate, after the primaries in `choice.stale` have been demoted.

    This order ensures that two servers never accept writes at once. The next pass chooses the same candidate, because
    it has all the data of the demoted servers.
    """
    builder.waits.extend(choice.waits)
    if choice.problem is not None:
        builder.problems.append(choice.problem)
    candidate = choice.candidate
    # A primary that rejects the query is not lost, so no election is pending.
    if candidate is None or choice.problem is not None or state.last_primary in state.rejecting:
        return
    if state.spec.external_election and state.spec.formed:
        builder.wait(candidate.member, "a primary is elected", WaitReason.PRIMARY_UNDECIDED)
        return
    others = [node for node in choice.stale if node is not candidate]
    for node in others:
        builder.add(_demotion(state, node, candidate))
    if not choice.waits and not others:
        builder.add(Promote(candidate.member, data_lost=state.spec.formed and not candidate.has_data))


def attach_replicas(state: ReplicationState, primary: ServerView, builder: PlanBuilder[Action]) -> None:
    """Plan to attach the other members to the primary, and wait until the desired ones are in sync."""
    at_risk = [node for node in state.nodes.values() if _would_lose_keys(state, node, primary)]
    for node in at_risk:
        builder.block(
            f"{node.member} has {pluralize(node.keys, 'key')} that a sync from the empty primary {primary.member} "
            "would erase",
            f"To keep the keys, promote {node.member} manually. To discard them, "
            f"run REPLICAOF NO ONE and FLUSHALL on {node.endpoint.pod}.",
        )
    # Also leave their upstreams alone, which would pass the empty dataset on to them.
    untouched = {node.member for node in at_risk} | {
        upstream for node in at_risk for upstream in state.upstream_chain(node.member)
    }
    for node in state.nodes.values():
        if node is primary or node.member in untouched:
            continue
        if node.role is Role.PRIMARY:
            _attach_second_primary(state, node, primary, builder)
        elif not state.replicates_by_name(node, primary):
            # A leaving replica is harmless wherever it points, so it is not reattached.
            if node.member in state.spec.members:
                builder.add(Replicate(node.member, primary.member, state.view.address_of(primary)))
        elif node.member in state.spec.members and not state.in_sync(node, primary):
            builder.wait(node.member, f"it is in sync with {primary.member}", WaitReason.REPLICA_SYNC)


def _would_lose_keys(state: ReplicationState, node: ServerView, primary: ServerView) -> bool:
    """Return whether attaching another server's replica to an empty primary would delete the replica's keys.

    The result is false if the two share a history, because the keys were then deleted on the primary.
    """
    if node.role is Role.PRIMARY or not node.keys or primary.keys or state.spec.accept_data_loss:
        return False
    related = node.has_offset and state.lineage.diverged_bytes(node.history, primary.history) is not None
    return not related and state.upstream_of[node.member] != primary.member


def _attach_second_primary(
    state: ReplicationState, node: ServerView, primary: ServerView, builder: PlanBuilder[Action]
) -> None:
    """Plan to make a second primary a replica.

    Its writes since the two diverged are discarded. It is usually the former primary with writes that it never
    replicated, or a promoted replica on which keys expired. Two servers accept writes until it is attached, so waiting
    for the user would lose more.

    Data without any common history is different: only the user can decide to discard it. If the primary is elected
    externally, the plan just waits, because that mechanism demotes the server within seconds anyway.
    """
    own_bytes = state.lineage.diverged_bytes(node.history, primary.history) if node.has_offset else None
    if node.keys and own_bytes is None and state.spec.external_election and state.spec.formed:
        builder.wait(node.member, f"the failover that promoted {primary.member} demotes it")
    elif node.keys and own_bytes is None and not state.spec.accept_data_loss:
        builder.block(
            f"{node.member} is a second primary with {pluralize(node.keys, 'key')}, and shares no replication "
            "history with "
            f"the primary {primary.member}",
            f"Back up the keys if you need them, and then run FLUSHALL on {node.endpoint.pod}.",
        )
    else:
        builder.add(_demotion(state, node, primary))


def _demotion(state: ReplicationState, node: ServerView, primary: ServerView) -> Action:
    if not node.has_data:
        return Replicate(node.member, primary.member, state.view.address_of(primary))
    own_bytes = state.lineage.diverged_bytes(node.history, primary.history) if node.has_offset else None
    return Demote(node.member, primary.member, state.view.address_of(primary), own_bytes or 0)


def await_switchover(state: ReplicationState, builder: PlanBuilder[Action]) -> bool:
    """Plan to wait for a running switchover or to abort a stuck one, and return whether one is running.

    A primary pauses writes while it waits for the target, and does so forever if `FAILOVER` had no timeout. Once it has
    demoted itself, aborting is safe only if the target has not taken over: the target still reports the replica role,
    or is gone. A fenced primary never resumes, because its target may be promoted at any time.
    """
    for node in state.nodes.values():
        if node.switchover is SwitchoverState.NONE:
            continue
        builder.wait(node.member, "its switchover completes")
        if node.switchover is SwitchoverState.FENCED:
            builder.add(DemoteFenced(node.member))
        elif not state.spec.external_election and (
            node.switchover is SwitchoverState.WAITING or _target_did_not_take_over(state, node)
        ):
            builder.add(AbortSwitchover(node.member))
    return any(node.switchover is not SwitchoverState.NONE for node in state.nodes.values())


def _target_did_not_take_over(state: ReplicationState, node: ServerView) -> bool:
    target = state.upstream_of.get(node.member)
    if target is None:
        return False
    outcome = state.view.outcomes[target]
    if isinstance(outcome, Unreachable):
        return outcome.for_s >= state.spec.member_timeout_s and target not in state.known_alive
    return isinstance(outcome, Absent) or outcome.role is Role.REPLICA


def plan_switchover(state: ReplicationState, primary: ServerView, builder: PlanBuilder[Action]) -> None:
    """Plan a switchover to the preferred primary, or away from a leaving member.

    It comes last: the target must be in sync, and the plan must have no other action.
    """
    target = _switchover_target(state, primary)
    if target is None:
        return
    node = state.nodes.get(target)
    listed = _listed_address(state, primary, target)
    if (
        builder.actions
        or node is None
        or listed is None
        or not state.can_switch_over_to(node, primary)
        or state.spec.external_election
    ):
        builder.symptom(target, f"it is ready for a switchover from {primary.member}")
    else:
        followers = (m for m, other in state.nodes.items() if m != target and state.in_sync(other, primary))
        builder.add(Switchover(primary.member, target, listed, tuple(followers)))


def _switchover_target(state: ReplicationState, primary: ServerView) -> Member | None:
    """Return the member that should become the primary, or None if the current one should remain."""
    spec = state.spec
    if spec.primary is not None:
        preferred = Member(0, spec.primary)
        return None if preferred == primary.member else preferred
    if primary.member in spec.members:
        return None
    ready = [
        member
        for member in spec.members
        if member in state.nodes and state.can_switch_over_to(state.nodes[member], primary)
    ]
    return ready[0] if ready else spec.members[0]


def _listed_address(state: ReplicationState, primary: ServerView, target: Member) -> Address | None:
    """Return the address under which the primary lists an online replica. `FAILOVER TO` requires that address."""
    return next(
        (replica.at for replica in primary.replicas if replica.online and state.view.member_at(replica.at) == target),
        None,
    )


def plan(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
    """Return the next steps from the observed state toward the desired state, or Done. Pure and deterministic.

    The plan contains only the steps that this observation justifies. The caller applies them, observes and plans again.
    A pass promotes at most one server, and only if no responding server is the primary and no unresponsive one may be.
    Replicas are attached in a later pass, once the new primary is observed. The result is Blocked only if there is
    nothing else to do or wait for.
    """
    state = ReplicationState(spec, view)
    builder = PlanBuilder[Action]()
    refuse_foreign(state, builder)
    if builder.problems:
        return builder.plan()
    if await_switchover(state, builder):
        _await_members(state, (), builder)
        return builder.plan()
    choice = decide_primary(state)
    _await_members(state, {wait.member for wait in choice.waits}, builder)
    announce_names(state, builder)
    if choice.primary is None:
        plan_promotion(state, choice, builder)
    elif not spec.has_source:
        attach_replicas(state, choice.primary, builder)
        plan_switchover(state, choice.primary, builder)
    elif choice.primary.linked:
        attach_replicas(state, choice.primary, builder)
    elif not spec.awaits_promotion:
        # Until its agent has linked it to the source, it cannot serve a sync to the other members.
        builder.wait(choice.primary.member, "it is in sync with the source", WaitReason.REPLICA_SYNC)
    return builder.plan()


def _await_members(state: ReplicationState, skip: Collection[Member], builder: PlanBuilder[Action]) -> None:
    """Plan to wait for desired members that are unresponsive (except those in `skip`) and for terminating Pods."""
    for member, outcome in state.view.missing.items():
        if member not in skip and member not in state.spec.leaving:
            builder.await_member(outcome)
    for node in state.nodes.values():
        if node.endpoint.terminating:
            builder.wait(node.member, WAIT_FOR_REPLACEMENT)
