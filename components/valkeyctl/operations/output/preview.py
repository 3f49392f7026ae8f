"""The lines that `pulumi preview` prints about changes to slots, directives and addresses. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, Layout, SlotSet, moved
from valkeyctl.dataplane.memory_budget import DIRECTIVES, MAXMEMORY, MIB, MemoryBudget
from valkeyctl.dataplane.model import Member, join_names, pluralize
from valkeyctl.dataplane.reconcile.progress import SlotSizes, format_bytes
from valkeyctl.kube.pods.size import differs_only_in_size
from valkeyctl.kube.records.desired_state import layout_of
from valkeyctl.operations.props import Props, is_unknown

_VERSION_DEPENDENT_DIRECTIVE = "shutdown-on-sigterm"
"""A directive that the component sets according to the Valkey version. Its changes are not the user's, and are hidden.
"""
_SENTINEL_CONFIG_KEYS = {
    "quorum": "quorum",
    "down_after_ms": "downAfterMilliseconds",
    "failover_timeout_ms": "failoverTimeout",
    "parallel_syncs": "parallelSyncs",
}
"""The Sentinel monitoring parameters: property name to stack config key."""


def describe_config_changes(olds: Props, news: Props) -> Iterator[str]:
    """Yield preview lines for the directives that are applied live and for those that need a Pod replacement.

    Takes the properties of a `SlotAssignment` or `PrimaryAssignment`. Yields nothing if the instance is paused before
    or after, because the servers then read the directives at startup. Values of restart-only directives are hidden,
    because one may be a secret such as `hash-seed`. Live values contain no password: the stack config rejects those.
    """
    before = olds.get("settings")
    after = news.get("settings")
    if not before or not after or is_unknown([before, after]):
        return
    if olds.get("paused") or news.get("paused"):
        return
    yield from _describe_module_changes(olds.get("modules") or (), news.get("modules") or ())
    old, new = ({**(entry.get("live") or {}), **(entry.get("restart") or {})} for entry in (before, after))
    changed = sorted(name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
    live_before = before.get("live") or {}
    live_after = after.get("live") or {}
    # A removed directive is classified by the old properties.
    live = {name for name in changed if name in (live_after if name in new else live_before)}
    hidden = {_VERSION_DEPENDENT_DIRECTIVE}
    limit = news.get("memory_limit")
    limit_changes = olds.get("memory_limit") != limit
    if limit_changes:
        previous = f" from {_mebibytes(olds['memory_limit'])}" if olds.get("memory_limit") else ""
        yield f"change the memory limit{previous} to {_mebibytes(limit)}; the limits of client buffers follow it"
    if limit_changes or MAXMEMORY in live:
        derived = MemoryBudget(int(limit), int(new.get(MAXMEMORY, 0))).directives() if limit else {}
        hidden |= {name for name in DIRECTIVES if name != MAXMEMORY and new.get(name) == derived.get(name)}
    live_changes = [_describe_directive(name, old, new) for name in sorted(live - hidden)]
    if live_changes:
        # A directive of a newer version, or more memory than the running Pod allows, waits for the new Pod (ADR 0019).
        old_revision, new_revision = (props.get("workload_revision") or "" for props in (olds, news))
        has_rollout = old_revision != new_revision and not differs_only_in_size(old_revision, new_revision)
        later = ", or with the new Pods" if has_rollout else ""
        yield f"apply live{later}: {join_names(live_changes)}"
    if restart_names := [name for name in changed if name not in live]:
        yield f"replace Pods to change {join_names(restart_names)}"


def _describe_directive(name: str, old: Mapping[str, str], new: Mapping[str, str]) -> str:
    if name == MAXMEMORY:
        return f"{name} {_mebibytes(old.get(name))} -> {_mebibytes(new.get(name))}"
    return f"{name} {new[name]!r}" if name in new else f"{name} (reset to the default)"


def _mebibytes(size: str | float | None) -> str:
    return f"{int(size) // MIB:,} MiB" if size and int(size) else "unlimited"


def _describe_module_changes(old: Sequence[str], new: Sequence[str]) -> Iterator[str]:
    if added := [path for path in new if path not in old]:
        yield f"replace Pods to load {join_names(added)}"
    if removed := [path for path in old if path not in new]:
        yield (
            f"replace Pods to unload {join_names(removed)}: delete the module's keys first, because a server "
            "without the module cannot load them"
        )


def describe_sentinel_changes(olds: Props, news: Props) -> Iterator[str]:
    """Yield a preview line for changed Sentinel monitoring parameters, named as in the stack config.

    Takes the properties of a `PrimaryAssignment`. Yields nothing if the instance is paused before or after. `Preflight`
    reports changes to the number of Sentinels.
    """
    before = olds.get("sentinel")
    after = news.get("sentinel")
    if not before or not after or is_unknown([before, after]):
        return
    if olds.get("paused") or news.get("paused"):
        return
    numbers = ((config_key, before.get(key), after.get(key)) for key, config_key in _SENTINEL_CONFIG_KEYS.items())
    changed = [
        f"{config_key} {int(old)} -> {int(new)}" for config_key, old, new in numbers if old and new and old != new
    ]
    if changed:
        yield f"reconfigure the Sentinels: {', '.join(changed)}"


def describe_access_changes(olds: Props, news: Props) -> Iterator[str]:
    """Yield a preview line if the members are about to announce other addresses. Takes an assignment's properties.

    Pulumi itself lists the changes to the Services.
    """
    before = _announced_addresses(olds)
    after = _announced_addresses(news)
    if before == after or news.get("paused"):
        return
    if news.get("sentinel") and olds.get("sentinel"):
        yield f"monitor and replicate through {after}; no failover is possible until the replicas have reconnected"
    elif not news.get("architecture"):
        yield f"redirect all clients, also those inside Kubernetes, to {after}"


def _announced_addresses(props: Props) -> str:
    access: Props = props.get("access") or {}
    if str(Member(0, 0)) not in (access.get("services") or ()):
        return "the addresses of the Pods"
    return f"the {access['type']} Services" + (f" in {access['domain']}" if access.get("domain") else "")


def planned_moves(olds: Props, news: Props) -> SlotSet:
    """Return the slots that change shard between the two layouts, or no slots if either layout is unknown."""
    before, after = _layouts(olds, news)
    return moved(before, after)


def describe_migration(olds: Props, news: Props, size: SlotSizes | None = None, *, migrated: SlotSet = EMPTY) -> str:
    """Return a preview line for a layout change, or "" if no slot moves.

    The line gives the amount of data to migrate, and the old and new slot count of each affected shard.

    Args:
        size: The size of the slots that remain to migrate, or None if the servers could not be queried.
        migrated: The planned slots that an interrupted update has already migrated.
    """
    before, after = _layouts(olds, news)
    slots = moved(before, after)
    if not slots:
        return ""
    action = "rebalance"
    if len(before) != len(after):
        action = f"scale {'out' if len(after) > len(before) else 'in'} {len(before)} -> {len(after)} shards"
    details = [f"{len(migrated):,} already migrated"] if migrated and size is not None else []
    if size is None:
        details.append("size unknown: the servers did not respond")
    elif amount := _describe_size(size):
        details.append(amount)
    counts = [
        f"s{shard} {len(old)} -> {len(new)}"
        for shard, (old, new) in enumerate(zip_longest(before, after, fillvalue=EMPTY))
        if old != new
    ]
    suffix = f" ({'; '.join(details)})" if details else ""
    return f"{action}: migrate {pluralize(len(slots), 'slot')}{suffix}; slots per shard: {join_names(counts)}"


def describe_misplaced_slots(size: SlotSizes) -> str:
    """Return a preview line for slots that have drifted from an unchanged layout, or "" if there are none."""
    count = len(size.sizes) + len(size.unknown)
    return f"restore the slot layout: migrate {pluralize(count, 'slot')} ({_describe_size(size)})" if count else ""


def _describe_size(size: SlotSizes) -> str:
    if not size.sizes:
        return "size unknown: their primaries did not respond" if size.unknown else ""
    keys = sum(size.keys.values())
    contents = f"{pluralize(keys, 'key')}, {format_bytes(sum(size.sizes.values()))}" if keys else "no keys"
    if not size.unknown:
        return contents
    return (
        f"{len(size.sizes):,} of them hold {contents}; the primaries of the other {len(size.unknown):,} did not respond"
    )


def has_more_memory(olds: Props, news: Props) -> bool:
    """Return whether `maxmemory` may increase. Where the spec has none, a LimitRange may have supplied one."""
    settings = ((props.get("settings") or {}).get("live") or {} for props in (olds, news))
    old, new = (int(live.get("maxmemory", 0)) for live in settings)
    return old != new and not 0 < new < old


def _layouts(olds: Props, news: Props) -> tuple[Layout, Layout]:
    if any(not props.get("layout") or is_unknown(props["layout"]) for props in (olds, news)):
        return (), ()
    return layout_of(olds["layout"]), layout_of(news["layout"])
