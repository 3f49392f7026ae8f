"""The refusal of a backup retention that keeps less than the previous one (ADR 26). Read-only.

Listing the backups would take a Job, which a preview must not start. So this compares the rules.
"""

from collections.abc import Iterator

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.kube.labels import backup_name
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.retention import RetentionInputs
from valkeyctl.operations.steps.pods.jobs import main_container, read_template

_DAY_S = 86400
_WEEK_DAYS = 7
_MONTH_DAYS = 31


def refuse_shorter_retention(change: Change) -> None:
    """Raise ChangeRefusedError if backups would expire sooner without consent, and KubeError if a request fails."""
    new = change.new
    after = new.retention
    before = after and previous_retention(change)
    if after is None or before is None or not (losses := "; ".join(describe_losses(before, after))):
        return
    consent = change.consent_to(Loss.EXPIRED_BACKUPS, " ".join((*after.arguments, str(after.interval_s))))
    if not consent.is_given:
        raise ChangeRefusedError(
            "cannot shorten the retention of backups without consent",
            where="backup.retention",
            cause=f"later backups would delete {losses}",
            remedy=f"Restore the previous `retention` and `schedule`, or set {consent.line}. "
            f"`valkeyctl backup list {new.instance} -n {new.namespace}` shows the backups.",
        )
    change.engine.log_planned(f"accept DATA LOSS because `allowDataLoss` is set: expire {losses}", warn=True)


def remembered_retention(change: Change) -> RetentionInputs | None:
    """Return the last retention of an instance that has no `backup` anymore. Its backups remain. Raises KubeError."""
    is_removed = change.new.retention is None and "retention" not in change.new.unknown
    return previous_retention(change) if is_removed else None


def previous_retention(change: Change) -> RetentionInputs | None:
    """Return the retention in Pulumi's state, or else that of the CronJob, as after an upgrade or a lost state."""
    new = change.new
    name = backup_name(new.instance)
    expected = new if change.is_new else change.old
    if change.old.retention is not None or name not in expected.names_of("CronJob"):
        return change.old.retention
    cron_job = read_template(new.api, new.namespace, name)
    if cron_job is None:
        return None
    return RetentionInputs.from_arguments(main_container(cron_job["spec"]["jobTemplate"])["args"])


def describe_losses(before: RetentionInputs, after: RetentionInputs) -> Iterator[str]:
    """Yield each group of backups that `before` keeps, and `after` may not. Pure."""
    if after.max_age_days and (before.max_age_days is None or after.max_age_days < before.max_age_days):
        limit = f"the limit is {pluralize(before.max_age_days, 'day')}" if before.max_age_days else "there is no limit"
        yield f"all backups older than {pluralize(after.max_age_days, 'day')} ({limit} now)"
    if after.keeps_all:
        return
    if before.keeps_all:
        yield f"all backups except at most {after.max_kept} (no rule limits their number now)"
        return
    tiers = (("newest", before.count), ("daily", before.daily), ("weekly", before.weekly), ("monthly", before.monthly))
    covered = _covered_tiers(after, min(before.shortest_interval_s, after.shortest_interval_s))
    for (name, kept_before), kept_after in zip(tiers, covered, strict=True):
        lost = (kept_before or 0) - max(kept_after, 1)  # Every rule keeps the newest backup.
        if lost > 0:
            yield f"up to {lost} of the {kept_before} {name} backups"
    yield from _describe_shorter_span(before, after)


def _covered_tiers(rules: RetentionInputs, gap_s: int) -> tuple[int, int, int, int]:
    """Return the `count`, `daily`, `weekly` and `monthly` whose backups `rules` keep, if all are `gap_s` or more apart.

    One rule can stand in for another. For example, with one backup a day, `daily: 7` and `count: 7` keep the same ones.
    """
    periods = ((rules.daily, _DAY_S), (rules.weekly, _WEEK_DAYS * _DAY_S), (rules.monthly, _MONTH_DAYS * _DAY_S))
    newest = max([rules.count or 0, *(kept or 0 for kept, period_s in periods if period_s <= gap_s)])
    days, weeks, months = (max(kept or 0, newest * min(gap_s, period_s) // period_s) for kept, period_s in periods)
    # The last backup of a week or a month is also the last one of its day.
    return newest, days, max(weeks, days // _WEEK_DAYS), max(months, days // _MONTH_DAYS)


def _describe_shorter_span(before: RetentionInputs, after: RetentionInputs) -> Iterator[str]:
    """Yield the backups that a more frequent schedule pushes out of `count`, unless `daily` covers their days."""
    if not (before.count and after.count and 0 < after.interval_s < before.interval_s):
        return
    span_before_s = before.count * before.interval_s
    span_after_s = max(after.count * after.interval_s, (after.daily or 0) * _DAY_S)
    if before.count > 1 and span_after_s < span_before_s:
        yield (
            f"the backups older than about {format_age(span_after_s)}, because `schedule` runs more often "
            f"(`count` covers about {format_age(span_before_s)} now)"
        )
