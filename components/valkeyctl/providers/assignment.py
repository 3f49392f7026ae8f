"""The dynamic resources that reconcile an instance: `SlotAssignment` for a cluster, otherwise `PrimaryAssignment`.

Kubernetes only starts the servers. These resources give them their roles and slots, and replace their Pods:

    check    plans a cluster's slot layout, and previews a bootstrap
    diff     compares the running servers with the inputs, and logs the steps that an update would take
    update   takes those steps, and returns when Valkey is in the desired state; `create` is the same
    read     records the observed state, for a refresh
    delete   marks the instance as being deleted

`ShardGuard` keeps Pulumi from deleting a shard before `SlotAssignment` has drained it.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import ClassVar

from pulumi import dynamic

from valkeyctl.operations.apply.update import update
from valkeyctl.operations.inputs.props import (
    CONNECTION_KEYS,
    UNKNOWN,
    changed,
    endpoint_outputs,
    input_keys,
    instance_ref_of,
    is_unknown,
    parse_cluster_inputs,
    parse_group_inputs,
    parse_inputs,
)
from valkeyctl.operations.observe.pending import UNKNOWN_ROLLOUT, PendingWrites
from valkeyctl.operations.report import layout, preview
from valkeyctl.operations.report.change import SpecChange
from valkeyctl.operations.report.consent import with_used_consent
from valkeyctl.operations.report.drift import may_be_transformed, read_drift, read_drift_with_timeout
from valkeyctl.operations.report.state import find_status, is_formed, is_ready, refuse_newer_state
from valkeyctl.operations.steps.overrides import refuse_planned_update
from valkeyctl.operations.steps.scale_in.shards import require_shard_drained
from valkeyctl.operations.steps.teardown import begin_deletion
from valkeyctl.operations.steps.updater import DriftObservation, DriftQuery, Topology
from valkeyctl.operations.topology.cluster import ClusterTopology
from valkeyctl.operations.topology.replication import ReplicationTopology
from valkeyctl.operations.topology.source.earlier_follow import with_earlier_relay
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.run import Request
from valkeyctl.providers.templates import take_templates

#: Outputs that keep their previous value if an update does not report one.
_RETAINED_OUTPUTS = ("server_version", "primary", "bootstrapped", "restore_tokens")


class AssignmentProvider(Provider):
    """The lifecycle that both resources share. Pulumi pickles the subclasses by reference to their import path."""

    one_per_instance = True
    #: `architecture` is not among these, because an instance changes between `replica` and `failover` in place.
    replace_keys = ("namespace", "instance")
    #: Inputs whose change causes a switchover or replaces Pods. A preview queries the servers to list those steps.
    rollout_keys: ClassVar[Sequence[str]]

    def topology(self, olds: Props, news: Props) -> Topology:
        """Return the desired state in `news`. `olds` are the previous outputs, or empty."""
        raise NotImplementedError

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if an input changed or the instance has drifted, and log the planned steps. Read-only."""
        if not request.in_refresh:
            refuse_newer_state(olds)
        replaces = changed(olds, news, self.replace_keys)
        has_unknown_inputs = is_unknown([news.get(key) for key in input_keys()])
        if has_unknown_inputs and not replaces:
            request.engine.log_planned(UNKNOWN_ROLLOUT)
        if replaces or has_unknown_inputs:
            changes = True
        elif request.in_refresh:
            changes = self._has_drifted(olds, news, request)
        else:
            changes = self._preview_update(olds, news, request)
            if changes:
                refuse_planned_update(instance_ref_of(news))
        return dynamic.DiffResult(changes=changes, replaces=replaces)

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Reconcile the instance, keeping the last known primary and server version if none is reported.

        Idempotent: it adopts an existing instance, and completes a partly formed one.
        """
        retained = {key: olds[key] for key in _RETAINED_OUTPUTS if key in olds}
        has_valid_tokens = request.run.has_valid_tokens.pop(request.key, False)
        topology = self.topology(olds, news)
        outputs = update(topology, request.engine, formed=is_formed(olds), has_valid_tokens=has_valid_tokens)
        return {**retained, **news, **outputs}

    def on_read(self, id_: str, props: Props, request: Request) -> dynamic.ReadResult:
        """Return the observed state. If no server responds, keep the resource with the phase Unreachable."""
        topology = self.topology(props, props)
        query = DriftQuery(formed=is_formed(props), pending=PendingWrites(topology.desired.workload_revision))
        observed = read_drift(topology, query, was_ready=is_ready(props))
        request.run.refreshed[request.key] = observed
        return dynamic.ReadResult(id_, {**props, **observed.outputs})

    def on_delete(self, props: Props, request: Request) -> None:
        """Mark the instance as being deleted, which releases its shard guards, and leave any shared Sentinels.

        Requires only the API server; unreachable Sentinels cause a warning. Raises ChangeRefusedError if another stack
        now owns the instance.
        """
        refuse_newer_state(props)
        begin_deletion(parse_inputs(props), request.engine, request.urn)

    def _has_drifted(self, olds: Props, news: Props, request: Request) -> bool:
        """Return whether the refresh has found drift or an override, and log the steps that would repair the drift."""
        observed = request.run.refreshed.get(request.key)
        if observed is None or changed(olds, news, input_keys()):
            return True
        preview.log_steps(SpecChange.of(olds, news), observed, request.engine)
        for line in observed.overrides:
            request.engine.log_planned(line)
        return observed.needs_update(olds) or bool(observed.overrides)

    def _preview_update(self, olds: Props, news: Props, request: Request) -> bool:
        """Log what an update would do, and return whether one is needed."""
        engine = request.engine
        change = SpecChange.of(olds, news)
        preview.log_unchanged_bootstrap(change, engine)
        new = change.new
        if request.run.has_downtime.get(request.instance_key(new.owner)):
            return True
        preview.log_changed_inputs(change, engine)

        topology = self.topology(olds, news)
        pending = PendingWrites(
            new.workload_revision,
            request.run.templates.get(request.key, {}),
            request.run.outdated_claims.get(request.instance_key(new.owner), ()),
        )
        query = DriftQuery(is_formed(olds), pending, moving=change.moving, spec_changed=bool(change.keys))
        with ThreadPoolExecutor(max_workers=1) as pool:
            agents = pool.submit(preview.query_agents, new, formed=query.formed)
            if change.keys:
                observed = self._observe_before_change(topology, change, query, request)
            else:
                # Equal inputs do not imply an unchanged instance.
                observed = read_drift(topology, query, was_ready=is_ready(olds))
        preview.log_agents(olds, agents.result(), engine)
        has_rejected_tokens = bool(agents.result().rejected)
        request.run.has_valid_tokens[request.key] = agents.result().confirms_tokens
        if observed is None:
            return True
        preview.log_stages(observed.plan, engine)
        preview.log_steps(change, observed, engine)
        preview.warn_of_risks(change, observed, engine)
        preview.warn_of_fence(observed, engine)
        return bool(change.keys) or has_rejected_tokens or observed.needs_update(olds)

    def _observe_before_change(
        self, topology: Topology, change: SpecChange, query: DriftQuery, request: Request
    ) -> DriftObservation | None:
        """Query the servers for the steps that a changed spec requires.

        Returns None without a query if the update replaces no Pod, moves no slot and has no drift to repair.
        """
        if change.new.consent or change.keys.intersection(self.rollout_keys):
            observed = read_drift(topology, query)
            # The query fails if it needs a certificate that this update has yet to create. The Pods may still be
            # replaced, so the preview must mention that.
            is_rollout_hidden = observed.problem and "workload_revision" in change.keys and not change.involves_pause
            return replace(observed, rollout=(UNKNOWN_ROLLOUT,)) if is_rollout_hidden else observed

        # Any update also repairs drift, which may evict or promote a member.
        refreshed = request.run.refreshed.get(request.key)
        is_up_to_date = refreshed is not None and refreshed.up_to_date
        may_need_repair = not change.involves_pause and (not is_up_to_date or may_be_transformed(change.new, query))
        if not (query.moving or may_need_repair):
            return None
        observed = read_drift_with_timeout(topology, query)
        if observed.problem and may_be_transformed(change.new, query):
            return replace(observed, rollout=(UNKNOWN_ROLLOUT, *(refreshed.rollout if refreshed else ())))
        if observed.problem and refreshed is not None:
            # The query times out if a Kubernetes node is down. Use the plan from the refresh, which waits longer.
            return replace(observed, plan=refreshed.plan, rollout=refreshed.rollout)
        return observed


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

    def topology(self, olds: Props, news: Props) -> Topology:
        """Return the desired cluster. It records whether this update moves slots or raises `maxmemory`."""
        change = SpecChange.of(olds, news)
        desired = parse_cluster_inputs(layout.as_planned(news), olds)
        desired = replace(desired, layout_changed=bool(change.moving), maxmemory_raised=change.raises_maxmemory)
        return ClusterTopology(desired)

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Add the planned slot layout to the inputs, so that the preview shows it."""
        inputs = layout.with_planned_layout(olds, take_templates(news, request))
        inputs = _check_history(olds, inputs, request)
        preview.log_changed_bootstrap(olds, inputs, request.engine)
        return _with_endpoints(inputs)

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Reconcile the cluster, and store its planned layout in the outputs.

        A cluster that was created paused has assigned no slots yet, so no layout is stored for it.
        """
        inputs = layout.with_final_layout(olds, news, request.engine)
        outputs = super().on_update(olds, inputs, request)
        if is_formed(outputs):
            outputs[layout.PLANNED_LAYOUT] = inputs["layout"]
        return outputs


class PrimaryAssignmentProvider(AssignmentProvider):
    """The provider of PrimaryAssignment."""

    rollout_keys = ("architecture", "replicas", "workload_revision", "volumes", "primary_ordinal", "switchover")

    def topology(self, olds: Props, news: Props) -> Topology:
        """Return the desired replication group, with the Sentinels that monitored it before."""
        return ReplicationTopology(parse_group_inputs(news, olds))

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Log a planned bootstrap or change of the source. `Preflight` checks the running instance."""
        news = _check_history(olds, with_earlier_relay(olds, news), request)
        preview.log_changed_bootstrap(olds, news, request.engine)
        preview.log_source(olds, news, request.engine)
        return _with_endpoints(take_templates(news, request))


