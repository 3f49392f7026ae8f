"""Rules for a switchover to the member that the spec requests, always with the Sentinels' involvement. Pure.

`replica-priority` has its default value, except while the Sentinels must select a particular replica.

The other replicas are deprioritized rather than the target preferred, because Sentinels cannot read the priority of a
target that is already a primary. No priority is set to 0, so that a real failover remains possible meanwhile.

Sentinels read priorities with `INFO` every 10 s, so that interval is shortened for the duration.

A replica starts with priority 0, and its agent raises it when it may be promoted. The planner leaves that 0 alone
until the replica is in sync.
"""

from dataclasses import dataclass

from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.reconcile.plan import Done, Plan, PlanBuilder, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.sentinel.model import (
    DEFAULT_INFO_PERIOD_MS,
    DEFAULT_PRIORITY,
    FAST_INFO_PERIOD_MS,
    Sentinel,
    SentinelSpec,
    SentinelsView,
    majority,
)
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.sentinel.steps import Action, FollowPrimary, SentinelFailover, SetInfoPeriod, SetPriority
from valkeyctl.dataplane.view import Role


@dataclass(frozen=True)
class Preference:
    """The member that the Sentinels should select, and the priority that they have recorded for it."""

    member: Member
    priority: int


def set_priorities(state: SentinelState, builder: PlanBuilder[Action], preference: Preference | None) -> None:
    """Set each priority that differs from the required value. This also repairs what an interrupted run left."""
    for server in state.servers.values():
        wanted = DEFAULT_PRIORITY
        is_rival = preference is not None and server.role is Role.REPLICA and server.member != preference.member
        if preference is not None and is_rival and wanted <= preference.priority:
            wanted = preference.priority + 1
        # An agent sets 0 while its replica has not synced yet, or is cut off from the primary.
        is_blocked = server.priority == 0 and server.role is Role.REPLICA and not state.is_in_sync(server)
        if server.priority != wanted and not is_blocked:
            builder.add(SetPriority(server.member, wanted))


def set_info_period(state: SentinelState, builder: PlanBuilder[Action], *, fast: bool) -> None:
    """Shorten the Sentinels' `INFO` interval if `fast` is set, and restore it otherwise.

    Nothing changes in a pass that runs a switchover or a `FollowPrimary`: the Sentinel already has the priorities. An
    interval other than `DEFAULT_INFO_PERIOD_MS` or `FAST_INFO_PERIOD_MS` was set by the user and is left alone.
    """
    if any(isinstance(step, SentinelFailover | FollowPrimary) for step in builder.actions):
        return
    before = DEFAULT_INFO_PERIOD_MS if fast else FAST_INFO_PERIOD_MS
    after = FAST_INFO_PERIOD_MS if fast else DEFAULT_INFO_PERIOD_MS
    for member in state.agreeing:
        if state.sentinels[member].info_period_ms == before:
            builder.add(SetInfoPeriod(member, after))


def plan_defaults(spec: SentinelSpec, view: SentinelsView) -> Plan[Action]:
    """Plan only the restoration of the priorities and the `INFO` interval, once the Sentinels agree on the primary."""
    state = SentinelState(spec, view)
    if state.failing_over or state.disagreeing:
        return Steps((), (Wait(Member(0, 0), "the Sentinels have finished the switchover"),))
    builder = PlanBuilder[Action]()
    set_priorities(state, builder, None)
    set_info_period(state, builder, fast=False)
    return Steps(tuple(builder.actions), ()) if builder.actions else Done()


def plan_switchover(state: SentinelState, builder: PlanBuilder[Action]) -> Preference | None:
    """Plan a switchover once the target is a good copy and a Sentinel is certain to select it.

    Return the member that the priorities should favor, or None.
    """
    primary = state.primary
    wanted = state.spec.requested_primary
    if primary is None or wanted is None or primary.member == wanted:
        return None
    preference = Preference(wanted, DEFAULT_PRIORITY)
    replica = state.servers.get(wanted)
    target = _announced_address(state, primary, replica) if replica is not None else None
    healthy = [member for member in state.agreeing if state.monitoring[member].answers_pings]
    ready = len(healthy) >= majority(state.spec.sentinels) and not state.disagreeing
    if replica is None or target is None or not _is_good_copy(state, primary, replica) or not ready or builder.actions:
        builder.symptom(wanted, f"it is ready for a switchover from {primary.member}")
        # Keep the adjusted priorities while other steps run first.
        return preference if ready and builder.actions else None
    # The last Sentinel leads, because clients ask the first, and the leader's `SENTINEL MASTERS` is the last to change.
    for leader in sorted(healthy, reverse=True):
        if can_lead(state, leader, replica) and state.sentinels[leader].info_period_ms != DEFAULT_INFO_PERIOD_MS:
            followers = tuple(m for m, one in state.servers.items() if m != wanted and state.is_in_sync(one))
            witnesses = tuple(member for member in healthy if member != leader)
            builder.add(SentinelFailover(primary.member, state.spec.name, wanted, target, leader, followers, witnesses))
            return preference
        if state.has_outdated_priorities(leader):
            break
    builder.symptom(wanted, "the Sentinels have read the replica priorities that select it")
    return preference


def can_lead(state: SentinelState, member: Sentinel, replica: ServerView) -> bool:
    """Return whether a switchover led by this Sentinel would succeed and promote `replica`."""
    view = state.sentinels[member]
    return (
        state.monitoring[member].config_epoch == state.newest_epoch
        and view.reaches_quorum
        and _reaches_majority(state, member)
        and not view.in_tilt
        and state.would_promote(member, replica.member)
    )


def _reaches_majority(state: SentinelState, member: Sentinel) -> bool:
    """Return whether a Sentinel is connected to enough others, which must learn of its failover at once."""
    others = state.sentinels[member].others
    reached = 1 + sum(1 for other in others if other.linked and not other.down)
    return reached >= max(state.monitoring[member].quorum, majority(len(others) + 1))


def _is_good_copy(state: SentinelState, primary: ServerView, replica: ServerView) -> bool:
    copy = Copy(
        has_data=state.is_in_sync(replica),
        lag_bytes=primary.history.offset - replica.history.offset,
        pod_terminating=replica.endpoint.terminating,
    )
    return is_good(copy)


def _announced_address(state: SentinelState, primary: ServerView, replica: ServerView) -> Address | None:
    """Return the address that the target announces, under which the primary lists it."""
    return next((listed.at for listed in primary.replicas if state.is_at(listed.at, replica)), None)
