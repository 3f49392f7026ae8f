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
# The first step of a deletion: marking the instance, if this stack still owns it.


def say_it_goes(place: Place, urn: str) -> None:
    """Mark the instance as being deleted in its status. `urn` identifies the resource that Pulumi is deleting.

    Raises ChangeRefused if another stack now owns the instance, because Pulumi deletes objects by name regardless of
    their owner. Raises KubeError if a request fails.
    """
    api, other_owner = api_of(place), ""
    for owner in dict.fromkeys((place.owner, _current_owner(place.owner, urn))):
        other_owner = mark_destroying(api, place.namespace, place.instance, owner)
        if not other_owner:
            return
    raise ChangeRefused(
        f"it belongs to {other_owner} now, and what would be deleted are its objects, with their data",
        where=place.instance,
        remedy="Take its component out of this stack's state, which deletes nothing: `pulumi stack --show-urns` names "
        "it, for `pulumi state delete --target-dependents <URN>`.",
    )


def _current_owner(owner: str, urn: str) -> str:
    """Return `owner` with the project and stack names from `urn`. An update after a rename may have written those."""
    organization, _, rest = owner.partition("/")
    stack, _, project = urn.removeprefix("urn:pulumi:").partition("::")
    return "/".join((organization, project.partition("::")[0], stack, rest.rpartition("/")[2])) if urn else owner


# ----------------------------------------------------------------------------------------------------------------------
# State that is saved on retained PVCs, for an instance that is later recreated on them.
#
# The most important fact is that the instance has been Ready: missing data is then a loss, which requires
# `allowDataLoss`. A cluster also saves its slot layout; its nodes store their roles on their own volumes.
#
# A replication group saves its last primary, whose volume has the newest data. The volumes alone cannot always show
# this, because an AOF records no replication offset. The status, the Lease and the EndpointSlice identify the primary,
# but are all deleted with the instance.

REMEMBERED_ANNOTATION = "valkeyctl/remembered"
#: The keys of the status ConfigMap that a recreated instance needs.
_RETAINED_STATUS_KEYS = ("formed", "empty", "handedOver", "layout", "primaries")


def remember(api: Api, namespace: str, instance: str, owner: str, claims: Sequence[str]) -> None:
    """Annotate the retained PVCs among `claims` with the instance's status and last primary. Idempotent.

    Call this after all Pods have stopped and before any other object of the instance is deleted. No state is saved if
    the instance was never Ready or its status is gone. Raises KubeError.

    A PVC that the StatefulSet recreated after a manual deletion lacks the owner and reclaim annotations. It gets both,
    or the next update would treat it as foreign.
    """
    status = api.find(path_of("v1", "configmaps", namespace, status_name(instance))) or {}
    retained: dict[str, str] = {
        key: value for key, value in (status.get("data") or {}).items() if key in _RETAINED_STATUS_KEYS
    }
    remembered: dict[str, str] = {}
    if "formed" in retained:
        if primary := last_primary(api, namespace, instance):
            retained["primaries"] = json.dumps({"s0": primary})
        remembered = {REMEMBERED_ANNOTATION: json.dumps(retained, sort_keys=True)}
    for name, claim_annotations in _existing_claims(api, namespace, claims):
        recreated = not {OWNER_ANNOTATION, RECLAIM_ANNOTATION} & set(claim_annotations)
        patch = {**remembered, **({OWNER_ANNOTATION: owner, RECLAIM_ANNOTATION: "Retain"} if recreated else {})}
        if patch and (recreated or claim_annotations.get(RECLAIM_ANNOTATION) == "Retain"):
            with suppress(ApiNotFound):
                path = path_of("v1", "persistentvolumeclaims", namespace, name)
                api.merge(path, {"metadata": {"annotations": patch}})


def recall(api: Api, namespace: str, claims: Sequence[str]) -> Mapping[str, str]:
    """Return the status data saved on the first annotated PVC, or an empty map. Raises KubeError."""
    for _, claim_annotations in _existing_claims(api, namespace, claims):
        with suppress(KeyError, ValueError):
            return {key: str(value) for key, value in json.loads(claim_annotations[REMEMBERED_ANNOTATION]).items()}
    return {}


def last_primary(api: Api, namespace: str, instance: str) -> str:
    """Return the Pod name of the last primary, or "" if it is unknown. Raises KubeError.

    The primary Lease is used first. During a role change it names the successor before its promotion, so in that case,
    or without a Lease, the primary Service's EndpointSlice decides. Agents update it as soon as the role moves.
    """
    lease = read_primacy(api, namespace, instance)
    holder = lease.holder if lease is not None else None
    if lease is not None and holder and not lease.yielding and lease.served_by in (None, holder.member):
        return pod_name(instance, holder.member)
    endpoint_slice = api.find(slice_path(namespace, primary_service_name(instance)))
    return next(iter(members_in(endpoint_slice)), "") if endpoint_slice else ""


def _existing_claims(api: Api, namespace: str, claims: Sequence[str]) -> Iterator[tuple[str, Mapping[str, str]]]:
    """Return (name, annotations) for each of the PVCs that exists, in the given order."""
    wanted = [Wanted("v1", "PersistentVolumeClaim", name) for name in claims]
    existing = find(api, namespace, wanted)
    return ((claim.name, existing[claim]["metadata"].get("annotations") or {}) for claim in wanted if claim in existing)
