"""The EndpointSlices of a replication group's `-rw` and `-ro` Services (ADR 14).

The Services have no selector, so a change of primary is one atomic write that replaces the old address with the new
one. That write is conditional on the resourceVersion: a writer that was suspended after its read gets a conflict and
must observe again. The observation behind a write must be newer than the read of the slices.

Each address has its own slice, which its Pod owns, so that Kubernetes deletes it with the Pod. The base slice
`<instance>-ro` has no owner and no address. It holds what must outlive the Pods: the metadata for new slices, the
switch for zone hints, and the last primary. It is the only one that Velero backs up.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.model import Endpoint
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiNotFoundError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import (
    LAST_PRIMARY_ANNOTATION,
    MANAGED_LABEL,
    MANAGER,
    NO_BACKUP_LABELS,
    OWNER_ANNOTATION,
    SERVICE_LABEL,
    ZONE_HINTS_ANNOTATION,
    instance_labels,
    primary_service_name,
    reader_slice_name,
    replicas_service_name,
    slice_names,
)

GROUP = "discovery.k8s.io/v1"
PORT_NAME = "valkey"
"""The port name, which must be the same in the Services and the EndpointSlices."""


@dataclass(frozen=True)
class DesiredEndpoints:
    """The desired endpoints of the `-rw` (primary) and `-ro` (replicas) Services.

    None means unknown, and leaves that Service unchanged.
    """

    rw: tuple[Endpoint, ...] | None = None
    ro: tuple[Endpoint, ...] | None = None


@dataclass(frozen=True)
class EndpointSlices:
    """The EndpointSlices of an instance as they were read. `others` has those besides the base slice, by name."""

    instance: str
    base: Object
    others: Mapping[str, Object]

    @property
    def rw(self) -> Object | None:
        """The slice of the `-rw` Service, or None if it does not exist."""
        return self.others.get(primary_service_name(self.instance))

    @property
    def ro(self) -> list[Object]:
        """The slices of the `-ro` Service."""
        return [self.base, *(one for one in self.others.values() if one is not self.rw)]

    @property
    def version(self) -> str:
        """A value that changes whenever the `-rw` Service gets another endpoint."""
        return str((self.rw or self.base)["metadata"]["resourceVersion"])

    @property
    def last_primary(self) -> str:
        """The Pod to which `-rw` points, or pointed until that Pod was deleted. It is "" if there is none."""
        return next(iter(pods_in(self.rw or {})), "") or _annotations(self.base).get(LAST_PRIMARY_ANNOTATION, "")

    def points_to(self, pod: str) -> bool:
        """Return whether this Pod is the only endpoint of the `-rw` slice."""
        return pods_in(self.rw or {}) == (pod,)


def desired_endpoints(primary: Endpoint | None, replicas: Sequence[Endpoint]) -> DesiredEndpoints:
    """Return the desired endpoints: the primary for `-rw`, and the replicas (or else the primary) for `-ro`.

    `replicas` are the replicas in sync. If the primary is unknown, both are left unchanged, because the current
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
) -> bool:
    """Create the base slice if it is missing, and return whether it was. Idempotent. Raises KubeError.

    `family` is the IP family of the Pods' addresses. By default it is read from the Service, which not every caller has
    permission to do. `zone_hints` enables the hints of the `-ro` Service.
    """
    name = replicas_service_name(instance)
    if api.find(slice_path(namespace, name)) is not None:
        return False
    labels = {**instance_labels(instance, architecture), SERVICE_LABEL: name, MANAGED_LABEL: MANAGER}
    annotations = {OWNER_ANNOTATION: owner, LAST_PRIMARY_ANNOTATION: ""}
    if zone_hints:
        annotations[ZONE_HINTS_ANNOTATION] = "true"
    metadata = {"name": name, "namespace": namespace, "labels": labels, "annotations": annotations}
    family = family or _family_of(api.find(path_of("v1", "services", namespace, name)) or {})
    with suppress(ApiConflictError):
        api.apply(slice_path(namespace, name), _empty_slice(metadata, family))
    return True


