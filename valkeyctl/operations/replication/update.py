"""One update of a replication group: takes the Lease, reconciles, rolls out Pods and writes the status."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.cluster.conditions import DISKS, Condition, Phase, Status
from valkeyctl.dataplane.cluster.observe import TIMEOUT_S
from valkeyctl.dataplane.cluster.reconcile import Deadline
from valkeyctl.dataplane.errors import Blocked, ValkeyctlError
from valkeyctl.dataplane.info import numbers_of, trouble_of_heir
from valkeyctl.dataplane.model import Member, pod_name, so_many
from valkeyctl.dataplane.plan import Plan, Round
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.replication.apply import converge
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import Action, Promote
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.kube.desired_cluster_state import write_declared_dataset
from valkeyctl.kube.endpointslices import Wanted, ensure_endpoints, write_endpoints
from valkeyctl.kube.errors import ApiConflict, KubeError
from valkeyctl.kube.lock import Lease
from valkeyctl.kube.ownership import drop_former_fields
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.primary_lease import drop_wish, ensure_primacy, remove_primacy
from valkeyctl.kube.replication import EndpointUpdater, ReplicationObservation, look_at, wanted_endpoints
from valkeyctl.kube.status import InstanceStatus, Recorder, read_status, recorded_primary
from valkeyctl.operations.config_check import await_settings
from valkeyctl.operations.pod_wait import PodWatch, put_back_labels, put_back_sizes
from valkeyctl.operations.progress import Engine, ProgressReporter
from valkeyctl.operations.replication.props import DatasetDeclaration, SwitchoverSpec, outputs_of
from valkeyctl.operations.replication.rollout import Rollout, at_risk, heir_of, serving_primary
from valkeyctl.operations.replication.session import DatasetSession, declared, for_agents, open_session
from valkeyctl.operations.replication.switchover import (
    HANDOVER_S,
    Decide,
    FailoverMode,
    SentinelMode,
    SwitchoverContext,
    agree,
    authority_of,
    free_former_lease,
    free_lease,
    informed_of,
)
from valkeyctl.operations.replication.teardown import dismiss_former
from valkeyctl.operations.rollout import PodReplacer, RolloutContext
from valkeyctl.operations.rollout_plan import states
from valkeyctl.operations.session import api_of, hold_for_up

PATIENCE_S = 15.0
"""How long an API server that doesn't answer is put up with in the middle of the work."""
LAST_LOOKS, LAST_LOOKS_EVERY_S = 5, 1.0
"""How often all is looked at again before `up` says that it isn't Ready, although it has just been."""
ENDPOINTS_TRIES = 5
"""How often endpoints are written anew where agents write them at the same time."""


def run(
    declaration: DatasetDeclaration, engine: Engine, tell: Callable[[str], None], *, formed: bool = False
) -> dict[str, Any]:
    """Makes the dataset what is declared, and returns the outputs. Idempotent and resumable.

    `tell` takes progress lines. `formed`: Pulumi's state knows that the instance was Ready once; the status, which
    knows it too, may have been deleted. Errors: LeaseHeld, ConvergeFailed, those of the API.
    """
    deadline = time.monotonic() + declaration.timeout_s
    place = declaration.place
    engine.require()
    api = api_of(place, patience_s=PATIENCE_S)
    with ExitStack() as stack:
        lease = stack.enter_context(hold_for_up(api, place, engine, tell))
        # Read under the Lease: whoever held it until now may have formed the instance, or moved the role.
        before = read_status(api, place.namespace, place.instance)
        # One that is being destroyed has lost its topology, and Pulumi's state may not get it back.
        finished = formed or bool(before and before.finished and not before.destroying)
        formed = formed or bool(before and before.formed)
        empty = bool(before and before.empty)
        session = open_session(declaration, formed=formed, empty=empty, patience_s=PATIENCE_S)
        recorder = Recorder(api, place.namespace, place.instance, session.directory.workloads())
        account = ProgressReporter(api, place, engine, tell, recorder, Deadline(deadline))
        # Until the work begins, what was true of the instance stays: the status knows who watches it.
        account.status = before or account.status
        authority = authority_of(
            session.directory,
            place,
            session.dialer,
            session.spec.members,
            stack,
            side=session.sentinels,
            by_lease=declaration.automatic_failover_s is not None,
            recorded=recorded_primary(before),
        )
        work = _Work(session, engine, lease, account, authority, deadline)
        try:
            # Before the status says who watches it from now on, and before anything moves.
            dismissed = dismiss_former(declaration, before, api, session.credentials)
            free_former_lease(api, declaration, before)
            account.begin(before, declared(declaration), formed=formed, finished=finished)
            account.keep([CompletedStep(line) for line in dismissed])
            work.prepare(formed=formed)
            drop_former_fields(api, place.namespace, session.directory.workloads())
            account.keep(put_back_sizes(session.directory, session.spec.members))
            account.keep(put_back_labels(api, pod_facts(session.directory, session.spec.everybody)))
            work.bring_about(before, finished=finished)
            warnings = await_settings(session, deadline=deadline, tell=tell, may_go_on=work.may_go_on)
            for line in warnings:
                engine.warn(line)
            return work.succeeded()
        except ValkeyctlError as error:
            raise work.failed(error) from error


