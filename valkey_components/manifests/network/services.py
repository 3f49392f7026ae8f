"""The Services of an instance."""

from __future__ import annotations

from typing import TYPE_CHECKING

from valkeyctl.dataplane.model import CLIENT_PORT, Member

from ...args.access import Access
from ..metadata import member_selector, selector
from .external_access import exposed_spec, pod_service_spec

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import ServicePortArgsDict, ServiceSpecArgsDict

_CLIENTS: ServicePortArgsDict = {"name": "valkey", "port": CLIENT_PORT, "target_port": "valkey", "protocol": "TCP"}


def service_spec(instance: str) -> ServiceSpecArgsDict:
    """Return the Service of all ready members. Cluster clients use it to discover the nodes and their slots."""
    return {"type": "ClusterIP", "selector": selector(instance), "ports": [_CLIENTS]}


def member_service_spec(access: Access, instance: str, member: Member) -> ServiceSpecArgsDict:
    """Return the Service through which outside clients reach one member."""
    return pod_service_spec(access, str(member), _CLIENTS, member_selector(instance, member))


def role_service_spec(access: Access, suffix: str) -> ServiceSpecArgsDict:
    """Return the Service of a replication group's primary (`rw`) or replicas (`ro`).

    It has no selector: `pulumi up` and the agents write its EndpointSlice. A role change is then a single write, and an
    isolated Pod cannot remain an endpoint.
    """
    spec = exposed_spec(access, suffix, {**_CLIENTS, "target_port": CLIENT_PORT})
    if suffix == "ro" and access.traffic_distribution:
        spec["traffic_distribution"] = access.traffic_distribution
    return spec


def headless_spec(instance: str) -> ServiceSpecArgsDict:
    """Return the headless Service. It includes unready Pods, because members must connect before they can be ready."""
    return {
        "type": "ClusterIP",
        "cluster_ip": "None",
        "publish_not_ready_addresses": True,
        "selector": selector(instance),
        "ports": [_CLIENTS],
    }
