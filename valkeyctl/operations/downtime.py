"""A pause and a resume within one update, for a change that old and new Pods cannot share (ADR 18).

Pulumi writes each StatefulSet once per update, so this module scales them to zero itself. Pulumi then applies the new
Pod template and the number of Pods in one write, and takes `spec.replicas` back. If it has nothing to write, as after a
revert, `SentinelMonitor` and the instance's update restore that number.
"""

from __future__ import annotations

from dataclasses import replace

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.settings import paused_directives
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.discovery import MemberDiscovery, SentinelDiscovery, running_pods
from valkeyctl.kube.pods.workloads import scale
from valkeyctl.kube.records.desired_state import DesiredState, write_desired_state
from valkeyctl.kube.records.status import read_status, write_status
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.output.progress import PulumiOperation
from valkeyctl.operations.pause import pause, read_published_state, resume
from valkeyctl.operations.preflight.conflicts import find_conflict, read_existing_pods, require_downtime
from valkeyctl.operations.preflight.desired import is_replication_group, pause_spec_of, sentinels_of, shards_of
from valkeyctl.operations.props import Props, instance_ref_of
from valkeyctl.operations.session import API_RETRY_S, hold_update_lease, kube_client
from valkeyctl.operations.teardown import clear_endpoints
from valkeyctl.operations.update import await_pods_gone


def is_pending(props: Props) -> bool:
    """Return whether the Pods must stop, or the instance must resume. Read-only. Raises a ValkeyctlError."""
    ref = instance_ref_of(props)
    published = read_published_state(kube_client(ref), ref)
    return bool(published and published.paused) or find_conflict(props, read_existing_pods(props)) is not None


def stop_and_resume(props: Props, engine: Engine) -> None:
    """Stop all Pods if any conflicts with the inputs of `Downtime`, and let the next ones start. Idempotent.

    Raises like `require_downtime` and `pause` before any Pod stops, and UpdateFailedError if one does not stop in time.
    """
    ref, pods, spec = instance_ref_of(props), read_existing_pods(props), pause_spec_of(props)
    api = kube_client(ref, retry_s=API_RETRY_S)
    discovery = MemberDiscovery(api, ref.namespace, ref.instance)
    if conflict := find_conflict(props, pods):
        # The Pods and Secrets may have changed since `Preflight` has checked them.
        require_downtime({}, props, pods, conflict)
        read_credentials(api, ref.namespace, spec.credentials, instance=ref.instance)
        directives = paused_directives(cluster=spec.is_cluster, uses_aof=spec.settings.get("appendonly") == "yes")
        credentials = pods.credentials(spec.credentials)
        pause(ref, replace(spec, settings={**spec.settings, **directives}, credentials=credentials), engine)
        _stop_pods(props, discovery, engine)
        engine.info(f"stopped all Pods to {conflict.change}")
    if conflict or not running_pods(discovery):
        with hold_update_lease(api, ref, engine):
            _prepare_start(props, api)
    resume(ref, spec, engine)


def _stop_pods(props: Props, discovery: MemberDiscovery, engine: Engine) -> None:
    """Scale the StatefulSets to zero, and wait for the servers. The Sentinels go first, so that none fails over."""
    ref, api, sentinels = instance_ref_of(props), discovery.api, sentinels_of(props)
    own_set = sentinels.set_name if sentinels and sentinels.own else None
    with hold_update_lease(api, ref, engine) as lease:
        monitors = SentinelDiscovery(api, ref.namespace, own_set).workloads() if own_set else ()
        for workload in (*monitors, *discovery.workloads()):
            scale(api, ref.namespace, workload, 0)
        deadline = Deadline.after(float(props["timeout_s"]))
        await_pods_gone(discovery, shards_of(props) or 1, deadline, PulumiOperation(engine, lease))


def _prepare_start(props: Props, api: Api) -> None:
    """Record how to connect to the next Pods, because the update may be killed before it publishes the new spec."""
    ref = instance_ref_of(props)
    if published := read_published_state(api, ref):
        write_desired_state(api, ref.namespace, replace(_with_connection(published, props), owner=ref.owner))
    status = read_status(api, ref.namespace, ref.instance)
    if status is not None and status.desired is not None:
        status = replace(status, desired=_with_connection(status.desired, props))
        write_status(api, ref.namespace, ref.instance, ref.owner, status)
        if is_replication_group(props):
            clear_endpoints(api, ref, status)


def _with_connection(state: DesiredState, props: Props) -> DesiredState:
    """Return `state` with the certificate Secrets and host names of `props`."""
    state = replace(state, credentials=props.get("credentials"), cluster_domain=props.get("cluster_domain"))
    sentinels = sentinels_of(props)
    if state.replication is None or sentinels is None or not sentinels.is_same_set(state.sentinel_config):
        return state
    return replace(state, replication=replace(state.replication, sentinel=sentinels))
