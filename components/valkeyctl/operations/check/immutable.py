"""The planned slot layout, and the refusal of changes that cannot be made in place. Read-only."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from valkeyctl.dataplane.cluster.slots.layout import Layout, describe_layout, planned_layout
from valkeyctl.dataplane.errors import ChangeRefusedError, InvalidSlotsError, ValkeyctlError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.kube.api.errors import KubeconfigError
from valkeyctl.kube.api.kubeconfig import resolve
from valkeyctl.kube.api.objects import Object, owner_of, terminating
from valkeyctl.kube.labels import CLUSTER, COMPONENT_LABEL, FAILOVER, REPLICA, WorkloadKind, selector
from valkeyctl.kube.ownership import ObjectRef, find_objects
from valkeyctl.kube.pods.size import differs_only_in_size
from valkeyctl.kube.pods.workloads import kind_of, list_workloads, name_of
from valkeyctl.kube.records.desired_state import desired_state_path, layout_of, published_architecture
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.kube.retained_state import RETAINED_STATE_ANNOTATION
from valkeyctl.operations.check.temporary_replicas import foreseen_plan
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.consent import Consent, Loss
from valkeyctl.operations.inputs.props import Props, is_unknown, parse_cluster_inputs
from valkeyctl.operations.inputs.session import api_server_of, read_published_state

_RECREATED_EMPTY = "Pulumi would delete the instance with its data and create an empty one"
_CHANGE_BEFORE_PAUSE_REMEDY = "Apply this change first, and pause the instance in a later `pulumi up`."


def planned_inputs(olds: Props, news: Props, live: InstanceStatus | None) -> dict[str, Any]:
    """Return the new inputs with the planned `layout`, such as `{"s0": "0-5460"}`. Raises InvalidSlotsError.

    The inputs are returned unchanged while `shards` or `slots` is unknown.
    """
    new = parse_cluster_inputs(news)
    if is_unknown([news.get("shards"), news.get("slots")]):
        return dict(news)
    return {**news, "layout": _plan_layout(new.shards, new.cluster.slots, current_layout(olds, live))}


def _plan_layout(shards: int, slots: Mapping[str, str] | None, previous: Layout | None) -> Mapping[str, str]:
    explicit = layout_of(slots) if slots else None
    if explicit is not None and len(explicit) != shards:
        raise InvalidSlotsError(
            f"`slots` has entries for {pluralize(len(explicit), 'shard')}, but `shards` is {shards}",
            where="slots",
            remedy="Add one entry for each shard, or omit `slots`.",
        )
    return describe_layout(planned_layout(shards, previous, explicit))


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


def refuse_unsafe(change: Change, live: InstanceStatus | None, *, runs: bool = True) -> None:
    """Refuse changes that are unsafe for the existing instance. Raises ChangeRefusedError or InvalidSlotsError.

    `runs` is whether Pods are running, and so may hold data.
    """
    old = change.old
    new = change.as_pause
    before = _as_applied(change, live)
    was_paused = before is not None and before.paused
    # A pause replaces no running Pod: servers save their data when they stop and load it when they resume. An instance
    # that was never Ready is exempt too; its rollout still needs `allowDataLoss` to discard a copy.
    involves_pause = was_paused or new.paused
    was_ready = live is None or live.formed
    if runs and was_ready and not involves_pause:
        _refuse_lost_copies(change, new.consent_after(live.consent.used if live else 0, Loss.LOST_DATA))
    if before is not None and involves_pause:
        _refuse_resize_around_pause(before, new, live)
    if new.paused and not was_paused:
        _refuse_enabling_aof(old, new)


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


def refuse_access_change(change: Change) -> None:
    """Raise ChangeRefusedError if a running group would lose the addresses that its failover depends on.

    Pulumi changes the Services before the members and Sentinels learn the new addresses. The Sentinels would meanwhile
    fail over a primary that still accepts writes.
    """
    old = change.old
    new = change.new
    before = _monitored_addresses(old)
    after = _monitored_addresses(new)
    if not after or old.paused:
        return
    if old.architecture == REPLICA:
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


def refuse_primary_name_change(change: Change) -> None:
    """Raise ChangeRefusedError if the same Sentinels would monitor an existing instance under another name.

    Sentinel cannot rename a primary, and under two names it would run two independent failovers (ADR 16).
    """
    new = change.new
    after = new.sentinel_config
    published = read_published_state(new.api, new) if after else None
    before = published.sentinel_config if published else None
    if before is None or after is None or before.set_name != after.set_name or before.name == after.name:
        return
    raise ChangeRefusedError(
        f"cannot rename the primary from {before.name} to {after.name}",
        where="sentinel.primaryName",
        cause="Sentinel has no command for that, and clients that query the previous name would find no primary",
        remedy="Revert the change, or replace the Sentinels: see docs/how-to/manage-sentinels.md#name-the-primary.",
    )


def _monitored_addresses(inputs: PreflightInputs) -> Mapping[str, tuple[object, ...]]:
    """Return, for each server that Sentinels monitor at an external address, the inputs that determine that address."""
    if inputs.architecture != FAILOVER or (access := inputs.access) is None:
        return {}
    members = (str(Member(0, ordinal)) for ordinal in range(inputs.replicas + 1))
    return {
        member: (access.type, access.domain, access.ports.get(member) if access.type == "NodePort" else None)
        for member in members
        if member in access.services
    }


def _refuse_lost_copies(change: Change, consent: Consent) -> None:
    """Refuse to replace Pods that hold the only copy of their data in memory, unless that has consent."""
    old = change.old
    new = change.new
    before = old.workload_revision
    after = new.workload_revision
    # Persistence that this update enables does not count: a server may be replaced before it has written anything.
    persisted = new.persistent and old.persistent
    has_replica = new.replicas or new.may_add_replica
    replaces_pods = bool(before) and before != after
    if not replaces_pods or persisted or has_replica or consent.is_given:
        return
    # If the resize fails later, the rollout refuses to replace such a Pod.
    if differs_only_in_size(before, after) and not any(pod.server_running for pod in foreseen_plan(change).replaced):
        return
    raise ChangeRefusedError(
        "this change replaces all Pods and would lose all data",
        where="replicas",
        cause="without replicas or persistence, each Pod holds the only copy of its data. A temporary replica is not "
        "added with `allowDowntime`, `workloadType: Deployment` or a Service for each member",
        remedy=f"Set `replicas: 1` for this `pulumi up`. To start empty instead, set {consent.line}.",
    )


def _as_applied(change: Change, live: InstanceStatus | None) -> PreflightInputs | None:
    """Return any old inputs as corrected by the status. The inputs may stem from an update that did not finish."""
    if live is None or live.destroying or live.desired is None:
        return None if change.is_new else change.old
    return replace(
        change.old,
        paused=live.desired.paused or change.old.paused,
        architecture=live.desired.architecture,
        shards=live.desired.shards,
        replicas=live.desired.replicas,
        version=live.server_version or change.old.version,
    )


def _refuse_resize_around_pause(before: PreflightInputs, new: PreflightInputs, live: InstanceStatus | None) -> None:
    """Refuse changes that need running servers while an instance is paused, is being paused, or is being resumed.

    Slots cannot migrate and replicas cannot synchronize then. A version change would start all servers on the new
    version at once, with no way back. All other changes take effect when the Pods resume.
    """
    if live is not None and live.desired is not None and live.desired.temporary_members:
        raise ChangeRefusedError(
            "cannot pause the instance while a rollout has temporary replicas",
            remedy="Finish or revert that rollout first, and pause the instance in a later `pulumi up`.",
        )
    change = next(_structural_changes(before, new, live), None)
    if change is None:
        return
    where, description = change
    was_paused = before.paused
    is_paused = new.paused
    if was_paused and is_paused:
        when = "while the instance is paused"
    elif is_paused:
        when = "in the update that pauses the instance"
    else:
        when = "in the update that resumes the instance"
    raise ChangeRefusedError(
        f"cannot change {description} {when}",
        where=where,
        cause="the change requires running servers",
        remedy="Revert the change and resume with `paused: false`, and then apply it in a later `pulumi up`."
        if was_paused
        else _CHANGE_BEFORE_PAUSE_REMEDY,
    )


def _refuse_enabling_aof(old: PreflightInputs, new: PreflightInputs) -> None:
    """Refuse to enable `appendonly` in the update that pauses. The servers would stop before they have an AOF."""
    if (old.live_settings.get("appendonly"), new.live_settings.get("appendonly")) == ("no", "yes"):
        raise ChangeRefusedError(
            "cannot enable `appendonly` in the update that pauses the instance",
            where="config.appendonly",
            cause="the servers would stop before they have written an AOF, and lose their data",
            remedy=_CHANGE_BEFORE_PAUSE_REMEDY,
        )


def _structural_changes(
    before: PreflightInputs, new: PreflightInputs, live: InstanceStatus | None
) -> Iterator[tuple[str, str]]:
    """Yield (config path, description) for each change of topology, shards, replicas, layout or minor version."""
    for key, previous, desired in (
        ("architecture", before.architecture, new.architecture),
        ("shards", before.shards, new.cluster_shards),
        ("replicas", before.replicas, new.replicas),
    ):
        if None not in (previous, desired) and previous != desired:
            yield key, f"`{key}` from {previous} to {desired}"
    layout = current_layout({}, live)
    cluster = new.cluster
    if layout is not None and cluster and _plan_layout(new.shards, cluster.slots, layout) != describe_layout(layout):
        yield "slots", "the slot layout"
    versions = minor_version_tuple(before.version), minor_version_tuple(new.version)
    if None not in versions and versions[0] != versions[1]:
        yield "version", f"the version from {before.version} to {new.version}"


def refuse_move(change: Change) -> None:
    """Raise ChangeRefusedError if an existing instance's namespace or name changes: an empty one would replace it.

    The name changes when a program renames the component with an alias. Without an alias, as with a rename in the stack
    config, Pulumi passes no old inputs and this check does not apply.
    """
    before = change.old.namespace
    after = change.new.namespace
    if before and after and before != after:
        raise ChangeRefusedError(
            f"cannot move the instance from namespace {before} to {after}",
            where="namespace",
            cause=_RECREATED_EMPTY,
            remedy=f'Add `namespace="{before}"` to the arguments of the component, or revert `kubernetes.namespace` in '
            "the stack config. To move the instance, create another one and copy the data. To discard the data, run "
            "`pulumi destroy` first.",
        )
    before = change.old.name_argument
    after = change.new.name_argument
    if before and after and before != after:
        raise ChangeRefusedError(
            f"cannot rename the instance from {before} to {after}",
            where=after,
            cause=_RECREATED_EMPTY,
            remedy=f'Add `name="{before}"` to the arguments of the component. To use another name, create a new '
            "instance, copy the data, and then remove this one.",
        )


def refuse_unaliased_claims(change: Change) -> None:
    """Raise ChangeRefusedError if a component with PVCs is renamed by an alias that it cannot pass on to them.

    Such an alias is an Output, or comes from a renamed parent or a transform (ADR 5).
    """
    old = change.old
    new = change.new
    before = old.component_names[0] if old.component_names else old.name_argument
    if old.claims and before not in (new.component_names or (new.name_argument,)):
        raise ChangeRefusedError(
            f"cannot rename the component {before} without an alias of its own",
            where=new.name_argument,
            cause="its PVCs would get new URNs, and Pulumi would delete them under the old ones",
            remedy=f'Add `pulumi.Alias(name="{before}")` to the `aliases` of the component.',
        )


def workloads_of_other_kind(new: PreflightInputs) -> dict[ObjectRef, Object]:
    """Return the instance's existing server workloads that are not of the desired kind. Raises API errors."""
    return {
        ObjectRef("apps/v1", kind, name_of(item)): item
        for kind in WorkloadKind
        if new.has_servers and kind is not new.workload_kind
        for item in list_workloads(new.api, kind, new.namespace, selector(new.instance))
    }


