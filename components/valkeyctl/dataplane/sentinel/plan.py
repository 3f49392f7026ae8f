"""The Sentinel planner: `SENTINEL MONITOR`, `SET`, `RESET`, `REMOVE` and switchover. Pure.

The entry point is `plan`. Each rule reads the `SentinelState` and adds steps, waits or problems to `builder`.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Plan, PlanBuilder, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.sentinel.model import Sentinel, SentinelSpec, SentinelsView, SentinelView, majority
from valkeyctl.dataplane.sentinel.stale_entries import prune, release_leaving
from valkeyctl.dataplane.sentinel.state import SentinelState, eligible
from valkeyctl.dataplane.sentinel.steps import (
    Action,
    FollowPrimary,
    Monitor,
    Reconnect,
    Remonitor,
    RemoveWrongPrimary,
    SetAuth,
    SetParameters,
    SetQuorum,
    StopMonitoring,
)
from valkeyctl.dataplane.sentinel.switchover import Preference, plan_switchover, set_info_period, set_priorities
from valkeyctl.dataplane.view import Absent, Role, Unreachable


def await_sentinels(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Wait for the desired Sentinels that have no Pod or do not answer."""
    for member in state.spec.members:
        outcome = state.view.outcomes[member]
        if isinstance(outcome, Absent):
            builder.wait(member, "its Pod is running")
        elif isinstance(outcome, Unreachable):
            builder.wait(member, f"it responds ({outcome.reason.value})")


