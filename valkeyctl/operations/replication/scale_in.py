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
from valkeyctl.kube.desired_cluster_state import write_declared_dataset
from valkeyctl.kube.desired_state import DeclaredSentinels, read_declared_dataset
from valkeyctl.kube.discovery import SentinelDirectory
from valkeyctl.kube.endpointslices import Wanted, write_endpoints
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.pods import decided_by, pod_facts
from valkeyctl.kube.replication import Members, Watch, side_of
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
from valkeyctl.operations.replication.rollout import heir_of, serving_primary
from valkeyctl.operations.replication.switchover import (
    Decide,
    FailoverMode,
    SentinelMode,
    SwitchoverContext,
    agree,
    authority_of,
    informed_of,
)
from valkeyctl.operations.scale_in import WITHIN_S, ReplicaScaleIn
from valkeyctl.operations.session import api_of, hold_for_up

# ----------------------------------------------------------------------------------------------------------------------
# Planners for what is waited for before members go or stop. Pure.


def plan_pause(
    spec: ReplicationSpec, view: ReplicationView, *, members: Collection[Member], exactly: bool = False
) -> Plan[Action]:
    """What is still to be waited for before `members` may stop: that the primary answers, and that all others are in
    sync with it. `exactly`: to the last byte, which comes about only while no writes do. Of none, nothing is asked.
    """
    if not members:
        return Done()
    k = ReplicationState(spec, view)
    primary = decide_primary(k).primary
    if primary is None:
        return Round((), (Wait(Member(0, 0), "there is one primary that answers"),))
    waits = tuple(
        Wait(member, f"it has all that {primary.member}, the primary, has")
        for member in sorted(members)
        if member != primary.member and not _has_all(k, k.nodes.get(member), primary, exactly=exactly)
    )
    return Round((), waits) if waits else Done()


def in_sync(spec: ReplicationSpec, view: ReplicationView) -> frozenset[Member]:
    """The primary, and all that have what it has, as far as a look can tell under load."""
    k = ReplicationState(spec, view)
    primary = decide_primary(k).primary
    if primary is None:
        return frozenset()
    return frozenset(m for m, node in k.nodes.items() if node is primary or k.in_sync(node, primary))


def plan_retreat(spec: ReplicationSpec, view: ReplicationView, *, keep: int) -> Plan[Action]:
    """Done when the primary is among the first `keep` members, or one of those could take its role over now.

    `spec` has all members that there are, those that are to go among them. A primary that can't be told is waited for,
    since it may be one that goes. Where it is known, others are attached to it meanwhile: agents are held off.
    """
    k = ReplicationState(spec, view)
    primary = decide_primary(k).primary
    if primary is None:
        return Round((), (Wait(Member(0, 0), "there is one primary that answers: it may be a member that goes"),))
    stay = spec.members[:keep]
    if primary.member in stay or heir_of(k, primary, among=stay) is not None:
        return Done()
    healing = plan(spec, view)
    return Round(
        healing.actions if isinstance(healing, Round) else (),
        tuple(
            Wait(member, f"it is in sync with {primary.member}, which goes", WaitReason.REPLICA_SYNC) for member in stay
        ),
    )


def _has_all(k: ReplicationState, node: ServerView | None, primary: ServerView, *, exactly: bool) -> bool:
    if node is None or not k.in_sync(node, primary):
        return False
    return not exactly or node.history.offset == primary.history.offset


# ----------------------------------------------------------------------------------------------------------------------
# What `Preflight` does of a dataset before Pods go: the role moves off those that leave, Sentinels that leave are
# released, and before a pause all is brought to rest.


@dataclass
class _Doing:
    """What is done of a dataset as it stands, with its ways. `prefix` goes before each line of progress."""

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
        if not now.ready:  # It isn't about what is declared.
            self.tell(f"{self.prefix}{now.text}")

    def moved(self, to: Member) -> None:
        place = self.found.place
        with suppress(KubeError):  # the agents write them, too
            endpoint = self.found.endpoints.get(to)
            if endpoint is not None:
                write_endpoints(self.found.api, place.namespace, place.instance, Wanted(rw=(endpoint,)))


# --- before members go ------------------------------------------------------------------------------------------------