def refuse_workload_kind_change(change: Change) -> None:
    """Reject a change of `workloadType`. Existing workloads count too, because Pulumi's state may have been lost."""
    new = change.new
    before = change.old.workload_kind
    after = new.workload_kind
    if change.is_new:
        existing = () if new.unknown else workloads_of_other_kind(new).values()
        before = next((kind_of(item) for item in existing if not terminating(item)), after)
    if before is not after:
        raise ChangeRefusedError(
            f"cannot change `workloadType` from {before} to {after}",
            where="workloadType",
            cause=f"it is immutable: the {before}s would be deleted with all their data",
            remedy=f"Restore `workloadType: {before}`. To use {after}s, create a new instance, switch the applications "
            f"over, and then remove {new.instance}.",
        )


def refuse_topology_change(change: Change) -> None:
    """Refuse a change between cluster and replication, for a running instance or for its retained PVCs.

    Changes between `replica` and `failover` are allowed, because both use the same data and objects.
    """
    new = change.new
    architecture = change.new.architecture
    status = new.read_status()
    if status is not None and not status.destroying:
        config_map = new.api.find(desired_state_path(new.namespace, new.instance))
        before = published_architecture(config_map) if config_map and owner_of(config_map) in new.owners else ""
        if _is_incompatible(before, architecture):
            raise ChangeRefusedError(
                f"cannot change {new.instance} from {before} to {architecture}",
                where="architecture",
                cause=_incompatibility_reason(before),
                remedy=f"Restore `architecture: {before}`. To migrate, create a new instance with `architecture: "
                f"{architecture}` and `bootstrap.source: {{instance: {new.instance}, follow: true}}`. "
                "See docs/how-to/move-in.md.",
            )
        return
    retained = {
        claim.name: str((item["metadata"].get("labels") or {}).get(COMPONENT_LABEL) or "")
        for claim, item in find_objects(new.api, new.namespace, new.claims).items()
        if status is not None or RETAINED_STATE_ANNOTATION in (item["metadata"].get("annotations") or {})
    }
    incompatible = sorted(name for name, before in retained.items() if _is_incompatible(before, architecture))
    if incompatible:
        before = retained[incompatible[0]]
        raise ChangeRefusedError(
            f"cannot create {new.instance} as a {architecture} instance on the retained PVCs of a {before} instance",
            where="architecture",
            cause=_incompatibility_reason(before),
            remedy=f"Restore `architecture: {before}`, or rename the new instance. To discard the retained data, run "
            f"`kubectl -n {new.namespace} delete pvc {' '.join(incompatible)}`.",
        )


