"""The part of `pulumi up` and its preview for an instance that replicates a source: first sync and cutover (ADR 0027).

The published desired state records the progress. While it has a source, the agent keeps replicating. The cutover
removes the source from it only after the copy has caught up, and the usual planner then promotes a member. A killed
update therefore either repeats the wait or continues with the promotion.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial

from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.agent.source.report import PATH, SourceReport
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError, ValkeyctlError
from valkeyctl.dataplane.model import pluralize, pod_name
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.reconcile.steps import CompletedStep, Wait
from valkeyctl.dataplane.replication.model import SOURCE_REPLICA, ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import DesiredStateError, KubeError
from valkeyctl.kube.api.portforward import DIRECT, SocketLike, open_tunnel
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import SourceConfig, read_desired_state
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.operations.primary.switchover import GroupLoop
from valkeyctl.operations.props import AssignmentInputs, InstanceRef
from valkeyctl.operations.session import ReplicationSession, kube_client
from valkeyctl.operations.topology.base import UpdateContext

IDLE_S = 3.0
"""Seconds without a write after which the source's clients count as stopped."""
PROBLEM_TIMEOUT_S = 10.0
"""Seconds for which a problem must persist before the update fails. A new Role or NetworkPolicy takes effect later."""
_REQUEST_TIMEOUT_S = 3.0
_REQUEST_INTERVAL_S = 0.5
_MAX_RESPONSE_BYTES = 1 << 16
_CONSENT = "To cut over with the data that has arrived so far, set `allowDataLoss: true` for this `pulumi up`."


def request_report(discovery: MemberDiscovery, transport: str) -> SourceReport | None:
    """Return the report of the agent that replicates the source, or None if it has none or does not respond."""
    pod = pod_name(discovery.instance, SOURCE_REPLICA)
    # A port-forward comes first even with the direct transport, because the NetworkPolicy closes the agent's port.
    openers: list[Callable[[], SocketLike]] = [
        partial(open_tunnel, discovery.api, discovery.namespace, pod, AGENT_PORT, _REQUEST_TIMEOUT_S)
    ]
    if transport == DIRECT:
        openers.append(lambda: open_tcp(discovery()[SOURCE_REPLICA].address, AGENT_PORT, _REQUEST_TIMEOUT_S))
    for open_stream in openers:
        with suppress(OSError, LookupError, ValueError, KubeError), closing(open_stream()) as stream:
            stream.sendall(f"GET {PATH} HTTP/1.1\r\n\r\n".encode())
            response = body = b""
            while not body.endswith(b"\n") and len(response) < _MAX_RESPONSE_BYTES and (chunk := stream.recv(4096)):
                response += chunk
                body = response.partition(b"\r\n\r\n")[2]
            document = json.loads(body)
            return None if document is None else decode(SourceReport, document)
    return None


def current_source(api: Api, ref: InstanceRef, recorded: SourceConfig | None) -> SourceConfig | None:
    """Return the source that the instance replicates now, or None. Raises KubeError.

    `recorded` is the source in Pulumi's state. It applies only if the desired-state ConfigMap is missing or invalid.
    """
    with suppress(DesiredStateError):
        if (published := read_desired_state(api, ref.namespace, ref.instance)) is not None:
            return published.source
    return recorded


def cutover_obstacle(report: SourceReport | None) -> str:
    """Return why a cutover could lose writes according to `report`, or "" if the copy is complete. Pure."""
    if report is None:
        return f"the agent of {SOURCE_REPLICA} has not reported the state of the source"
    if report.problem is not None:
        return report.problem.as_error().problem
    if not report.linked or report.lag_bytes is None:
        return "the replication link is not up"
    if report.idle_s < IDLE_S:
        return "the source still accepts writes"
    return f"{report.lag_bytes:,} bytes are not replicated yet" if report.lag_bytes else ""


