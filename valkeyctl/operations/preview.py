"""The lines that `pulumi preview` prints about changes to data, slots and directives. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from valkeyctl.dataplane.cluster.capacity import LIMIT, Crowded, refusal, warning
from valkeyctl.dataplane.info import numbers_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.progress import Weight
from valkeyctl.dataplane.slots import EMPTY, Layout, SlotSet, moved
from valkeyctl.kube.labels import FAILOVER, REPLICA
from valkeyctl.operations.props import Props, is_unknown, layout_of, settings_of

# ----------------------------------------------------------------------------------------------------------------------
# What a change of the declaration does to the data and to the servers' settings, in lines for a preview. Pure.

NO_LIMIT = 0
REFUSES = "noeviction"
"""The server's policy where none is declared."""
_SHOWN = 8
_OF_THE_VERSION = "shutdown-on-sigterm"
"""The component sets it, to what each version has: no person has changed it."""
_WATCHING = {
    "quorum": "quorum",
    "down_after_ms": "downAfterMilliseconds",
    "failover_timeout_ms": "failoverTimeout",
    "parallel_syncs": "parallelSyncs",
}
"""Of what is declared to Sentinels, the numbers by which they watch, and what a stack config calls them."""
_WHO_FAILS_OVER = {
    (REPLICA, FAILOVER): "Sentinels watch it from then on",
    (FAILOVER, REPLICA): "no Sentinel watches it any more; clients that ask them have to use the Service `-rw`",
}
"""What an instance can become in place, from → to, and what clients notice of it."""


def foretell(olds: Props, news: Props) -> Iterator[str]:
    """Yield one preview line per change that the `Preflight` inputs show. Yield nothing for a new instance."""
    if olds:
        tellers = (_another_architecture, _another_version, _less_memory, _more_copies, _fewer_shards)
        yield from filter(None, (tell(olds, news) for tell in tellers))


def foretell_settings(olds: Props, news: Props) -> Iterator[str]:
    """Which settings running servers are told, and which replace Pods: of the properties of a `SlotAssignment` or
    `PrimaryAssignment`.

    None where the instance is paused before or after: servers start with them then. Of what takes a start no value is
    shown: it may be a seed (`hash-seed`). Passwords are refused in a stack config.
    """
    before, after = olds.get("settings"), news.get("settings")
    if not before or not after or is_unknown([before, after]) or olds.get("paused") or news.get("paused"):
        return
    had, gets = ({**(told.get("live") or {}), **(told.get("restart") or {})} for told in (before, after))
    changed = sorted(name for name in had.keys() | gets.keys() if had.get(name) != gets.get(name))
    # What is taken out is of the kind that it was.
    live = {name for name in changed if name in ((after if name in gets else before).get("live") or {})}
    told = [
        f"{name} {gets[name]!r}" if name in gets else f"{name} back to the server's default"
        for name in changed
        if name in live and name != _OF_THE_VERSION
    ]
    if told:
        # A newer server's setting, or more memory than a running Pod may take, comes with the next Pod (ADR 0019).
        rolls = olds.get("workload_revision") != news.get("workload_revision")
        later = ", or with the new Pods" if rolls else ""
        yield f"apply live{later}: {_first(told)}"
    if rolling := [name for name in changed if name not in live]:
        yield f"replace Pods to change {_first(rolling)}"


def foretell_sentinels(olds: Props, news: Props) -> Iterator[str]:
    """How the Sentinels are to watch from now on, where that changes: of the properties of a `PrimaryAssignment`, in
    the words of
    the stack config. None where it is paused before or after. How many there are, `Preflight` tells.
    """
    before, after = olds.get("sentinel"), news.get("sentinel")
    if not before or not after or is_unknown([before, after]) or olds.get("paused") or news.get("paused"):
        return
    numbers = ((called, before.get(key), after.get(key)) for key, called in _WATCHING.items())
    changed = [f"{called} {int(new)} ({int(old)} before)" for called, old, new in numbers if old and new and old != new]
    if changed:
        yield f"have the Sentinels watch by {', '.join(changed)}"


def _first(names: Sequence[str]) -> str:
    return ", ".join(names[:_SHOWN]) + (f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else "")


def _another_architecture(olds: Props, news: Props) -> str:
    had, gets = str(olds.get("architecture")), str(news.get("architecture"))
    then = _WHO_FAILS_OVER.get((had, gets))
    return f"go from `{had}` to `{gets}`, with data, volumes and Services: {then}" if then else ""


def _another_version(olds: Props, news: Props) -> str:
    """Where both images tell one. From when on there is no way back: see `downgrade`."""
    had, gets = (str(told.get("version") or "") for told in (olds, news))
    before, after = numbers_of(had), numbers_of(gets)
    if before is None or after is None or had == gets:
        return ""
    if after <= before:
        return f"go from Valkey {had} to {gets}"
    who = "a server" if news.get("storage") is not None else "a primary"
    return f"upgrade from Valkey {had} to {gets}, with the data: there is no way back once {who} runs it"


