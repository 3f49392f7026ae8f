"""Deletion of an instance: marks it as being deleted, and annotates retained PVCs for a later restore."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from valkeyctl.dataplane.model import pod_name
from valkeyctl.kube.client import Api, path_of
from valkeyctl.kube.endpointslices import members_in, slice_path
from valkeyctl.kube.errors import ApiNotFound
from valkeyctl.kube.labels import OWNER_ANNOTATION, RECLAIM_ANNOTATION, primary_service_name, status_name
from valkeyctl.kube.ownership import Wanted, find
from valkeyctl.kube.primary_lease import read_primacy
from valkeyctl.kube.status import mark_destroying
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.props import Place
from valkeyctl.operations.session import api_of

# ----------------------------------------------------------------------------------------------------------------------
# The first word of a deletion: that the whole instance goes, where it is this stack's still.


def say_it_goes(place: Place, urn: str) -> None:
    """Writes it into the status. `urn`: of what is deleted.

    Errors: ChangeRefused, where the instance was handed over to another stack: Pulumi deletes by name, whosever it is;
    those of the API.
    """
    api, other = api_of(place), ""
    for owner in dict.fromkeys((place.owner, _present(place.owner, urn))):
        other = mark_destroying(api, place.namespace, place.instance, owner)
        if not other:
            return
    raise ChangeRefused(
        f"it belongs to {other} now, and what would be deleted are its objects, with their data",
        where=place.instance,
        remedy="Take its component out of this stack's state, which deletes nothing: `pulumi stack --show-urns` names "
        "it, for `pulumi state delete --target-dependents <URN>`.",
    )


def _present(owner: str, urn: str) -> str:
    """The owner by the name that the stack has now: after a rename an `up` may have come half way."""
    organization, _, rest = owner.partition("/")
    stack, _, project = urn.removeprefix("urn:pulumi:").partition("::")
    return "/".join((organization, project.partition("::")[0], stack, rest.rpartition("/")[2])) if urn else owner


# ----------------------------------------------------------------------------------------------------------------------
# What volume claims that stay remember of an instance that is destroyed, for when it comes back to them.
#
# That it was Ready above all: what is missing then is a loss, which takes a person's consent. Of a cluster also which
# shards had slots; their roles its nodes have on their disks.
#
# Which of a dataset's disks has the newest data can't always be read from them: an append-only file doesn't say how far
# it is in the stream. The one of the last primary has, and that is known by the status, the Lease and the endpoints,
# which all go.

REMEMBERED_ANNOTATION = "valkeyctl/remembered"
#: What of the status' data is of use to an instance that comes back.
_KEPT = ("formed", "empty", "handedOver", "layout", "primaries")


def remember(api: Api, namespace: str, instance: str, owner: str, claims: Sequence[str]) -> None:
    """Notes on those of the claims that are to stay who was the primary last, and that there is data.

    One that a StatefulSet has made anew, since it was deleted by hand, says neither whose it is nor that it stays: it
    is told both, or the next `up` would take it for somebody else's.

    To be called when no Pod runs any more, and before anything else of the instance goes. Idempotent; an instance that
    never was Ready, or whose status has gone, leaves nothing to remember. Errors: those of the API.
    """
    status = api.find(path_of("v1", "configmaps", namespace, status_name(instance))) or {}
    known: dict[str, str] = {key: value for key, value in (status.get("data") or {}).items() if key in _KEPT}
    remembered: dict[str, str] = {}
    if "formed" in known:
        if primary := last_primary(api, namespace, instance):
            known["primaries"] = json.dumps({"s0": primary})
        remembered = {REMEMBERED_ANNOTATION: json.dumps(known, sort_keys=True)}
    for name, notes in _found(api, namespace, claims):
        made_anew = not {OWNER_ANNOTATION, RECLAIM_ANNOTATION} & set(notes)
        note = {**remembered, **({OWNER_ANNOTATION: owner, RECLAIM_ANNOTATION: "Retain"} if made_anew else {})}
        if note and (made_anew or notes.get(RECLAIM_ANNOTATION) == "Retain"):
            with suppress(ApiNotFound):
                path = path_of("v1", "persistentvolumeclaims", namespace, name)
                api.merge(path, {"metadata": {"annotations": note}})


def recall(api: Api, namespace: str, claims: Sequence[str]) -> Mapping[str, str]:
    """What claims that are there remember, as data of a status; empty where none does. Errors: those of the API."""
    for _, notes in _found(api, namespace, claims):
        with suppress(KeyError, ValueError):
            return {key: str(value) for key, value in json.loads(notes[REMEMBERED_ANNOTATION]).items()}
    return {}


def last_primary(api: Api, namespace: str, instance: str) -> str:
    """The Pod of who was the primary last; "" where neither the Lease tells nor the endpoints, which agents write as
    soon as the role moves. Errors: those of the API.

    The Lease names a successor before that is the primary: whether it has become that the endpoints tell.
    """
    lease = read_primacy(api, namespace, instance)
    holder = lease.holder if lease is not None else None
    if lease is not None and holder and not lease.yielding and lease.served_by in (None, holder.member):
        return pod_name(instance, holder.member)
    behind = api.find(slice_path(namespace, primary_service_name(instance)))
    return next(iter(members_in(behind)), "") if behind else ""


def _found(api: Api, namespace: str, claims: Sequence[str]) -> Iterator[tuple[str, Mapping[str, str]]]:
    """Those of the claims that are there, in their order, with their annotations."""
    wanted = [Wanted("v1", "PersistentVolumeClaim", name) for name in claims]
    there = find(api, namespace, wanted)
    return ((one.name, there[one]["metadata"].get("annotations") or {}) for one in wanted if one in there)
