"""The planned slot layout, and the refusal of changes that cannot be made in place. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from valkeyctl.dataplane.cluster.slots.layout import Layout, describe_layout, planned_layout
from valkeyctl.dataplane.errors import ChangeRefusedError, InvalidSlotsError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.kube.labels import CLUSTER, FAILOVER, REPLICA
from valkeyctl.kube.records.desired_state import layout_of
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.props import Props, is_unknown, parse_switchover

# These functions run in `check`, before any write. They use only the old inputs, the new inputs and the last status.
#
# Every refusal that depends on the existing instance comes from `Preflight`, its first resource, because Pulumi writes
# the other resources as soon as that one has passed.

_RECREATED_EMPTY = "Pulumi would delete the instance with its data and create an empty one"
_CHANGE_BEFORE_PAUSE_REMEDY = "Apply this change first, and pause the instance in a later `pulumi up`."

#: The inputs whose change causes switchovers or Pod replacements. A preview queries the servers to list those.
ROLLOUT_KEYS = (
    "workload_revision",
    "volumes",
    "primary_ordinals",
    "spread_primaries",
    "prefer_ordinal_zero",
    "automatic_switchover",
)


def planned_inputs(olds: Props, news: Props, live: InstanceStatus | None) -> dict[str, Any]:
    """Return the new inputs with the planned `layout`, such as `{"s0": "0-5460"}`. Raises InvalidSlotsError.

    The inputs are returned unchanged while `shards` or `slots` is unknown.
    """
    inputs = dict(news)
    if is_unknown(news.get("shards")) or is_unknown(news.get("slots")):
        return inputs
    shards, slots = int(news["shards"]), news.get("slots")
    explicit = layout_of(slots) if slots else None
    if explicit is not None and len(explicit) != shards:
        raise InvalidSlotsError(
            f"`slots` has entries for {pluralize(len(explicit), 'shard')}, but `shards` is {shards}",
            where="slots",
            remedy="Add one entry for each shard, or omit `slots`.",
        )
    previous = current_layout(olds, live)
    inputs["layout"] = describe_layout(planned_layout(shards, previous, explicit))
    return inputs


def current_layout(olds: Props, live: InstanceStatus | None) -> Layout | None:
    """Return the instance's current layout, or None if the instance is new or its layout is incomplete.

    The old inputs take precedence, because they come from the last successful update. Without them, as after a failed
    first update or a lost state, the layout comes from the status.
    """
    if olds.get("layout") and not is_unknown(olds.get("layout")):
        return layout_of(olds["layout"])
    if live is not None and live.formed and not live.destroying and live.layout:
        try:
            return layout_of(live.layout)
        except InvalidSlotsError:
            return None  # Some slots are unassigned. The update finds the owners of the rest by observation.
    return None


def refuse_unsafe(olds: Props, news: Props, live: InstanceStatus | None, *, runs: bool = True) -> None:
    """Refuse changes that are unsafe for the existing instance. Raises ChangeRefusedError or InvalidSlotsError.

    `olds` and `news` are fully known inputs of `Preflight`. `runs` is whether Pods are running, and so may hold data.
    """
    before = _effective_olds(olds, live)
    # A pause replaces no running Pod: servers save their data when they stop and load it when they resume. An instance
    # that was never Ready is exempt too; its rollout still needs `allowDataLoss` to discard a copy.
    involves_pause = before.get("paused") or news.get("paused")
    if runs and not involves_pause and (live is None or live.formed):
        _refuse_lost_copies(olds, news)
    _refuse_resize_around_pause(before, news, live)
    if before.get("paused"):
        _refuse_discarding_aof(olds, news)
    if news.get("paused") and not before.get("paused"):
        _refuse_enabling_aof(olds, news)


def refuse_fewer_shards(shards: int, kept: Mapping[str, str]) -> None:
    """Raise ChangeRefusedError if a recreated cluster has fewer shards than held slots on its retained PVCs.

    `kept` has the slots of each shard at the time of deletion, or is empty if no PVC records them. The slots of a shard
    without servers could be neither migrated nor served.
    """
    slots_by_shard = {int(name.removeprefix("s")): slots for name, slots in kept.items() if slots}
    old = 1 + max(slots_by_shard, default=-1)
    if old <= shards:
        return
    lost = ", ".join(f"{slots} of shard {shard}" for shard, slots in sorted(slots_by_shard.items()) if shard >= shards)
    raise ChangeRefusedError(
        f"cannot recreate the instance with {pluralize(shards, 'shard')} on the retained PVCs of "
        f"{pluralize(old, 'shard')}",
        where="shards",
        cause=f"slots {lost} would be lost with their keys",
        remedy=f"Set `shards: {old}`, and scale in with a later `pulumi up`, which migrates the slots first. To start "
        "empty, delete the PVCs.",
    )


def refuse_access_change(olds: Props, news: Props) -> None:
    """Raise ChangeRefusedError if a running group would lose the addresses that its failover depends on.

    Pulumi changes the Services before the members and Sentinels learn the new addresses. The Sentinels would meanwhile
    fail over a primary that still accepts writes.
    """
    if is_unknown(news.get("access")):
        return
    before, after = _monitored_addresses(olds), _monitored_addresses(news)
    if not after or olds.get("paused"):
        return
    if olds.get("architecture") == REPLICA:
        raise ChangeRefusedError(
            "cannot expose the Sentinels in the update that creates them",
            where="networking.access.sentinels",
            cause="the running Pods fail over through a Lease, and know each other only by their DNS names",
            remedy="Apply `architecture: failover` first, and set `sentinels: true` in a later `pulumi up`.",
        )
    if moved := [member for member in after if before.get(member, after[member]) != after[member]]:
        raise ChangeRefusedError(
            f"cannot change the external address of {', '.join(moved)} while the Sentinels monitor it",
            where="networking.access",
            cause="the Sentinels would lose contact with a running primary and replace it",
            remedy="Apply `sentinels: false` first. Then change `type`, `ports` or `hostnames`, and restore it.",
        )


def _monitored_addresses(props: Props) -> Mapping[str, tuple[object, ...]]:
    """Return, for each server that Sentinels monitor at an external address, the inputs that determine that address."""
    access: Props = props.get("access") or {}
    if props.get("architecture") != FAILOVER or not access:
        return {}
    members = (str(Member(0, ordinal)) for ordinal in range(int(props["replicas"]) + 1))
    ports: Props = access.get("ports") or {}
    return {
        member: (
            access["type"],
            access.get("domain") or "",
            ports.get(member) if access["type"] == "NodePort" else None,
        )
        for member in members
        if member in access["services"]
    }


def _refuse_lost_copies(olds: Props, news: Props) -> None:
    """Refuse to replace Pods that hold the only copy of their data in memory, unless `allowDataLoss` is set."""
    before, after = olds.get("workload_revision"), news.get("workload_revision")
    # Persistence that this update enables does not count: a server may be replaced before it has written anything.
    persisted = news.get("persistent") and olds.get("persistent", True)
    has_replica = news.get("replicas") or news.get("may_add_replica")
    if not before or before == after or persisted or has_replica or news.get("allow_data_loss"):
        return
    raise ChangeRefusedError(
        "this change replaces all Pods and would lose all data",
        where="replicas",
        cause="without replicas or persistence, each Pod holds the only copy of its data. A temporary replica is not "
        "added with `allowDowntime`, `workloadType: Deployment` or a Service for each member",
        remedy="Set `replicas: 1` or `allowDataLoss: true` for this `pulumi up`.",
    )


def _effective_olds(olds: Props, live: InstanceStatus | None) -> Props:
    """Return the old inputs as corrected by the status. The inputs may stem from an update that did not finish."""
    if live is None or live.destroying or live.desired is None:
        return olds
    desired = live.desired
    return {
        "paused": desired.paused or olds.get("paused"),
        "architecture": desired.architecture,
        "shards": desired.shards,
        "replicas": desired.replicas,
        "version": live.server_version or olds.get("version"),
    }


def _refuse_resize_around_pause(before: Props, news: Props, live: InstanceStatus | None) -> None:
    """Refuse changes that need running servers while an instance is paused, is being paused, or is being resumed.

    Slots cannot migrate and replicas cannot synchronize then. A version change would start all servers on the new
    version at once, with no way back. All other changes take effect when the Pods resume.
    """
    if not before or not (before.get("paused") or news.get("paused")):
        return
    if live is not None and live.desired is not None and live.desired.has_temporary_replica:
        raise ChangeRefusedError(
            "cannot pause the instance while a rollout has temporary replicas",
            remedy="Finish or revert that rollout first, and pause the instance in a later `pulumi up`.",
        )
    change = next(_structural_changes(before, news, live), None)
    if change is None:
        return
    where, description = change
    was_paused, is_paused = bool(before.get("paused")), bool(news.get("paused"))
    when = (
        "while the instance is paused"
        if was_paused and is_paused
        else f"in the update that {'pauses' if is_paused else 'resumes'} the instance"
    )
    raise ChangeRefusedError(
        f"cannot change {description} {when}",
        where=where,
        cause="the change requires running servers",
        remedy="Revert the change and resume with `paused: false`, and then apply it in a later `pulumi up`."
        if was_paused
        else _CHANGE_BEFORE_PAUSE_REMEDY,
    )


def _refuse_enabling_aof(olds: Props, news: Props) -> None:
    """Refuse to enable `appendonly` in the update that pauses. The servers would stop before they have an AOF."""
    before, after = ((props.get("settings") or {}).get("appendonly") for props in (olds, news))
    if (before, after) == ("no", "yes"):
        raise ChangeRefusedError(
            "cannot enable `appendonly` in the update that pauses the instance",
            where="config.appendonly",
            cause="the servers would stop before they have written an AOF, and lose their data",
            remedy=_CHANGE_BEFORE_PAUSE_REMEDY,
        )


def _refuse_discarding_aof(olds: Props, news: Props) -> None:
    """Refuse to disable persistence while paused: the data is only in the AOFs, and the servers would start empty."""
    has_aof = (olds.get("settings") or {}).get("appendonly") == "yes"
    if has_aof and news.get("persistent") is False and not news.get("allow_data_loss"):
        raise ChangeRefusedError(
            "cannot disable both `appendonly` and `save` while the instance is paused",
            where="config.appendonly",
            cause="all data is in the AOFs, which the servers would not load when they resume",
            remedy="Revert the change and resume the instance, and then apply it in a later `pulumi up`. To start "
            "empty, set `allowDataLoss: true`.",
        )


def _structural_changes(before: Props, news: Props, live: InstanceStatus | None) -> Iterator[tuple[str, str]]:
    """Yield (config path, description) for each change of topology, shards, replicas, layout or minor version."""
    for key, after in (
        ("architecture", news.get("architecture") or CLUSTER),
        ("shards", news.get("shards")),
        ("replicas", news.get("replicas")),
    ):
        if None not in (before.get(key), after) and before[key] != after:
            yield key, f"`{key}` from {_format_value(before[key])} to {_format_value(after)}"
    layout = current_layout({}, live)
    if (
        layout is not None
        and news.get("shards")
        and planned_inputs({}, news, live)["layout"] != describe_layout(layout)
    ):
        yield "slots", "the slot layout"
    versions = [minor_version_tuple(str(props.get("version") or "")) for props in (before, news)]
    if None not in versions and versions[0] != versions[1]:
        yield "version", f"the version from {before['version']} to {news['version']}"


def _format_value(value: object) -> str:
    """Format a value for a message. Pulumi passes integers as floats."""
    return str(int(value)) if isinstance(value, float) else str(value)


def refuse_move(olds: Props, news: Props) -> None:
    """Raise ChangeRefusedError if an existing instance's namespace or name changes: an empty one would replace it.

    The name changes when a program renames the component with an alias. Without an alias, as with a rename in the stack
    config, Pulumi passes no old inputs and this check does not apply.
    """
    before, after = olds.get("namespace"), news.get("namespace")
    if _differ(before, after):
        raise ChangeRefusedError(
            f"cannot move the instance from namespace {before} to {after}",
            where="kubernetes.namespace",
            cause=_RECREATED_EMPTY,
            remedy="Revert the change. To move the instance, create a new stack with the other namespace and copy the "
            "data. To discard the data, run `pulumi destroy` first.",
        )
    before, after = olds.get("instance"), news.get("instance")
    if _differ(before, after):
        raise ChangeRefusedError(
            f"cannot rename the instance from {before} to {after}",
            where=str(after),
            cause=_RECREATED_EMPTY,
            remedy=f"Rename the component back to {before} and remove the alias. To use another name, create a new "
            "instance, copy the data, and then remove this one.",
        )


def _differ(before: object, after: object) -> bool:
    return bool(before and after) and not is_unknown([before, after]) and before != after


def refuse_invalid_primary(news: Props) -> None:
    """Raise ChangeRefusedError if `primary` and `switchover` are both set, or one names a member that will not exist.

    The components validate this too. This check covers programs that use the resource directly.
    """
    if is_unknown([news.get(key) for key in ("replicas", "primary_ordinal", "switchover")]):
        return
    replicas, pinned, switchover = int(news["replicas"]), news.get("primary_ordinal"), parse_switchover(news)
    if pinned is not None and switchover is not None:
        raise ChangeRefusedError(
            "`primary` and `switchover` are mutually exclusive",
            where="switchover",
            cause="`primary` pins the primary, which would undo the switchover",
            remedy="Remove one of the two keys.",
        )
    for where, ordinal in (("primary", pinned), ("switchover.to", switchover.to if switchover else None)):
        if ordinal is not None and not 0 <= int(ordinal) <= replicas:
            raise ChangeRefusedError(
                f"there is no member {int(ordinal)}",
                where=where,
                cause=f"with {pluralize(replicas, 'replica')}, the ordinals are 0 to {replicas}",
                remedy=f"Set `{where}` to an ordinal in that range.",
            )
