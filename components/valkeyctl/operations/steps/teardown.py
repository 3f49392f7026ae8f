"""Deletion of an instance: the mark in its status, the wait for its Pods, its Sentinels, and its retained state."""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from valkeyctl.dataplane.connection.client import Client, Credentials
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ChangeRefusedError, ReplyError, ValkeyctlError
from valkeyctl.dataplane.model import pluralize, pod_name
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.sentinel.parse import UNKNOWN_NAME_ERROR
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiNotFoundError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.endpointslices import DesiredEndpoints, read_endpoints, write_endpoints
from valkeyctl.kube.labels import OWNER_ANNOTATION, RECLAIM_ANNOTATION, status_name
from valkeyctl.kube.leases.primary import read_primary_lease
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import DesiredState, SentinelConfig
from valkeyctl.kube.records.status import (
    InstanceStatus,
    keep_bootstrap_progress,
    mark_destroying,
    write_status,
)
from valkeyctl.kube.retained_state import RETAINED_STATE_ANNOTATION, existing_claims
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.sentinels import previous_sentinel_access_of
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import (
    WRITE_RETRY_S,
    AssignmentInputs,
    GroupInputs,
    InstanceRef,
)
from valkeyctl.operations.inputs.session import kube_client, read_published_state
from valkeyctl.operations.observe.live_instance import recorded_sentinels
from valkeyctl.operations.steps.pods.deleted_claims import read_deleted_claims, retain_volumes
from valkeyctl.operations.steps.pods.watch import pods_left_after


def begin_deletion(desired: AssignmentInputs, engine: Engine, urn: str) -> None:
    """Mark the instance as being deleted, and remove it from any shared Sentinels, whose failure is only a warning.

    `desired` and `urn` belong to the resource that Pulumi is deleting. Raises the errors of `_mark_deleting`.
    """
    ref = desired.ref
    _mark_deleting(ref, urn)
    volumes = desired.storage
    if volumes.size and volumes.retain:
        # These PVCs cannot be retained, and go as soon as the Pods have stopped.
        api = kube_client(ref)
        retain_volumes(api, read_deleted_claims(MemberDiscovery(api, ref.namespace, ref.instance)).values(), engine)
    if isinstance(desired, GroupInputs) and desired.replication.sentinel:
        try:
            leave_shared_sentinels(desired.replication.sentinel, desired, kube_client(ref))
        except ValkeyctlError as error:
            engine.warn(f"the Sentinels still monitor {ref.instance}, which is being deleted: {error}")


def _mark_deleting(ref: InstanceRef, urn: str) -> None:
    """Mark the instance as being deleted in its status.

    Raises ChangeRefusedError if another stack now owns the instance, because Pulumi deletes objects by name regardless
    of their owner. Raises KubeError if a request fails.
    """
    api = kube_client(ref)
    other_owner = ""
    for owner in dict.fromkeys((ref.owner, _current_owner(ref.owner, urn))):
        other_owner = mark_destroying(api, ref.namespace, ref.instance, owner)
        if not other_owner:
            return
    raise ChangeRefusedError(
        "refusing to delete the instance and its data",
        where=ref.instance,
        cause=f"it belongs to {other_owner} now",
        remedy="Remove the component from this stack's state with `pulumi state delete --target-dependents <URN>`, "
        "which deletes no object. `pulumi stack --show-urns` lists the URN.",
    )


def _current_owner(owner: str, urn: str) -> str:
    """Return `owner` with the project and stack names from `urn`. An update after a rename may have written those."""
    organization, _, rest = owner.partition("/")
    stack, _, project = urn.removeprefix("urn:pulumi:").partition("::")
    return "/".join((organization, project.partition("::")[0], stack, rest.rpartition("/")[2])) if urn else owner


POD_STOP_TIMEOUT_S = 10.0
"""Seconds to wait for the next Pod to stop. A hung server or a lost Kubernetes node must not block a destroy."""


def wait_for_pods_to_stop(ref: InstanceRef, engine: Engine, *, timeout_s: float = POD_STOP_TIMEOUT_S) -> None:
    """Wait until the members' Pods are gone, or none has stopped for `timeout_s` seconds. Idempotent.

    Call this after the workloads were deleted. Returns immediately unless the instance is marked as being deleted.
    Raises KubeError or ReconcileInterruptedError.

    The Pods' preStop hooks read the mark, and then skip the switchover. `Preflight` deletes orphaned Pods later.
    """
    api = kube_client(ref, retry_s=WRITE_RETRY_S)
    status = keep_bootstrap_progress(api, ref.namespace, ref.instance)
    if status is None or not status.destroying:
        return
    if left := pods_left_after(Deadline.after(timeout_s), MemberDiscovery(api, ref.namespace, ref.instance), engine):
        engine.info(f"continuing while Kubernetes stops the last {pluralize(len(left), 'Pod')}")


