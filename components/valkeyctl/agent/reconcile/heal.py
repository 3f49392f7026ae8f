"""One reconcile by an agent: observe, plan and apply, with status updates and Events.

An agent uses the same planner as `pulumi up`, with two restrictions: it never accepts data loss, and it only moves
toward the state that `pulumi up` published. The flow is the same for all topologies; what differs is behind
`Healer`.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Protocol

from valkeyctl.agent.reconcile.lock import SOURCE, Outcome, ReconcileContext, ReconcileResult
from valkeyctl.agent.server.tls import mounted_certificates
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.cluster.steps import TakeOver
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, pluralize
from valkeyctl.dataplane.operation import Operation, Progress
from valkeyctl.dataplane.placement.tolerance import tolerance_in
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.pods.diagnosis import describe_pod_problems, pod_conditions
from valkeyctl.kube.pods.discovery import NamedMemberDiscovery
from valkeyctl.kube.pods.placement import ToleranceCheck
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.records.desired_state import CommonState
from valkeyctl.kube.records.status import FailureDetails, InstanceStatus, write_observed_status

DESIRED_STATE_CHECK_S = 2.0
"""Seconds between checks that the desired state is unchanged. It disappears when the instance is destroyed."""


@dataclass
class ReconcileReporter[StateT: CommonState](Operation):
    """The discovery, cancellation and reporting of one reconcile under the Lease.

    Attributes:
        state: The desired state at the start of the reconcile.
        status: The instance's status as it was last read or written.
        completed: The descriptions of the completed steps.
        completed_types: The classes of those steps.
    """

    context: ReconcileContext
    discovery: NamedMemberDiscovery
    state: StateT
    status: InstanceStatus
    completed: tuple[str, ...] = ()
    completed_types: set[type | None] = field(default_factory=set[type | None])
    _recorder: EventRecorder | None = None
    _checked_at: float = field(default_factory=time.monotonic)

    @classmethod
    def begin(cls, context: ReconcileContext, state: StateT, status: InstanceStatus) -> ReconcileReporter[StateT]:
        """Return the reporter of a reconcile toward `state`."""
        discovery = context.local.environment.discovery(context.api, state.members, skip_forbidden=True)
        return cls(context, discovery, state, status)

    @cached_property
    def dialer(self) -> DirectDialer:
        """Return the dialer for the instance's servers. Raises OSError."""
        local = self.context.local
        return DirectDialer(Credentials(OPERATOR, local.password().decode(), mounted_certificates(local.environment)))

    def endpoints(self) -> Mapping[Member, Endpoint]:
        """Return the members' current endpoints, and pass their addresses to the peer API client.

        While the agent reconciles, this is its only source of addresses from the API server, and its startup gate may
        be waiting for a peer whose address has just changed.
        """
        endpoints = self.discovery()
        self.context.peers.update_addresses({member: endpoint.address for member, endpoint in endpoints.items()})
        return endpoints

    @property
    def hidden_members_note(self) -> str:
        """Return a message about members that an interrupted scale-in has hidden from this agent, or ""."""
        names = ", ".join(map(str, self.discovery.forbidden_members))
        return f"{names} may be healthy: an unfinished scale-in revoked the agents' access to them." if names else ""

    def check_interrupted(self) -> None:
        """Raise if the reconcile must stop: on shutdown, a lost or requested Lease, a new spec or a hold."""
        self.context.worker.beat()
        if self.context.worker.stopping.is_set():
            raise ReconcileInterruptedError("the agent is shutting down")
        self.context.lease.check()
        if time.monotonic() - self._checked_at >= DESIRED_STATE_CHECK_S:
            current = self.context.lock.read_desired_state()
            self._checked_at = time.monotonic()
            if current != self.state.published(formed=self.state.formed):
                raise ReconcileInterruptedError("the desired state has changed")
            if self.context.lock.hold is not None:
                raise ReconcileInterruptedError("the instance is on hold")
            self.context.lease.check()

    def report(self, progress: Progress) -> None:
        """Log the newly completed steps and record them as Events."""
        self.completed = progress.done
        log = self.context.local.log
        for step in progress.new:
            self.completed_types.add(step.step_type)
            (log.warning if step.discards_writes or step.step_type is TakeOver else log.info)(SOURCE, step.message)
            self._events().step(step.message, step.shards)

    def write_status(
        self, observed: InstanceStatus, not_ready_reason: str, failure: str, *, in_progress: bool = False
    ) -> None:
        """Write the instance's status, and an Event if the phase or failure changed or steps were completed.

        A failure to write the status is logged and does not stop the reconcile.

        Args:
            observed: The previous status, updated with the observed state.
            not_ready_reason: Why the instance is not Ready.
            failure: Why the reconcile failed, or "".
            in_progress: Whether the reconcile has only started. The previous failure is then kept.
        """
        if (bootstrap := self.status.partial_bootstrap) and observed.phase == Phase.READY:
            observed = replace(observed, phase=str(Phase.INITIALIZING))
            not_ready_reason = bootstrap.condition.message
        if in_progress:
            failure = self.status.failure
        failed_process = self.status.failed_process if in_progress else self._observer
        status = replace(
            observed,
            conditions=(*self._conditions(observed, failure), *self.state.conditions),
            applied_steps=self.completed or self.status.applied_steps,
            failure=failure,
            failed_process=failed_process if failure else "",
            failure_details=self.status.failure_details if in_progress else FailureDetails(by_agent=True),
            observed_at="",
            observer=self._observer,
        )
        changed = (status.phase, status.failure) != (self.status.phase, self.status.failure)
        env = self.context.local.environment
        try:
            write_observed_status(self.context.api, env.namespace, env.instance, status)
        except KubeError as error:
            self.context.local.log.warning(SOURCE, f"cannot write the instance's status: {error.problem}")
        if changed or self.completed:
            not_ready = status.phase != Phase.READY
            if failure:
                text = failure
            elif not_ready:
                text = not_ready_reason
            else:
                text = self._summary()
            self._events().phase(status.phase, f"{self._observer}: {text}", warning=not_ready)
        self.status = status

    def has_tolerance_changed(self, observed: InstanceStatus) -> bool:
        """Return whether the status lacks the current `FaultTolerant` condition, as after a Pod or a role has moved."""
        return tolerance_in(self._conditions(observed, "")) not in ((), tolerance_in(self.status.conditions))

    def progress(self, text: str, /) -> None:
        """Log an informational line."""
        self.context.local.log.info(SOURCE, text)

    def announce(self, text: str) -> None:
        """Log the reason for the next steps, and record it as an Event."""
        self.progress(text)
        self._events().step(text)

    @property
    def _observer(self) -> str:
        return f"agent {self.context.local.environment.pod}"

    def _summary(self) -> str:
        steps = pluralize(len(self.completed), "step")
        return f"the instance matches the spec again ({steps})" if self.completed else "the instance matches the spec"

    def _conditions(self, observed: InstanceStatus, failure: str) -> tuple[Condition, ...]:
        """Return the observed Valkey conditions plus those of the Pods, and log Pod problems after a failure."""
        try:
            pods = read_pod_states(self.discovery, self.discovery.members)
        except KubeError:
            return tuple(observed.conditions)
        if failure and (lines := describe_pod_problems(pods)):
            self.progress(f"Pod problems: {'; '.join(lines[:5])}")
        check = ToleranceCheck(self.context.api, self.discovery.namespace, self.state.published(), self.status.zones)
        tolerance = check.conditions(observed.phase, observed.primaries, pods)
        return (*observed.conditions, *pod_conditions(pods), *tolerance)

    def _events(self) -> EventRecorder:
        if self._recorder is None:
            try:
                workloads = self.discovery.workloads()
            except KubeError:
                workloads = []
            env = self.context.local.environment
            self._recorder = EventRecorder(self.context.api, env.namespace, env.instance, workloads, create_only=True)
        return self._recorder


