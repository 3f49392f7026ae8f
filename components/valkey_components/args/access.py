"""The `networking.access` key: how clients reach an instance, and which addresses its members announce to them."""

import re
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Annotated, Literal

from pydantic import AfterValidator, Field

from valkeyctl.dataplane.model import is_external_host
from valkeyctl.dataplane.spelling import did_you_mean

from ..names import object_name_problem
from .deferred import Plain
from .validation import ON_OR_OFF, LabelKey, Model, Problem, Text, between, checked, fail, map_or, unique, yaml_key

CLUSTER_IP = "ClusterIP"
NODE_PORT = "NodePort"
LOAD_BALANCER = "LoadBalancer"
#: In the value of an annotation, this stands for the name of the Service.
SERVICE_PLACEHOLDER = "{service}"
#: A DNS name has at most 253 characters, and the Service's name and a dot come first.
_MAX_DOMAIN_LENGTH = 253 - 64
_RESERVED_ANNOTATIONS = ("valkeyctl/", "pulumi.com/")
_PATH = ("networking", "access")
#: Matches the `<key>=<value>` of an annotation that makes a load balancer internal on the major cloud providers. The
#: policy pack stands alone, so its rule `exposed-service` has a copy. A test keeps the two equal.
INTERNAL_ANNOTATION = re.compile(
    r"load-?balancer.*=(internal|intranet|private)$|(?=.*load-?balancer)(?=.*internal).*=true$", re.IGNORECASE
)


def _domain(value: str) -> str:
    if object_name_problem(value) or len(value) > _MAX_DOMAIN_LENGTH:
        fail(f"must be a lowercase DNS domain of at most {_MAX_DOMAIN_LENGTH} characters, such as valkey.example.com")
    if not is_external_host(f"pod.{value}"):
        fail("must not contain the label svc, which marks the names inside Kubernetes")
    return value


def _cidr(value: str) -> str:
    try:
        ip_network(value)
    except ValueError:
        fail("must be a CIDR block without host bits, such as 10.0.0.0/8")
    return value if "/" in value else fail("must be a CIDR block; for a single IPv4 address, append /32")


def _annotation_problem(key: str) -> str:
    return "is reserved for the component" if key.startswith(_RESERVED_ANNOTATIONS) else ""


_NodePort = Annotated[int, between(1, 65535, "must be a port in the cluster's node port range, such as 30079")]


class Hostnames(Model):
    """The DNS names that members announce to clients."""

    enabled: bool = Field(default=True, description="Whether cluster nodes announce DNS names instead of IP addresses.")
    domain: Annotated[str, AfterValidator(_domain)] | None = Field(
        default=None,
        description="DNS domain for outside clients, in which `<service>.<domain>` must resolve to the address of each "
        "exposed Service. The Services get the ExternalDNS annotation for that name. If omitted, members announce the "
        "DNS names of their Pods.",
        examples=["valkey.example.com"],
    )


