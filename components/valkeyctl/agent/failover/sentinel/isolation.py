"""The fencing of a primary that the Sentinels may replace without its knowledge (ADR 16).

A failover needs enough Sentinels and a replica. A primary that still reaches the Sentinels, or all other members,
would learn of one. A primary that reaches neither demotes itself, and `SentinelMode` assigns its role afterward.

If one Kubernetes node or zone has most Sentinels, its loss would demote a healthy primary. With that placement, the
primary also consults the API server (`tiebreak`).
"""

from collections.abc import Collection
from contextlib import closing

from valkeyctl.agent.failover.sentinel.promotion_block import API_TIMEOUT_S, PromotionBlock
from valkeyctl.agent.failover.sentinel.sentinels import SentinelSet
from valkeyctl.agent.failover.sentinel.tiebreak import uses_tiebreaker, votes_for_failover
from valkeyctl.agent.failover.switchover import POLL_TIMEOUT_S
from valkeyctl.agent.local_member import POLL_WAIT_S, LocalMember, PodEvents
from valkeyctl.agent.member_status import PeerStatuses
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.client import ServerLink
from valkeyctl.agent.server.state import ServerPhase, ServerState, in_sync_replicas
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import listed_replicas
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.clients import demote
from valkeyctl.dataplane.replication.model import NO_PRIMARY
from valkeyctl.dataplane.wait import CLOCK, Clock
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.endpointslices import pods_in, slice_path
from valkeyctl.kube.labels import primary_service_name
from valkeyctl.kube.records.desired_state import SentinelConfig

ACK_OVERDUE_S = 2.0
"""Seconds without an acknowledgment after which a replica may be cut off. Replicas acknowledge once a second."""
MIN_ISOLATION_S = 3.0
"""Minimum seconds for which every query must fail, so that a busy machine does not count as a partition."""
REPLY_MAX_AGE_S = 1.0
"""Seconds for which the replies to another thread's query to the Sentinels are reused."""
TIMED_OUT_REPLY_MAX_AGE_S = 2.5
"""The longer limit once the server is isolated. A new query would run into its timeout, and delay the demotion."""
MAX_LINK_DOWN_PERIODS = 10
"""Sentinel promotes no replica whose link was already down for this many times `down-after-milliseconds`."""
SOURCE = "sentinels"


def can_fail_over_unseen(sentinels: SentinelConfig, responding: int) -> bool:
    """Return whether the Sentinels that do not respond are enough for a failover. Pure."""
    return len(sentinels.addresses) - responding >= votes_for_failover(sentinels)


def has_possible_successor(missing: Collection[Member], statuses: PeerStatuses) -> bool:
    """Return whether one of the `missing` replicas may have been promoted, given their agents' `statuses`. Pure."""
    return any(member not in statuses or statuses[member].is_primary for member in missing)


def isolation_limit_s(sentinels: SentinelConfig) -> float:
    """Return the seconds from the detection of a partition until the Sentinels may start a failover. Pure."""
    return max(MIN_ISOLATION_S, sentinels.down_after_ms / 1000 - ACK_OVERDUE_S)


