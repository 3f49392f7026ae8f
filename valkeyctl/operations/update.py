"""One update of a cluster: takes the Lease, reconciles, rolls out Pods and writes the status."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.cluster.capacity_check import CapacityCheck
from valkeyctl.dataplane.cluster.conditions import DISKS, Phase, Report, Status, report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import Plan
from valkeyctl.dataplane.cluster.reconcile import Deadline, converge
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import numbers_of
from valkeyctl.dataplane.model import Spec, so_many
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.slots import describe_layout
from valkeyctl.dataplane.steps import AssignSlots
from valkeyctl.dataplane.view import View
from valkeyctl.kube.desired_cluster_state import write_declared
from valkeyctl.kube.discovery import with_blank
from valkeyctl.kube.lock import Lease
from valkeyctl.kube.ownership import drop_former_fields
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.status import Recorder, read_status
from valkeyctl.operations.config_check import await_settings
from valkeyctl.operations.drift import keys_that_fit, outputs_of
from valkeyctl.operations.pod_wait import PodWatch, make_room, put_back_labels, put_back_sizes
from valkeyctl.operations.progress import Engine, ProgressReporter
from valkeyctl.operations.props import Declaration
from valkeyctl.operations.rollout import Decide, PodReplacer, Rollout, RolloutContext
from valkeyctl.operations.rollout_plan import Terms, at_risk, states
from valkeyctl.operations.session import Session, api_of, declared, for_agents, hold_for_up, open_session

#: How long an API server that doesn't answer is put up with in the middle of the work.
PATIENCE_S = 15.0


def run(
    declaration: Declaration, engine: Engine, tell: Callable[[str], None], *, formed: bool = False
) -> dict[str, Any]:
    """Makes Valkey what is declared, and returns the outputs. Idempotent and resumable.

    `tell` takes progress lines. `formed`: Pulumi's state knows that the instance was Ready once; the status, which
    knows it too, may have been deleted. Errors: LeaseHeld, ConvergeFailed, those of the API.
    """
    deadline = Deadline(time.monotonic() + declaration.timeout_s, declaration.timeout_s)
    place = declaration.place
    engine.require()
    api = api_of(place, patience_s=PATIENCE_S)
    with hold_for_up(api, place, engine, tell) as lease:
        # Read under the Lease: whoever held it until now may have formed the instance, or let members go.
        before = read_status(api, place.namespace, place.instance)
        # One that is being destroyed has lost its topology, and Pulumi's state may not get it back.
        finished = formed or bool(before and before.finished and not before.destroying)
        formed = formed or bool(before and before.formed)
        session = open_session(declaration, formed=formed, patience_s=PATIENCE_S)
        recorder = Recorder(api, place.namespace, place.instance, session.directory.workloads())
        account = ProgressReporter(api, place, engine, tell, recorder, deadline)
        # What is declared now is told when it is sure to come: should it be refused, or this run be killed before that,
        # the instance is still what it was.
        known = before.declared if before else None
        account.begin(before, known or declared(declaration), formed=formed, finished=finished)
        work = _Work(session, engine, lease, account, deadline)
        try:
            work.survey_room()
            work.tell_agents(formed=formed)
            drop_former_fields(api, place.namespace, session.directory.workloads())
            account.keep(put_back_sizes(session.directory, session.spec.members))
            account.keep(put_back_labels(api, pod_facts(session.directory, session.spec.everybody)))
            view = work.bring_about()
            warnings = await_settings(session, deadline=deadline.at, tell=tell, may_go_on=work.may_go_on)
        except ValkeyctlError as error:
            raise work.failed(error) from error
        for line in warnings:
            engine.warn(line)
        return work.succeeded(view)


@dataclass
class _Work:
    session: Session
    engine: Engine
    lease: Lease
    account: ProgressReporter
    deadline: Deadline
    watch: PodWatch = field(init=False)
    pods: PodReplacer = field(init=False)
    roll: Rollout = field(init=False)
    room: CapacityCheck = field(init=False)
    _slots_wait: bool = False
    _no_room: bool = False
    _seen: View | None = None
    _loss_told: bool = False

    def __post_init__(self) -> None:
        session, account = self.session, self.account
        self.watch = PodWatch(session.directory, lambda line: account.tell(f"{self.pods.progress}{line}"))
        hands = RolloutContext(
            may_go_on=self.may_go_on,
            did=lambda step: account.keep((step,)),
            warn=self.engine.warn,
            tell=account.tell,
            replaced=self.watch.patience.forget,
            deadline=self.deadline,
        )
        self.pods = PodReplacer(
            session.api, session.place, session.directory, session.spec.members, session.spec.leaving, hands
        )
        terms = Terms(session.declaration.parallel_shards, numbers_of(session.declaration.version))
        self.roll = Rollout(session, terms, self.pods, self.converge)
        self.room = CapacityCheck(session.dialer, session.live_settings, self.engine.warn)

    # --- before and during -------------------------------------------------------------------------------------------

    def survey_room(self) -> None:
        """Sees whether slots fit where they are to go. Errors: Blocked, before agents hear of what can't be."""
        session, declaration = self.session, self.session.declaration
        if not declaration.new_layout:
            return
        if (keys := keys_that_fit(session)) is not None:
            self.room.keys = keys
        else:
            is_short = self.room.survey(session.spec, observe(session.spec, session.directory(), session.dialer))
            self._slots_wait = is_short and declaration.more_memory

    def tell_agents(self, *, formed: bool) -> None:
        """Says to the Pods' agents what is declared: from now on they go towards it, should this run not get there.

        Errors: those of the API; what is declared must not differ from what they are told.
        """
        place, declaration = self.session.place, self.session.declaration
        write_declared(self.session.api, place.namespace, place.instance, for_agents(declaration, formed=formed))
        if self.account.status.declared != (told := declared(declaration)):
            self.account.status = replace(self.account.status, declared=told)
            self.account.write()

    def bring_about(self) -> View:
        """Makes Valkey and the Pods what is declared."""
        return self.roll.run(slots_wait=self._slots_wait)

    def converge(self, spec: Spec, decide: Decide, at_most_s: float) -> View:
        """One converge of the data plane, within what is left of the time; while slots move, that is no less."""
        return converge(
            spec,
            self.session.directory,
            self.session.dialer,
            deadline_s=at_most_s,
            deadline=self.deadline,
            progress=self.progress,
            may_go_on=self.may_go_on,
            decide=lambda spec, view: self._decide(decide, spec, view),
        )

    def _decide(self, decide: Decide, spec: Spec, view: View) -> Plan:
        """The planner's word; what it saw is kept, so that `may_go_on` knows who doesn't answer."""
        self._seen = view
        spec = replace(spec, no_room=self._no_room)
        self.watch.patience.answered(view.nodes)
        what = decide(spec, with_blank(spec, view, self.session.directory))
        # Back to where they were when all was well, slots may always go.
        return self.room.judge(spec, view, what) if self.session.declaration.new_layout else what

    def may_go_on(self) -> None:
        """Raises where the work must stop: pulumi is gone, the Lease is lost, or Pods are stuck for good."""
        self.engine.require()
        self.lease.check()
        if (seen := self._seen) is not None:
            spec = self.session.spec
            missing = (one.for_s for one in seen.missing.values())
            k = ClusterState(spec, seen)
            if self.watch.look(missing, spec.everybody, lambda: k.awaited, spec.leaving):
                self._no_room = True
                self.account.keep(make_room(self.session.directory, k))

    def progress(self, now: Progress) -> None:
        """Shows a line, and keeps each step that was done: in the output, in Events, in the status."""
        assigned_slots = any(step.step_type is AssignSlots for step in now.new)
        if self.account.status.formed and not self._loss_told and assigned_slots:
            self._loss_told = True
            self.engine.warn(
                "servers without data get slots that had an owner before: what these held is gone, functions too"
            )
        # A step of a roll isn't the end: there is more to do.
        self.account.progress(now, self.pods.progress, more_to_do=self.roll.has_more_to_do)

    # --- after -------------------------------------------------------------------------------------------------------

    def succeeded(self, view: View) -> dict[str, Any]:
        """Writes down the good end, and returns the outputs."""
        if self.session.spec.leaving and not self.session.declaration.new_layout:
            # Nobody is going to delete what Pulumi has no state of, as after an `up` that was killed and taken back.
            # Where the API server doesn't take it now, the next `up` sees that there is something to do.
            with suppress(ValkeyctlError):
                k = ClusterState(self.session.spec, view)
                self.account.keep(make_room(self.session.directory, k, sure_after_s=0.0))
        found = report(self.session.spec, view)
        facts = self.watch.facts(self.session.spec.members)
        self._record(found, facts, formed=True)
        for one in found.conditions:
            if one.type == DISKS and one.status is Status.FALSE:
                self.engine.warn(one.message)
        self.account.end_well(found.phase, self._summary(found))
        if not self.session.spec.formed:
            self.tell_agents(formed=True)
        return outputs_of(self.session, found, facts)

    def failed(self, error: ValkeyctlError) -> ValkeyctlError:
        """Writes down the bad end, and returns what the user gets to read."""
        spec = self.session.spec
        facts, every = self.watch.facts(spec.members), self.watch.facts(spec.everybody)
        view = getattr(error, "view", None)
        if not isinstance(view, View):
            view = self._view()
        if view is None:
            return self.account.end_badly(error, Phase.UNREACHABLE, every)
        found = report(spec, view)
        self._record(found, facts, formed=self.account.status.formed)
        return self.account.end_badly(error, found.phase, every, at_risk(spec, view, states(facts)))

    def _view(self) -> View | None:
        try:
            return observe(self.session.spec, self.session.directory(), self.session.dialer)
        except ValkeyctlError:
            return None

    def _record(self, found: Report, facts: list[PodFacts], *, formed: bool) -> None:
        self.account.record(
            found.phase,
            (*found.conditions, *(pod_conditions(facts) if facts else ())),
            formed=formed,
            primaries=dict(found.primaries),
            server_version=found.server_version,
            layout=describe_layout(found.layout) if any(found.layout) else None,
        )

    def _summary(self, found: Report) -> str:
        done = len(self.account.status.done)
        spec = self.session.spec
        return (
            f"as declared: {so_many(spec.shards, 'shard')}, each with {so_many(spec.replicas, 'replica')}"
            f" (Valkey {found.server_version}; {so_many(done, 'step')})"
        )