def read_endpoints(api: Api, namespace: str, instance: str) -> EndpointSlices:
    """Read the slices. Raises ApiNotFoundError without the base slice (`ensure_endpoints`), or another KubeError."""
    ro = replicas_service_name(instance)
    listed = list_slices(api, namespace, instance)
    base = next((one for one in listed if one["metadata"]["name"] == ro), None)
    if base is None:
        # It may have lost its label. Read in the reverse order of writing, so that it is never newer than `-rw`.
        base = api.get(slice_path(namespace, ro))
        listed = list_slices(api, namespace, instance)
    names = set(slice_names(instance)) - {ro}
    return EndpointSlices(instance, base, {name: one for one in listed if (name := one["metadata"]["name"]) in names})


def list_slices(api: Api, namespace: str, instance: str) -> list[Object]:
    """List all slices of the `-rw` and `-ro` Services, including those of other writers. Raises KubeError."""
    services = f"{primary_service_name(instance)},{replicas_service_name(instance)}"
    return api.items(slice_path(namespace), {"labelSelector": f"{SERVICE_LABEL} in ({services})"})


def changed_slices(current: EndpointSlices, service: str, endpoints: Sequence[Endpoint]) -> dict[str, Object | None]:
    """Return the slices, by name and in the order of writing, that give a Service these endpoints. Pure.

    A slice that is None must be deleted. Additions come first, so that the Service always has an endpoint.
    """
    is_rw = service == primary_service_name(current.instance)
    existing = {one["metadata"]["name"]: one for one in ([current.rw] if is_rw else current.ro) if one}
    layout: dict[str, Sequence[Endpoint]] = {service: endpoints}
    if not is_rw:
        layout = {**{reader_slice_name(current.instance, one.member): (one,) for one in endpoints}, service: ()}
    elif not endpoints:
        layout = {}
    changes: dict[str, Object | None] = {}
    for name, members in layout.items():
        before = existing.get(name) or _new_slice(current.base, name, service)
        if (after := _with_endpoints(before, members, current)) is not None:
            changes[name] = after
    return changes | {name: None for name in existing if name not in layout}


def update_slices(api: Api, current: EndpointSlices, desired: DesiredEndpoints) -> tuple[str, ...]:
    """Update the Services that differ from `desired`, `-rw` first. Returns a description of each update.

    Raises:
        ApiConflictError: A slice has changed since `current` was read. The caller must read and decide again.
        KubeError: A request failed otherwise.
    """
    namespace = str(current.base["metadata"]["namespace"])
    lines = list[str]()
    rw = primary_service_name(current.instance)
    ro = replicas_service_name(current.instance)
    for service, endpoints in ((rw, desired.rw), (ro, desired.ro)):
        if endpoints is None or not (changes := changed_slices(current, service, endpoints)):
            continue
        for name, body in changes.items():
            if body is None:
                api.delete(slice_path(namespace, name))
            else:
                write_slice(api, body)
        lines.append(f"{service}: {', '.join(str(endpoint.member) for endpoint in endpoints) or 'no endpoints'}")
    if desired.rw is not None:
        _record_primary(api, current, desired.rw[0].pod if desired.rw else "")
    return tuple(lines)


def write_slice(api: Api, body: Object) -> None:
    """Create or replace a slice. Raises ApiConflictError if it has changed since it was read, or another KubeError."""
    path = slice_path(body["metadata"]["namespace"], body["metadata"]["name"])
    if "resourceVersion" not in body["metadata"]:
        # With one field manager for each Pod, this conflicts if a slice for another Pod has been created meanwhile.
        api.apply(path, body, manager=f"{MANAGER}-{pods_in(body)[0]}")
        return
    try:
        api.replace(path, body)
    except ApiNotFoundError as error:
        raise ApiConflictError(f"EndpointSlice {body['metadata']['name']} was deleted during its update") from error


def write_endpoints(api: Api, namespace: str, instance: str, desired: DesiredEndpoints) -> tuple[str, ...]:
    """Read the slices and update those that differ from `desired`, which must be a fresh decision. Idempotent.

    Raises the errors of `read_endpoints` and `update_slices`.
    """
    return (
        () if desired == DesiredEndpoints() else update_slices(api, read_endpoints(api, namespace, instance), desired)
    )


def route_writes(api: Api, namespace: str, instance: str, primary: Endpoint) -> None:
    """Point `-rw` at `primary` with a single write, and leave the rest to `write_endpoints`. Raises as that does."""
    current = read_endpoints(api, namespace, instance)
    for body in filter(None, changed_slices(current, primary_service_name(instance), (primary,)).values()):
        write_slice(api, body)


