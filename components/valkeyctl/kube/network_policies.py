"""The NetworkPolicies of a namespace, and the evaluation of their ingress rules.

Policies are additive: a Pod that any of them selects accepts what at least one of their rules admits.
Source: https://kubernetes.io/docs/concepts/services-networking/network-policies/.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, owner_of, path_of, terminating
from valkeyctl.kube.pods.selectors import Labels, selects

_NAMESPACE_NAME_LABEL = "kubernetes.io/metadata.name"


@dataclass(frozen=True)
class IngressPolicy:
    """A NetworkPolicy that restricts ingress. Its selector and rules are in API format."""

    name: str
    owner: str
    selector: Object
    rules: tuple[Object, ...]

    def rules_for(self, port: int, port_names: Mapping[str, int]) -> list[Object]:
        """Return the rules that apply to a TCP port of a Pod whose containers declare `port_names`."""
        return [rule for rule in self.rules if _covers(rule, port, port_names)]


def read_ingress_policies(api: Api, namespace: str) -> list[IngressPolicy]:
    """Return the policies that restrict ingress and are not being deleted. Raises KubeError."""
    return [
        IngressPolicy(
            name=item["metadata"]["name"],
            owner=owner_of(item),
            selector=item["spec"].get("podSelector") or {},
            rules=tuple(item["spec"].get("ingress") or ()),
        )
        for item in api.items(path_of("networking.k8s.io/v1", "networkpolicies", namespace))
        if "Ingress" in (item["spec"].get("policyTypes") or ["Ingress"]) and not terminating(item)
    ]


def _covers(rule: Object, port: int, port_names: Mapping[str, int]) -> bool:
    entries: list[Object] = rule.get("ports") or [{}]
    for entry in entries:
        if entry.get("protocol", "TCP") != "TCP":
            continue
        if (first := entry.get("port")) is None:
            return True
        if isinstance(first, str):
            first = port_names.get(first)
        if first is not None and first <= port <= entry.get("endPort", first):
            return True
    return False


def may_admit(rule: Object, labels: Labels, namespace: str) -> bool:
    """Return False if a rule is known to exclude a Pod with `labels` in the policy's own `namespace`.

    The Pod's address and the other labels of the namespace count as unknown.
    """
    peers: list[Object] = rule.get("from") or [{}]
    for peer in peers:
        namespaces: Object = peer.get("namespaceSelector") or {}
        unknown = keys_of(namespaces) - {_NAMESPACE_NAME_LABEL}
        is_in_namespace = selects(namespaces, {_NAMESPACE_NAME_LABEL: namespace}, undecided=unknown)
        if is_in_namespace and selects(peer.get("podSelector") or {}, labels):
            return True
    return False


def keys_of(selector: Object) -> set[str]:
    """Return the label keys that a `LabelSelector` tests."""
    expressions: list[Object] = selector.get("matchExpressions") or []
    return {*(selector.get("matchLabels") or ()), *(expression["key"] for expression in expressions)}
