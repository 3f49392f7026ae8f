"""The dynamic resources that reconcile an instance: `SlotAssignment` for a cluster, otherwise `PrimaryAssignment`.

`ShardGuard` keeps Pulumi from deleting a shard before `SlotAssignment` has drained it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, ClassVar

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, describe_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.placement.tolerance import tolerance_warning
from valkeyctl.dataplane.view import Phase
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.compatibility import refuse_newer
from valkeyctl.kube.records.status import InstanceStatus, read_status
from valkeyctl.operations.bootstrap.lifecycle import layout_of_backup
from valkeyctl.operations.bootstrap.preview import preview_bootstrap
from valkeyctl.operations.drift import read_drift, read_drift_with_timeout
from valkeyctl.operations.memory.stall import preview_stall
from valkeyctl.operations.output import preview
from valkeyctl.operations.pods.agents import check_agents
from valkeyctl.operations.preflight.immutable import current_layout, planned_inputs
from valkeyctl.operations.props import (
    CONNECTION_KEYS,
    changed,
    checked_inputs,
    input_keys,
    instance_ref_of,
    is_unknown,
    parse_inputs,
)
from valkeyctl.operations.scale_in.shards import require_shard_drained
from valkeyctl.operations.session import client_of
from valkeyctl.operations.teardown import begin_deletion
from valkeyctl.operations.topology.cluster import ClusterTopology
from valkeyctl.operations.topology.replication import ReplicationTopology
from valkeyctl.operations.topology.source.preview import preview_source
from valkeyctl.operations.update import update
from valkeyctl.operations.updater import DriftQuery, Observation, Topology
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.preflight import InstanceResource, has_downtime
from valkeyctl.providers.pulumi_compat import engine, requested_urn

#: Output that records that the instance has been Ready. The status ConfigMap does too, but it can be deleted.
_FORMED = "formed"
#: Output of a formed cluster that holds the planned layout, because the output `layout` holds the observed one.
_PLANNED_LAYOUT = "planned_layout"
#: Input of a new cluster whose planned layout is provisional, because it takes that of its backup.
_LAYOUT_FROM_BACKUP = "layout_from_backup"
#: Outputs that keep their previous value if an update does not report one.
_RETAINED_OUTPUTS = ("server_version", "primary", "bootstrapped", "restore_tokens")
#: Inputs whose change may start a bootstrap. `check` then previews it, and otherwise `diff` does.
_BOOTSTRAP_KEYS = ("bootstrap", "paused")
#: The result of `read` by URN. A refresh calls `diff` right afterward, which need not query every server again.
_last_read: dict[str, Observation] = {}


class AssignmentProvider(Provider):
    """The lifecycle that both resources share. Pulumi pickles the subclasses by reference to their import path."""

    one_per_instance = True
    #: Inputs whose change causes a switchover or replaces Pods. A preview queries the servers to list those steps.
    rollout_keys: ClassVar[Sequence[str]]

    def topology(self, olds: Props, news: Props) -> Topology:
        """Return the desired state in `news`. `olds` are the previous outputs, or empty."""
        raise NotImplementedError

    def moving_slots(self, olds: Props, news: Props) -> SlotSet:  # noqa: ARG002
        """Return the slots that change shard."""
        return EMPTY

    def log_plan(self, olds: Props, news: Props, observed: Observation, steps: Iterable[str]) -> None:  # noqa: ARG002
        """Log the repair and rollout `steps` of a preview, and warn if a rollout's full syncs would stall writes."""
        for line in steps:
            engine().log_planned(line)
        if observed.rollout and not engine().in_refresh and (stall := preview_stall(olds)):
            engine().warn(stall)

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed or the instance has drifted, and log the planned steps.

        Only a new namespace or instance name is a replacement. A change between `replica` and `failover` is an update.
        """
        if not engine().in_refresh:
            _refuse_newer_state(olds)
        replaces = changed(olds, news, ("namespace", "instance"))
        if replaces or is_unknown([news.get(key) for key in input_keys()]):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        if news.get("bootstrap") and not (engine().in_refresh or changed(olds, news, _BOOTSTRAP_KEYS)):
            # Unlike `check`, this call has the outputs, which record the finished requests.
            desired = self.topology(olds, news).desired
            preview_bootstrap(desired, engine(), is_changed=False)
        if has_downtime.get(news["owner"]):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        for line in (
            *preview.describe_config_changes(olds, news),
            *preview.describe_sentinel_changes(olds, news),
            *preview.describe_access_changes(olds, news),
        ):
            engine().log_planned(line)
        has_rejected_tokens = _preview_agents(olds, news)
        spec_changed = bool(changed(olds, news, input_keys()))
        allow_data_loss = bool(news.get("allow_data_loss"))
        moving = self.moving_slots(olds, news) if spec_changed else EMPTY
        if (observed := self._observe(olds, news, moving, spec_changed=spec_changed)) is None:
            return dynamic.DiffResult(changes=True, replaces=replaces)
        if observed.problem:
            engine().progress(observed.problem)  # Only as progress: Preflight reports it where it matters.
        if loss := observed.describe_data_loss(allowed=allow_data_loss, has_backups=bool(news.get("backup_location"))):
            engine().log_planned(loss, warn=True)
        for line in observed.promotion.splitlines():
            engine().log_planned(line, warn=True)
        # The other repair steps are irrelevant if the spec is about to change.
        self.log_plan(olds, news, observed, (*(() if spec_changed else observed.steps), *observed.rollout))
        # A rollout or a migration is about to change the placement.
        if not (engine().in_refresh or observed.rollout or moving) and (risk := tolerance_warning(observed.tolerance)):
            engine().warn(risk)
        if not (observed.published or observed.problem or spec_changed):
            engine().log_planned("publish the desired state to the agents")
        has_drifted = has_rejected_tokens or observed.needs_update(olds)
        return dynamic.DiffResult(changes=spec_changed or has_drifted, replaces=replaces)

    def _observe(self, olds: Props, news: Props, moving: SlotSet, *, spec_changed: bool) -> Observation | None:
        """Compare the instance with `news`. Return None if an update follows, and its inputs show all its steps."""
        in_refresh = engine().in_refresh
        query = DriftQuery(_is_formed(olds), _revision(news), moving, spec_changed=spec_changed)
        refreshed = _last_read.get(requested_urn()) if in_refresh else _last_read.pop(requested_urn(), None)
        if in_refresh and refreshed and not spec_changed:
            return refreshed
        if not spec_changed or news.get("allow_data_loss") or changed(olds, news, self.rollout_keys):
            return read_drift(self.topology(olds, news), query, was_ready=_is_ready(olds) and not spec_changed)
        # Any update also repairs drift, which may evict or promote a member.
        if moving or not (olds.get("paused") or news.get("paused") or (refreshed and refreshed.up_to_date)):
            return read_drift_with_timeout(self.topology(olds, news), replace(query, revision=""))
        return None

    def on_read(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Return the observed state. If no server responds, keep the resource with the phase Unreachable."""
        query = DriftQuery(_is_formed(props), _revision(props))
        observed = read_drift(self.topology(props, props), query, was_ready=_is_ready(props))
        _last_read[requested_urn()] = observed
        return dynamic.ReadResult(id_, {**props, **observed.outputs})

    def on_update(self, olds: Props, news: Props) -> Props:
        """Reconcile the instance, keeping the last known primary and server version if none is reported.

        Idempotent: it adopts an existing instance, and completes a partly formed one.
        """
        retained = {key: olds[key] for key in _RETAINED_OUTPUTS if key in olds}
        outputs = update(self.topology(olds, news), engine(), formed=_is_formed(olds))
        return {**retained, **news, **outputs}

    def on_delete(self, props: Props) -> None:
        """Mark the instance as being deleted, which releases its shard guards, and leave any shared Sentinels.

        Requires only the API server; unreachable Sentinels cause a warning. Raises ChangeRefusedError if another stack
        now owns the instance.
        """
        _refuse_newer_state(props)
        begin_deletion(props, engine(), requested_urn())


