"""The lines that `pulumi preview` prints about changes to data, slots and directives. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from valkeyctl.dataplane.cluster.capacity import LIMIT, Crowded, refusal, warning
from valkeyctl.dataplane.info import numbers_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.progress import Weight
from valkeyctl.dataplane.slots import EMPTY, Layout, SlotSet, moved
from valkeyctl.kube.desired_state import layout_of
from valkeyctl.kube.labels import FAILOVER, REPLICA
from valkeyctl.operations.props import Props, is_unknown, settings_of

# ----------------------------------------------------------------------------------------------------------------------
# Changes to the topology, the version and the directives.

NO_LIMIT = 0
REFUSES = "noeviction"
"""Valkey's default `maxmemory-policy`."""
_MAX_LISTED = 8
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
_TOPOLOGY_CHANGE_EFFECTS = {
    (REPLICA, FAILOVER): "Sentinels watch it from then on",
    (FAILOVER, REPLICA): "no Sentinel watches it any more; clients that ask them have to use the Service `-rw`",
}
"""The in-place topology changes, as (from, to), and their effect on clients."""


def foretell(olds: Props, news: Props) -> Iterator[str]:
    """Yield one preview line per change that the `Preflight` inputs show. Yield nothing for a new instance."""
    if olds:
        describers = (
            _describe_topology_change,
            _describe_version_change,
            _describe_memory_decrease,
            _describe_added_replicas,
            _describe_removed_shards,
        )
        yield from filter(None, (describe(olds, news) for describe in describers))