class Access(Model):
    """How clients reach the instance, from inside or outside the Kubernetes cluster."""

    type: Plain[Literal["ClusterIP", "NodePort", "LoadBalancer"]] = Field(
        default=CLUSTER_IP,
        description="Type of the exposed Services: one for each member of a cluster, or else `<instance>-rw` and "
        "`<instance>-ro`. `ClusterIP` exposes nothing. `NodePort` requires TLS or `privateNodes`, and Valkey 9.0 "
        "for a cluster. `LoadBalancer` requires TLS, `sourceRanges`, or an annotation that makes the load balancer "
        "internal.",
    )
    annotations: Mapping[Annotated[LabelKey, checked(_annotation_problem)], Text] = Field(
        default={},
        description="Annotations of the exposed Services, or with `ClusterIP` of the Services that clients use. "
        f"`{SERVICE_PLACEHOLDER}` in a value is replaced with the name of the Service.",
        examples=[{"networking.gke.io/load-balancer-type": "Internal"}],
    )
    ports: Mapping[str, _NodePort] = Field(
        default={},
        description="Fixed node ports, by the Service's name without the instance prefix: `rw`, `ro`, `s0-1` or "
        "`sentinel-2`. With `NodePort`, Kubernetes chooses the others. "
        "A load balancer always listens on 6379, or 26379 for a Sentinel.",
        examples=[{"s0-0": 30079}],
    )
    hostnames: Annotated[Hostnames, map_or(ON_OR_OFF, "must be true, false, or {domain: example.com}")] = Field(
        default=Hostnames(enabled=False),
        description="With `true`, cluster nodes announce the DNS names of their Pods instead of IP addresses, so that "
        "an idle client survives a rollout. TLS implies that. `{domain: …}` sets the names for outside clients.",
        examples=[True],
    )
    ip_families: Annotated[Sequence[Literal["IPv4", "IPv6"]], unique()] = Field(
        default=(),
        description="IP families of the exposed Services. Defaults to the Kubernetes cluster's primary family. Only a "
        "`cluster` can use another one, or both. Kubernetes does not allow changing the first one.",
        examples=[["IPv4"]],
    )
    source_ranges: Sequence[Annotated[str, AfterValidator(_cidr)]] = Field(
        default=(),
        description="CIDR blocks from which the load balancers accept clients. Defaults to any address.",
        examples=[["10.0.0.0/8"]],
    )
    allocate_load_balancer_node_ports: bool = Field(
        default=False,
        description="Gives each load balancer's Service a node port, for load balancers that send traffic or health "
        "checks to one. `sourceRanges` does not apply to node ports.",
    )
    private_nodes: bool = Field(
        default=False,
        description="States that only trusted networks can reach the Kubernetes nodes. Without TLS, node ports require "
        "it: those of `NodePort`, and those that `ports` or `allocateLoadBalancerNodePorts` give a load balancer.",
    )
    external_traffic_policy: Literal["Cluster", "Local"] = Field(
        default="Cluster",
        description="With `Local`, only the Kubernetes node of a Pod accepts outside traffic for it, and the Pod sees "
        "the client's address.",
        examples=["Local"],
    )
    traffic_distribution: Literal["PreferSameZone", "PreferClose"] | None = Field(
        default=None,
        description="Makes `<instance>-ro` route a connection to a replica in the client's zone, if there is one. "
        "`PreferSameZone` requires Kubernetes 1.34. `PreferClose` is its older name, and requires 1.31. Not for a "
        "`cluster`, whose clients choose the replica.",
        examples=["PreferSameZone"],
    )
    sentinels: Plain[bool] = Field(
        default=False,
        description="Also exposes each server and each Sentinel of a `failover` instance, for outside Sentinel "
        "clients. Monitoring and replication then use the servers' external addresses.",
    )

    def _problems(self) -> Iterator[Problem]:
        """Yield the problems that do not depend on the rest of the instance."""
        needs_external = "has no effect inside Kubernetes; set type to NodePort or LoadBalancer"
        if not self.is_external:
            for name in ("ports", "ip_families", "sentinels"):
                if value := getattr(self, name):
                    yield Problem((yaml_key(name),), value, needs_external)
            if self.domain:
                yield Problem(("hostnames", "domain"), self.domain, needs_external)
        if self.domain and not self.hostnames.enabled:
            yield Problem(("hostnames", "enabled"), self.hostnames.enabled, "contradicts domain; remove one")
        yield from _routing_problems(self)
        owners: dict[int, str] = {}
        for name, port in self.ports.items():
            if owners.setdefault(port, name) != name:
                yield Problem(("ports", name), port, f"is already the port of {owners[port]}")

    @property
    def is_external(self) -> bool:
        """Whether clients outside Kubernetes can reach the instance."""
        return self.type != CLUSTER_IP

    @property
    def has_node_ports(self) -> bool:
        """Whether every Kubernetes node forwards a port to the instance."""
        return self.type == NODE_PORT or bool(self.ports) or self.allocate_load_balancer_node_ports

    @property
    def domain(self) -> str:
        """The DNS domain for outside clients, or "" if there is none."""
        return self.hostnames.domain or ""


def _routing_problems(access: Access) -> Iterator[Problem]:
    if access.type == LOAD_BALANCER:
        return
    for name in ("source_ranges", "allocate_load_balancer_node_ports"):
        if value := getattr(access, name):
            yield Problem((yaml_key(name),), value, "applies only to type: LoadBalancer")
    if access.external_traffic_policy == "Local" and (access.sentinels or not access.is_external):
        reason = "requires type: LoadBalancer, or NodePort without sentinels, which must reach a Pod through any node"
        yield Problem(("externalTrafficPolicy",), access.external_traffic_policy, reason)


