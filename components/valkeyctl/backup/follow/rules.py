"""What the `INFO` fields of a followed source show: writes, the loss of its data, and differences to the copy. Pure."""

from collections import Counter
from collections.abc import Mapping, Sequence

from valkeyctl.backup.dataset import volatile_hash_count
from valkeyctl.backup.restore.counts import Keyspace
from valkeyctl.dataplane.command_counts import CHANGES, has_changed_by_write, has_saved
from valkeyctl.dataplane.info import key_count, parse_subfields
from valkeyctl.dataplane.model import pluralize
from valkeyctl.kube.records.follow import FollowReport

Info = Mapping[str, str]

#: Before Valkey 9.2, and in Redis, these commands change a stream without a report.
_GROUP_COMMANDS = ("xack", "xautoclaim", "xclaim", "xgroup", "xreadgroup", "xsetid")
#: The share of the keys with a TTL that may have expired without being deleted. Source: `expire.c` of Redis 6.
_STALE_RATIO = 0.25


def identity_of(info: Info) -> tuple[str | None, ...]:
    """Return a value that changes with every restart and failover, also one that was reverted since."""
    return info.get("run_id"), info.get("role"), info.get("master_replid")


def swap_count(info: Info) -> int:
    """Return a value that changes with each `SWAPDB`, which is not reported, and with each flush."""
    return _calls(info, "swapdb", "flushall", "flushdb")


def group_command_count(info: Info) -> int:
    """Return a value that changes whenever a consumer group may have."""
    return _calls(info, *_GROUP_COMMANDS)


def command_calls(info: Info) -> Counter[str]:
    """Return the number of calls of each command, including its subcommands, from `INFO commandstats`."""
    calls = Counter[str]()
    for name, value in info.items():
        if name.startswith("cmdstat_"):
            calls[name.removeprefix("cmdstat_").partition("|")[0]] += int(parse_subfields(value)["calls"])
    return calls


def _calls(info: Info, *commands: str) -> int:
    calls = command_calls(info)
    return sum(calls[command] for command in commands)


def is_written(before: Info, after: Info, *, has_reports: bool) -> bool:
    """Return whether a client may have written between two observations of a server.

    Reports alone do not show that, because keys keep expiring when all clients have stopped. They decide only if the
    count of changes cannot.
    """
    if before.get("evicted_keys") != after.get("evicted_keys"):
        return True
    if CHANGES not in after or has_saved(before, after):
        has_later_changes = after.get(CHANGES, "0") != "0"
        return has_reports or has_later_changes or group_command_count(before) != group_command_count(after)
    return has_changed_by_write(before, after)


def keys_by_history(servers: Sequence[Info]) -> dict[str, int]:
    """Return the key count of each server by its replication ID, for `FollowReport.histories`."""
    return {info.get("master_replid", ""): key_count(info) for info in servers}


def describe_loss(last: FollowReport, origin: str, servers: Sequence[Info]) -> str:
    """Return why the source's `servers` no longer have the data that the instance has copied, or "" if they do.

    Every restart, failover and scale-in ends a history. That is a loss only if most of its keys are gone. A server that
    continues the history can lack them too, because it may have loaded an old RDB.
    """
    current = {info.get("master_replid") for info in servers}
    related = current.union(info.get("master_replid2") for info in servers)
    ended_keys = sum(keys for history, keys in last.histories.items() if history not in current)
    before = sum(last.histories.values())
    now = sum(map(key_count, servers))
    if ended_keys and origin != last.origin and related.isdisjoint(last.histories):
        return f"it is unrelated to {last.origin}, of which the instance has {pluralize(before, 'key')}"
    if ended_keys and now < before - ended_keys / 2:
        return f"a server has restarted or was replaced, and it has {pluralize(now, 'key')} instead of {before:,}"
    return ""


def count_difference(source: Sequence[Info], copy: Sequence[Info], *, expired: int, evicted: int) -> str:
    """Return how the key counts of a database differ between a quiet source and its copy, or "" if none do.

    Args:
        expired: The number of keys that have expired on either side during the copy. Each side deletes them at its own
            pace, so the keys with a TTL are counted exactly only if this is 0.
        evicted: The number of keys that the instance has evicted during the copy.
    """
    expected = Keyspace.of(*source)
    found = Keyspace.of(*copy)
    # Such a hash disappears with its last field.
    volatile = max(sum(map(volatile_hash_count, servers)) for servers in (source, copy))
    for database in sorted({*expected.databases, *found.databases}):
        stale = expired and expired + round(_STALE_RATIO * expected.expiring[database])
        for kind, wanted, present, tolerance in (
            ("without", expected.persistent[database], found.persistent[database], volatile),
            ("with", expected.expiring[database], found.expiring[database], volatile + stale),
        ):
            if not wanted - tolerance - evicted <= present <= wanted + tolerance:
                return f"database {database} has {pluralize(present, 'key')} {kind} a TTL instead of {wanted:,}"
    return ""