class IsolationFence:
    """The loop that demotes an isolated primary, or blocks an isolated replica. Idle while replication works."""

    def __init__(
        self, local: LocalMember, group: ReplicationGroup, sentinels: SentinelSet, clock: Clock = CLOCK
    ) -> None:
        self._local = local
        self._group = group
        self._sentinels = sentinels
        self._clock = clock
        self._isolated_since: float | None = None
        self._without_api_since: float | None = None
        self._syncing_since: dict[Member, float] = {}
        self.promotion_block = PromotionBlock(local, group, sentinels, clock)

    def run(self, worker: Worker) -> None:
        """Call `check` with each poll of the local server until the agent stops."""
        state = self._local.monitor.state
        while worker.keep_running():
            state = self._local.monitor.wait(after=state.number, timeout_s=POLL_WAIT_S)
            self.promotion_block.check(state)
            self.check(state)

    def check(self, state: ServerState) -> None:
        """Demote the server in `state` if every check for `isolation_limit_s` has found it isolated. Never raises."""
        if state.phase is ServerPhase.UNRESPONSIVE:
            return
        self._record_full_syncs(state)
        began_at = self._clock.now()
        spec = self._sentinels.spec
        if spec is None or not self._is_isolated(state, spec):
            self._isolated_since = None
            self._without_api_since = None
            return
        if self._isolated_since is None:
            self._isolated_since = began_at
        is_overdue = began_at - self._isolated_since >= isolation_limit_s(spec)
        if uses_tiebreaker(spec, self._group.dns.locations):
            self._break_tie(spec, began_at, is_overdue=is_overdue)
        elif is_overdue:
            self._demote("they may promote a replica")

    def _break_tie(self, spec: SentinelConfig, began_at: float, *, is_overdue: bool) -> None:
        """Demote the isolated server if `-rw` selects another Pod, or if the API server stays unreachable too.

        `began_at` is the start of this check. `is_overdue` means that the isolation has lasted `isolation_limit_s`.
        The API server must be unreachable for the same duration.
        """
        sent_at = self._clock.now()
        env = self._local.environment
        path = slice_path(env.namespace, primary_service_name(env.instance))
        try:
            selected = pods_in(self._local.api().with_timeout(API_TIMEOUT_S).find(path) or {})
        except KubeError:
            if self._without_api_since is None:
                self._without_api_since = began_at
            elif sent_at - self._without_api_since >= isolation_limit_s(spec):
                self._demote("so is the API server")
            return
        self._without_api_since = None
        # Wait until `is_overdue`, because `-rw` still selects the old primary just after this server's promotion.
        if is_overdue and selected and env.pod not in selected:
            self._demote(f"the primary Service selects {selected[0]}")

    def _record_full_syncs(self, state: ServerState) -> None:
        """Record since when each replica has needed a full sync. A failed attempt does not reset that time."""
        if not state.is_primary:
            self._syncing_since.clear()
            return
        for replica in listed_replicas(state.fields):
            member = self._group.desired.member_at(replica.at.host)
            if member is None:
                continue
            if replica.online:
                self._syncing_since.pop(member, None)
            else:
                self._syncing_since.setdefault(member, self._clock.now())

    def _ineligible_replicas(self, spec: SentinelConfig) -> set[Member]:
        """Return the members that have needed a full sync for so long that the Sentinels would not promote them."""
        cutoff = self._clock.now() - MAX_LINK_DOWN_PERIODS * spec.down_after_ms / 1000
        return {member for member, since in self._syncing_since.items() if since < cutoff}

    def _is_isolated(self, state: ServerState, spec: SentinelConfig) -> bool:
        missing = self._missing_replicas(state) - self._ineligible_replicas(spec)
        # During the rollout to another set of Sentinels, an old Pod lacks their password, so none of them replies.
        is_other_set = set(spec.addresses).isdisjoint(self._local.environment.sentinels)
        if not missing or is_other_set:
            return False
        max_age_s = REPLY_MAX_AGE_S if self._isolated_since is None else TIMED_OUT_REPLY_MAX_AGE_S
        quorum = self._sentinels.queried_since(self._clock.now() - max_age_s)
        if not can_fail_over_unseen(spec, len(quorum.replies)):
            return False
        return has_possible_successor(missing, self._group.peers.query(missing, PEER_TIMEOUT_S))

    def _missing_replicas(self, state: ServerState) -> set[Member]:
        """Return the members that do not acknowledge the server's writes. Empty if fencing does not apply now."""
        desired = self._group.desired
        current = desired.current
        is_monitored = current is not None and current.formed and not desired.has_source
        accepts_writes = state.is_primary and not state.failing_over
        # Never demote during the preStop hook. If all Pods are deleted at once, the hook waits for a new replica to
        # copy the data, and a demoted server would refuse that sync.
        if not is_monitored or not accepts_writes or self._local.in_prestop.is_set():
            return set()
        return set(desired.others) - in_sync_replicas(state, desired.member_at, max_lag_s=ACK_OVERDUE_S).keys()

    def _demote(self, reason: str) -> None:
        monitor = self._local.monitor
        missing = self._missing_replicas(monitor.refresh(POLL_TIMEOUT_S))  # The queries may have taken seconds.
        if not missing:
            return
        try:
            with closing(ServerLink(self._local.connect)) as server:
                demote(server, NO_PRIMARY)
        except ValkeyctlError as error:
            self._local.log.warning(SOURCE, f"cannot demote the isolated server: {error.problem}")
            return
        monitor.request_poll()
        names = ", ".join(map(str, sorted(missing)))
        line = f"demoted self: {names} and most Sentinels are unreachable, and {reason}"
        PodEvents(self._local, SOURCE).warn("PrimaryIsolated", line)
