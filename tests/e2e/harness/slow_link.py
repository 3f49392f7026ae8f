"""A limit on the rate at which a Pod of the local cluster receives data."""

import json
import subprocess
from pathlib import Path

from tests.e2e.harness import direct
from tests.e2e.harness.kube import Object


def limit_ingress(pod: Object, bytes_per_s: int) -> None:
    """Add a token bucket filter to the node's end of a server Pod's veth. It lasts until the Pod is deleted."""
    pid = direct.processes(direct.SERVER)[pod["metadata"]["uid"]]
    node_pid = pid
    while _network(node_pid) == _network(pid):
        node_pid = int(Path(f"/proc/{node_pid}/stat").read_text().rpartition(")")[2].split()[1])
    (own,) = json.loads(_run(pid, "ip -json link show eth0"))
    links = json.loads(_run(node_pid, "ip -json link show"))
    (veth,) = (link["ifname"] for link in links if link["ifindex"] == own["link_index"])
    _run(node_pid, f"tc qdisc replace dev {veth} root tbf rate {bytes_per_s}bps burst 64kb latency 100ms")


def _network(pid: int) -> Path:
    return Path(f"/proc/{pid}/ns/net").readlink()


def _run(pid: int, command: str) -> str:
    return subprocess.check_output(["nsenter", "--net", "--target", str(pid), *command.split()], text=True, timeout=30)
