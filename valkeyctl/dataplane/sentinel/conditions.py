"""The conditions of Sentinel monitoring, derived from an observation."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Done
from valkeyctl.dataplane.sentinel.model import SentinelSpec, SentinelsView
from valkeyctl.dataplane.sentinel.plan import plan, stale_at
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.view import Absent, Condition, Status, Unreachable, few

PRESENT, AGREE, QUORUM = "SentinelsPresent", "SentinelsAgree", "Quorum"


@dataclass(frozen=True)
class SentinelReport:
    """The health of Sentinel monitoring.

    Attributes:
        ready: Whether `plan` returns `Done`, in which case all conditions are True.
        primary: The primary according to the Sentinels and the servers; None while that is uncertain.
        conditions: `SentinelsPresent`, `SentinelsAgree` and `Quorum`.
    """

    ready: bool
    primary: Member | None
    conditions: tuple[Condition, ...]

    def condition(self, kind: str) -> Condition:
        """Return the condition of type `kind`. Raises KeyError for an unknown type."""
        return {condition.type: condition for condition in self.conditions}[kind]


def report(spec: SentinelSpec, view: SentinelsView) -> SentinelReport:
    """Derive readiness, the primary and the conditions from an observation. Pure."""
    state = SentinelState(spec, view)
    return SentinelReport(
        ready=isinstance(plan(spec, view), Done),
        primary=state.live.member if state.live else None,
        conditions=(_present(state), _agree(state), _quorum(state)),
    )


def _present(k: SentinelState) -> Condition:
    outcomes = [k.view.outcomes[member] for member in k.spec.declared]
    absent = [str(outcome.member) for outcome in outcomes if isinstance(outcome, Absent)]
    silent = [outcome.detail for outcome in outcomes if isinstance(outcome, Unreachable)]
    if not absent and not silent:
        return Condition(PRESENT, Status.TRUE, "AllAnswer")
    parts = [f"no running Pod: {', '.join(absent)}"] if absent else []
    return Condition(PRESENT, Status.FALSE, "PodAbsent" if absent else "NoAnswer", few([*parts, *silent]))


def _agree(k: SentinelState) -> Condition:
    if k.failing_over:
        return Condition(AGREE, Status.FALSE, "FailingOver", f"led by {', '.join(map(str, k.failing_over))}")
    if k.live is None:
        return Condition(AGREE, Status.UNKNOWN, "NoPrimary", "it isn't sure which server is the primary")
    reasons: list[tuple[str, Iterable[str]]] = [
        ("OtherPrimary", [f"{m} monitors {k.watching[m].address}, not {k.live.member}" for m in k.astray]),
        ("NotMonitoring", [f"{m} doesn't monitor {k.spec.name}" for m in k.unaware]),
        ("OtherParameters", [f"{m} has other parameters" for m in k.agreeing if not _matches_spec(k, m)]),
        ("NotAllKnown", [f"{m} doesn't know {', '.join(lacking)}" for m in k.agreeing if (lacking := k.lacks(m))]),
        ("StaleEntries", [f"{m} remembers {', '.join(s)}" for m in k.agreeing if (s := stale_at(k, k.declared[m]))]),
        ("PrimaryDown", [f"{m} doesn't reach {k.live.member}" for m in k.agreeing if not k.watching[m].is_calm]),
        ("ReplicaRefuses", [f"{m} is refused by {server}" for m in k.agreeing for server in k.refused_by(m)]),
        ("OtherServer", [f"{m} asks another server than {server}" for m in k.watching for server in k.mistaken_by(m)]),
        ("StillLearning", [f"{m} has an older configuration" for m in k.agreeing if _is_behind(k, m)]),
    ]
    for reason, messages in reasons:
        if texts := list(messages):
            return Condition(AGREE, Status.FALSE, reason, few(texts))
    return _unless_missing(k, AGREE, "AllAgree")


def _quorum(k: SentinelState) -> Condition:
    failing = [
        f"{m}: {k.declared[m].quorum_told or 'no quorum'}" for m in k.watching if not k.declared[m].reaches_quorum
    ]
    if failing:
        return Condition(QUORUM, Status.FALSE, "NoQuorum", few(failing))
    if not k.watching:
        return Condition(QUORUM, Status.UNKNOWN, "NotMonitoring", f"no Sentinel that answers monitors {k.spec.name}")
    return Condition(QUORUM, Status.TRUE, "Reachable")


def _matches_spec(k: SentinelState, member: Member) -> bool:
    monitored = next(entry for watching, entry in k.watching.items() if watching == member)
    return monitored.parameters == k.spec.parameters and monitored.quorum == k.spec.quorum


def _is_behind(k: SentinelState, member: Member) -> bool:
    return next(entry for watching, entry in k.watching.items() if watching == member).config_epoch != k.newest_epoch


def _unless_missing(k: SentinelState, kind: str, reason: str) -> Condition:
    """Return a True condition if every desired Sentinel answered, and an Unknown one otherwise."""
    missing = [str(member) for member in k.spec.declared if member not in k.declared]
    if not missing:
        return Condition(kind, Status.TRUE, reason)
    return Condition(kind, Status.UNKNOWN, "SentinelsMissing", f"not known of {', '.join(missing)}")
