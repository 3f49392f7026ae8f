"""The checks that the preflight resource runs before the first write, and its handling of orphaned Pods."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.desired_state import SentinelConfig, declared_architecture
from valkeyctl.kube.discovery import Directory, SentinelDirectory, shard_of
from valkeyctl.kube.errors import ApiError, KubeError
from valkeyctl.kube.labels import (
    CLUSTER,
    COMPONENT_LABEL,
    FAILOVER,
    OWNER_ANNOTATION,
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
from valkeyctl.kube.pods import Orphan, delete_now, find_orphans
from valkeyctl.kube.secrets import running_servers, runs
from valkeyctl.kube.status import parse_status, read_status
from valkeyctl.operations.drift import refuse_downgrade, refuse_other_password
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
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Place, Props, is_unknown, place_of, watch_of
from valkeyctl.operations.session import api_of
from valkeyctl.operations.teardown import REMEMBERED_ANNOTATION, recall

# ----------------------------------------------------------------------------------------------------------------------
# Accessors for the inputs of `Preflight`.


def architecture_of(props: Props) -> str:
    """Return the topology, which defaults to "cluster"."""
    return str(props.get("architecture") or CLUSTER)


def has_servers(props: Props) -> bool:
    """Return whether the inputs describe an instance with servers, as opposed to a standalone set of Sentinels."""
    return architecture_of(props) != SENTINEL


def is_dataset(props: Props) -> bool:
    """Return whether the instance is a replication group."""
    return architecture_of(props) in (REPLICA, FAILOVER)


def shards_of(props: Props) -> int | None:
    """Return the desired number of shards of a cluster, or None for other topologies."""
    return None if props.get("shards") is None else int(props["shards"])


def objects_of(props: Props) -> list[Wanted]:
    """Return the Kubernetes objects that the instance writes."""
    return [Wanted(str(o["apiVersion"]), str(o["kind"]), str(o["name"])) for o in props.get("objects") or []]


def claims_of(props: Props) -> list[str]:
    """Return the names of the instance's PVCs."""
    return [item.name for item in objects_of(props) if item.kind == "PersistentVolumeClaim"]


def settings_of(told: Mapping[str, Any]) -> dict[str, str]:
    """Return the "settings" entry of `told` as a map from directive to value."""
    return {str(name): str(value) for name, value in (told.get("settings") or {}).items()}


def sentinels_of(props: Props) -> SentinelConfig | None:
    """Return the settings of the Sentinels that monitor the instance, or None if there are none."""
    return watch_of(props.get("sentinels"), place_of(props).namespace)


def workloads_of(api: Api, place: Place) -> set[Wanted]:
    """Return the instance's existing shard StatefulSets, whether declared or not. Raises API errors."""
    found = Directory(api, place.namespace, place.instance).workloads()
    return {Wanted("apps/v1", "StatefulSet", str(item["metadata"]["name"])) for item in found}


# ----------------------------------------------------------------------------------------------------------------------
# Orphaned Pods, whose StatefulSet was deleted without them (`kubectl delete --cascade=orphan`).
#
# Discovery does not find them, so nothing can migrate their slots, switch over or pause their writes before they are
# removed. If their StatefulSet is no longer declared, nothing would remove them at all.


def refuse_orphan_removal(olds: Props, news: Props, engine: Engine) -> None:
    """Reject a spec that removes or pauses an orphaned Pod, and warn about those that will be adopted. Read-only.

    Raises ChangeRefused, or API errors.
    """
    found = _orphans(news, _workloads(olds) | _workloads(news))
    if dropped := [orphan for orphan in found if not _is_declared(orphan, news)]:
        raise ChangeRefused(
            f"Pods are there without their StatefulSet, which somebody has deleted, and aren't declared to run: "
            f"{_named(dropped, ', ')}. Nothing can be moved off them, or brought to rest, before they have one again",
            where="paused" if news.get("paused") else str(news["instance"]),
            remedy="Declare the instance as it was, and run `pulumi up --refresh`, which takes them up again; make the "
            f"change after that. To give them up instead, with what only they hold: `kubectl -n {news['namespace']} "
            f"delete pod {_named(dropped, ' ')}`.",
        )
    if found:
        engine.warn(
            f"Pods are there without their StatefulSet: {_named(found, ', ')}. `pulumi up` makes it anew around them. "
            "They aren't asked until then, so a preview takes them for missing, and may not tell all that follows."
        )


