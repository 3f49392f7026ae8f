"""The `networking` key of an instance or a set of Sentinels: TLS, the NetworkPolicy and the cluster domain."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Any

from pydantic import AfterValidator, Field

from ...names import object_name_problem
from ..access import Access
from ..deferred import Plain
from ..validation import Model, Port, Problem, fail, map_or
from .tls import Tls


class NetworkPolicyPeer(Model):
    """A Kubernetes NetworkPolicyPeer. The values are passed through, and the API server validates them."""

    pod_selector: Mapping[str, Any] | None = Field(
        default=None,
        description="Label selector for Pods, in the instance's namespace unless there is another.",
        examples=[{"matchLabels": {"app": "web"}}],
    )
    namespace_selector: Mapping[str, Any] | None = Field(
        default=None,
        description="Label selector for namespaces.",
        examples=[{"matchLabels": {"kubernetes.io/metadata.name": "shop"}}],
    )
    ip_block: Mapping[str, Any] | None = Field(
        default=None,
        description="Range of IP addresses: `cidr`, and optionally `except`. Excludes the selectors.",
        examples=[{"cidr": "10.0.0.0/16"}],
    )

    def _problems(self) -> Iterable[Problem]:
        if (self.pod_selector is None and self.namespace_selector is None) == (self.ip_block is None):
            fail("must have either ipBlock, or podSelector and/or namespaceSelector")
        return ()


class ApiServerEgress(Model):
    """The destination of the egress rule for the Kubernetes API server."""

    to: Annotated[Sequence[NetworkPolicyPeer], Field(min_length=1)] | None = Field(
        default=None,
        description="NetworkPolicy peers that match the addresses of `kubectl -n default get endpointslice "
        "kubernetes`. Defaults to any address, because those of a managed control plane change.",
        examples=[[{"ipBlock": {"cidr": "10.0.0.0/28"}}]],
    )
    ports: Annotated[Sequence[Port], Field(min_length=1)] | None = Field(
        default=None, description="TCP ports of that EndpointSlice. Defaults to 443 and 6443.", examples=[[8443]]
    )


class NetworkPolicy(Model):
    """Settings of the NetworkPolicies of the servers and Sentinels."""

    enabled: Plain[bool] = Field(
        default=True,
        description="Whether to create NetworkPolicies. Without them, protect the cluster bus yourself: it has no "
        "password. With them, a new cluster without TLS is refused if the network plugin does not enforce them.",
    )
    clients: Sequence[NetworkPolicyPeer] | None = Field(
        default=None,
        description="NetworkPolicy peers that may connect to ports 6379 and 26379. If omitted, any source may. An "
        "empty list allows none. Members and Sentinels can always connect to each other. Required if another "
        "NetworkPolicy restricts those ports.",
        examples=[[{"podSelector": {"matchLabels": {"app": "web"}}}]],
    )
    scrapers: Sequence[NetworkPolicyPeer] | None = Field(
        default=None,
        description="NetworkPolicy peers that may connect to the metrics ports, 9121 and 9380. If omitted, any source "
        "may. An empty list allows none. Required if another NetworkPolicy restricts those ports.",
        examples=[[{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}]],
    )
    egress: Plain[bool] = Field(
        default=False,
        description="Allows the Pods to connect to each other, to DNS and to the API server, and denies all other "
        "egress. Required in a namespace that denies egress by default.",
    )
    api_server: ApiServerEgress | None = Field(
        default=None,
        description="Narrows or corrects the egress rule for the API server. Requires `egress`.",
        examples=[{"ports": [8443]}],
    )

    def _problems(self) -> Iterator[Problem]:
        if not self.enabled:
            reason = "has no effect with enabled: false; remove one"
            rules = {"clients": self.clients, "scrapers": self.scrapers, "egress": self.egress or None}
            yield from (Problem((key,), value, reason) for key, value in rules.items() if value is not None)
        if self.api_server is not None and not self.egress:
            yield Problem(("apiServer",), self.api_server, "requires egress: true")

    @property
    def open_keys(self) -> tuple[str, ...]:
        """The omitted ones of `clients` and `scrapers`, whose ports the policies open to every source."""
        peers = {"clients": self.clients, "scrapers": self.scrapers}
        return tuple(key for key, value in peers.items() if value is None and self.enabled)


#: Leaves room for the longest Pod name, Service name and namespace within the 253 characters of a DNS name.
MAX_CLUSTER_DOMAIN = 63


def _cluster_domain(value: str) -> str:
    if len(value) > MAX_CLUSTER_DOMAIN or object_name_problem(value) or re.match(r"svc(\.|$)", value):
        fail(
            f"must be a DNS name of at most {MAX_CLUSTER_DOMAIN} characters such as cluster.local, without a leading "
            "svc or a final dot"
        )
    return value


_TLS_IS_A_MAP = map_or({}, "must be a map, such as {certificate: {generate: true}}, or null for no TLS")


class Networking(Model):
    """Network settings of an instance or a set of Sentinels."""

    tls: Annotated[Tls | None, _TLS_IS_A_MAP] = Field(
        default=None,
        description="Makes servers and Sentinels accept only TLS. Adding or removing it on a running instance "
        "requires `allowDowntime`.",
    )
    policy: NetworkPolicy = Field(
        default=NetworkPolicy(),
        description="Settings of the NetworkPolicies.",
        examples=[{"clients": [{"podSelector": {"matchLabels": {"app": "web"}}}], "egress": True}],
    )
    cluster_domain: Annotated[str, AfterValidator(_cluster_domain)] | None = Field(
        default=None,
        description="DNS domain of the Kubernetes cluster, usually `cluster.local`. Makes the host names that servers "
        "and Sentinels announce, and those in the outputs, fully qualified. If omitted, they end in `.svc` and depend "
        "on the client's DNS search path. Changing it on a running instance requires `allowDowntime`.",
        examples=["cluster.local"],
    )
    access: Access = Field(
        default=Access(), description="Access from outside Kubernetes, and the addresses that clients are given."
    )

    def _problems(self) -> Iterator[Problem]:
        clients = self.policy.clients
        if self.access.is_external and clients is not None and not any(peer.ip_block for peer in clients):
            reason = (
                f"would block the clients of access.type: {self.access.type}, whose connections arrive from a "
                "Kubernetes node or a load balancer; add an ipBlock with those addresses"
            )
            yield Problem(("policy", "clients"), clients, reason)

    @property
    def relies_on_policy(self) -> bool:
        """Whether the NetworkPolicy is the only protection of a cluster bus from clients."""
        return self.policy.enabled and (self.tls is None or self.tls.opens_bus_to_clients)


def bus_problems(networking: Networking) -> Iterator[Problem]:
    """Yield a problem if nothing would keep the holder of a client certificate from the bus of a cluster."""
    if networking.tls and networking.tls.opens_bus_to_clients and not networking.policy.enabled:
        reason = (
            "would let any client with a certificate join the cluster, because the cluster bus trusts the same CAs; "
            "remove it, or remove networking.tls.clientAuth"
        )
        yield Problem(("networking", "policy", "enabled"), networking.policy.enabled, reason)