def _fewer_shards(olds: Props, news: Props) -> str:
    """Where their slots go, the `SlotAssignment` tells."""
    had, gets = olds.get("shards"), news.get("shards")
    if had is None or gets is None or is_unknown([had, gets]) or int(gets) >= int(had):
        return ""
    leaving = _first([f"s{shard}" for shard in range(int(gets), int(had))])
    volumes = "; volumes stay or go by `reclaimPolicy`" if news.get("storage") else ""
    return f"delete the Pods of {leaving}, last of all, when they have no slot and no key any more{volumes}"


def _less_memory(olds: Props, news: Props) -> str:
    """Where `maxmemory` goes below what it was: a server applies it at once, to what it holds already.

    `settings` have the values as the server tells them.
    """
    before, after = olds.get("settings") or {}, news.get("settings") or {}
    if is_unknown([before, after]) or not before or "maxmemory" not in after:
        return ""
    had, gets = int(before.get("maxmemory", NO_LIMIT)), int(after["maxmemory"])
    if gets == NO_LIMIT or (had != NO_LIMIT and gets >= had):
        return ""
    policy = str(after.get("maxmemory-policy") or REFUSES)
    does = "refuses writes" if policy == REFUSES else f"deletes keys at once, by {policy}, until it holds no more"
    first = "; add shards first, and lower it after that" if _has_more_shards(olds, news) else ""
    return f"lower maxmemory to {gets} bytes ({had or 'no limit'} before): a server that holds more {does}{first}"


def _has_more_shards(olds: Props, news: Props) -> bool:
    had, gets = olds.get("shards"), news.get("shards")
    return had is not None and gets is not None and not is_unknown([had, gets]) and int(gets) > int(had)


def _more_copies(olds: Props, news: Props) -> str:
    """Where the shards that stay get more replicas. Those that come and go are told of with their slots."""
    had, gets = olds.get("replicas"), news.get("replicas")
    shards = (olds.get("shards") or 1, news.get("shards") or 1)
    if had is None or gets is None or is_unknown([had, gets, *shards]) or news.get("paused"):
        return ""
    new = [
        Member(shard, ordinal) for ordinal in range(int(had) + 1, int(gets) + 1) for shard in range(int(min(shards)))
    ]
    if not new:
        return ""
    who = "each" if len(new) > 1 else "it"
    return f"add {_first([str(member) for member in new])}: {who} copies all that its primary has"


# ----------------------------------------------------------------------------------------------------------------------
# What a change of the layout will move, told before it is done: shards, slots, keys, bytes. Pure.

_MOST_SHARDS = 8


def planned_moves(olds: Props, news: Props) -> SlotSet:
    """The slots that have another shard in the new planned layout; none where one of the layouts isn't known."""
    before, after = _layouts(olds, news)
    return moved(before, after)


def told_moves(olds: Props, news: Props, weight: Weight | None = None, *, done: SlotSet = EMPTY) -> str:
    """A line for a person: the slots that move, of all shards whose number of slots changes, and what they hold.

    `weight` is that of the slots that are left to move; None where nobody could be asked. `done` are those of the
    planned ones that an interrupted `up` has moved. "" where nothing moves.
    """
    before, after = _layouts(olds, news)
    slots = moved(before, after)
    if not slots:
        return ""
    parts: list[str] = []
    for shard in range(max(len(before), len(after))):
        had = before[shard] if shard < len(before) else EMPTY
        gets = after[shard] if shard < len(after) else EMPTY
        if had != gets:
            parts.append(f"s{shard} {len(had)} => {len(gets)}")
    more = f", and {len(parts) - _MOST_SHARDS} more" if len(parts) > _MOST_SHARDS else ""
    line = f"move {_slots(len(slots))}: {', '.join(parts[:_MOST_SHARDS])}{more}"
    if weight is None:
        return f"{line}; what they hold can't be asked now"
    already = f"; {len(done)} of them have moved already" if done else ""
    held = weight.describe()
    return f"{line}{already}" + (f"; {held}" if held else "")


def told_strays(weight: Weight) -> str:
    """A line for slots that are with another shard than declared, nothing having been declared anew; "" for none."""
    count = len(weight.sizes) + len(weight.unknown)
    return f"move {_slots(count)} that are with another shard than declared; {weight.describe()}" if count else ""


def told_room(found: Sequence[Crowded]) -> str:
    """What comes of it that slots don't fit where they are to go; "" where they do."""
    blocked = refusal(found)
    return warning(found) if blocked is None else f"`up` will move no slot: {blocked.reason}. {blocked.remedy}"


def has_more_memory(olds: Props, news: Props) -> bool:
    """Whether the servers are to have a larger `maxmemory` than before; one that isn't declared tells nothing."""
    had, gets = (settings_of(props.get("settings")).get(LIMIT, "") for props in (olds, news))
    return had.isdigit() and gets.isdigit() and int(had) > 0 and (int(gets) > int(had) or int(gets) == 0)


def _slots(count: int) -> str:
    return f"{count} {'slot' if count == 1 else 'slots'}"


def _layouts(olds: Props, news: Props) -> tuple[Layout, Layout]:
    if any(not props.get("layout") or is_unknown(props["layout"]) for props in (olds, news)):
        return (), ()
    return layout_of(olds["layout"]), layout_of(news["layout"])
