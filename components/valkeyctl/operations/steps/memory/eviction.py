"""The step before a rollout to a lower memory limit: the data must be small enough for the new Pods to load.

The agents apply the lower `maxmemory` to the old Pods, whose servers then evict keys gradually. A server ignores
`maxmemory` while it loads, and an AOF still holds the evicted keys, followed by their deletion. So every AOF is
rewritten after the eviction, also if the user deleted the keys. An RDB file is saved when the server stops.
"""

from valkeyctl.dataplane.cluster.slots.capacity import OVERFULL_RATIO
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Milestone
from valkeyctl.dataplane.directives.eviction import DEFAULT_POLICY, MAXMEMORY_POLICY
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.memory_budget import MemoryBudget, limit_for
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.pods.workloads import revision_of, template_of
from valkeyctl.operations.inputs.session import AnySession
from valkeyctl.operations.observe.limits import format_limit, is_lower, limits_of, maxmemory_of, read_limits
from valkeyctl.operations.observe.servers import ServerMemory, read_servers
from valkeyctl.operations.steps.aof_rewrite import AofRewriter
from valkeyctl.operations.steps.updater import UpdateContext


def prepare_lower_limit(session: AnySession, context: UpdateContext) -> None:
    """Wait for evictions and rewrite the AOFs, if Pods are about to get a lower memory limit. Idempotent.

    A member without a current copy is skipped, because the rollout may be what repairs it.

    Raises:
        BlockedError: The data cannot shrink enough, or an AOF rewrite failed.
        DeadlineExceededError: Nothing progressed within the update's timeout.
        KubeError: A Kubernetes request failed.
    """
    templates = [template_of(workload) for workload in session.discovery.workloads()]
    # The workloads of shards that are being removed keep their old template.
    desired = (one for one in templates if revision_of(one) == session.desired.workload_revision)
    limit = limits_of(next(desired, {})).actual
    if limit is None:
        return
    # If admission lowers the limit in the template, even an up-to-date Pod has a higher one in its spec.
    shrinking = {
        member
        for member, old in read_limits(session.discovery).items()
        if old.revision != session.desired.workload_revision and is_lower(limit, old.spec)
    }
    if not shrinking:
        return
    deadline = context.reporter.deadline
    pending = ""
    with ConnectionPool(session.dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
        step = _Preparation(session, context, pool, limit, shrinking)
        for _ in Poll("the data to fit the lower limit", deadline, POLL_S):
            if not (pending := step.advance()):
                return
            context.check_interrupted()
            context.progress(pending)
    raise DeadlineExceededError(
        step.failure,
        cause=f"{deadline.timeout_message}, {pending}",
        remedy="Check the logs with `valkeyctl logs`, and run `pulumi up` again.",
    )


class _Preparation:
    """The progress of `prepare_lower_limit`. `shrinking` are the members whose Pods have a limit above `limit`."""

    def __init__(
        self, session: AnySession, context: UpdateContext, pool: ConnectionPool, limit: int, shrinking: set[Member]
    ) -> None:
        self.failure = f"cannot replace Pods with a memory limit of {format_limit(limit)}"
        self._session = session
        self._pool = pool
        self._shrinking = shrinking
        self._deadline = context.reporter.deadline
        self._loadable = MemoryBudget(limit).throttle_at
        maxmemory = maxmemory_of(session.desired.live_settings) or limit
        self._evicted_at = min(self._loadable, int(OVERFULL_RATIO * maxmemory))
        self._rewriter = AofRewriter(pool, self._deadline, self.failure)
        #: The members that have responded and still have work to do. One missed reply must not end the wait for them.
        self._awaited: set[Member] = set()

    def advance(self) -> str:
        """Observe the servers, start the next AOF rewrites, and return what is pending, or "" when done."""
        endpoints = {member: one for member, one in self._session.discovery().items() if member in self._shrinking}
        servers = read_servers(self._pool, endpoints)
        if silent := sorted(self._awaited & endpoints.keys() - servers.keys()):
            return f"waiting for {silent[0]} to respond"
        if evicting := [member for member, server in servers.items() if self._is_evicting(member, server)]:
            self._awaited = set(evicting)
            return f"waiting for {evicting[0]} to evict keys"
        stale = self._rewriter.advance(servers, endpoints)
        self._awaited = set(stale)
        return f"waiting for {stale[-1]} to rewrite its AOF" if stale else ""

    def _is_evicting(self, member: Member, server: ServerMemory) -> bool:
        memory = server.memory
        # A replica follows its primary's deletions, and its own overhead differs.
        threshold = self._evicted_at if server.is_primary else self._loadable
        if memory.used <= threshold:
            return False
        policy = self._session.desired.live_settings.get(MAXMEMORY_POLICY) or DEFAULT_POLICY
        if server.is_primary and not memory.can_evict(policy):
            raise BlockedError(
                self.failure,
                cause=f"{member} uses {format_bytes(memory.used)}, and `{policy}` has no key to evict",
                remedy=f"Set `resources.limits.memory` to at least {format_limit(limit_for(memory.used))} and raise "
                "`config.maxmemory` if it is set, or delete keys. Then run `pulumi up` again.",
            )
        self._deadline.record(member, Milestone.KEYS_EVICTED, -memory.used)
        return True