def delete_orphans(props: Props, engine: Engine) -> None:
    """Delete the orphaned Pods of a destroyed instance, unless another stack owns it. Idempotent; raises API errors."""
    place, found = place_of(props), _orphans(props, _workloads(props))
    api = api_of(place)
    # Pods have no owner annotation, so the status ConfigMap decides.
    status = api.find(path_of("v1", "configmaps", place.namespace, status_name(place.instance))) if found else None
    if status is not None and owner_of(status) not in owners({}, props):
        return
    for orphan in found:
        delete_now(api, place.namespace, orphan.pod, uid=orphan.uid)
        engine.info(f"Pod {orphan.pod} was left without its StatefulSet, and is deleted")


def _orphans(props: Props, workloads: set[str]) -> list[Orphan]:
    """Return the orphaned Pods of the StatefulSets in `workloads`, and of any shard of the instance."""
    place = place_of(props)
    # For a standalone set of Sentinels, the `instance` input includes the suffix `-sentinel`.
    name = place.instance if has_servers(props) else place.instance.removesuffix(sentinel_set_name(""))

    def belongs_to_instance(workload: str) -> bool:
        return workload in workloads or (has_servers(props) and shard_of(workload, name) is not None)

    return find_orphans(api_of(place), place.namespace, name, belongs_to_instance)


def _workloads(props: Props) -> set[str]:
    return {item.name for item in objects_of(props) if item.kind == "StatefulSet"}


def _is_declared(orphan: Orphan, props: Props) -> bool:
    if props.get("paused") or orphan.workload not in _workloads(props):
        return False
    if shard_of(orphan.workload, str(props["instance"])) is not None:
        return orphan.ordinal <= int(props.get("replicas") or 0)
    watch = sentinels_of(props)
    return watch is None or orphan.ordinal < watch.replicas


def _named(orphans: Sequence[Orphan], between: str) -> str:
    return between.join(orphan.pod for orphan in orphans)


# ----------------------------------------------------------------------------------------------------------------------
# Checks that run before any write. A failed check raises a ValkeyctlError, usually ChangeRefused. Any check can also
# raise API errors.


def refuse_foreign_objects(props: Props) -> Mapping[Wanted, Object]:
    """Return the instance's existing objects. Raises OwnedByOthers if any has another owner.

    Also rejects an unsupported Kubernetes version.
    """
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


def refuse_other_storage(olds: Props, news: Props) -> None:
    """Reject an unsupported change to the storage, unless the instance was never Ready and its objects are gone."""
    if is_unknown(news):
        refuse_storage_change(olds, news)
        return
    try:
        refuse_storage_change(as_volumes_have_it(place_of(news), olds, news, objects_of(news)), news)
    except ChangeRefused as refused:
        refuse_what_stands(place_of(news), {*objects_of(olds), *objects_of(news)}, refused)


def refuse_other_architecture(props: Props) -> None:
    """Reject a change from a cluster to a replication group, or the reverse."""
    claims = [item for item in objects_of(props) if item.kind == "PersistentVolumeClaim"]
    refuse_another_kind(place_of(props), architecture_of(props), owners({}, props), claims)


def refuse_other_volumes(news: Props, found: Mapping[Wanted, Object]) -> None:
    """Reject storage that differs from the existing volumes of an instance that is not in Pulumi's state."""
    # Ignore terminating objects, such as after a recent destroy: `create` waits until they are gone.
    refuse_other_than_there(place_of(news), news, [key for key, item in found.items() if not terminating(item)])


