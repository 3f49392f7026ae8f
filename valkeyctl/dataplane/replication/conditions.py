"""The phase and conditions of a replication group, alone and combined with those of its Sentinels."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane.cluster.conditions import MemberReport
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.dataplane.plan import Blocked, Done, Plan
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.plan import Action, plan
from valkeyctl.dataplane.sentinel.conditions import SentinelReport
from valkeyctl.dataplane.view import DISKS, Absent, Condition, Phase, Role, Status, disks_written, few, not_ready

# ----------------------------------------------------------------------------------------------------------------------
# The report on the servers, for stack outputs, Events and the status.


@dataclass(frozen=True)
class ReplicationReport:
    """The phase and conditions of a replication group's servers.

    Attributes:
        primary: The primary's Pod name, or "" if no primary responds or several cannot be told apart.
        server_version: The distinct versions, such as "8.1.8, 9.1.2", or "" if no server responded.
    """

    phase: Phase
    conditions: tuple[Condition, ...]
    primary: str
    server_version: str
    members: tuple[MemberReport, ...]

    def condition(self, kind: str) -> Condition:
        """Return the condition of the given type. Raises KeyError if there is none."""
        return {condition.type: condition for condition in self.conditions}[kind]


def report(spec: ReplicationSpec, view: ReplicationView) -> ReplicationReport:
    """Derive the phase and conditions from an observation. Pure.

    The phase is Ready exactly when `plan` returns Done: every desired member responds, one is the primary, and all
    others replicate it by its DNS name and are in sync.
    """
    state = ReplicationState(spec, view)
    planned = plan(spec, view)
    primary = decide_primary(state).primary
    return ReplicationReport(
        phase=_phase(state, planned, primary),
        conditions=(
            _ready(planned),
            _members_present(state),
            _one_primary(state, primary),
            _replicas_in_sync(state, primary),
            *_writes_refused(primary),
            *((disks_written(state.nodes.values()),) if spec.persistent else ()),
        ),
        primary=primary.endpoint.pod if primary else "",
        server_version=", ".join(sorted({node.version for node in view.nodes.values()})),
        members=tuple(_member(state, member, primary) for member in spec.members),
    )


def _phase(k: ReplicationState, what: Plan[Action], primary: ServerView | None) -> Phase:
    if not k.nodes:
        return Phase.UNREACHABLE
    if isinstance(what, Done):
        return Phase.READY
    if isinstance(what, Blocked):
        return Phase.FAILED if primary is None else Phase.DEGRADED
    # Not Failed even without a primary, since every failover starts that way. See `DatasetReport.given_up`.
    return Phase.DEGRADED if k.spec.formed else Phase.INITIALIZING


def _ready(what: Plan[Action]) -> Condition:
    if isinstance(what, Done):
        return Condition("Ready", Status.TRUE, "AsDeclared")
    if isinstance(what, Blocked):
        return Condition("Ready", Status.FALSE, "Blocked", _sentence(what))
    blocked = f"{_sentence(what.blocked)} " if what.blocked else ""
    return Condition("Ready", Status.FALSE, "Converging", blocked + few(what.describe()))


def _sentence(blocked: Blocked) -> str:
    return f"{blocked.reason}. {blocked.remedy}".rstrip(". ") + "."


def _members_present(k: ReplicationState) -> Condition:
    missing = {member: outcome for member, outcome in k.view.missing.items() if member in k.spec.members}
    if not missing:
        return Condition("MembersPresent", Status.TRUE, "AllAnswer")
    absent = [str(member) for member, outcome in missing.items() if isinstance(outcome, Absent)]
    unreachable = [outcome for outcome in missing.values() if not isinstance(outcome, Absent)]
    parts = [f"no running Pod: {', '.join(absent)}"] if absent else []
    parts += [outcome.detail for outcome in unreachable]
    reasons = {"".join(word.capitalize() for word in outcome.why.split()) for outcome in unreachable}
    reason = "PodAbsent" if absent else reasons.pop() if len(reasons) == 1 else "NoAnswer"
    return Condition("MembersPresent", Status.FALSE, reason, few(parts))


def _one_primary(k: ReplicationState, primary: ServerView | None) -> Condition:
    names = [str(node.member) for node in k.claimants]
    if len(names) > 1:
        suffix = f"; {primary.member} stays" if primary else ""
        return Condition("OnePrimary", Status.FALSE, "SeveralPrimaries", f"{', '.join(names)} are primaries{suffix}")
    if primary is None:
        status = Status.UNKNOWN if k.view.missing else Status.FALSE
        message = f"{names[0]} is a primary without the data" if names else "no member that answers is the primary"
        return Condition("OnePrimary", status, "NoPrimary", message)
    if primary.member not in k.spec.members:
        return Condition("OnePrimary", Status.FALSE, "PrimaryLeaves", f"{primary.member} isn't declared any more")
    return Condition("OnePrimary", Status.TRUE, "AsDecided")


def _replicas_in_sync(k: ReplicationState, primary: ServerView | None) -> Condition:
    behind = [
        f"{member} is not in sync with {primary.member if primary else 'a primary'}"
        for member, node in k.nodes.items()
        if node is not primary and member in k.spec.members and not (primary and k.in_sync(node, primary))
    ]
    if behind:
        return Condition("ReplicasInSync", Status.FALSE, "NotInSync", few(behind))
    missing = [str(member) for member in k.view.missing if member in k.spec.members]
    if missing:
        message = f"not known of {', '.join(missing)}"
        return Condition("ReplicasInSync", Status.UNKNOWN, "MembersMissing", message)
    return Condition("ReplicasInSync", Status.TRUE, "AllInSync")


def _writes_refused(primary: ServerView | None) -> Iterator[Condition]:
    """Yield a false TakesWrites condition if the primary requires replicas for writes and has no good one.

    The condition is never reported as true: `INFO` gives the number of good replicas, but not the required number.
    """
    if primary is not None and primary.in_touch == 0:
        message = (
            f"{primary.member} answers NOREPLICAS to each write, since no replica is in touch with it; "
            "`minReplicasToWrite: 0` has it take writes alone"
        )
        yield Condition("TakesWrites", Status.FALSE, "NoReplicaInTouch", message)


def _member(k: ReplicationState, member: Member, primary: ServerView | None) -> MemberReport:
    outcome = k.view.outcomes[member]
    if isinstance(outcome, Absent):
        return MemberReport(member, pod_name(k.spec.instance, member), "absent")
    if not isinstance(outcome, ServerView):
        return MemberReport(member, outcome.endpoint.pod, outcome.why.value)
    in_sync = outcome is primary or (primary is not None and k.in_sync(outcome, primary))
    return MemberReport(
        member,
        outcome.endpoint.pod,
        Role(outcome.role).value,
        keys=outcome.keys,
        in_sync=in_sync,
        version=outcome.version,
    )


# ----------------------------------------------------------------------------------------------------------------------
# The combined report on the servers, the Sentinels and the EndpointSlices.

ENDPOINTS = "EndpointsRight"


@dataclass(frozen=True)
class DatasetReport:
    """The combined report on a replication group. `primary` and `server_version` are as in `ReplicationReport`."""

    phase: Phase
    conditions: tuple[Condition, ...]
    primary: str
    server_version: str

    @property
    def primaries(self) -> dict[str, str]:
        """The primary's Pod name by shard, in the format of the status ConfigMap."""
        return {"s0": self.primary} if self.primary else {}

    @property
    def given_up(self) -> Phase:
        """The phase to record after a reconcile has given up: Degraded without a primary becomes Failed."""
        return Phase.FAILED if self.phase is Phase.DEGRADED and not self.primary else self.phase