def _is_incompatible(before: str, architecture: str) -> bool:
    return bool(before) and (before == CLUSTER) != (architecture == CLUSTER)


def _incompatibility_reason(before: str) -> str:
    if before == CLUSTER:
        return "a cluster's keys are sharded by hash slot, and a replication group has no slots"
    return "a standalone server cannot join a cluster with its data, and clients must be cluster-aware"


def refuse_replaced_provider(change: Change) -> None:
    """Raise ChangeRefusedError if a new API server address or CA would make Pulumi replace the program's provider.

    Pulumi would then replace all of that provider's resources, which often include the instance's namespace. If the
    create adopts the existing namespace, the following delete removes it by name, with the instance and its PVCs.
    """
    # A provider ID that is unknown in a preview reveals the replacement. After the preview it cannot be detected.
    if "provider_id" not in change.new.unknown or change.new.unknown & {"kubeconfig", "context"}:
        return
    before = _cluster(change.old)
    after = _cluster(change.new)
    if before and after and before != after:
        raise ChangeRefusedError(
            "cannot change the API server address or CA of the program's Kubernetes provider",
            cause="Pulumi would treat it as another cluster, and replace the provider and all of its resources, which "
            "may include the instance's namespace",
            where=change.new.instance,
            remedy="Restore the previous kubeconfig, set a constant `cluster_identifier` on the provider, and run "
            "`pulumi up`. If the previous address is unreachable, add `--refresh=false --target "
            "'**pulumi:providers:kubernetes**'`. After that, a kubeconfig change replaces nothing.",
        )


