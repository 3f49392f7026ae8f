"""Checks for NetworkPolicies and the cluster bus port."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ..model import UNKNOWN, Context, Params, Resource, Violation
from ..parsing import as_int, as_list, as_map, as_str, at, has_unknown
from ..pods import once_per_instance, same_namespace, selects_pods
from ..ports import configured_port, port_number
from ..scope import workloads_in_scope
from ..server_config import server_settings
from ..servers import data_containers, is_sentinel

BUS_PORT = 16379


def network_policy(resources: Sequence[Resource], params: Params, _: Context) -> Iterator[Violation]:
    """Report workloads without an ingress NetworkPolicy, and policies that open the cluster bus to all sources."""
    policies = [resource for resource in resources if resource.kind == "NetworkPolicy" and resource.is_kubernetes]
    yield from once_per_instance(_ingress_violations(resources, policies, params), params)


def _ingress_violations(
    resources: Sequence[Resource], policies: Sequence[Resource], params: Params
) -> Iterator[Violation]:
    for workload in (candidate for candidate in workloads_in_scope(resources, params) if not is_sentinel(candidate)):
        matches = [
            (policy, selects_pods(at(policy.props, "spec", "podSelector"), workload))
            for policy in policies
            if same_namespace(policy, workload) and _is_for_ingress(policy)
        ]
        if not any(selected is not False for _policy, selected in matches):
            yield Violation(workload, "no ingress NetworkPolicy selects its Pods")
        bus = _bus_port(workload, resources) if data_containers(workload) else 0
        for policy in (policy for policy, selected in matches if selected and bus):
            for rule in as_list(at(policy.props, "spec", "ingress")):
                if _allows_all_sources(rule) and _allows_port(rule, bus, workload):
                    yield Violation(policy, f"opens the cluster bus (port {bus}) to all sources")


def _bus_port(workload: Resource, resources: Sequence[Resource]) -> int:
    """Return `cluster-port`, or else the client port plus 10000. Return 0 if cluster mode is known to be off."""
    settings = server_settings(workload, resources) or {}
    # `cluster-enabled` defaults to no.
    if settings and "include" not in settings and settings.get("cluster-enabled", ["no"])[:1] == ["no"]:
        return 0
    plain, encrypted = configured_port(settings, "port", 6379), configured_port(settings, "tls-port", 0)
    clients = encrypted if settings.get("tls-cluster") == ["yes"] or not plain else plain
    return configured_port(settings, "cluster-port", 0) or (clients + 10000 if clients else BUS_PORT)


def _is_for_ingress(policy: Resource) -> bool:
    types = at(policy.props, "spec", "policyTypes")
    return not types or has_unknown(types) or "Ingress" in as_list(types)


def _allows_all_sources(rule: Any) -> bool:
    """Return whether an ingress rule is known to allow every Pod or every address."""
    peers = at(rule, "from")
    if peers in (None, []):
        return True
    return any(
        _is_wide(as_str(at(peer, "ipBlock", "cidr")))
        or (
            _selects_all(at(peer, "namespaceSelector"))
            and (at(peer, "podSelector") is None or _selects_all(at(peer, "podSelector")))
        )
        for peer in as_list(peers)
    )


def _selects_all(selector: Any) -> bool:
    if not isinstance(selector, Mapping) or has_unknown(selector) or at(selector, "matchLabels"):
        return False
    # Kubernetes sets this label on every namespace.
    always = {"key": "kubernetes.io/metadata.name", "operator": "Exists"}
    return all(always.items() <= as_map(expression).items() for expression in as_list(at(selector, "matchExpressions")))


def _is_wide(cidr: str) -> bool:
    """Return whether a CIDR block is larger than any private range (IPv4 /8, IPv6 /7)."""
    length = cidr.rpartition("/")[2]
    return "/" in cidr and length.isdecimal() and int(length) < (7 if ":" in cidr else 8)


def _allows_port(rule: Any, port: int, workload: Resource) -> bool:
    """Return whether an ingress rule is known to allow a TCP port. A rule without ports allows all of them."""
    ports = at(rule, "ports")
    if ports is UNKNOWN:
        return False
    if not ports:
        return True
    for entry in as_list(ports):
        low, high = port_number(at(entry, "port"), workload), as_int(at(entry, "endPort"))
        if at(entry, "protocol") in ("UDP", "SCTP"):
            continue
        if at(entry, "port") in (None, "bus") or (low is not None and low <= port <= (high or low)):
            return True
    return False