class SentinelRemoveFailedError(ValkeyctlError):
    """`SENTINEL REMOVE` did not reach a Sentinel, which could therefore still fail the replication group over."""


def leave_shared_sentinels(config: SentinelConfig | None, desired: GroupInputs, api: Api) -> None:
    """Remove a paused or deleted group from its Sentinels, unless they are its own and stop with it. Idempotent.

    Raises SentinelRemoveFailedError or KubeError.
    """
    if config is not None and not config.own:
        ref = desired.ref
        credentials = read_credentials(api, ref.namespace, desired.credentials, instance=ref.instance)
        _remove_from_sentinels(config, desired, api, credentials)


def leave_sentinels(desired: GroupInputs, api: Api, credentials: Credentials) -> list[CompletedStep]:
    """Remove the group from all of its Sentinels, if it has any. Idempotent. Raises like `leave_shared_sentinels`."""
    config = desired.replication.sentinel
    return [] if config is None else _remove_from_sentinels(config, desired, api, credentials, require_all=True)


def leave_previous_sentinels(
    desired: GroupInputs, previous: InstanceStatus | None, api: Api, credentials: Credentials
) -> list[CompletedStep]:
    """Remove the group from its previous Sentinels if the set changes, and return one step per set.

    The previous set is taken from the status as well as from Pulumi's state, which misses a killed update. The new set
    is cleared too, because it may have stale state, as when a change is reverted. With that state it could fail over a
    healthy primary that accepts its credentials later than the replicas do.

    The set is also cleared before members announce other addresses. Sentinels identify a server by its address, so they
    would know each replica twice, and after a failover make the new primary replicate itself (ADR 24).

    Raises UntrustedStatusError, SentinelRemoveFailedError or KubeError.
    """
    recorded = recorded_sentinels(previous, desired.ref)
    new = desired.replication.monitored_by
    former = [
        config
        for config in (desired.previous_sentinel_config, recorded)
        if config is not None and not config.is_same_set(new)
    ]
    if len(former) > 1 and former[0].is_same_set(former[1]):
        former.pop()
    steps: list[CompletedStep] = []
    # Clear the new set first. If that fails, the previous set still monitors the group.
    last = previous.desired if previous else None
    if last is not None and new is not None:
        may_be_stale = not new.is_same_set(recorded) or _changes_addresses(desired, last, api)
        if may_be_stale:
            steps += _remove_from_sentinels(new, desired, api, credentials, require_all=True)
    for config in former:
        steps += _remove_from_sentinels(config, desired, api, credentials)
    return steps


def _changes_addresses(desired: GroupInputs, recorded: DesiredState, api: Api) -> bool:
    """Return whether an existing member gets another address. A killed update leaves the agents behind the status."""
    states = filter(None, (recorded, read_published_state(api, desired.ref)))
    return any(
        state.announced.get(member) != desired.announced.get(member)
        for state in states
        for member in set(state.members) & set(desired.members)
    )


def _remove_from_sentinels(
    config: SentinelConfig, desired: GroupInputs, api: Api, credentials: Credentials, *, require_all: bool = False
) -> list[CompletedStep]:
    """Send `SENTINEL REMOVE` to each Sentinel of the set, and return a step if any monitored the group. Idempotent.

    Args:
        credentials: The operator's credentials for the servers.
        require_all: Whether every desired Sentinel must run and succeed. Otherwise only the running Sentinels of a
            shared set must, because the instance's own Sentinels are deleted anyway.
    """
    sentinels = previous_sentinel_access_of(config, desired.group, api, desired.ref.transport, credentials)
    if sentinels is None:
        return []

    def remove(session: Client) -> bool:
        reply = session.execute([("SENTINEL", "REMOVE", config.name)])[0]
        if isinstance(reply, ReplyError) and UNKNOWN_NAME_ERROR in reply.problem:
            return False
        if isinstance(reply, ValkeyctlError):
            raise reply
        return True

    with ConnectionPool(sentinels.dialer, timeout_s=TIMEOUT_S) as pool:
        outcomes = pool.each(sentinels.discovery(), remove)
    failed = {member: outcome.problem for member, outcome in outcomes.items() if isinstance(outcome, ValkeyctlError)}
    if require_all:
        failed |= {member: "its Pod is not running" for member in sentinels.spec.members if member not in outcomes}
    if failed and (require_all or not config.own):
        member, cause = min(failed.items())
        raise SentinelRemoveFailedError(
            f"SENTINEL REMOVE {config.name} failed on {member}",
            where=desired.ref.instance,
            cause=cause,
            remedy="Make sure that all Sentinels are running and reachable, then run Pulumi again.",
        )
    removed = ", ".join(str(member) for member in sorted(outcomes) if outcomes[member] is True)
    return [CompletedStep(f"{removed}: stop monitoring {config.name} (SENTINEL REMOVE)")] if removed else []