def roles_that_move(place: Place, declared: ReplicaScaleIn) -> list[str]:
    """A line where the primary is to go, for a preview; nothing where that can't be told now."""
    with suppress(ValkeyctlError):
        found = standing(place, port=declared.port, credentials=declared.credentials)
        if found is not None:
            seen = found.look()
            k = ReplicationState(seen.spec, seen.view)
            primary = decide_primary(k).primary
            if primary is not None and primary.member.ordinal > declared.replicas:
                heir = heir_of(k, primary, among=seen.spec.members[: 1 + declared.replicas])
                return [f"primary: {primary.member} → {heir or 'a member that stays'}"]
    return []


def retreat(place: Place, declared: ReplicaScaleIn, engine: Engine, tell: Callable[[str], None]) -> None:
    """Returns when the primary isn't among the members that are to go. Idempotent.

    Under the instance's Lease. Errors: LeaseHeld; Blocked, where no member that stays can take the role over;
    Interrupted; those of the API.
    """
    found = standing(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if found is None:
        return
    keep = 1 + declared.replicas
    with hold_for_up(found.api, place, engine, tell) as lease, ExitStack() as stack:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        authority = found.authority(stack)
        doing = _Doing(found, authority, engine, tell, may_go_on)
        try:
            view = doing.converge(lambda spec, view: plan_retreat(spec, view, keep=keep), WITHIN_S)
        except DeadlineExceeded as error:
            raise _not_now(place, declared, error.pending) from error
        k = ReplicationState(authority.informed(found.spec), view)
        primary = decide_primary(k).primary
        if primary is not None and primary.member.ordinal >= keep:
            # One whose agent goes by another way of deciding wouldn't take the role.
            ways = decided_by(found.directory)
            able = [one for one in found.spec.members[:keep] if ways.get(one) == ways.get(primary.member)]
            heir = heir_of(k, primary, among=able)
            if heir is None:
                what = f"{primary.member}, the primary, goes, and a change of the architecture hasn't reached all Pods"
                raise _not_now(place, declared, what)
            authority.hand_over(heir, primary.member, doing.means(WITHIN_S))


def _not_now(place: Place, declared: ReplicaScaleIn, why: str) -> Blocked:
    return Blocked(
        f"replicas can't be taken out now, and none was: {why}",
        where=place.instance,
        remedy=f"Bring the instance into order with its present replicas first, then declare {declared.replicas}.",
    )


def sentinels_that_change(watch: Watch | None, place: Place) -> str:
    """A line for a preview, where more or fewer Sentinels of its own are declared than there are; else ""."""
    with suppress(ValkeyctlError):  # an API server that doesn't answer is told of elsewhere
        there = _own_sentinels(watch, place)
        if watch is None or not there:
            return ""
        if leaving := [one for one in there if one.ordinal >= watch.replicas]:
            return f"release {', '.join(map(str, leaving))}, which the others forget"
        if coming := [one for one in map(sentinel, range(watch.replicas)) if one not in there]:
            return f"add {', '.join(map(str, coming))}, which monitor the primary before the quorum counts on them"
    return ""


def _own_sentinels(watch: Watch | None, place: Place) -> Collection[Sentinel]:
    """Those that there are of the instance's own set."""
    if watch is None or not watch.own or not watch.set_name:
        return ()
    return SentinelDirectory(api_of(place), place.namespace, watch.set_name, watch.port).there()


def _leaving(watch: Watch, place: Place) -> bool:
    return any(one.ordinal >= watch.replicas for one in _own_sentinels(watch, place))


def release_sentinels(
    watch: Watch, place: Place, declared: ReplicaScaleIn, engine: Engine, tell: Callable[[str], None]
) -> None:
    """Before there are fewer Sentinels: those that go monitor no more, and the others forget them. Idempotent.

    The agents are told first, so that they don't have them monitor again. Errors: LeaseHeld; Blocked; DeadlineExceeded;
    Interrupted; those of the API.
    """
    if not _leaving(watch, place):
        return
    found = standing(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if found is None or not holds_data(found.api, place):
        return
    members = Members(place.namespace, place.instance, len(found.spec.members) - 1, declared.port)
    with hold_for_up(found.api, place, engine, tell) as lease, ExitStack() as stack:

        def may_go_on() -> None:
            engine.require()
            lease.check()

        told = read_declared_dataset(found.api, place.namespace, place.instance)
        if told is not None and told.sentinels is not None:
            fewer = DeclaredSentinels(
                watch.name,
                watch.addresses,
                watch.quorum,
                watch.parameters.down_after_ms,
                watch.parameters.failover_timeout_ms,
                watch.parameters.parallel_syncs,
            )
            write_declared_dataset(found.api, place.namespace, replace(told, owner=place.owner, sentinels=fewer))
        side = side_of(watch, members, found.api, place.transport, found.credentials)
        authority = authority_of(
            found.directory,
            place,
            found.dialer,
            found.spec.members,
            stack,
            side=side,
            by_lease=False,
            recorded=found.recorded,
        )
        if isinstance(authority, SentinelMode):
            agree(authority, _Doing(found, authority, engine, tell, may_go_on).means(WITHIN_S))


# --- before all Pods go -----------------------------------------------------------------------------------------------


def pause(place: Place, declared: Pausing, engine: Engine, tell: Callable[[str], None]) -> None:
    """Returns when all members that run may stop, at once and in any order, without losing a write. Idempotent.

    Writes then wait, for `HOLD_S` at most. An instance that never was Ready has nothing to be careful of. Errors:
    LeaseHeld; Blocked, after which all is as before; Interrupted; those of the API.
    """
    found = standing(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if found is None or not holds_data(found.api, place):
        return
    # A Pod that its StatefulSet doesn't select would run on, and take writes.
    for step in put_back_labels(found.api, pod_facts(found.directory, found.spec.members)):
        engine.info(step.message)
    with ExitStack() as stack:
        authority = found.authority(stack)
        before = "before all Pods stop: "
        members = _await_whole(_Doing(found, authority, engine, tell, engine.require, before))
        with hold_for_up(found.api, place, engine, tell) as lease:

            def may_go_on() -> None:
                engine.require()
                lease.check()

            tell_all(found.api, place, paused=True)
            try:
                _bring_to_rest(_Doing(found, authority, engine, tell, may_go_on, before), members, declared)
            except ValkeyctlError as error:
                with suppress(ValkeyctlError):  # why it failed is what a person has to know
                    release_writes(found.dialer, found.endpoints)
                    if not isinstance(error, Interrupted):  # else somebody else may have the Lease by now
                        tell_all(found.api, place, paused=False)
                raise
    engine.info(f"no more writes are taken, and all copies are equal: {all_pods(len(found.spec.members))} may stop")


def _await_whole(doing: _Doing) -> frozenset[Member]:
    """Wait for all to be in sync, without the Lease: agents may have to heal for that. Who is in the end.

    Errors: Blocked where servers run and no primary answers: what they hold may be on no disk.
    """
    found, every = doing.found, frozenset(doing.found.spec.members)
    try:
        doing.converge(lambda spec, view: plan_pause(spec, view, members=every), WHOLE_S)
    except DeadlineExceeded as error:
        seen = found.look()
        if serving_primary(seen.spec, seen.view) is None:
            _refuse_silent(found)
        doing.engine.warn(f"it is paused as it is: {error.pending}")
        return in_sync(seen.spec, seen.view)
    return every


def _refuse_silent(found: LiveGroup) -> None:
    running = [fact.pod for fact in pod_facts(found.directory, found.spec.members) if fact.server_runs or fact.lacks]
    if running:
        raise Blocked(
            f"it can't be paused now: {', '.join(running)} run, and no primary answers, so that nobody knows whether "
            "what they hold is on their disks",
            where=found.place.instance,
            remedy="See `valkeyctl status`. Bring the instance into order first, without `paused`.",
        )


def _bring_to_rest(doing: _Doing, members: frozenset[Member], declared: Pausing) -> None:
    """Hold writes, wait until the copies are equal, and see that the disk takes what comes."""
    found = doing.found
    tell_at_rest(found.dialer, among(found.endpoints, members), declared)

    def primaries(spec: ReplicationSpec, view: ReplicationView) -> dict[Member, Endpoint]:
        primary = serving_primary(spec, view)
        return {} if primary is None else {primary: view.nodes[primary].endpoint}

    def await_equal() -> dict[Member, Endpoint]:
        view = doing.converge(lambda spec, view: plan_pause(spec, view, members=members, exactly=True), EQUAL_S)
        return primaries(doing.authority.informed(found.spec), view)

    seen = found.look()
    hold_until_equal(found.dialer, found.place.instance, primaries(seen.spec, seen.view), await_equal, doing.may_go_on)
    # Now that nothing is on its way to the replicas, their clients' writes can wait too: whoever stops last may be
    # given the role by then, and would take writes that no other disk has.
    refuse_any(hold_writes(found.dialer, among(found.endpoints, members), for_s=HOLD_S))
