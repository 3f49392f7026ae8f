"""The steps before members of a replication group are removed or paused."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.pause import hold_writes, release_writes
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded, Interrupted, ValkeyctlError, WaitReason
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.plan import Done, Plan, Round
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.replication.apply import converge
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.plan import Action, plan
from valkeyctl.dataplane.sentinel.model import Sentinel, sentinel
from valkeyctl.dataplane.steps import Wait
from valkeyctl.kube.desired_state import Members, SentinelConfig, read_desired_state, write_desired_state
from valkeyctl.kube.discovery import SentinelDirectory
from valkeyctl.kube.endpointslices import Wanted, write_endpoints
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.pods import decided_by, pod_facts
from valkeyctl.kube.replication import side_of
from valkeyctl.operations.pause import (
    EQUAL_S,
    HOLD_S,
    PATIENCE_S,
    WHOLE_S,
    Pausing,
    all_pods,
    among,
    hold_until_equal,
    holds_data,
    refuse_any,
    tell_all,
    tell_at_rest,
)
from valkeyctl.operations.pod_wait import put_back_labels
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Place
from valkeyctl.operations.replication.drift import LiveGroup, standing
from valkeyctl.operations.rollout_plan import heir_of, serving_primary
from valkeyctl.operations.scale_in import WITHIN_S, ReplicaScaleIn
from valkeyctl.operations.session import api_of, hold_for_up
from valkeyctl.operations.switchover import (
    Decide,
    FailoverMode,
    SentinelMode,
    SwitchoverContext,
    agree,
    authority_of,
    informed_of,
)

# ----------------------------------------------------------------------------------------------------------------------
# Pure planners for the conditions that must hold before members are removed or stopped.


def plan_pause(
    spec: ReplicationSpec, view: ReplicationView, *, members: Collection[Member], exactly: bool = False
) -> Plan[Action]:
    """Return Done if the primary is reachable and all other `members` are in sync with it; otherwise the waits.

    `exactly` requires equal replication offsets, which happens only while writes are paused. An empty `members` is
    always Done.
    """
    if not members:
        return Done()
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    if primary is None:
        return Round((), (Wait(Member(0, 0), "there is one primary that answers"),))
    waits = tuple(
        Wait(member, f"it has all that {primary.member}, the primary, has")
        for member in sorted(members)
        if member != primary.member and not _is_caught_up(state, state.nodes.get(member), primary, exactly=exactly)
    )
    return Round((), waits) if waits else Done()


def in_sync(spec: ReplicationSpec, view: ReplicationView) -> frozenset[Member]:
    """Return the primary and the replicas that are in sync with it, allowing for the lag of ongoing writes."""
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    if primary is None:
        return frozenset()
    return frozenset(m for m, node in state.nodes.items() if node is primary or state.in_sync(node, primary))


def plan_retreat(spec: ReplicationSpec, view: ReplicationView, *, keep: int) -> Plan[Action]:
    """Return Done if the primary is among the first `keep` members, or one of those can be promoted now.

    `spec` includes the members being removed. An unknown primary is awaited, because it may be one of them. Once it is
    known, the plan includes the repairs that attach replicas to it, because the Lease keeps the agents from doing so.
    """
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    if primary is None:
        return Round((), (Wait(Member(0, 0), "there is one primary that answers: it may be a member that goes"),))
    remaining = spec.members[:keep]
    if primary.member in remaining or heir_of(state, primary, among=remaining) is not None:
        return Done()
    repairs = plan(spec, view)
    return Round(
        repairs.actions if isinstance(repairs, Round) else (),
        tuple(
            Wait(member, f"it is in sync with {primary.member}, which goes", WaitReason.REPLICA_SYNC)
            for member in remaining
        ),
    )


def _is_caught_up(k: ReplicationState, node: ServerView | None, primary: ServerView, *, exactly: bool) -> bool:
    if node is None or not k.in_sync(node, primary):
        return False
    return not exactly or node.history.offset == primary.history.offset


# ----------------------------------------------------------------------------------------------------------------------
# The steps that `Preflight` runs before Pods are removed: switch the primary away from departing members, release
# departing Sentinels, and quiesce the group before a pause.


@dataclass
class _Doing:
    """The context that runs reconcile loops and switchovers on an existing group. `prefix` starts progress lines."""

    found: LiveGroup
    authority: FailoverMode
    engine: Engine
    tell: Callable[[str], None]
    may_go_on: Callable[[], None]
    prefix: str = ""

    def means(self, within_s: float) -> SwitchoverContext:
        return SwitchoverContext(
            self.converge,
            self.may_go_on,
            self.progress,
            lambda step: self.engine.info(step.message),
            self.moved,
            time.monotonic() + within_s,
        )

    def converge(
        self, decide: Decide, at_most_s: float = float("inf"), *, wanted: Member | None = None
    ) -> ReplicationView:
        spec = self.found.spec if wanted is None else replace(self.found.spec, primary=wanted.ordinal)
        return converge(
            spec,
            self.found.directory,
            self.found.dialer,
            deadline_s=min(at_most_s, WHOLE_S),
            progress=self.progress,
            may_go_on=self.may_go_on,
            decide=lambda spec, view: self.authority.admit(decide(informed_of(view, self.authority, spec), view)),
        )

    def progress(self, now: Progress) -> None:
        for step in now.new:
            self.engine.info(step.message)
        if not now.ready:  # Ready would mislead here: this loop does not reconcile the desired state.
            self.tell(f"{self.prefix}{now.text}")

    def moved(self, to: Member) -> None:
        place = self.found.place
        with suppress(KubeError):  # The agents also write the EndpointSlices.
            endpoint = self.found.endpoints.get(to)
            if endpoint is not None:
                write_endpoints(self.found.api, place.namespace, place.instance, Wanted(rw=(endpoint,)))


# --- Scale-in ---------------------------------------------------------------------------------------------------------


def roles_that_move(place: Place, declared: ReplicaScaleIn) -> list[str]:
    """Return a preview line if the primary is on a departing member, or none if the group cannot be observed."""
    with suppress(ValkeyctlError):
        group = standing(place, port=declared.port, credentials=declared.credentials)
        if group is not None:
            observed = group.look()
            state = ReplicationState(observed.spec, observed.view)
            primary = decide_primary(state).primary
            if primary is not None and primary.member.ordinal > declared.replicas:
                candidate = heir_of(state, primary, among=observed.spec.members[: 1 + declared.replicas])
                return [f"primary: {primary.member} → {candidate or 'a member that stays'}"]
    return []


def retreat(place: Place, declared: ReplicaScaleIn, engine: Engine, tell: Callable[[str], None]) -> None:
    """Switch the primary over if it is on a departing member, under the instance's Lease. Idempotent.

    Raises Blocked if no remaining member can take over, and LeaseHeld, Interrupted or KubeError.
    """
    group = standing(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if group is None:
        return
    keep = 1 + declared.replicas
    with hold_for_up(group.api, place, engine, tell) as lease, ExitStack() as stack:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        authority = group.authority(stack)
        runner = _Doing(group, authority, engine, tell, may_go_on)
        try:
            view = runner.converge(lambda spec, view: plan_retreat(spec, view, keep=keep), WITHIN_S)
        except DeadlineExceeded as error:
            raise _scale_in_blocked(place, declared, error.pending) from error
        state = ReplicationState(authority.informed(group.spec), view)
        primary = decide_primary(state).primary
        if primary is not None and primary.member.ordinal >= keep:
            # A member whose agent runs another failover mode would not accept the role.
            modes = decided_by(group.directory)
            eligible = [m for m in group.spec.members[:keep] if modes.get(m) == modes.get(primary.member)]
            candidate = heir_of(state, primary, among=eligible)
            if candidate is None:
                reason = (
                    f"{primary.member}, the primary, goes, and a change of the architecture hasn't reached all Pods"
                )
                raise _scale_in_blocked(place, declared, reason)
            authority.hand_over(candidate, primary.member, runner.means(WITHIN_S))


def _scale_in_blocked(place: Place, declared: ReplicaScaleIn, why: str) -> Blocked:
    return Blocked(
        f"replicas can't be taken out now, and none was: {why}",
        where=place.instance,
        remedy=f"Bring the instance into order with its present replicas first, then declare {declared.replicas}.",
    )


def sentinels_that_change(watch: SentinelConfig | None, place: Place) -> str:
    """Return a preview line if the number of the instance's own Sentinels changes, otherwise ""."""
    with suppress(ValkeyctlError):  # An unreachable API server is reported elsewhere.
        existing = _own_sentinels(watch, place)
        if watch is None or not existing:
            return ""
        if leaving := [m for m in existing if m.ordinal >= watch.replicas]:
            return f"release {', '.join(map(str, leaving))}, which the others forget"
        if added := [m for m in map(sentinel, range(watch.replicas)) if m not in existing]:
            return f"add {', '.join(map(str, added))}, which monitor the primary before the quorum counts on them"
    return ""


