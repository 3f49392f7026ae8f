"""The `networking` key of an instance or a set of Sentinels: TLS, the NetworkPolicy and the cluster domain."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field

from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE

from ..names import certificate_name, object_name_problem
from .access import Access
from .deferred import Plain
from .validation import Model, ObjectName, Port, Problem, fail


def _dns_name(value: str) -> str:
    if object_name_problem(value.removeprefix("*.")):
        fail("must be a lowercase DNS name, such as cache.example.com or *.cache.example.com")
    return value


class IssuerReference(Model):
    """A reference to a cert-manager issuer."""

    name: ObjectName = Field(
        description="Name of the issuer. An `Issuer` must be in the instance's namespace.", examples=["internal-ca"]
    )
    kind: str = Field(
        default="Issuer",
        description="`Issuer`, `ClusterIssuer`, or the kind of an external issuer.",
        examples=["ClusterIssuer"],
    )
    group: ObjectName = Field(
        default="cert-manager.io", description="API group of the issuer.", examples=["cert-manager.io"]
    )

    def _problems(self) -> Iterator[Problem]:
        if self.group == "cert-manager.io" and self.kind not in ("Issuer", "ClusterIssuer"):
            reason = "must be Issuer or ClusterIssuer; for an external issuer, also set group"
            yield Problem(("kind",), self.kind, reason)


class Certificate(Model):
    """Source of the certificate that servers and Sentinels present: an existing Secret, or cert-manager."""

    secret_name: ObjectName | None = Field(
        default=None,
        description=f"Name of a Secret in the instance's namespace with `{CERT_FILE}`, `{KEY_FILE}` and `{CA_FILE}`. "
        "The certificate must allow server and client authentication, and cover the DNS names of the Pods and "
        "Services. Running servers reload a renewed certificate. Mutually exclusive with `issuerRef`.",
        examples=["sessions-tls"],
    )
    issuer_ref: Plain[IssuerReference | None] = Field(
        default=None,
        description="Creates a cert-manager Certificate from this issuer with all DNS names of the instance, and "
        f"waits for its Secret, `<instance>-cert`. The issuer must provide `{CA_FILE}`. Can be changed only while the "
        "instance is paused.",
        examples=[{"name": "internal-ca", "kind": "ClusterIssuer"}],
    )
    dns_names: Sequence[Annotated[str, AfterValidator(_dns_name)]] | None = Field(
        default=None,
        description="Additional DNS names for the certificate that `issuerRef` requests.",
        examples=[["sessions.example.com"]],
    )

    def _problems(self) -> Iterator[Problem]:
        if self.secret_name is None and self.issuer_ref is None:
            fail("requires secretName, or issuerRef for cert-manager")
        if self.secret_name is not None and self.issuer_ref is not None:
            fail("secretName and issuerRef are mutually exclusive; remove one, or set it to null if it is a default")
        if self.dns_names and self.issuer_ref is None:
            yield Problem(("dnsNames",), self.dns_names, "requires issuerRef")


ClientAuth = Literal["none", "optional", "required"]


class Tls(Model):
    """TLS settings. They apply to all connections: clients, replication, the cluster bus and Sentinels."""

    certificate: Certificate = Field(description="Source of the certificate.")
    client_auth: ClientAuth = Field(
        default="none",
        description=f"Whether servers and Sentinels request a client certificate that is signed by a CA in `{CA_FILE}`"
        ". `optional` verifies one if it is presented. Clients need a password in any case. A change applies to new "
        "connections, and restarts only the Sentinels.",
    )

    def secret_of(self, owner: str) -> str:
        """Return the name of the Secret with the certificate of the instance or set of Sentinels named `owner`."""
        return certificate_name(owner) if self.certificate.issuer_ref else str(self.certificate.secret_name)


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


class Networking(Model):
    """Network settings of an instance or a set of Sentinels."""

    tls: Tls | None = Field(
        default=None,
        description="Makes servers and Sentinels accept only TLS. If omitted, traffic is not encrypted. Adding or "
        "removing it on a running instance requires `allowDowntime`.",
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
        """Whether the NetworkPolicy is the only protection of a cluster bus, which with TLS requires a certificate."""
        return self.policy.enabled and self.tls is None