def dry_run_write(api: Api, namespace: str, instance: str) -> None:
    """Pass a write of the slice of `-rw`, or else of the base slice, through admission. Raises KubeError."""
    for name in (primary_service_name(instance), replicas_service_name(instance)):
        with suppress(ApiNotFoundError):
            path = slice_path(namespace, name)
            api.replace(f"{path}?dryRun=All", api.get(path))
            return


def withdraw_former_address(api: Api, namespace: str, instance: str, local: Endpoint) -> None:
    """Empty the slices that list the Pod of `local` at another address. Idempotent. Raises KubeError.

    A Pod gets a new address with a new sandbox, as after a reboot, and Kubernetes then keeps the slices that it owns.
    """
    current = read_endpoints(api, namespace, instance)
    for one in current.others.values():
        if pods_in(one) == (local.pod,) and one["endpoints"][0]["addresses"] != [local.address]:
            write_slice(api, {**one, "endpoints": []})


def with_zone_hints(endpoint_slice: Object, endpoints: Sequence[Endpoint] | None) -> Object | None:
    """Return a copy of the slice with hints for the zones of `endpoints`, or None if it already has exactly these.

    If `endpoints` is None, the copy has no hints, and other writers add none. It lists the same Pods in any case.
    """
    metadata: Object = endpoint_slice["metadata"]
    entries: list[Object] = endpoint_slice.get("endpoints") or []
    existing = _annotations(endpoint_slice)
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


def _annotations(endpoint_slice: Object) -> dict[str, str]:
    return endpoint_slice["metadata"].get("annotations") or {}


def _record_primary(api: Api, current: EndpointSlices, pod: str) -> None:
    if _annotations(current.base).get(LAST_PRIMARY_ANNOTATION) != pod:
        path = slice_path(current.base["metadata"]["namespace"], current.base["metadata"]["name"])
        api.merge(path, {"metadata": {"annotations": {LAST_PRIMARY_ANNOTATION: pod}}})


def _empty_slice(metadata: Object, family: str) -> Object:
    return {"apiVersion": GROUP, "kind": "EndpointSlice", "metadata": metadata, "addressType": family, "endpoints": []}


def _new_slice(base: Object, name: str, service: str) -> Object:
    """Build an empty slice for a Service, with the metadata of the base slice. Only `-ro` gets zone hints."""
    omitted = {LAST_PRIMARY_ANNOTATION, *(() if service == base["metadata"]["name"] else (ZONE_HINTS_ANNOTATION,))}
    metadata = {
        "name": name,
        "namespace": base["metadata"]["namespace"],
        "labels": {**base["metadata"]["labels"], **NO_BACKUP_LABELS, SERVICE_LABEL: service},
        "annotations": {key: value for key, value in _annotations(base).items() if key not in omitted},
    }
    return _empty_slice(metadata, base["addressType"])


def _with_endpoints(endpoint_slice: Object, endpoints: Sequence[Endpoint], current: EndpointSlices) -> Object | None:
    """Return a copy of the slice with these endpoints and their owners, or None if it needs no change.

    An endpoint without a zone keeps the one in `current`, because not every writer has the zones of the nodes.
    """
    metadata: Object = endpoint_slice["metadata"]
    entries: list[Object] = endpoint_slice.get("endpoints") or []
    members = [_entry(endpoint, metadata["namespace"]) for endpoint in endpoints]
    # kube-proxy follows hints whatever the Service says. The switch is on the slice so that all writers agree on it,
    # even one whose copy of the desired state is outdated.
    if ZONE_HINTS_ANNOTATION in _annotations(endpoint_slice):
        zones = {_location(entry): entry.get("zone", "") for one in current.ro for entry in one.get("endpoints") or ()}
        zones |= {(endpoint.address, endpoint.node_name): endpoint.zone for endpoint in endpoints if endpoint.zone}
        members = [_in_zone(entry, zones.get(_location(entry), "")) for entry in members]
    ports = [{"name": PORT_NAME, "port": endpoint.port, "protocol": "TCP"} for endpoint in endpoints[:1]]
    owners = [{"apiVersion": "v1", "kind": "Pod", "name": one.pod, "uid": one.uid} for one in endpoints if one.uid]
    has_owners = _matches(metadata.get("ownerReferences") or [], owners)
    if has_owners and _matches(entries, members) and _matches(endpoint_slice.get("ports") or [], ports):
        return None
    return {**endpoint_slice, "metadata": {**metadata, "ownerReferences": owners}, "endpoints": members, "ports": ports}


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
