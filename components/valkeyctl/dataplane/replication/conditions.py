"""The phase and conditions of a replication group: of its servers, and combined with those of its Sentinels."""

from collections.abc import Iterator
from dataclasses import dataclass

from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Plan, ready_condition
from valkeyctl.dataplane.replication.election import decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.sentinel.conditions import SentinelReport
from valkeyctl.dataplane.view import (
    PERSISTENCE_HEALTHY,
    Condition,
    HasConditions,
    Phase,
    Status,
    disks_written,
    join_truncated,
    members_present,
    not_ready,
)

ENDPOINTS = "EndpointsSynced"


@dataclass(frozen=True)
class GroupReport(HasConditions):
    """The phase and conditions of a replication group.

    Attributes:
        primary: The primary's Pod name, or "" if no primary responds or it is ambiguous.
        server_version: The distinct versions, such as "8.1.8, 9.1.2", or "" if no server responded.
    """

    phase: Phase
    conditions: tuple[Condition, ...]
    primary: str
    server_version: str

    @property
    def primaries(self) -> dict[str, str]:
        """The primary's Pod name by shard, in the format of the status ConfigMap."""
        return {"s0": self.primary} if self.primary else {}

    @property
    def phase_after_failure(self) -> Phase:
        """The phase to record after a reconcile has given up: Degraded without a primary becomes Failed."""
        return Phase.FAILED if self.phase is Phase.DEGRADED and not self.primary else self.phase


def report(spec: ReplicationSpec, view: ReplicationView) -> GroupReport:
    """Derive the phase and conditions from an observation. Pure.

    The phase is Ready exactly when `plan` returns Done: every desired member responds, one is the primary, and all
    others replicate it by its DNS name and are in sync.
    """
    state = ReplicationState(spec, view)
    planned = plan(spec, view)
    primary = decide_primary(state).primary
    phase = _phase(state, planned, primary)
    conditions = [
        ready_condition(planned),
        members_present({member: outcome for member, outcome in view.missing.items() if member in spec.members}),
        _source_linked(spec, primary) if spec.has_source else _one_primary(state, primary),
    ]
    if not spec.awaits_promotion:
        conditions.append(_replicas_in_sync(state, primary))
    if not spec.has_source:
        conditions.extend(_writes_refused(primary))
    if spec.persistent:
        conditions.append(disks_written(state.nodes.values()))
    return GroupReport(
        phase=phase,
        conditions=tuple(conditions),
        primary=primary.endpoint.pod if primary else "",
        server_version=", ".join(sorted({node.version for node in view.nodes.values()})),
    )


def _phase(state: ReplicationState, planned: Plan[Action], primary: ServerView | None) -> Phase:
    if not state.nodes:
        return Phase.UNREACHABLE
    if isinstance(planned, Done):
        return Phase.READY
    if isinstance(planned, Blocked):
        return Phase.FAILED if primary is None else Phase.DEGRADED
    # Not Failed even without a primary, since every failover starts that way. See `GroupReport.phase_after_failure`.
    return Phase.DEGRADED if state.spec.formed else Phase.INITIALIZING


def _one_primary(state: ReplicationState, primary: ServerView | None) -> Condition:
    names = [str(node.member) for node in state.view.primaries]
    if len(names) > 1:
        suffix = f"; {primary.member} keeps the role" if primary else ""
        return Condition("OnePrimary", Status.FALSE, "MultiplePrimaries", f"{', '.join(names)} are primaries{suffix}")
    if primary is None:
        status = Status.UNKNOWN if state.view.missing else Status.FALSE
        message = (
            f"{names[0]} is a primary with missing or stale data" if names else "no reachable member is the primary"
        )
        return Condition("OnePrimary", status, "NoPrimary", message)
    if primary.member not in state.spec.members:
        return Condition("OnePrimary", Status.FALSE, "PrimaryRemoved", f"{primary.member} is no longer in the spec")
    return Condition("OnePrimary", Status.TRUE, "SinglePrimary")


def _source_linked(spec: ReplicationSpec, replica: ServerView | None) -> Condition:
    if replica is None:
        return Condition("SourceLinked", Status.FALSE, "NoReplica", "no reachable member replicates the source")
    if not replica.linked and spec.awaits_promotion:
        return Condition("SourceLinked", Status.FALSE, "AwaitingPromotion", "the source has not been promoted yet")
    if not replica.linked:
        return Condition("SourceLinked", Status.FALSE, "LinkDown", f"{replica.member} is not in sync with the source")
    return Condition("SourceLinked", Status.TRUE, "Replicating")


def _replicas_in_sync(state: ReplicationState, primary: ServerView | None) -> Condition:
    behind: list[str] = []
    for member, node in state.nodes.items():
        if node is primary or member not in state.spec.members:
            continue
        if primary is None:
            behind.append(f"{member} is not in sync with a primary")
        elif not state.in_sync(node, primary):
            behind.append(f"{member} is not in sync with {primary.member}")
    if behind:
        return Condition("ReplicasInSync", Status.FALSE, "NotInSync", join_truncated(behind))
    missing = [str(member) for member in state.view.missing if member in state.spec.members]
    if missing:
        message = f"replication state unknown for {', '.join(missing)}"
        return Condition("ReplicasInSync", Status.UNKNOWN, "MembersMissing", message)
    return Condition("ReplicasInSync", Status.TRUE, "AllInSync")


def _writes_refused(primary: ServerView | None) -> Iterator[Condition]:
    """Yield a false Writable condition if the primary requires replicas for writes and has no good one.

    The condition is never reported as true: `INFO` gives the number of good replicas, but not the required number.
    """
    if primary is not None and primary.good_replicas == 0:
        message = (
            f"{primary.member} rejects writes with NOREPLICAS because no replica is connected and current; "
            "set `minReplicasToWrite: 0` to accept writes without replicas"
        )
        yield Condition("Writable", Status.FALSE, "NotEnoughReplicas", message)


def combine_reports(
    servers: GroupReport,
    sentinels: SentinelReport | None = None,
    endpoints: Condition | None = None,
    *,
    formed: bool,
) -> GroupReport:
    """Combine the reports. The result is Ready only if all parts are. Pure.

    Args:
        sentinels: The Sentinels' report, or None if the group has no Sentinels.
        endpoints: The condition of the EndpointSlices, or None if they were not checked.
        formed: The group has been Ready before, so an unhealthy part means Degraded rather than Initializing.
    """
    others: list[Condition] = []
    if sentinels:
        others.extend(sentinels.conditions)
    if endpoints:
        others.append(endpoints)
    ready, *rest = servers.conditions
    # No step can fix a full disk, so the servers' phase, which follows the plan, does not reflect it.
    disks = [condition for condition in rest if condition.type == PERSISTENCE_HEALTHY]
    unhealthy = [condition for condition in (*disks, *others) if condition.status is not Status.TRUE]
    pending = sentinels.pending if sentinels else ()
    phase = servers.phase
    if phase is Phase.READY and (unhealthy or pending):
        phase = Phase.DEGRADED if formed else Phase.INITIALIZING
        reconciling = Condition("Ready", Status.FALSE, "Reconciling", join_truncated(pending))
        ready = not_ready(unhealthy) if unhealthy else reconciling
    return GroupReport(phase, (ready, *rest, *others), servers.primary, servers.server_version)
