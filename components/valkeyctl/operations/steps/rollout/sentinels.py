"""The rollout of a Sentinel set: waits until all Sentinels respond, and replaces outdated Pods.

A Sentinel reads its passwords only at startup. After a manual change, it must not restart until the servers accept
the new password. Otherwise it would consider them down and fail over a healthy primary.
"""

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial

from valkeyctl.dataplane.auth.acl import DEFAULT, SENTINEL, listed_hashes, password_hash
from valkeyctl.dataplane.connection.client import Client
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.errors import AuthFailedError, BlockedError, DeadlineExceededError, ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import Sentinel, sentinel
from valkeyctl.dataplane.wait import POLL_S
from valkeyctl.kube.api.portforward import dialer_for
from valkeyctl.kube.labels import PASSWORD_KEY, system_credentials
from valkeyctl.kube.pods.diagnosis import as_remedy, describe_pod_problems, suggest_fixes, with_pod_problems
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.kube.pods.state import SCALED_DOWN, PodState, read_pod_states
from valkeyctl.kube.pods.workloads import is_observed, replicas_of, scale
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import SentinelInputs
from valkeyctl.operations.inputs.session import API_RETRY_S, kube_client, reading_once
from valkeyctl.operations.observe.canaries import observe_canaries
from valkeyctl.operations.observe.pending import UNKNOWN_ROLLOUT, PendingWrites, PlannedTemplates
from valkeyctl.operations.observe.quota import find_rollout_shortfall
from valkeyctl.operations.observe.sentinels import query_monitored
from valkeyctl.operations.observe.volumes import VolumeTracker
from valkeyctl.operations.observe.watched import WatchedSentinels
from valkeyctl.operations.plan.budgets import may_bypass_for_sentinel
from valkeyctl.operations.plan.rollout_model import Await, Hold, Replace, RolloutStep, awaits_lower_pod, rollout_pods
from valkeyctl.operations.plan.rollout_preview import describe_image_drift
from valkeyctl.operations.plan.sentinels import (
    Monitored,
    ObservedSentinels,
    SentinelStep,
    plan_sentinel_rollout,
    unhealthy_names,
)
from valkeyctl.operations.plan.stranded import describe_stranded, may_be_stranded, stranded_sentinels
from valkeyctl.operations.plan.waits import NO_WAITS, Waits
from valkeyctl.operations.steps.auth.pods import list_hashes, servers_using
from valkeyctl.operations.steps.manual_changes import disown_template_defaults
from valkeyctl.operations.steps.pods.code import CodeStore
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.pods.repair import restore_selector_labels
from valkeyctl.operations.steps.pods.watch import PodStartDeadline, SidecarWatch
from valkeyctl.operations.steps.progress import TIMEOUT_REMEDY, PulumiOperation
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.evict import Evictor, describe_replacement
from valkeyctl.operations.steps.rollout.loop import Rollout
from valkeyctl.operations.steps.rollout.volumes import VolumeReplacer