def warn_of_adoption(news: Props, found: Mapping[Wanted, Object], engine: Engine) -> None:
    """Warn before adopting a running instance that has this stack's owner annotation but is not in its state.

    Backends without organizations all use the name `organization`, so the stacks of two users can have the same owner.
    """
    if any(key.kind == "StatefulSet" and not terminating(item) for key, item in found.items()):
        engine.warn(
            f"{news['instance']} is there already, made under the name of this very stack ({news['owner']}), and "
            "Pulumi gives no state of it. `pulumi up` takes it over as it stands, and `pulumi destroy` deletes it. "
            "That is right where the state was lost, and with `--replace`. If it is another person's, choose another "
            "name for your stack, or share a backend."
        )


def warn_of_missing_classes(olds: Props, news: Props, engine: Engine) -> None:
    """Warn if the StorageClass of new volumes does not exist."""
    for line in missing_classes(api_of(place_of(news)), olds, news):
        engine.warn(line)


def refuse_unsafe_changes(olds: Props, news: Props, running: Sequence[Object]) -> None:
    """Reject changes that lose data without `allow_data_loss`, and a Secret whose password the servers do not use."""
    place = place_of(news)
    api = api_of(place)
    status = read_status(api, place.namespace, place.instance)
    refuse_unsafe(olds, news, status, runs=bool(running))
    refuse_other_password(place, news.get("credentials"), status, running)
    shards = shards_of(news)
    last_status = status or parse_status({"metadata": {}, "data": recall(api, place.namespace, claims_of(news))})
    refuse_without_last_primaries(place, int(news.get("replicas") or 0), last_status.primaries)
    if shards is not None and not olds and status is None:
        refuse_fewer_shards(shards, last_status.layout)


def running_pods(props: Props) -> Sequence[Object]:
    """Return the running server Pods, or the running Sentinel Pods of a standalone set."""
    place = place_of(props)
    if has_servers(props):
        return running_servers(api_of(place), place.namespace, place.instance)
    return _running_sentinels(place, place.instance)


def _running_sentinels(place: Place, name: str) -> Sequence[Object]:
    """Return the running Pods of a set of Sentinels. The other Pods can safely be replaced with any spec."""
    return [pod for pod in SentinelDirectory(api_of(place), place.namespace, name).pods() if runs(pod)]


def refuse_other_tls(props: Props, running: Sequence[Object]) -> None:
    """Reject enabling or disabling TLS, or changing the CA, while servers or Sentinels are running."""
    place, secret = place_of(props), str((props.get("tls") or {}).get("secretName") or "")
    refuse_other_language(place, secret, running, PodGroup.SERVERS if has_servers(props) else PodGroup.SHARED_SENTINELS)
    if (watch := sentinels_of(props)) is not None and watch.own and watch.set_name:
        refuse_other_language(place, secret, _running_sentinels(place, watch.set_name), PodGroup.OWN_SENTINELS)


def refuse_older_servers(olds: Props, props: Props) -> None:
    """Reject a downgrade to a minor version that may be unable to read the existing data."""
    refuse_downgrade(
        place_of(props),
        shards=shards_of(props),
        version=str(props.get("version") or ""),
        was=str(olds.get("version") or ""),
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
        persistent=props.get("storage") is not None,
    )


def check_certificate(props: Props, engine: Engine, *, planning: bool = False) -> None:
    """Reject an unusable TLS certificate. With `planning`, the Secret may be missing: the run may still create it."""
    if props.get("tls"):
        look_at_certificates(place_of(props), props["tls"], engine, planning=planning)


# ----------------------------------------------------------------------------------------------------------------------
# The Kubernetes version.

#: The first version that enables native sidecar containers by default. The agent runs as one.
OLDEST = (1, 29)

_VERSION_PATTERN = re.compile(r"v?(\d+)\.(\d+)")


