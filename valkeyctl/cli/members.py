"""The table rows of members and Sentinels, and warnings about memory and certificates."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.agent.source.report import SourceReport
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Address, Spec
from valkeyctl.dataplane.progress import format_bytes
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.sentinel.model import Sentinel, SentinelView
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.tls import verify_certificates
from valkeyctl.dataplane.view import Absent, Condition, NodeView, Role, Status, View, join_truncated
from valkeyctl.kube.client import Api
from valkeyctl.kube.pod_diagnosis import pod_remarks, unreachable_reason
from valkeyctl.kube.pods import PodState
from valkeyctl.kube.replication import ReplicationObservation
from valkeyctl.kube.secrets import read_certificates

# ----------------------------------------------------------------------------------------------------------------------
# The rows of the tables in `valkeyctl status`.


@dataclass(frozen=True)
class MemberOverview:
    """One Pod and its server. Sizes are in bytes, and None if unknown.

    Attributes:
        lag: The replication lag of a replica.
        used_memory: The memory that counts toward `max_memory`.
        max_memory: The server's `maxmemory`, or 0 if it has no limit.
    """

    pod: str
    role: str
    slots: str = ""
    lag: int | None = None
    keys: int | None = None
    node: str = ""
    zone: str = ""
    version: str = ""
    problem: str = ""
    shard: int = 0
    used_memory: int | None = None
    max_memory: int | None = None


@dataclass(frozen=True)
class SentinelOverview:
    """One Sentinel. `node` and `zone` are "" if its Pod is unknown.

    Attributes:
        watches: The member (or address) that it considers the primary, or "" if it does not monitor the group.
        others: The number of other Sentinels that it knows, or None if it does not respond.
    """

    pod: str
    watches: str = ""
    others: int | None = None
    node: str = ""
    zone: str = ""
    version: str = ""
    problem: str = ""


@dataclass(frozen=True)
class SourceOverview:
    """The server outside the instance that it replicates.

    Attributes:
        link: `up`, `down`, or `unknown` if the agent that replicates the source does not respond.
        lag: The bytes that are not replicated yet, or None if unknown.
        server: The source's product and version, or "" if it does not respond.
        idle_seconds: The seconds since the source last accepted a write, as far as the agent has observed it.
    """

    address: str
    link: str = "unknown"
    lag: int | None = None
    server: str = ""
    keys: int | None = None
    idle_seconds: int | None = None
    problem: str = ""


def source_overview(address: Address, report: SourceReport | None) -> SourceOverview:
    """Return the overview of the source at `address`, from the report of the agent that replicates it."""
    if report is None:
        return SourceOverview(str(address))
    overview = SourceOverview(str(address), "up" if report.linked else "down", problem=str(report.problem or ""))
    if not report.server:
        return overview
    return replace(
        overview, lag=report.lag_bytes, server=report.server, keys=report.keys, idle_seconds=int(report.idle_s)
    )


# ----------------------------------------------------------------------------------------------------------------------
# The construction of the rows.

NOT_IN_SPEC = "no longer in the spec: the next `pulumi up` deletes it"


def cluster_rows(spec: Spec, view: View, pods: Sequence[PodState], zones: Mapping[str, str]) -> list[MemberOverview]:
    """Return the rows of a cluster's desired members, followed by those that a scale-in removes."""
    by_member = {pod.member: pod for pod in pods}
    offsets = {node.node_id: node.offset for node in view.nodes.values()}
    rows: list[MemberOverview] = []
    for member in (*spec.members, *spec.leaving):
        node = view.outcomes.get(member)
        row = _member_row(by_member[member], node, zones, [NOT_IN_SPEC] if member in spec.leaving else [])
        if isinstance(node, NodeView):
            lag = _lag(offsets.get(node.primary_id), node.offset) if node.role is Role.REPLICA else None
            row = replace(row, slots=str(node.slots) if node.slots else "", lag=lag)
        rows.append(row)
    return rows


def replication_rows(
    observed: ReplicationObservation, pods: Sequence[PodState], zones: Mapping[str, str]
) -> list[MemberOverview]:
    """Return the rows of a replication group's members, ordered by ordinal."""
    by_member = {pod.member: pod for pod in pods}
    state = ReplicationState(observed.spec, observed.view)
    primary = decide_primary(state).primary
    rows: list[MemberOverview] = []
    for member in observed.spec.members:
        server = observed.view.outcomes.get(member)
        problems: list[str] = []
        lag = None
        if isinstance(server, ServerView) and primary is not None and server is not primary:
            if server.role is Role.PRIMARY:
                problems.append(f"a second primary besides {primary.member}")
            elif state.upstream_of.get(member) != primary.member:
                problems.append(f"replicates {server.upstream}")
            else:
                lag = _lag(primary.history.offset, server.history.offset)
        rows.append(replace(_member_row(by_member[member], server, zones, problems), lag=lag))
    return rows