class SentinelAuthCheck:
    """Connections to a Sentinel set, which compare its passwords with those in the Secrets."""

    def __init__(self, discovery: SentinelDiscovery, inputs: SentinelInputs) -> None:
        """Read the credentials. Raises SecretMissingError or another KubeError."""
        api = discovery.api
        namespace = discovery.namespace
        name = discovery.set_name
        self._discovery = discovery
        self._transport = inputs.transport
        others = {DEFAULT: {"secretName": name, "key": PASSWORD_KEY}, SENTINEL: system_credentials(name, SENTINEL)}
        self._hashes = {
            user: password_hash((read_credentials(api, namespace, other, "sentinel").password or "").encode())
            for user, other in (others.items() if inputs.credentials is not None else ())
        }
        operator = read_credentials(api, namespace, inputs.credentials, "sentinel")
        self._pool = ConnectionPool(dialer_for(inputs.transport, api, namespace, operator), timeout_s=TIMEOUT_S)

    def query(self) -> tuple[Mapping[Member, Monitored], frozenset[Member]]:
        """Return the primaries that each reachable Sentinel monitors, and the Sentinels that lack a password.

        Raises KubeError.
        """
        results = self._pool.each(
            self._discovery(), lambda session: (query_monitored(session), self._lacks_password(session))
        )
        replies = {member: result for member, result in results.items() if not isinstance(result, ValkeyctlError)}
        rejecting = {member for member, result in results.items() if isinstance(result, AuthFailedError)}
        rejecting |= {member for member, (_, lacks_password) in replies.items() if lacks_password}
        return {member: monitored for member, (monitored, _) in replies.items()}, frozenset(rejecting)

    def servers_rejecting_password(self) -> list[str]:
        """Return the Pods whose servers reject the password that a newly started Sentinel would use.

        Raises KubeError.
        """
        if SENTINEL not in self._hashes:
            return []
        api = self._discovery.api
        namespace = self._discovery.namespace
        servers = servers_using(api, namespace, self._discovery.set_name)
        wanted = (SENTINEL, self._hashes[SENTINEL])
        return sorted(
            pod
            for pod, listed in list_hashes(api, self._transport, servers).items()
            if (isinstance(listed, AuthFailedError) if isinstance(listed, ValkeyctlError) else wanted not in listed)
        )

    def close(self) -> None:
        """Close the connections."""
        self._pool.close()

    def _lacks_password(self, session: Client) -> bool:
        listed = listed_hashes(session.execute([("ACL", "LIST")])[0])
        # With `anonymousDiscovery`, the `default` user has no password.
        protected = {user for user, _ in listed}
        return any(user in protected and (user, digest) not in listed for user, digest in self._hashes.items())


UNHEALTHY_NAME_TIMEOUT_S = 60.0
"""Seconds for which a name's problem may delay the rollout.

By then the Sentinels have failed over if they can, and the agents have registered the name again where it was lost. An
instance that is paused, crash-looping or has healing disabled is repaired later in the update, so waiting longer would
not help.
"""


@reading_once()
def preview_sentinel_rollout(inputs: SentinelInputs, templates: PlannedTemplates | None = None) -> list[str]:
    """Return preview lines for the Sentinel Pods to relabel or replace, as far as they can be observed."""
    if inputs.paused:
        return []
    lines: list[str] = []
    with suppress(ValkeyctlError):  # An unreachable API server is reported elsewhere.
        api = kube_client(inputs, retry_s=API_RETRY_S)
        discovery = SentinelDiscovery(api, inputs.namespace, inputs.set_name, inputs.port)
        volumes = VolumeTracker(discovery, inputs.volumes)
        pods = volumes.read_pods(_members(inputs))
        if all(pod.reason == SCALED_DOWN for pod in pods):
            return [f"start all {len(pods)} Sentinels"]
        lines += [
            f"restore selector labels of Pod {pod.pod}: {' '.join(pod.missing_labels)}"
            for pod in pods
            if pod.missing_labels
        ]
        lines += volumes.preview(pods)
        if any(map(may_be_stranded, pods)):
            with closing(SentinelAuthCheck(discovery, inputs)) as connections:
                reports, _ = connections.query()
            lines += describe_stranded(stranded_sentinels(pods, reports))
        pending = PendingWrites(inputs.workload_revision, templates or {})
        if pending.has_unknown_template(discovery):
            lines.append(UNKNOWN_ROLLOUT)
        planned = pending.applied_to(pods, discovery)
        if outdated := [member for member, pod in planned.items() if pod.needs_replacement]:
            order = _describe_order(outdated, ascending=any(awaits_lower_pod(pod, planned) for pod in pods))
            return [*lines, *describe_image_drift(planned), f"replace Sentinels: {order}"]
        with closing(SentinelAuthCheck(discovery, inputs)) as connections:
            _, stale_password = connections.query()
        if stale_password:
            lines.append(f"restart Sentinels to load the changed password: {_describe_order(stale_password)}")
    return lines