def exposure_problems(access: Access, common_annotations: Mapping[str, str]) -> Iterator[Problem]:
    """Yield a problem if the node ports or the load balancers of an instance without TLS may be public.

    `common_annotations` are those of all objects. On a Service, `access.annotations` override them.
    """
    if access.type == LOAD_BALANCER:
        yield from _load_balancer_problems(access, common_annotations)
    if access.has_node_ports and not access.private_nodes:
        reason = (
            "opens ports on every Kubernetes node, and may send passwords and data to a public address in plain text; "
            "set networking.tls, or networking.access.privateNodes: true if only trusted networks can reach the nodes"
        )
        if access.type == LOAD_BALANCER:
            reason += ". Node ports bypass sourceRanges and an internal load balancer"
        yield Problem((*_PATH, "type"), access.type, reason)


def _load_balancer_problems(access: Access, common_annotations: Mapping[str, str]) -> Iterator[Problem]:
    unrestricted = [cidr for cidr in access.source_ranges if ip_network(cidr).prefixlen == 0]
    if access.source_ranges and not unrestricted:
        return
    annotations = {**common_annotations, **access.annotations}
    if not any(INTERNAL_ANNOTATION.search(f"{key}={value}") for key, value in annotations.items()):
        reason = (
            "may send passwords and data to a public address in plain text; set networking.tls, list the clients' "
            "networks in networking.access.sourceRanges, or add your provider's annotation for an internal load "
            "balancer to networking.access.annotations"
        )
        if unrestricted:
            reason += f". The range {unrestricted[0]} admits every address"
        yield Problem((*_PATH, "type"), access.type, reason)


def port_problems(access: Access, services: Sequence[str]) -> Iterator[Problem]:
    """Yield a problem for each fixed port that names none of the exposed `services`."""
    for name, port in access.ports.items():
        if services and name not in services:
            hint = did_you_mean(name, services) or f"; the names range from {services[0]} to {services[-1]}"
            yield Problem((*_PATH, "ports", name), port, f"no such Service is exposed{hint}")


def cluster_problems(access: Access, *, tls: bool, announces_ports: bool) -> Iterator[Problem]:
    """Yield the problems of a cluster. `announces_ports` is whether its image is known to be Valkey 9.0 or later."""
    if access.sentinels:
        yield Problem((*_PATH, "sentinels"), access.sentinels, "is supported only by architecture: failover")
    if access.traffic_distribution:
        reason = "has no effect in a cluster, which has no -ro Service; remove it, and enable AZ affinity in the client"
        yield Problem((*_PATH, "trafficDistribution"), access.traffic_distribution, reason)
    if access.type == NODE_PORT and not announces_ports:
        reason = (
            "requires an image whose tag shows Valkey 9.0 or later, because older versions announce the same port to "
            "clients and replicas; upgrade, or use LoadBalancer"
        )
        yield Problem((*_PATH, "type"), access.type, reason)
    if access.is_external and tls:
        yield from _require_domain(access, "TLS clients verify the host name in each redirection")
    elif access.is_external and access.hostnames.enabled:
        yield from _require_domain(access, "outside clients cannot resolve the DNS names of Pods")


def group_problems(access: Access, *, tls: bool, own_sentinels: bool) -> Iterator[Problem]:
    """Yield the problems of a replication group. `own_sentinels` is whether it creates Sentinels."""
    if len(access.ip_families) > 1:
        reason = "must have one entry, because the -rw and -ro Services route to the Pods' primary IP addresses"
        yield Problem((*_PATH, "ipFamilies"), access.ip_families, reason)
    if not access.sentinels:
        return
    if not own_sentinels:
        reason = "requires architecture: failover without sentinel.reference; remove it, and connect through -rw"
        yield Problem((*_PATH, "sentinels"), access.sentinels, reason)
    elif access.type == NODE_PORT:
        yield from _require_domain(access, "Sentinels need addresses that stay the same when a Pod changes its node")
    elif tls:
        yield from _require_domain(access, "TLS clients verify the host name that a Sentinel returns")


def _require_domain(access: Access, cause: str) -> Iterator[Problem]:
    if not access.domain:
        yield Problem((*_PATH, "type"), access.type, f"requires networking.access.hostnames.domain, because {cause}")