def _own_sentinels(watch: SentinelConfig | None, place: Place) -> Collection[Sentinel]:
    """Return the existing Sentinels of the instance's own set."""
    if watch is None or not watch.own or not watch.set_name:
        return ()
    return SentinelDirectory(api_of(place), place.namespace, watch.set_name, watch.port).there()


def _has_departing_sentinels(watch: SentinelConfig, place: Place) -> bool:
    return any(m.ordinal >= watch.replicas for m in _own_sentinels(watch, place))


def release_sentinels(
    watch: SentinelConfig, place: Place, declared: ReplicaScaleIn, engine: Engine, tell: Callable[[str], None]
) -> None:
    """Make departing Sentinels stop monitoring, and the remaining ones forget them. Idempotent.

    The agents receive the smaller set first, so that they do not register the group with those Sentinels again. Raises
    LeaseHeld, Blocked, DeadlineExceeded, Interrupted or KubeError.
    """
    if not _has_departing_sentinels(watch, place):
        return
    group = standing(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if group is None or not holds_data(group.api, place):
        return
    members = Members(place.namespace, place.instance, len(group.spec.members) - 1, declared.port)
    with hold_for_up(group.api, place, engine, tell) as lease, ExitStack() as stack:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        published = read_desired_state(group.api, place.namespace, place.instance)
        if published is not None and published.replication is not None and published.watch is not None:
            remaining = replace(published.replication, sentinel=watch)
            write_desired_state(
                group.api, place.namespace, replace(published, owner=place.owner, replication=remaining)
            )
        side = side_of(watch, members, group.api, place.transport, group.credentials)
        authority = authority_of(
            group.directory,
            place,
            group.dialer,
            group.spec.members,
            stack,
            side=side,
            by_lease=False,
            recorded=group.recorded,
        )
        if isinstance(authority, SentinelMode):
            agree(authority, _Doing(group, authority, engine, tell, may_go_on).means(WITHIN_S))


# --- Pause ------------------------------------------------------------------------------------------------------------


def pause(place: Place, declared: Pausing, engine: Engine, tell: Callable[[str], None]) -> None:
    """Prepare all running members to stop in any order without losing a write. Idempotent.

    On return, writes are paused for at most `HOLD_S` seconds. Does nothing if the instance has never been Ready. Raises
    Blocked, after undoing the preparation, and LeaseHeld, Interrupted or KubeError.
    """
    group = standing(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if group is None or not holds_data(group.api, place):
        return
    # A Pod that its StatefulSet does not select would keep running and accepting writes.
    for step in put_back_labels(group.api, pod_facts(group.directory, group.spec.members)):
        engine.info(step.message)
    with ExitStack() as stack:
        authority = group.authority(stack)
        prefix = "before all Pods stop: "
        members = _await_in_sync(_Doing(group, authority, engine, tell, engine.require, prefix))
        with hold_for_up(group.api, place, engine, tell) as lease:

            def may_go_on() -> None:
                engine.require()
                lease.check()

            tell_all(group.api, place, paused=True)
            try:
                _quiesce(_Doing(group, authority, engine, tell, may_go_on, prefix), members, declared)
            except ValkeyctlError as error:
                with suppress(ValkeyctlError):  # A failed cleanup must not hide the original error.
                    release_writes(group.dialer, group.endpoints)
                    if not isinstance(error, Interrupted):  # After an interruption, the Lease may have a new holder.
                        tell_all(group.api, place, paused=False)
                raise
    engine.info(f"no more writes are taken, and all copies are equal: {all_pods(len(group.spec.members))} may stop")


def _await_in_sync(doing: _Doing) -> frozenset[Member]:
    """Wait up to `WHOLE_S` seconds for all members to be in sync, and return those that are.

    This runs without the Lease, because the agents may need it for repairs. Raises Blocked if servers are running but
    no primary is reachable, because their data may not be on any volume.
    """
    group, all_members = doing.found, frozenset(doing.found.spec.members)
    try:
        doing.converge(lambda spec, view: plan_pause(spec, view, members=all_members), WHOLE_S)
    except DeadlineExceeded as error:
        observed = group.look()
        if serving_primary(observed.spec, observed.view) is None:
            _refuse_unreachable_primary(group)
        doing.engine.warn(f"it is paused as it is: {error.pending}")
        return in_sync(observed.spec, observed.view)
    return all_members


def _refuse_unreachable_primary(found: LiveGroup) -> None:
    running = [fact.pod for fact in pod_facts(found.directory, found.spec.members) if fact.server_runs or fact.lacks]
    if running:
        raise Blocked(
            f"it can't be paused now: {', '.join(running)} run, and no primary answers, so that nobody knows whether "
            "what they hold is on their disks",
            where=found.place.instance,
            remedy="See `valkeyctl status`. Bring the instance into order first, without `paused`.",
        )


def _quiesce(doing: _Doing, members: frozenset[Member], declared: Pausing) -> None:
    """Pause writes, wait for the replicas to catch up, and check that the primary's disk is writable."""
    group = doing.found
    tell_at_rest(group.dialer, among(group.endpoints, members), declared)

    def primaries(spec: ReplicationSpec, view: ReplicationView) -> dict[Member, Endpoint]:
        primary = serving_primary(spec, view)
        return {} if primary is None else {primary: view.nodes[primary].endpoint}

    def await_equal() -> dict[Member, Endpoint]:
        view = doing.converge(lambda spec, view: plan_pause(spec, view, members=members, exactly=True), EQUAL_S)
        return primaries(doing.authority.informed(group.spec), view)

    observed = group.look()
    hold_until_equal(
        group.dialer, group.place.instance, primaries(observed.spec, observed.view), await_equal, doing.may_go_on
    )
    # The replicas have caught up, so writes can be paused on them too. The last one to stop may have been promoted by
    # then, and would accept writes that no other volume has.
    refuse_any(hold_writes(group.dialer, among(group.endpoints, members), for_s=HOLD_S))
