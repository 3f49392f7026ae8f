"""Refusal of an unsupported Kubernetes version, and of a change between cluster and replication."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.desired_state import declared_architecture
from valkeyctl.kube.errors import ApiError, KubeError
from valkeyctl.kube.labels import CLUSTER, COMPONENT_LABEL, OWNER_ANNOTATION, declared_name
from valkeyctl.kube.ownership import Wanted, find
from valkeyctl.kube.status import read_status
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.props import Place
from valkeyctl.operations.session import api_of
from valkeyctl.operations.teardown import REMEMBERED_ANNOTATION

# ----------------------------------------------------------------------------------------------------------------------
# Which Kubernetes it is: what an instance is made of takes a certain age of it.

#: The first in which an init container may go on running beside the others, as the agent does, without a feature gate.
OLDEST = (1, 29)

_NUMBERS = re.compile(r"v?(\d+)\.(\d+)")


class KubernetesTooOld(KubeError):  # noqa: N818 - reads as what happened
    """This Kubernetes has not what an instance needs."""


def refuse_too_old(api: Api) -> None:
    """Raises KubernetesTooOld where the API server says that it is older than `OLDEST`.

    One that doesn't say, or doesn't want to, is not refused: most likely it is a new one behind a proxy.
    """
    try:
        told = api.get("/version")
    except ApiError:
        return
    version = numbers_of(told)
    if version is not None and version < OLDEST:
        raise KubernetesTooOld(
            f"this Kubernetes is {_text(version)}, and an instance needs {_text(OLDEST)} or newer: older ones don't "
            "know the sidecar that runs beside each server",
            where=str(api.target.origin),
            remedy="Upgrade the cluster, or choose another context.",
        )


def numbers_of(told: Mapping[str, Any]) -> tuple[int, int] | None:
    """Major and minor version in the answer to `/version`; None where it tells none."""
    for text in (str(told.get("gitVersion") or ""), f"{told.get('major')}.{told.get('minor')}"):
        if found := _NUMBERS.match(text):
            return int(found[1]), int(found[2])
    return None


def _text(version: tuple[int, int]) -> str:
    return f"{version[0]}.{version[1]}"


# ----------------------------------------------------------------------------------------------------------------------
# What an instance can't become in place: a cluster is no dataset, and no dataset a cluster.


def refuse_another_kind(
    place: Place, architecture: str, owners: Collection[str], claims: Collection[Wanted] = ()
) -> None:
    """Refuses `architecture` where the instance is there already, and of another kind; and where it isn't, but has left
    its data on volumes. Errors: ChangeRefused; those of the API.

    `claims`: those that are declared. `replica` and `failover` become each other: their data and their objects are the
    same.
    """
    api = api_of(place)
    status = read_status(api, place.namespace, place.instance)
    if status is not None and not status.destroying:
        known = api.find(path_of("v1", "configmaps", place.namespace, declared_name(place.instance)))
        before = declared_architecture(known) if _owner(known) in owners else ""
        if _differ(before, architecture):
            raise ChangeRefused(
                f"{place.instance} is a {before} instance, and {architecture} is declared: {_why(before)}",
                where="architecture",
                remedy=f"Put `architecture: {before}` back. To change it, declare a new instance of the architecture "
                f"{architecture} beside it, copy the data, lead the applications there, and take {place.instance} out "
                "then.",
            )
        return
    left = {
        one.name: str((item["metadata"].get("labels") or {}).get(COMPONENT_LABEL) or "")
        for one, item in find(api, place.namespace, claims).items()
        if status is not None or REMEMBERED_ANNOTATION in (item["metadata"].get("annotations") or {})
    }
    others = sorted(name for name, before in left.items() if _differ(before, architecture))
    if others:
        before = left[others[0]]
        raise ChangeRefused(
            f"the volumes that stayed when {place.instance} was destroyed are of a {before} instance, and "
            f"{architecture} is declared: {_why(before)}",
            where="architecture",
            remedy=f"Put `architecture: {before}` back, or give the new instance another name. If nothing on the "
            f"volumes is wanted, run `kubectl -n {place.namespace} delete pvc {' '.join(others)}`.",
        )


def _differ(before: str, architecture: str) -> bool:
    return bool(before) and (before == CLUSTER) != (architecture == CLUSTER)


def _why(before: str) -> str:
    if before == CLUSTER:
        return "its keys are spread over shards by slots, which one dataset hasn't"
    return (
        "a server that isn't part of a cluster can't become one with its data, and clients have to speak otherwise to "
        "a cluster"
    )


def _owner(known: Object | None) -> str:
    metadata = (known or {}).get("metadata") or {}
    return str((metadata.get("annotations") or {}).get(OWNER_ANNOTATION) or "")
