"""The phase and conditions of a replication group, alone and combined with those of its Sentinels."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane.cluster.conditions import (
    DISKS,
    Condition,
    MemberReport,
    Phase,
    Status,
    disks_written,
    few,
    not_ready,
)
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.dataplane.plan import Blocked, Done, Plan
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.plan import Action, plan
from valkeyctl.dataplane.sentinel.conditions import SentinelReport
from valkeyctl.dataplane.view import Absent, Role

# ----------------------------------------------------------------------------------------------------------------------
# What an observation of one dataset means: its phase and conditions, for outputs, Events and status.


@dataclass(frozen=True)
class ReplicationReport:
    """What an observation means.

    `primary` names the primary's Pod, "" where none answers or where it can't be told which of several it is.
    `server_version` is "" when nobody answered, and "8.1.8, 9.1.2" when they differ.
    """

    phase: Phase
    conditions: tuple[Condition, ...]
    primary: str
    server_version: str
    members: tuple[MemberReport, ...]

    def condition(self, kind: str) -> Condition:
        """The condition of a type. Raises KeyError for an unknown one."""
        return {condition.type: condition for condition in self.conditions}[kind]


def report(spec: ReplicationSpec, view: ReplicationView) -> ReplicationReport:
    """What the observation means. Pure; the phase is Ready exactly when `plan` says Done.

    That is: every declared member answers, one of them is the primary, and each other one follows it under its name,
    with its link up and in sync.
    """
    k = ReplicationState(spec, view)
    what = plan(spec, view)
    primary = decide_primary(k).primary
    return ReplicationReport(
        phase=_phase(k, what, primary),
        conditions=(
            _ready(what),
            _members_present(k),
            _one_primary(k, primary),
            _replicas_in_sync(k, primary),
            *_writes_refused(primary),
            *((disks_written(k.nodes.values()),) if spec.persistent else ()),
        ),
        primary=primary.endpoint.pod if primary else "",
        server_version=", ".join(sorted({node.version for node in view.nodes.values()})),
        members=tuple(_member(k, member, primary) for member in spec.members),
    )


def _phase(k: ReplicationState, what: Plan[Action], primary: ServerView | None) -> Phase:
    if not k.nodes:
        return Phase.UNREACHABLE
    if isinstance(what, Done):
        return Phase.READY
    if isinstance(what, Blocked):
        return Phase.FAILED if primary is None else Phase.DEGRADED
    # Without a primary too: that is how every failover begins. What nobody mends has failed when that is known.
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
    silent = [outcome for outcome in missing.values() if not isinstance(outcome, Absent)]
    parts = [f"no running Pod: {', '.join(absent)}"] if absent else []
    parts += [outcome.detail for outcome in silent]
    whys = {"".join(word.capitalize() for word in outcome.why.split()) for outcome in silent}
    reason = "PodAbsent" if absent else whys.pop() if len(whys) == 1 else "NoAnswer"
    return Condition("MembersPresent", Status.FALSE, reason, few(parts))


def _one_primary(k: ReplicationState, primary: ServerView | None) -> Condition:
    names = [str(node.member) for node in k.claimants]
    if len(names) > 1:
        stays = f"; {primary.member} stays" if primary else ""
        return Condition("OnePrimary", Status.FALSE, "SeveralPrimaries", f"{', '.join(names)} are primaries{stays}")
    if primary is None:
        status = Status.UNKNOWN if k.view.missing else Status.FALSE
        told = f"{names[0]} is a primary without the data" if names else "no member that answers is the primary"
        return Condition("OnePrimary", status, "NoPrimary", told)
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
        told = f"not known of {', '.join(missing)}"
        return Condition("ReplicasInSync", Status.UNKNOWN, "MembersMissing", told)
    return Condition("ReplicasInSync", Status.TRUE, "AllInSync")


def _writes_refused(primary: ServerView | None) -> Iterator[Condition]:
    """Only where it is so: what a server tells doesn't say whether one replica is enough where there is one."""
    if primary is not None and primary.in_touch == 0:
        told = (
            f"{primary.member} answers NOREPLICAS to each write, since no replica is in touch with it; "
            "`minReplicasToWrite: 0` has it take writes alone"
        )
        yield Condition("TakesWrites", Status.FALSE, "NoReplicaInTouch", told)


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
# What is seen of one dataset as a whole, servers and Sentinels together: for outputs, Events and status alike.

ENDPOINTS = "EndpointsRight"


@dataclass(frozen=True)
class DatasetReport:
    """What an observation means. `primary` names its Pod, "" where none is known; `server_version` as the servers'."""

    phase: Phase
    conditions: tuple[Condition, ...]
    primary: str
    server_version: str

    @property
    def primaries(self) -> dict[str, str]:
        """As in the status of every instance: by shard."""
        return {"s0": self.primary} if self.primary else {}

    @property
    def given_up(self) -> Phase:
        """The phase when whoever worked on it has given up: without a primary it has failed."""
        return Phase.FAILED if self.phase is Phase.DEGRADED and not self.primary else self.phase


def together(
    servers: ReplicationReport,
    sentinels: SentinelReport | None = None,
    endpoints: Condition | None = None,
    *,
    formed: bool,
) -> DatasetReport:
    """One report. `sentinels` where some watch the dataset; `endpoints`: whether clients are led to the right members,
    None where that wasn't looked at. Ready only when all are as declared. Pure.
    """
    others: tuple[Condition, ...] = (
        *(sentinels.conditions if sentinels else ()),
        *((endpoints,) if endpoints else ()),
    )
    ready, *rest = servers.conditions
    # No plan can make room on a disk, so it says nothing of that.
    disks = [one for one in rest if one.type == DISKS]
    amiss = [one for one in (*disks, *others) if one.status is not Status.TRUE]
    settling = sentinels is not None and not sentinels.ready
    phase = servers.phase
    if phase is Phase.READY and (amiss or settling):
        phase = Phase.DEGRADED if formed else Phase.INITIALIZING
        ready = _not_ready(amiss)
    return DatasetReport(phase, (ready, *rest, *others), servers.primary, servers.server_version)


def _not_ready(amiss: Sequence[Condition]) -> Condition:
    if not amiss:
        return Condition("Ready", Status.FALSE, "Converging", "the Sentinels are yet to learn of each other")
    return not_ready(amiss)