def _read_status(props: Props) -> InstanceStatus | None:
    """Return the instance's status, or None if it has none or a preview cannot read it."""
    ref = instance_ref_of(props)
    if not is_unknown([ref.namespace, ref.context, ref.kubeconfig]):
        with contextlib.suppress(ValkeyctlError):  # Preflight reports an unreachable API server.
            return read_status(client_of(props), ref.namespace, ref.instance)
    return None


def _preview_agents(olds: Props, news: Props) -> bool:
    """Warn if a failover would not work, and return whether the update has tokens to replace."""
    if engine().in_refresh or not _is_formed(olds) or news.get("paused"):
        return False
    ref = instance_ref_of(news)
    with contextlib.suppress(ValkeyctlError):  # Preflight reports an unreachable API server.
        api = client_of(news)
        endpoints = MemberDiscovery(api, ref.namespace, ref.instance)().values()
        checks = check_agents(api, ref.namespace, [endpoint.pod for endpoint in endpoints])
        for condition in checks.conditions(is_ready=_is_ready(olds)):
            engine().warn(f"{condition.message}.")
        if checks.rejected:
            engine().log_planned(f"replace the rejected tokens of {pluralize(len(checks.rejected), 'agent')}")
        return bool(checks.rejected)
    return False


def _warn_of_lost_data(olds: Props, news: Props) -> None:
    """Warn of lost data or a backup that shrank. This is part of `check`, which every run calls."""
    status = _read_status(news) if olds else None
    if status and status.empty_restart_warning:
        engine().warn(status.empty_restart_warning)
    if status and status.lost_writes_warning:
        engine().warn(status.lost_writes_warning)
    if status and status.shrunk_from and news.get("backup_location"):
        engine().warn(
            f"the last backup is flagged SHRUNK, so a restore of `latest` is refused. Backup {status.shrunk_from[-1]} "
            "has the data before the drop. To restore or release it, see docs/how-to/back-up.md#when-a-backup-shrinks."
        )


