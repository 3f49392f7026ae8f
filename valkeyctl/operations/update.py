"""One update of a cluster: takes the Lease, reconciles, rolls out Pods and writes the status."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.cluster.capacity import CapacityCheck
from valkeyctl.dataplane.cluster.conditions import Report, report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import Plan
from valkeyctl.dataplane.cluster.reconcile import converge
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import numbers_of
from valkeyctl.dataplane.model import Spec, so_many
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.reconcile import Deadline
from valkeyctl.dataplane.slots import describe_layout
from valkeyctl.dataplane.steps import AssignSlots
from valkeyctl.dataplane.view import DISKS, Phase, Status, View
from valkeyctl.kube.desired_state import write_desired_state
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
from valkeyctl.operations.rollout import ClusterRollout, Decide, PodReplacer, RolloutContext
from valkeyctl.operations.rollout_plan import ObservedCluster, Terms, at_risk, states
from valkeyctl.operations.session import Session, api_of, hold_for_up, open_session

#: Seconds for which requests are retried when the API server stops responding during an update.
PATIENCE_S = 15.0


def run(
    declaration: Declaration, engine: Engine, tell: Callable[[str], None], *, formed: bool = False
) -> dict[str, Any]:
    """Reconcile the cluster to the desired state, and return the resource's outputs. Idempotent and resumable.

    Args:
        tell: Receives progress lines.
        formed: Whether Pulumi's state records that the cluster has been Ready. The status ConfigMap records this too,
            but may have been deleted.

    Raises:
        LeaseHeld: Another process holds the instance's Lease.
        ConvergeFailed: The desired state was not reached.
        KubeError: A Kubernetes request failed.
    """
    deadline = Deadline(time.monotonic() + declaration.timeout_s, declaration.timeout_s)
    place = declaration.place
    engine.require()
    api = api_of(place, patience_s=PATIENCE_S)
    with hold_for_up(api, place, engine, tell) as lease:
        # Read under the Lease: the previous holder may have formed the cluster or removed members.
        previous = read_status(api, place.namespace, place.instance)
        # An interrupted destroy has deleted the `SlotAssignment`, which may not return to Pulumi's state.
        finished = formed or bool(previous and previous.finished and not previous.destroying)
        formed = formed or bool(previous and previous.formed)
        session = open_session(declaration, formed=formed, patience_s=PATIENCE_S)
        recorder = Recorder(api, place.namespace, place.instance, session.directory.workloads())
        reporter = ProgressReporter(api, place, engine, tell, recorder, deadline)
        # Keep the previous spec in the status until the capacity check has passed. If the check refuses the change, or
        # this run is killed first, the cluster is unchanged.
        previous_spec = previous.declared if previous else None
        reporter.begin(previous, previous_spec or declaration.published(formed=False), formed=formed, finished=finished)
        work = _Work(session, engine, lease, reporter, deadline)
        try:
            work.survey_room()
            work.tell_agents(formed=formed)
            drop_former_fields(api, place.namespace, session.directory.workloads())
            reporter.keep(put_back_sizes(session.directory, session.spec.members))
            reporter.keep(put_back_labels(api, pod_facts(session.directory, session.spec.everybody)))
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
    roll: ClusterRollout = field(init=False)
    room: CapacityCheck = field(init=False)
    _slots_wait: bool = False
    _no_room: bool = False
    _seen: View | None = None
    _loss_told: bool = False

    def __post_init__(self) -> None:
        session, reporter = self.session, self.account
        self.watch = PodWatch(session.directory, lambda line: reporter.tell(f"{self.pods.progress}{line}"))
        context = RolloutContext(
            may_go_on=self.may_go_on,
            did=lambda step: reporter.keep((step,)),
            warn=self.engine.warn,
            tell=reporter.tell,
            replaced=self.watch.patience.forget,
            deadline=self.deadline,
        )
        self.pods = PodReplacer(
            session.api, session.place, session.directory, session.spec.members, session.spec.leaving, context
        )
        terms = Terms(session.declaration.parallel_shards, numbers_of(session.declaration.version))
        self.roll = ClusterRollout(session, terms, self.pods, self.converge)
        self.room = CapacityCheck(session.dialer, session.live_settings, self.engine.warn)

    # --- Reconciliation ----------------------------------------------------------------------------------------------

    def survey_room(self) -> None:
        """Check that the slots to migrate fit into their target shards.

        Raises Blocked if they do not. Call this before `tell_agents`, so that agents never receive an impossible spec.
        """
        session, declaration = self.session, self.session.declaration
        if not declaration.new_layout:
            return
        if (keys := keys_that_fit(session)) is not None:
            self.room.keys = keys
        else:
            lacks_capacity = self.room.survey(session.spec, observe(session.spec, session.directory(), session.dialer))
            self._slots_wait = lacks_capacity and declaration.more_memory

    def tell_agents(self, *, formed: bool) -> None:
        """Publish the desired state to the agents, which continue toward it if this run does not finish.

        Raises KubeError: the update must not continue while the agents have a different spec.
        """
        place, declaration = self.session.place, self.session.declaration
        write_desired_state(self.session.api, place.namespace, declaration.published(formed=formed))
        if self.account.status.declared != (desired := declaration.published(formed=False)):
            self.account.status = replace(self.account.status, declared=desired)
            self.account.write()

    def bring_about(self) -> View:
        """Reconcile the cluster and roll out its Pods. Return the final observed state."""
        return self.roll.run(slots_wait=self._slots_wait)

    def converge(self, spec: Spec, decide: Decide, at_most_s: float) -> View:
        """Run the reconcile loop for at most `at_most_s` seconds, within the update's deadline.

        Progress in a slot migration extends the deadline.
        """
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
        """Return the plan of `decide`, and keep the view so that `may_go_on` can find unreachable members."""
        self._seen = view
        spec = replace(spec, no_room=self._no_room)
        self.watch.patience.answered(view.nodes)
        planned = decide(spec, with_blank(spec, view, self.session.directory))
        # A return to the last Ready layout is always allowed, so only a new layout gets the capacity check.
        return self.room.judge(spec, view, planned) if self.session.declaration.new_layout else planned

    def may_go_on(self) -> None:
        """Raise if the Pulumi CLI has exited, the Lease is lost, or a Pod is permanently stuck.

        If a Pod lacks cluster capacity, scale drained shards to zero to free some.
        """
        self.engine.require()
        self.lease.check()
        if (view := self._seen) is not None:
            spec = self.session.spec
            missing = (entry.for_s for entry in view.missing.values())
            state = ClusterState(spec, view)
            if self.watch.look(missing, spec.everybody, lambda: state.awaited, spec.leaving):
                self._no_room = True
                self.account.keep(make_room(self.session.directory, state))

    def progress(self, now: Progress) -> None:
        """Report progress and completed steps, and warn once if previously owned slots go to empty nodes."""
        assigned_slots = any(step.step_type is AssignSlots for step in now.new)
        if self.account.status.formed and not self._loss_told and assigned_slots:
            self._loss_told = True
            self.engine.warn(
                "servers without data get slots that had an owner before: what these held is gone, functions too"
            )
        # A Ready cluster between two rollout steps is not the end of the update.
        self.account.progress(now, self.pods.progress, more_to_do=self.roll.has_more_to_do)

    # --- Results -----------------------------------------------------------------------------------------------------

    def succeeded(self, view: View) -> dict[str, Any]:
        """Record the success in the status, and return the resource's outputs."""
        if self.session.spec.leaving and not self.session.declaration.new_layout:
            # Pulumi never deletes StatefulSets that are missing from its state, as after a scale-out that was killed
            # and then reverted. If scaling them down fails now, the next `pulumi up` detects it as drift.
            with suppress(ValkeyctlError):
                state = ClusterState(self.session.spec, view)
                self.account.keep(make_room(self.session.directory, state, sure_after_s=0.0))
        health = report(self.session.spec, view)
        facts = self.watch.facts(self.session.spec.members)
        self._record(health, facts, formed=True)
        for condition in health.conditions:
            if condition.type == DISKS and condition.status is Status.FALSE:
                self.engine.warn(condition.message)
        self.account.end_well(health.phase, self._summary(health))
        if not self.session.spec.formed:
            self.tell_agents(formed=True)
        return outputs_of(self.session, health, facts)

    def failed(self, error: ValkeyctlError) -> ValkeyctlError:
        """Record the failure in the status, and return the error to show to the user."""
        spec = self.session.spec
        facts, all_facts = self.watch.facts(spec.members), self.watch.facts(spec.everybody)
        view = getattr(error, "view", None)
        if not isinstance(view, View):
            view = self._try_observe()
        if view is None:
            return self.account.end_badly(error, Phase.UNREACHABLE, all_facts)
        health = report(spec, view)
        self._record(health, facts, formed=self.account.status.formed)
        return self.account.end_badly(
            error, health.phase, all_facts, at_risk(ObservedCluster(spec, view), states(facts))
        )

    def _try_observe(self) -> View | None:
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