def check_ids(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Report a problem for each Sentinel with a wrong or duplicate ID. Two Sentinels with one ID have one vote."""
    for member, view in state.sentinels.items():
        desired = state.spec.ids.get(member.ordinal)
        if desired is not None and view.sentinel_id != desired:
            builder.block(
                f"{member} has the Sentinel ID {view.sentinel_id}, expected {desired}",
                "Restart it with the expected `sentinel myid` in its configuration file.",
            )
    counted = Counter(view.sentinel_id for view in state.sentinels.values())
    for member, view in state.sentinels.items():
        if counted[view.sentinel_id] > 1:
            builder.block(
                f"{member} shares the ID {view.sentinel_id} with another Sentinel",
                "Give each Sentinel a unique `sentinel myid`.",
            )


def handle_unknown_primary(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Handle an uncertain primary: wait for a failover or for missing servers, or report why it is ambiguous."""
    primaries = [server.member for server in state.servers.values() if server.role is Role.PRIMARY]
    missing = [member for member in state.spec.servers if member not in state.servers]
    for member, monitored in state.monitoring.items():
        if not monitored.is_healthy:
            builder.wait(member, f"it reaches a primary again (it flags {monitored.address} as down)")
    for member in missing:
        builder.wait(member, "it responds, because it may be the primary")
    if not primaries and not missing:
        builder.block(
            "every server is a replica, so there is nothing to monitor",
            "Run REPLICAOF NO ONE on the server with the newest data.",
        )
    elif len(primaries) > 1:
        builder.block(
            f"{', '.join(map(str, primaries))} all report the primary role, and the Sentinels do not agree on one",
            "Choose the primary whose data you want to keep, and point the others at it with REPLICAOF.",
        )
    elif primaries and not missing:
        builder.block(
            f"{primaries[0]} reports the primary role, but most servers replicate another server",
            "Use REPLICAOF to make it a replica, or to point the other servers at it.",
        )


def await_reachable_replicas(state: SentinelState) -> Sequence[Wait]:
    """Return a wait for each Sentinel that cannot reach all replicas yet, as just after it has started.

    This is separate from `plan` because it is not drift: on a busy machine, a replica can be flagged down at any time.
    """
    missed = ((member, state.unreachable_replicas(member)) for member in state.agreeing)
    return [Wait(member, f"it reaches {', '.join(map(str, replicas))}") for member, replicas in missed if replicas]


def await_discovery(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Wait until the Sentinels know each other and all replicas, and are able to fail over."""
    for member in state.agreeing:
        view = state.sentinels[member]
        monitored = state.monitoring[member]
        lacking = state.undiscovered(member)
        if lacking:
            builder.symptom(member, f"it discovers {', '.join(lacking)}")
        if monitored.config_epoch != state.newest_epoch:
            builder.symptom(member, "it receives the latest config epoch from the other Sentinels")
        if not monitored.is_healthy:
            builder.symptom(member, "it reaches the primary")
        if view.in_tilt:
            builder.symptom(member, "it leaves TILT mode, which follows a clock jump or a stall")
        if not view.reaches_quorum:
            builder.symptom(member, f"it reaches a quorum ({view.quorum_error or 'SENTINEL CKQUORUM failed'})")


def monitor_primary(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Start monitoring where the name is missing, and repoint Sentinels that monitor the wrong server one by one.

    Sentinels correct most disagreements within seconds, because they broadcast their configuration every 2 s and the
    newest wins. Most steps here therefore run only after they have been planned continuously for a while
    (`confirm_after_s`).
    """
    primary = state.primary
    if primary is None:
        return
    if state.disagreeing and not state.agreeing:
        if not can_follow(state):
            _drop(state, builder, state.disagreeing)
        return
    for member in state.not_monitoring:
        builder.add(_monitor(state, Monitor, member, primary.member))
    if not state.disagreeing:
        return
    propagating = tuple(m for m in state.disagreeing if 0 < state.monitoring[m].config_epoch >= state.newest_epoch)
    if propagating:
        # Their epoch is high enough to spread the wrong primary, at least to a Sentinel that was just repointed.
        _drop(state, builder, propagating)
        return
    for member in state.disagreeing:
        builder.symptom(member, f"it monitors the primary instead of {state.monitoring[member].address}")
    if state.majority_responds and all(
        state.monitoring[m].is_healthy and not state.undiscovered(m, state.agreeing) for m in state.agreeing
    ):
        builder.add(_monitor(state, Remonitor, state.disagreeing[0], primary.member))


def follow_new_primary(state: SentinelState, builder: PlanBuilder[Action]) -> Preference | None:
    """Update the Sentinels after the primary role moved without them; return the member that they should select.

    All Sentinels then monitor a server that has become a replica. They would fail over only after
    `down-after-milliseconds` plus 20 s, and possibly to a third server. One of them is therefore sent
    `SENTINEL FAILOVER` as soon as it is certain to select the server that is already the primary.
    """
    if state.primary is None or not can_follow(state):
        return None
    to = state.primary.member
    known = {member: state.replica_of(state.sentinels[member], to) for member in state.disagreeing}
    for member in known:
        if state.monitoring[member].is_healthy and state.would_promote(member, to):
            builder.add(FollowPrimary(member, state.spec.name, to))
            break
    else:
        builder.wait(state.disagreeing[0], f"it would select {to}, which is already the primary")
    return Preference(to, max(replica.priority for replica in known.values() if replica is not None))


def can_follow(state: SentinelState) -> bool:
    """Return whether `SENTINEL FAILOVER` can move the Sentinels from the former primary to the current one."""
    if state.primary is None or state.agreeing or not state.majority_responds or not state.disagreeing:
        return False
    previous = {state.member_at(state.monitoring[member].address) for member in state.disagreeing}
    if len(previous) > 1 or None in previous:
        return False
    known = [state.replica_of(state.sentinels[member], state.primary.member) for member in state.disagreeing]
    return any(replica is not None and replica.priority != 0 for replica in known)


def _monitor(state: SentinelState, kind: type[Monitor], member: Sentinel, primary: Member) -> Monitor:
    return kind(member, state.spec.name, state.spec.servers[primary], state.spec.quorum, state.spec.parameters)


def _drop(state: SentinelState, builder: PlanBuilder[Action], members: tuple[Sentinel, ...]) -> None:
    if not state.majority_responds:
        builder.symptom(members[0], "a majority of the Sentinels responds")
        return
    for member in members:
        builder.add(RemoveWrongPrimary(member, state.spec.name))


def update_settings(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Set the credentials, parameters and quorum that need it, on all Sentinels at once. Monitoring continues."""
    for member, monitored in state.monitoring.items():
        is_running = any(state.is_at(monitored.address, server) for server in state.servers.values())
        needs_password = is_running and state.spec.authenticated
        if needs_password and (not monitored.answers_pings or state.rejected_by(member)):
            builder.add(SetAuth(member, state.spec.name))
        elif state.spec.authenticated and state.misdirected(member):
            builder.add(Reconnect(member, state.spec.name))
    for member in state.agreeing:
        monitored = state.monitoring[member]
        if monitored.parameters != state.spec.parameters:
            builder.add(SetParameters(member, state.spec.name, state.spec.parameters))
        if monitored.quorum != state.spec.quorum:
            if may_set_quorum(state, member):
                builder.add(SetQuorum(member, state.spec.name, state.spec.quorum))
            else:
                builder.symptom(member, f"its quorum can safely change from {monitored.quorum} to {state.spec.quorum}")


def may_set_quorum(state: SentinelState, member: Sentinel) -> bool:
    """Return whether the desired quorum is safe for the number of Sentinels that `member` knows during scaling.

    A higher quorum waits until it is at most a majority of the known Sentinels, or all desired ones are known. A lower
    quorum that is below their majority waits until the surplus Sentinels are forgotten, unless the old quorum can no
    longer be reached.
    """
    voters = len(state.sentinels[member].others) + 1
    old = state.monitoring[member].quorum
    new = state.spec.quorum
    if new > old:
        return new <= majority(voters) or voters >= state.spec.sentinels
    return new >= majority(voters) or voters <= state.spec.sentinels or old > state.voters


def plan(spec: SentinelSpec, view: SentinelsView) -> Plan[Action]:
    """Plan the next pass toward all Sentinels monitoring the current primary as `spec` describes.

    Returns `Done` when the state matches the spec, and `Blocked` only if there is nothing else to do or to wait for.
    While a failover is running or imminent, the plan only waits, because the Sentinels choose the primary.

    Pure and deterministic. The caller may run any subset of the steps, and then observes and plans again. Other names
    that these Sentinels monitor are never changed.
    """
    state = SentinelState(spec, view)
    builder = PlanBuilder[Action]()
    await_sentinels(state, builder)
    check_ids(state, builder)
    if state.failing_over:
        for member in state.failing_over:
            builder.wait(member, f"the failover of {spec.name} completes")
        return builder.plan()
    if state.primary is None:
        stop_monitoring(state, builder)
        handle_unknown_primary(state, builder)
        return builder.plan()
    preferred = follow_new_primary(state, builder)
    monitor_primary(state, builder)
    update_settings(state, builder)
    release_leaving(state, builder)
    prune(state, builder)
    preferred = plan_switchover(state, builder) or preferred
    set_priorities(state, builder, preferred)
    set_info_period(state, builder, fast=preferred is not None)
    await_discovery(state, builder)
    return builder.plan()


def missing_monitors(spec: SentinelSpec, view: SentinelsView) -> list[Action]:
    """Return the steps of `plan` that let a Sentinel monitor the primary which another Sentinel already monitors."""
    next_plan = plan(spec, view)
    if not isinstance(next_plan, Steps) or not SentinelState(spec, view).agreeing:
        return []
    return [step for step in next_plan.actions if isinstance(step, Monitor) and not isinstance(step, Remonitor)]


def lost_monitors(spec: SentinelSpec, view: SentinelsView) -> list[Action]:
    """Return the steps that let the Sentinels monitor the primary again after all of them have lost their state.

    No Sentinel vouches for a primary then. It must therefore be the only one, and form a majority with its replicas.
    """
    state = SentinelState(replace(spec, primary=None), view)
    if state.monitoring or state.failing_over or not state.majority_responds or state.primary is None:
        return []
    return [_monitor(state, Monitor, member, state.primary.member) for member in state.not_monitoring]


def stop_monitoring(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Remove the name from all Sentinels if there is no primary and none of them can promote one.

    The replication planner promotes no server while the Sentinels monitor the name, so both would wait forever. A
    Sentinel without the name neither fails over nor votes, so an interruption at any point cannot cause two promotions.
    """
    watching = [view for view in state.view.sentinels.values() if view.monitored is not None]
    if _lacks_a_primary(state) and not any(_could_fail_over(state, view) for view in watching):
        for view in watching:
            builder.add(StopMonitoring(view.member, state.spec.name))


def _lacks_a_primary(state: SentinelState) -> bool:
    """Return whether it is certain that there is no primary and that no promotion is in progress."""
    silent = state.view.servers.keys() - state.servers.keys()
    if (
        len(state.view.sentinels) < len(state.view.outcomes)
        or state.failing_over
        or not all(_is_lost(state, member) or _is_given_up(state, member) for member in silent)
    ):
        return False
    # A server outside the spec that the Sentinels can reach may be the primary.
    foreign = [
        monitored
        for monitored in state.monitoring.values()
        if state.member_at(monitored.address) is None and monitored.is_reachable
    ]
    return not foreign and all(server.role is Role.REPLICA for server in state.servers.values())


def _is_lost(state: SentinelState, member: Member) -> bool:
    """Return whether an unresponsive server is the former primary and no Sentinel can replace it.

    Every monitoring Sentinel must flag it as down, and no replica may still be linked to it.
    """
    flagged_down = all(entry.down and state.member_at(entry.address) == member for entry in state.monitoring.values())
    # After `SENTINEL RESET`, a Sentinel knows no replicas and can learn them only from the primary. Eligibility is not
    # checked here: a Sentinel that knows replicas and can win the vote waits until one is eligible.
    may_fail_over = any(entry.replicas and _gets_votes(state, entry) for entry in state.view.sentinels.values())
    return (
        bool(state.monitoring and state.servers)
        and flagged_down
        and not may_fail_over
        and not _is_followed(state, member)
    )


def _is_given_up(state: SentinelState, member: Member) -> bool:
    """Return whether the user's consent covers an unresponsive server that no Sentinel or replica reaches either.

    It does only if all other servers are empty. The agents never make such a server eligible for promotion.
    """
    only_empty_servers = bool(state.servers) and not any(server.has_data for server in state.servers.values())
    as_primary = (entry for entry in state.monitoring.values() if state.member_at(entry.address) == member)
    as_replica = (state.replica_of(view, member) for view in state.view.sentinels.values())
    is_flagged_down = all(entry is None or entry.down for entry in (*as_primary, *as_replica))
    return state.spec.accept_data_loss and only_empty_servers and is_flagged_down and not _is_followed(state, member)


def _is_followed(state: SentinelState, member: Member) -> bool:
    """Return whether any replica's link to `member` is up, which proves that it is running but partitioned."""
    linked = [server.upstream for server in state.servers.values() if server.link is not None and server.link.up]
    return any(primary is not None and state.member_at(primary) == member for primary in linked)


def _could_fail_over(state: SentinelState, view: SentinelView) -> bool:
    """Return whether a Sentinel has an eligible replica and would win the vote."""
    return bool(eligible(view)) and _gets_votes(state, view)


def _gets_votes(state: SentinelState, view: SentinelView) -> bool:
    """Return whether a Sentinel reaches enough others that monitor the same server. Only those can vote for it."""
    monitored = view.monitored
    if monitored is None:
        return False
    primary = state.member_at(monitored.address)
    known = {entry.sentinel_id: entry.monitored for entry in state.view.sentinels.values()}
    # A Sentinel that was not observed, such as one outside the spec, is assumed to vote for it.
    peer_entries = [known.get(other.sentinel_id, monitored) for other in view.others if not other.down]
    votes = 1 + sum(1 for entry in peer_entries if entry is not None and state.member_at(entry.address) == primary)
    return votes >= max(monitored.quorum, majority(1 + len(view.others)))
