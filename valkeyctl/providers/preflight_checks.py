"""The checks that the preflight resource runs before the first write, and its handling of orphaned Pods."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.discovery import Directory, SentinelDirectory, shard_of
from valkeyctl.kube.labels import (
    CLUSTER,
    FAILOVER,
    REPLICA,
    SENTINEL,
    declared_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    sentinel_set_name,
    status_name,
)
from valkeyctl.kube.ownership import Wanted, find, owner_of, refuse_foreign
from valkeyctl.kube.replication import Watch, watch_of
from valkeyctl.kube.secrets import running_servers, runs
from valkeyctl.kube.status import parse_status, read_status
from valkeyctl.kube.workloads import Orphan, delete_now, find_orphans
from valkeyctl.operations.drift import refuse_downgrade, refuse_other_password
from valkeyctl.operations.preflight.compatibility import refuse_another_kind, refuse_too_old
from valkeyctl.operations.preflight.immutable import (
    ChangeRefused,
    owners,
    refuse_fewer_shards,
    refuse_storage_change,
    refuse_unsafe,
)
from valkeyctl.operations.preflight.storage import (
    as_volumes_have_it,
    missing_classes,
    refuse_other_than_there,
    refuse_what_stands,
    refuse_without_last_primaries,
)
from valkeyctl.operations.preflight.tls import PodGroup, look_at_certificates, refuse_other_language
from valkeyctl.operations.props import Place, Props, is_unknown, place_of
from valkeyctl.operations.session import api_of
from valkeyctl.operations.teardown import recall
from valkeyctl.providers.base import urns
from valkeyctl.providers.pulumi_compat import engine, requested_urn
from valkeyctl.providers.replace_guard import server_of, way_of

# ----------------------------------------------------------------------------------------------------------------------
# What the inputs of `Preflight` say, in the words of those who work with them.


def architecture_of(props: Props) -> str:
    """ "cluster", where none is declared."""
    return str(props.get("architecture") or CLUSTER)


def has_servers(props: Props) -> bool:
    """Whether it is an instance, and no set of Sentinels by itself: that has objects, and nothing to be careful of."""
    return architecture_of(props) != SENTINEL


def is_dataset(props: Props) -> bool:
    """Whether all members have the same data."""
    return architecture_of(props) in (REPLICA, FAILOVER)


def shards_of(props: Props) -> int | None:
    """How many a cluster is to have; None for a dataset."""
    return None if props.get("shards") is None else int(props["shards"])


def objects_of(props: Props) -> list[Wanted]:
    """The objects that the instance is going to write."""
    return [Wanted(str(o["apiVersion"]), str(o["kind"]), str(o["name"])) for o in props.get("objects") or []]


def claims_of(props: Props) -> list[str]:
    """The names of its volume claims."""
    return [one.name for one in objects_of(props) if one.kind == "PersistentVolumeClaim"]


def settings_of(told: Mapping[str, Any]) -> dict[str, str]:
    """The servers' settings, name → value."""
    return {str(name): str(value) for name, value in (told.get("settings") or {}).items()}


def sentinels_of(props: Props) -> Watch | None:
    """The Sentinels that watch the instance; None where there are none."""
    return watch_of(props.get("sentinels"), place_of(props).namespace)


def workloads_of(api: Api, place: Place) -> set[Wanted]:
    """The StatefulSets of its shards that there are, declared or not. Errors: those of the API."""
    found = Directory(api, place.namespace, place.instance).workloads()
    return {Wanted("apps/v1", "StatefulSet", str(one["metadata"]["name"])) for one in found}


# ----------------------------------------------------------------------------------------------------------------------
# What `Preflight` does about Pods whose StatefulSet was deleted around them.
#
# They can't be asked, so nothing could move their slots or roles, or hold their writes, before they go; and where no
# StatefulSet of theirs is declared any more, they wouldn't go at all.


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


# ----------------------------------------------------------------------------------------------------------------------
# What `Preflight` refuses, and warns of, before anything is written: what others own, and what can't be done to what is
# there. Each raises ChangeRefused, or the errors of the API.


def refuse_foreign_objects(props: Props) -> Mapping[Wanted, Object]:
    """Refuses what is others'; returns what is there of this instance."""
    place = place_of(props)
    refuse_too_old(api_of(place))
    wanted = objects_of(props)
    if has_servers(props):
        wanted.append(Wanted("v1", "ConfigMap", status_name(place.instance)))
        wanted.append(Wanted("v1", "ConfigMap", declared_name(place.instance)))
        wanted.append(Wanted("coordination.k8s.io/v1", "Lease", place.instance))
    if is_dataset(props):
        wanted.append(Wanted("coordination.k8s.io/v1", "Lease", primary_lease_name(place.instance)))
        for service in (primary_service_name(place.instance), replicas_service_name(place.instance)):
            wanted.append(Wanted("discovery.k8s.io/v1", "EndpointSlice", service))
    return refuse_foreign(api_of(place), place.namespace, wanted, owners({}, props))