def foretell_settings(olds: Props, news: Props) -> Iterator[str]:
    """Yield preview lines for the directives that are applied live and for those that need a Pod replacement.

    Takes the properties of a `SlotAssignment` or `PrimaryAssignment`. Yields nothing if the instance is paused before
    or after, because the servers then read the directives at startup. Values of restart-only directives are hidden,
    because one may be a secret such as `hash-seed`. Live values contain no password: the stack config rejects those.
    """
    before, after = olds.get("settings"), news.get("settings")
    if not before or not after or is_unknown([before, after]) or olds.get("paused") or news.get("paused"):
        return
    old, new = ({**(entry.get("live") or {}), **(entry.get("restart") or {})} for entry in (before, after))
    changed = sorted(name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
    # A removed directive is classified by the old properties.
    live = {name for name in changed if name in ((after if name in new else before).get("live") or {})}
    entry = [
        f"{name} {new[name]!r}" if name in new else f"{name} back to the server's default"
        for name in changed
        if name in live and name != _VERSION_DEPENDENT_DIRECTIVE
    ]
    if entry:
        # A directive of a newer version, or more memory than the running Pod allows, waits for the new Pod (ADR 0019).
        has_rollout = olds.get("workload_revision") != news.get("workload_revision")
        later = ", or with the new Pods" if has_rollout else ""
        yield f"apply live{later}: {_join_truncated(entry)}"
    if restart_names := [name for name in changed if name not in live]:
        yield f"replace Pods to change {_join_truncated(restart_names)}"


def foretell_sentinels(olds: Props, news: Props) -> Iterator[str]:
    """Yield a preview line for changed Sentinel monitoring parameters, named as in the stack config.

    Takes the properties of a `PrimaryAssignment`. Yields nothing if the instance is paused before or after. `Preflight`
    reports changes to the number of Sentinels.
    """
    before, after = olds.get("sentinel"), news.get("sentinel")
    if not before or not after or is_unknown([before, after]) or olds.get("paused") or news.get("paused"):
        return
    numbers = ((config_key, before.get(key), after.get(key)) for key, config_key in _SENTINEL_CONFIG_KEYS.items())
    changed = [
        f"{config_key} {int(new)} ({int(old)} before)" for config_key, old, new in numbers if old and new and old != new
    ]
    if changed:
        yield f"have the Sentinels watch by {', '.join(changed)}"


def _join_truncated(names: Sequence[str]) -> str:
    return ", ".join(names[:_MAX_LISTED]) + (
        f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    )


def _describe_topology_change(olds: Props, news: Props) -> str:
    old, new = str(olds.get("architecture")), str(news.get("architecture"))
    effect = _TOPOLOGY_CHANGE_EFFECTS.get((old, new))
    return f"go from `{old}` to `{new}`, with data, volumes and Services: {effect}" if effect else ""


def _describe_version_change(olds: Props, news: Props) -> str:
    """Describe a version change if both versions are known. `downgrades` defines when it becomes irreversible."""
    old, new = (str(props.get("version") or "") for props in (olds, news))
    before, after = numbers_of(old), numbers_of(new)
    if before is None or after is None or old == new:
        return ""
    if after <= before:
        return f"go from Valkey {old} to {new}"
    subject = "a server" if news.get("storage") is not None else "a primary"
    return f"upgrade from Valkey {old} to {new}, with the data: there is no way back once {subject} runs it"


def _describe_removed_shards(olds: Props, news: Props) -> str:
    """Describe the shards to delete. The `SlotAssignment` previews the migration of their slots."""
    old, new = olds.get("shards"), news.get("shards")
    if old is None or new is None or is_unknown([old, new]) or int(new) >= int(old):
        return ""
    leaving = _join_truncated([f"s{shard}" for shard in range(int(new), int(old))])
    volumes = "; volumes stay or go by `reclaimPolicy`" if news.get("storage") else ""
    return f"delete the Pods of {leaving}, last of all, when they have no slot and no key any more{volumes}"


def _describe_memory_decrease(olds: Props, news: Props) -> str:
    """Describe a lower `maxmemory`, which a server applies immediately to its existing data.

    The values in `settings` have the form that `CONFIG GET` returns, so `maxmemory` is in bytes.
    """
    before, after = olds.get("settings") or {}, news.get("settings") or {}
    if is_unknown([before, after]) or not before or "maxmemory" not in after:
        return ""
    old, new = int(before.get("maxmemory", NO_LIMIT)), int(after["maxmemory"])
    if new == NO_LIMIT or (old != NO_LIMIT and new >= old):
        return ""
    policy = str(after.get("maxmemory-policy") or REFUSES)
    effect = "refuses writes" if policy == REFUSES else f"deletes keys at once, by {policy}, until it holds no more"
    hint = "; add shards first, and lower it after that" if _has_more_shards(olds, news) else ""
    return f"lower maxmemory to {new} bytes ({old or 'no limit'} before): a server that holds more {effect}{hint}"


def _has_more_shards(olds: Props, news: Props) -> bool:
    old, new = olds.get("shards"), news.get("shards")
    return old is not None and new is not None and not is_unknown([old, new]) and int(new) > int(old)


def _describe_added_replicas(olds: Props, news: Props) -> str:
    """Describe the replicas added to existing shards. Added and removed shards are previewed with their slots."""
    old_count, new_count = olds.get("replicas"), news.get("replicas")
    shards = (olds.get("shards") or 1, news.get("shards") or 1)
    if old_count is None or new_count is None or is_unknown([old_count, new_count, *shards]) or news.get("paused"):
        return ""
    added = [
        Member(shard, ordinal)
        for ordinal in range(int(old_count) + 1, int(new_count) + 1)
        for shard in range(int(min(shards)))
    ]
    if not added:
        return ""
    subject = "each" if len(added) > 1 else "it"
    return f"add {_join_truncated([str(member) for member in added])}: {subject} copies all that its primary has"


# ----------------------------------------------------------------------------------------------------------------------
# Slot migrations.

_MAX_LISTED_SHARDS = 8


def planned_moves(olds: Props, news: Props) -> SlotSet:
    """Return the slots that change shard between the two layouts, or no slots if either layout is unknown."""
    before, after = _layouts(olds, news)
    return moved(before, after)


def told_moves(olds: Props, news: Props, weight: Weight | None = None, *, done: SlotSet = EMPTY) -> str:
    """Return a preview line for a layout change, or "" if no slot moves.

    The line gives the old and new slot count of each affected shard, and the amount of data to migrate.

    Args:
        weight: The size of the slots that remain to migrate, or None if the servers could not be queried.
        done: The planned slots that an interrupted update has already migrated.
    """
    before, after = _layouts(olds, news)
    slots = moved(before, after)
    if not slots:
        return ""
    parts: list[str] = []
    for shard in range(max(len(before), len(after))):
        old = before[shard] if shard < len(before) else EMPTY
        new = after[shard] if shard < len(after) else EMPTY
        if old != new:
            parts.append(f"s{shard} {len(old)} => {len(new)}")
    more = f", and {len(parts) - _MAX_LISTED_SHARDS} more" if len(parts) > _MAX_LISTED_SHARDS else ""
    line = f"move {_slots(len(slots))}: {', '.join(parts[:_MAX_LISTED_SHARDS])}{more}"
    if weight is None:
        return f"{line}; what they hold can't be asked now"
    already = f"; {len(done)} of them have moved already" if done else ""
    contents = weight.describe()
    return f"{line}{already}" + (f"; {contents}" if contents else "")


def told_strays(weight: Weight) -> str:
    """Return a preview line for slots that have drifted from an unchanged layout, or "" if there are none."""
    count = len(weight.sizes) + len(weight.unknown)
    return f"move {_slots(count)} that are with another shard than declared; {weight.describe()}" if count else ""


def told_room(found: Sequence[Crowded]) -> str:
    """Return the warning or refusal for slots that do not fit into their target shards, or "" if all fit."""
    blocked = refusal(found)
    return warning(found) if blocked is None else f"`up` will move no slot: {blocked.reason}. {blocked.remedy}"


def has_more_memory(olds: Props, news: Props) -> bool:
    """Return whether `maxmemory` is raised or its limit removed. False unless both properties set it."""
    old, new = (settings_of(props.get("settings")).get(LIMIT, "") for props in (olds, news))
    return old.isdigit() and new.isdigit() and int(old) > 0 and (int(new) > int(old) or int(new) == 0)


def _slots(count: int) -> str:
    return f"{count} {'slot' if count == 1 else 'slots'}"


def _layouts(olds: Props, news: Props) -> tuple[Layout, Layout]:
    if any(not props.get("layout") or is_unknown(props["layout"]) for props in (olds, news)):
        return (), ()
    return layout_of(olds["layout"]), layout_of(news["layout"])