#: The keys of the status ConfigMap that a recreated instance needs.
_RETAINED_STATUS_KEYS = (
    "formed",
    "empty",
    "handedOver",
    "usedSwitchovers",
    "consent",
    "layout",
    "primaries",
    "bootstrap",
    "serverVersion",
    "loadRequirements",
)
#: The keys with an entry for each shard. On every PVC, they would take space with the square of the shard count.
_PER_SHARD_KEYS = ("layout", "primaries")
#: The number of PVCs that get those keys too. It exceeds the members of two shards.
MAX_FULL_COPIES = 16


def save_retained_state(api: Api, namespace: str, instance: str, owner: str, claims: Sequence[str]) -> None:
    """Annotate the retained PVCs among `claims` with the instance's status and last primary. Idempotent.

    Call this after all Pods have stopped and before any other object of the instance is deleted. No state is saved if
    the instance was never Ready or its status is gone. Raises KubeError.

    A PVC that the StatefulSet recreated after a manual deletion lacks the owner and reclaim annotations. It gets both,
    or the next update would treat it as foreign.

    The most important fact is that the instance has been Ready: missing data is then a loss, which requires
    `allowDataLoss`. A cluster also saves its slot layout; its nodes store their roles on their own volumes.

    A replication group saves its last primary, whose volume has the newest data. The volumes alone cannot always show
    this, because an AOF records no replication offset. The status, the Lease and the EndpointSlice identify the
    primary, but are all deleted with the instance.
    """
    status = api.find(path_of("v1", "configmaps", namespace, status_name(instance))) or {}
    retained: dict[str, str] = {
        key: value for key, value in (status.get("data") or {}).items() if key in _RETAINED_STATUS_KEYS
    }
    formed = "formed" in retained
    if formed and (primary := last_primary(api, namespace, instance)):
        retained["primaries"] = json.dumps({"s0": primary})
    brief = {key: value for key, value in retained.items() if key not in _PER_SHARD_KEYS}
    for index, (name, claim_annotations) in enumerate(existing_claims(api, namespace, claims)):
        state = retained if index < MAX_FULL_COPIES else brief
        saved = {RETAINED_STATE_ANNOTATION: json.dumps(state, sort_keys=True)} if formed else {}
        recreated = not {OWNER_ANNOTATION, RECLAIM_ANNOTATION} & set(claim_annotations)
        patch = {**saved, **({OWNER_ANNOTATION: owner, RECLAIM_ANNOTATION: "Retain"} if recreated else {})}
        if patch and (recreated or claim_annotations.get(RECLAIM_ANNOTATION) == "Retain"):
            with suppress(ApiNotFoundError):
                path = path_of("v1", "persistentvolumeclaims", namespace, name)
                api.merge(path, {"metadata": {"annotations": patch}})


def clear_endpoints(api: Api, ref: InstanceRef, status: InstanceStatus) -> InstanceStatus:
    """Empty the EndpointSlices of a group whose Pods are gone, and return the status with its last primary. Idempotent.

    The garbage collector may not have deleted them yet. The primary is recorded first, because the
    EndpointSlices may be the only record of it, and resuming needs it. Raises KubeError.
    """
    if primary := last_primary(api, ref.namespace, ref.instance):
        status = replace(status, primaries={"s0": primary})
        write_status(api, ref.namespace, ref.instance, ref.owner, status)
    with suppress(ApiNotFoundError):  # An instance that was created paused has no EndpointSlices yet.
        write_endpoints(api, ref.namespace, ref.instance, DesiredEndpoints(rw=(), ro=()))
    return status


def last_primary(api: Api, namespace: str, instance: str) -> str:
    """Return the Pod name of the last primary, or "" if it is unknown. Raises KubeError.

    The primary Lease is used first. During a role change it names the successor before its promotion, so in that case,
    or without a Lease, the EndpointSlices decide. Agents update them as soon as the role moves.
    """
    lease = read_primary_lease(api, namespace, instance)
    holder = lease.holder if lease is not None else None
    if lease is not None and holder and not lease.previous_holder and lease.last_primary in (None, holder.member):
        return pod_name(instance, holder.member)
    with suppress(ApiNotFoundError):
        return read_endpoints(api, namespace, instance).last_primary
    return ""
