"""Helpers for the platform tests: the `python -m dev.local` CLI, and Valkey Pods for connectivity checks."""

import json
import os
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube, Object, eventually

SERVER_IMAGE = "valkey/valkey:9.1.5"
TIMED_OUT = "timed out"
READY_TIMEOUT_S = 60.0


@dataclass(frozen=True)
class CommandResult:
    """The exit code, output and duration of a `python -m dev.local` command."""

    code: int
    out: str
    err: str
    seconds: float


def local(*arguments: str, state: Path | None = None, timeout_s: float = 240) -> CommandResult:
    """Run `python -m dev.local` on the cluster with the state directory `state`, or on the shared cluster."""
    started = time.monotonic()
    result = subprocess.run(
        [sys.executable, "-m", "dev.local", *arguments],
        cwd=CHECKOUT,
        env=cli_environment(state),
        capture_output=True,
        text=True,
        timeout=timeout_s,
        check=False,
    )
    return CommandResult(result.returncode, result.stdout, result.stderr, time.monotonic() - started)


def cli_environment(state: Path | None) -> dict[str, str]:
    return {**os.environ, **({"XDG_STATE_HOME": str(state)} if state else {})}


@dataclass(frozen=True)
class Namespace:
    """A namespace that belongs to one test."""

    kube: Kube
    name: str

    def server(self, name: str, **spec: Any) -> Object:
        """Create a Pod with a Valkey server on port 6379, without waiting for it. `spec` extends the Pod spec."""
        container: dict[str, Any] = {
            "name": "server",
            "image": SERVER_IMAGE,
            "command": ["valkey-server", "--save", "", "--protected-mode", "no"],
            "readinessProbe": {"tcpSocket": {"port": 6379}, "periodSeconds": 1},
        }
        pod = {
            "metadata": {"name": name},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], **spec},
        }
        return self.kube.create("pods", self.name, pod)

    def ready(self, name: str, timeout_s: float = READY_TIMEOUT_S) -> Object:
        """Wait until the Pod is Ready, and return it."""
        return eventually(f"{name} is ready", lambda: self._ready(name), timeout_s=timeout_s)

    def address(self, name: str) -> str:
        return self.ready(name)["status"]["podIP"]

    def reply(self, pod: str, host: str, *command: str) -> str:
        """Send a command (default: PING) from `pod` to `host`. Return the reply, the error, or TIMED_OUT on timeout."""
        cli = ["timeout", "2", "valkey-cli", "-h", host, *(command or ("PING",))]
        result = self.kube.execute_with_retry(self.name, pod, cli)
        return TIMED_OUT if result.code == 124 else result.out.strip() or result.err.partition("\n")[0]

    def wait_for_reply(self, expected: str, pod: str, host: str, *command: str) -> None:
        """Wait until `host` returns `expected` to `pod`. A single attempt may fail under load."""
        received = lambda: self.reply(pod, host, *command) == expected  # noqa: E731
        eventually(f"{pod} receives {expected} from {host}", received, timeout_s=15)

    def _ready(self, name: str) -> Object | None:
        pod = self.kube.get("pods", self.name, name)
        conditions = pod["status"].get("conditions", []) if pod else []
        return pod if any(each["type"] == "Ready" and each["status"] == "True" for each in conditions) else None


def node_is_ready(kube: Kube, node: str) -> bool:
    item = kube.request("GET", f"/api/v1/nodes/{node}")
    return any(each["type"] == "Ready" and each["status"] == "True" for each in item["status"]["conditions"])


def init_pid(machine: str, state: Path) -> int:
    """Return the host PID of a machine's init process."""
    return json.loads((state / "valkey-local" / "machines" / machine / "pid").read_text())["pid"]
