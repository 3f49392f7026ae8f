"""The planned slot layout, and the refusal of changes that cannot be made in place. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from valkeyctl.dataplane.errors import InvalidSlots, ValkeyctlError
from valkeyctl.dataplane.info import numbers_of
from valkeyctl.dataplane.slots import Layout, describe_layout, planned_layout
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.operations.props import Props, is_unknown, layout_of

if TYPE_CHECKING:
    from valkeyctl.kube.status import InstanceStatus

# What `check` decides before anything is written: a cluster's planned layout, and what this version cannot do.
#
# Pure: the old inputs, the new ones, and what the status ConfigMap last told. Whatever an instance as it stands doesn't
# allow is refused by its first resource, `Preflight`: once that has passed, others are written.

#: What a change of is an update that has something to do.
DECLARED_KEYS = (
    "owner",
    "namespace",
    "instance",
    "shards",
    "replicas",
    "slots",
    "port",
    "credentials",
    "timeout_s",
    "allow_data_loss",
    "node_timeout_ms",
    "persistent",
    "takeover_after_s",
    "migration",
    "heal",
    "settings",
    "workload_revision",
    "version",
    "primary_ordinals",
    "spread_primaries",
    "prefer_ordinal_zero",
    "parallel_shards",
    "paused",
    "context",
    "kubeconfig",
    "transport",
)

_ANEW = "Put it back as it was. To change it, make a new instance and copy the data."

#: Of these, those whose change moves roles or replaces Pods: a preview looks at Valkey to tell which.
ROLLING_KEYS = ("workload_revision", "primary_ordinals", "spread_primaries", "prefer_ordinal_zero")


class ChangeRefused(ValkeyctlError):  # noqa: N818 - reads as what happened
    """The program declares a change that this version cannot carry out safely."""


def planned_inputs(olds: Props, news: Props, live: InstanceStatus | None) -> dict[str, Any]:
    """The new inputs with their planned `layout`, `{"s0": "0-5460"}`; unknown shards leave it unknown.

    Errors: InvalidSlots.
    """
    inputs = dict(news)
    if is_unknown(news.get("shards")) or is_unknown(news.get("slots")):
        return inputs
    shards, slots = int(news["shards"]), news.get("slots")
    explicit = layout_of(slots) if slots else None
    if explicit is not None and len(explicit) != shards:
        raise InvalidSlots(
            f"{len(explicit)} shards have slots where {shards} are declared",
            where="slots",
            remedy="Give each shard its slots, or leave `slots` out.",
        )
    previous = standing(olds, live)
    inputs["layout"] = describe_layout(planned_layout(shards, previous, explicit))
    return inputs


def standing(olds: Props, live: InstanceStatus | None) -> Layout | None:
    """The layout that the instance has now, as far as anybody knows; None where it is new.

    Old inputs come first: they are what the last `up` that succeeded declared. Without them (a first `up`, a lost
    state) the status tells, once all slots are assigned.
    """
    if olds.get("layout") and not is_unknown(olds.get("layout")):
        return layout_of(olds["layout"])
    if live is not None and live.formed and not live.destroying and live.layout:
        try:
            return layout_of(live.layout)
        except InvalidSlots:
            return None  # Slots are missing at the moment; who has the rest is found out by looking.
    return None


def refuse_unsafe(olds: Props, news: Props, live: InstanceStatus | None, *, runs: bool = True) -> None:
    """Refuses what can't be done safely to an instance as it stands: inputs of `Preflight`, all of them known.

    `runs`: it has Pods that run, and may hold data. Errors: ChangeRefused, InvalidSlots.
    """
    before = _as_it_stands(olds, live)
    # Beside a pause no Pod is replaced: servers save what they hold when they stop, and load it when they come back.
    # A first `up` that failed binds nobody. What runs all the same, the roll takes no Pod from without consent.
    rests = before.get("paused") or news.get("paused")
    if runs and not rests and (live is None or live.formed):
        _refuse_lost_copies(olds, news)
    _refuse_change_of_shape(before, news, live)
    if before.get("paused"):
        _refuse_unread_log(olds, news)
    if news.get("paused") and not before.get("paused"):
        _refuse_first_log(olds, news)


def refuse_fewer_shards(shards: int, kept: Mapping[str, str]) -> None:
    """Refuses a new cluster that finds volumes of more shards with slots than are declared. Errors: ChangeRefused.

    `kept`: the slots of each shard when the instance was destroyed, empty where no volume remembers any. What a shard
    without servers has can't be moved, and nobody else would serve it.
    """
    left = {int(name.removeprefix("s")): slots for name, slots in kept.items() if slots}
    had = 1 + max(left, default=-1)
    if had <= shards:
        return
    behind = ", ".join(f"{slots} of shard {shard}" for shard, slots in sorted(left.items()) if shard >= shards)
    raise ChangeRefused(
        f"the volumes that stayed when the instance was destroyed are of {had} shards, and {shards} are declared: the "
        f"slots {behind} would be lost with their keys",
        where="shards",
        remedy=f"Declare `shards: {had}`. The `pulumi up` after that may have fewer: it moves the slots first. To "
        "begin with nothing, delete the volume claims.",
    )


def _refuse_lost_copies(olds: Props, news: Props) -> None:
    """Refuses to replace Pods that have the only copy of their shard's data, in memory, unless a person consents."""
    before, after = olds.get("workload_revision"), news.get("workload_revision")
    # Servers that are to write to their volumes only from now on may not have begun when they are replaced.
    written = news.get("persistent") and olds.get("persistent", True)
    if not before or before == after or written or news.get("allow_data_loss") or news.get("replicas"):
        return
    raise ChangeRefused(
        "the change replaces all Pods, and without replicas, and with nothing written to volumes, each has the only "
        "copy of its shard's data: all of it would be gone",
        where="replicas",
        remedy="Declare `replicas: 1` first, which takes copies, or set `allowDataLoss: true` for this `pulumi up`.",
    )


