"""Read-only comparison of an instance with its desired state, for `diff` and refresh.

An unreachable instance is a result, not an exception.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, fan_out
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.reconcile.plan import PlanLine
from valkeyctl.dataplane.view import Condition, Phase, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import DesiredStateError
from valkeyctl.kube.api.snapshot import prefetching
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.kube.pods.diagnosis import paused_condition
from valkeyctl.kube.pods.discovery import MemberDiscovery, running_pods
from valkeyctl.kube.records.desired_state import desired_state_path, parse_desired_state
from valkeyctl.kube.records.lockout import LockoutState, lockout_state, read_successor
from valkeyctl.kube.records.overrides import read_overrides
from valkeyctl.kube.records.status import InstanceStatus, read_status
from valkeyctl.kube.stray_endpoints import find_stray_slices
from valkeyctl.operations.inputs.props import AssignmentInputs, endpoint_outputs
from valkeyctl.operations.inputs.session import dialer_of, kube_client, read_published_state, reading_once
from valkeyctl.operations.observe.canaries import observe_canaries
from valkeyctl.operations.observe.instance import observe_pods
from valkeyctl.operations.observe.overrides import in_force
from valkeyctl.operations.observe.pending import UNKNOWN_ROLLOUT
from valkeyctl.operations.observe.release import release_after_update
from valkeyctl.operations.observe.temporary_replicas import read_temporary_replicas
from valkeyctl.operations.plan.rollout_model import rollout_pods
from valkeyctl.operations.report.waits import describe_waits
from valkeyctl.operations.steps.auth.secret_distribution import describe_drift
from valkeyctl.operations.steps.bootstrap.follow_preview import describe_removal
from valkeyctl.operations.steps.certificates.issuer import describe_uncovered
from valkeyctl.operations.steps.pods.prefetch import observation_reads
from valkeyctl.operations.steps.scale_in.replicas import departing_members
from valkeyctl.operations.steps.updater import DriftObservation, DriftQuery, Topology, health_outputs
from valkeyctl.operations.topology.external import with_external_addresses

#: Seconds before the retry in `read_drift`.
RETRY_DELAY_S = 1.0
#: Total seconds that `read_drift_with_timeout` may take.
BRIEF_TIMEOUT_S = 15.0


def read_drift(topology: Topology, query: DriftQuery, *, was_ready: bool = False) -> DriftObservation:
    """Compare the instance with its desired state. A failed request yields an Unreachable observation.

    `was_ready` is whether the instance was Ready with this desired state when it was last observed. Drift is then
    confirmed by one retry with a longer timeout, so that a briefly overloaded machine does not fail a drift check.
    """
    observation = _compare(topology, query)
    if observation.up_to_date or not was_ready or topology.desired.paused:
        return observation
    time.sleep(RETRY_DELAY_S)
    return _compare(topology, replace(query, timeout_s=STATUS_TIMEOUT_S))


def read_drift_with_timeout(topology: Topology, query: DriftQuery) -> DriftObservation:
    """Like `read_drift`, but give up after `BRIEF_TIMEOUT_S` seconds. For an update that runs anyway."""

    def timed_out(_: None) -> DriftObservation:
        problem = f"not all members responded within {BRIEF_TIMEOUT_S:g} s"
        return DriftObservation(
            up_to_date=False, problem=problem, promotion=f"a repair may promote a replica: {problem}"
        )

    results = fan_out(
        (None,), lambda _: _compare(topology, query), max_parallel=1, timeout_s=BRIEF_TIMEOUT_S, on_timeout=timed_out
    )
    return results[None]


@reading_once()
def may_be_transformed(desired: AssignmentInputs, query: DriftQuery) -> bool:
    """Return whether a Pod template may change although its revision does not. Queries no server."""
    with suppress(ValkeyctlError):  # Preflight reports an unreachable API server.
        discovery = MemberDiscovery(kube_client(desired.ref), desired.namespace, desired.instance)
        return bool(query.pending.transformed(discovery)) or query.pending.has_unknown_template(discovery)
    return False


@reading_once()
def _compare(topology: Topology, query: DriftQuery) -> DriftObservation:
    ref = topology.desired.ref
    try:
        api = kube_client(ref)
        topology = with_external_addresses(topology, api)
        api.load_credentials()
        with prefetching(*_reads(topology.desired, query, api)):
            status = read_status(api, ref.namespace, ref.instance)
            formed = query.formed and not (status and status.original)
            query = replace(query, formed=formed or bool(status and status.formed))
            published = _is_published(topology.desired, api, formed=query.formed)
            is_paused = topology.desired.paused
            observation = _compare_paused(topology, api) if is_paused else _compare_running(topology, status, query)
            stray = _describe_stray_endpoints(topology.desired, api)
            overrides = _describe_overrides(topology.desired, api)
            uncovered = describe_uncovered(topology.desired, api)
            successor = read_successor(api, ref.namespace, ref.instance)
    except ValkeyctlError as error:
        # All other outputs keep their last known values.
        outputs = health_outputs(Phase.UNREACHABLE, [Condition("Reachable", Status.FALSE, "Unreachable", str(error))])
        return DriftObservation(up_to_date=False, problem=str(error), outputs=outputs)
    if status is not None and status.partial_bootstrap and observation.outputs.get("phase") == Phase.READY:
        outputs = {**observation.outputs, "phase": str(Phase.INITIALIZING)}
        observation = replace(observation, up_to_date=False, outputs=outputs)
    if status is not None and status.following is not None and status.following.obstacle:
        resume = PlanLine(f"resume following the source: {status.following.obstacle}")
        observation = replace(observation, up_to_date=False, todo=(*observation.todo, resume))
    withdraws_bootstrap = not topology.desired.bootstrap and not topology.desired.paused
    if status and status.incomplete_bootstrap and withdraws_bootstrap:
        # Unlike the steps, these lines are also shown with a changed spec, which `allowDataLoss` is.
        withdrawal = describe_removal(topology.desired, status.incomplete_bootstrap, status.following)
        lines = (*observation.promotion.splitlines(), withdrawal)
        observation = replace(observation, promotion="\n".join(lines))
    if not query.spec_changed and (stale := [*describe_drift(topology.desired, api), *uncovered]):
        observation = replace(observation, up_to_date=False, todo=(*observation.todo, *map(PlanLine, stale)))
    if stray:
        observation = replace(observation, up_to_date=False, todo=(*observation.todo, *stray))
    return replace(observation, published=published, overrides=overrides, successor=successor)


def _describe_overrides(desired: AssignmentInputs, api: Api) -> tuple[str, ...]:
    ref = desired.ref
    record = read_overrides(api, ref.namespace, ref.instance)
    discovery = MemberDiscovery(api, ref.namespace, ref.instance, ref.port)
    overrides = in_force(record, discovery, partial(dialer_of, ref, api))
    return tuple(override.describe(ref.namespace, ref.instance, api.now()) for override in overrides)


def _describe_stray_endpoints(desired: AssignmentInputs, api: Api) -> list[PlanLine]:
    if desired.architecture == CLUSTER:
        return []
    services = find_stray_slices(api, desired.namespace, desired.instance)
    return [PlanLine(f"delete the endpoints of an added selector from Service {service}") for service in services]


def _reads(desired: AssignmentInputs, query: DriftQuery, api: Api) -> list[Callable[[], object]]:
    """Return the reads of a comparison that do not depend on the status."""
    ref = desired.ref
    reads = observation_reads(MemberDiscovery(api, ref.namespace, ref.instance), desired.published())
    reads.append(partial(read_published_state, api, ref))
    if not desired.paused:
        reads.append(partial(dialer_of, ref, api))
    if not query.spec_changed:
        reads.append(partial(describe_drift, desired, api))
    return reads


def _is_published(desired: AssignmentInputs, api: Api, *, formed: bool) -> bool:
    """Return whether the agents have the desired state that an update would leave. Raises KubeError."""
    config_map = api.find(desired_state_path(desired.namespace, desired.instance))
    # An update may have been killed after it canceled a bootstrap, and before it admitted the clients.
    lockout = lockout_state(config_map or {})
    is_following = desired.bootstrap is not None and desired.bootstrap.follow and lockout is LockoutState.DISCARDABLE
    if not (desired.paused or is_following) and lockout in (LockoutState.ACTIVE, LockoutState.DISCARDABLE):
        return False
    with suppress(DesiredStateError):
        current = None if config_map is None else parse_desired_state(config_map, desired.instance)
        release = release_after_update(current.release if current else "", paused=desired.paused)
        return current == replace(desired.published(formed=formed), release=release)
    return False


def _compare_running(topology: Topology, status: InstanceStatus | None, query: DriftQuery) -> DriftObservation:
    """Compare an instance that is not paused. Pulumi does not notice temporary replicas (ADR 32)."""
    desired = topology.desired
    api = kube_client(desired.ref)
    discovery = MemberDiscovery(api, desired.namespace, desired.instance, desired.port)
    temporary_replicas = read_temporary_replicas(api, desired.ref, desired.replicas, status)
    pods = observe_pods(desired, discovery, query.pending, temporary_replicas=temporary_replicas, formed=query.formed)
    canaries = observe_canaries(discovery, list(pods.after_resize.values()), query.pending)
    observation = topology.compare(status, query, replace(pods, after_resize=rollout_pods(canaries.pods)))
    if observation.plan.replaced:
        waits = describe_waits(desired, observation.plan, canaries)
        observation = replace(observation, rollout=(*observation.rollout, *waits))
    elif query.pending.has_unknown_template(discovery):
        observation = replace(observation, up_to_date=False, rollout=(*observation.rollout, UNKNOWN_ROLLOUT))
    has_surplus = departing_members(desired.ref, desired.replicas)
    return replace(observation, up_to_date=False) if has_surplus else observation


def _compare_paused(topology: Topology, api: Api) -> DriftObservation:
    """Observe a paused instance without connecting to any server. A running Pod counts as drift."""
    ref = topology.desired.ref
    running = running_pods(MemberDiscovery(api, ref.namespace, ref.instance, topology.desired.port))
    health = health_outputs(Phase.DEGRADED if running else Phase.PAUSED, [paused_condition(running)])
    # There is no step to list: the Kubernetes provider scales the StatefulSet to zero, and `Preflight` previews that.
    return DriftObservation(up_to_date=not running, outputs={**health, **endpoint_outputs(topology.desired)})
