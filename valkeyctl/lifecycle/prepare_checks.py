"""What `Prepare` refuses, and warns of, before anything is written: what others own, and what can't be done to what is
there. Each raises ChangeRefused, or the errors of the API.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.access import Object, terminating
from valkeyctl.kube.labels import (
    declared_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    status_name,
)
from valkeyctl.kube.ownership import Wanted, find, refuse_foreign
from valkeyctl.kube.remembered import recall
from valkeyctl.kube.secrets import running_servers, runs
from valkeyctl.kube.sentinel_directory import SentinelDirectory
from valkeyctl.kube.server_version import refuse_too_old
from valkeyctl.kube.status import parse_status, read_status
from valkeyctl.lifecycle.certificates import look_at_certificates
from valkeyctl.lifecycle.changes import (
    ChangeRefused,
    owners,
    refuse_fewer_shards,
    refuse_storage_change,
    refuse_unsafe,
)
from valkeyctl.lifecycle.first_up import refuse_what_stands
from valkeyctl.lifecycle.kinds import refuse_another_kind
from valkeyctl.lifecycle.languages import PodGroup, refuse_other_language
from valkeyctl.lifecycle.prepare_props import (
    architecture_of,
    claims_of,
    has_servers,
    is_dataset,
    objects_of,
    sentinels_of,
    shards_of,
)
from valkeyctl.lifecycle.present import refuse_downgrade, refuse_other_password
from valkeyctl.lifecycle.props import Place, Props, is_unknown, place_of
from valkeyctl.lifecycle.provider import urns
from valkeyctl.lifecycle.pulumi_compat import engine, requested_urn
from valkeyctl.lifecycle.session import api_of
from valkeyctl.lifecycle.storage_classes import missing_classes
from valkeyctl.lifecycle.volumes import as_volumes_have_it, refuse_other_than_there, refuse_without_last_primaries
from valkeyctl.lifecycle.ways import server_of, way_of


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
