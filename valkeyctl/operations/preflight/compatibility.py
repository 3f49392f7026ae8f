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
