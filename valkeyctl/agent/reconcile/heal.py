"""One reconcile of a cluster by an agent, with its status updates and Events.

An agent uses the same planner as `pulumi up`, with two restrictions: it never accepts data loss, and it only moves
toward the state that `pulumi up` published. This module is slow to import, so it is loaded on demand.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from valkeyctl.agent.peers import certificates
from valkeyctl.agent.reconcile.outcome import End, ReconcileResult, why_not
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.client import Credentials, Dialer, DirectDialer
from valkeyctl.dataplane.cluster.conditions import report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import Plan, plan
from valkeyctl.dataplane.cluster.reconcile import converge
from valkeyctl.dataplane.errors import Interrupted, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, Spec, so_many
from valkeyctl.dataplane.plan import Blocked, Done
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.slots import describe_layout, uncovered
from valkeyctl.dataplane.steps import TakeOver
from valkeyctl.dataplane.view import Condition, Phase, View
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_cluster_state import DeclaredState
from valkeyctl.kube.discovery import NamedDirectory, with_blank
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.lock import Lease
from valkeyctl.kube.pod_diagnosis import pod_conditions, trouble
from valkeyctl.kube.pods import pod_facts
from valkeyctl.kube.status import FailureDetails, InstanceStatus, Recorder, read_status, write_seen

# ----------------------------------------------------------------------------------------------------------------------
# Cancellation, status updates and Events, shared by all topologies.

LOOK_AGAIN_S = 2.0
"""Seconds between checks that the desired state is unchanged. It disappears when the instance is destroyed."""
SOURCE = "leader"


@dataclass
class ReconcileReporter:
    """The discovery, cancellation and reporting of one reconcile under the Lease.

    Attributes:
        state: The desired state at the start of the reconcile.
        declared: Reads the current desired state.
        before: The instance's status as it was last read or written.
        done: The descriptions of the completed steps.
    """

    runtime: Runtime
    api: Api
    lease: Lease
    directory: NamedDirectory
    state: object
    declared: Callable[[], object]
    before: InstanceStatus
    done: tuple[str, ...] = ()
    _recorder: Recorder | None = None
    _looked_at: float = field(default_factory=time.monotonic)

    def places(self) -> Mapping[Member, Endpoint]:
        """Return the members' current endpoints, and pass their addresses to the peer API client.

        While the agent reconciles, this is its only source of addresses from the API server, and its startup gate may
        be waiting for a peer whose address has just changed.
        """
        endpoints = self.directory()
        self.runtime.peers.learn({member: endpoint.address for member, endpoint in endpoints.items()})
        return endpoints

    @property
    def withheld(self) -> str:
        """Return a message about members that an interrupted scale-in has hidden from this agent, or ""."""
        names = ", ".join(map(str, self.directory.withheld))
        return f"{names} may be well: a `pulumi up` was to take them out, and didn't get there." if names else ""

    def may_go_on(self) -> None:
        """Raise if the reconcile must stop: on shutdown, a lost or requested Lease, or a changed desired state."""
        self.runtime.beat(SOURCE)
        if self.runtime.stopping.is_set():
            raise Interrupted("the agent is asked to end")
        self.lease.check()
        if time.monotonic() - self._looked_at >= LOOK_AGAIN_S:
            current = self.declared()
            self._looked_at = time.monotonic()
            if current != self.state:
                raise Interrupted("it is not declared like this any more")
            self.lease.check()

    def progress(self, now: Progress) -> None:
        """Log the newly completed steps and record them as Events."""
        self.done = now.done
        for step in now.new:
            (self.runtime.log.warning if step.step_type is TakeOver else self.runtime.log.info)(SOURCE, step.message)
            self._events().step(step.message, step.shards)

    def tell(self, seen: InstanceStatus, why_not: str, failure: str, *, begun: bool = False) -> None:
        """Write the instance's status, and an Event if the phase or failure changed or steps were completed.

        A failure to write the status is logged and does not stop the reconcile.

        Args:
            seen: The previous status, updated with the observed state.
            why_not: Why the instance is not Ready.
            failure: Why the reconcile failed, or "".
            begun: Whether the reconcile has only started. The previous failure is then kept until the outcome is known.
        """
        failure = self.before.failure if begun else failure
        failure_of = self.before.failure_of if begun else self._observer
        status = replace(
            seen,
            conditions=self._conditions(tuple(seen.conditions), failure),
            done=self.done or self.before.done,
            failure=failure,
            failure_of=failure_of if failure else "",
            failure_details=self.before.failure_details if begun else FailureDetails(by_agent=True),
            observed_at="",
            observer=self._observer,
        )
        changed = (status.phase, status.failure) != (self.before.phase, self.before.failure)
        env = self.runtime.environment
        try:
            write_seen(self.api, env.namespace, env.instance, status)
        except KubeError as error:
            self.runtime.log.warning(SOURCE, f"the status could not be written: {error}")
        if changed or self.done:
            bad = status.phase != Phase.READY
            text = failure or (why_not if bad else self._summary())
            self._events().phase(status.phase, f"{self._observer}: {text}", bad=bad)
        self.before = status

    def log(self, text: str) -> None:
        """Log an informational line."""
        self.runtime.log.info(SOURCE, text)

    @property
    def _observer(self) -> str:
        return f"agent {self.runtime.environment.pod}"

    def _summary(self) -> str:
        return f"all is as declared again ({so_many(len(self.done), 'step')})" if self.done else "all is as declared"

    def _conditions(self, found: tuple[Condition, ...], failure: str) -> tuple[Condition, ...]:
        """Return the Valkey conditions `found` plus the Pod conditions, and log Pod problems after a failure."""
        try:
            facts = pod_facts(self.directory, self.directory.members)
        except KubeError:
            return found
        if failure and (lines := trouble(facts)):
            self.log(f"Pods: {'; '.join(lines[:5])}")
        return (*found, *pod_conditions(facts))

    def _events(self) -> Recorder:
        if self._recorder is None:
            try:
                workloads = self.directory.workloads()
            except KubeError:
                workloads = []
            env = self.runtime.environment
            self._recorder = Recorder(self.api, env.namespace, env.instance, workloads, create_only=True)
        return self._recorder


# ----------------------------------------------------------------------------------------------------------------------
# The reconcile of a cluster.

TURN_S = 90.0
"""Seconds after which a reconcile reports failure and is retried later. A `CLUSTER FORGET` ban lasts a minute."""


def heal(
    runtime: Runtime,
    api: Api,
    lease: Lease,
    *,
    declared: Callable[[], DeclaredState | None],
    missing_since: Mapping[Member, float],
    dialer: Dialer | None = None,
) -> ReconcileResult:
    """Reconcile the cluster and report the result. The caller must hold `lease`.

    Args:
        declared: Reads the current desired state.
        missing_since: The monotonic time since which each member has been unreachable (see `converge`).
        dialer: Connects to the servers. None connects directly, with the local server's password.

    Raises:
        Interrupted: The reconcile was canceled.
        KubeError: The API server failed before the reconcile could begin.
    """
    env = runtime.environment
    # `pulumi up` may have changed the desired state before this agent acquired the Lease.
    state, before = declared(), read_status(api, env.namespace, env.instance)
    if state is None or (before is not None and before.destroying):
        return ReconcileResult(End.NOT_DECLARED, "" if state is None else "the instance is being destroyed")
    if not state.may_heal:
        return ReconcileResult(why_not(state))
    formed = state.spec.formed or bool(before and before.formed)
    # No operator has previewed an agent's plan, so an agent only finishes slot migrations that have already begun.
    spec = replace(state.spec, formed=formed, may_move=False)
    server_dialer = dialer or DirectDialer(Credentials(None, runtime.password().decode(), certificates(env)))
    directory = NamedDirectory(api, env.namespace, env.instance, spec.members, state.port, partly=True)
    reporter = ReconcileReporter(runtime, api, lease, directory, state, declared, before or InstanceStatus(""))
    return _Work(reporter, spec, server_dialer).heal(missing_since)


@dataclass
class _Work:
    """One reconcile under the Lease. `_spec` is the desired state, completed from the instance's status."""

    _attending: ReconcileReporter
    _spec: Spec
    _dialer: Dialer

    def heal(self, missing_since: Mapping[Member, float]) -> ReconcileResult:
        reporter = self._attending
        view = observe(self._spec, reporter.places(), self._dialer)
        next_plan = self._decide(self._spec, view)
        if isinstance(next_plan, Done):
            if reporter.before.phase != Phase.READY:
                self._tell(view, "")
            return ReconcileResult(End.RIGHT)
        lines = next_plan.describe() if not isinstance(next_plan, Blocked) else (next_plan.reason,)
        reporter.log(f"to heal: {'; '.join(lines[:5])}")
        self._tell(view, "", begun=True)
        try:
            view = converge(
                self._spec,
                reporter.places,
                self._dialer,
                deadline_s=TURN_S,
                progress=reporter.progress,
                may_go_on=reporter.may_go_on,
                missing_since=missing_since,
                decide=self._decide,
            )
        except Interrupted:
            raise
        except KubeError as error:
            return ReconcileResult(End.STOPPED, str(error))
        except ValkeyctlError as error:
            last_view = getattr(error, "view", None)
            failure = f"{error.problem.rstrip('.')}. {error.remedy} {reporter.withheld}".rstrip()
            self._tell(last_view if isinstance(last_view, View) else view, failure)
            return ReconcileResult(End.NOT_HEALED, str(error))
        self._tell(view, "")
        return ReconcileResult(End.HEALED)

    def _decide(self, spec: Spec, view: View) -> Plan:
        directory = self._attending.directory
        if directory.withheld:
            # Members that this agent cannot see may be alive and hold data, so never take over from them.
            return plan(replace(spec, takeover_after_s=None), view)
        return plan(spec, with_blank(spec, view, directory))

    def _tell(self, view: View, failure: str, *, begun: bool = False) -> None:
        observed, before = report(self._spec, view), self._attending.before
        # Only `pulumi up` sees the slots of a departing shard. Previews need them, so keep the last complete layout.
        complete = not uncovered(observed.layout)
        status = replace(
            before,
            phase=str(observed.phase),
            conditions=observed.conditions,
            layout=describe_layout(observed.layout) if complete else before.layout,
            primaries=dict(observed.primaries),
            server_version=observed.server_version or before.server_version,
            formed=self._spec.formed or observed.phase is Phase.READY,
        )
        self._attending.tell(status, observed.condition("Ready").message, failure, begun=begun)
