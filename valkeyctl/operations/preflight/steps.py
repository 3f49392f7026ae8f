"""The steps that the preflight resource runs before Pods change: config dry run, PVC resize, scale-in and pause."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import CLIENT_PORT, Member, pluralize
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.labels import selector
from valkeyctl.kube.leases.reconcile import ensure_lease
from valkeyctl.kube.ownership import ObjectRef, delete_owned, find_objects, release_fields, wait_for_deletion
from valkeyctl.kube.pods.workloads import shard_of
from valkeyctl.kube.records.bootstrap import write_lockout
from valkeyctl.kube.records.desired_state import ensure_desired_state, layout_of
from valkeyctl.kube.records.status import ORIGINAL_STATUS, ensure_status, read_status
from valkeyctl.operations.config.dry_run import ConfigUnderTest, dry_run
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.pause import describe_pause, pause, resume
from valkeyctl.operations.preflight import storage, trial, volumes
from valkeyctl.operations.preflight.conflicts import DOWNTIME_KEY
from valkeyctl.operations.preflight.desired import (
    architecture_of,
    claims_of,
    is_replication_group,
    objects_of,
    pause_spec_of,
    sentinels_of,
    settings_of,
    shards_of,
    workloads_of,
    workloads_of_other_kind,
)
from valkeyctl.operations.props import WRITE_RETRY_S, Props, changed, instance_ref_of, owners, users_of
from valkeyctl.operations.scale_in import replicas as scale_in
from valkeyctl.operations.scale_in.replicas import ReplicaScaleIn
from valkeyctl.operations.scale_in.shards import ShardScaleIn, require_shard_capacity
from valkeyctl.operations.session import kube_client
from valkeyctl.operations.teardown import read_retained_state


def preview_scale_in(props: Props) -> list[str]:
    """Return the preview lines for Sentinel scaling, and for a pending removal of members and its switchovers."""
    ref, spec = instance_ref_of(props), _replica_scale_in(props)
    if props.get("paused"):
        return []
    sentinels = scale_in.preview_sentinel_scaling(sentinels_of(props), ref)
    lines = [sentinels] if sentinels else []
    removed: Sequence[Member] = ()
    if props.get("replicas") is not None:
        with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
            removed = scale_in.departing_members(ref, spec.replicas)
    if not removed:
        return lines
    return [*lines, f"remove {', '.join(map(str, removed))}", *scale_in.preview_switchovers(ref, spec)]


def preview_pause(props: Props) -> list[str]:
    """Return the preview line for a pending pause or resume, if there is one."""
    if props.get(DOWNTIME_KEY):  # `check` has previewed both.
        return []
    sentinels = sentinels_of(props)
    suffix = f" and their {sentinels.replicas} Sentinels" if sentinels is not None and sentinels.own else ""
    line = describe_pause(
        instance_ref_of(props), paused=bool(props.get("paused")), shards=shards_of(props), pods_suffix=suffix
    )
    return [line] if line else []


def preview_volumes(olds: Props, news: Props) -> list[str]:
    """Return the preview lines for the temporary replicas, and for the volumes to replace or resize."""
    with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
        plans = volumes.plan_volumes(olds, news)
        outdated = {claim for plan in plans for claim in plan.outdated}
        resizes = storage.pending_resizes(instance_ref_of(news), olds, news, objects_of(news))
        resizes = {claim: size for claim, size in resizes.items() if claim not in outdated}
        lines = (
            *(plan.describe() for plan in plans),
            *(f"resize {line}" for line in _describe_resizes(resizes)),
            trial.describe_temporary_replicas(trial.temporary_replicas(olds, news, plans)),
        )
        return list(filter(None, lines))
    return []


def resize_claims(olds: Props, news: Props, engine: Engine) -> None:
    """Give the PVCs the size in the spec, except those that were expanded beyond it. Idempotent. Raises KubeError."""
    ref = instance_ref_of(news)
    resizes = storage.pending_resizes(ref, olds, news, objects_of(news))
    for claim, size in resizes.items():
        storage.resize(kube_client(ref, retry_s=WRITE_RETRY_S), claim, size)
    for line in _describe_resizes(resizes):
        engine.info(f"resized {line}")


def _describe_resizes(resizes: Mapping[storage.Claim, str]) -> list[str]:
    counts = Counter((claim.size, size) for claim, size in resizes.items())
    return [f"{pluralize(count, 'PVC')} from {old} to {new}" for (old, new), count in counts.items()]


def wait_for_terminating(props: Props, found: Mapping[ObjectRef, Object], engine: Engine) -> None:
    """Wait until the terminating objects in `found` are gone, such as after a recent scale-in or destroy.

    Also waits for workloads of another `workloadType`, whose Pods have the same host names as the new ones.
    """
    ref = instance_ref_of(props)
    wait_for_deletion(kube_client(ref), ref.namespace, {**found, **workloads_of_other_kind(props)}, engine)


def release_field_managers(props: Props, found: Mapping[ObjectRef, Object]) -> None:
    """Release the fields that Pulumi's field managers from a lost state still own, so that Pulumi can write them."""
    ref = instance_ref_of(props)
    release_fields(kube_client(ref, retry_s=WRITE_RETRY_S), ref.namespace, found)


