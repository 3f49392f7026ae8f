"""The cron schedules of CronJobs. `cronsim` parses them, and this module covers where Kubernetes differs from it."""

import math
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from itertools import pairwise, product
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from valkeyctl.dataplane.spelling import did_you_mean

from ..validation import fail

# Source: https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/#schedule-syntax.
_MACROS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
#: The days of one cycle of the calendar, after which leap years and weekdays repeat.
_CYCLE_START = datetime(2000, 1, 1, tzinfo=UTC)
_CYCLE_DAYS = 28 * 365 + 7
_HOUR_S = 3600
_DAY_S = 86400
#: 53 weeks, which include every change of the clocks.
_YEAR_DAYS = 371
_HARMLESS_DELAY = timedelta(hours=2)
#: The extensions that Kubernetes lacks: the last day (`L`, but not `jul`), the nth weekday, and 7 for Sunday.
_EXTENSIONS = re.compile(r"(?<!ju)l|#|(?<![/\d])0*7(?!\d)\S*$", re.IGNORECASE)


def valid_schedule(schedule: str) -> str:
    """Return the schedule, or reject it in the current validator if Kubernetes would, or if it never runs."""
    if "TZ=" in schedule:
        fail("must not contain a time zone; set timeZone")
    if schedule.startswith("@") and schedule not in _MACROS:
        fail(f"is not one of {', '.join(_MACROS)}{did_you_mean(schedule, _MACROS)}")
    if len(_fields(schedule)) != 5:
        fail('must be a cron schedule with five fields, such as "0 3 * * *"')
    try:
        _parse(schedule)
    except CronSimError as error:
        fail(f"is not a valid cron schedule: {str(error).lower()}")
    if _EXTENSIONS.search(" ".join(_fields(schedule))):
        fail("must not have L, #, or 7 for Sunday, which Kubernetes rejects; the days of the week are 0 to 6")
    return schedule


def longest_interval_s(schedule: str) -> int:
    """Return the longest time in seconds between two consecutive runs of a valid schedule, in UTC."""
    return max(_intervals_s(schedule))


def shortest_interval_s(schedule: str) -> int:
    """Return the shortest time in seconds between two consecutive runs of a valid schedule, in UTC."""
    return min(_intervals_s(schedule))


def _intervals_s(schedule: str) -> list[int]:
    cron = _parse(schedule)
    runs = _days_with_runs(schedule, _dates(_CYCLE_START.date(), _CYCLE_DAYS))
    days_apart = {(later - earlier).days for earlier, later in pairwise(runs)} or {1}
    times = sorted(hour * _HOUR_S + minute * 60 for hour in cron.hours for minute in cron.minutes)
    within_day = [later - earlier for earlier, later in pairwise(times)]
    return [*within_day, *(days * _DAY_S + times[0] - times[-1] for days in days_apart)]


def mean_interval_s(schedule: str) -> int:
    """Return the mean time in seconds between two consecutive runs of a valid schedule."""
    cron = _parse(schedule)
    days = _days_with_runs(schedule, _dates(_CYCLE_START.date(), _CYCLE_DAYS))
    return _CYCLE_DAYS * _DAY_S // max(len(days) * len(cron.hours) * len(cron.minutes), 1)


@dataclass(frozen=True)
class SkippedRun:
    """A run at a local `time` that does not exist, and an `alternative` schedule without that hour."""

    time: datetime
    alternative: str


def skipped_run(schedule: str, zone: ZoneInfo, today: date) -> SkippedRun | None:
    """Return the first run within a year that Kubernetes skips because the clocks go forward, or None.

    A run does not count if another one follows within `_HARMLESS_DELAY`, as with an hourly schedule.
    """
    cron = _parse(schedule)
    changes = (day for day in _dates(today, _YEAR_DAYS) if _changes_offset(day, zone))
    for day in _days_with_runs(schedule, changes):
        runs = sorted(datetime.combine(day, time(*clock), zone) for clock in product(cron.hours, cron.minutes))
        skipped = [run for run in runs if _jump(run)]
        if skipped and not any(skipped[-1] < run <= skipped[0] + _HARMLESS_DELAY for run in runs):
            hours = cron.hours - {run.hour for run in skipped} | {_hour_outside_jump(skipped[0])}
            minutes, _, *days = _fields(schedule)
            return SkippedRun(skipped[0], " ".join((minutes, ",".join(map(str, sorted(hours))), *days)))
    return None


def _changes_offset(day: date, zone: ZoneInfo) -> bool:
    # In a skipped time, `fold` selects the offset before or after the change.
    start = datetime.combine(day, time.min, zone)
    end = datetime.combine(day, time.max.replace(fold=1), zone)
    return start.utcoffset() != end.utcoffset()


def _jump(local: datetime) -> timedelta:
    """Return by how much the clocks jump over a local time, which is 0 if the time exists."""
    return local.astimezone(UTC).astimezone(local.tzinfo) - local


def _hour_outside_jump(skipped: datetime) -> int:
    """Return a nearby hour that exists on the same day."""
    hours = math.ceil(_jump(skipped).total_seconds() / _HOUR_S)
    later = skipped + timedelta(hours=hours)
    return later.hour if later.date() == skipped.date() else skipped.hour - hours


def _dates(first: date, count: int) -> Iterator[date]:
    return (first + timedelta(days=number) for number in range(count))


def _days_with_runs(schedule: str, dates: Iterable[date]) -> list[date]:
    cron = _parse(schedule)
    _, _, days, _, weekdays = _fields(schedule)
    # If both the day of the month and the day of the week are restricted, a day needs to match only one of them.
    # For Kubernetes, `*/2` is a restriction too, but `*/1` is none.
    matches = all if {"*", "*/1"} & {*days.split(","), *weekdays.split(",")} else any
    return [
        day
        for day in dates
        if day.month in cron.months and matches((day.day in cron.days, day.isoweekday() % 7 in cron.weekdays))
    ]


def _fields(schedule: str) -> list[str]:
    return _MACROS.get(schedule, schedule).replace("?", "*").split()


def _parse(schedule: str) -> CronSim:
    return CronSim(" ".join(_fields(schedule)), _CYCLE_START)
