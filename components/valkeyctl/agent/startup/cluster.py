"""The start policy of a cluster. Any files are moved aside by the server container, which alone can write to them."""

import time
from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from valkeyctl.agent.config import render
from valkeyctl.agent.failover.cluster.startup_rules import (
    MembershipState,
    Start,
    classify_membership,
    decide,
    is_replica_of,
    knows_other_shards,
)
from valkeyctl.agent.failover.cluster.upstream import UpstreamVerifier
from valkeyctl.agent.files import read_text, replace_file
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S, Peers
from valkeyctl.agent.peers.desired_state import read_mounted_state
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.datadir import NODE_TABLE, NodeTableError, node_table_as_replica
from valkeyctl.agent.startup.gate import RETRY_S, StartDecision, StartPolicy, announce_external_address
from valkeyctl.agent.timeouts import DelayStart
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import AOF_KINDS, DataKind
from valkeyctl.dataplane.view import Role

STATUS_MAX_AGE_S = 1.0
"""Seconds for which a peer's status, and a decision based on it, stays valid."""


class ClusterStartPolicy(StartPolicy):
    """The `StartPolicy` that checks the node's membership and applies the cluster's startup rules."""

    def __init__(self, local: LocalMember, status: StatusReporter, peers: Peers, upstream: UpstreamVerifier) -> None:
        super().__init__(local, status)
        self._peers = peers
        self._upstream = upstream
        self._received: dict[Member, tuple[float, MemberStatus]] = {}
        """The peers' statuses since the last start request, each with the monotonic time of the query."""

    def decide(self, waited_s: float) -> StartDecision:
        """Query the peers and apply the startup rules."""
        repair_reason = self._check_repair(waited_s)
        verdict = self._evaluate(waited_s)
        if isinstance(verdict, DelayStart):
            return StartDecision(str(verdict))
        keeps_files = not verdict.as_new_node and not verdict.without_data
        if keeps_files and repair_reason:
            return StartDecision(repair_reason, warning=True)
        return StartDecision(str(verdict), partial(self._prepare, verdict), verdict.warning, STATUS_MAX_AGE_S)

    def on_request(self) -> None:
        """Count the previous start if it failed, and discard the peers' statuses."""
        super().on_request()
        self._received = {}

    def on_exit(self) -> None:
        """Notify the replicas as soon as the local primary has exited, so that one of them can take over."""
        me = self._status.current_or_placeholder()
        if me.role is Role.PRIMARY and me.may_hold_keys:
            self._peers.query([node.member for node in me.shard_replicas if node.member], PEER_TIMEOUT_S)

    def status_for(self, me: MemberStatus, peer: MemberStatus) -> MemberStatus:
        """Return the local status `me` as it may be sent to `peer`.

        A replica may take over when it sees `held`, so the guarantee is recorded first. If the guarantee cannot be
        given, the status reports a loading server instead.
        """
        # A peer without a node ID may be a replica whose agent cannot build its status yet.
        may_act = peer.running and (is_replica_of(peer, me.node_id) or not peer.node_id)
        if not me.held or not may_act:
            return self._ranked_as(Role.REPLICA, me)
        try:
            if self._local.failsafe.guarantee():
                return self._ranked_as(Role.PRIMARY, me)
        except OSError as error:
            self._log.error("gate", f"not allowing a takeover: cannot record the failsafe guarantee: {error}")
        return replace(me, held=False, server=ProcessState.LOADING)

    def _ranked_as(self, role: Role, me: MemberStatus) -> MemberStatus:
        """Omit unloadable data if `me` has this role, so that no other member of the shard waits for it."""
        return self._failed_starts.without_unloadable_data(me) if me.role is role else me

    def _evaluate(self, waited_s: float) -> Start | DelayStart:
        rules = self._local.files.startup_rules()
        try:
            on_disk = self._status.current()
        except (OSError, NodeTableError) as error:
            # An unreadable disk is not an empty one, and the next read may succeed.
            reason = f"cannot read the data directory ({error})"
            if waited_s < rules.disk_s:
                return DelayStart(reason, rules.disk_s)
            return Start(f"{reason}; see the server's log")
        me = self._ranked_as(Role.PRIMARY, on_disk)
        if on_disk.data.kind in AOF_KINDS:
            # A damaged AOF ranks as no data, but the server cannot start empty from it. Do not delay its repair.
            rules = replace(rules, without_aof_s=rules.absent_s)
        statuses = self._query_peers(me, waited_s)
        with_cached = self._recent.with_cached(statuses)
        membership = classify_membership(me, statuses)
        if membership is MembershipState.FORMER:
            return Start("the data on disk belongs to a former member and is set aside", warning=True, as_new_node=True)
        desired = read_mounted_state(self._environment)
        has_empty_volume = desired is not None and desired.persistent and on_disk.data.kind is DataKind.NONE
        verdict = decide(me, statuses, waited_s, timeouts=rules, has_empty_volume=has_empty_volume)
        if isinstance(verdict, Start) and not verdict.release_slots and len(with_cached) > len(statuses):
            cached_verdict = decide(me, with_cached, waited_s, timeouts=rules, has_empty_volume=has_empty_volume)
            if isinstance(cached_verdict, DelayStart) or cached_verdict.as_new_node:
                verdict = cached_verdict
        if membership is MembershipState.UNKNOWN and isinstance(verdict, Start) and waited_s < rules.membership_s:
            return DelayStart("no peer has confirmed yet that this node is still in the cluster", rules.membership_s)
        if isinstance(verdict, DelayStart) or not self._failed_starts.may_set_aside:
            return verdict
        return replace(verdict, without_data=verdict.release_slots or _has_serving_primary(me, statuses))

    def _query_peers(self, me: MemberStatus, waited_s: float) -> Mapping[Member, MemberStatus]:
        """Query the relevant peers, and return the statuses received for this request that are still valid.

        Besides the shard's replicas, this queries the primaries of other shards, which know whether this node is still
        a member and whether its slots have newer owners. Those owners are queried too, even if the local `nodes.conf`
        does not list them.

        A replica only needs one peer to confirm its membership, so its first query is limited to its own shard.
        Otherwise each Pod of a rollout would query every shard.
        """
        has_no_claim = me.role is Role.REPLICA or not me.may_hold_keys
        if has_no_claim and not knows_other_shards(me) and not self._failed_starts.may_set_aside:
            return {}
        requested_at = time.monotonic()
        received = self._received
        replicas = {node.member for node in me.shard_replicas}
        claimants = {node.member for _, status in received.values() for node in status.claims if node.slots & me.slots}
        others = {node.member for node in me.owners} | claimants - {me.member}
        if me.role is Role.REPLICA and waited_s < RETRY_S:
            others = {member for member in others if member and member.shard == me.member.shard}
        fresh = {member for member, (at, _) in received.items() if requested_at - at <= STATUS_MAX_AGE_S / 2}
        to_query = [member for member in replicas | (others - fresh) if member]
        for member, status in self._peers.query(to_query, PEER_TIMEOUT_S).items():
            received[member] = (requested_at, status)
        now = time.monotonic()
        return {member: status for member, (at, status) in received.items() if now - at <= STATUS_MAX_AGE_S}

    def _prepare(self, verdict: Start) -> None:
        # `start.sh` installs this file at every start, so one from an earlier start must not remain.
        (self._environment.run / NODE_TABLE).unlink(missing_ok=True)
        self._upstream.check_before_start("" if verdict.as_new_node else self._node_table(verdict))
        announce_external_address(self._environment, read_mounted_state(self._environment))
        render.write(self._environment, starting=True)
        unloadable = self._failed_starts.description if verdict.without_data else ""
        self._failed_starts.record_permit(
            set_aside="the server starts as a new node" if verdict.as_new_node else unloadable
        )

    def _node_table(self, verdict: Start) -> str:
        """Return the node table that the server will start with.

        If the node cedes its slots or its data is set aside, the table is also written for the container to install.
        """
        data = self._environment.data
        table = (
            node_table_as_replica(data, verdict.new_primary_id)
            if verdict.release_slots
            else read_text(data / NODE_TABLE)
        )
        if verdict.release_slots or verdict.without_data:
            replace_file(self._environment.run / NODE_TABLE, table.encode())
        return table


def _has_serving_primary(me: MemberStatus, statuses: Mapping[Member, MemberStatus]) -> bool:
    """Return whether this member is a replica whose primary is serving."""
    return me.role is Role.REPLICA and any(
        peer.node_id == me.primary_id and peer.server is ProcessState.UP and peer.may_hold_keys
        for peer in statuses.values()
    )
