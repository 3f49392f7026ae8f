"""The Services of an instance."""

from __future__ import annotations

from typing import TYPE_CHECKING

from valkeyctl.dataplane.model import CLIENT_PORT

from .metadata import selector

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import ServicePortArgsDict, ServiceSpecArgsDict

_CLIENTS: ServicePortArgsDict = {"name": "valkey", "port": CLIENT_PORT, "target_port": "valkey", "protocol": "TCP"}


def service_spec(instance: str) -> ServiceSpecArgsDict:
    """Return the Service of all ready members. Cluster clients use it to discover the nodes and their slots."""
    return {"type": "ClusterIP", "selector": selector(instance), "ports": [_CLIENTS]}


def role_service_spec() -> ServiceSpecArgsDict:
    """Return the Service of a replication group's primary or replicas.

    It has no selector: `pulumi up` and the agents write its EndpointSlice. A role change is then a single write, and an
    isolated Pod cannot remain an endpoint.
    """
    return {"type": "ClusterIP", "ports": [{**_CLIENTS, "target_port": CLIENT_PORT}]}


def headless_spec(instance: str) -> ServiceSpecArgsDict:
    """Return the headless Service. It includes unready Pods, because members must connect before they can be ready."""
    return {
        "type": "ClusterIP",
        "cluster_ip": "None",
        "publish_not_ready_addresses": True,
        "selector": selector(instance),
        "ports": [_CLIENTS],
    }
