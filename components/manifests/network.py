"""The Services and the NetworkPolicy of an instance."""

from __future__ import annotations

from typing import TYPE_CHECKING

from valkeyctl.dataplane.model import CLIENT_PORT

from .metadata import selector

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import ServicePortArgsDict, ServiceSpecArgsDict
    from pulumi_kubernetes.meta.v1 import LabelSelectorArgsDict
    from pulumi_kubernetes.networking.v1 import NetworkPolicySpecArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# Services.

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


# ----------------------------------------------------------------------------------------------------------------------
# NetworkPolicy.


def policy_spec(instance: str) -> NetworkPolicySpecArgsDict:
    """Return a NetworkPolicy that opens the client port to everyone, and all other ports only to the members.

    This protects the cluster bus, which has no authentication, and the agents' peer API. Kubelet probes still work,
    because Kubernetes always allows traffic from a Pod's own node. Members can reach each other on any port, so Pods
    that were created with other ports stay connected.
    """
    members: LabelSelectorArgsDict = {"match_labels": selector(instance)}
    return {
        "pod_selector": members,
        "policy_types": ["Ingress"],
        "ingress": [
            {"ports": [{"port": CLIENT_PORT, "protocol": "TCP"}]},
            {"from_": [{"pod_selector": members}]},
        ],
    }