class KubernetesTooOld(KubeError):  # noqa: N818 - named after the event
    """The Kubernetes cluster is older than the oldest supported version."""


def refuse_too_old(api: Api) -> None:
    """Raise KubernetesTooOld if the API server reports a version older than `OLDEST`.

    A server that does not report its version is accepted, because it is most likely a recent one behind a proxy.
    """
    try:
        version_info = api.get("/version")
    except ApiError:
        return
    version = numbers_of(version_info)
    if version is not None and version < OLDEST:
        raise KubernetesTooOld(
            f"this Kubernetes is {_text(version)}, and an instance needs {_text(OLDEST)} or newer: older ones don't "
            "know the sidecar that runs beside each server",
            where=str(api.target.origin),
            remedy="Upgrade the cluster, or choose another context.",
        )


def numbers_of(told: Mapping[str, Any]) -> tuple[int, int] | None:
    """Return (major, minor) from a `/version` response, or None if it contains no version."""
    for text in (str(told.get("gitVersion") or ""), f"{told.get('major')}.{told.get('minor')}"):
        if match := _VERSION_PATTERN.match(text):
            return int(match[1]), int(match[2])
    return None


def _text(version: tuple[int, int]) -> str:
    return f"{version[0]}.{version[1]}"


# ----------------------------------------------------------------------------------------------------------------------
# Topology changes. A cluster and a replication group cannot be converted into each other in place.


def refuse_another_kind(
    place: Place, architecture: str, owners: Collection[str], claims: Collection[Wanted] = ()
) -> None:
    """Refuse a change between cluster and replication, for a running instance or for its retained PVCs.

    `claims` are the desired PVCs. Changes between `replica` and `failover` are allowed, because both use the same data
    and objects. Raises ChangeRefused or KubeError.
    """
    api = api_of(place)
    status = read_status(api, place.namespace, place.instance)
    if status is not None and not status.destroying:
        config_map = api.find(path_of("v1", "configmaps", place.namespace, declared_name(place.instance)))
        before = declared_architecture(config_map) if _owner(config_map) in owners else ""
        if _is_incompatible(before, architecture):
            raise ChangeRefused(
                f"{place.instance} is a {before} instance, and {architecture} is declared: {_reason(before)}",
                where="architecture",
                remedy=f"Put `architecture: {before}` back. To change it, declare a new instance of the architecture "
                f"{architecture} beside it, copy the data, lead the applications there, and take {place.instance} out "
                "then.",
            )
        return
    retained = {
        claim.name: str((item["metadata"].get("labels") or {}).get(COMPONENT_LABEL) or "")
        for claim, item in find(api, place.namespace, claims).items()
        if status is not None or REMEMBERED_ANNOTATION in (item["metadata"].get("annotations") or {})
    }
    incompatible = sorted(name for name, before in retained.items() if _is_incompatible(before, architecture))
    if incompatible:
        before = retained[incompatible[0]]
        raise ChangeRefused(
            f"the volumes that stayed when {place.instance} was destroyed are of a {before} instance, and "
            f"{architecture} is declared: {_reason(before)}",
            where="architecture",
            remedy=f"Put `architecture: {before}` back, or give the new instance another name. If nothing on the "
            f"volumes is wanted, run `kubectl -n {place.namespace} delete pvc {' '.join(incompatible)}`.",
        )


def _is_incompatible(before: str, architecture: str) -> bool:
    return bool(before) and (before == CLUSTER) != (architecture == CLUSTER)


def _reason(before: str) -> str:
    if before == CLUSTER:
        return "its keys are spread over shards by slots, which one dataset hasn't"
    return (
        "a server that isn't part of a cluster can't become one with its data, and clients have to speak otherwise to "
        "a cluster"
    )


def _owner(known: Object | None) -> str:
    metadata = (known or {}).get("metadata") or {}
    return str((metadata.get("annotations") or {}).get(OWNER_ANNOTATION) or "")
