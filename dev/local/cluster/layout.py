"""Names, addresses and directories of a local cluster, all derived from the path of its state directory.

Addresses inside the machines' network namespaces are the same for every cluster of an IP family. Only the link to the
host needs unique addresses. They come from 198.18.0.0/15, which RFC 2544 reserves for benchmarking. That link is IPv4
in an IPv6-only cluster too, so the host needs no IPv6 address.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network
from pathlib import Path

from ..errors import LocalError
from ..paths import IPV6_STATE

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

API_PORT = 6443
CLUSTER_DOMAIN = "cluster.local"
HOST_LINKS = IPv4Network("198.18.0.0/15")
CONTROL_PLANE = "control-plane"
NODES = 3
STORAGE_CLASS = "local-path"
VOLUME_PROVISIONER = "valkey-local/local-path"
NODE_VOLUMES = "/var/lib/volumes"
"""Directory for dynamically provisioned volumes, as seen inside a node."""


@dataclass(frozen=True)
class Subnets:
    """The address ranges of a cluster, which all have the same IP family."""

    fabric: Network
    """The subnet of the bridge that connects the machines."""
    services: Network
    load_balancers: Network
    """The addresses of LoadBalancer Services. The control plane and the Pods can reach them, but the host cannot."""
    pods: Network

    @property
    def is_ipv6(self) -> bool:
        return self.fabric.version == 6

    @property
    def everything(self) -> Network:
        """The destination of a default route."""
        return self.fabric.supernet(new_prefix=0)

    @property
    def api_service(self) -> Address:
        return self.services[1]

    @property
    def dns_service(self) -> Address:
        return self.services[10]


IPV4 = Subnets(*map(ip_network, ("10.201.0.0/24", "10.96.0.0/16", "10.97.0.0/16", "10.244.0.0/16")))
# Unique local addresses (RFC 4193).
IPV6 = Subnets(*map(ip_network, ("fd7a:c9::/64", "fd7a:60::/112", "fd7a:61::/112", "fd7a:f4::/56")))


@dataclass(frozen=True)
class Node:
    """Name, zone and addresses of one Kubernetes node."""

    index: int
    """Node number, starting at 1."""
    subnets: Subnets = IPV4

    @property
    def name(self) -> str:
        return f"node{self.index}"

    @property
    def zone(self) -> str:
        return f"zone{self.index}"

    @property
    def address(self) -> Address:
        return self.subnets.fabric[10 + self.index]

    @property
    def pods(self) -> Network:
        """The node's Pod CIDR."""
        return list(self.subnets.pods.subnets(prefixlen_diff=8))[self.index]


@dataclass(frozen=True)
class Layout:
    """Names, addresses and paths of one cluster on this host."""

    state: Path
    """The state directory, which identifies the cluster."""

    @property
    def id(self) -> str:
        """A name that is unique on this host, used for the cluster's root cgroup and lock file."""
        return f"valkey-local-{self._digest()[:6]}"

    @property
    def host_device(self) -> str:
        """Name of the host's end of the veth pair to the control plane. Linux allows at most 15 characters."""
        return f"vk-{self._digest()[:6]}"

    @property
    def subnets(self) -> Subnets:
        return IPV6 if self.state.name == IPV6_STATE else IPV4

    @property
    def nodes(self) -> tuple[Node, ...]:
        return tuple(Node(index, self.subnets) for index in range(1, NODES + 1))

    @property
    def control_plane_address(self) -> Address:
        return self.subnets.fabric[1]

    @property
    def pki(self) -> Path:
        return self.state / "pki"

    @property
    def kubeconfig(self) -> Path:
        return self.state / "kubeconfig"

    @property
    def record(self) -> Path:
        """Path of the file that stores the cluster's `Record`."""
        return self.state / "cluster.json"

    def node(self, index: int) -> Node:
        """Return the node with this number. Raises LocalError if it does not exist."""
        if not 1 <= index <= NODES:
            raise LocalError(f"there is no node {index}", fix=f"use a node number from 1 to {NODES}")
        return self.nodes[index - 1]

    def machine_folder(self, name: str) -> Path:
        return self.state / "machines" / name

    def host_links(self) -> Iterable[IPv4Network]:
        """Yield the candidate /30 subnets for the link to the host, in order of preference."""
        first = int(self._digest(), 16) % 4096
        count = HOST_LINKS.num_addresses // 4
        for offset in range(count):  # Try the whole range: some proxies claim all of 198.18.0.0/16.
            yield IPv4Network((int(HOST_LINKS.network_address) + 4 * ((first + offset) % count), 30))

    def _digest(self) -> str:
        return hashlib.sha256(str(self.state).encode()).hexdigest()
