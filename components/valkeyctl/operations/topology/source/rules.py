"""When an instance may start or stop replicating a source without losing data, for the preview and the update. Pure."""

import time
from dataclasses import replace
from datetime import UTC, datetime

from valkeyctl.agent.source.report import SourceProblem, SourceReport, divergence_remedy
from valkeyctl.dataplane.errors import BlockedError, ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.kube.records.desired_state import SourceConfig
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.operations.inputs.consent import Consent, Loss
from valkeyctl.operations.inputs.props import GroupInputs

IDLE_S = 3.0
"""Seconds without a write after which the source's clients count as stopped."""
_NO_REPORT = "no agent has reported the state of the source (that needs a running Pod, and `pods/portforward`)"


def not_new_error(source: SourceConfig, cause: str) -> ChangeRefusedError:
    """Return the error for an instance whose data a sync from `source` would overwrite."""
    key = source.key.partition(".")[0]
    return ChangeRefusedError(
        f"only a new, empty instance can replicate {source.address}",
        where=source.key,
        cause=f"{cause}, and a full sync would overwrite its data",
        remedy=f"Remove `{key}`, or use a new instance name. To start over, destroy the instance and its PVCs.",
    )


def cutover_obstacle(report: SourceReport | None) -> str:
    """Return why a cutover could lose writes according to `report`, or "" if the copy is complete."""
    if report is None:
        return _NO_REPORT
    if report.problem is not None:
        return report.problem.as_error().problem
    if not report.linked or report.lag_bytes is None:
        return "the replication link is not up"
    if report.idle_s < IDLE_S:
        return "the source still accepts writes"
    return f"{report.lag_bytes:,} bytes are not replicated yet" if report.lag_bytes else ""


def forces_promotion(desired: GroupInputs) -> bool:
    """Return whether the spec approves a promotion that can lose writes, or leave two instances writable."""
    return desired.consent_to(Loss.FORCED_PROMOTION).is_given


def replacement_consent(desired: GroupInputs, source: SourceConfig) -> Consent:
    """Return the consent to replace the instance's data with that of `source`."""
    return desired.consent_to(Loss.REPLACED_BY_SOURCE, str(source.address))


def starts_first(desired: GroupInputs, record: SourceRecord | None) -> bool:
    """Return whether a promotion waits for the fence of the source, instead of having its token or consent."""
    is_fenced = record is not None and record.was_primary
    return not (desired.promotion_token or forces_promotion(desired) or is_fenced)


def is_read_only(report: SourceReport | None) -> bool:
    """Return whether the source has responded as a replica."""
    return report is not None and report.history is not None and not report.is_primary


def waiting_obstacle(report: SourceReport | None) -> str:
    """Return why a fence of the source could not commit to this standby now, or "" if it could."""
    if report is None:
        return _NO_REPORT
    if is_read_only(report):
        return "the source is read-only already, and `standby.promotionToken` is not set"
    if report.problem is not None:
        return report.problem.as_error().problem
    return "" if report.linked else "the replication link is not up"


def committed_token(report: SourceReport | None) -> str:
    """Return the token of a source that has committed to the promotion of this standby, or ""."""
    if report is None or report.history is None or not report.is_committed:
        return ""
    return f"{report.history.replication_id}:{report.history.offset}"


def promotion_obstacle(
    token: str, record: SourceRecord | None, view: ReplicationView, report: SourceReport | None
) -> str:
    """Return why promoting a standby could lose writes or leave two instances writable, or "" if it cannot.

    The token gives the position at which an instance was fenced. That instance can use it too, to cancel the
    switchover. Either one must therefore observe, in `report`, that the other has not used it.
    """
    if report is not None and report.is_primary:
        return "the source is not fenced: it still accepts writes"
    if _is_committed(record):
        return "the fence has allowed the promotion that was waiting for it, which may still proceed"
    if not token:
        return "`standby.promotionToken` is not set"
    stream, _, digits = token.partition(":")
    offset = int(digits) if digits.isdecimal() else -1
    is_own = record is not None and token == record.promotion_token
    offsets = [node.history.offset for node in view.nodes.values() if node.history.replication_id == stream]
    if not is_own and (not offsets or offset < max(offsets)):
        return "`standby.promotionToken` is not from the last fence of the instance that this standby replicates"
    if not is_own and offset > max(offsets):
        return f"the standby lacks the last {offset - max(offsets):,} bytes of the source's writes"
    return _source_obstacle(report, stream, offset)


