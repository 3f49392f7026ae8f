"""The steps that the preflight resource runs before Pods change: config dry run, scale-in and pause."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import Object
from valkeyctl.kube.desired_cluster_state import ensure_declared
from valkeyctl.kube.lock import ensure_lease
from valkeyctl.kube.ownership import Wanted, release_fields, wait_until_gone
from valkeyctl.kube.status import ensure_status, read_status
from valkeyctl.operations import scale_in
from valkeyctl.operations.config_check import Declared, rehearse
from valkeyctl.operations.pause import Pausing, pause, to_do, wake
from valkeyctl.operations.props import WRITE_PATIENCE_S, Props, changed, layout_of, place_of
from valkeyctl.operations.scale_in import ReplicaScaleIn, ShardScaleIn, refuse_too_few
from valkeyctl.operations.session import api_of
from valkeyctl.operations.teardown import recall
from valkeyctl.providers.preflight_checks import (
    architecture_of,
    claims_of,
    is_dataset,
    sentinels_of,
    settings_of,
    shards_of,
)
from valkeyctl.providers.pulumi_compat import engine


def say_who_goes(props: Props) -> bool:
    """Whether there are members that aren't declared any more; says who, and whose role has to move first."""
    place, declared = place_of(props), _retreating(props)
    if props.get("paused"):
        return False
    sentinels, roles_that_move = "", scale_in.roles_that_move
    if is_dataset(props):
        from valkeyctl.operations.replication import scale_in as replication_scale_in  # noqa: PLC0415

        sentinels, roles_that_move = (
            replication_scale_in.sentinels_that_change(sentinels_of(props), place),
            replication_scale_in.roles_that_move,
        )
    if sentinels:
        engine().to_do(sentinels)
    going: Sequence[Member] = ()
    if props.get("replicas") is not None:
        with suppress(ValkeyctlError):  # an API server that doesn't answer is told of elsewhere
            going = scale_in.members_that_go(place, declared.replicas)
    if not going:
        return bool(sentinels)
    engine().to_do(f"take out {', '.join(map(str, going))}")
    for line in roles_that_move(place, declared):
        engine().to_do(line)
    return True


def say_who_rests(props: Props) -> bool:
    """Whether Pods run that are to rest, or rest that are to run; says which in a line."""
    watch = sentinels_of(props)
    beside = f" and their {watch.replicas} Sentinels" if watch is not None and watch.own else ""
    line = to_do(place_of(props), paused=bool(props.get("paused")), shards=shards_of(props), beside=beside)
    if line:
        engine().to_do(line)
    return bool(line)


def await_leaving(props: Props, found: Mapping[Wanted, Object]) -> None:
    """Waits for objects that are still being deleted, as after a scale in or a `destroy` a moment ago."""
    place = place_of(props)
    wait_until_gone(api_of(place), place.namespace, found, engine().waiting)


def release(props: Props, found: Mapping[Wanted, Object]) -> None:
    """Lets Pulumi write fields that it has written before, in a state that is lost."""
    place = place_of(props)
    release_fields(api_of(place, patience_s=WRITE_PATIENCE_S), place.namespace, found)


def try_settings(olds: Props, news: Props) -> None:
    """Has changed settings tried, and all of them where the image is another one."""
    start: Mapping[str, Any] = news.get("start") or {}
    live, at_start = (bool(news.get(key) and changed(olds, news, (key,))) for key in ("settings", "start"))
    if not live and not at_start:
        return
    declared = Declared(
        live=settings_of(news),
        version=str(news.get("version") or ""),
        port=int(news.get("port") or 6379),
        credentials=news.get("credentials"),
        image=str(start.get("image") or ""),
        at_start=settings_of(start),
        cluster=not is_dataset(news),
        placement=news.get("trial_placement") or {},
    )
    rehearse(place_of(news), declared, live=live, at_start=at_start, engine=engine())


def make_words(props: Props) -> None:
    """Makes what lifecycle and agents speak through, where it isn't there yet.

    An instance that comes back to volumes that were kept goes on from what they remember.
    """
    place = place_of(props)
    api, architecture = api_of(place, patience_s=WRITE_PATIENCE_S), architecture_of(props)
    comes_back = read_status(api, place.namespace, place.instance) is None
    remembered = recall(api, place.namespace, claims_of(props)) if comes_back else None
    ensure_status(api, place.namespace, place.instance, place.owner, architecture=architecture, remembered=remembered)
    for ensure in (ensure_declared, ensure_lease):
        ensure(api, place.namespace, place.instance, place.owner, architecture=architecture)


def see_that_slots_fit(props: Props) -> None:
    """Refuses fewer shards than there are, where those that stay haven't the memory for it."""
    shards, slots = shards_of(props), props.get("slots")
    if shards is None or props.get("paused"):
        return
    declared = ShardScaleIn(
        shards=shards,
        replicas=int(props.get("replicas") or 0),
        slots=layout_of(slots) if slots else None,
        settings=settings_of(props),
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
    )
    refuse_too_few(place_of(props), declared, engine(), patience_s=WRITE_PATIENCE_S)


def move_roles_away(props: Props) -> None:
    """Moves the primaries' roles off members that are to go; of Sentinels, those that go are released."""
    if props.get("paused"):  # `replicas` can't change with it: beyond them are only shards that are to be deleted.
        return
    place, declared = place_of(props), _retreating(props)
    goes = props.get("replicas") is not None and scale_in.members_that_go(
        place, declared.replicas, patience_s=WRITE_PATIENCE_S
    )
    if not is_dataset(props):
        if goes:
            scale_in.retreat(place, declared, engine(), engine().progress)
        return
    from valkeyctl.operations.replication import scale_in as replication_scale_in  # noqa: PLC0415 - as above

    if goes:
        replication_scale_in.retreat(place, declared, engine(), engine().progress)
    if (watch := sentinels_of(props)) is not None:
        replication_scale_in.release_sentinels(watch, place, declared, engine(), engine().progress)


def _retreating(props: Props) -> ReplicaScaleIn:
    return ReplicaScaleIn(int(props.get("replicas") or 0), int(props.get("port") or 6379), props.get("credentials"))


def pause_or_wake(props: Props) -> None:
    """Brings all members to rest that are to stop, or sees to it that they may come back."""
    declared = Pausing(
        settings=settings_of(props),
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
        shards=shards_of(props),
    )
    do = pause if props.get("paused") else wake
    if props.get("paused") and is_dataset(props):
        from valkeyctl.operations.replication import scale_in as replication_scale_in  # noqa: PLC0415 - as above

        do = replication_scale_in.pause
    do(place_of(props), declared, engine(), engine().progress)