def refuse_to_leave_behind(olds: Props, news: Props) -> None:
    """Refuses to go to another cluster, where nothing of the instance is, while something is left in the former one.

    Not where both ways lead to the same API server: then somebody has deleted everything by hand.
    """
    before, after = way_of(olds), way_of(news)
    if before == after or (former := server_of(before)) == server_of(after):
        return
    place, left = place_of(olds), True
    if former:
        # Who doesn't answer any more may have it still.
        with suppress(ValkeyctlError):
            left = bool(find(api_of(place), place.namespace, objects_of(olds)))
    if not left:
        return
    keys = [key for key in ("context", "kubeconfig") if olds.get(key) != news.get(key)]
    raise ChangeRefused(
        "nothing of the instance is where this leads now: it would be made there, empty, and what Pulumi has made so "
        "far would run on where it is, without Pulumi knowing of it",
        where=" and ".join(f"kubernetes.{key}" for key in keys),
        remedy="Put it back as it was. To have the instance in another Kubernetes cluster, make a new stack for that "
        "and copy the data. If the former cluster is gone, see "
        "docs/troubleshooting.md#forget-a-deleted-kubernetes-cluster.",
    )


def refuse_other_storage(olds: Props, news: Props) -> None:
    """Refuses volumes of another kind than those that there are."""
    if is_unknown(news):
        refuse_storage_change(olds, news)
        return
    try:
        refuse_storage_change(as_volumes_have_it(place_of(news), olds, news, objects_of(news)), news)
    except ChangeRefused as refused:
        refuse_what_stands(place_of(news), {*objects_of(olds), *objects_of(news)}, refused)


def refuse_other_architecture(props: Props) -> None:
    """Refuses to make a dataset of a cluster, and the other way round."""
    claims = [one for one in objects_of(props) if one.kind == "PersistentVolumeClaim"]
    refuse_another_kind(place_of(props), architecture_of(props), owners({}, props), claims)


def refuse_other_volumes(news: Props, found: Mapping[Wanted, Object]) -> None:
    """Refuses other volumes than there are, for an instance that Pulumi has no state of."""
    # What still goes, as after a `destroy` a moment ago, is waited for before anything is written.
    refuse_other_than_there(place_of(news), news, [one for one, item in found.items() if not terminating(item)])


def warn_of_taking_over(news: Props, found: Mapping[Wanted, Object]) -> None:
    """Warns where an instance runs that Pulumi has no state of, and that is this stack's by its name alone.

    Backends without organizations call each one `organization`: there two people's stacks may have the same name.
    """
    runs = any(one.kind == "StatefulSet" and not terminating(item) for one, item in found.items())
    if runs and not urns.is_in_state(requested_urn()):
        engine().warn(
            f"{news['instance']} is there already, made under the name of this very stack ({news['owner']}), and "
            "Pulumi gives no state of it. `pulumi up` takes it over as it stands, and `pulumi destroy` deletes it. "
            "That is right where the state was lost, and with `--replace`. If it is another person's, choose another "
            "name for your stack, or share a backend."
        )


def warn_of_missing_classes(olds: Props, news: Props) -> None:
    """Warns where new volumes are of a StorageClass that isn't there."""
    for line in missing_classes(api_of(place_of(news)), olds, news):
        engine().warn(line)


def refuse_unsafe_changes(olds: Props, news: Props, running: Sequence[Object]) -> None:
    """Refuses what would lose data without consent, and another password than the one that servers have."""
    place = place_of(news)
    api = api_of(place)
    status = read_status(api, place.namespace, place.instance)
    refuse_unsafe(olds, news, status, runs=bool(running))
    refuse_other_password(place, news.get("credentials"), status, running)
    shards = shards_of(news)
    seen = status or parse_status({"metadata": {}, "data": recall(api, place.namespace, claims_of(news))})
    refuse_without_last_primaries(place, int(news.get("replicas") or 0), seen.primaries)
    if shards is not None and not olds and status is None:
        refuse_fewer_shards(shards, seen.layout)


def running_pods(props: Props) -> Sequence[Object]:
    """The Pods of the servers that run, or of the Sentinels where it is a set of these by itself."""
    place = place_of(props)
    if has_servers(props):
        return running_servers(api_of(place), place.namespace, place.instance)
    return _running_sentinels(place, place.instance)


def _running_sentinels(place: Place, name: str) -> Sequence[Object]:
    """The Pods of a set that run: others can be replaced by whatever is declared."""
    return [pod for pod in SentinelDirectory(api_of(place), place.namespace, name).pods() if runs(pod)]


def refuse_other_tls(props: Props, running: Sequence[Object]) -> None:
    """Refuses to bring or take TLS, or to change its authority, beside servers or Sentinels that run."""
    place, secret = place_of(props), str((props.get("tls") or {}).get("secretName") or "")
    refuse_other_language(place, secret, running, PodGroup.SERVERS if has_servers(props) else PodGroup.SHARED_SENTINELS)
    if (watch := sentinels_of(props)) is not None and watch.own and watch.set_name:
        refuse_other_language(place, secret, _running_sentinels(place, watch.set_name), PodGroup.OWN_SENTINELS)


def refuse_older_servers(olds: Props, props: Props) -> None:
    """Refuses servers that couldn't read the data of those that run."""
    refuse_downgrade(
        place_of(props),
        shards=shards_of(props),
        version=str(props.get("version") or ""),
        was=str(olds.get("version") or ""),
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
        persistent=props.get("storage") is not None,
    )


def look_at_certificate(props: Props, *, planning: bool = False) -> None:
    """Refuses certificates that can't serve. `planning`: their Secret may still have to be made."""
    if props.get("tls"):
        look_at_certificates(place_of(props), props["tls"], engine(), planning=planning)