def _preview_bootstrap(olds: Props, news: Props) -> None:
    """Preview a bootstrap that may be due, given the inputs. This is part of `check`, because a creation has no `diff`.

    Raises a ValkeyctlError if it would replace data without consent.
    """
    # Pulumi stores the inputs only after a successful update, which completes the bootstrap unless it pauses.
    if not news.get("bootstrap") or not changed(olds, news, _BOOTSTRAP_KEYS):
        return
    if is_unknown(news):
        # An unknown `bootstrap` always counts as changed, although the instance may have completed it.
        pending = ", unless it is complete" if olds else ""
        engine().log_planned(f"run the bootstrap{pending}. Its origin can be checked only when all inputs are known")
        return
    preview_bootstrap(parse_inputs(news), engine(), is_changed=True)


def _preview_source(olds: Props, news: Props) -> None:
    """Preview what the source, or its removal, does to the data. Like `_preview_bootstrap`, this is part of `check`."""
    if not (olds.get("source") or news.get("source")):
        return
    if not is_unknown(news):
        preview_source(parse_inputs(news, olds), engine())
    elif changed(olds, news, ("source",)):
        action = "replicate the source" if news.get("source") else "stop replicating the source, and accept writes"
        engine().log_planned(f"{action}. It can be checked only when all inputs are known")


def _refuse_newer_state(outputs: Props) -> None:
    """Raise IncompatibleReleaseError where `Preflight` cannot: in a destroy, and after the loss of the namespace."""
    refuse_newer(f"instance {outputs.get('instance')}", outputs.get("release"))