@dataclass
class _Work:
    session: DatasetSession
    engine: Engine
    lease: Lease
    account: ProgressReporter
    authority: FailoverMode
    deadline: float
    watch: PodWatch = field(init=False)
    pods: PodReplacer = field(init=False)
    roll: Rollout = field(init=False)
    means: SwitchoverContext = field(init=False)
    guide: EndpointUpdater = field(init=False)
    _seen: ReplicationView | None = None
    _moved: bool = False

    def __post_init__(self) -> None:
        session, account = self.session, self.account
        self.guide = EndpointUpdater(session.api, session.place.namespace, session.place.instance, account.tell)
        self.watch = PodWatch(session.directory, lambda line: account.tell(f"{self.pods.progress}{line}"))
        hands = RolloutContext(
            may_go_on=self.may_go_on,
            did=lambda step: account.keep((step,)),
            warn=self.engine.warn,
            tell=account.tell,
            replaced=self.watch.patience.forget,
            deadline=account.deadline,
        )
        self.pods = PodReplacer(
            session.api, session.place, session.directory, session.spec.members, session.spec.leaving, hands
        )
        self.means = SwitchoverContext(
            self.converge, self.may_go_on, self.progress, hands.did, self.moved, self.deadline
        )
        self.roll = Rollout(
            session.spec,
            session.declaration.primary,
            numbers_of(session.declaration.version),
            self.pods,
            self.authority,
            self.means,
        )

    # --- before and during -------------------------------------------------------------------------------------------

    def prepare(self, *, formed: bool) -> None:
        """Makes what agents write into, and says to them what is declared: from now on they go towards it, should this
        run not get there.

        Errors: those of the API; what is declared must not differ from what they are told.
        """
        declaration, place = self.session.declaration, self.session.place
        api, namespace, instance, owner = self.session.api, place.namespace, place.instance, place.owner
        ensure_endpoints(api, namespace, instance, owner, architecture=declaration.architecture)
        if declaration.automatic_failover_s is not None:
            ensure_primacy(api, namespace, instance, owner, duration_s=declaration.automatic_failover_s)
            # Left by a run that was killed: it would be carried out whenever that member is in sync again.
            drop_wish(api, namespace, instance)
        self._tell_agents(formed=formed)

    def _tell_agents(self, *, formed: bool) -> None:
        declaration = self.session.declaration
        write_declared_dataset(self.session.api, self.session.place.namespace, for_agents(declaration, formed=formed))

    def bring_about(self, before: InstanceStatus | None, *, finished: bool) -> None:
        """Makes servers, Pods and Sentinels what is declared, and moves the role to where it is to be, last of all."""
        asked = self._asked(before)
        if asked is not None and asked.to is not None and finished:
            self.roll.wish = asked.to  # A roll gives the role to nobody else before.
        view = self.roll.run()
        self._write_endpoints(view)
        self._agree()
        view = self._place_role(view, before, finished=finished)
        self._agree()
        # The Sentinels take their time: whoever was the primary before may have handed over since.
        self._write_endpoints(self.converge(self.roll.decide))
        if self.session.declaration.automatic_failover_s is None:
            # Whoever holds it is nobody's concern any more, and would be a false one if it were ever asked for again.
            remove_primacy(self.session.api, self.session.place.namespace, self.session.place.instance)

    def converge(
        self, decide: Decide, at_most_s: float = float("inf"), *, wanted: Member | None = None
    ) -> ReplicationView:
        """One converge of the servers, within what is left of the time."""
        spec = self.session.spec if wanted is None else replace(self.session.spec, primary=wanted.ordinal)
        return converge(
            spec,
            self.session.directory,
            self.session.dialer,
            deadline_s=self.means.left_s(at_most_s),
            progress=self.progress,
            may_go_on=self.may_go_on,
            decide=lambda spec, view: self._decide(decide, spec, view),
        )

    def _decide(self, decide: Decide, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """The planner's word; what it saw is kept, so that `may_go_on` knows who doesn't answer."""
        self._seen = view
        self.watch.patience.answered(view.nodes)
        informed = informed_of(view, self.authority, spec)
        primary = settled_primary(ReplicationState(informed, view))
        if primary is not None and primary.ordinal != self.authority.recorded:
            self._keep_in_mind(primary)
        # At once, whatever is to be waited for after that: a member may be away for long.
        self.guide.follow(informed, view)
        what = self.authority.admit(decide(informed, view))
        if isinstance(what, Round) and any(isinstance(step, Promote) for step in what.actions):
            free_lease(self.session.api, self.session.declaration)
        return what

    def may_go_on(self) -> None:
        """Raises where the work must stop: pulumi is gone, the Lease is lost, or Pods are stuck for good."""
        self.engine.require()
        self.lease.check()
        if (seen := self._seen) is not None:
            missing = {member: one.for_s for member, one in seen.missing.items()}
            spec = self.session.spec
            self.watch.look(missing.values(), spec.everybody, lambda: missing, spec.leaving)

    def progress(self, now: Progress) -> None:
        """Shows a line, and keeps each step that was done: in the output, in Events, in the status."""
        # A step of a roll isn't the end: there is more to do.
        self.account.progress(now, self.pods.progress, more_to_do=bool(self.pods.outdated))

    def moved(self, to: Member) -> None:
        """Leads writers to who has the role now, and keeps in mind who that is. What can't be written now is, at the
        end.
        """
        self._moved = True
        self._keep_in_mind(to)
        place = self.session.place
        with suppress(KubeError):
            endpoint = self.session.directory().get(to)
            if endpoint is not None:
                write_endpoints(self.session.api, place.namespace, place.instance, Wanted(rw=(endpoint,)))

    def _keep_in_mind(self, primary: Member) -> None:
        """For this `up` and the next: the former primary may come back any time, and take itself for it still."""
        self.authority.recorded = primary.ordinal
        pod = pod_name(self.session.place.instance, primary)
        self.account.status = replace(self.account.status, primaries={"s0": pod})
        self.account.write()

    def _agree(self) -> None:
        if isinstance(self.authority, SentinelMode):
            agree(self.authority, self.means)

    def _write_endpoints(self, view: ReplicationView) -> None:
        """Agents write them, too, as soon as the role moves: who is refused looks again."""
        api, place, spec = self.session.api, self.session.place, self.session.spec
        for attempt in range(ENDPOINTS_TRIES):
            endpoints = self.session.directory()
            what = wanted_endpoints(self.authority.informed(spec), view, endpoints)
            try:
                for line in write_endpoints(api, place.namespace, place.instance, what):
                    self.account.keep((CompletedStep(f"endpoints of {line}"),))
            except ApiConflict:
                if attempt == ENDPOINTS_TRIES - 1:
                    raise
                view = self.converge(self.roll.decide)
            else:
                return

    def _asked(self, before: InstanceStatus | None) -> SwitchoverSpec | None:
        """The handover that is declared and wasn't done yet."""
        asked = self.session.declaration.handover
        return None if asked is None or (before is not None and before.handed_over == asked.token) else asked

    def _place_role(self, view: ReplicationView, before: InstanceStatus | None, *, finished: bool) -> ReplicationView:
        """Moves the role to where a person wants it: for good, or once."""
        asked = self._asked(before)
        # With the first `up` nothing is handed over: who begins is its choice anyway.
        once = asked if finished else None
        informed = self.authority.informed(self.session.spec)
        now = serving_primary(informed, view)
        if once is not None and once.to is None and self._moved and before and now is not None:
            # A roll has moved the role away from whom it was to leave. It needn't go back there.
            was = before.primaries.get("s0")
            once = None if pod_name(self.session.place.instance, now) != was else once
        to = self._wanted(view, now, once.to if once else None, anybody=once is not None and once.to is None)
        if to is not None and now is not None and to != now:
            self._await_room(view, now, to)
            self.authority.hand_over(to, now, self.means)
            # At once: should this run end before all is right again, the next one is to do it no second time.
            self._keep_done(asked)
            return self.converge(self.roll.decide)
        self._keep_done(asked)
        return view

    def _keep_done(self, asked: SwitchoverSpec | None) -> None:
        if asked is not None:
            self.account.status = replace(self.account.status, handed_over=asked.token)
            self.account.write()

    def _await_room(self, view: ReplicationView, now: Member, to: Member) -> None:
        """Returns once who is to have the role can write to its disk: its volume may be growing. Errors: Blocked."""
        until = time.monotonic() + self.means.left_s(HANDOVER_S)
        while trouble := disk_in_the_way(view, now, to):
            if time.monotonic() >= until:
                raise Blocked(
                    f"the role stays with {now}: {to} would refuse writes ({trouble})",
                    where=self.session.place.instance,
                    remedy="Make room on its volume: `persistence.size` can grow. Then run it again.",
                )
            time.sleep(LAST_LOOKS_EVERY_S)
            view = self.converge(self.roll.decide)

    def _wanted(self, view: ReplicationView, now: Member | None, once: int | None, *, anybody: bool) -> Member | None:
        wish = self.session.declaration.primary
        if anybody and wish is None:
            k = ReplicationState(self.authority.informed(self.session.spec), view)
            primary = decide_primary(k).primary
            heir = heir_of(k, primary) if primary is not None else None
            if heir is None:
                raise Blocked(
                    f"no replica can take the role of {now} over",
                    where=self.session.place.instance,
                    remedy="Declare a replica first, and wait for it to be in sync.",
                )
            return heir
        ordinal = wish if wish is not None else once
        return None if ordinal is None else Member(0, ordinal)

    # --- after -------------------------------------------------------------------------------------------------------

    def succeeded(self) -> dict[str, Any]:
        """Writes down the good end, and returns the outputs."""
        seen = self._look_until_ready()
        facts = self.watch.facts(self.session.spec.members)
        conditions = self._record(seen, facts, formed=True)
        for one in conditions:
            if one.type == DISKS and one.status is Status.FALSE:
                self.engine.warn(one.message)
        self.account.end_well(seen.report.phase, self._summary(seen))
        if not self.session.spec.formed:
            self._tell_agents(formed=True)
        return {**outputs_of(self.session.declaration, seen.report, conditions), "formed": True}

    def failed(self, error: ValkeyctlError) -> ValkeyctlError:
        """Writes down the bad end, and returns what the user gets to read."""
        spec = self.session.spec
        facts, every = self.watch.facts(spec.members), self.watch.facts(spec.everybody)
        try:
            seen = self._look()
        except ValkeyctlError:
            return self.account.end_badly(error, Phase.UNREACHABLE, every)
        self._record(seen, facts, formed=self.account.status.formed)
        return self.account.end_badly(error, seen.report.given_up, every, at_risk(seen.spec, seen.view, states(facts)))

    def _look_until_ready(self) -> ReplicationObservation:
        """All was as declared a moment ago: whoever isn't heard now is busy, or the way to it is."""
        seen = self._look()
        for _ in range(LAST_LOOKS):
            if seen.report.phase is Phase.READY:
                break
            time.sleep(LAST_LOOKS_EVERY_S)
            seen = self._look()
        return seen

    def _look(self) -> ReplicationObservation:
        session, declaration = self.session, self.session.declaration
        return look_at(
            session.spec,
            session.directory,
            session.dialer,
            timeout_s=TIMEOUT_S,
            side=session.sentinels,
            by_lease=declaration.automatic_failover_s is not None,
            recorded=recorded_primary(self.account.status),
        )

    def _record(self, seen: ReplicationObservation, facts: list[PodFacts], *, formed: bool) -> tuple[Condition, ...]:
        found = seen.report
        conditions = (*found.conditions, *(pod_conditions(facts) if facts else ()))
        self.account.record(
            found.phase,
            conditions,
            formed=formed,
            # Who was the primary is not forgotten because nobody is at the moment.
            primaries=found.primaries or self.account.status.primaries,
            server_version=found.server_version,
            empty=self._is_empty(seen),
        )
        return conditions

    def _is_empty(self, seen: ReplicationObservation) -> bool:
        """Whether there is no key; what was known of that, where not all is right: a disk may have lost them."""
        if seen.report.phase is not Phase.READY:
            return self.account.status.empty
        return not any(node.keys for node in seen.view.nodes.values())

    def _summary(self, seen: ReplicationObservation) -> str:
        spec, done = self.session.spec, len(self.account.status.done)
        replicas = so_many(spec.replicas, "replica")
        return (
            f"the primary {seen.report.primary} and {replicas} are as declared "
            f"(Valkey {seen.report.server_version}; {so_many(done, 'step')})"
        )


def disk_in_the_way(view: ReplicationView, now: Member, to: Member) -> str:
    """Why a member would refuse the writes that the primary takes now; "" where it would take them. Pure."""
    heir, primary = view.nodes.get(to), view.nodes.get(now)
    return "" if heir is None else trouble_of_heir(heir.disk_trouble, primary.disk_trouble if primary else "")
