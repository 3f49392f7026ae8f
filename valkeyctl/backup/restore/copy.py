"""The restore: checks, the copy of each shard of the origin, and the verification."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import TypeVar

from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.dataset import (
    MORE_MEMORY,
    OVERDRAFT_RATIO,
    OVERFULL_RATIO,
    Capacity,
    Dataset,
    check_fit,
    format_keys,
)
from valkeyctl.backup.report import PermanentError, Reporter
from valkeyctl.backup.restore.counts import Info, Tally, library_count
from valkeyctl.backup.restore.origin import Origin, OriginFile
from valkeyctl.backup.restore.target import Instance, Primary
from valkeyctl.backup.restore.transfer import Transfer, check_file
from valkeyctl.dataplane.cluster.slots.layout import SLOTS
from valkeyctl.dataplane.info import key_count
from valkeyctl.dataplane.reconcile.progress import format_bytes

RETRY_DELAYS_S: Sequence[float] = (1, 4, 10, 15, 15)
"""The seconds before each further attempt. Together they outlast a failover."""

T = TypeVar("T")


class Existing(StrEnum):
    """The behavior of a restore if the instance has data."""

    REFUSE = "refuse"
    DISCARD = "discard"
    """Delete all keys and functions first."""


def not_empty(cause: str) -> PermanentError:
    """Return the error for an instance that has data."""
    remedy = "Remove `bootstrap`, or set `bootstrap.inPlace` to replace the data."
    return PermanentError("the instance already has data", cause=cause, remedy=remedy)


def inspect(origin: Origin, report: Reporter) -> dict[str, object]:
    """Return the Job's result that describes an origin. Changes nothing. Raises ValkeyctlError."""

    def attempt() -> dict[str, object]:
        with origin.open() as contents:
            return {"origin": str(origin), **contents.dataset.to_json(), "slots": contents.dataset.slots}

    # A preview waits for this, so only the NetworkPolicy of a new Pod gets time to apply.
    return _retrying(attempt, RETRY_DELAYS_S[:2], report)


def check(origin: Origin, instance: Instance, report: Reporter) -> Dataset:
    """Check that all files of the origin can be read, and that its keys fit into each shard.

    Changes nothing. Raises like `restore`.
    """

    def attempt() -> Dataset:
        with origin.open() as contents:
            capacity = _check_capacity(contents.dataset, instance, report, OVERDRAFT_RATIO)
            by_slot = [0.0] * SLOTS
            for open_shard in contents.shards:
                with open_shard() as file:
                    if isinstance(file, OriginFile):
                        shares = check_file(file, report, count_expiring=capacity.policy == "noeviction")
                        for slot, share in shares.items():
                            by_slot[slot] += share * (file.shard or contents.dataset).memory_bytes
            if capacity.maxmemory and not capacity.policy.startswith("allkeys-"):
                for primary in instance.discover():
                    _require_fit(primary, by_slot, capacity.maxmemory)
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
    that were already confirmed. After a kill, call this again with `Existing.DISCARD`.

    Args:
        before_write: Called in each attempt, after the checks and before the instance is changed.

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

    def attempt(self) -> dict[str, object]:
        # Loading a file can take longer than the servers keep an idle connection, so each step has its own.
        primaries = self.instance.discover()
        with self.instance.connect(primaries) as target:
            before = target.info()
        if self.existing is Existing.REFUSE and not self._has_written:
            require_empty(before)
        tally = Tally(int(time.time() * 1000))
        with self.origin.open() as contents:
            dataset = contents.dataset
            _check_capacity(dataset, self.instance, self.report)
            self.report.progress(f"restoring {self.origin}: {dataset.describe()}", backup=dataset.backup)
            transfer = Transfer(self.instance, primaries, tally, self.report, dataset.keys)
            for open_shard in contents.shards:
                with open_shard() as shard:
                    if open_shard is contents.shards[0]:
                        self._start_writing(dataset, primaries)
                    if isinstance(shard, OriginFile):
                        transfer.copy_file(shard)
                    else:
                        transfer.copy_server(shard)
        with self.instance.connect(self.instance.discover()) as target:
            after = target.info()
        # The key counts would not reveal that a successor lacks the last pieces of a large key.
        if {info["run_id"] for info in after} != {info["run_id"] for info in before}:
            raise UnavailableError("a primary restarted or failed over", remedy="Run `pulumi up` again.")
        return {
            "origin": str(self.origin),
            **dataset.to_json(),
            "copiedKeys": tally.keys,
            "expiredKeys": tally.expired,
            "copiedBytes": tally.size_bytes,
            "functions": max(map(library_count, after)),
            "warnings": tally.verify(before, after),
        }

    def _start_writing(self, dataset: Dataset, primaries: Sequence[Primary]) -> None:
        self.before_write(dataset)
        must_discard, self._has_written = self._has_written or self.existing is Existing.DISCARD, True
        if must_discard:
            with self.instance.connect(primaries) as target:
                target.discard()


def require_empty(primaries: Sequence[Info]) -> None:
    """Raise PermanentError if the `INFO` fields of a server show a key or a function."""
    keys, libraries = sum(map(key_count, primaries)), max(map(library_count, primaries))
    if keys or libraries:
        raise not_empty(f"it has {format_keys(keys)}" if keys else "it has functions")


def _check_capacity(
    dataset: Dataset, instance: Instance, report: Reporter, max_ratio: float = OVERFULL_RATIO
) -> Capacity:
    with instance.connect(primaries := instance.discover()) as target:
        target.select(max(dataset.databases, default=0))
        info = target.info()[0]
    maxmemory, policy = int(info["maxmemory"]), info["maxmemory_policy"]
    capacity = Capacity(shards=len(primaries), maxmemory=maxmemory, policy=policy, encoding=instance.encoding)
    if warning := check_fit(dataset, capacity, max_ratio):
        report.warning(warning)
    return capacity


def _require_fit(primary: Primary, bytes_by_slot: Sequence[float], maxmemory: int) -> None:
    needed = round(sum(sum(bytes_by_slot[first : last + 1]) for first, last in primary.slots.ranges))
    if needed > OVERDRAFT_RATIO * maxmemory:
        raise PermanentError(
            f"the data does not fit into shard {primary.endpoint.member.shard}",
            cause=f"the keys that it cannot evict need {format_bytes(needed)}, and `maxmemory` allows "
            f"{format_bytes(maxmemory)}",
            remedy=MORE_MEMORY,
        )
