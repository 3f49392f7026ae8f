"""The entries of the history for each failover and switchover, which the agent of the promoted server writes.

The cluster bus, the Sentinels, the HA loop, `pulumi up` and a user can all promote a replica. Only the promoted server
sees every case, and sees each one once. It also sees when its promotion is undone.
"""

import threading
from contextlib import suppress
from dataclasses import replace

from valkeyctl.agent import history
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.recovery.promotion_counter import CountedPromotion, PromotionCounter, Silence
from valkeyctl.agent.server.client import replication_info
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.api.objects import path_of, terminating
from valkeyctl.kube.leases.primary import API_VERSION
from valkeyctl.kube.leases.reconcile import held_by, is_held_by_agent
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, Promotion

API_TIMEOUT_S = 2.0
_PLANNED = "planned"
_SECOND_PRIMARY = "promoted while the primary accepted writes, as by REPLICAOF NO ONE"
_NO_STREAM = "0" * 40


def classify(
    before: ServerInfo, after: ServerInfo, counted: CountedPromotion | None, *, had_upstream: bool
) -> tuple[EntryKind, str] | None:
    """Return the kind and cause of the promotion between two polls of one server, or None if there was none. Pure.

    A server replaces no primary if it is the first one, or regains a role that no other member has had meanwhile.

    Args:
        had_upstream: The server was configured to replicate another member.
    """
    if counted is not None and counted.primary_failed:
        return EntryKind.FAILOVER, f"the primary failed; its last contact was {counted.since_contact_s:.1f} s earlier"
    # A server that has synchronized and been promoted between two polls has left a stream that no poll has shown.
    streams = (before.fields.get("master_replid"), before.fields.get("master_replid2"), _NO_STREAM)
    has_synced_unseen = after.fields.get("master_replid2", _NO_STREAM) not in streams
    if counted is not None or has_synced_unseen:
        return EntryKind.SWITCHOVER, _PLANNED
    if had_upstream:
        return EntryKind.FAILOVER, "the primary was unreachable before the new one could synchronize with it"
    return None


class PromotionRecorder:
    """A listener of the monitor that counts and records the promotions of the local server.

    `group` is the replication group, or None in a cluster.
    """

    def __init__(self, local: LocalMember, silence_s: Silence, group: ReplicationGroup | None = None) -> None:
        self._local = local
        self._env = local.environment
        self._group = group
        self._counter = PromotionCounter(silence_s, group)
        self._previous = ServerInfo({})
        self._upstream: Member | None = None
        self._left_stream = ""  # The replication ID of the primary that the local server has last replaced.

    def on_poll(self, state: ServerState) -> None:
        """Process a poll of the local server. Sends no request to the API server."""
        counted = self._counter.count(state)
        if not state.serving:
            return
        before = self._previous
        self._previous = state
        is_same_process = state.run_id == before.run_id
        old_primary = self._upstream if is_same_process else None
        if state.is_replica:
            # An election may point the replica elsewhere first, so only a working link replaces the known primary.
            self._upstream = self._upstream_in(state) if state.link_up or old_primary is None else old_primary
            self._check_demotion(state)
            return
        self._upstream = None
        # `CLUSTER RESET` also makes a replica a primary, but of no cluster.
        if not is_same_process or state.not_ready_reason:
            return
        if promotion := classify(before, state, counted, had_upstream=old_primary is not None):
            self._left_stream = state.fields.get("master_replid2", "")
            self._record(*promotion, old_primary)

    def _check_demotion(self, replica: ServerState) -> None:
        """Record a return to the stream that the promotion had left. That takes a full sync, which discards all since.

        After a failover or switchover, the server instead gets a new stream, which continues its own.
        """
        if not self._left_stream or not replica.linked:
            return
        if replica.fields.get("master_replid") == self._left_stream:
            env = self._env
            primary = "the former primary" if self._upstream is None else pod_name(env.instance, self._upstream)
            message = (
                f"shard {env.member.shard}: {pod_name(env.instance, env.member)} replicates {primary} again; "
                "any writes that it accepted as a second primary are lost"
            )
            history.record(self._local, EntryKind.DEMOTION, message)
        self._left_stream = ""

    def _upstream_in(self, state: ServerState) -> Member | None:
        if self._group is None:
            names = state.primary_line.address.split(",")[1:]
            member = self._env.member_of(names[0]) if names else None
        else:
            member = self._group.desired.member_at(state.upstream.host if state.upstream else None)
        return None if member == self._env.member else member

    def _record(self, kind: EntryKind, cause: str, old_primary: Member | None) -> None:
        env = self._env
        old_name = "" if old_primary is None else pod_name(env.instance, old_primary)
        promotion = Promotion(env.member.shard, old_name, pod_name(env.instance, env.member))
        entry = HistoryEntry(kind, cause, history.author_of(self._local), promotion)
        threading.Thread(target=self._store, args=(entry, old_primary), name=history.SOURCE, daemon=True).start()

    def _store(self, entry: HistoryEntry, old_primary: Member | None) -> None:
        local = self._local.with_own_api()
        if entry.kind is EntryKind.SWITCHOVER and old_primary is not None:
            if self._accepts_writes(old_primary):
                entry = replace(entry, kind=EntryKind.FAILOVER, message=_SECOND_PRIMARY)
            elif occasion := _occasion(local, old_primary):
                entry = replace(entry, message=f"{_PLANNED}, {occasion}")
        history.store(local, entry)

    def _accepts_writes(self, member: Member) -> bool:
        """Return whether another member of a group is still an unfenced primary, as after `REPLICAOF NO ONE` here."""
        if self._group is None:
            return False
        with suppress(OSError, MalformedReplyError), self._group.connect_to_current(member) as link:
            server = replication_info(link)
            return server.is_primary and not server.failing_over
        return False


def _occasion(local: LocalMember, old_primary: Member) -> str:
    """Return the operation that is running during a switchover, or "" if the API server shows none."""
    env = local.environment
    with suppress(ValkeyctlError):
        api = local.api().with_timeout(API_TIMEOUT_S)
        if any(map(terminating, env.discovery(api, [old_primary]).pods())):
            return "while the primary's Pod was being deleted"
        lease = api.get(path_of(API_VERSION, "leases", env.namespace, env.instance))
        if not is_held_by_agent(lease) and (holder := held_by(lease)):
            return f"during {holder}"
    return ""
