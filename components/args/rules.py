"""Validation rules that involve several keys of an instance spec."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from valkeyctl.dataplane.slots import SlotSet, uncovered

from ..config import validate
from ..config.validate import SHARE_IN_MEMORY, SHARE_PERSISTENT
from ..config.versions import settings_of, version_of
from ..names import Names, SentinelNames
from .validation import LEAST_BYTES, Path, Problem, memory_bytes, quantity, size_bytes

if TYPE_CHECKING:
    from .instance import ClusterSettings, InstanceSettings, Resources
    from .replication import ReplicationSettings

#: Allowed range of `cluster-node-timeout`. Below it, busy nodes are marked as failed. Above it, a failure goes
#: undetected for minutes.
NODE_TIMEOUT_MS = (1000, 120_000)
#: The first version with atomic slot migration.
_ATOMIC_MIGRATION_SINCE = (9, 0)
#: Key or `config` setting at which a rule reports a problem → the other keys that the rule reads.
_LOOKS_AT: Mapping[str, Collection[str]] = {
    "config": ("version", "image"),
    "appendonly": ("persistence",),
    "save": ("persistence",),
    "min-replicas-to-write": ("replicas",),
    "maxmemory": ("resources", "persistence"),
    "migration": ("version", "image"),
    "handover": ("primary", "replicas"),
    "minReplicasToWrite": ("replicas",),
    "paused": ("persistence",),
    "primaries": ("shards", "replicas"),
    "primary": ("replicas",),
    "shards": ("allowFewShards",),
    "slots": ("shards",),
    "version": ("image",),
}


def holds_without(path: Path, unknown: Collection[str]) -> bool:
    """Return whether a problem at `path` is independent of the values of the keys in `unknown`."""
    parts = path[:2] if path[:1] == ("config",) else path[:1]
    return not any(other in unknown for part in parts for other in _LOOKS_AT.get(str(part), ()))


def problems(args: ClusterSettings) -> Iterator[Problem]:
    """Yield the cross-key problems of a cluster's spec, each with the path of the key to change."""
    yield from common(args)
    if args.shards < 3 and not args.allow_few_shards:
        reason = "a cluster of fewer than 3 shards can't fail over; set allowFewShards: true to have it for development"
        yield Problem(("shards",), args.shards, reason)
    if (
        args.migration.method == "atomic"
        and (version_of(args.server_image) or _ATOMIC_MIGRATION_SINCE) < _ATOMIC_MIGRATION_SINCE
    ):
        reason = "servers before 9.0 can't move slots by themselves; leave it out, or say auto"
        yield Problem(("migration", "method"), args.migration.method, reason)
    yield from _slots(args)
    yield from _primaries(args)


def common(args: ClusterSettings | ReplicationSettings) -> Iterator[Problem]:
    """Yield the cross-key problems that apply to every topology."""
    if args.image is not None and args.version is not None:
        yield Problem(("version",), args.version, "image says which version is run; remove one of the two")
    if args.paused and args.persistence is None:
        reason = "its data is in the memory of its Pods and would go with them; only an instance with persistence rests"
        yield Problem(("paused",), args.paused, f"{reason}. Remove paused, or make a new instance with persistence")
    yield from _config(args)


def unbounded(instance: str, args: InstanceSettings) -> str:
    """Return a warning if the servers have neither a memory limit nor `maxmemory`, and otherwise "".

    An explicit `maxmemory: 0` suppresses the warning.
    """
    if args.resources.limits.memory or "maxmemory" in args.config:
        return ""
    return (
        f"instance {instance}: its servers have neither a memory limit nor maxmemory, and take memory until their node "
        "has none left. Write resources.limits.memory, from which maxmemory follows, or config.maxmemory"
    )


def secret_problem(instance: str, args: InstanceSettings) -> Iterator[Problem]:
    """Yield a problem if the user's Secret has the name of a generated one, because it would be deleted with that."""
    own = args.auth.password_secret
    generated = (Names(instance).secret, *(() if args.cluster_mode else (SentinelNames(instance).everything,)))
    if own is not None and own.name in generated:
        reason = f"{own.name} is the name of the Secret that would be generated; call yours otherwise"
        yield Problem(("auth", "passwordSecret", "name"), own.name, reason)


