"""Links and routes of a cluster.

    host ── vk-xxxxxx ═ host ──[ control-plane ]── fabric (bridge) ── node1 ═ eth0 ──[ node1 ]── one veth per Pod

The host gets only one veth device and its connected route. Everything else is in the machines' network namespaces. Pod
traffic is routed, not bridged, so it passes through the node's iptables chains for Services and NetworkPolicies.
kube-router's `physdev` rules make the kernel load br_netfilter all the same, for the whole host; see `kernel_modules`.
"""

import contextlib
import json
import subprocess
from ipaddress import IPv4Interface, IPv4Network, IPv6Interface, ip_interface
from typing import Any

from ..errors import LocalError
from .layout import CONTROL_PLANE, Address, Layout, Node
from .machine import Machine

_BRIDGE = "fabric"
_NODE_DEVICE = "eth0"
_CONTROL_PLANE_DEVICE = "host"


def sysctls(layout: Layout, *, forwarding: bool) -> dict[str, str]:
    """Return the IP settings of a machine's network namespace, by /proc/sys path."""
    if layout.subnets.is_ipv6:
        # Duplicate address detection would make each new address unusable for a second or two.
        forward = "ipv6/conf/all/forwarding"
        per_device = {"ipv6/conf/{}/disable_ipv6": 0, "ipv6/conf/{}/accept_dad": 0}
    else:
        forward = "ipv4/ip_forward"
        per_device = {"ipv6/conf/{}/disable_ipv6": 1, "ipv4/conf/{}/rp_filter": 0}
    values = {name.format(device): value for name, value in per_device.items() for device in ("all", "default")}
    return {f"/proc/sys/net/{name}": str(value) for name, value in {forward: int(forwarding), **values}.items()}


def host_side(link: IPv4Network) -> IPv4Interface:
    return IPv4Interface((link[1], link.prefixlen))


def api_side(link: IPv4Network) -> IPv4Interface:
    """Return the control plane's address on the link to the host."""
    return IPv4Interface((link[2], link.prefixlen))


def free_host_link(layout: Layout) -> IPv4Network:
    """Return a subnet for the link to the host that overlaps no host route. Raises LocalError if there is none."""
    routed = [
        IPv4Network(route["dst"])
        for route in _run_json(["ip", "-j", "-4", "route", "show", "table", "all"])
        if _is_network(route)
    ]
    for link in layout.host_links():
        if not any(link.overlaps(network) for network in routed):
            return link
    raise LocalError(
        "no free subnet for the link between the host and the cluster",
        cause="the host has routes that cover all of 198.18.0.0/15",
        fix="remove or narrow those routes (see `ip route show table all`)",
    )


def link_host(layout: Layout, link: IPv4Network, control_plane: Machine) -> None:
    """Create the veth pair between the host and the control plane. Idempotent. Raises LocalError."""
    device = layout.host_device
    if _has_address(_addresses(device), host_side(link)) and _has_address(
        _addresses(_CONTROL_PLANE_DEVICE, control_plane), api_side(link)
    ):
        return
    subprocess.run(["ip", "link", "delete", device], capture_output=True, check=False)
    pid = control_plane.require_pid()
    _ip_on_host(
        f"link add {device} type veth peer name {_CONTROL_PLANE_DEVICE} netns {pid}",
        f"address add {host_side(link)} dev {device}",
        f"link set {device} up",
    )
    _ip(
        control_plane,
        f"address add {api_side(link)} dev {_CONTROL_PLANE_DEVICE}",
        f"link set {_CONTROL_PLANE_DEVICE} up",
    )


def unlink_host(layout: Layout) -> None:
    """Delete the veth pair to the host. Idempotent; the kernel also deletes it when the control plane exits."""
    subprocess.run(["ip", "link", "delete", layout.host_device], capture_output=True, check=False)


def make_fabric(layout: Layout, control_plane: Machine) -> None:
    """Create the bridge between the machines, and the control plane's routes to Pods and load balancers. Idempotent."""
    address = ip_interface(f"{layout.control_plane_address}/{layout.subnets.fabric.prefixlen}")
    if not _addresses(_BRIDGE, control_plane):
        _ip(
            control_plane,
            "link set lo up",
            # Fix the MAC address. By default a bridge uses the lowest address of its ports, which changes as ports are
            # added. Peers would then lose traffic for a minute, until their ARP entries expire.
            f"link add {_BRIDGE} address {_mac(layout.control_plane_address)} type bridge forward_delay 0",
            f"address add {address} dev {_BRIDGE}",
            f"link set {_BRIDGE} up",
            f"route add unreachable {layout.subnets.everything} metric {_FALLBACK_METRIC}",
        )
    _ip(control_plane, *(f"route replace {node.pods} via {node.address}" for node in layout.nodes))
    _ip(control_plane, f"route replace {layout.subnets.load_balancers} via {layout.nodes[0].address}")
    # kube-router accepts a Pod's packet before kube-proxy can reject it for a Service without endpoints. The packet
    # then arrives here untranslated. Refuse the connection, as kube-proxy would, instead of letting it time out.
    _ip(control_plane, f"route replace local {layout.subnets.services} dev lo")


