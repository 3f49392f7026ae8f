"""The conditions of the Sentinels that monitor a replication group."""

from dataclasses import dataclass, replace

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import lines_of
from valkeyctl.dataplane.sentinel.model import Monitored, SentinelSpec, SentinelsView
from valkeyctl.dataplane.sentinel.plan import plan
from valkeyctl.dataplane.sentinel.stale_entries import stale_entries
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.view import (
    Absent,
    Condition,
    HasConditions,
    Status,
    Unreachable,
    join_truncated,
    members_present,
)

PRESENT = "SentinelsPresent"
AGREE = "SentinelsAgree"
QUORUM = "Quorum"


@dataclass(frozen=True)
class SentinelReport(HasConditions):
    """The health of Sentinel monitoring.

    Attributes:
        pending: The lines of the Sentinels' plan, for display only. Some, such as a wait for the end of TILT mode,
            leave all conditions True.
        conditions: `SentinelsPresent`, `SentinelsAgree` and `Quorum`.
    """

    pending: tuple[str, ...]
    conditions: tuple[Condition, ...]

    @property
    def ready(self) -> bool:
        """Return whether the plan is `Done`, in which case all conditions are True."""
        return not self.pending


def report_sentinels(spec: SentinelSpec, view: SentinelsView) -> SentinelReport:
    """Derive readiness and the conditions from an observation. Pure."""
    state = SentinelState(spec, view)
    return SentinelReport(
        pending=tuple(line.text for line in lines_of(plan(spec, view))),
        conditions=(_sentinels_present(state), _sentinels_agree(state), _quorum(state)),
    )


def _sentinels_present(state: SentinelState) -> Condition:
    outcomes = (state.view.outcomes[member] for member in state.spec.members)
    missing = {outcome.member: outcome for outcome in outcomes if isinstance(outcome, Unreachable | Absent)}
    return replace(members_present(missing), type=PRESENT)


def _sentinels_agree(state: SentinelState) -> Condition:
    if state.failing_over:
        return Condition(AGREE, Status.FALSE, "FailingOver", f"led by {', '.join(map(str, state.failing_over))}")
    if state.primary is None:
        return Condition(AGREE, Status.UNKNOWN, "NoPrimary", "the primary cannot be determined")
    for reason, problems in _disagreements(state, state.primary.member).items():
        if problems:
            return Condition(AGREE, Status.FALSE, reason, join_truncated(problems))
    if missing := [str(member) for member in state.spec.members if member not in state.sentinels]:
        return Condition(AGREE, Status.UNKNOWN, "SentinelsMissing", f"state unknown for {', '.join(missing)}")
    return Condition(AGREE, Status.TRUE, "AllAgree")


def _disagreements(state: SentinelState, primary: Member) -> dict[str, list[str]]:
    """Return the problems of the Sentinels by reason, the most important reason first."""
    agreeing = state.agreeing
    monitoring = state.monitoring
    undiscovered = {m: ", ".join(state.undiscovered(m)) for m in agreeing}
    stale = {m: ", ".join(stale_entries(state, state.sentinels[m])) for m in agreeing}
    differing = [m for m in agreeing if not _matches_spec(state, monitoring[m])]
    behind = [m for m in agreeing if monitoring[m].config_epoch != state.newest_epoch]
    misdirected = [(m, server) for m in monitoring for server in state.misdirected(m)]
    return {
        "WrongPrimary": [f"{m} monitors {monitoring[m].address}, not {primary}" for m in state.disagreeing],
        "NotMonitoring": [f"{m} does not monitor {state.spec.name}" for m in state.not_monitoring],
        "ParametersDiffer": [f"{m} has parameters that differ from the spec" for m in differing],
        "DiscoveryPending": [f"{m} has not discovered {names}" for m, names in undiscovered.items() if names],
        "StaleEntries": [f"{m} has stale entries: {names}" for m, names in stale.items() if names],
        "PrimaryDown": [f"{m} cannot reach {primary}" for m in agreeing if not monitoring[m].is_healthy],
        "RejectedByReplica": [f"{m} is rejected by {server}" for m in agreeing for server in state.rejected_by(m)],
        "WrongServer": [f"{m} is connected to the wrong server for {server}" for m, server in misdirected],
        "StaleConfigEpoch": [f"{m} has an older config epoch" for m in behind],
    }


def _quorum(state: SentinelState) -> Condition:
    failing = [
        f"{m}: {state.sentinels[m].quorum_error or 'no quorum'}"
        for m in state.monitoring
        if not state.sentinels[m].reaches_quorum
    ]
    if failing:
        return Condition(QUORUM, Status.FALSE, "NoQuorum", join_truncated(failing))
    if not state.monitoring:
        return Condition(QUORUM, Status.UNKNOWN, "NotMonitoring", f"no reachable Sentinel monitors {state.spec.name}")
    return Condition(QUORUM, Status.TRUE, "Reachable")


def _matches_spec(state: SentinelState, monitored: Monitored) -> bool:
    return monitored.parameters == state.spec.parameters and monitored.quorum == state.spec.quorum