def _as_it_stands(olds: Props, live: InstanceStatus | None) -> Props:
    """The old inputs, with what the status knows better: they may be those of an `up` that didn't come to its end."""
    if live is None or live.destroying or live.declared is None:
        return olds
    declared = live.declared
    return {
        "paused": declared.paused or olds.get("paused"),
        "architecture": declared.architecture,
        "shards": declared.shards,
        "replicas": declared.replicas,
        "version": live.server_version or olds.get("version"),
    }


def _refuse_change_of_shape(before: Props, news: Props, live: InstanceStatus | None) -> None:
    """Refuses what takes running servers while an instance is paused, and in the `up` that pauses or resumes it.

    Slots and keys can't be moved then, nor copies taken; and were the servers' version to change, all of them would
    start with the other one at once, and none could be gone back to. All else takes effect when the Pods come back.
    """
    if not before or not (before.get("paused") or news.get("paused")):
        return
    change = next(_changes_of_shape(before, news, live), None)
    if change is None:
        return
    where, how = change
    rested, rests = bool(before.get("paused")), bool(news.get("paused"))
    when = (
        "while the instance is paused"
        if rested and rests
        else "with the `up` that " + ("pauses the instance" if rests else "ends the pause")
    )
    raise ChangeRefused(
        f"{how} {when}: that takes servers that run",
        where=where,
        remedy="Unpause it first: put this back, declare `paused: false`, and change it when that `pulumi up` is over."
        if rested
        else "Change it first, and pause with the `pulumi up` after that.",
    )


def _refuse_first_log(olds: Props, news: Props) -> None:
    """Refuses to switch `appendonly` on in the `up` that pauses an instance: its servers would be stopped as if that
    file had all they hold, and none of them has one.
    """
    before, after = ((props.get("settings") or {}).get("appendonly") for props in (olds, news))
    if (before, after) == ("no", "yes"):
        raise ChangeRefused(
            "`appendonly` is switched on with the `up` that pauses the instance: its servers would stop before that "
            "file is written, and what they hold would be gone",
            where="config.appendonly",
            remedy="Change it first, and pause with the `pulumi up` after that.",
        )


def _refuse_unread_log(olds: Props, news: Props) -> None:
    """Refuses to have a paused instance keep nothing any more: its servers stopped with all they held in the file of
    `appendonly`, and one that keeps nothing begins empty beside such a file.
    """
    logged = (olds.get("settings") or {}).get("appendonly") == "yes"
    if logged and news.get("persistent") is False and not news.get("allow_data_loss"):
        raise ChangeRefused(
            "the instance is paused, and all its data is in append-only files, which its servers would not read: "
            "neither `appendonly` nor `save` would be on",
            where="config.appendonly",
            remedy="Put this back, end the pause, and change it with the `pulumi up` after that. To begin empty, set "
            "`allowDataLoss: true`.",
        )


