"""One update of an instance of any topology: takes the Lease, reconciles or pauses, and writes the status."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.labels import agent_name, backup_name
from valkeyctl.kube.ownership import prune_stale_managed_fields
from valkeyctl.kube.records.status import (
    read_status,
    write_finished,
)
from valkeyctl.operations.apply.completion import Completion
from valkeyctl.operations.apply.pause import complete_pause
from valkeyctl.operations.apply.publication import has_finished, report_failure
from valkeyctl.operations.apply.stages import StageRunner
from valkeyctl.operations.check.first_contents import check_first_contents, has_never_had_data
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.inputs.session import API_RETRY_S, hold_update_lease, kube_client
from valkeyctl.operations.observe.watched import WatchedDiscovery
from valkeyctl.operations.steps.auth import secret_distribution, secret_switch
from valkeyctl.operations.steps.data_loss import report_new_losses
from valkeyctl.operations.steps.pods.agents import replace_rejected_tokens
from valkeyctl.operations.steps.pods.code import CodeStore
from valkeyctl.operations.steps.pods.egress import EgressWatch
from valkeyctl.operations.steps.progress import ProgressReporter
from valkeyctl.operations.steps.rollout.crashes import CrashWatch
from valkeyctl.operations.steps.updater import Topology, UpdateContext
from valkeyctl.operations.topology.external import await_external_addresses, release_node_ports


def update(topology: Topology, engine: Engine, *, formed: bool = False) -> dict[str, Any]:
    """Reconcile the instance to its desired state, and return the resource's outputs. Idempotent and resumable.

    Args:
        formed: Whether Pulumi's state records that the instance has been Ready. The status ConfigMap records this too,
            but may have been deleted. The output `formed` has the new value.

    Raises:
        ChangeRefusedError: The instance was lost, and would be recreated without its data.
        LeaseHeldError: Another process holds the instance's Lease.
        UpdateFailedError: The desired state was not reached, a load balancer has no usable address, or a shard came
            back empty without `allowDataLoss`.
        KubeError: A Kubernetes request failed.
    """
    desired = topology.desired
    deadline = Deadline.after(desired.timeout_s)
    engine.check_interrupted()
    api = kube_client(desired.ref, retry_s=API_RETRY_S)
    # Wait before taking the Lease, so that the agents keep repairing the instance meanwhile.
    topology = await_external_addresses(topology, api, engine, deadline)
    with _lock_instance(desired, api, engine, deadline, formed=formed) as context:
        status_before = context.previous  # The stages overwrite that attribute.
        if desired.paused:
            outputs = complete_pause(topology, context)
        else:
            _prepare(desired, context)
            outputs = _apply(topology, context)
        _finish(desired, context)
    _delete_unused_code(desired, api, engine)
    report_new_losses(status_before, desired, api, engine)
    return outputs


def _apply(topology: Topology, context: UpdateContext) -> dict[str, Any]:
    """Run the stages and the phases after them, and return the outputs. A failure is also recorded in the status."""
    stages = StageRunner(topology, context)
    try:
        stages.run()
        completion = Completion(stages.active, context)
        completion.verify_pods()
        release = completion.record_release()
        secret_distribution.write(topology.desired, context.api, context.engine)
        completion.load_data()
        result = completion.observe_result()
    except ValkeyctlError as error:
        raise report_failure(error, stages.active.updater, context.reporter) from error
    completion.record_success(result)
    return {**result.outputs, **stages.active.bootstrap.outputs, "formed": True, "release": release}


@contextmanager
def _lock_instance(
    desired: AssignmentInputs, api: Api, engine: Engine, deadline: Deadline, *, formed: bool
) -> Generator[UpdateContext]:
    """Hold the instance's Lease, and provide the context of the update.

    Raises ChangeRefusedError if the instance was lost, and would be recreated without its data.
    """
    ref = desired.ref
    discovery = WatchedDiscovery(api, ref.namespace, ref.instance, desired.port)
    with closing(discovery), ExitStack() as cleanup:
        lease = cleanup.enter_context(hold_update_lease(api, ref, engine))
        # Read under the Lease: the previous holder may have formed the instance or changed its members and roles.
        previous = read_status(api, ref.namespace, ref.instance)
        if has_never_had_data(previous, formed=formed):
            # If Pulumi's state records a formed instance, that one was lost, and this update starts a new one.
            check_first_contents(desired, api, engine, is_lost=formed)
            formed = False
        recorder = EventRecorder(api, ref.namespace, ref.instance, discovery.workloads())
        formed_before = formed or bool(previous and previous.formed)
        yield UpdateContext(
            engine,
            lease,
            api=api,
            discovery=discovery,
            previous=previous,
            formed=formed_before,
            finished=formed or has_finished(previous),
            reporter=ProgressReporter(api, ref, engine, recorder, deadline),
            cleanup=cleanup,
            egress=cleanup.enter_context(EgressWatch(discovery, desired.members, formed=formed_before)),
            crashes=CrashWatch(deadline, desired.previous_revision),
        )


def _prepare(desired: AssignmentInputs, context: UpdateContext) -> None:
    """Repair the agents' tokens and the workloads' managed fields, and begin a change of password Secrets."""
    if context.formed and (replaced := replace_rejected_tokens(context.discovery, context)):
        context.engine.info(f"replaced the rejected tokens of {pluralize(replaced, 'agent')}")
    # This can change the Pod templates, on which the plan depends.
    prune_stale_managed_fields(context.api, desired.namespace, context.discovery.workloads())
    secret_switch.begin(desired, context.previous.desired if context.previous else None, context.api)


def _finish(desired: AssignmentInputs, context: UpdateContext) -> None:
    """Record that the update is complete, and give up the passwords and node ports of the previous spec."""
    secret_switch.finish(desired, context.api, context.engine)
    write_finished(context.api, desired.namespace, desired.instance)
    # Only now have the members stopped redirecting clients to these ports.
    release_node_ports(desired, context.api)


def _delete_unused_code(desired: AssignmentInputs, api: Api, engine: Engine) -> None:
    for family in (agent_name(desired.instance), backup_name(desired.instance)):
        CodeStore(api, desired.namespace, family, [desired.owner]).delete_unused(engine)