def _is_committed(record: SourceRecord | None) -> bool:
    return record is not None and record.is_committed and record.awaits_promotion


def _source_obstacle(report: SourceReport | None, stream: str, offset: int) -> str:
    if report is None:
        return _NO_REPORT
    if report.history is None:
        cause = f" ({report.problem.as_error().problem})" if report.problem else ""
        return f"the source cannot be queried, so it may be active{cause}"
    # A member that has restarted has no offset.
    expected_offset = offset if report.history.replication_id == stream else 0
    if report.history.offset > expected_offset:
        return "the source has accepted writes since the token was issued"
    return ""


def reverts_fence(desired: GroupInputs, record: SourceRecord | None) -> bool:
    """Return whether the spec reverts a fence that has issued no token. Pods can write `record`, but not the state."""
    return record is not None and record.is_fencing and not record.is_committed and desired.previous_source is None


def describe_fence(source: SourceConfig, record: SourceRecord) -> str:
    """Return the log line for a finished fence, with what follows it."""
    done = "fenced the instance (REPLICAOF): no member accepts writes"
    if record.is_committed:
        return f"{done}; committed to the promotion that is waiting at {source.address}"
    if record.awaits_promotion:
        return f"{done}; promote {source.address} with the token {record.promotion_token}"
    return done


def source_error(
    desired: GroupInputs, source: SourceConfig, problem: SourceProblem, *, diverged: bool
) -> ValkeyctlError:
    """Return the error for a problem that an agent has reported. Agents do not have the line that gives consent."""
    if diverged:
        line = replacement_consent(desired, source).line
        problem = replace(problem, remedy=divergence_remedy(line, standby=source.standby))
    return problem.as_error(source.key)


def failback_error(desired: GroupInputs, source: SourceConfig, cause: str) -> BlockedError:
    """Return the error for an active instance whose data the source would replace, without consent."""
    return BlockedError(
        f"cannot make the instance a standby of {source.address} without discarding its data",
        where="standby",
        cause=cause,
        remedy=f"For a failback, set {replacement_consent(desired, source).line}. For a switchover, the "
        "other instance must first be the standby of this one, with its link up.",
    )


def promotion_error(
    desired: GroupInputs, source: SourceConfig, obstacle: str, record: SourceRecord | None
) -> BlockedError:
    """Return the error for a promotion that has an obstacle, and no consent."""
    line = desired.consent_to(Loss.FORCED_PROMOTION).line
    if _is_committed(record):
        return BlockedError(
            f"the switchover to {source.address} cannot be canceled, so the instance stays read-only",
            where="standby",
            cause=obstacle,
            remedy="Keep `standby.enabled: true` here, and run `pulumi up`. If the other site is still read-only, "
            "promote it with this stack's output `promotionToken`. You can then switch back. If it is lost, set "
            f"{line} here instead.",
        )
    if record is not None and record.promotion_token:
        return BlockedError(
            f"the instance is fenced for a switchover to {source.address}, so it stays read-only",
            where="standby",
            cause=obstacle,
            remedy=f"To cancel the switchover, set `standby.enabled: false` and `standby.promotionToken: "
            f'"{record.promotion_token}"` in this stack. If the other site is lost, set {line} as well.',
        )
    forced = f"If it is lost, stop its clients, and set {line}."
    return BlockedError(
        f"cannot promote the standby of {source.address} safely, so it stays read-only",
        where="standby",
        cause=f"{obstacle}; {describe_contact(record)}",
        remedy="For a planned switchover, enable `standby` in the other stack while this update is waiting. If that "
        "instance is fenced already, copy its output `promotionToken` to `standby.promotionToken` here. This site must "
        f"be able to query that one. {forced} See docs/how-to/run-a-standby.md.",
    )


def describe_contact(record: SourceRecord | None) -> str:
    """Return when the standby last heard from its source, and how old its data is, as a clause."""
    if record is None or not record.heard_at:
        return "the standby has no record of a contact with the source"
    now = time.time()
    heard = datetime.fromtimestamp(record.heard_at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    current = (
        f", and has the source's writes up to {format_age(now - record.current_at)} ago" if record.current_at else ""
    )
    return f"the standby last heard from the source {format_age(now - record.heard_at)} ago ({heard}){current}"