def not_new_error(source: SourceConfig, cause: str) -> ChangeRefusedError:
    """Return the error for an instance whose data a sync from `source` would overwrite."""
    return ChangeRefusedError(
        f"only a new, empty instance can replicate {source.address}",
        where="bootstrap.source.follow",
        cause=f"{cause}, and a full sync would overwrite its data",
        remedy="Remove `bootstrap`, or use a new instance name. To start over, destroy the instance and its PVCs.",
    )


def preview_source(desired: AssignmentInputs) -> Iterator[tuple[str, bool]]:
    """Yield the preview lines for a new, changed or removed source, each with whether it is a warning. Read-only."""
    before, after = desired.previous_source, desired.source
    if after is not None and before is None:
        yield "stay read-only and without failover until `bootstrap` is removed, which is the cutover", False
    elif after is not None and before is not None and before.address != after.address:
        yield f"replace the copy of {before.address} with the data of {after.address}", False
    elif after is None and before is not None:
        yield from _preview_cutover(desired, before)


def _preview_cutover(desired: AssignmentInputs, source: SourceConfig) -> Iterator[tuple[str, bool]]:
    ref, obstacle = desired.ref, ""
    with suppress(ValkeyctlError):  # `Preflight` reports an unreachable API server.
        api = kube_client(ref)
        if current_source(api, ref, source) is None:
            yield f"finish the cutover from {source.address}: promote a member if none is the primary yet", False
            return
        obstacle = cutover_obstacle(request_report(MemberDiscovery(api, ref.namespace, ref.instance), ref.transport))
    failover = " and enable automatic failover" if desired.automatic_failover_s else ""
    steps = f"wait until its writes have stopped and are replicated, disconnect from it, then accept writes{failover}"
    yield f"cut over from {source.address}: {steps}; its later writes are not copied, and this cannot be undone", False
    if obstacle and desired.allow_data_loss:
        yield f"accept DATA LOSS because `allowDataLoss` is set: cut over although {obstacle}", True
    elif obstacle:
        yield f"the cutover cannot finish yet: {obstacle}", True


