"""Deadlock: Sentinels that can no longer fail over leave the choice of the primary to the replication planner."""

from __future__ import annotations

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import PlanBuilder
from valkeyctl.dataplane.sentinel.model import SentinelView, majority
from valkeyctl.dataplane.sentinel.state import SentinelState, eligible
from valkeyctl.dataplane.sentinel.steps import Action, StopMonitoring
from valkeyctl.dataplane.view import Role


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
        or not all(_is_lost(state, member) for member in silent)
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


def _is_followed(state: SentinelState, member: Member) -> bool:
    """Return whether any replica's link to `member` is up, which proves that it is running but partitioned."""
    linked = [server.primary for server in state.servers.values() if server.link is not None and server.link.up]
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
