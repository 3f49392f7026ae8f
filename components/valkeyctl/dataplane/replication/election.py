"""The rules that determine which member is or becomes the primary. Ordinals only break ties. Pure.

A server that reports the primary role was given it deliberately, and normally keeps it. If there is none, the server
with the most data is promoted. If that cannot be determined, the user must decide. See ADR 13.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.ranking import DataKind, Tier, failover_target, initial_primary, least_data_loss, tier_of
from valkeyctl.dataplane.reconcile.plan import Blocked
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.replication.model import ServerView, SwitchoverState, is_relay
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.view import ACCESS_DENIED, Absent, Unreachable


@dataclass(frozen=True)
class PrimaryChoice:
    """The current primary, or the candidate for promotion.

    Attributes:
        primary: The server that is the primary and remains so.
        candidate: The candidate to promote if there is no such server.
        stale: Primaries that have no data of their own and must become replicas of `candidate` first.
        waits: The conditions to wait for before a promotion.
        problem: A decision that only the user can make.
    """

    primary: ServerView | None = None
    candidate: ServerView | None = None
    stale: tuple[ServerView, ...] = ()
    waits: tuple[Wait, ...] = ()
    problem: Blocked | None = None


def decide_primary(state: ReplicationState) -> PrimaryChoice:
    """Determine the primary or the candidate for promotion, and what must be resolved first."""
    if state.spec.has_source:
        return _designated_replica(state)
    with_data = [node for node in state.nodes.values() if node.has_data]
    if not with_data:
        return _bootstrap(state)
    stale = tuple(node for node in state.view.primaries if state.is_stale(node))
    claimants = [node for node in state.view.primaries if node not in stale and node.has_data]
    if claimants:
        return _keep_primary(state, [node for node in claimants if not _is_fenced(node)] or claimants)
    best = _most_advanced(state, with_data)
    if isinstance(best, Blocked):
        return PrimaryChoice(problem=best)
    waits, problem = _promotion_blockers(state, best)
    return PrimaryChoice(candidate=best, stale=stale, waits=waits, problem=problem)


def settled_primary(state: ReplicationState) -> Member | None:
    """Return the primary if later observations can rely on it, else None.

    That is the recorded primary, or a successor once the recorded one is no longer awaited. Before that, the recorded
    primary may be only briefly unresponsive. Afterwards it counts as the former primary, even if it returns with the
    primary role. If the primary is elected externally, only the recorded one is settled.
    """
    primary = decide_primary(state).primary
    recorded = state.spec.last_primary
    if primary is not None and state.spec.has_source:
        return primary.member
    if primary is None or recorded is None or _is_fenced(primary):
        return None
    certain = not state.spec.external_election and Member(0, recorded) not in state.awaited
    return primary.member if certain or primary.member.ordinal == recorded else None


def _is_fenced(node: ServerView) -> bool:
    return node.switchover is SwitchoverState.FENCED


def _designated_replica(state: ReplicationState) -> PrimaryChoice:
    """Return the member that the agents have attached to the source. A primary may have new writes, so it blocks."""
    if promoted := tuple(node.member for node in state.view.primaries):
        return PrimaryChoice(
            problem=Blocked(
                f"{' and '.join(map(str, promoted))} accepts writes, and does not receive those of the source",
                "To keep its data, remove `bootstrap`, or promote the standby. For a standby, `pulumi up` fences it.",
            )
        )
    attached = [node for node in state.nodes.values() if is_relay(node.upstream)]
    if not attached:
        return PrimaryChoice(waits=tuple(Wait(member, "a member is attached to the source") for member in state.nodes))
    # Not by offset, which would change the choice between two observations.
    return PrimaryChoice(primary=max(attached, key=lambda node: (node.linked, node.has_data, -node.member.ordinal)))


def _keep_primary(state: ReplicationState, claimants: Sequence[ServerView]) -> PrimaryChoice:
    """Choose which primary with data remains, or defer to the user or to the external election.

    Until that is decided, all of them keep accepting writes, because demoting one would discard its writes.
    """
    survivor = _surviving_primary(state, claimants)
    if survivor is not None and state.linked_to and survivor.member.ordinal != state.spec.last_primary:
        # The unresponsive member may be the real primary and this one a stray, so leave its replicas attached.
        reason = "it responds, because it has connected replicas and may be the primary"
        return PrimaryChoice(waits=_await_missing(state, state.linked_to, reason))
    if survivor is not None:
        return PrimaryChoice(primary=survivor)
    names = " and ".join(str(node.member) for node in claimants)
    if state.spec.external_election:
        condition = f"one of {names} is elected primary"
        return PrimaryChoice(waits=tuple(Wait(node.member, condition) for node in claimants))
    return PrimaryChoice(
        problem=Blocked(
            f"split brain: {names} are primaries with diverged writes, and none is known to be the elected one",
            "Run REPLICAOF on the primary whose writes can be discarded. "
            f"To keep the primary with the most keys instead, set {state.spec.consent_line}.",
        )
    )


def _surviving_primary(state: ReplicationState, claimants: Sequence[ServerView]) -> ServerView | None:
    """Return the primary that remains, or None if that cannot be determined.

    Prefer the recorded primary, then the one with the most replicas, then one that has all the others' data. The order
    of promotion is no evidence, because a replica that was promoted by hand is also the more recent primary.
    """
    recorded = [node for node in claimants if node.member.ordinal == state.spec.last_primary]
    if len(claimants) == 1 or recorded:
        return (recorded or claimants)[0]
    if state.spec.external_election:
        return None
    most = max(state.replica_count(node.member) for node in claimants)
    followed = [node for node in claimants if state.replica_count(node.member) == most]
    if len(followed) == 1:
        return followed[0]
    containing = [node for node in claimants if all(_contains(state, node, other) for other in claimants)]
    if containing:
        return failover_target(containing, state.candidate)
    return least_data_loss(claimants, state.candidate) if state.spec.accept_data_loss else None


def _contains(state: ReplicationState, one: ServerView, other: ServerView) -> bool:
    if one is other:
        return True
    return one.has_offset and other.has_offset and state.lineage.contains(one.history, other.history)


def _tier(state: ReplicationState, node: ServerView, old_primary: ServerView | None) -> Tier:
    """Rank the data of a server. `old_primary` is the former primary, if it has restarted without an offset."""
    if node.has_offset:
        current = old_primary is None or state.replicated_until_restart(node, old_primary)
        return tier_of(DataKind.IN_MEMORY, current=current)
    if node is not old_primary:
        return tier_of(DataKind.AOF)  # An RDB without an offset reveals no more about its age than an AOF does.
    aof = DataKind.COMPLETE_AOF if state.spec.aof_is_complete else DataKind.AOF
    return tier_of(aof if node.aof_enabled else DataKind.RDB, of_primary=True)


def _most_advanced(state: ReplicationState, with_data: Sequence[ServerView]) -> ServerView | Blocked:
    """Return the server with the newest data, by `Tier` and then by lineage, or Blocked if that is undecidable."""
    old_primary = next(filter(state.restarted_without_offset, with_data), None)
    best_tier = max(_tier(state, node, old_primary) for node in with_data)
    newest = [node for node in with_data if _tier(state, node, old_primary) is best_tier]
    # The former primary's RDB without an offset may be older than any other copy, so its tier decides nothing.
    if len(newest) == 1 and best_tier > Tier.OTHER_STREAM:
        return newest[0]
    placed = newest if best_tier is Tier.CURRENT_STREAM else []
    leading = [node for node in placed if not any(state.has_more_data(other, node) for other in placed)]
    candidates = leading or with_data
    have_same_data = bool(leading) and all(_contains(state, a, b) for a in leading for b in leading)
    if len(candidates) == 1 or have_same_data:
        return failover_target(candidates, state.candidate)
    if leading and (chosen := _newest_history(state, leading)) is not None:
        return chosen
    if state.spec.accept_data_loss:
        return least_data_loss(candidates, state.candidate)
    key_counts = ", ".join(f"{node.member} ({pluralize(node.keys, 'key')})" for node in candidates)
    missing = " and ".join(map(str, state.may_hold_data))
    # The missing member is often the former primary, which starts last. Promoting another would lose its writes.
    advice = f"Wait for {missing}, which may return with the newest data. Otherwise, run" if missing else "Run"
    return Blocked(
        f"there is no primary, and the member with the newest data cannot be determined: {key_counts}",
        f"{advice} REPLICAOF NO ONE on the member whose data you want to keep. "
        f"To promote the member with the most keys instead, set {state.spec.consent_line}.",
    )


def _newest_history(state: ReplicationState, leading: Sequence[ServerView]) -> ServerView | None:
    """Choose among diverged histories: the recorded primary's, or else the one that continues all the others.

    A server that was promoted from the others' stream became the primary after that stream ended. Writes that the
    former primary accepted later were never replicated, and that promotion already gave them up.
    """
    recorded = [node for node in leading if state.spec.last_primary == node.member.ordinal]
    copies = [node for r in recorded for node in leading if node.history.replication_id == r.history.replication_id]
    newest = copies or [
        node
        for node in leading
        if all(
            state.lineage.continues(node.history, other.history)
            or node.history.replication_id == other.history.replication_id
            for other in leading
        )
    ]
    return failover_target(newest, state.candidate) if newest else None


def _promotion_blockers(state: ReplicationState, candidate: ServerView) -> tuple[tuple[Wait, ...], Blocked | None]:
    """Return the waits and the problem that prevent promoting `candidate`, the best of the responding servers.

    An unresponsive member may have more data, or may be the primary. If the candidate replicated the primary until that
    was gone, or is the former primary with its AOF, it has the primary's data, and unresponsive members get only
    `spec.member_timeout_s` to return.

    Any other candidate was restored from its disk and has data of unknown age. Members that may return with data are
    then awaited indefinitely, unless the user accepts data loss. That consent covers members that stay away, but not
    members that are still loading their dataset.
    """
    alive = sorted(state.known_alive)
    refused = [member for member in alive if _needs_intervention(state, member)]
    if refused:
        details = "; ".join(_detail(state, member) for member in refused)
        return (), Blocked(
            f"no reachable member is the primary, and a member that cannot be queried may be: {details}", ""
        )
    if alive:
        return _await_missing(state, alive, "it responds, because it is running and may be the primary"), None
    if candidate.linked and state.upstream_of.get(candidate.member, candidate.member) is None:
        return (), Blocked(
            f"there is no primary, and {candidate.member}, which has the most data, replicates "
            f"{candidate.upstream}, which is not a member of this instance",
            f"To detach it from that server and promote it, run REPLICAOF NO ONE on {candidate.endpoint.pod}.",
        )
    has_most = candidate.was_linked or state.restarted_from_aof(candidate)
    certain = has_most or state.spec.accept_data_loss or not state.spec.formed
    if has_most:
        others = ()
    elif certain:
        others = state.loading
    else:
        others = state.may_hold_data
    reason = "it responds or times out" if certain else "it responds, because it may have newer data"
    return _await_missing(state, {*state.awaited, *others}, reason), None


def _await_missing(state: ReplicationState, members: Iterable[Member], condition: str) -> tuple[Wait, ...]:
    return tuple(Wait(member, f"{condition} ({_detail(state, member)})") for member in sorted(members))


def _needs_intervention(state: ReplicationState, member: Member) -> bool:
    outcome = state.view.missing[member]
    return isinstance(outcome, Unreachable) and outcome.reason in ACCESS_DENIED


def _detail(state: ReplicationState, member: Member) -> str:
    outcome = state.view.missing[member]
    return "no running Pod" if isinstance(outcome, Absent) else outcome.detail


def _bootstrap(state: ReplicationState) -> PrimaryChoice:
    """Choose the first primary among empty servers, and wait for the unresponsive members that may have data."""
    if not state.nodes:
        return PrimaryChoice()
    spec = state.spec
    running = {*state.known_alive, *state.loading}
    blocking = {*state.awaited, *running}
    needs_consent = spec.formed and not spec.accept_data_loss
    if needs_consent:
        blocking |= set(state.may_hold_data)
    offers_consent = needs_consent and spec.persistent and not running
    hint = f"; to start empty instead, set {spec.consent_line}" if offers_consent else ""
    waits = _await_missing(state, blocking, "it responds, because it may have data")
    waits = tuple(replace(wait, condition=wait.condition + hint) for wait in waits)
    had_stored_data = spec.formed and spec.persistent and not spec.empty
    if not waits and had_stored_data and not spec.accept_data_loss:
        return PrimaryChoice(
            problem=Blocked(
                "all data is lost: the instance was Ready before, but every volume is now empty",
                f"Restore the PersistentVolumes. To start with an empty dataset instead, set {spec.consent_line}.",
            )
        )
    candidate = initial_primary(
        state.nodes.values(), lambda node: replace(state.candidate(node), replicas=state.replica_count(node.member))
    )
    if candidate in state.view.primaries and not waits:
        return PrimaryChoice(primary=candidate)
    return PrimaryChoice(candidate=candidate, stale=() if waits else tuple(state.view.primaries), waits=waits)
