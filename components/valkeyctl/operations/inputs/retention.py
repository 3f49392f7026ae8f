"""The retention of backups as an input of `Preflight`, and as the arguments of the Job that applies it. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

#: The flag of the backup Job for each key of `backup.retention`.
FLAGS = {
    "count": "--keep",
    "daily": "--keep-daily",
    "weekly": "--keep-weekly",
    "monthly": "--keep-monthly",
    "max_age_days": "--max-age-days",
}


@dataclass(frozen=True)
class RetentionInputs:
    """The keys of `backup.retention`, and the frequency of the schedule.

    Attributes:
        interval_s: The mean seconds between two scheduled backups, or 0 if no schedule is known.
        shortest_interval_s: The fewest seconds between two of them, or 0 if no schedule is known.
    """

    count: int | None = None
    daily: int | None = None
    weekly: int | None = None
    monthly: int | None = None
    max_age_days: int | None = None
    interval_s: int = 0
    shortest_interval_s: int = 0

    @classmethod
    def from_arguments(cls, arguments: Sequence[str]) -> RetentionInputs:
        """Parse the arguments of a backup Job. Others than those of `FLAGS` are ignored."""
        values = {flag: value for flag, _, value in (argument.partition("=") for argument in arguments)}
        return cls(**{key: int(values[flag]) for key, flag in FLAGS.items() if values.get(flag, "").isdecimal()})

    @property
    def arguments(self) -> list[str]:
        """The arguments of a backup Job."""
        return [f"{flag}={value}" for key, flag in FLAGS.items() if (value := getattr(self, key)) is not None]

    @property
    def max_kept(self) -> int:
        """The most backups that `count` and the tiers select."""
        return sum(filter(None, (self.count, self.daily, self.weekly, self.monthly)))

    @property
    def keeps_all(self) -> bool:
        """Whether only `max_age_days` can expire a backup."""
        return not self.max_kept
