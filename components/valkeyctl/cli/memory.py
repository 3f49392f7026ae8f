"""The conditions about memory that only `valkeyctl status` reports.

They are deliberately not part of the data plane's report: the instance still matches its spec, and the amount of data
must not make `pulumi up` fail or detect drift.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget, limit_for
from valkeyctl.dataplane.model import Member, one_line, pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.sentinel.model import SentinelView
from valkeyctl.dataplane.view import Condition, NodeView, Role, Status, join_truncated
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, age_s, path_of
from valkeyctl.kube.labels import SERVER_CONTAINER, MemoryEvent
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.observe.limits import PodLimits, format_limit, is_lower
from valkeyctl.operations.steps.memory.stall import SMALL_BYTES, stall_warning

MEMORY_HEADROOM = "MemoryHeadroom"
CROWDED_SHARE = 0.85
"""The share of the limit above which resident memory uses up what the budget keeps for copy-on-write."""
_REPORTED: Mapping[str, str] = {
    MemoryEvent.CHILD_ENDED: "",
    MemoryEvent.SYNC_DELAYED: ". Check the network, CPU and volume of that replica, or raise `resources.limits.memory`",
    MemoryEvent.LOWERED: ". Keys may be evicted or writes rejected. Raise `resources.limits.memory`",
    MemoryEvent.DISCONNECTED: ". Use smaller requests and replies and read them, or raise `resources.limits.memory`",
}
"""The Events of the memory guard that are reported, and the fix that their message lacks."""
RECENT_S = 600
"""Seconds for which an action of the memory guard is reported."""
_EXECUTABLE_BYTES = 8 * MIB
"""The part of the resident memory that the executable and its libraries take. The kernel can reclaim it."""


def memory_conditions(outcomes: Iterable[object]) -> tuple[Condition, ...]:
    """Return a false MemoryAvailable condition if a primary rejects writes for lack of memory, and otherwise ().

    `outcomes` has the result for each member.
    """
    full = [
        (server.member, server.memory)
        for server in outcomes
        if isinstance(server, NodeView | ServerView) and server.role is Role.PRIMARY
        if server.memory is not None and server.memory.rejects_writes
    ]
    if not full:
        return ()
    usage = join_truncated(
        f"{member} uses {format_bytes(memory.counted, of=memory.limit)} of its `maxmemory`" for member, memory in full
    )
    message = (
        f"{usage}, and `{full[0][1].policy}` makes it reject writes with OOM. Raise "
        "`resources.limits.memory` or `config.maxmemory`, or delete keys"
    )
    return (Condition("MemoryAvailable", Status.FALSE, "MaxmemoryReached", message),)


def sentinel_memory_conditions(outcomes: Iterable[object]) -> tuple[Condition, ...]:
    """Return a false SentinelMemorySufficient condition if a Sentinel has evicted clients, and otherwise ().

    `outcomes` has the result for each member. The condition lasts until that Sentinel restarts, which a new limit
    causes. Clients that were too many once will be too many again in the next drain.
    """
    evictions = [
        f"{sentinel.member} has closed {pluralize(sentinel.evicted_clients, 'connection')} since it started"
        for sentinel in outcomes
        if isinstance(sentinel, SentinelView) and sentinel.evicted_clients
    ]
    if not evictions:
        return ()
    message = (
        f"{join_truncated(evictions)}, because the buffers of all clients exceeded `maxmemory-clients`. Such clients "
        "may miss a failover. Raise `sentinel.resources.limits.memory` (`resources.limits.memory` of a "
        "`ValkeySentinel`) to 256Mi per 1,500 clients"
    )
    return (Condition("SentinelMemorySufficient", Status.FALSE, "ClientsEvicted", message),)


def read_pod_warnings(discovery: MemberDiscovery) -> list[Object]:
    """List the warning Events of the namespace's Pods. Raises KubeError."""
    query = {"fieldSelector": "type=Warning,involvedObject.kind=Pod"}
    return discovery.api.items(path_of("v1", "events", discovery.namespace), query)


