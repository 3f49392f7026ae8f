"""What the agents and the published desired state report about the source. Read-only."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.agent.source.report import PATH, Demand, SourceReport
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.portforward import DIRECT, SocketLike, open_tunnel
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import SourceConfig
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.inputs.props import GroupInputs, InstanceRef
from valkeyctl.operations.inputs.session import ReplicationSession, read_published_state
from valkeyctl.operations.steps.pods.agents import request_agent
from valkeyctl.operations.topology.source.rules import forces_promotion

PROBLEM_TIMEOUT_S = 10.0
"""Seconds for which a problem must persist before the update fails. A new Role or NetworkPolicy takes effect later."""
REPORT_TIMEOUT_S = 60.0
"""Seconds for which a planned promotion waits for an agent to report at all."""
_REQUEST_TIMEOUT_S = 3.0
_REQUEST_INTERVAL_S = 0.1


def promotion_timeout_s(desired: GroupInputs, report: SourceReport | None) -> float:
    """Return the seconds after which a promotion that still has an obstacle is refused or forced. Pure.

    A missing report says nothing about the source, and refusing a planned promotion leaves both sites read-only.
    A forced promotion does not wait longer for one, because it ends an outage.
    """
    is_planned = bool(desired.promotion_token) and not forces_promotion(desired)
    return REPORT_TIMEOUT_S if is_planned and report is None else PROBLEM_TIMEOUT_S


def current_source(api: Api, ref: InstanceRef, recorded: SourceConfig | None) -> SourceConfig | None:
    """Return the source that the instance replicates now, or None. Raises KubeError.

    `recorded` is the source in Pulumi's state. It applies only if the desired-state ConfigMap is missing or invalid.
    """
    published = read_published_state(api, ref)
    return recorded if published is None else published.source


def informed_members(session: ReplicationSession) -> list[Member]:
    """Make the agents read the desired state, and return the members that then know of a source. Raises KubeError."""
    return list(_request_reports(session.discovery, session.ref.transport, _signed(Demand.OBSERVE, session)))


def request_report(discovery: MemberDiscovery, transport: str, demand: str = "") -> SourceReport | None:
    """Return the report of the agent that observes the source, or None if there is none. Raises KubeError.

    Without a signed `demand`, the observation can be a second old.
    """
    reports = (report for report in _request_reports(discovery, transport, demand).values() if report.observes)
    return max(reports, key=lambda report: report.linked, default=None)


def _signed(demand: Demand, session: ReplicationSession) -> str:
    password = session.dialer.credentials.password
    return "" if password is None else demand.signed(password.encode())


def _request_reports(discovery: MemberDiscovery, transport: str, demand: str) -> dict[Member, SourceReport]:
    endpoints = discovery()
    with ThreadPoolExecutor() as threads:
        replies = threads.map(partial(_request, discovery, transport, demand), endpoints.values())
    return {member: report for member, report in zip(endpoints, replies, strict=True) if report is not None}


def _request(discovery: MemberDiscovery, transport: str, demand: str, endpoint: Endpoint) -> SourceReport | None:
    # A port-forward comes first even with the direct transport, because the NetworkPolicy closes the agent's port.
    openers: list[Callable[[], SocketLike]] = [
        partial(open_tunnel, discovery.api, discovery.namespace, endpoint.pod, AGENT_PORT, _REQUEST_TIMEOUT_S)
    ]
    if transport == DIRECT:
        openers.append(partial(open_tcp, endpoint.address, AGENT_PORT, _REQUEST_TIMEOUT_S))
    for open_stream in openers:
        with suppress(OSError, LookupError, ValueError, KubeError):
            document = request_agent(open_stream(), PATH, demand)
            return None if document is None else decode(SourceReport, document)
    return None


class ReportPoller:
    """The latest report of an observation that began after `restart` was last called."""

    def __init__(self, session: ReplicationSession, demand: Demand = Demand.OBSERVE) -> None:
        self._discovery = session.discovery
        self._transport = session.ref.transport
        self._demand = _signed(demand, session)
        self.restart()

    def restart(self) -> None:
        """Forget the reports so far."""
        self._began_at = time.monotonic()
        self._requested_at = float("-inf")
        self._problem_since: float | None = None
        self.latest: SourceReport | None = None

    @property
    def waited_s(self) -> float:
        """Return the seconds since `restart`."""
        return time.monotonic() - self._began_at

    @property
    def problem_persists(self) -> bool:
        """Return whether the reports have had a problem for `PROBLEM_TIMEOUT_S`."""
        return self._problem_since is not None and time.monotonic() - self._problem_since >= PROBLEM_TIMEOUT_S

    def poll(self) -> SourceReport | None:
        """Request a report if the last request is old enough, and return `latest`. Raises KubeError."""
        now = time.monotonic()
        if now - self._requested_at >= _REQUEST_INTERVAL_S:
            report = request_report(self._discovery, self._transport, self._demand)
            self._requested_at = now
            is_fresh = report is not None and now - report.age_s > self._began_at
            self.latest = report if is_fresh else None
            has_problem = self.latest is not None and self.latest.problem is not None
            self._problem_since = (self._problem_since or now) if has_problem else None
        return self.latest