def together(
    servers: ReplicationReport,
    sentinels: SentinelReport | None = None,
    endpoints: Condition | None = None,
    *,
    formed: bool,
) -> DatasetReport:
    """Combine the reports. The result is Ready only if all parts are. Pure.

    Args:
        sentinels: The Sentinels' report, or None if the group has no Sentinels.
        endpoints: The condition of the EndpointSlices, or None if they were not checked.
        formed: The group has been Ready before, so an unhealthy part means Degraded rather than Initializing.
    """
    others: tuple[Condition, ...] = (
        *(sentinels.conditions if sentinels else ()),
        *((endpoints,) if endpoints else ()),
    )
    ready, *rest = servers.conditions
    # No step can fix a full disk, so the servers' phase, which follows the plan, does not reflect it.
    disks = [condition for condition in rest if condition.type == DISKS]
    unhealthy = [condition for condition in (*disks, *others) if condition.status is not Status.TRUE]
    settling = sentinels is not None and not sentinels.ready
    phase = servers.phase
    if phase is Phase.READY and (unhealthy or settling):
        phase = Phase.DEGRADED if formed else Phase.INITIALIZING
        ready = _not_ready(unhealthy)
    return DatasetReport(phase, (ready, *rest, *others), servers.primary, servers.server_version)


def _not_ready(amiss: Sequence[Condition]) -> Condition:
    if not amiss:
        return Condition("Ready", Status.FALSE, "Converging", "the Sentinels are yet to learn of each other")
    return not_ready(amiss)
