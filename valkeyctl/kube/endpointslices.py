"""The EndpointSlices of a replication group's `-rw` and `-ro` Services."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.model import Endpoint
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import (
    MANAGED_LABEL,
    MANAGER,
    OWNER_ANNOTATION,
    SERVICE_LABEL,
    ZONE_HINTS_ANNOTATION,
    instance_labels,
    primary_service_name,
    replicas_service_name,
)

# The Services have no selector, so a change of primary is one atomic write that replaces the old address with the new
# one. `pulumi up` creates the slices, and agents recreate them if they are deleted. Both update them conditionally on
# the resourceVersion. A writer that was suspended between its read and its write therefore gets a conflict and must
# observe again. The observation behind a write must be newer than the read of the slices (ADR 0014).
#
# kube-proxy follows zone hints whatever the Service says, so only a slice with `ZONE_HINTS_ANNOTATION` gets them. The
# switch is on the slice so that all writers agree on it, even one whose copy of the desired state is outdated.

GROUP = "discovery.k8s.io/v1"
PORT_NAME = "valkey"
"""The port name, which must be the same in the Services and the EndpointSlices."""


@dataclass(frozen=True)
class DesiredEndpoints:
    """The desired endpoints of the `-rw` (primary) and `-ro` (replicas) Services.

    None means unknown, and leaves that slice unchanged.
    """

    rw: tuple[Endpoint, ...] | None = None
    ro: tuple[Endpoint, ...] | None = None


@dataclass(frozen=True)
class EndpointSlices:
    """Both EndpointSlices as they were read. An update based on them fails if another writer came in between."""

    rw: Object
    ro: Object

    @property
    def version(self) -> str:
        """The resourceVersion of the `-rw` slice."""
        return str(self.rw["metadata"]["resourceVersion"])

    def points_to(self, pod: str) -> bool:
        """Return whether this Pod is the only endpoint of the `-rw` slice."""
        return pods_in(self.rw) == (pod,)


def desired_endpoints(primary: Endpoint | None, replicas: Sequence[Endpoint]) -> DesiredEndpoints:
    """Return the desired endpoints: the primary for `-rw`, and the replicas (or else the primary) for `-ro`.

    `replicas` are the replicas in sync. If the primary is unknown, both slices are left unchanged, because the current
    endpoint may still be serving clients although this process cannot reach it.
    """
    if primary is None:
        return DesiredEndpoints()
    others = tuple(
        sorted(
            (replica for replica in replicas if replica.member != primary.member), key=lambda replica: replica.member
        )
    )
    return DesiredEndpoints(rw=(primary,), ro=others or (primary,))


def slice_path(namespace: str, name: str | None = None) -> str:
    """Return the API path of an EndpointSlice, or of the collection if `name` is None."""
    return path_of(GROUP, "endpointslices", namespace, name)


def ensure_endpoints(
    api: Api,
    namespace: str,
    instance: str,
    owner: str,
    *,
    architecture: str,
    family: str = "",
    zone_hints: bool = False,
) -> tuple[str, ...]:
    """Create the missing slices without endpoints, and return their names. Idempotent.

    `family` is the IP family of the Pods' addresses. By default it is read from the Service, which not every caller has
    permission to do. `zone_hints` enables the hints of a new `-ro` slice.
    """
    created: list[str] = []
    for name in (primary_service_name(instance), replicas_service_name(instance)):
        path = slice_path(namespace, name)
        if api.find(path) is not None:
            continue
        address_type = family or _family_of(api.find(path_of("v1", "services", namespace, name)) or {})
        body = new_slice(namespace, instance, name, owner, architecture=architecture, family=address_type)
        if zone_hints and name == replicas_service_name(instance):
            body["metadata"]["annotations"][ZONE_HINTS_ANNOTATION] = "true"
        with suppress(ApiConflictError):
            api.apply(path, body)
            created.append(name)
    return tuple(created)


def read_endpoints(api: Api, namespace: str, instance: str) -> EndpointSlices:
    """Read both slices. Raises ApiNotFoundError if one is missing (see `ensure_endpoints`), or another KubeError."""
    # Read in the reverse order of writing. If `-rw` still has the old primary, its successor cannot have written `-ro`
    # before this read.
    ro = api.get(slice_path(namespace, replicas_service_name(instance)))
    return EndpointSlices(api.get(slice_path(namespace, primary_service_name(instance))), ro)


def update_slices(api: Api, current: EndpointSlices, desired: DesiredEndpoints) -> tuple[str, ...]:
    """Update the slices that differ from `desired`, `-rw` first. Returns a description of each update.

    Raises:
        ApiConflictError: A slice has changed since `current` was read. The caller must read and decide again.
        KubeError: A request failed otherwise.
    """
    lines: list[str] = []
    for existing, endpoints in ((current.rw, desired.rw), (current.ro, desired.ro)):
        body = None if endpoints is None else with_endpoints(existing, endpoints)
        if body is None:
            continue
        name = str(existing["metadata"]["name"])
        api.replace(slice_path(str(existing["metadata"]["namespace"]), name), body)
        lines.append(f"{name}: {', '.join(str(endpoint.member) for endpoint in endpoints or ()) or 'no endpoints'}")
    return tuple(lines)


def write_endpoints(api: Api, namespace: str, instance: str, desired: DesiredEndpoints) -> tuple[str, ...]:
    """Read the slices and update those that differ from `desired`, which must be a fresh decision. Idempotent.

    Raises the errors of `read_endpoints` and `update_slices`.
    """
    return (
        () if desired == DesiredEndpoints() else update_slices(api, read_endpoints(api, namespace, instance), desired)
    )


def new_slice(
    namespace: str, instance: str, name: str, owner: str, *, architecture: str, family: str = "IPv4"
) -> Object:
    """Build an empty EndpointSlice for the Service `name`."""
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


def with_endpoints(endpoint_slice: Object, endpoints: Sequence[Endpoint]) -> Object | None:
    """Return a copy of the slice with these endpoints, or None if it already has exactly these.

    An endpoint without a zone keeps the one in the slice, because not every writer has the zones of the nodes.
    """
    namespace = str(endpoint_slice["metadata"]["namespace"])
    members = [_entry(endpoint, namespace) for endpoint in endpoints]
    if ZONE_HINTS_ANNOTATION in (endpoint_slice["metadata"].get("annotations") or {}):
        zones = {_location(entry): entry.get("zone", "") for entry in endpoint_slice.get("endpoints") or []}
        zones |= {(endpoint.address, endpoint.node_name): endpoint.zone for endpoint in endpoints if endpoint.zone}
        members = [_in_zone(entry, zones.get(_location(entry), "")) for entry in members]
    ports = [{"name": PORT_NAME, "port": endpoint.port, "protocol": "TCP"} for endpoint in endpoints[:1]]
    if _matches(endpoint_slice.get("endpoints") or [], members) and _matches(endpoint_slice.get("ports") or [], ports):
        return None
    return {**endpoint_slice, "endpoints": members, "ports": ports}


def with_zone_hints(endpoint_slice: Object, endpoints: Sequence[Endpoint] | None) -> Object | None:
    """Return a copy of the slice with hints for the zones of `endpoints`, or None if it already has exactly these.

    If `endpoints` is None, the copy has no hints, and other writers add none. It lists the same Pods in any case.
    """
    metadata: Object = endpoint_slice["metadata"]
    entries: list[Object] = endpoint_slice.get("endpoints") or []
    existing: dict[str, str] = metadata.get("annotations") or {}
    annotations = {key: value for key, value in existing.items() if key != ZONE_HINTS_ANNOTATION}
    zones: dict[tuple[str, str], str] = {}
    if endpoints is not None:
        annotations[ZONE_HINTS_ANNOTATION] = "true"
        zones = {(endpoint.address, endpoint.node_name): endpoint.zone for endpoint in endpoints}
    hinted = [_in_zone(entry, zones.get(_location(entry), "")) for entry in entries]
    if (annotations, hinted) == (existing, entries):
        return None
    return {**endpoint_slice, "metadata": {**metadata, "annotations": annotations}, "endpoints": hinted}


def pods_in(endpoint_slice: Object) -> tuple[str, ...]:
    """Return the names of the Pods in a slice, in order."""
    return tuple(
        str((entry.get("targetRef") or {}).get("name") or "") for entry in endpoint_slice.get("endpoints") or []
    )


def _family_of(service: Object) -> str:
    families: list[str] = (service.get("spec") or {}).get("ipFamilies") or ["IPv4"]
    return families[0]


def _entry(endpoint: Endpoint, namespace: str) -> Object:
    return {
        "addresses": [endpoint.address],
        "conditions": {"ready": True, "serving": True, "terminating": False},
        "targetRef": {"kind": "Pod", "name": endpoint.pod, "namespace": namespace},
        # With `externalTrafficPolicy: Local`, kube-proxy uses only the endpoints of its own node.
        **({"nodeName": endpoint.node_name} if endpoint.node_name else {}),
    }


def _location(entry: Object) -> tuple[str, str]:
    return entry["addresses"][0], entry.get("nodeName", "")


def _in_zone(entry: Object, zone: str) -> Object:
    """Return the entry with this zone and a hint for it, or with neither if `zone` is "".

    kube-proxy uses all endpoints if one has no hint, or if none has a hint for the client's zone.
    """
    plain = {key: value for key, value in entry.items() if key not in ("zone", "hints")}
    return {**plain, "zone": zone, "hints": {"forZones": [{"name": zone}]}} if zone else plain


def _matches(actual: Sequence[Mapping[str, Any]], expected: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the entries match pairwise, ignoring fields that the API server added."""
    return len(actual) == len(expected) and all(
        all(existing.get(key) == value for key, value in desired.items())
        for existing, desired in zip(actual, expected, strict=True)
    )
