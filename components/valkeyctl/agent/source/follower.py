"""The loop that keeps the local server attached to the source, or to the member that replicates it."""

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from valkeyctl.agent import counters
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import PING_S, MemberStatus
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.client import replication_info
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.source.report import SourceReport
from valkeyctl.agent.source.session import SourceSession, may_replicate
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind
from valkeyctl.dataplane.replication.model import is_commit_address
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.records.desired_state import SourceConfig, read_desired_state

LOG_SOURCE = "source"
SILENCE_S = PING_S + 2
"""Seconds without data after which a link that counts as up may lead to a lost Kubernetes node."""
PEER_DISCOVERY_S = 10.0
"""Seconds for which a server that has not synced waits for the peers, one of which may be attached to the source."""


def designated_replica(me: MemberStatus, peers: Mapping[Member, MemberStatus], *, all_known: bool) -> Member | None:
    """Return the member that the local server, whose link is down or silent, must replicate.

    Each agent decides for itself, without a Lease. Two designated replicas are harmless: both are read-only copies of
    the same stream, and a reconcile attaches one to the other.

    That is the local member if it must attach to the source, and None if it must wait for another one to do so.
    `all_known` is whether all peers have responded, or have had the time to.
    """
    running = [status for status in peers.values() if status.running and not status.stopping]
    if any(status.is_primary for status in (me, *peers.values())):
        return None
    attached = [one for one in (me, *running) if one.is_designated]
    if attached:
        return max(
            attached, key=lambda one: (one.linked, one.data.kind is not DataKind.NONE, -one.member.ordinal)
        ).member
    if me.stopping or (me.data.kind is not DataKind.IN_MEMORY and not all_known):
        return None
    # The member with the most data has the best chance of a partial resynchronization, and serves the reads meanwhile.
    rivals = (one for one in running if not (one.linked and one.upstream == me.member))
    return me.member if all(_rank(me) > _rank(one) for one in rivals) else None


def _rank(status: MemberStatus) -> tuple[bool, int, int]:
    return status.data.kind is not DataKind.NONE, status.data.offset or 0, -status.member.ordinal


class SourceFollower:
    """The replication of the local server while there is a source. `run_pass` runs in one thread, `report` in any."""

    def __init__(self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup) -> None:
        self._local = local
        self._reporter = reporter
        self._group = group
        self._env = local.environment
        self._monitor = local.monitor
        self._log = local.log
        self._source: SourceConfig | None = None
        self._session: SourceSession | None = None
        self._latest: tuple[float, SourceReport] | None = None

    @property
    def is_active(self) -> bool:
        """Return whether the desired state had a source when it was last read from the API server."""
        return self._source is not None

    def report(self) -> SourceReport | None:
        """Return the latest observation, or None if there is no source."""
        latest = self._latest
        return None if latest is None else replace(latest[1], age_s=time.monotonic() - latest[0])

    def run_pass(self, *, refresh: bool, awaits_fence: bool = False) -> None:
        """Attach the server as needed, and observe the source. With `refresh`, the desired state is always read.

        `awaits_fence` is whether a promotion of this standby is waiting for the fence of the source.
        """
        began_at = time.monotonic()
        cached = self._group.desired.current
        is_unsettled = _is_unsettled(self._monitor.state)
        cached_source = cached and cached.replication.source
        is_outdated = self._source != cached_source or self.is_active != self._group.desired.has_source
        if refresh or is_unsettled or is_outdated or self._session:
            self._read_desired_state()
        if (source := self._source) is None:
            return
        me = self._reporter.current_or_placeholder()
        upstream = me.member if me.is_designated and me.running else None
        if is_unsettled:
            peers = self._query_peers()
            all_known = len(peers) == len(self._group.desired.others) or me.uptime_s >= PEER_DISCOVERY_S
            upstream = designated_replica(me, peers, all_known=all_known)
        # `pulumi up` needs a primary's report to fence it.
        observed = source if upstream == me.member or me.is_primary else None
        report = self._observe(observed, awaits_fence=awaits_fence)
        self._latest = began_at, report
        # The standby reads the commitment from the upstream of this server, until it is promoted.
        shows_commitment = is_commit_address(self._monitor.state.upstream) and not report.is_primary
        try:
            if upstream is not None and not shows_commitment:
                self._attach(source, upstream)
        except (OSError, MalformedReplyError, ValkeyctlError) as error:
            self._log.warning(LOG_SOURCE, f"cannot attach the server to {source.address}: {error}")

    def _read_desired_state(self) -> None:
        """Close the relay if the source has changed. An open link survives an API server outage."""
        try:
            state = read_desired_state(self._local.api(), self._env.namespace, self._env.instance)
        except ValkeyctlError as error:
            self._log.warning(LOG_SOURCE, f"cannot read the desired state: {error.problem}")
            return
        self._group.desired.store(state)
        if state is not None and state.source != self._source:
            self._close("the spec has changed")
            self._source = state.source
            self._latest = None

    def _query_peers(self) -> Mapping[Member, MemberStatus]:
        """Return the peers' statuses, and look up the addresses of those that do not respond for the next pass."""
        statuses = self._group.peer_statuses()
        if silent := [member for member in self._group.desired.others if member not in statuses]:
            with suppress(KubeError):
                endpoints = self._env.discovery(self._local.api(), silent, skip_forbidden=True)()
                self._group.peers.update_addresses({member: one.address for member, one in endpoints.items()})
        return statuses

    def _close(self, reason: str) -> None:
        if self._session is not None:
            self._session.close()
            self._log.info(LOG_SOURCE, f"stopped replicating from {self._session.source.address}: {reason}")
        self._session = None
        counters.SOURCE.values = {}

    def _observe(self, source: SourceConfig | None, *, awaits_fence: bool) -> SourceReport:
        """Observe `source`, or close the relay if that is left to another member."""
        if source is None:
            self._close("this member is no longer attached to it")
            return SourceReport(observes=False)
        session = self._session or SourceSession(self._local, source)
        self._session = session
        report = session.observe(awaits_fence=awaits_fence)
        if report.problem is not None:
            self._log.warning(LOG_SOURCE, str(report.problem))
        gauges = {
            "link_up": report.linked and not report.problem,
            "lag_bytes": report.lag_bytes,
            "lag_seconds": report.lag_s,
        }
        counters.SOURCE.values = {name: float(value) for name, value in gauges.items() if value is not None}
        return report

    def _attach(self, source: SourceConfig, upstream: Member) -> None:
        """Point the local server at the relay or at another member, unless it is a primary. Idempotent."""
        address = self._session.relay.address if self._session else self._group.desired.address_of(upstream)
        if self._monitor.state.upstream in (None, address) or not may_replicate(self._local, source):
            return
        with self._local.connect() as link:
            if replication_info(link).is_replica:
                link.execute(("REPLICAOF", address.host, address.port))
                name = source.address if self._session else upstream
                self._log.info(LOG_SOURCE, f"replicating from {name} through {address}")
        self._monitor.request_poll()


def _is_unsettled(server: ServerState) -> bool:
    """Return whether a replica has lost its upstream, or may have. One that is receiving a full sync has not."""
    if not server.is_replica or server.in_full_sync:
        return False
    return not server.link_up or server.link_idle_s > SILENCE_S
