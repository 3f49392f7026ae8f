"""The preview of what a new, changed or removed source does to the data. Read-only."""

import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.agent.source.report import SourceReport
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.records.desired_state import SourceConfig
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import GroupInputs
from valkeyctl.operations.inputs.session import REPLY_TIMEOUT_S
from valkeyctl.operations.observe.live_instance import LiveGroup, find_group
from valkeyctl.operations.steps.bootstrap.preview import preview_first_sync
from valkeyctl.operations.topology.source import reports
from valkeyctl.operations.topology.source.rules import (
    committed_token,
    cutover_obstacle,
    describe_contact,
    failback_error,
    forces_promotion,
    promotion_error,
    promotion_obstacle,
    replacement_consent,
    reverts_fence,
    source_error,
    starts_first,
    waiting_obstacle,
)

Lines = Iterator[tuple[str, bool]]
"""Lines of the preview, each with whether it is a warning."""
_CONSENT = "accept DATA LOSS because `allowDataLoss` is set"


@dataclass(frozen=True)
class LiveSource:
    """The state of an instance that has been Ready. `current` is the source that it replicates now."""

    current: SourceConfig | None
    record: SourceRecord | None
    view: ReplicationView
    report: SourceReport | None

    @property
    def keys(self) -> str:
        """The number of keys in the instance, for display."""
        return pluralize(max((node.keys for node in self.view.nodes.values()), default=0), "key")


def preview_source(desired: GroupInputs, log: Engine) -> None:
    """Log the planned steps. Raises BlockedError for a promotion or a failback that needs consent."""
    live = _observe(desired)
    source = desired.replication.source
    if live is None and source is not None and source != desired.previous_source:
        preview_first_sync(desired, source, log)
        end = "it is promoted" if source.standby else "`bootstrap` is removed, which is the cutover"
        log.log_planned(f"stay read-only until {end}")
        if source.standby and desired.persistent and replacement_consent(desired, source).is_given:
            log.log_planned(f"{_CONSENT}: replace any data on retained volumes with that of the source", warn=True)
    for line, warn in describe_changes(desired, live) if live else ():
        log.log_planned(line, warn=warn)


def _observe(desired: GroupInputs) -> LiveSource | None:
    with suppress(ValkeyctlError):  # `Preflight` reports an unreachable API server.
        group = find_group(desired.ref)
        if group is not None and group.status is not None and group.status.formed:
            current = reports.current_source(group.api, desired.ref, desired.previous_source)
            report = _await_report(group, desired) if current else None
            view = observe(group.spec, group.discovery(), group.dialer, timeout_s=REPLY_TIMEOUT_S)
            return LiveSource(current, group.status.source, view, report)
    return None


def _await_report(group: LiveGroup, desired: GroupInputs) -> SourceReport | None:
    """Request a report on the source. For a promotion without data loss, retry until it has the source's history."""
    # The address of a fenced source leads to no server for a moment after the fence, or after a lost Pod.
    needs_source = desired.promotion_token and not forces_promotion(desired)
    timeout_s = reports.REPORT_TIMEOUT_S if needs_source else 0
    began_at = time.monotonic()
    report = None
    for _ in Poll("the source", timeout_s, POLL_S):
        report = reports.request_report(group.discovery, desired.ref.transport)
        has_timed_out = time.monotonic() - began_at >= reports.promotion_timeout_s(desired, report)
        if has_timed_out or (report and report.history):
            break
    return report


def describe_changes(desired: GroupInputs, live: LiveSource) -> Lines:
    """Yield the lines for an instance that has been Ready. Pure. Raises like `preview_source`."""
    before = live.current
    after = desired.replication.source
    if after is None and before is not None:
        yield from (_describe_promotion if before.standby else _describe_cutover)(desired, before, live)
    elif after is None and (previous := desired.previous_source) is not None:
        change = "the promotion" if previous.standby else f"the cutover from {previous.address}"
        yield f"finish {change}: promote a member if none is the primary yet", False
    elif after is not None and after.standby and live.view.primaries:
        yield from _describe_fence(desired, after, live)
    elif after is not None and before is not None and before.address != after.address:
        yield f"replicate {after.address} instead of {before.address}", False
        if replacement_consent(desired, after).is_given:
            yield f"{_CONSENT}: if it has other data, that replaces the {live.keys} of this instance", True
    elif after is not None and live.report is not None and live.report.problem is not None:
        problem = live.report.problem
        if live.report.diverged and replacement_consent(desired, after).is_given:
            replacement = f"replace {live.keys} with the data of the source ({live.report.contents})"
            yield f"{_CONSENT}: {replacement}, without a backup; {problem.cause}", True
        else:
            error = source_error(desired, after, problem, diverged=live.report.diverged)
            yield f"the update cannot succeed yet: {error.message}", True