def guard_conditions(discovery: MemberDiscovery, dialer: Dialer, outcomes: Iterable[object]) -> Iterator[Condition]:
    """Yield false conditions for the recent actions of the memory guard, and for a stall that it would cause.

    Raises KubeError, unless only the Events cannot be read.
    """
    servers = [one for one in outcomes if isinstance(one, NodeView | ServerView)]
    latest: dict[str, str] = {}
    with suppress(KubeError):
        events = read_pod_warnings(discovery)
        pods = {server.endpoint.pod for server in servers}
        for event in sorted(events, key=lambda one: str(one.get("lastTimestamp"))):
            is_ours = event.get("reason") in _REPORTED and event["involvedObject"].get("name") in pods
            if is_ours and (seconds := age_s(event.get("lastTimestamp"))) < RECENT_S:
                latest[event["reason"]] = f"{seconds:.0f} s ago, {one_line(str(event.get('message')), 500)}"
    for reason, message in latest.items():
        yield Condition("MemorySufficient", Status.FALSE, reason, message + _REPORTED[reason])
    is_large = any(server.memory and server.memory.data >= SMALL_BYTES for server in servers)
    if is_large and (warning := stall_warning(discovery, dialer)):
        yield Condition("MemoryForFullSync", Status.FALSE, "WritesWouldStall", warning)


def limit_conditions(
    limits: Mapping[Member, PodLimits], outcomes: Mapping[Member, object], pods: Sequence[PodState]
) -> Iterator[Condition]:
    """Yield false conditions for memory limits that differ from the spec, or that leave too little headroom."""
    differing: dict[PodLimits, list[Member]] = {}
    for member, limit in sorted(limits.items()):
        # Kubernetes rounds a quantity such as 1.2Gi up to whole bytes, and the spec rounds it down.
        if abs((limit.actual or 0) - (limit.spec or 0)) > 1:
            differing.setdefault(PodLimits(limit.spec, limit.actual), []).append(member)
    for limit, members in differing.items():
        yield _difference(limit, members)
    killed = {
        pod.member for pod in pods if pod.container == SERVER_CONTAINER and (pod.recent_oom_kill or pod.out_of_memory)
    }
    crowded: dict[str, int] = {}
    for member, limit in sorted(limits.items()):
        server = outcomes.get(member)
        memory = server.memory if isinstance(server, NodeView | ServerView) else None
        if limit.actual and (found := _headroom_problem(limit.actual, memory, was_killed=member in killed)):
            crowded[f"{member} {found[0]}"] = limit_for(found[1])
    if crowded:
        advice = f"Raise the memory limit to {format_limit(max(crowded.values()))}, or lower `config.maxmemory`"
        yield Condition(MEMORY_HEADROOM, Status.FALSE, "NearLimit", f"{join_truncated(crowded)}. {advice}")


def _difference(limit: PodLimits, members: Sequence[Member]) -> Condition:
    actual, spec = (format_limit(size) if size else "none" for size in (limit.actual, limit.spec))
    reason = "HigherThanSpec"
    effect = "A higher limit does not raise `maxmemory`; set `resources.limits.memory`"
    if is_lower(limit.actual, limit.spec):
        reason = "LowerThanSpec"
        effect = "`maxmemory` follows the lower limit"
    subject = f"{members[0]}{f' and {len(members) - 1} more' if members[1:] else ''}"
    message = f"the memory limit of {subject} is {actual}, and the spec has {spec}. {effect}"
    return Condition("MemoryLimitAsSpecified", Status.FALSE, reason, message)


def _headroom_problem(limit: int, memory: Memory | None, *, was_killed: bool) -> tuple[str, int] | None:
    """Return why the limit is too low, and the bytes that a sufficient limit must have room for, or None."""
    if was_killed:
        return f"was OOM-killed at its limit of {format_limit(limit)}", limit
    if memory is None:
        return None
    budget = MemoryBudget(limit, memory.limit)
    crowded_at = budget.throttle_at if budget.has_forkless_share else CROWDED_SHARE * limit
    if memory.resident - _EXECUTABLE_BYTES > crowded_at:
        return f"uses {memory.resident / limit:.0%} of its limit", max(memory.resident, memory.limit)
    if memory.limit > budget.throttle_at:
        return f"has a `maxmemory` of {memory.limit / limit:.0%} of its limit", memory.limit
    return None
