"""The reads for the rules in `plan.canary`. They are read-only, and raise KubeError.

The kubelet restarts a server that crashes, so its Pod looks healthy whenever the rollout plans a step. Only the Pod's
status shows how long it has run, and its last exit.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from valkeyctl.kube.api.objects import Object, age_s, annotation_of
from valkeyctl.kube.labels import CODE_ANNOTATION, CONFIG_ANNOTATION
from valkeyctl.kube.managed_fields import latest_writers
from valkeyctl.kube.pods.discovery import PodDiscovery, server_variable
from valkeyctl.kube.pods.proven import find_unproven
from valkeyctl.kube.pods.size import spec_memory_limit
from valkeyctl.kube.pods.state import PodState, pod_state_of, server_has_run
from valkeyctl.kube.pods.uptime import liveness_timeout_s, ready_s, restarted_containers, running_s
from valkeyctl.kube.pods.workloads import identity_of, is_observed, name_of, template_of
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.plan.canary_model import Eviction, ObservedCanaries, Overwrite, Uptime

#: The variables of the server container that select the failover mode of a replication group.
_FAILOVER_MODE = ("VALKEY_ARCHITECTURE", "VALKEY_AUTOMATIC_FAILOVER")


def observe_canaries(
    discovery: PodDiscovery[Any], pods: Sequence[PodState], pending: PendingWrites | None = None
) -> ObservedCanaries:
    """Compare `pods`, which must reflect the `pending` writes, with their workloads' records."""
    pending = pending or PendingWrites()
    listed = discovery.pods()
    workloads = discovery.workloads()
    now = discovery.api.now()
    unproven = find_unproven(workloads, listed, pending.containers(discovery))
    manifests = {pod["metadata"].get("uid"): pod for pod in listed}
    templates = {name_of(workload): template_of(workload) for workload in workloads}
    existing = [pod for pod in pods if pod.uid in manifests]
    outdated = (pod for pod in existing if pod.outdated and pod.workload in templates)
    current_code = {name: annotation_of(template, CODE_ANNOTATION) for name, template in templates.items()}
    return ObservedCanaries(
        pods=[replace(pod, unproven=pod.pod in unproven.pods) for pod in pods],
        now=now,
        unproven=unproven,
        uptimes={pod.uid: _uptime_of(manifests[pod.uid], now) for pod in existing},
        recovered_s={crash: age_s(crash.running_since, now) for pod in pods for crash in pod.crashes},
        code=current_code | {name: planned.code for name, planned in pending.templates.items() if planned.code},
        cannot_follow=frozenset(
            pod.member
            for pod in outdated
            if _replication_terms(manifests[pod.uid]) != _replication_terms(templates[pod.workload])
        ),
    )


def read_evictions(discovery: PodDiscovery[Any]) -> Iterator[Eviction]:
    """Yield the evicted Pods, whose successors have no last exit. A Pod that a full node rejects has never run."""
    for manifest in discovery.evicted_pods():
        member = discovery.member_of(manifest)
        if member is not None and server_has_run(manifest["status"]):
            pod = pod_state_of(member, manifest, _workload_of(discovery, manifest))
            unrecorded = find_unproven(discovery.workloads(), [manifest]).new_pods
            yield Eviction(pod, manifest["status"].get("message") or "", is_unrecorded=pod.pod in unrecorded)


def read_overwrites(discovery: PodDiscovery[Any], outdated: Sequence[PodState]) -> Iterator[Overwrite]:
    """Yield the writers that have `outdated` these Pods, unless a Pod only seems outdated."""
    by_uid = {pod.uid: pod for pod in outdated}
    for manifest in discovery.pods() if outdated else ():
        pod = by_uid.get(manifest["metadata"]["uid"])
        workload = _workload_of(discovery, manifest) if pod else None
        # Until the controller has observed a template, even a Pod that it has created from it seems outdated.
        if pod and workload and is_observed(workload) and pod_state_of(pod.member, manifest, workload).outdated:
            if pod.changed_images:
                yield Overwrite(pod, latest_writers(manifest, ("f:spec",)))
            else:
                yield Overwrite(pod, latest_writers(workload, ("f:spec", "f:template")))


def _workload_of(discovery: PodDiscovery[Any], pod: Object) -> Object | None:
    identity = identity_of(pod)
    return next((item for item in discovery.workloads() if identity and name_of(item) == identity.workload), None)


def _uptime_of(pod: Object, now: datetime) -> Uptime:
    return Uptime(running_s(pod, now), ready_s(pod, now), liveness_timeout_s(pod), restarted_containers(pod))


def _replication_terms(pod: Object) -> tuple[object, ...]:
    """Return what must be equal for an old server to stay a replica of a new one.

    A setting that needs a restart, such as `databases`, may allow writes that the old server rejects. And a primary
    with more memory could outgrow it.
    """
    failover_mode = (server_variable(pod, name) for name in _FAILOVER_MODE)
    return annotation_of(pod, CONFIG_ANNOTATION), spec_memory_limit(pod), *failover_mode
