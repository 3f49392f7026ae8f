"""The restore: checks, the copy of each shard of the origin, and the verification."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TypeVar

from valkeyctl.backup.connection import Connection, UnavailableError
from valkeyctl.backup.dataset import Capacity, Dataset, check_fit, format_keys
from valkeyctl.backup.report import PermanentError, Reporter, Throttle
from valkeyctl.backup.restore.counts import Info, Keyspace, Tally
from valkeyctl.backup.restore.origin import Contents, Origin
from valkeyctl.backup.restore.reader import Entry, Expiry, read_database
from valkeyctl.backup.restore.target import Instance, Target
from valkeyctl.dataplane.info import key_count, minor_version_tuple

RETRY_DELAYS_S: Sequence[float] = (1, 4, 10, 15, 15)
"""The seconds before each further attempt. Together they outlast a failover."""

T = TypeVar("T")


class Existing(StrEnum):
    """The behavior of a restore if the instance has data."""

    REFUSE = "refuse"
    OVERWRITE = "overwrite"
    """Replace keys of the same name, and delete nothing. This resumes an interrupted restore of the same origin."""
    DISCARD = "discard"
    """Delete all keys and functions first."""


class NotEmptyError(PermanentError):
    """The instance has keys or functions, and the restore may not change them."""


def not_empty(cause: str) -> NotEmptyError:
    """Return the error for an instance that has data."""
    remedy = "Remove `bootstrap`, or set `bootstrap.inPlace` to replace the data."
    return NotEmptyError("the instance already has data", cause=cause, remedy=remedy)


def inspect(origin: Origin, report: Reporter) -> dict[str, object]:
    """Return the Job's result that describes an origin. Changes nothing. Raises ValkeyctlError."""

    def attempt() -> dict[str, object]:
        with origin.open() as contents:
            return {"origin": str(origin), **contents.dataset.to_json()}

    # A preview waits for this, so only the NetworkPolicy of a new Pod gets time to apply.
    return _retrying(attempt, RETRY_DELAYS_S[:2], report)


def check(origin: Origin, instance: Instance, report: Reporter) -> Dataset:
    """Read every shard of the origin, and return its dataset if the instance can hold it. Changes nothing.

    Raises like `restore`.
    """

    def attempt() -> Dataset:
        loaded: list[Info] = []
        with origin.open() as contents:
            for connect in contents.shards:
                with connect() as server:
                    loaded.append(server.info())
        measured = Dataset.from_info(loaded)
        with instance.connect(instance.discover()) as target:
            target.select(max(measured.databases, default=0))
            check_fit(measured, _capacity(target.info()), overfull_ratio=1)
        return contents.dataset

    return _retrying(attempt, RETRY_DELAYS_S, report)


def restore(
    origin: Origin,
    instance: Instance,
    existing: Existing,
    report: Reporter,
    before_write: Callable[[Dataset], None] = lambda _: None,
) -> dict[str, object]:
    """Copy all keys and functions of the origin into the instance, verify the key counts, and return the Job's result.

    The origin is only read. If a server becomes unavailable, the copy starts over, because a failover can lose writes
    that were already confirmed. After a kill, call this again with `Existing.OVERWRITE`.

    Args:
        before_write: Called once, after the checks and before the instance is changed.

    Raises:
        PermanentError: The origin is damaged or denies access, or the instance has data or cannot hold the origin's.
        ValkeyctlError: A server or the storage stayed unavailable, or keys are missing.
    """
    return _retrying(_Restore(origin, instance, existing, report, before_write).attempt, RETRY_DELAYS_S, report)


def _retrying(attempt: Callable[[], T], delays_s: Sequence[float], report: Reporter) -> T:
    for number, delay_s in enumerate(delays_s, start=1):
        try:
            return attempt()
        except UnavailableError as error:
            report.progress(f"attempt {number} failed, starting over in {delay_s:g}s: {error.problem}")
            time.sleep(delay_s)
    return attempt()


