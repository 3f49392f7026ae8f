"""The steps of an update that concern the source: the first sync, the fence, and the cutover or promotion (ADR 27).

The published desired state records the progress. While it has a source, the agents keep replicating. An update removes
the source from it only once that is safe, and the usual planner then promotes a member. A killed update therefore
either repeats the check or continues with the promotion.
"""

import time

from valkeyctl.agent.source.report import Demand, SourceReport
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView, is_relay
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.view import Role
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.leases.primary import read_primary_lease
from valkeyctl.kube.records.desired_state import SourceConfig, write_desired_state
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.kube.records.status import write_source
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.session import ReplicationSession, read_published_state
from valkeyctl.operations.steps.primary.switchover import GroupLoop
from valkeyctl.operations.steps.updater import UpdateContext
from valkeyctl.operations.topology.source import reports
from valkeyctl.operations.topology.source.fence import Fence
from valkeyctl.operations.topology.source.rules import (
    committed_token,
    cutover_obstacle,
    describe_contact,
    forces_promotion,
    is_read_only,
    not_new_error,
    promotion_error,
    promotion_obstacle,
    replacement_consent,
    reverts_fence,
    source_error,
    starts_first,
    waiting_obstacle,
)

_AWAIT_POLL_S = 0.01


class SourceUpdate:
    """The steps of one update that concern the source. They do nothing for an instance that neither has nor had one.

    Attributes:
        record: The `SourceRecord` as the update has read or written it.
    """

    def __init__(self, session: ReplicationSession, context: UpdateContext, loop: GroupLoop) -> None:
        self._session = session
        self._context = context
        self._loop = loop
        self._desired = session.desired
        self._source = session.desired.replication.source
        self._reports = reports.ReportPoller(session)
        self._previous: SourceConfig | None = None
        self._is_synced = False
        self._has_consented = False
        self.record = context.previous.source if context.previous else None

    @property
    def promotion_token(self) -> str:
        """The token of an instance that waits for the promotion of its source, or ""."""
        return self.record.promotion_token if self.record and self._source else ""

    def prepare(self) -> None:
        """Make sure that a new source overwrites no data, or that a removed one has no writes that the instance lacks.

        Call it before the desired state is published. Raises ChangeRefusedError, BlockedError, JobError or KubeError.
        """
        session = self._session
        source = self._source
        current = reports.current_source(session.api, session.ref, self._desired.previous_source)
        previous = current or self._withdraw_unfinished_promotion()
        self._previous = previous
        if source is not None and source.standby and self._context.formed:
            self._become_standby(source)
        elif source is not None and previous is None:
            self._require_empty(source)
        elif source is None and previous is not None and previous.standby:
            self._await_promotion(previous)
        elif source is None and previous is not None:
            self._await_catch_up(previous)
        self._reports.restart()

    def finish(self) -> None:
        """Remove the record of an instance that has no source anymore. Raises KubeError."""
        if self._source is None and (self._previous or self.record):
            self._write(None)

    def pending(self, view: ReplicationView, *, replaces_pods: bool) -> Plan[Action] | None:
        """Return a plan that waits until the agents have attached or detached a server, or None to plan as usual.

        Raises a ValkeyctlError if the source cannot be replicated. No Pod is replaced unless the source has the data,
        because the instance may otherwise have the only copy. If it has, new Pods (`replaces_pods`) may solve the
        problem with more memory, a module or a newer version.
        """
        if not view.nodes or view.primaries:
            return None
        attached = [node for node in view.nodes.values() if is_relay(node.upstream)]
        if self._source is None:
            return self._pending_disconnect(attached)
        if self._is_synced and any(node.linked for node in attached):
            return None
        if attached and self.promotion_token and not replaces_pods:
            return None
        return self._pending_sync(
            self._source, next(iter(attached or view.nodes.values())).member, replaces_pods=replaces_pods
        )

    def _pending_disconnect(self, attached: list[ServerView]) -> Plan[Action] | None:
        if self._previous is None:
            return None
        # The request also makes each agent read that it may be promoted.
        informed = reports.informed_members(self._session)
        if waiting := [*informed, *(node.member for node in attached if node.linked)]:
            return _waiting(waiting[0], f"it has disconnected from {self._previous.address}")
        self._context.log(f"disconnected from {self._previous.address}")
        self._previous = None
        return None

    def _pending_sync(self, source: SourceConfig, member: Member, *, replaces_pods: bool) -> Plan[Action] | None:
        report = self._reports.poll()
        may_replace = replacement_consent(self._desired, source).is_given and not self._has_consented
        if report is not None and report.diverged and may_replace:
            self._accept_source(source, report)
        elif report is not None and report.problem is not None:
            if report.continues and replaces_pods:
                return None
            if self._reports.problem_persists:
                raise source_error(self._desired, source, report.problem, diverged=report.diverged)
        elif report is not None and report.linked:
            if (source != self._previous or self._has_consented) and not self._is_synced:
                self._context.log(f"synchronized with {source.address} ({report.contents})")
            self._is_synced = True
            self.record = None
            return None
        return _waiting(member, f"it is in sync with {source.address} ({_describe_sync(report)})")

    def _accept_source(self, source: SourceConfig, report: SourceReport) -> None:
        """Consent to one history of the source, so that a later loss of the source needs consent again."""
        if report.history is not None:
            self._context.warn(f"DATA LOSS: replacing the data with that of {source.address}; `allowDataLoss` is set")
            self._write(SourceRecord(replication_id=report.history.replication_id))
            self._has_consented = True
            self._reports.restart()

    def _withdraw_unfinished_promotion(self) -> SourceConfig | None:
        """Publish the source again if an update has removed it, but has promoted no member. Return it, or None.

        The other instance may have canceled the switchover since, so the promotion must be checked again. Raises
        BlockedError if the members do not show whether one was promoted.
        """
        session = self._session
        desired = self._desired
        source = self._desired.previous_source
        if source is None or not source.standby:
            return None
        view = observe(session.spec, session.discovery(), session.dialer)
        ref = session.ref
        # A promotion changes the replication ID of every member that is linked.
        streams = {node.history.replication_id for node in view.nodes.values() if node.has_offset}
        lease = read_primary_lease(session.api, ref.namespace, ref.instance)
        published = read_published_state(session.api, ref)
        before = {desired.promotion_token.partition(":")[0], self.record and self.record.replication_id}
        has_holder = lease is not None and lease.holder is not None
        was_promoted = view.primaries or has_holder or streams - before
        if was_promoted or published is None:
            return None
        if view.missing or not streams:
            if self._source is None and not forces_promotion(desired):
                obstacle = "an earlier promotion was interrupted, and a member is down or has restarted since"
                raise promotion_error(self._desired, source, obstacle, self.record)
            return None
        write_desired_state(session.api, ref.namespace, published.with_source(source))
        Poll("the state of the source", reports.PROBLEM_TIMEOUT_S, FAST_POLL_S, self._context).until(self._reports.poll)
        return source

    def _become_standby(self, source: SourceConfig) -> None:
        session = self._session
        published = read_published_state(session.api, session.ref)
        has_primary = bool(observe(session.spec, session.discovery(), session.dialer).primaries)
        is_fencing = self.record is not None and self.record.is_fencing
        if published is None and not has_primary:
            # The data is from retained volumes. It may have writes that the source lacks, so a sync needs consent.
            self._write(self.record or SourceRecord())
        elif has_primary or self._previous is None or is_fencing:
            state = published or self._desired.published(formed=True)
            self.record = Fence(session, self._context, source, self.record).run(state)

    def _require_empty(self, source: SourceConfig) -> None:
        if self._context.formed:
            raise not_new_error(source, "the instance has been Ready before")

        def all_empty(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
            for member, node in view.nodes.items():
                if node.keys or node.role is Role.PRIMARY:
                    cause = f"{member} has {pluralize(node.keys, 'key')}" if node.keys else f"{member} is a primary"
                    raise not_new_error(source, cause)
            missing = [member for member in spec.members if member in view.missing]
            return Steps((), tuple(Wait(member, "its server responds") for member in missing)) if missing else Done()

        self._loop.observe_until(all_empty)

    def _await_promotion(self, source: SourceConfig) -> None:
        """Return once the standby may disconnect from the source. Raises BlockedError."""
        session = self._session
        committed = None
        if starts_first(self._desired, self.record):
            view = observe(session.spec, session.discovery(), session.dialer)
            if not self._needs_no_check(view):
                committed = self._await_fence(source)
                self._context.reporter.deadline.restart()
                self._reports.restart()
        self._loop.observe_until(lambda _spec, view: self._plan_promotion(source, view, committed))

    def _await_fence(self, source: SourceConfig) -> SourceReport:
        """Return the report in which the source has committed to this standby. Changes nothing.

        Raises BlockedError after the timeout of the update, or if an obstacle persists. Once the user has been asked
        for the fence, only a read-only source is such an obstacle: the link returns after a drain or a failover, and a
        fence that finds no waiting promotion leaves both sites read-only.
        """
        context = self._context
        timeout_s = self._desired.timeout_s
        poller = reports.ReportPoller(self._session, Demand.AWAIT_FENCE)
        possible_at = time.monotonic()
        is_announced = False
        obstacle = ""
        # The agent delays its response until the source is demoted, so a pause here would only lengthen the write gap.
        for _ in Poll(f"the fence of {source.address}", timeout_s, _AWAIT_POLL_S, context):
            report = poller.poll()
            if report is not None and report.is_committed:
                return report
            obstacle = waiting_obstacle(report)
            if obstacle and (not is_announced or is_read_only(report)):
                if time.monotonic() - possible_at >= reports.PROBLEM_TIMEOUT_S:
                    raise promotion_error(self._desired, source, obstacle, self.record)
                continue
            possible_at = time.monotonic()
            if report is not None and report.awaits_fence and not is_announced:
                is_announced = True
                context.log(
                    f"waiting up to {timeout_s:g} s for the fence of {source.address}: "
                    "run `pulumi up` with `standby.enabled: true` there now"
                )
        causes = (f"the source was not fenced within {timeout_s:g} s", obstacle)
        raise promotion_error(self._desired, source, "; ".join(filter(None, causes)), self.record)

    def _needs_no_check(self, view: ReplicationView) -> bool:
        """Return whether a member was promoted by hand, or the instance has never been a complete standby."""
        return bool(view.primaries) or not self._may_have_data(view) or reverts_fence(self._desired, self.record)

    def _plan_promotion(
        self, source: SourceConfig, view: ReplicationView, committed: SourceReport | None
    ) -> Plan[Action]:
        """Return Done once the standby may disconnect from the source. Raises BlockedError.

        A `committed` report does not become outdated, because such a fence cannot be canceled.
        """
        if self._needs_no_check(view):
            return Done()
        token = self._desired.promotion_token or committed_token(committed)
        waited_s = self._reports.waited_s
        report = committed or self._reports.poll()
        has_timed_out = waited_s >= reports.promotion_timeout_s(self._desired, report)
        if not (obstacle := promotion_obstacle(token, self.record, view, report)):
            self._context.log(f"verified that {source.address} is read-only, and has no write after the token")
            return Done()
        if forces_promotion(self._desired) and (has_timed_out or not token):
            self._context.warn(
                f"DATA LOSS: forcing the promotion although {obstacle}; {describe_contact(self.record)}. "
                f"{source.address} is NOT fenced"
            )
            return Done()
        if has_timed_out:
            raise promotion_error(self._desired, source, obstacle, self.record)
        return _waiting(self._session.members[0], f"it can be promoted ({obstacle})")

    def _await_catch_up(self, source: SourceConfig) -> None:
        try:
            self._loop.observe_until(lambda _spec, view: self._plan_cutover(source, view))
        except DeadlineExceededError as error:
            remedy = "Stop the clients that write to the source, and run `pulumi up` again."
            raise self._cutover_error(source, remedy) from error

    def _plan_cutover(self, source: SourceConfig, view: ReplicationView) -> Plan[Action]:
        """Return Done once the instance may disconnect from the source."""
        if view.primaries:
            return Done()  # A member was promoted by hand, so nothing more can be replicated.
        report = self._reports.poll()
        obstacle = cutover_obstacle(report)
        if not obstacle and report is not None and report.comparable:
            self._context.log(f"replicated all writes of {source.address} ({report.contents})")
            return Done()
        if report is not None and report.problem is not None and not self._may_have_data(view):
            return Done()  # The first sync never succeeded, and the user has given up the source.
        if obstacle and self._desired.consent_to(Loss.FORCED_CUTOVER).is_given:
            is_current = report is not None and report.lag_bytes == 0 and report.comparable
            if is_current or self._reports.waited_s >= reports.PROBLEM_TIMEOUT_S:
                self._context.engine.warn(f"DATA LOSS: cutting over although {obstacle}; `allowDataLoss` is set")
                return Done()
        elif self._reports.problem_persists:
            raise self._cutover_error(source, "Make the source available again, and run `pulumi up` again.")
        condition = f"it has all writes of {source.address} ({obstacle or 'the source has sent none yet'})"
        return _waiting(self._session.members[0], condition)

    def _may_have_data(self, view: ReplicationView) -> bool:
        return self._context.formed or bool(view.missing) or any(node.has_data for node in view.nodes.values())

    def _cutover_error(self, source: SourceConfig, remedy: str) -> BlockedError:
        line = self._desired.consent_to(Loss.FORCED_CUTOVER).line
        return BlockedError(
            f"the cutover from {source.address} could lose writes, so the instance stays read-only",
            cause=cutover_obstacle(self._reports.latest),
            remedy=f"{remedy} To cut over with the data that has arrived so far, set {line}.",
        )

    def _write(self, record: SourceRecord | None) -> None:
        write_source(self._session.api, self._session.ref.namespace, self._session.ref.instance, record)
        self.record = record


def _waiting(member: Member, condition: str) -> Plan[Action]:
    return Steps((), (Wait(member, condition),))


def _describe_sync(report: SourceReport | None) -> str:
    if report is None:
        return "no agent has reported yet"
    if report.problem is not None:
        return report.problem.as_error().problem
    if not report.continues:
        return "it has not been promoted yet"
    return f"received {format_bytes(report.received_bytes)}; source: {report.contents}"
