"""Names, addresses and directories of a local cluster, all derived from the path of its state directory.

Addresses inside the machines' network namespaces are the same for every cluster. Only the link to the host needs unique
addresses. They come from 198.18.0.0/15, which RFC 2544 reserves for benchmarking.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from ..errors import LocalError

FABRIC = IPv4Network("10.201.0.0/24")
"""The subnet of the bridge that connects the machines."""
SERVICES = IPv4Network("10.96.0.0/16")
LOAD_BALANCERS = IPv4Network("10.97.0.0/16")
"""The addresses of LoadBalancer Services. The control plane and the Pods can reach them, but the host cannot."""
PODS = IPv4Network("10.244.0.0/16")
API_SERVICE = SERVICES[1]
DNS_SERVICE = SERVICES[10]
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
class Node:
    """Name, zone and addresses of one Kubernetes node."""

    index: int
    """Node number, starting at 1."""

    @property
    def name(self) -> str:
        return f"node{self.index}"

    @property
    def zone(self) -> str:
        return f"zone{self.index}"

    @property
    def address(self) -> IPv4Address:
        return FABRIC[10 + self.index]

    @property
    def pods(self) -> IPv4Network:
        """The node's Pod CIDR."""
        return list(PODS.subnets(new_prefix=24))[self.index]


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
    def nodes(self) -> tuple[Node, ...]:
        return tuple(Node(index) for index in range(1, NODES + 1))

    @property
    def control_plane_address(self) -> IPv4Address:
        return FABRIC[1]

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
        first, count = int(self._digest(), 16) % 4096, HOST_LINKS.num_addresses // 4
        for offset in range(count):  # Try the whole range: some proxies claim all of 198.18.0.0/16.
            yield IPv4Network((int(HOST_LINKS.network_address) + 4 * ((first + offset) % count), 30))

    def _digest(self) -> str:
        return hashlib.sha256(str(self.state).encode()).hexdigest()
