"""The start policy of a replication group."""

from collections.abc import Mapping
from functools import partial

from valkeyctl.agent.config import acl, render
from valkeyctl.agent.failover.base import FailoverMode, StartAs
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.datadir import NodeTableError
from valkeyctl.agent.startup.gate import StartDecision, StartPolicy, announce_external_address
from valkeyctl.agent.timeouts import DelayStart
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind

PEER_DISCOVERY_S = 8.0
"""Seconds for which a start with files that have failed to load waits for the addresses and statuses of the peers."""


class ReplicationStartPolicy(StartPolicy):
    """The `StartPolicy` that starts the server in the role that the failover mode selects."""

    def __init__(self, local: LocalMember, status: StatusReporter, group: ReplicationGroup, mode: FailoverMode) -> None:
        super().__init__(local, status)
        self._group = group
        self._desired = group.desired
        self._mode = mode

    def decide(self, waited_s: float) -> StartDecision:
        """Query the peers and apply the failover mode's startup rules.

        The decision has no maximum age, because a query to an unreachable Sentinel alone takes a second.
        """
        repair_reason = self._check_repair(waited_s)
        statuses = self._group.peer_statuses()
        with_cached = self._recent.with_cached(statuses)
        verdict = self._evaluate(statuses, waited_s)
        if isinstance(verdict, StartAs) and verdict.writable and len(with_cached) > len(statuses):
            verdict = self._evaluate(with_cached, waited_s)
        if isinstance(verdict, DelayStart):
            return StartDecision(str(verdict))
        if self._failed_starts.may_set_aside:
            upstream = None if verdict.replica_of is None else statuses.get(verdict.replica_of)
            # While the instance replicates a source, the upstream is itself a replica.
            if upstream is not None and (upstream.is_primary or upstream.linked):
                return StartDecision(str(verdict), partial(self._prepare, verdict, self._failed_starts.description))
            if len(statuses) < len(self._desired.others) and waited_s < PEER_DISCOVERY_S:
                reason = f"{self._failed_starts.description}, and some peers have not responded yet"
                return StartDecision(str(DelayStart(reason, PEER_DISCOVERY_S)))
        if repair_reason:
            return StartDecision(repair_reason, warning=True)
        return StartDecision(str(verdict), partial(self._prepare, verdict), verdict.warning)

    def on_exit(self) -> None:
        """Let the failover mode replace the server if it was the primary."""
        self._mode.on_exit()

    def status_for(self, me: MemberStatus, peer: MemberStatus) -> MemberStatus:
        """Return the local status `me` as it compares with that of `peer`.

        Unloadable data ranks below any other copy. It still ranks above none, because it may be repaired.
        """
        return me if peer.data.kind is DataKind.NONE else self._failed_starts.without_unloadable_data(me)

    def _evaluate(self, statuses: Mapping[Member, MemberStatus], waited_s: float) -> StartAs | DelayStart:
        try:
            me = self._status.current()
        except (OSError, NodeTableError) as error:
            # A replica without a primary accepts no writes, so there is no need to wait for the disk.
            return StartAs(f"cannot read the data directory ({error}); see the server's log", warning=True)
        for peer in statuses.values():
            me = self.status_for(me, peer)
        verdict = self._mode.start_as(me, statuses, waited_s)
        if self._desired.has_source:
            attached = (member for member, peer in statuses.items() if peer.is_designated and peer.linked)
            return StartAs("the instance replicates a source", min(attached, default=None))
        return verdict

    def _prepare(self, verdict: StartAs, set_aside: str = "") -> None:
        env = self._environment
        primary = None if verdict.replica_of is None else self._desired.address_of(verdict.replica_of)
        announce_external_address(env, self._desired.current)
        render.set_start_role(env, primary, writable=verdict.writable)
        sentinels = acl.desired_sentinel_hashes(env)
        render.write(env, starting=True)
        acl.record_sentinel_hashes(env, sentinels)
        self._failed_starts.record_permit(set_aside=set_aside)
