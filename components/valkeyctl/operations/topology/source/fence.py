"""The fence that turns a writable instance into a standby: for a planned switchover, or for a failback (ADR 27).

The published source is the durable part. An agent that has read it starts no server writable and promotes none. The
steps are idempotent, and the next update resumes after any of them:

1. Record the fence in the status, publish the source, and wait until every agent has read it.
2. Check the source through the primary's agent, and remove the instance from its Sentinels.
3. If the source is the standby, pause writes until it has them all. A demoted server could not serve them anymore.
   If the source is a primary, require consent, and take a backup. A failure up to here restores the previous state.
4. Demote the primary, vacate the primary Lease, and record the final position, which is the promotion token.
   If a promotion of the source is waiting, first record that the fence is committed, and then demote the primary to the
   `commit_address`. That promotion proceeds as soon as it sees the address, so such a fence cannot be canceled.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import cast

from valkeyctl.agent.source.report import SourceReport, waiting_client_name
from valkeyctl.dataplane.cluster.pause import execute_on, pause_writes, unpause_writes
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, PooledServer
from valkeyctl.dataplane.errors import BlockedError, ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.model import Address, Endpoint, Member, join_names
from valkeyctl.dataplane.replication.model import NO_PRIMARY, ReplicationView, ServerView, commit_address
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.api.errors import ApiConflictError
from valkeyctl.kube.leases.primary import clear_holder, read_primary_lease
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.records.desired_state import DesiredState, SourceConfig, write_desired_state
from valkeyctl.kube.records.lockout import write_lockout
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.kube.records.status import write_source
from valkeyctl.operations.inputs.session import ReplicationSession
from valkeyctl.operations.steps.bootstrap.lifecycle import take_safety_backup
from valkeyctl.operations.steps.bootstrap.lockout import Lockout
from valkeyctl.operations.steps.teardown import leave_sentinels
from valkeyctl.operations.steps.updater import UpdateContext
from valkeyctl.operations.topology.source.reports import ReportPoller, informed_members
from valkeyctl.operations.topology.source.rules import describe_fence, failback_error, replacement_consent

STEP_TIMEOUT_S = 60.0
"""Seconds for the members to respond, and for the standby to come within `MAX_DRAIN_BYTES` of the primary."""
DRAIN_TIMEOUT_S = 15.0
"""Seconds for which writes are paused until the standby has them all."""
MAX_DRAIN_BYTES = 32 << 20
_UNCHANGED = "The instance is still active, and nothing has changed."


@dataclass
class Fence:
    """The fence of one update, which holds the instance's Lease. `record` is the `SourceRecord` before it."""

    session: ReplicationSession
    context: UpdateContext
    source: SourceConfig
    record: SourceRecord | None

    def run(self, published: DesiredState) -> SourceRecord:
        """Fence the instance, whose agents have the state `published`, and return the new record.

        Raises BlockedError, JobError, KubeError, or the errors of the context.
        """
        is_switchover = self.record is not None and self.record.awaits_promotion
        is_committed = self.record is not None and self.record.is_committed
        if (primary := self._await_members()) is not None:
            self._write_record(SourceRecord(was_primary=True, awaits_promotion=True))
            try:
                report = self._prepare(primary, published)
                is_switchover = not report.is_primary
                is_committed = is_switchover and self._is_awaited(primary, report)
                self._stop_writes(primary, is_switchover=is_switchover)
            except ReconcileInterruptedError:
                raise
            except ValkeyctlError as error:
                self._revert(primary, published)
                note = _UNCHANGED if published.source is None else ""
                error.remedy = f"{error.remedy}\n{note}".strip()
                raise
            fencing = SourceRecord(was_primary=True, awaits_promotion=is_switchover, is_committed=is_committed)
            self._write_record(fencing)
            if is_committed:
                self._set_upstream(commit_address(report.run_id), primary)
        demoted = self._demote()
        position = max((node.history for node in demoted.nodes.values()), key=lambda history: history.offset)
        record = SourceRecord(
            replication_id=position.replication_id,
            offset=position.offset,
            was_primary=True,
            awaits_promotion=is_switchover,
            is_committed=is_committed,
        )
        self._write_record(record)
        self.context.log(describe_fence(self.source, record))
        return record

    def _await_members(self) -> ServerView | None:
        """Return the only primary, or None if an interrupted fence has demoted it. Any silent member may be one."""
        session = self.session
        problem = ""
        if outdated := [pod.pod for pod in read_pod_states(session.discovery, session.members) if pod.outdated]:
            raise self._error(
                f"{join_names(outdated)} must be replaced, and could not sync until the other instance is promoted",
                "Apply the other changes first, without enabling `standby`.",
            )
        for _ in Poll("all members to respond", STEP_TIMEOUT_S, FAST_POLL_S, self.context):
            view = self._observe()
            primaries = view.primaries
            if silent := [str(member) for member in view.missing]:
                problem = f"{join_names(silent)} does not respond, and could accept writes"
            elif len(primaries) == 1:
                return primaries[0]
            elif not primaries and self.record is not None and self.record.is_fencing:
                return None
            else:
                problem = f"this instance has {len(primaries)} primaries instead of one"
        raise self._error(problem, "Run `pulumi up` without enabling `standby` until the instance is Ready.")

    def _prepare(self, primary: ServerView, published: DesiredState) -> SourceReport:
        """Do steps 1 and 2, and return the report on the source."""
        session = self.session
        desired = self.session.desired
        write_desired_state(session.api, desired.namespace, published.with_source(self.source))
        report = self._check_source(primary)
        self.context.reporter.record_steps(
            leave_sentinels(desired, session.api, session.dialer.credentials), debug=True
        )
        return report

    def _is_awaited(self, primary: ServerView, report: SourceReport) -> bool:
        """Return whether a promotion is waiting at the very server that the source's address leads to."""
        with ConnectionPool(self.session.dialer, timeout_s=TIMEOUT_S) as pool:
            (clients,) = PooledServer(pool, primary.endpoint).call(("CLIENT", "LIST", "TYPE", "normal"))
        return f" name={waiting_client_name(report.run_id)} ".encode() in cast("bytes", clients)

    def _stop_writes(self, primary: ServerView, *, is_switchover: bool) -> None:
        """Do step 3."""
        desired = self.session.desired
        if is_switchover:
            self._drain(primary)
            self._require_only_primary(primary)
        elif desired.backup_location:
            Lockout(self.session, self.context).begin()
            self.context.log(take_safety_backup(desired, self.context, "Remove `backup` to continue without one.")[1])

    def _check_source(self, primary: ServerView) -> SourceReport:
        """Return the report on a source that is this instance's standby and nearly current, or that may replace it."""
        problem = ""
        poller = ReportPoller(self.session)
        for _ in Poll(f"the state of {self.source.address}", STEP_TIMEOUT_S, FAST_POLL_S, self.context):
            if (report := poller.poll()) is None:
                problem = f"the agent of {primary.member} has not reported the state of the source"
            elif report.problem is not None and not report.diverged:
                if poller.problem_persists:
                    raise report.problem.as_error(self.source.key)
                problem = report.problem.as_error().problem
            elif not (problem := self._obstacle(report, primary.member)):
                return report
        raise self._error(problem, "Check `valkeyctl status` at both sites, and run `pulumi up` again.")

    def _obstacle(self, report: SourceReport, primary: Member) -> str:
        """Return what to wait for before writes stop, or "". Raises BlockedError if waiting would not help."""
        session = self.session
        if report.is_primary and not replacement_consent(session.desired, self.source).is_given:
            cause = "the other instance is active too, and its data would replace this one's"
            raise failback_error(session.desired, self.source, cause)
        if not report.is_primary:
            lag = self._lag(report, primary)
            if lag is None:
                return "the other instance does not replicate this one"
            if lag > MAX_DRAIN_BYTES:
                return f"the other instance is {lag:,} bytes behind"
        informed = informed_members(session)
        others = [str(member) for member in session.members if member not in informed]
        return f"the agent of {join_names(others)} has not confirmed the fence" if others else ""

    def _lag(self, report: SourceReport | None, member: Member) -> int | None:
        """Return the bytes that the source lacks, or None unless it replicates `member`, which is the only primary."""
        primaries = self._observe().primaries
        history = report and report.history
        if [node.member for node in primaries] != [member] or history is None:
            return None
        own = primaries[0].history
        return own.offset - history.offset if own.replication_id == history.replication_id else None

    def _drain(self, primary: ServerView) -> None:
        session = self.session
        lag = None
        # The pause outlasts the demotion. If the update is killed, it ends by itself, and the standby still follows.
        for error in pause_writes(session.dialer, _endpoints(primary), for_s=2 * DRAIN_TIMEOUT_S).values():
            raise error
        poller = ReportPoller(session)
        for _ in Poll(f"{self.source.address} to catch up", DRAIN_TIMEOUT_S, FAST_POLL_S, self.context):
            if (lag := self._lag(poller.poll(), primary.member)) == 0:
                # Not recorded in the status, because clients wait meanwhile.
                self.context.engine.info(f"paused writes (CLIENT PAUSE); {self.source.address} has all of them")
                return
        raise self._error(
            f"the other instance is still {lag:,} bytes behind"
            if lag
            else "the other instance stopped responding, or the primary of this one has changed",
            "Check `valkeyctl status` at both sites, and run `pulumi up` again.",
        )

    def _require_only_primary(self, primary: ServerView) -> None:
        """Raise BlockedError if another member could accept writes. No promotion is allowed while one could."""
        view = self._observe()
        remedy = "Run `pulumi up` again when all members are running."
        if silent := [str(member) for member in view.missing]:
            raise self._error(f"{join_names(silent)} stopped responding, and could accept writes", remedy)
        if [node.member for node in view.primaries] != [primary.member]:
            raise self._error("the primary of this instance has changed", remedy)

    def _set_upstream(self, upstream: Address, *nodes: ServerView) -> None:
        execute_on(self.session.dialer, _endpoints(*nodes), [("REPLICAOF", upstream.host, upstream.port)])

    def _demote(self) -> ReplicationView:
        """Demote any primary and vacate the Lease. Return an observation without a primary or a silent member."""
        session = self.session
        ref = self.session.ref
        for _ in Poll("the demotion of the primary", STEP_TIMEOUT_S, FAST_POLL_S, self.context):
            view = self._observe()
            self._set_upstream(NO_PRIMARY, *view.primaries)
            if view.missing or view.primaries:
                continue
            unpause_writes(session.dialer, session.discovery())
            write_lockout(session.api, ref.namespace, ref.instance, locked=False)
            with suppress(ApiConflictError):  # The former holder's last renewal.
                if (lease := read_primary_lease(session.api, ref.namespace, ref.instance)) is not None:
                    clear_holder(session.api, ref.namespace, lease)
                return view
        raise self._error("a member is still a primary, or does not respond", "Run `pulumi up` again.")

    def _revert(self, primary: ServerView, published: DesiredState) -> None:
        """Restore the previous state as far as possible. The agents register with the Sentinels again."""
        session = self.session
        ref = self.session.ref
        unpause_writes(session.dialer, _endpoints(primary))
        with suppress(ValkeyctlError):  # A failed cleanup must not hide the original error.
            write_lockout(session.api, ref.namespace, ref.instance, locked=False)
            write_desired_state(session.api, ref.namespace, published)
            self._write_record(self.record)

    def _observe(self) -> ReplicationView:
        return observe(self.session.spec, self.session.discovery(), self.session.dialer, timeout_s=TIMEOUT_S)

    def _write_record(self, record: SourceRecord | None) -> None:
        write_source(self.session.api, self.session.ref.namespace, self.session.ref.instance, record)

    def _error(self, cause: str, remedy: str) -> BlockedError:
        what = f"cannot make the instance a standby of {self.source.address}"
        return BlockedError(what, where="standby", cause=cause, remedy=remedy)


def _endpoints(*nodes: ServerView) -> Mapping[Member, Endpoint]:
    return {node.member: node.endpoint for node in nodes}
