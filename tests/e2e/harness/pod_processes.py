"""Access from the host to processes in Pods of the local cluster, to kill, suspend or measure them."""

import os
import signal
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.e2e.harness.processes import all_processes, command_line

SERVER, AGENT = "valkey-server", "agent.pyz"


@dataclass(frozen=True)
class Process:
    """A process in a Pod. `pattern` is the command-line substring that identifies it."""

    pid: int
    pod: str
    pattern: str

    def kill(self) -> None:
        """Send SIGKILL. Does nothing if the process has exited."""
        self._signal(signal.SIGKILL)

    def freeze(self) -> None:
        """Suspend the process with SIGSTOP."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume the process with SIGCONT."""
        self._signal(signal.SIGCONT)

    @property
    def alive(self) -> bool:
        return self.pattern in command_line(self.pid)

    @property
    def cpu_s(self) -> float:
        """The user and system CPU time used so far, in seconds."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    @property
    def memory_bytes(self) -> int:
        """The proportional set size (PSS), in bytes."""
        lines = Path(f"/proc/{self.pid}/smaps_rollup").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("Pss:")) * 1024

    def _signal(self, number: int) -> None:
        # The PID may have been reused by another process.
        if self.alive:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)


def find(namespace: str, pattern: str, pods: str = "") -> dict[str, Process]:
    """Return the processes whose command line contains `pattern`, by Pod name. `pods` filters by name prefix.

    Valkey overwrites its environment with its process title. So the Pod name comes from the environment of the agent
    that shares the process's network namespace.
    """
    names: dict[str, str] = {}
    for pid in _matching_pids(AGENT):
        variables = _environment(pid)
        if variables.get("POD_NAMESPACE") == namespace:
            names[_network(pid)] = variables["POD_NAME"]
    found = ((pid, names.get(_network(pid), "")) for pid in _matching_pids(pattern))
    return {pod: Process(pid, pod, pattern) for pid, pod in found if pod and pod.startswith(pods)}


def one(namespace: str, pod: str, pattern: str) -> Process:
    """Return the matching process of one Pod. Raises KeyError if there is none."""
    return find(namespace, pattern, pod)[pod]


def _matching_pids(pattern: str) -> list[int]:
    return [pid for pid in all_processes() if pattern in command_line(pid)]


def _network(pid: int) -> str:
    try:
        return str(Path(f"/proc/{pid}/ns/net").readlink())
    except OSError:
        return ""


def _environment(pid: int) -> dict[str, str]:
    try:
        pairs = Path(f"/proc/{pid}/environ").read_bytes().decode(errors="replace").split("\0")
    except OSError:
        return {}
    return {name: value for name, equals, value in (pair.partition("=") for pair in pairs) if equals}
