"""What `Prepare` does about Pods whose StatefulSet was deleted around them.

They can't be asked, so nothing could move their slots or roles, or hold their writes, before they go; and where no
StatefulSet of theirs is declared any more, they wouldn't go at all.
"""

from __future__ import annotations

from collections.abc import Sequence

from valkeyctl.kube.access import path_of
from valkeyctl.kube.directory import shard_of
from valkeyctl.kube.eviction import delete_now
from valkeyctl.kube.labels import sentinel_set_name, status_name
from valkeyctl.kube.orphans import Orphan, find_orphans
from valkeyctl.kube.ownership import owner_of
from valkeyctl.lifecycle.changes import ChangeRefused, owners
from valkeyctl.lifecycle.prepare_props import has_servers, objects_of, sentinels_of
from valkeyctl.lifecycle.props import Props, place_of
from valkeyctl.lifecycle.pulumi_compat import engine
from valkeyctl.lifecycle.session import api_of


def refuse_to_drop_orphans(olds: Props, news: Props) -> None:
    """Refuses a declaration by which one of them is to go; warns of those that are taken up again. Only reads.

    Errors: ChangeRefused; those of the API.
    """
    found = _orphans(news, _workloads(olds) | _workloads(news))
    if dropped := [one for one in found if not _is_declared(one, news)]:
        raise ChangeRefused(
            f"Pods are there without their StatefulSet, which somebody has deleted, and aren't declared to run: "
            f"{_named(dropped, ', ')}. Nothing can be moved off them, or brought to rest, before they have one again",
            where="paused" if news.get("paused") else str(news["instance"]),
            remedy="Declare the instance as it was, and run `pulumi up --refresh`, which takes them up again; make the "
            f"change after that. To give them up instead, with what only they hold: `kubectl -n {news['namespace']} "
            f"delete pod {_named(dropped, ' ')}`.",
        )
    if found:
        engine().warn(
            f"Pods are there without their StatefulSet: {_named(found, ', ')}. `pulumi up` makes it anew around them. "
            "They aren't asked until then, so a preview takes them for missing, and may not tell all that follows."
        )


def delete_orphans(props: Props) -> None:
    """Of an instance that is destroyed, unless it is another stack's by now. Idempotent. Errors: those of the API."""
    place, found = place_of(props), _orphans(props, _workloads(props))
    api = api_of(place)
    # Pods don't say whose they are.
    status = api.find(path_of("v1", "configmaps", place.namespace, status_name(place.instance))) if found else None
    if status is not None and owner_of(status) not in owners({}, props):
        return
    for one in found:
        delete_now(api, place.namespace, one.pod, uid=one.uid)
        engine().info(f"Pod {one.pod} was left without its StatefulSet, and is deleted")


def _orphans(props: Props, workloads: set[str]) -> list[Orphan]:
    """Those of these StatefulSets, and of any shard."""
    place = place_of(props)
    # A set of Sentinels by itself goes by the name of its objects here.
    name = place.instance if has_servers(props) else place.instance.removesuffix(sentinel_set_name(""))

    def is_ours(workload: str) -> bool:
        return workload in workloads or (has_servers(props) and shard_of(workload, name) is not None)

    return find_orphans(api_of(place), place.namespace, name, is_ours)


def _workloads(props: Props) -> set[str]:
    return {one.name for one in objects_of(props) if one.kind == "StatefulSet"}


def _is_declared(orphan: Orphan, props: Props) -> bool:
    if props.get("paused") or orphan.workload not in _workloads(props):
        return False
    if shard_of(orphan.workload, str(props["instance"])) is not None:
        return orphan.ordinal <= int(props.get("replicas") or 0)
    watch = sentinels_of(props)
    return watch is None or orphan.ordinal < watch.replicas


def _named(orphans: Sequence[Orphan], between: str) -> str:
    return between.join(one.pod for one in orphans)