def resources_problems(resources: Resources) -> Iterator[Problem]:
    """Yield a problem for each request above its limit, and for a memory limit below the container's minimum."""
    for name in ("cpu", "memory"):
        request, limit = getattr(resources.requests, name), getattr(resources.limits, name)
        if request and limit and quantity(request) > quantity(limit):
            yield Problem(("requests", name), request, f"more than the limit, {limit}")
    limit = resources.limits.memory
    if limit and size_bytes(limit) < size_bytes(resources.least_memory):
        yield Problem(("limits", "memory"), limit, f"{resources.runs} needs at least {resources.least_memory}")


def _slots(args: ClusterSettings) -> Iterator[Problem]:
    if args.slots is None:
        return
    for shard in sorted(set(args.slots) - set(range(args.shards))):
        reason = f"there is no such shard: {args.shards} shards are 0 to {args.shards - 1}"
        yield Problem(("slots", str(shard)), args.slots[shard], reason)
    missing = [str(shard) for shard in range(args.shards) if shard not in args.slots]
    if missing:
        where = f"shard {missing[0]}" if len(missing) == 1 else f"shards {', '.join(missing)}"
        yield Problem(("slots",), dict(args.slots), f"says nothing of {where}")
    elif len(args.slots) == args.shards:
        problem = uncovered(tuple(SlotSet.parse(args.slots[shard]) for shard in range(args.shards)))
        if problem:
            yield Problem(("slots",), dict(args.slots), f"every slot from 0 to 16383 is named once: {problem}")


def _primaries(args: ClusterSettings) -> Iterator[Problem]:
    for shard, ordinal in sorted(args.primaries.items()):
        if shard >= args.shards:
            reason = f"there is no such shard: {args.shards} shards are 0 to {args.shards - 1}"
            yield Problem(("primaries", str(shard)), ordinal, reason)
        elif ordinal > args.replicas:
            ordinals = f"0 to {args.replicas}" if args.replicas else "just 0"
            yield Problem(("primaries", str(shard)), ordinal, f"there is no such member: the ordinals are {ordinals}")


def _config(args: ClusterSettings | ReplicationSettings) -> Iterator[Problem]:
    version = version_of(args.server_image)
    server = f"Valkey {version[0]}.{version[1]}" if version else "Valkey"
    config = {name: str(value) for name, value in args.config.items()}
    invalid: set[str | int] = set()
    known = settings_of(args.server_image)
    for problem in validate.check(config, known, server, cluster=args.cluster_mode):
        invalid |= set(problem.path)
        yield Problem(("config", *problem.path), problem.value, problem.reason)
    for name, reason in _config_rules(args, {k: v for k, v in config.items() if k not in invalid}):
        yield Problem(("config", name), config[name], reason)


def _config_rules(args: ClusterSettings | ReplicationSettings, config: dict[str, str]) -> Iterator[tuple[str, str]]:
    if args.tls is None:
        needs_tls = "does nothing without tls, which stands beside config"
        yield from ((name, needs_tls) for name in config if name.startswith("tls-"))
    if args.persistence is None:
        if config.get("appendonly", "no").lower() == "yes":
            yield "appendonly", "there is no volume to keep the file on; declare persistence"
        if config.get("save", ""):
            yield "save", "there is no volume to keep snapshots on; declare persistence"
    if int(config.get("min-replicas-to-write", 0)) > args.replicas:
        yield "min-replicas-to-write", too_few_to_write(args.replicas)
    if "cluster-node-timeout" in config:
        lowest, highest = NODE_TIMEOUT_MS
        if not lowest <= int(config["cluster-node-timeout"]) <= highest:
            yield "cluster-node-timeout", f"must be {lowest} to {highest} milliseconds"
    if "maxmemory" in config:
        reason = _maxmemory(args, memory_bytes(config["maxmemory"]))
        if reason:
            yield "maxmemory", reason


def too_few_to_write(replicas: int) -> str:
    """Return the error message for a `min-replicas-to-write` that exceeds the number of replicas."""
    copies = "1 replica" if replicas == 1 else f"{replicas} replicas"
    return f"no write would ever be accepted: each primary has {copies}"


def _maxmemory(args: InstanceSettings, value: int) -> str:
    if 0 < value < LEAST_BYTES:
        return f"{value} bytes; did you mean {value}mb?"
    limit = args.resources.limits.memory
    if limit is None or 0 < value < size_bytes(limit):
        return ""
    share = SHARE_IN_MEMORY if args.persistence is None else SHARE_PERSISTENT
    what = "must be below the memory limit" if value else "0 means no bound, which ends in an out-of-memory kill"
    return f"{what}; the limit is {limit}, and without a word maxmemory is {share} % of it"