class SourceUpdate:
    """The steps of one update that concern the source. They do nothing for an instance that neither has nor had one."""

    def __init__(self, session: ReplicationSession, context: UpdateContext, loop: GroupLoop) -> None:
        self._session, self._context, self._loop = session, context, loop
        self._source = session.desired.source
        self._previous: SourceConfig | None = None
        self._began_at = time.monotonic()
        self._requested_at = float("-inf")
        self._report: SourceReport | None = None
        self._problem_since: float | None = None
        self._is_synced = False

    def prepare(self) -> None:
        """Check that a new source overwrites no data, or wait until a removed one is fully replicated. Read-only.

        Call it before the desired state is published. Raises ChangeRefusedError, BlockedError or KubeError.
        """
        session = self._session
        self._previous = current_source(session.api, session.ref, session.desired.previous_source)
        if self._source is not None and self._previous is None:
            self._require_empty(self._source)
        elif self._source is None and self._previous is not None:
            self._await_catch_up(self._previous)
        self._began_at, self._report, self._problem_since = time.monotonic(), None, None

    def pending(self, view: ReplicationView, *, replaces_pods: bool) -> Plan[Action] | None:
        """Return a plan that waits until the agent has attached or detached its server, or None to plan as usual.

        Raises a ValkeyctlError if the source cannot be replicated. No Pod is replaced while the source is unreachable,
        because the instance may then have the only copy. If the source responds, new Pods (`replaces_pods`) may solve
        the problem with more memory, a module or a newer version.
        """
        replica = view.nodes.get(SOURCE_REPLICA)
        if replica is None or _has_primary(view):
            return None
        if self._source is None:
            return self._pending_disconnect(view, replica)
        if self._is_synced and replica.linked:
            return None
        return self._pending_sync(self._source, replaces_pods=replaces_pods)

    def _pending_disconnect(self, view: ReplicationView, replica: ServerView) -> Plan[Action] | None:
        if self._previous is None:
            return None
        if replica.linked and view.member_at(replica.upstream) is None:
            return _waiting(f"it has disconnected from {self._previous.address}")
        self._record(f"disconnected from {self._previous.address}")
        self._previous = None
        return None

    def _pending_sync(self, source: SourceConfig, *, replaces_pods: bool) -> Plan[Action] | None:
        report = self._fresh_report()
        if report is not None and report.problem is not None:
            if report.server and replaces_pods:
                return None
            if self._problem_persists():
                raise report.problem.as_error()
        elif report is not None and report.linked:
            if source != self._previous and not self._is_synced:
                self._record(f"synchronized with {source.address} ({report.contents})")
            self._is_synced = True
            return None
        return _waiting(f"it is in sync with {source.address} ({_describe_sync(report)})")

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

    def _await_catch_up(self, source: SourceConfig) -> None:
        try:
            self._loop.observe_until(lambda _spec, view: self._plan_cutover(source, view))
        except DeadlineExceededError as error:
            remedy = "Stop the clients that write to the source, and run `pulumi up` again."
            raise self._cutover_error(source, remedy) from error

    def _plan_cutover(self, source: SourceConfig, view: ReplicationView) -> Plan[Action]:
        """Return Done once the instance may disconnect from the source."""
        if _has_primary(view):
            return Done()  # A member was promoted by hand, so nothing more can be replicated.
        report, waited_s = self._fresh_report(), time.monotonic() - self._began_at
        obstacle = cutover_obstacle(report)
        if not obstacle and report is not None and report.comparable:
            self._record(f"replicated all writes of {source.address} ({report.contents})")
            return Done()
        if report is not None and report.problem is not None and not self._may_have_data(view):
            return Done()  # The first sync never succeeded, and the user has given up the source.
        if obstacle and self._session.desired.allow_data_loss:
            is_current = report is not None and report.lag_bytes == 0 and report.comparable
            if is_current or waited_s >= PROBLEM_TIMEOUT_S:
                self._context.engine.warn(f"DATA LOSS: cutting over although {obstacle}; `allowDataLoss` is set")
                return Done()
        elif report is not None and report.problem is not None and self._problem_persists():
            raise self._cutover_error(source, "Make the source available again, and run `pulumi up` again.")
        return _waiting(f"it has all writes of {source.address} ({obstacle or 'the source has sent none yet'})")

    def _may_have_data(self, view: ReplicationView) -> bool:
        return self._context.formed or bool(view.missing) or any(node.has_data for node in view.nodes.values())

    def _cutover_error(self, source: SourceConfig, remedy: str) -> BlockedError:
        return BlockedError(
            f"the cutover from {source.address} could lose writes, so the instance stays read-only",
            cause=cutover_obstacle(self._report),
            remedy=f"{remedy} {_CONSENT}",
        )

    def _fresh_report(self) -> SourceReport | None:
        """Return the agent's report if its observation began after the current step did, and otherwise None."""
        now = time.monotonic()
        if now - self._requested_at >= _REQUEST_INTERVAL_S:
            report = request_report(self._session.discovery, self._session.ref.transport)
            is_fresh = report is not None and now - report.age_s > self._began_at
            self._requested_at, self._report = time.monotonic(), report if is_fresh else None
            has_problem = self._report is not None and self._report.problem is not None
            self._problem_since = (self._problem_since or now) if has_problem else None
        return self._report

    def _problem_persists(self) -> bool:
        return self._problem_since is not None and time.monotonic() - self._problem_since >= PROBLEM_TIMEOUT_S

    def _record(self, message: str) -> None:
        self._context.reporter.record_steps([CompletedStep(message)])


def _has_primary(view: ReplicationView) -> bool:
    return any(node.role is Role.PRIMARY for node in view.nodes.values())


def _waiting(condition: str) -> Plan[Action]:
    return Steps((), (Wait(SOURCE_REPLICA, condition),))


def _describe_sync(report: SourceReport | None) -> str:
    if report is None:
        return "its agent has not reported yet"
    if report.problem is not None:
        return report.problem.as_error().problem
    return f"received {format_bytes(report.received_bytes)}; source: {report.contents}"
