"""The update of a paused instance, whose workloads Pulumi has already scaled to zero (ADR 18)."""

from contextlib import suppress
from dataclasses import replace
from typing import Any

from valkeyctl.dataplane.view import Phase
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.pods.diagnosis import paused_condition
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.kube.records.history import EntryKind
from valkeyctl.kube.records.status import (
    FailureDetails,
    InstanceStatus,
    keep_bootstrap_progress,
    write_status,
)
from valkeyctl.operations.apply.publication import has_finished, publish, record_new_warnings
from valkeyctl.operations.inputs.props import endpoint_outputs
from valkeyctl.operations.steps.auth import secret_distribution
from valkeyctl.operations.steps.pods.watch import await_pods_gone
from valkeyctl.operations.steps.progress import UpdateFailedError
from valkeyctl.operations.steps.updater import Topology, UpdateContext, health_outputs


def complete_pause(topology: Topology, context: UpdateContext) -> dict[str, Any]:
    """Publish the paused spec, wait until all Pods are gone, and return the outputs. Idempotent.

    Raises UpdateFailedError if a Pod does not stop in time, or KubeError.
    """
    api = context.api
    previous = context.previous
    ref = topology.desired.ref
    recorder = context.reporter.recorder
    spec = topology.desired.published(formed=False)
    sentinels = spec.sentinel_config
    own_sentinels = [SentinelDiscovery(api, ref.namespace, sentinels.set_name)] if sentinels and sentinels.own else []

    def write(status: InstanceStatus) -> None:
        write_status(api, ref.namespace, ref.instance, ref.owner, status)

    if previous is not None and previous.desired is not None and spec.replication is not None:
        # Keep the previous Sentinel settings: on resume, those Sentinels must be updated if others take over, or if
        # the members' addresses have changed.
        replication = replace(spec.replication, sentinel=previous.desired.sentinel_config)
        spec = replace(spec, replication=replication, external=previous.desired.external)
    status = replace(
        previous or InstanceStatus(str(Phase.INITIALIZING)),
        formed=context.formed,
        finished=has_finished(previous),
        destroying=False,
        desired=spec,
        applied_steps=(),
        failure="",
        failure_details=FailureDetails(),
        observer=context.reporter.observer,
    )
    write(status)
    record_new_warnings(recorder, previous.desired if previous else None, spec)
    publish(topology.desired, api, formed=context.formed)
    try:
        for pods in (context.discovery, *own_sentinels):
            await_pods_gone(ref.instance, pods, spec.shards, context.reporter.deadline, context)
    except UpdateFailedError as error:
        with suppress(KubeError):  # A failed status write must not hide the original error.
            write(replace(status, phase=str(Phase.DEGRADED), failure=error.problem, failed_process=status.observer))
        recorder.phase(str(Phase.DEGRADED), error.problem, warning=True)
        context.reporter.record_history(EntryKind.UPDATE, f"failed: {error.problem}")
        raise
    keep_bootstrap_progress(api, ref.namespace, ref.instance)
    release = publish(topology.desired, api, formed=context.formed, rolled_out=True)
    status, roles = topology.finish_pause(context, status)
    condition = paused_condition(())
    write(replace(status, phase=str(Phase.PAUSED), conditions=(condition,), finished=True, observed_at=""))
    recorder.phase(str(Phase.PAUSED), condition.message, warning=False)
    context.reporter.record_history(EntryKind.UPDATE, f"{Phase.PAUSED}: all Pods have stopped")
    context.engine.info(f"{Phase.PAUSED}: all Pods have stopped")
    secret_distribution.write(topology.desired, api, context.engine)
    return {
        **health_outputs(Phase.PAUSED, (condition,), status.server_version),
        **endpoint_outputs(topology.desired),
        **roles,
        "formed": status.formed,
        "release": release,
    }