@dataclass
class _Restore:
    origin: Origin
    instance: Instance
    existing: Existing
    report: Reporter
    before_write: Callable[[Dataset], None]
    _has_written: bool = False
    _throttle: Throttle = field(default_factory=Throttle)

    def attempt(self) -> dict[str, object]:
        # Loading a file can take longer than the servers keep an idle connection, so each step has its own.
        primaries = self.instance.discover()
        with self.instance.connect(primaries) as target:
            before = target.info()
        if self.existing is Existing.REFUSE and not self._has_written:
            _require_empty(before)
        tally = Tally(int(time.time() * 1000))
        with self.origin.open() as contents:
            dataset = contents.dataset
            with self.instance.connect(primaries) as target:
                target.select(max(dataset.databases, default=0))
            if warning := check_fit(dataset, _capacity(before)):
                self.report.warning(warning)
            self.report.progress(f"restoring {self.origin}: {dataset.describe()}", backup=dataset.backup)
            for connect in contents.shards:
                with connect() as server, self.instance.connect(primaries) as target:
                    self._start_writing(dataset, target)
                    self._copy(server, target, tally, contents)
        # Discover again: a former primary may still have all keys, while its successor does not.
        with self.instance.connect(self.instance.discover()) as target:
            after = target.info()
        return {
            "origin": str(self.origin),
            **dataset.to_json(),
            "copiedKeys": tally.keys,
            "copiedBytes": tally.size_bytes,
            "functions": max(map(_libraries, after)),
            "warnings": tally.verify(before, after),
        }

    def _start_writing(self, dataset: Dataset, target: Target) -> None:
        if not self._has_written:
            self.before_write(dataset)
            if self.existing is Existing.DISCARD:
                target.discard()
            self._has_written = True

    def _copy(self, server: Connection, target: Target, tally: Tally, contents: Contents) -> None:
        before = server.info()
        if _libraries(before):
            target.restore_functions(server.call(("FUNCTION", "DUMP")))
        for database in Keyspace.of(before).databases:
            target.select(database)
            if database:  # A new connection is in database 0, and some managed services have no `SELECT`.
                server.call(("SELECT", database))
            batches = read_database(server, _expiry_method(before, database, is_live=contents.is_live))
            target.restore_keys(self._counted(batches, database, tally, contents.dataset))
        tally.finish_source(server.name, before, server.info())

    def _counted(
        self, batches: Iterator[list[Entry]], database: int, tally: Tally, dataset: Dataset
    ) -> Iterator[list[Entry]]:
        for batch in batches:
            yield batch
            tally.add(database, batch)
            if self._throttle.is_due():
                message = f"copied {tally.keys:,} of about {format_keys(dataset.keys)}"
                self.report.progress(message, keys=tally.keys, totalKeys=dataset.keys)


def _expiry_method(info: Info, database: int, *, is_live: bool) -> Expiry:
    if not is_live and not Keyspace.of(info).expiring[database]:
        return Expiry.NONE
    # Valkey reports the Redis version that it is compatible with.
    version = minor_version_tuple(info["redis_version"])
    return Expiry.RELATIVE if version and version < (7, 0) else Expiry.ABSOLUTE


def _require_empty(primaries: Sequence[Info]) -> None:
    keys, libraries = sum(map(key_count, primaries)), max(map(_libraries, primaries))
    if keys or libraries:
        raise not_empty(f"it has {format_keys(keys)}" if keys else "it has functions")


def _capacity(primaries: Sequence[Info]) -> Capacity:
    first = primaries[0]
    return Capacity(shards=len(primaries), maxmemory=int(first["maxmemory"]), policy=first["maxmemory_policy"])


def _libraries(info: Info) -> int:
    """Return the number of function libraries. Servers before Redis 7.0 have none."""
    return int(info.get("number_of_libraries", 0))
