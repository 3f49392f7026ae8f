"""The steps that the preflight resource runs before Pods change: config dry run, scale-in and pause."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import Object
from valkeyctl.kube.desired_state import ensure_desired_state, layout_of
from valkeyctl.kube.lock import ensure_lease
from valkeyctl.kube.ownership import Wanted, release_fields, wait_until_gone
from valkeyctl.kube.status import ensure_status, read_status
from valkeyctl.operations import scale_in
from valkeyctl.operations.config_check import ConfigUnderTest, dry_run
from valkeyctl.operations.pause import Pausing, pause, to_do, wake
from valkeyctl.operations.preflight.checks import (
    architecture_of,
    claims_of,
    is_replication_group,
    sentinels_of,
    settings_of,
    shards_of,
)
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import WRITE_PATIENCE_S, Props, changed, place_of
from valkeyctl.operations.scale_in import ReplicaScaleIn, ShardScaleIn, refuse_too_few
from valkeyctl.operations.session import api_of
from valkeyctl.operations.teardown import recall


def preview_scale_in(props: Props) -> list[str]:
    """Return the preview lines for Sentinel scaling, and for a pending removal of members and its switchovers."""
    place, spec = place_of(props), _replica_scale_in(props)
    if props.get("paused"):
        return []
    sentinels = scale_in.sentinels_that_change(sentinels_of(props), place)
    lines = [sentinels] if sentinels else []
    removed: Sequence[Member] = ()
    if props.get("replicas") is not None:
        with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
            removed = scale_in.members_that_go(place, spec.replicas)
    if not removed:
        return lines
    return [*lines, f"remove {', '.join(map(str, removed))}", *scale_in.roles_that_move(place, spec)]


def preview_pause(props: Props) -> list[str]:
    """Return the preview line for a pending pause or resume, if there is one."""
    watch = sentinels_of(props)
    suffix = f" and their {watch.replicas} Sentinels" if watch is not None and watch.own else ""
    line = to_do(place_of(props), paused=bool(props.get("paused")), shards=shards_of(props), beside=suffix)
    return [line] if line else []


def wait_for_terminating(props: Props, found: Mapping[Wanted, Object], engine: Engine) -> None:
    """Wait until the terminating objects in `found` are gone, such as after a recent scale-in or destroy."""
    place = place_of(props)
    wait_until_gone(api_of(place), place.namespace, found, engine.waiting)


def release_field_managers(props: Props, found: Mapping[Wanted, Object]) -> None:
    """Release the fields that Pulumi's field managers from a lost state still own, so that Pulumi can write them."""
    place = place_of(props)
    release_fields(api_of(place, patience_s=WRITE_PATIENCE_S), place.namespace, found)


def dry_run_config(olds: Props, news: Props, engine: Engine) -> None:
    """Dry-run the settings if they or the image changed. Raises SettingRefused if a server rejects one."""
    start: Mapping[str, Any] = news.get("start") or {}
    live, at_start = (bool(news.get(key) and changed(olds, news, (key,))) for key in ("settings", "start"))
    if not live and not at_start:
        return
    spec = ConfigUnderTest(
        live=settings_of(news),
        version=str(news.get("version") or ""),
        port=int(news.get("port") or 6379),
        credentials=news.get("credentials"),
        image=str(start.get("image") or ""),
        at_start=settings_of(start),
        cluster=not is_replication_group(news),
        placement=news.get("dry_run_placement") or {},
    )
    dry_run(place_of(news), spec, live=live, at_start=at_start, engine=engine)


def ensure_shared_objects(props: Props) -> None:
    """Create the status ConfigMap, the desired-state ConfigMap and the Lease if they are missing. Idempotent.

    If the instance is recreated on retained PVCs, the status is restored from their annotations.
    """
    place = place_of(props)
    api, architecture = api_of(place, patience_s=WRITE_PATIENCE_S), architecture_of(props)
    status_missing = read_status(api, place.namespace, place.instance) is None
    remembered = recall(api, place.namespace, claims_of(props)) if status_missing else None
    ensure_status(api, place.namespace, place.instance, place.owner, architecture=architecture, remembered=remembered)
    for ensure in (ensure_desired_state, ensure_lease):
        ensure(api, place.namespace, place.instance, place.owner, architecture=architecture)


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
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
    )
    refuse_too_few(place_of(props), spec, engine, patience_s=WRITE_PATIENCE_S)


def prepare_scale_in(props: Props, engine: Engine) -> None:
    """Switch over from primaries that a scale-in removes, and deregister the Sentinels that it removes."""
    if props.get("paused"):  # `replicas` cannot change in a pause; surplus members belong to shards being deleted.
        return
    place, spec = place_of(props), _replica_scale_in(props)
    removed = props.get("replicas") is not None and scale_in.members_that_go(
        place, spec.replicas, patience_s=WRITE_PATIENCE_S
    )
    if removed:
        scale_in.retreat(place, spec, engine, engine.progress)
    if (watch := sentinels_of(props)) is not None:
        scale_in.release_sentinels(watch, place, spec, engine, engine.progress)


def _replica_scale_in(props: Props) -> ReplicaScaleIn:
    return ReplicaScaleIn(
        int(props.get("replicas") or 0),
        int(props.get("port") or 6379),
        props.get("credentials"),
        is_cluster=not is_replication_group(props),
    )


def pause_or_resume(props: Props, engine: Engine) -> None:
    """Prepare the members to stop without losing writes if `paused` is set, and otherwise to resume. Idempotent."""
    spec = Pausing(
        settings=settings_of(props),
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
        shards=shards_of(props),
        is_cluster=not is_replication_group(props),
    )
    action = pause if props.get("paused") else wake
    action(place_of(props), spec, engine, engine.progress)
