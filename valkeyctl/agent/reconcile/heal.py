"""One reconcile of a cluster by an agent, with its status updates and Events."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from valkeyctl.agent.peers import certificates
from valkeyctl.agent.reconcile.outcome import End, ReconcileResult, why_not
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.client import Credentials, Dialer, DirectDialer
from valkeyctl.dataplane.cluster.conditions import Condition, Phase, report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import Plan, plan
from valkeyctl.dataplane.cluster.reconcile import converge
from valkeyctl.dataplane.errors import Interrupted, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member, Spec, so_many
from valkeyctl.dataplane.plan import Blocked, Done
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.slots import describe_layout, uncovered
from valkeyctl.dataplane.steps import TakeOver
from valkeyctl.dataplane.view import View
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_cluster_state import DeclaredState
from valkeyctl.kube.discovery import NamedDirectory, with_blank
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.lock import Lease
from valkeyctl.kube.pod_diagnosis import pod_conditions, trouble
from valkeyctl.kube.pods import pod_facts
from valkeyctl.kube.status import FailureDetails, InstanceStatus, Recorder, read_status, write_seen

# ----------------------------------------------------------------------------------------------------------------------
# What every turn does beside healing: stop in time, and tell what was seen and done.

LOOK_AGAIN_S = 2.0
"""How often a turn sees whether the instance is still declared: one that is being destroyed isn't."""
SOURCE = "leader"


@dataclass
class ReconcileReporter:
    """One turn under the Lease. `before` is the status as it was last told, `state` what is declared."""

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
        """Where the members are now. Asked for throughout the turn, and told to the other parts of this agent: who
        leads learns addresses nowhere else, and its own server may wait for what one tells that has just moved.
        """
        found = self.directory()
        self.runtime.peers.learn({member: endpoint.address for member, endpoint in found.items()})
        return found

    @property
    def withheld(self) -> str:
        """Why members are missed that may be well; "" where none are."""
        names = ", ".join(map(str, self.directory.withheld))
        return f"{names} may be well: a `pulumi up` was to take them out, and didn't get there." if names else ""

    def may_go_on(self) -> None:
        """Raises where the work must stop: the agent ends, the Lease is lost or wished for, nothing is declared."""
        self.runtime.beat(SOURCE)
        if self.runtime.stopping.is_set():
            raise Interrupted("the agent is asked to end")
        self.lease.check()
        if time.monotonic() - self._looked_at >= LOOK_AGAIN_S:
            now = self.declared()
            self._looked_at = time.monotonic()
            if now != self.state:
                raise Interrupted("it is not declared like this any more")
            self.lease.check()

    def progress(self, now: Progress) -> None:
        """Tell what was done."""
        self.done = now.done
        for step in now.new:
            (self.runtime.log.warning if step.step_type is TakeOver else self.runtime.log.info)(SOURCE, step.message)
            self._events().step(step.message, step.shards)

    def tell(self, seen: InstanceStatus, why_not: str, failure: str, *, begun: bool = False) -> None:
        """Write what was seen into the status, and an Event where that is news. What can't be told stops nothing.

        `seen` is the status as before with what was observed, `why_not` why it isn't Ready. A turn that is `begun` says
        what is wrong; what was said of it before stays until it is known better.
        """
        failure = self.before.failure if begun else failure
        whose = self.before.failure_of if begun else self._who
        status = replace(
            seen,
            conditions=self._conditions(tuple(seen.conditions), failure),
            done=self.done or self.before.done,
            failure=failure,
            failure_of=whose if failure else "",
            failure_details=self.before.failure_details if begun else FailureDetails(by_agent=True),
            observed_at="",
            observer=self._who,
        )
        news = (status.phase, status.failure) != (self.before.phase, self.before.failure)
        place = self.runtime.environment
        try:
            write_seen(self.api, place.namespace, place.instance, status)
        except KubeError as error:
            self.runtime.log.warning(SOURCE, f"the status could not be written: {error}")
        if news or self.done:
            bad = status.phase != Phase.READY
            text = failure or (why_not if bad else self._summary())
            self._events().phase(status.phase, f"{self._who}: {text}", bad=bad)
        self.before = status

    def log(self, text: str) -> None:
        """One line."""
        self.runtime.log.info(SOURCE, text)

    @property
    def _who(self) -> str:
        return f"agent {self.runtime.environment.pod}"

    def _summary(self) -> str:
        return f"all is as declared again ({so_many(len(self.done), 'step')})" if self.done else "all is as declared"

    def _conditions(self, found: tuple[Condition, ...], failure: str) -> tuple[Condition, ...]:
        """Those of Valkey, and where something is missing those of the Pods."""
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
            place = self.runtime.environment
            self._recorder = Recorder(self.api, place.namespace, place.instance, workloads, create_only=True)
        return self._recorder