def refuse_kubernetes_cluster_change(change: Change) -> None:
    """Reject a move to another Kubernetes cluster while objects of the instance remain in the previous one.

    If both connections reach the same API server and find no objects, they were deleted manually, and the check passes.
    """
    old = change.old
    new = change.new
    if change.is_new or change.found or (previous := api_server_of(old)) == api_server_of(new):
        return
    with suppress(ValkeyctlError):  # If the previous cluster does not respond, assume that the objects still exist.
        if previous and not find_objects(old.api, old.namespace, old.objects):
            return
    differs = {"context": old.context != new.context, "kubeconfig": old.kubeconfig != new.kubeconfig}
    raise ChangeRefusedError(
        "cannot move the instance to another Kubernetes cluster",
        cause="the new connection finds none of its objects, so Pulumi would create an empty instance there and leave "
        "the existing one running unmanaged",
        where=" and ".join(f"kubernetes.{key}" for key in differs if differs[key]),
        remedy="Revert the change. To move the instance, create a new stack for the other Kubernetes cluster and copy "
        "the data. If the previous cluster no longer exists, see "
        "docs/how-to/restore.md#recover-a-lost-kubernetes-cluster.",
    )


def _cluster(inputs: PreflightInputs) -> Mapping[str, Any] | None:
    """Return the cluster entry of an explicit kubeconfig, or None if it is invalid.

    Also return None for the default kubeconfig, which the Kubernetes provider does not compare.
    """
    if inputs.kubeconfig:
        with suppress(KubeconfigError):
            return resolve(inputs.kubeconfig, inputs.context).cluster
    return None