def link_node(layout: Layout, node: Node, machine: Machine, control_plane: Machine) -> None:
    """Connect a node to the bridge and set its routes. Idempotent. Raises LocalError if either machine is down."""
    address = ip_interface(f"{node.address}/{layout.subnets.fabric.prefixlen}")
    connected = any(entry.get("master") == _BRIDGE for entry in _addresses(node.name, control_plane))
    if not connected or not _has_address(_addresses(_NODE_DEVICE, machine), address):
        unlink_node(node, control_plane)
        with contextlib.suppress(LocalError):
            _ip(machine, f"link delete {_NODE_DEVICE}")
        _ip(
            control_plane,
            f"link add {node.name} type veth"
            f" peer name {_NODE_DEVICE} address {_mac(node.address)} netns {machine.require_pid()}",
            f"link set {node.name} master {_BRIDGE} up",
        )
        _ip(machine, "link set lo up", f"address add {address} dev {_NODE_DEVICE}", f"link set {_NODE_DEVICE} up")
    others = [other for other in layout.nodes if other != node]
    _ip(
        machine,
        *(f"route replace {other.pods} via {other.address}" for other in others),
        # Service addresses are rewritten by DNAT, but processes on the node need a route before that happens.
        f"route replace {layout.subnets.services} via {layout.control_plane_address}",
        # Make connections to external addresses fail immediately.
        f"route replace unreachable {layout.subnets.everything} metric {_FALLBACK_METRIC}",
    )
    _route_deleted_pods(node, machine)


def _route_deleted_pods(node: Node, machine: Machine) -> None:
    """Make connections to deleted Pods of this node fail with "host unreachable" after a short delay. Idempotent.

    The node's Pod CIDR is routed to a bridge without ports, where ARP fails after 100 ms. Existing Pods have more
    specific routes. An `unreachable` route would return the error while the client is still inside connect(). The
    kernel then keeps retrying and repeatedly reports the error to the polling client. In measurements, this made each
    Sentinel use a full CPU core for as long as a server's Pod was gone.
    """
    if not _addresses(_DELETED_PODS_BRIDGE, machine):
        neighbors = "ndisc_cache" if node.subnets.is_ipv6 else "arp_cache"
        _ip(
            machine,
            f"link add {_DELETED_PODS_BRIDGE} type bridge",
            f"ntable change name {neighbors} dev {_DELETED_PODS_BRIDGE} retrans 100 mcast_probes 1",
            f"link set {_DELETED_PODS_BRIDGE} up",
        )
    _ip(machine, f"route replace {node.pods} dev {_DELETED_PODS_BRIDGE}")


def unlink_node(node: Node, control_plane: Machine) -> None:
    """Disconnect a node from the bridge. Idempotent."""
    with contextlib.suppress(LocalError):
        _ip(control_plane, f"link delete {node.name}")


def source_networks(layout: Layout, name: str) -> tuple[str, ...]:
    """Return the source addresses of a machine's traffic: its own address and, for a node, its Pod CIDR."""
    if name == CONTROL_PLANE:
        return (str(layout.control_plane_address),)
    node = next(node for node in layout.nodes if node.name == name)
    return (str(node.address), str(node.pods))


_FALLBACK_METRIC = 4278198272
_DELETED_PODS_BRIDGE = "gone"


def _mac(address: Address) -> str:
    """Derive a MAC address from an IP address, so that peers' ARP entries stay valid when a node restarts."""
    return ":".join(f"{byte:02x}" for byte in (2, 0, *address.packed[-4:]))


def _is_network(route: dict[str, Any]) -> bool:
    try:
        return IPv4Network(route.get("dst", "")).prefixlen > 0
    except ValueError:
        return False


def _addresses(device: str, machine: Machine | None = None) -> list[dict[str, Any]]:
    argv = ["ip", "-j", "address", "show", "dev", device]
    if machine is not None:
        text = machine.run_in_netns(argv, check=False)
        return json.loads(text) if text.strip() else []
    return _run_json(argv)


def _has_address(entries: list[dict[str, Any]], address: IPv4Interface | IPv6Interface) -> bool:
    return any(
        info.get("local") == str(address.ip) and info.get("prefixlen") == address.network.prefixlen
        for entry in entries
        if "UP" in entry.get("flags", ())
        for info in entry.get("addr_info", ())
    )


def _run_json(argv: list[str]) -> list[dict[str, Any]]:
    result = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=10)
    found: list[dict[str, Any]] = json.loads(result.stdout) if result.stdout.strip() else []
    return found


def _ip(machine: Machine, *commands: str) -> None:
    machine.run_in_netns(["ip", "-batch", "-"], text="\n".join(commands) + "\n")


def _ip_on_host(*commands: str) -> None:
    result = subprocess.run(
        ["ip", "-batch", "-"], input="\n".join(commands) + "\n", capture_output=True, text=True, check=False, timeout=10
    )
    if result.returncode:
        raise LocalError("cannot create the link between the host and the cluster", cause=result.stderr.strip())
