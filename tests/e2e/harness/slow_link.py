"""A limit on the rate at which a Pod of the local cluster receives data."""

import json
import subprocess
from pathlib import Path

from tests.e2e.harness import direct
from tests.e2e.harness.kube import Object


class Link:
    """The node's end of the veth of the Pod in which process `pid` runs."""

    def __init__(self, pid: int) -> None:
        node_pid = pid
        while _network(node_pid) == _network(pid):
            node_pid = int(Path(f"/proc/{node_pid}/stat").read_text().rpartition(")")[2].split()[1])
        (own,) = json.loads(_run(pid, "ip -json link show eth0"))
        links = json.loads(_run(node_pid, "ip -json link show"))
        (self._veth,) = (link["ifname"] for link in links if link["ifindex"] == own["link_index"])
        self._node_pid = node_pid

    def limit(self, bytes_per_s: int) -> None:
        """Add or replace a token bucket filter."""
        tbf = f"tbf rate {bytes_per_s}bps burst 64kb latency 100ms"
        _run(self._node_pid, f"tc qdisc replace dev {self._veth} root {tbf}")

    def restore(self) -> None:
        """Remove the filter. Raises CalledProcessError if there is none."""
        _run(self._node_pid, f"tc qdisc delete dev {self._veth} root")

    def has_delayed_packets(self) -> bool:
        """Return whether the traffic has exceeded the filter's rate."""
        qdiscs = json.loads(_run(self._node_pid, f"tc -json -statistics qdisc show dev {self._veth}"))
        return any(qdisc["overlimits"] for qdisc in qdiscs)


def limit_ingress(pod: Object, bytes_per_s: int) -> None:
    """Limit what a server Pod receives, until the Pod is deleted."""
    Link(direct.processes(direct.SERVER)[pod["metadata"]["uid"]]).limit(bytes_per_s)


def _network(pid: int) -> Path:
    return Path(f"/proc/{pid}/ns/net").readlink()


def _run(pid: int, command: str) -> str:
    return subprocess.check_output(["nsenter", "--net", "--target", str(pid), *command.split()], text=True, timeout=30)