def _describe_order(members: Iterable[Member], *, ascending: bool = False) -> str:
    return ", then ".join(map(str, sorted(members, reverse=not ascending)))


def _members(inputs: SentinelInputs) -> list[Sentinel]:
    return [sentinel(ordinal) for ordinal in range(inputs.replicas)]


def roll_out_sentinels(inputs: SentinelInputs, engine: Engine) -> None:
    """Replace Sentinel Pods until all are reachable and up to date. Idempotent and resumable.

    Does nothing if the set is paused. Raises BlockedError, DeadlineExceededError, ReconcileInterruptedError,
    SecretMissingError or another KubeError.
    """
    if inputs.paused:
        return
    api = kube_client(inputs, retry_s=API_RETRY_S)
    with closing(WatchedSentinels(api, inputs.namespace, inputs.set_name, inputs.port)) as discovery:
        # After an unfinished pause, Pulumi does not write a StatefulSet whose inputs equal those in its state.
        if (workload := discovery.workload()) is not None and not replicas_of(workload):
            scale(api, inputs.namespace, workload, inputs.replicas)
            engine.info(f"scaled StatefulSet {inputs.set_name} from 0 back to {inputs.replicas} Pods")
        disown_template_defaults(api, inputs.namespace, discovery.workloads())
        for step in restore_selector_labels(api, read_pod_states(discovery, _members(inputs))):
            engine.info(step.message)
        with closing(SentinelAuthCheck(discovery, inputs)) as connections:
            rollout = _SentinelRollout(inputs, discovery, connections, engine)
            rollout.roll_out()
        rollout.canary.record_completed(_members(inputs))
        CodeStore(api, inputs.namespace, inputs.set_name, [inputs.owner]).delete_unused(engine)