class Healer(Protocol):
    """The topology-specific part of one reconcile. It keeps the latest observed state."""

    def find_problems(self) -> Sequence[str] | None:
        """Observe the instance, and return one line per planned step or problem. None if it matches the spec."""
        ...

    def reconcile(self) -> None:
        """Apply steps until the instance matches the spec.

        Raises ReconcileInterruptedError, KubeError or another ValkeyctlError.
        """
        ...

    def on_failure(self, error: ValkeyctlError) -> None:
        """Handle an error of `reconcile`, and keep the state that was observed last."""
        ...

    def status(self, *, failed: bool) -> tuple[InstanceStatus, str]:
        """Return the instance's status updated with the observed state, and why the instance is not Ready."""
        ...


def heal[StateT: CommonState](reconciler: Healer, reporter: ReconcileReporter[StateT]) -> ReconcileResult:
    """Reconcile the instance and report the result, while the Lease is held.

    Raises:
        ReconcileInterruptedError: The reconcile was canceled.
        KubeError: The API server failed before the reconcile could begin.
    """

    def write_status(failure: str = "", *, in_progress: bool = False) -> None:
        reporter.write_status(*reconciler.status(failed=bool(failure)), failure, in_progress=in_progress)

    problems = reconciler.find_problems()
    if problems is None:
        # The status of a bootstrap that failed keeps its error until the next `pulumi up`.
        current = (Phase.INITIALIZING, Phase.FAILED) if reporter.status.partial_bootstrap else (Phase.READY,)
        phase = reporter.status.phase
        if phase not in current or (
            phase == Phase.READY and reporter.has_tolerance_changed(reconciler.status(failed=False)[0])
        ):
            write_status()
        return ReconcileResult(Outcome.UNCHANGED)
    reporter.progress(f"reconciling: {'; '.join(problems[:5])}")
    write_status(in_progress=True)
    try:
        reconciler.reconcile()
    except ReconcileInterruptedError:
        raise
    except KubeError as error:
        return ReconcileResult(Outcome.INTERRUPTED, error.problem)
    except ValkeyctlError as error:
        failure = f"{error.problem.rstrip('.')}. {error.remedy} {reporter.hidden_members_note}".rstrip()
        reconciler.on_failure(error)
        write_status(failure)
        return ReconcileResult(Outcome.FAILED, failure)
    write_status()
    return ReconcileResult(Outcome.HEALED)