def delete_replaced_budgets(olds: Props, news: Props) -> None:
    """Delete the PodDisruptionBudgets of the previous `podDisruptionBudget.mode`. Idempotent.

    Kubernetes refuses to evict a Pod that two budgets select, and Pulumi would delete these only after the rollout.
    With `Disabled`, the second budget is the user's own. The budgets of shards that are being removed are kept.
    """
    ref = instance_ref_of(news)
    old, new = ({item for item in objects_of(props) if item.kind == "PodDisruptionBudget"} for props in (olds, news))
    keeps_shard_mode = any(shard_of(item.name, ref.instance) is not None for item in old & new)
    if old - new and not keeps_shard_mode:
        delete_owned(kube_client(ref, retry_s=WRITE_RETRY_S), ref.namespace, old - new, owners(olds, news))


def dry_run_config(olds: Props, news: Props, engine: Engine) -> None:
    """Dry-run the settings and users if they or the image changed. Raises ConfigRejectedError or RulesRejectedError."""
    start: Mapping[str, Any] = news.get("start") or {}
    live, at_start = (bool(news.get(key) and changed(olds, news, (key,))) for key in ("settings", "start"))
    tested = () if at_start else users_of(olds)
    users = [user for user in users_of(news) if user not in tested]
    if not live and not at_start and not users:
        return
    spec = ConfigUnderTest(
        live=settings_of(news),
        version=str(news.get("version") or ""),
        port=int(news.get("port") or CLIENT_PORT),
        credentials=news.get("credentials"),
        image=str(start.get("image") or ""),
        at_start=settings_of(start),
        modules=start.get("modules") or (),
        cluster=not is_replication_group(news),
        lacks_modules=bool(start.get("lacks_modules")),
        users=users,
        replaces_pods=bool(changed(olds, news, ("workload_revision",))),
        placement=_with_integers(news.get("dry_run_placement") or {}),
    )
    dry_run(instance_ref_of(news), spec, live=live, at_start=at_start, engine=engine)


def dry_run_sentinel_image(olds: Props, news: Props, engine: Engine) -> None:
    """Dry-run the image of the instance's own Sentinels if it changed. Raises ConfigRejectedError."""
    before, after = (props.get("sentinel_start") or {} for props in (olds, news))
    if after and after["image"] != before.get("image"):
        start = {"start": {"image": after["image"]}, "dry_run_placement": after.get("placement")}
        dry_run_config({}, {**news, **start, "settings": None, "users": None}, engine)


