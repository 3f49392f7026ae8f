"""The restore: checks, the copy of each shard of the origin, and the verification."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.dataset import (
    MORE_MEMORY,
    OVERDRAFT_RATIO,
    OVERFULL_RATIO,
    Capacity,
    Dataset,
    check_fit,
)
from valkeyctl.backup.report import PermanentError, Reporter, Throttle
from valkeyctl.backup.restore.counts import Info, Tally, library_count
from valkeyctl.backup.restore.origin import Origin, OriginFile
from valkeyctl.backup.restore.target import Instance, Primary
from valkeyctl.backup.restore.transfer import Transfer, check_file
from valkeyctl.backup.restore.versions import require_readable
from valkeyctl.dataplane.cluster.slots.layout import SLOTS
from valkeyctl.dataplane.info import key_count, server_version
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.replication.model import History, history_of

RETRY_DELAYS_S: Sequence[float] = (1, 4, 10, 15, 15)
"""The seconds before each further attempt. Together they outlast a failover."""


@dataclass(frozen=True)
class Restored:
    """A verified copy.

    Attributes:
        positions: The position of each primary in its replication stream when its keys were counted.
    """

    keys: int
    warnings: list[str]
    positions: tuple[History, ...]


def not_empty(cause: str) -> PermanentError:
    """Return the error for an instance that has data."""
    remedy = "Remove `bootstrap`, or set `bootstrap.inPlace` to replace the data."
    return PermanentError("the instance already has data", cause=cause, remedy=remedy)


def check(origin: Origin, instance: Instance, report: Reporter) -> Dataset:
    """Check that all files of the origin can be read, and that its keys fit into each shard.

    Changes nothing. Raises like `restore`.
    """

    def attempt() -> Dataset:
        with origin.open() as contents:
            capacity = check_instance(contents.dataset, instance, report, OVERDRAFT_RATIO)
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

    return retrying(attempt, report)


def restore(origin: Origin, instance: Instance, report: Reporter, before_write: Callable[[Dataset], None]) -> Restored:
    """Replace all keys and functions of the instance with the origin's, and verify the key counts on the primaries.

    The origin is only read. If a server becomes unavailable, the copy starts over, because a failover can lose writes
    that were already confirmed. After a kill, call this again.

    Args:
        before_write: Called in each attempt, after the checks and before the instance is changed.

    Raises:
        PermanentError: The origin is damaged or denies access, or the instance cannot hold its data.
        ValkeyctlError: A server or the storage stayed unavailable, or keys are missing.
    """
    return retrying(lambda: _copy(origin, instance, report, before_write), report)


def _copy(origin: Origin, instance: Instance, report: Reporter, before_write: Callable[[Dataset], None]) -> Restored:
    # Loading a file can take longer than the servers keep an idle connection, so each step has its own.
    primaries = instance.discover()
    with instance.connect(primaries) as target:
        before = target.info()
    tally = Tally(int(time.time() * 1000))
    with origin.open() as contents:
        dataset = contents.dataset
        check_instance(dataset, instance, report)
        report.progress(f"restoring {origin}: {dataset.describe()}")
        transfer = Transfer(instance, primaries, tally, Throttle(report), dataset.keys)
        for open_shard in contents.shards:
            with open_shard() as shard:
                if open_shard is contents.shards[0]:
                    before_write(dataset)
                    with instance.connect(primaries) as target:
                        target.discard()
                if isinstance(shard, OriginFile):
                    transfer.copy_file(shard)
                else:
                    transfer.copy_server(shard)
    with instance.connect(instance.discover()) as target:
        after = target.info()
    # The key counts would not reveal that a successor lacks the last pieces of a large key.
    if {info["run_id"] for info in after} != {info["run_id"] for info in before}:
        raise UnavailableError("a primary restarted or failed over", remedy="Run `pulumi up` again.")
    return Restored(tally.keys, tally.verify(before, after), tuple(map(history_of, after)))


def retrying[T](attempt: Callable[[], T], report: Reporter) -> T:
    """Return the result of `attempt`, repeating it after each of `RETRY_DELAYS_S` while a server is unavailable."""
    for number, delay_s in enumerate(RETRY_DELAYS_S, start=1):
        try:
            return attempt()
        except UnavailableError as error:
            report.progress(f"attempt {number} failed, starting over in {delay_s:g}s: {error.problem}")
            time.sleep(delay_s)
    return attempt()


def require_empty(primaries: Sequence[Info]) -> None:
    """Raise PermanentError if the `INFO` fields of a server show a key or a function."""
    keys = sum(map(key_count, primaries))
    libraries = max(map(library_count, primaries))
    if keys or libraries:
        raise not_empty(f"it has {pluralize(keys, 'key')}" if keys else "it has functions")


def check_instance(
    dataset: Dataset, instance: Instance, report: Reporter, max_ratio: float = OVERFULL_RATIO
) -> Capacity:
    """Return the instance's limits. Raises PermanentError if it cannot take the dataset, or UnavailableError."""
    primaries = instance.discover()
    with instance.connect(primaries) as target:
        target.select(max(dataset.databases, default=0))
        info = target.info()[0]
    require_readable(dataset, server_version(info), is_relaxed=instance.has_relaxed_check)
    maxmemory = int(info["maxmemory"])
    policy = info["maxmemory_policy"]
    capacity = Capacity(shards=len(primaries), maxmemory=maxmemory, policy=policy, encoding=instance.encoding)
    if warning := check_fit(dataset, capacity, max_ratio):
        report.warn(warning)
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