def _is_formed(outputs: Props) -> bool:
    return bool(outputs.get(_FORMED))


def _is_ready(outputs: Props) -> bool:
    return outputs.get("phase") == Phase.READY


def _revision(props: Props) -> str:
    return str(props.get("workload_revision") or "")


class SlotAssignmentProvider(AssignmentProvider):
    """The provider of SlotAssignment."""

    rollout_keys = (
        "workload_revision",
        "volumes",
        "primary_ordinals",
        "spread_primaries",
        "prefer_ordinal_zero",
        "automatic_switchover",
    )

    def on_check(self, olds: Props, news: Props) -> Props:
        """Add the planned slot layout to the inputs, so that the preview shows it."""
        is_provisional = bool(olds.get(_LAYOUT_FROM_BACKUP))
        live = _read_status(news) if is_provisional or not olds.get("layout") else None
        known = {} if is_provisional else olds
        inputs = planned_inputs(known, news, live)
        if current_layout(known, live) is None and (is_provisional or _may_take_layout_of_backup(news)):
            inputs[_LAYOUT_FROM_BACKUP] = True
        _warn_of_lost_data(olds, news)
        _preview_bootstrap(olds, inputs)
        return inputs

    def topology(self, olds: Props, news: Props) -> Topology:
        """Return the desired cluster, with what has changed since it was last Ready."""
        new_layout, more_memory = bool(self.moving_slots(olds, news)), preview.has_more_memory(olds, news)
        return ClusterTopology(
            replace(parse_inputs(_as_planned(news), olds), layout_changed=new_layout, maxmemory_raised=more_memory)
        )

    def moving_slots(self, olds: Props, news: Props) -> SlotSet:
        """Return the slots that change shard between the planned layouts."""
        return preview.planned_moves(_as_planned(olds), _as_planned(news))

    def log_plan(self, olds: Props, news: Props, observed: Observation, steps: Iterable[str]) -> None:
        """Log the slot migration before or after `steps`, and warn if the slots do not fit."""
        migration = observed.migration
        line = preview.describe_migration(
            _as_planned(olds), _as_planned(news), migration.size, migrated=migration.migrated
        )
        layout_changes = bool(line)
        if not layout_changes and migration.size is not None:
            line = preview.describe_misplaced_slots(migration.size)
        super().log_plan(
            olds, news, observed, filter(None, (*steps, line) if migration.after_rollout else (line, *steps))
        )
        if layout_changes and migration.capacity_problem:
            engine().warn(migration.capacity_problem)

    def on_update(self, olds: Props, news: Props) -> Props:
        """Reconcile the cluster, and keep its planned layout. A cluster that was created paused has none yet."""
        if news.get(_LAYOUT_FROM_BACKUP) and olds.get(_PLANNED_LAYOUT):
            # `check` found no status. The layout that the cluster took is also in its outputs.
            news = planned_inputs(_as_planned(olds), news, None)
        elif news.get(_LAYOUT_FROM_BACKUP) and _may_take_layout_of_backup(news) and not news.get("paused"):
            layout = layout_of_backup(parse_inputs(news), engine())
            news = {**news, "layout": describe_layout(layout)}
        outputs = super().on_update(olds, news)
        return {**outputs, _PLANNED_LAYOUT: news["layout"]} if _is_formed(outputs) else outputs


def _may_take_layout_of_backup(props: Props) -> bool:
    bootstrap = props.get("bootstrap")
    from_backup = bootstrap and (is_unknown(bootstrap) or bootstrap.get("backup"))
    return bool(from_backup) and not props.get("slots") and props.get("shards") != 1


def _as_planned(props: Props) -> Props:
    """Return `props` with the planned layout in place of the observed one, so that outputs compare with inputs."""
    return {**props, "layout": props.get(_PLANNED_LAYOUT) or props.get("layout")}