def _changes_of_shape(before: Props, news: Props, live: InstanceStatus | None) -> Iterator[tuple[str, str]]:
    """What has changed of what there is of servers, of slots, and of the line of the version: path, and in words."""
    for key, after in (
        ("architecture", news.get("architecture") or CLUSTER),
        ("shards", news.get("shards")),
        ("replicas", news.get("replicas")),
    ):
        if None not in (before.get(key), after) and before[key] != after:
            yield key, f"`{key}` changes from {_word(before[key])} to {_word(after)}"
    layout = standing({}, live)
    if (
        layout is not None
        and news.get("shards")
        and planned_inputs({}, news, live)["layout"] != describe_layout(layout)
    ):
        yield "slots", "slots change their shards"
    lines = [numbers_of(str(props.get("version") or "")) for props in (before, news)]
    if None not in lines and lines[0] != lines[1]:
        yield "version", f"the version changes from {before['version']} to {news['version']}"


def _word(value: object) -> str:
    """A number as people write it: those of Pulumi are floats."""
    return str(int(value)) if isinstance(value, float) else str(value)


def refuse_move(olds: Props, news: Props) -> None:
    """Refuses another namespace or name for an instance that is there: nothing moves, an empty one would replace it.

    It has another name where a program renames its component with an alias. Without one, as in a stack config, Pulumi
    knows nothing of the former one here. Errors: ChangeRefused.
    """
    before, after = olds.get("namespace"), news.get("namespace")
    if _differ(before, after):
        raise ChangeRefused(
            f"the instance is in the namespace {before}, and {after} is declared: it would be deleted there with its "
            "data, and an empty one made here",
            where="kubernetes.namespace",
            remedy="Put it back as it was. To have it elsewhere, make a new stack with the other namespace and copy "
            "the data; or `pulumi destroy` this one first, if nothing of it is wanted.",
        )
    before, after = olds.get("instance"), news.get("instance")
    if _differ(before, after):
        raise ChangeRefused(
            f"the instance is called {before}, and {after} is declared in its place: it would be deleted with its "
            "data, and an empty one made",
            where=str(after),
            remedy=f"Call the component {before} again, without the alias. For another name, declare a new instance "
            "beside it, copy the data, and take this one out after that.",
        )


def _differ(before: object, after: object) -> bool:
    return bool(before and after) and not is_unknown([before, after]) and before != after


def refuse_storage_change(olds: Props, news: Props) -> None:
    """Refuses what a StatefulSet and its claims can't follow: storage that comes, goes, shrinks or changes its class.

    `storage` is None, or `{"size": "1Gi", "bytes": 1073741824, "storageClassName": …}`. Size may grow, in place.
    `sentinel_storage` is the same of the instance's own Sentinels, False where they have none, and None where there are
    no such Sentinels. `olds` are empty where there is no instance yet. Errors: ChangeRefused.
    """
    # Pulumi keeps no key whose value is None: an instance without storage has none in its state.
    if not olds:
        return
    refuse_other_storage(olds.get("storage"), news.get("storage"), "persistence", "its servers")
    before, after = olds.get("sentinel_storage"), news.get("sentinel_storage")
    if None not in (before, after):
        refuse_other_storage(before or None, after or None, "sentinel.persistence", "its Sentinels")


def refuse_other_storage(before: Any, after: Any, where: str, whose: str) -> None:
    """The same of servers or Sentinels, `whose` the storage is and `where` it is declared. Errors: ChangeRefused."""
    if is_unknown(before) or is_unknown(after):
        return
    if (before is None) != (after is None):
        loss = f"an instance with storage is declared without: {whose} would start again without their data"
        late = f"{whose} were made without volumes, and can't be given any later"
        raise ChangeRefused(loss if after is None else late, where=where, remedy=_ANEW)
    if before is None or after is None:
        return
    if int(after["bytes"]) < int(before["bytes"]):
        raise ChangeRefused(
            f"{after['size']} is declared where the volumes have {before['size']}: volumes can only grow",
            where=f"{where}.size",
            remedy=f"Declare {before['size']} or more. To shrink, make a new instance and copy the data.",
        )
    if after.get("storageClassName") != before.get("storageClassName"):
        raise ChangeRefused(
            f"the class {after.get('storageClassName') or 'by default'} is declared where the volumes are of the class "
            f"{before.get('storageClassName') or 'by default'}, which is fixed at creation",
            where=f"{where}.storageClassName",
            remedy=_ANEW,
        )


def owners(olds: Props, news: Props, limit: int = 8) -> list[str]:
    """The owner declared now and those before it, newest first: a stack that was renamed still owns its objects."""
    former: Mapping[str, None] = dict.fromkeys(
        str(owner)
        for owner in (
            *(news.get("former_owners") or []),
            olds.get("owner"),
            *(olds.get("former_owners") or []),
        )
        if owner and owner != news.get("owner") and not is_unknown(owner)
    )
    return [str(news.get("owner") or ""), *list(former)[:limit]]