# ----------------------------------------------------------------------------------------------------------------------
# What the agent does whose turn it is: bring Valkey back to what is declared, and tell of it.
#
# With the very plan that `up` uses, and less freedom: never with consent to a loss of data, never towards anything that
# `up` has not declared. Heavy: imported only when there is something to heal.

TURN_S = 90.0
"""So long a turn works at most; what isn't healed then is told, and tried again later. After a CLUSTER FORGET servers
need a minute.
"""


def heal(
    runtime: Runtime,
    api: Api,
    lease: Lease,
    *,
    declared: Callable[[], DeclaredState | None],
    missing_since: Mapping[Member, float],
    dialer: Dialer | None = None,
) -> ReconcileResult:
    """Heal and tell, while the Lease is held. `declared` reads what is declared now, `missing_since` is as for
    `converge`, `dialer` how to get to servers (None: to their addresses, with the password that the own server takes).

    Errors: Interrupted, where it was stopped; those of the API, where nothing could be begun.
    """
    place = runtime.environment
    # An `up` may have declared something else since the Lease was free.
    state, before = declared(), read_status(api, place.namespace, place.instance)
    if state is None or (before is not None and before.destroying):
        return ReconcileResult(End.NOT_DECLARED, "" if state is None else "the instance is being destroyed")
    if not state.may_heal:
        return ReconcileResult(why_not(state))
    formed = state.spec.formed or bool(before and before.formed)
    # Nobody has seen a plan of what an agent would move; it only ends what was begun.
    spec = replace(state.spec, formed=formed, may_move=False)
    reach = dialer or DirectDialer(Credentials(None, runtime.password().decode(), certificates(place)))
    directory = NamedDirectory(api, place.namespace, place.instance, spec.members, state.port, partly=True)
    attending = ReconcileReporter(runtime, api, lease, directory, state, declared, before or InstanceStatus(""))
    return _Work(attending, spec, reach).heal(missing_since)


@dataclass
class _Work:
    """One turn's work under the Lease. `spec` is what is declared with what the status knows."""

    _attending: ReconcileReporter
    _spec: Spec
    _dialer: Dialer

    def heal(self, missing_since: Mapping[Member, float]) -> ReconcileResult:
        attending = self._attending
        view = observe(self._spec, attending.places(), self._dialer)
        what = self._decide(self._spec, view)
        if isinstance(what, Done):
            if attending.before.phase != Phase.READY:
                self._tell(view, "")
            return ReconcileResult(End.RIGHT)
        lines = what.describe() if not isinstance(what, Blocked) else (what.reason,)
        attending.log(f"to heal: {'; '.join(lines[:5])}")
        self._tell(view, "", begun=True)
        try:
            view = converge(
                self._spec,
                attending.places,
                self._dialer,
                deadline_s=TURN_S,
                progress=attending.progress,
                may_go_on=attending.may_go_on,
                missing_since=missing_since,
                decide=self._decide,
            )
        except Interrupted:
            raise
        except KubeError as error:
            return ReconcileResult(End.STOPPED, str(error))
        except ValkeyctlError as error:
            seen = getattr(error, "view", None)
            failure = f"{error.what.rstrip('.')}. {error.remedy} {attending.withheld}".rstrip()
            self._tell(seen if isinstance(seen, View) else view, failure)
            return ReconcileResult(End.NOT_HEALED, str(error))
        self._tell(view, "")
        return ReconcileResult(End.HEALED)

    def _decide(self, spec: Spec, view: View) -> Plan:
        directory = self._attending.directory
        if directory.withheld:
            # They are waited for, however long it takes: they may be alive, and hold data.
            return plan(replace(spec, takeover_after_s=None), view)
        return plan(spec, with_blank(spec, view, directory))

    def _tell(self, view: View, failure: str, *, begun: bool = False) -> None:
        found, before = report(self._spec, view), self._attending.before
        # What a shard has that is leaving is seen by `up` alone, and a preview needs to know of it.
        whole = not uncovered(found.layout)
        status = replace(
            before,
            phase=str(found.phase),
            conditions=found.conditions,
            layout=describe_layout(found.layout) if whole else before.layout,
            primaries=dict(found.primaries),
            server_version=found.server_version or before.server_version,
            formed=self._spec.formed or found.phase is Phase.READY,
        )
        self._attending.tell(status, found.condition("Ready").message, failure, begun=begun)
