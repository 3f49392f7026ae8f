"""The EndpointSlices of a replication group's `-rw` and `-ro` Services."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.model import Endpoint
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.errors import ApiConflict
from valkeyctl.kube.labels import (
    MANAGER,
    OWNER_ANNOTATION,
    instance_labels,
    primary_service_name,
    replicas_service_name,
)

# The EndpointSlices behind a dataset's Services `<instance>-rw` and `<instance>-ro`, written by hand.
#
# Those Services have no selector, so that a switch is one atomic write: the old primary's address goes as the new one's
# comes. `up` makes the slices, and agents do where somebody has deleted them; both write them, each only over what it
# has read. So a writer that was frozen between reading and writing is refused, and looks again. What it decides by has
# to be newer than what it read (ADR 0014).

GROUP = "discovery.k8s.io/v1"
SERVICE_LABEL = "kubernetes.io/service-name"
MANAGED_LABEL = "endpointslice.kubernetes.io/managed-by"
PORT_NAME = "valkey"
"""The name of the port, in the Services as here."""


@dataclass(frozen=True)
class Wanted:
    """Who is to be behind the Services: `rw` behind that of the primary, `ro` behind that of the replicas.

    None leaves a slice as it is: of whom nothing is known, nothing is said.
    """

    rw: tuple[Endpoint, ...] | None = None
    ro: tuple[Endpoint, ...] | None = None


@dataclass(frozen=True)
class Slices:
    """Both slices as they were read. What is written over them is refused where somebody else has written since."""

    rw: Object
    ro: Object

    @property
    def version(self) -> str:
        """Of that of the primary: another one after each write."""
        return str(self.rw["metadata"]["resourceVersion"])

    def lead_to(self, pod: str) -> bool:
        """Whether writers are led to this Pod alone."""
        return members_in(self.rw) == (pod,)


def wanted(primary: Endpoint | None, replicas: Sequence[Endpoint]) -> Wanted:
    """Who is to be behind them: the one primary; and the replicas in sync, or where there are none the primary. Pure.

    Without a known primary nothing changes: the one that is there may serve still, and only we not see it.
    """
    if primary is None:
        return Wanted()
    others = tuple(sorted((one for one in replicas if one.member != primary.member), key=lambda one: one.member))
    return Wanted(rw=(primary,), ro=others or (primary,))


def slice_path(namespace: str, name: str | None = None) -> str:
    """Where a slice is; where they are created without a name."""
    return path_of(GROUP, "endpointslices", namespace, name)


def ensure_endpoints(
    api: Api, namespace: str, instance: str, owner: str, *, architecture: str, family: str = ""
) -> tuple[str, ...]:
    """Makes both slices, empty, where there are none; the names of those that it made. Idempotent.

    `family` is that of the Pods' addresses; where it isn't given, it is the Service's, which not everybody may read.
    """
    made: list[str] = []
    for name in (primary_service_name(instance), replicas_service_name(instance)):
        path = slice_path(namespace, name)
        if api.find(path) is not None:
            continue
        of = family or _family_of(api.find(path_of("v1", "services", namespace, name)) or {})
        with suppress(ApiConflict):
            api.apply(path, new_slice(namespace, instance, name, owner, architecture=architecture, family=of))
            made.append(name)
    return tuple(made)


def read_endpoints(api: Api, namespace: str, instance: str) -> Slices:
    """Both slices. Errors: ApiNotFound where there is none (see `ensure_endpoints`); those of the API."""
    # Written last, read first: where writers are led to somebody still, no successor has written this one before.
    ro = api.get(slice_path(namespace, replicas_service_name(instance)))
    return Slices(api.get(slice_path(namespace, primary_service_name(instance))), ro)


def write_over(api: Api, known: Slices, what: Wanted) -> tuple[str, ...]:
    """Writes what differs from what was read, that of the primary first; one line for each slice that was written.

    Errors: ApiConflict where somebody else has written since, so that one has to read and decide again before another
    try; those of the API.
    """
    lines: list[str] = []
    for there, endpoints in ((known.rw, what.rw), (known.ro, what.ro)):
        body = None if endpoints is None else filled(there, endpoints)
        if body is None:
            continue
        name = str(there["metadata"]["name"])
        api.replace(slice_path(str(there["metadata"]["namespace"]), name), body)
        lines.append(f"{name}: {', '.join(str(one.member) for one in endpoints or ()) or 'nobody'}")
    return tuple(lines)


def write_endpoints(api: Api, namespace: str, instance: str, what: Wanted) -> tuple[str, ...]:
    """Reads them, and writes what differs, for who has decided just now. Idempotent. Errors: those of both."""
    return () if what == Wanted() else write_over(api, read_endpoints(api, namespace, instance), what)


def new_slice(
    namespace: str, instance: str, name: str, owner: str, *, architecture: str, family: str = "IPv4"
) -> Object:
    """An empty slice behind the Service of the same name. Pure."""
    labels = {**instance_labels(instance, architecture), SERVICE_LABEL: name, MANAGED_LABEL: MANAGER}
    return {
        "apiVersion": GROUP,
        "kind": "EndpointSlice",
        "metadata": {
            "name": name,
            "namespace": namespace,
            "labels": labels,
            "annotations": {OWNER_ANNOTATION: owner},
        },
        "addressType": family,
        "endpoints": [],
        "ports": [],
    }


def filled(known: Object, endpoints: Sequence[Endpoint]) -> Object | None:
    """A slice with these members in it, over what was read of it; None where it has just them already. Pure."""
    namespace = str(known["metadata"]["namespace"])
    members = [_entry(one, namespace) for one in endpoints]
    ports = [{"name": PORT_NAME, "port": one.port, "protocol": "TCP"} for one in endpoints[:1]]
    if _same(known.get("endpoints") or [], members) and _same(known.get("ports") or [], ports):
        return None
    return {**known, "endpoints": members, "ports": ports}


def members_in(known: Object) -> tuple[str, ...]:
    """The names of the Pods that a slice has, in its order. Pure."""
    return tuple(str((entry.get("targetRef") or {}).get("name") or "") for entry in known.get("endpoints") or [])


def _family_of(service: Object) -> str:
    families: list[str] = (service.get("spec") or {}).get("ipFamilies") or ["IPv4"]
    return families[0]


def _entry(one: Endpoint, namespace: str) -> Object:
    return {
        "addresses": [one.address],
        "conditions": {"ready": True, "serving": True, "terminating": False},
        "targetRef": {"kind": "Pod", "name": one.pod, "namespace": namespace},
    }


def _same(known: Sequence[Mapping[str, Any]], made: Sequence[Mapping[str, Any]]) -> bool:
    """Whether each has all that was made; what the API server adds by itself doesn't count."""
    return len(known) == len(made) and all(
        all(there.get(key) == value for key, value in one.items()) for there, one in zip(known, made, strict=True)
    )
