"""Inspection of the host state that a local cluster could change, for before-and-after comparisons."""

import os
import signal
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

SYSCTLS = (
    "kernel/keys/root_maxbytes",
    "kernel/keys/root_maxkeys",
    "kernel/panic",
    "kernel/panic_on_oops",
    "net/bridge/bridge-nf-call-iptables",
    "net/ipv4/conf/all/route_localnet",
    "net/ipv4/conf/all/rp_filter",
    "net/ipv4/ip_forward",
    "net/netfilter/nf_conntrack_max",
    "vm/overcommit_memory",
    "vm/panic_on_oom",
)

_INTERFACE_PREFIX = "vk-"


@dataclass(frozen=True)
class Host:
    """A snapshot of the host's network interfaces, routes, firewall rules and sysctls.

    It omits each cluster's own interface, because other clusters may start or stop during a test.
    """

    links: frozenset[str]
    routes: frozenset[str]
    firewall: str
    sysctls: tuple[tuple[str, str], ...]
    namespaces: frozenset[str]
    runtime_paths: frozenset[str]
    """Paths in the directories where container runtimes and kubelets usually leave files."""


def snapshot() -> Host:
    """Return the current state of the host."""
    return Host(
        links=frozenset(
            path.name for path in Path("/sys/class/net").iterdir() if not path.name.startswith(_INTERFACE_PREFIX)
        ),
        routes=frozenset(
            route for route in _lines("ip", "-4", "route", "show", "table", "all") if _INTERFACE_PREFIX not in route
        ),
        firewall="\n".join(line.partition("[")[0] for line in _lines("iptables-save") if not line.startswith("#")),
        sysctls=tuple((name, _sysctl(name)) for name in SYSCTLS),
        namespaces=frozenset(_lines("ip", "netns", "list")),
        runtime_paths=frozenset(_runtime_paths()),
    )


def routes_of(device: str) -> list[str]:
    """Return the routes over a cluster's network interface, or an empty list if it does not exist."""
    return [route for route in _lines("ip", "-4", "route", "show", "table", "all") if f"dev {device} " in f"{route} "]


def in_host_namespaces(pids: Iterable[int]) -> list[str]:
    """Describe each of these processes that shares the host's network, mount or PID namespace."""
    return [
        f"{pid} {kind} {Path(f'/proc/{pid}/cmdline').read_text()}"
        for pid in pids
        for kind in ("net", "mnt", "pid")
        if _namespace(pid, kind) == Path(f"/proc/self/ns/{kind}").readlink()
    ]


def leftovers(state: Path, cluster_id: str) -> list[str]:
    """List the processes, mounts, cgroups and files that still belong to a cluster."""
    found = [f"process {path.parent.name}" for path in Path("/proc").glob("[0-9]*/cmdline") if _mentions(path, state)]
    found += [f"mount {line}" for line in Path("/proc/self/mountinfo").read_text().splitlines() if str(state) in line]
    found += [f"cgroup {path}" for path in _cgroups(cluster_id)]
    return found + [f"file {path}" for path in state.rglob("*")]


def processes_of(cluster_id: str) -> set[int]:
    """Return the host PIDs of all processes in a cluster's cgroups."""
    found: set[int] = set()
    for group in _cgroups(cluster_id):
        for folder, _, _ in os.walk(group):
            with suppress(OSError):  # a Pod's cgroup may disappear during the walk
                found |= {int(pid) for pid in Path(folder, "cgroup.procs").read_text().split()}
    return found


def running(cluster_id: str, program: str) -> set[int]:
    """Return the PIDs of the cluster's processes whose executable is named `program`."""
    return {pid for pid in processes_of(cluster_id) if _program(pid) == program}


def kill(pids: set[int]) -> None:
    """Send SIGKILL to these processes, ignoring any that have exited. `pids` must not be empty."""
    assert pids
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _program(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[0].rpartition(b"/")[2].decode()
    except OSError:
        return ""


def _cgroups(cluster_id: str) -> list[Path]:
    """Return the cluster's cgroup directories: one with cgroup v2, or one per hierarchy with v1."""
    root = Path("/sys/fs/cgroup")
    return [path for path in (root / cluster_id, *root.glob(f"*/{cluster_id}")) if path.is_dir()]


def _mentions(cmdline: Path, state: Path) -> bool:
    try:
        return str(state).encode() in cmdline.read_bytes()
    except OSError:
        return False


def _namespace(pid: int, kind: str) -> Path | None:
    try:
        return Path(f"/proc/{pid}/ns/{kind}").readlink()
    except OSError:
        return None


def _sysctl(name: str) -> str:
    path = Path("/proc/sys", name)
    return path.read_text().strip() if path.exists() else "none"


def _runtime_paths() -> list[str]:
    directories = (
        "/var/lib/cni",
        "/var/lib/kubelet",
        "/var/log/pods",
        "/var/log/containers",
        "/run/netns",
        "/etc/cni/net.d",
    )
    return [
        str(path)
        for directory in directories
        for path in (Path(directory), *Path(directory).glob("*"))
        if path.exists()
    ]


def _lines(*command: str) -> list[str]:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