class _SentinelRollout(Rollout[Replace]):
    """One rolling update of a Sentinel set."""

    def __init__(
        self, inputs: SentinelInputs, discovery: SentinelDiscovery, connections: SentinelAuthCheck, engine: Engine
    ) -> None:
        super().__init__(engine, engine, pause_s=POLL_S)
        self._members = _members(inputs)
        self._discovery = discovery
        self._connections = connections
        self._deadline = Deadline.after(inputs.timeout_s)
        self.canary = Canary(discovery, self._deadline)
        self._volumes = VolumeReplacer(discovery, inputs.volumes, PulumiOperation(engine))
        self._evictor = Evictor(discovery.api, inputs.namespace, inputs.set_name, engine, self._deadline)
        self._dns = DnsExpiry(self._deadline)
        self._start_deadline = PodStartDeadline()
        self._sidecars = SidecarWatch()
        self._pods: Sequence[PodState] = ()
        self._unhealthy_since: dict[str, float] = {}
        self._ignored_names: frozenset[str] = frozenset()

    def roll_out(self) -> None:
        """Roll out, and give an error that has no cause the Pods' problems, as the update of an instance does."""
        try:
            super().roll_out()
        except BlockedError as error:
            error.cause = error.cause or "; ".join(describe_pod_problems(self._pods))
            raise

    def _next_step(self, *, listed: bool) -> SentinelStep:
        pods = () if listed else self._volumes.read_pods(self._members)
        if listed or any(map(may_be_stranded, pods)):
            self._discovery.expire()
            pods = self._volumes.read_pods(self._members)
        self._pods = pods
        self._volumes.repair(pods)
        reports, stale_password = self._connections.query()
        for removal in self._evictor.force_delete(stranded_sentinels(pods, reports)):
            self.engine.info(removal.message)
        self._record_starts(pods, reports)
        self._update_ignored_names(reports)
        workload = self._discovery.workload()
        is_template_observed = workload is not None and is_observed(workload)
        waits = self._observe_waits(pods, reports) if is_template_observed else NO_WAITS

        observed = ObservedSentinels(
            rollout_pods(pods), reports, stale_password, self._ignored_names, is_template_observed
        )
        step = plan_sentinel_rollout(observed, waits)
        if isinstance(step, Replace):  # Only this step depends on the servers and quotas, so only now are they read.
            observed = replace(observed, rejecting_servers=self._connections.servers_rejecting_password())
            waits = replace(waits, shortfall=find_rollout_shortfall(self._discovery, self._members))
            step = plan_sentinel_rollout(observed, waits)
        if isinstance(step, Hold):
            self.canary.record_hold(step)
        return step

    def _observe_waits(self, pods: Sequence[PodState], responding: Collection[Member]) -> Waits:
        """Return the planner's input about the Pods. Raises BlockedError if a sidecar is stuck."""
        self.canary.begin(pods)
        observed = observe_canaries(self._discovery, pods)
        if failure := self.canary.state(observed).failure():
            return Waits(failure=failure)
        self.canary.record_responses(pods, responding)
        self.canary.record_results(observed)
        sidecar = self._sidecars.hold(pods, responding)
        return replace(self.canary.state(observed).waits(), sidecar=sidecar, dns=self._dns.holds(pods, observed.now))

    def _record_starts(self, pods: Sequence[PodState], reports: Mapping[Member, Monitored]) -> None:
        """Count each responding Sentinel as progress. Raises BlockedError if another one's Pod cannot start."""
        for pod in pods:
            if pod.member in reports and not pod.terminating:
                self._deadline.record(pod.member, Milestone.RESPONDING)
        self._start_deadline.reset(reports)
        self._start_deadline.check([pod for pod in pods if pod.member not in reports])

    def _update_ignored_names(self, reports: Mapping[Member, Monitored]) -> None:
        """Ignore the names that have had a problem for `UNHEALTHY_NAME_TIMEOUT_S` seconds, and warn once for each."""
        now = time.monotonic()
        problems = unhealthy_names(reports)
        self._unhealthy_since = {name: self._unhealthy_since.get(name, now) for name in problems}
        expired = {name for name, since in self._unhealthy_since.items() if now - since >= UNHEALTHY_NAME_TIMEOUT_S}
        for name in sorted(expired - self._ignored_names):
            self.engine.warn(
                f"replacing Sentinels although {name} has been unhealthy for {UNHEALTHY_NAME_TIMEOUT_S:.0f} s: "
                f"{problems[name]}"
            )
        self._ignored_names = frozenset(expired)

    def _execute(self, step: Replace) -> None:
        by_member = rollout_pods(self._pods)
        may_bypass = partial(may_bypass_for_sentinel, set_name=self._discovery.set_name, pods=self._pods)
        for member in step.members:
            pod = by_member[member]
            self._volumes.before_removal(pod, self._pods)
            if not self._evictor.remove(pod, step, may_bypass):
                return  # Retry only after observing the other Sentinels again, because one may fail in the meantime.
            self.engine.info(describe_replacement(pod, step))
            self.canary.record_replaced(pod)
            self._volumes.after_removal(pod, may_hold_data=False)
        self._start_deadline.reset(step.members)
        self._deadline.record_replaced(step.members)

    def _check_progress(self, step: RolloutStep) -> None:
        """Show a wait with the Pods' problems, or raise it as the cause of the timeout."""
        if not isinstance(step, Await):
            return
        line = with_pod_problems(step.reason, describe_pod_problems(self._pods))
        if self._deadline.has_passed:
            raise DeadlineExceededError(
                f"the Sentinel rollout {self._deadline.timeout_message}",
                where=self._discovery.set_name,
                cause=line,
                remedy=f"{as_remedy(suggest_fixes(self._pods))} {TIMEOUT_REMEDY}".lstrip(),
            )
        self.engine.progress(line)
