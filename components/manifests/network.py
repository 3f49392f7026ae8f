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
# The Services: one that clients connect to, one that gives each Pod its name.

_CLIENTS: ServicePortArgsDict = {"name": "valkey", "port": CLIENT_PORT, "target_port": "valkey", "protocol": "TCP"}


def service_spec(instance: str) -> ServiceSpecArgsDict:
    """Any ready member, as a first contact for clients; the cluster then tells them where each key is."""
    return {"type": "ClusterIP", "selector": selector(instance), "ports": [_CLIENTS]}


def role_spec() -> ServiceSpecArgsDict:
    """Those members that have a role. Without a selector: whoever knows the roles writes the EndpointSlice, so that a
    switch is one write and no isolated Pod stays in it.
    """
    return {"type": "ClusterIP", "ports": [{**_CLIENTS, "target_port": CLIENT_PORT}]}


def headless_spec(instance: str) -> ServiceSpecArgsDict:
    """A DNS name for each Pod, ready or not: members must find each other before any of them can serve."""
    return {
        "type": "ClusterIP",
        "cluster_ip": "None",
        "publish_not_ready_addresses": True,
        "selector": selector(instance),
        "ports": [_CLIENTS],
    }


# ----------------------------------------------------------------------------------------------------------------------
# The network policy.


def policy_spec(instance: str) -> NetworkPolicySpecArgsDict:
    """Clients from anywhere, all else from the instance alone: the cluster bus, which has no password, and the agents.

    Agents prove to one another that they know the password; nobody else has anything to ask them. But for the kubelet:
    its probes come from the Pod's own node, from where Kubernetes has every policy let traffic pass.

    Members reach each other on every port, whatever it was when their Pods were made.
    """
    own: LabelSelectorArgsDict = {"match_labels": selector(instance)}
    return {
        "pod_selector": own,
        "policy_types": ["Ingress"],
        "ingress": [
            {"ports": [{"port": CLIENT_PORT, "protocol": "TCP"}]},
            {"from_": [{"pod_selector": own}]},
        ],
    }
