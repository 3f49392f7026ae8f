"""The lines that `pulumi preview` prints about changes to data, slots, directives and users. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, Layout, SlotSet, moved
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.model import Member, join_names, one_line
from valkeyctl.dataplane.reconcile.progress import SlotSizes, format_bytes
from valkeyctl.kube.labels import FAILOVER, REPLICA
from valkeyctl.kube.records.desired_state import layout_of
from valkeyctl.operations.props import Props, is_unknown, settings_of, users_of

_RULE = re.compile(r"\(.*?\)(?= |$)|\S+")
"""An ACL rule, or a selector with its rules."""
_MAX_RULE_LENGTH = 60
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
    (REPLICA, FAILOVER): "Sentinels start monitoring it",
    (FAILOVER, REPLICA): "Sentinels stop monitoring it, so Sentinel clients must use the `-rw` Service",
}
"""The in-place topology changes, as (from, to), and their effect on clients."""


def describe_changes(olds: Props, news: Props) -> Iterator[str]:
    """Yield one preview line per change that the `Preflight` inputs show. Yield nothing for a new instance."""
    if olds:
        describers = (
            _describe_topology_change,
            _describe_version_change,
            _describe_added_replicas,
            _describe_removed_shards,
        )
        yield from filter(None, (describe(olds, news) for describe in describers))
        yield from _describe_user_changes(olds, news)


def describe_config_changes(olds: Props, news: Props) -> Iterator[str]:
    """Yield preview lines for the directives that are applied live and for those that need a Pod replacement.

    Takes the properties of a `SlotAssignment` or `PrimaryAssignment`. Yields nothing if the instance is paused before
    or after, because the servers then read the directives at startup. Values of restart-only directives are hidden,
    because one may be a secret such as `hash-seed`. Live values contain no password: the stack config rejects those.
    """
    before, after = olds.get("settings"), news.get("settings")
    if not before or not after or is_unknown([before, after]) or olds.get("paused") or news.get("paused"):
        return
    yield from _describe_module_changes(olds.get("modules") or (), news.get("modules") or ())
    old, new = ({**(entry.get("live") or {}), **(entry.get("restart") or {})} for entry in (before, after))
    changed = sorted(name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
    # A removed directive is classified by the old properties.
    live = {name for name in changed if name in ((after if name in new else before).get("live") or {})}
    live_changes = [
        f"{name} {new[name]!r}" if name in new else f"{name} (reset to the default)"
        for name in changed
        if name in live and name != _VERSION_DEPENDENT_DIRECTIVE
    ]
    if live_changes:
        # A directive of a newer version, or more memory than the running Pod allows, waits for the new Pod (ADR 0019).
        has_rollout = olds.get("workload_revision") != news.get("workload_revision")
        later = ", or with the new Pods" if has_rollout else ""
        yield f"apply live{later}: {join_names(live_changes)}"
    if restart_names := [name for name in changed if name not in live]:
        yield f"replace Pods to change {join_names(restart_names)}"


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
    before, after = olds.get("sentinel"), news.get("sentinel")
    if not before or not after or is_unknown([before, after]) or olds.get("paused") or news.get("paused"):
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
    before, after = _announced_addresses(olds), _announced_addresses(news)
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


def _describe_user_changes(olds: Props, news: Props) -> Iterator[str]:
    """Yield a line for each user that is added, changed or removed. The records contain no password and no hash."""
    before, after = ({user.name: user for user in users_of(props)} for props in (olds, news))
    for name in sorted(before.keys() | after.keys()):
        old, new = before.get(name), after.get(name)
        if new is None:
            yield f"remove user {name}, and close its connections"
        elif old is None:
            rules = " ".join(one_line(rule, _MAX_RULE_LENGTH) for rule in _RULE.findall(new.rules))
            yield f"add user {name}: {_describe_login(new)}; rules: {one_line(rules) or 'none'}"
        elif old != new:
            changes = "; ".join(_describe_user_change(old, new))
            effect = ", and close its connections" if old.enabled and not new.enabled else ""
            yield f"change user {name}{effect}: {changes}"


def _describe_login(user: UserSpec) -> str:
    if not user.enabled:
        return "disabled"
    if user.nopass:
        return "any password (nopass)"
    if user.secret is not None:
        return f"password from Secret {user.secret} ({', '.join(user.keys)})"
    return "password from `auth`" if user.name == DEFAULT else "no valid password (resetpass)"


def _describe_user_change(old: UserSpec, new: UserSpec) -> Iterator[str]:
    if _describe_login(old) != _describe_login(new):
        yield f"{_describe_login(old)} -> {_describe_login(new)}"
    before, after = (_RULE.findall(user.rules) for user in (old, new))
    for verb, rules, others in (("remove", before, after), ("add", after, before)):
        if differing := [one_line(rule, _MAX_RULE_LENGTH) for rule in rules if rule not in others]:
            yield f"{verb} {'rule' if len(differing) == 1 else 'rules'} {' '.join(differing)}"
    if before != after and set(before) == set(after):
        yield "reorder the rules"


def _describe_topology_change(olds: Props, news: Props) -> str:
    old, new = str(olds.get("architecture")), str(news.get("architecture"))
    effect = _TOPOLOGY_CHANGE_EFFECTS.get((old, new))
    return (
        f"change the architecture from `{old}` to `{new}`, keeping the data, volumes and Services: {effect}"
        if effect
        else ""
    )


def _describe_version_change(olds: Props, news: Props) -> str:
    """Describe a version change if both versions are known. See also `nodes_blocking_downgrade`."""
    old, new = (str(props.get("version") or "") for props in (olds, news))
    before, after = minor_version_tuple(old), minor_version_tuple(new)
    if before is None or after is None or old == new:
        return ""
    if after <= before:
        return f"change Valkey from {old} to {new}"
    subject = "a server" if news.get("storage") is not None else "a primary"
    return f"upgrade Valkey from {old} to {new}, keeping the data: no rollback once {subject} runs it"


def _describe_removed_shards(olds: Props, news: Props) -> str:
    """Describe the shards to delete. The `SlotAssignment` previews the migration of their slots."""
    old, new = olds.get("shards"), news.get("shards")
    if old is None or new is None or is_unknown([old, new]) or int(new) >= int(old):
        return ""
    leaving = join_names([f"s{shard}" for shard in range(int(new), int(old))])
    volumes = "; `reclaimPolicy` decides whether their PVCs are kept" if news.get("storage") else ""
    return f"delete the Pods of {leaving} after all their slots and keys have migrated{volumes}"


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
    noun = "replicas" if len(added) > 1 else "replica"
    return f"add {noun} {join_names([str(member) for member in added])} (full sync from the primary)"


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
    details += filter(None, ["size unknown: the servers did not respond" if size is None else _describe_size(size)])
    counts = [
        f"s{shard} {len(old)} -> {len(new)}"
        for shard, (old, new) in enumerate(zip_longest(before, after, fillvalue=EMPTY))
        if old != new
    ]
    suffix = f" ({'; '.join(details)})" if details else ""
    return f"{action}: migrate {_count(len(slots), 'slot')}{suffix}; slots per shard: {join_names(counts)}"


def describe_misplaced_slots(size: SlotSizes) -> str:
    """Return a preview line for slots that have drifted from an unchanged layout, or "" if there are none."""
    count = len(size.sizes) + len(size.unknown)
    return f"restore the slot layout: migrate {_count(count, 'slot')} ({_describe_size(size)})" if count else ""


def _describe_size(size: SlotSizes) -> str:
    if not size.sizes:
        return "size unknown: their primaries did not respond" if size.unknown else ""
    keys = sum(size.keys.values())
    contents = f"{_count(keys, 'key')}, {format_bytes(sum(size.sizes.values()))}" if keys else "no keys"
    if not size.unknown:
        return contents
    return (
        f"{len(size.sizes):,} of them hold {contents}; the primaries of the other {len(size.unknown):,} did not respond"
    )


def has_more_memory(olds: Props, news: Props) -> bool:
    """Return whether `maxmemory` may increase. Where the spec has none, a LimitRange may have supplied one."""
    old, new = (int(settings_of(props.get("settings")).get("maxmemory", 0)) for props in (olds, news))
    return old != new and not 0 < new < old


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _layouts(olds: Props, news: Props) -> tuple[Layout, Layout]:
    if any(not props.get("layout") or is_unknown(props["layout"]) for props in (olds, news)):
        return (), ()
    return layout_of(olds["layout"]), layout_of(news["layout"])