class SlotAssignment(dynamic.Resource, module="valkey", name="SlotAssignment"):
    """The membership, slots and roles of a cluster. Each cluster has one, which depends on all its shards."""

    phase: pulumi.Output[str]
    conditions: pulumi.Output[list[dict[str, str]]]
    endpoints: pulumi.Output[dict[str, Any]]
    layout: pulumi.Output[dict[str, str]]
    primaries: pulumi.Output[dict[str, str]]
    server_version: pulumi.Output[str]

    def __init__(self, name: str, connection: Connection, inputs: Props, opts: pulumi.ResourceOptions) -> None:
        """Declare the desired state. `inputs` are the fields of `AssignmentInputs` and of its topology's section."""
        # Pulumi creates output attributes only for properties. `check` fills in `layout`.
        props = {**connection.props(), **checked_inputs(inputs), **dict.fromkeys(SlotAssignment.__annotations__)}
        super().__init__(SlotAssignmentProvider(), name, props, with_secret_outputs(opts))


class PrimaryAssignmentProvider(AssignmentProvider):
    """The provider of PrimaryAssignment."""

    rollout_keys = ("architecture", "replicas", "workload_revision", "volumes", "primary_ordinal", "switchover")

    def on_check(self, olds: Props, news: Props) -> Props:
        """Log a planned bootstrap or change of the source. `Preflight` checks the running instance."""
        _warn_of_lost_data(olds, news)
        _preview_bootstrap(olds, news)
        _preview_source(olds, news)
        return news

    def topology(self, olds: Props, news: Props) -> Topology:
        """Return the desired replication group, with the Sentinels that monitored it before."""
        return ReplicationTopology(parse_inputs(news, olds))


class PrimaryAssignment(dynamic.Resource, module="valkey", name="PrimaryAssignment"):
    """The roles and Sentinel monitoring of a replication group. Each `replica` or `failover` instance has one.

    It depends on the instance's StatefulSet, and on the `SentinelMonitor` of the instance's own Sentinels.
    """

    phase: pulumi.Output[str]
    conditions: pulumi.Output[list[dict[str, str]]]
    endpoints: pulumi.Output[dict[str, Any]]
    formed: pulumi.Output[bool]
    primary: pulumi.Output[str]
    issued_token: pulumi.Output[str | None]
    server_version: pulumi.Output[str]

    def __init__(self, name: str, connection: Connection, inputs: Props, opts: pulumi.ResourceOptions) -> None:
        """Declare the desired state. `inputs` are the fields of `AssignmentInputs` and of its topology's section."""
        # Pulumi creates output attributes only for properties.
        props = {**connection.props(), **checked_inputs(inputs), **dict.fromkeys(PrimaryAssignment.__annotations__)}
        super().__init__(PrimaryAssignmentProvider(), name, props, with_secret_outputs(opts))


class ShardGuardProvider(Provider):
    """The provider of ShardGuard. Pulumi pickles it by reference, so its import path must not change."""

    replace_keys = ("namespace", "instance", "shard")
    update_keys = ("credentials", *CONNECTION_KEYS)

    def on_create(self, props: Props) -> dynamic.CreateResult:
        """Record the inputs. The guard creates no Kubernetes object."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}/s{int(props['shard'])}", dict(props))

    def on_delete(self, props: Props) -> None:
        """Return if the shard can be deleted safely, and otherwise raise ShardStillNeededError. Read-only."""
        require_shard_drained(instance_ref_of(props), int(props["shard"]), engine())


class ShardGuard(InstanceResource, module="valkey", name="ShardGuard"):
    """A deletion guard for one shard. It depends on the shard's workloads, so Pulumi must delete it first.

    Its deletion fails while the shard owns or imports slots or holds keys, or while that cannot be determined. The
    exception is a destroy of the whole instance, which `SlotAssignment` has recorded in the status ConfigMap by then.
    The input `shard` is the shard's number.
    """

    provider_class = ShardGuardProvider
    shared_keys = ("credentials",)