def _describe_fence(desired: GroupInputs, source: SourceConfig, live: LiveSource) -> Lines:
    view = live.view
    address = source.address
    has_standby = any(view.member_at(one.at) is None for node in view.nodes.values() for one in node.replicas)
    if has_standby:
        steps = f"pause writes until {address} has them all, become read-only, and output `promotionToken`"
        yield f"fence the instance: {steps}. Neither site accepts writes until that standby is promoted", True
    backup = "after a backup" if desired.backup_location else "without a backup, because `backup` is not set"
    failback = f"replace {live.keys} with the data of {address}, {backup}"
    if replacement_consent(desired, source).is_given:
        condition = f"if {address} is a primary, " if has_standby else ""
        yield f"{_CONSENT}: {condition}become read-only, and {failback}", True
    elif not has_standby:
        raise failback_error(desired, source, f"no standby replicates this instance, so the update would {failback}")


def _describe_promotion(desired: GroupInputs, source: SourceConfig, live: LiveSource) -> Lines:
    is_first = starts_first(desired, live.record)
    token = committed_token(live.report) if is_first else desired.promotion_token
    if live.view.primaries:
        yield f"stay writable, and do not become a standby of {source.address}", False
    elif reverts_fence(desired, live.record):
        yield "cancel the unfinished fence: promote a member of this instance again", False
    elif is_first and not token:
        yield _describe_wait(desired, source, live)
    elif not (obstacle := promotion_obstacle(token, live.record, live.view, live.report)):
        if live.record is not None and live.record.was_primary:
            yield (
                f"cancel the switchover: promote a member of this instance again; {source.address} is read-only",
                False,
            )
            return
        yield f"promote the standby: it has every write ({live.keys}), and {source.address} is read-only", False
    elif forces_promotion(desired):
        yield (
            f"{_CONSENT}: force the promotion with {live.keys}, although {obstacle}; {describe_contact(live.record)}",
            True,
        )
        yield f"{source.address} is NOT fenced: if it runs or returns, both sites accept writes", True
    elif not live.view.missing:
        raise promotion_error(desired, source, obstacle, live.record)
    else:
        yield f"promote the standby once that is safe, which it is not now: {obstacle}{_force_hint(desired)}", True


def _describe_wait(desired: GroupInputs, source: SourceConfig, live: LiveSource) -> tuple[str, bool]:
    line = (
        f"wait up to {desired.timeout_s:g} s for the fence of {source.address}, and promote the standby ({live.keys}) "
        "as soon as it has every write"
    )
    obstacle = waiting_obstacle(live.report)
    if not obstacle:
        return line, False
    if live.view.missing:
        return f"{line}; that is not possible now: {obstacle}{_force_hint(desired)}", True
    raise promotion_error(desired, source, obstacle, live.record)


def _force_hint(desired: GroupInputs) -> str:
    return f". If the other site is lost, stop its clients, and set {desired.consent_to(Loss.FORCED_PROMOTION).line}"


def _describe_cutover(desired: GroupInputs, source: SourceConfig, live: LiveSource) -> Lines:
    has_failover = desired.replication.automatic_failover_s or desired.replication.sentinel
    failover = " and enable automatic failover" if has_failover else ""
    steps = f"wait until its writes have stopped and are replicated, disconnect from it, then accept writes{failover}"
    yield f"cut over from {source.address}: {steps}; its later writes are not copied, and this cannot be undone", False
    consent = desired.consent_to(Loss.FORCED_CUTOVER)
    if (obstacle := cutover_obstacle(live.report)) and consent.is_given:
        yield f"{_CONSENT}: cut over although {obstacle}", True
    elif obstacle:
        yield f"the cutover cannot finish yet: {obstacle}. To cut over regardless, set {consent.line}", True