def _member_row(pod: PodState, outcome: object, zones: Mapping[str, str], problems: Sequence[str]) -> MemberOverview:
    """Build the columns that all topologies have. `outcome` is the result of querying the member's server."""
    row = MemberOverview(pod.pod, "", node=pod.node, zone=zones.get(pod.node, ""), shard=pod.member.shard)
    if not isinstance(outcome, NodeView | ServerView):
        role = "absent" if pod.phase == "Absent" else "unreachable"
        return replace(row, role=role, problem="; ".join(filter(None, (*problems, unreachable_reason(pod, outcome)))))
    problems = [*problems, *pod_remarks(pod)]
    if outcome.role is Role.REPLICA and outcome.link is not None and not outcome.link.up:
        problems.append("full sync in progress" if outcome.link.syncing else "replication link down")
    if outcome.memory is not None:
        row = replace(row, used_memory=outcome.memory.counted, max_memory=outcome.memory.limit)
    return replace(row, role=str(outcome.role), keys=outcome.keys, version=outcome.version, problem="; ".join(problems))


def _lag(primary_offset: int | None, offset: int) -> int | None:
    return None if primary_offset is None else max(primary_offset - offset, 0)


def sentinel_rows(
    observed: ReplicationObservation, pods: Sequence[PodState], zones: Mapping[str, str]
) -> tuple[SentinelOverview, ...]:
    """Return the table rows of the desired Sentinels, ordered by ordinal, or () if the group has none."""
    if observed.sentinel_access is None or observed.sentinel_view is None:
        return ()
    state = SentinelState(observed.sentinel_access.spec, observed.sentinel_view)
    by_member = {pod.member: pod for pod in pods}
    return tuple(
        _sentinel_row(state, sentinel, by_member.get(sentinel) or _unknown_pod(state, sentinel), zones)
        for sentinel in state.spec.members
    )


def _unknown_pod(state: SentinelState, sentinel: Sentinel) -> PodState:
    """Return a placeholder Pod for a Sentinel that is known only by address, which stands in for the Pod name."""
    outcome = state.view.outcomes.get(sentinel)
    return PodState(
        sentinel, str(sentinel) if outcome is None or isinstance(outcome, Absent) else outcome.endpoint.pod, "Unknown"
    )


def _sentinel_row(
    state: SentinelState, sentinel: Sentinel, pod: PodState, zones: Mapping[str, str]
) -> SentinelOverview:
    outcome, zone = state.view.outcomes.get(sentinel), zones.get(pod.node, "")
    if not isinstance(outcome, SentinelView):
        return SentinelOverview(pod.pod, node=pod.node, zone=zone, problem=unreachable_reason(pod, outcome))
    monitored = outcome.monitored
    primary = state.member_at(monitored.address) if monitored else None
    problems = [
        *pod_remarks(pod),
        *([] if monitored else ["does not monitor this group"]),
        *(["reports the primary as down"] if monitored and monitored.down else []),
        *(["failover in progress"] if monitored and monitored.failing_over else []),
        *([f"no quorum: {outcome.quorum_error}"] if monitored and not outcome.reaches_quorum else []),
        *(["in TILT mode"] if outcome.in_tilt else []),
    ]
    return SentinelOverview(
        pod.pod,
        str(primary or (monitored.address if monitored else "")),
        len(outcome.others),
        node=pod.node,
        zone=zone,
        version=outcome.version,
        problem="; ".join(problems),
    )


# ----------------------------------------------------------------------------------------------------------------------
# The warning about primaries that reject writes because they have reached `maxmemory`.


def memory_conditions(outcomes: Iterable[object]) -> tuple[Condition, ...]:
    """Return a false MemoryAvailable condition if a primary rejects writes for lack of memory, and otherwise ().

    `outcomes` has the result for each member. The condition is deliberately not part of the data plane's report: the
    instance still matches its spec, and the amount of data must not make `pulumi up` fail or detect drift.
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


# ----------------------------------------------------------------------------------------------------------------------
# The warning about TLS certificates. It checks the Secret; servers keep the certificates that they have loaded.


def certificate_conditions(api: Api, namespace: str, secret: str | None) -> tuple[Condition, ...]:
    """Return a false CertificateValid condition if the Secret's certificate is unusable or expires soon, else ()."""
    if not secret:
        return ()
    try:
        check = verify_certificates(read_certificates(api, namespace, secret))
    except ValkeyctlError:
        return ()  # Reported elsewhere if it prevents querying the servers.
    if check.problem:
        message = f"the certificate in Secret '{secret}' is not usable: {check.problem}. Renew it"
        return (Condition("CertificateValid", Status.FALSE, "Invalid", message),)
    if check.expires_at:
        message = f"the certificate in Secret '{secret}' expires on {check.expires_at}. Renew it"
        return (Condition("CertificateValid", Status.FALSE, "ExpiresSoon", message),)
    return ()