def _with_integers(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the numbers in Pod spec fields to integers. Pulumi passes floats, which the API server rejects."""
    return json.loads(json.dumps(fields), parse_float=lambda text: int(float(text)))


def ensure_shared_objects(props: Props) -> None:
    """Create the status ConfigMap, the desired-state ConfigMap and the Lease if they are missing. Idempotent.

    If the instance is recreated on retained PVCs, the status is restored from their annotations. If it is about to be
    filled, its first Pods start with clients locked out.
    """
    ref = instance_ref_of(props)
    api, architecture = kube_client(ref, retry_s=WRITE_RETRY_S), architecture_of(props)
    status_missing = read_status(api, ref.namespace, ref.instance) is None
    retained = read_retained_state(api, ref.namespace, claims_of(props)) if status_missing else None
    initial = ORIGINAL_STATUS if status_missing and _has_no_data(props) else retained
    ensure_status(api, ref.namespace, ref.instance, ref.owner, architecture=architecture, initial=initial)
    for ensure in (ensure_desired_state, ensure_lease):
        ensure(api, ref.namespace, ref.instance, ref.owner, architecture=architecture)
    if (props.get("has_bootstrap") or retained) and not workloads_of(api, ref):
        status = read_status(api, ref.namespace, ref.instance)
        if status is None or not status.formed or status.incomplete_bootstrap:
            write_lockout(api, ref.namespace, ref.instance, locked=True)


def is_lost(props: Props) -> bool:
    """Return whether the instance's status, Pods and volumes are all gone. False if that cannot be determined."""
    ref = instance_ref_of(props)
    with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
        return read_status(kube_client(ref), ref.namespace, ref.instance) is None and _has_no_data(props)
    return False


def _has_no_data(props: Props) -> bool:
    """Return whether no workload, Pod or PVC of the instance exists. Raises KubeError."""
    ref = instance_ref_of(props)
    api, claims = kube_client(ref), [item for item in objects_of(props) if item.kind == "PersistentVolumeClaim"]
    pods = api.items(
        path_of("v1", "pods", ref.namespace), {"labelSelector": selector(ref.instance)}, metadata_only=True
    )
    return all(map(terminating, pods)) and not workloads_of(api, ref) and not find_objects(api, ref.namespace, claims)


def check_capacity(props: Props, engine: Engine) -> None:
    """Reject a scale-in if the remaining shards lack the memory for the migrated slots."""
    shards, slots = shards_of(props), props.get("slots")
    if shards is None or props.get("paused"):
        return
    spec = ShardScaleIn(
        shards=shards,
        replicas=int(props.get("replicas") or 0),
        slots=layout_of(slots) if slots else None,
        settings=settings_of(props),
        port=int(props.get("port") or CLIENT_PORT),
        credentials=props.get("credentials"),
        revision=str(props.get("workload_revision") or ""),
    )
    require_shard_capacity(instance_ref_of(props), spec, engine, api_retry_s=WRITE_RETRY_S)


def prepare_scale_in(props: Props, engine: Engine) -> None:
    """Switch over from primaries that a scale-in removes, and deregister the Sentinels that it removes."""
    if props.get("paused"):  # `replicas` cannot change in a pause; surplus members belong to shards being deleted.
        return
    ref, spec = instance_ref_of(props), _replica_scale_in(props)
    removed = props.get("replicas") is not None and scale_in.departing_members(
        ref, spec.replicas, api_retry_s=WRITE_RETRY_S
    )
    if removed:
        scale_in.move_primaries_off_departing_members(ref, spec, engine)
    if (sentinels := sentinels_of(props)) is not None:
        scale_in.deregister_departing_sentinels(sentinels, ref, spec, engine)


def _replica_scale_in(props: Props) -> ReplicaScaleIn:
    return ReplicaScaleIn(
        int(props.get("replicas") or 0),
        int(props.get("port") or CLIENT_PORT),
        props.get("credentials"),
        is_cluster=not is_replication_group(props),
    )


def pause_or_resume(props: Props, engine: Engine) -> None:
    """Prepare the members to stop without losing writes if `paused` is set, and otherwise to resume. Idempotent.

    With `allow_downtime`, `Downtime` resumes instead, because the pause may be an unfinished one of its own.
    """
    if not props.get("allow_downtime"):
        action = pause if props.get("paused") else resume
        action(instance_ref_of(props), pause_spec_of(props), engine)