def _check_history(olds: Props, news: Props, request: Request) -> Props:
    """Warn of data that the instance has lost, and return the inputs with the consent that it has used up."""
    # A new resource can have a status too: from retained PVCs, or from a creation that has failed.
    status = find_status(news)
    if olds and status:
        preview.warn_of_lost_data(news, status, request.engine)
    return with_used_consent(olds, news, status, request.engine)


def _with_endpoints(inputs: Props) -> Props:
    """Add the output `endpoints` to the inputs, because a preview knows only the outputs that are also inputs.

    Otherwise every update of the instance would seem to change the resources that use its address. With external
    access the output stays unknown, because the update reads those addresses from the Services.
    """
    if inputs.get("access"):
        return inputs
    if is_unknown(inputs):
        return {**inputs, "endpoints": UNKNOWN}
    return {**inputs, **endpoint_outputs(parse_inputs(inputs))}


class ShardGuardProvider(Provider):
    """The provider of ShardGuard. Pulumi pickles it by reference, so its import path must not change."""

    replace_keys = ("namespace", "instance", "shard")
    update_keys = ("credentials", *CONNECTION_KEYS)

    def on_create(self, props: Props, request: Request) -> dynamic.CreateResult:
        """Record the inputs. The guard creates no Kubernetes object."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}/s{int(props['shard'])}", dict(props))

    def on_delete(self, props: Props, request: Request) -> None:
        """Return if the shard can be deleted safely, and otherwise raise ShardStillNeededError. Read-only."""
        require_shard_drained(instance_ref_of(props), int(props["shard"]), request.engine)
