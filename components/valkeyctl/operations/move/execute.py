"""The start and the end of a move, under the Lease of `pulumi up`. The rollout replaces the marked Pods in between.

Functions that send requests raise KubeError, unless stated otherwise.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.placement.moves import Move
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.labels import MOVE_ANNOTATION, MOVE_DUE, MOVE_TRIED
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.resize import patch_metadata
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.workloads import name_of, template_of
from valkeyctl.kube.records.storage import NO_STORAGE
from valkeyctl.operations.move.nodes import REQUIRED
from valkeyctl.operations.move.plan import describe_move, find_vacancy
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.pods.trial import Trial, replica_pod, run_at_once, trial_inputs
from valkeyctl.operations.props import AssignmentInputs
from valkeyctl.operations.rollout.interim import is_due
from valkeyctl.operations.updater import DriftQuery, Topology, UpdateContext

TRIAL_TIMEOUT_S = 60.0
"""Seconds for a trial Pod to start on an empty node, which may have to pull the image."""


def start_move(
    topology: Topology, context: UpdateContext, discovery: MemberDiscovery, pods: Sequence[PodState]
) -> bool:
    """Make the replicas that should move outdated, if there is room. Return whether that or the attempt was recorded.

    Idempotent.
    """
    vacancy = find_vacancy(topology.desired, discovery, context.previous, pods)
    if vacancy is None:
        return False
    move = vacancy.plan(topology.compare(context.previous, DriftQuery(formed=context.formed)))
    if move is None:
        return False
    try:
        _try_nodes(topology.desired, discovery, move, context.engine)
    except ChangeRefusedError as error:
        context.warn(abandonment_warning(error.cause))
    else:
        context.engine.info(f"restoring fault tolerance: {describe_move(move)}")
        _annotate(context.api, (pod for pod in pods if pod.member in move.members), MOVE_DUE)
    staying = [pod for pod in pods if pod.member not in move.members]
    _annotate(context.api, staying[:1], MOVE_TRIED)
    context.reporter.deadline.restart()
    return True


def _try_nodes(desired: AssignmentInputs, discovery: MemberDiscovery, move: Move, engine: Engine) -> None:
    """Raise ChangeRefusedError unless a trial Pod for each replica starts on one of the empty nodes."""
    workload = min(discovery.workloads(), key=name_of)
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]} for node in move.nodes]
    trials: list[Trial] = []
    for member in move.members:
        pod = replica_pod(template_of(workload)["spec"], member.shard, NO_STORAGE, None)
        pod["affinity"]["nodeAffinity"] = {REQUIRED: {"nodeSelectorTerms": terms}}
        pod.pop("priorityClassName", None)  # The replica would return to its node rather than preempt a Pod.
        trials.append(Trial(f"an empty node for {member}", pod, ""))
    run_at_once(trials, trial_inputs(desired.ref, workload, TRIAL_TIMEOUT_S), engine)


def is_only_a_move(pods: Iterable[PodState]) -> bool:
    """Return whether the rollout replaces Pods, and does so only to move them. Pure."""
    due = [pod for pod in pods if is_due(pod)]
    return bool(due) and all(
        pod.move == MOVE_DUE and pod.revision == pod.template_revision and not (pod.volume_change or pod.changed_images)
        for pod in due
    )


def cancel_move(api: Api, pods: Iterable[PodState]) -> None:
    """Keep those of the marked `pods` that still exist where they are. Idempotent."""
    _annotate(api, (pod for pod in pods if pod.move == MOVE_DUE), None)


def end_move(api: Api, pods: Iterable[PodState]) -> None:
    """Cancel what remains of a move when the update ends, so that it cannot fail the next one too. Never raises."""
    with suppress(KubeError):
        cancel_move(api, pods)


def allow_next_move(api: Api, pods: Iterable[PodState]) -> None:
    """Remove the record of an attempt from an instance that is fault tolerant again. Idempotent."""
    _annotate(api, (pod for pod in pods if pod.move == MOVE_TRIED), None)


def abandonment_warning(cause: str) -> str:
    """Return the warning for a move that the update gives up."""
    return f"gave up moving a replica ({cause}). See docs/how-to/schedule-pods.md#after-a-node-pool-upgrade."


def _annotate(api: Api, pods: Iterable[PodState], value: str | None) -> None:
    for pod in pods:
        patch_metadata(api, pod, {"annotations": {MOVE_ANNOTATION: value}})
