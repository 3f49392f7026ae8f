"""The addresses of the Services through which clients outside Kubernetes reach an instance.

Kubernetes assigns node ports and load balancer addresses after it has created a Service. The provider reads them itself
instead of receiving them as Pulumi outputs, which are unknown in a preview and would hide its planned steps (ADR 24).
"""

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.model import ExternalAddress, pluralize
from valkeyctl.dataplane.view import join_truncated
from valkeyctl.dataplane.wait import SLOW_POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import CLUSTER, INSTANCE_LABEL, external_service_name
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, ExternalAccess
from valkeyctl.operations.steps.progress import UpdateFailedError
from valkeyctl.operations.steps.updater import Topology


def with_external_addresses(topology: Topology, api: Api) -> Topology:
    """Return the topology with the addresses that its Services have now. Read-only. Raises KubeError."""
    desired = topology.desired
    if desired.access is None:
        return topology
    return replace(topology, desired=replace(desired, external=_read_addresses(desired, desired.access, api)))


def await_external_addresses(topology: Topology, api: Api, engine: Engine, deadline: Deadline) -> Topology:
    """Wait until every Service has an address, and return the topology with those addresses. Read-only.

    Raises UpdateFailedError if the deadline passes or a member cannot announce its address, and KubeError.
    """
    desired = topology.desired
    access = topology.desired.access
    if access is None:
        return topology
    pending: list[str] = []
    poll = Poll("the load balancers", deadline, SLOW_POLL_S, engine)
    for _ in poll:
        addresses = _read_addresses(desired, access, api)
        pending = [external_service_name(desired.instance, name) for name in access.services if name not in addresses]
        if not pending:
            break
        deadline.record(desired.instance, Milestone.ADDRESSES_ASSIGNED, len(addresses))
        poll.description = f"the address of {pluralize(len(pending), 'load balancer')}"
    else:
        raise UpdateFailedError(
            f"Service {join_truncated(pending)} has no external address",
            where=desired.instance,
            cause=f"no load balancer was assigned within {desired.timeout_s:g} s",
            remedy=f"Check the Events in `kubectl -n {desired.namespace} describe service {pending[0]}`. If the "
            "cluster has no load balancer controller, set `networking.access.type: NodePort`. If the controller "
            "needs node ports, set `networking.access.allocateLoadBalancerNodePorts: true`. Without TLS, either also "
            "requires `networking.access.privateNodes: true`.",
        )
    resolved = replace(desired, external=addresses)
    _refuse_unusable(resolved)
    return replace(topology, desired=resolved)


def release_node_ports(desired: AssignmentInputs, api: Api) -> None:
    """Remove the node ports that the spec no longer asks for, and that bypass `sourceRanges`. Idempotent.

    Kubernetes keeps an allocated port until a client clears the field, which Pulumi cannot do. Raises KubeError.
    """
    access = desired.access
    if access is None or access.allocate:
        return
    for name, service in _read_services(desired, access, api).items():
        port = dict(service["spec"]["ports"][0])
        if name not in access.ports and port.pop("nodePort", None):
            path = path_of("v1", "services", desired.namespace, service["metadata"]["name"])
            api.merge(path, {"spec": {"ports": [port]}})


def address_of(service: Object, access: ExternalAccess) -> ExternalAddress | None:
    """Return the external address of a Service, or None if it has none of the requested type yet. Pure."""
    spec = service["spec"]
    if spec.get("type") != access.type:
        return None
    hostname = f"{service['metadata']['name']}.{access.domain}" if access.domain else ""
    if access.type == "NodePort":
        return ExternalAddress(hostname=hostname, port=spec["ports"][0]["nodePort"], node_port=True)
    ingress: list[Object] = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or []
    # Sorted, because a controller may reorder the list, and a member's address must not change with it.
    ips = tuple(sorted((str(entry["ip"]) for entry in ingress if entry.get("ip")), key=lambda ip: (":" in ip, ip)))
    names = sorted(str(entry["hostname"]) for entry in ingress if entry.get("hostname"))
    if not ips and not names:
        return None
    default_hostname = "" if ips else names[0]
    return ExternalAddress(hostname=hostname or default_hostname, ips=ips, port=spec["ports"][0]["port"])


def _read_addresses(desired: AssignmentInputs, access: ExternalAccess, api: Api) -> Mapping[str, ExternalAddress]:
    """Return the addresses of the Services that have one, by their names in `access.services`."""
    services = _read_services(desired, access, api).items()
    return {name: address for name, service in services if (address := address_of(service, access)) is not None}


def _read_services(desired: AssignmentInputs, access: ExternalAccess, api: Api) -> Mapping[str, Object]:
    listed = api.items(
        path_of("v1", "services", desired.namespace), {"labelSelector": f"{INSTANCE_LABEL}={desired.instance}"}
    )
    by_name = {str(service["metadata"]["name"]): service for service in listed}
    return {
        name: service
        for name in access.services
        if (service := by_name.get(external_service_name(desired.instance, name))) is not None
    }


def _refuse_unusable(desired: AssignmentInputs) -> None:
    """Raise UpdateFailedError if the members could not recognize each other by the addresses that they announce."""
    has_domain = desired.access is not None and bool(desired.access.domain)
    owners: dict[str, str] = {}
    for member, address in desired.external_members.items():
        service = external_service_name(desired.instance, str(member))
        if desired.architecture == CLUSTER and address.hostname and not has_domain:
            raise UpdateFailedError(
                f"{member} cannot announce the address of Service {service}",
                where=desired.instance,
                cause=f"its load balancer has only the DNS name {address.hostname}, and the host name that a cluster "
                "node announces must begin with the name of its Pod",
                remedy=f"Set `networking.access.hostnames.domain`, and make {service}.<domain> an alias of that name.",
            )
        if address.host and owners.setdefault(address.host, service) != service:
            raise UpdateFailedError(
                f"Services {owners[address.host]} and {service} have the same address, {address.host}",
                where=desired.instance,
                remedy="Configure the load balancer controller to assign a separate address to each Service.",
            )
