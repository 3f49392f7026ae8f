"""Journey steps that run the `valkeyctl` commands against a deployed instance."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import passwords
from tests.e2e.harness.program import Stack
from tests.e2e.harness.rbac import DEPLOYER, write_deployer_kubeconfig
from tests.e2e.journeys import steps


def status(stack: Stack, instance: str) -> dict[str, Any]:
    """Return the output of `status --json` for one instance."""
    (result,) = json.loads(stack.valkeyctl("status", instance, "-n", stack.namespace, "--json"))
    return result


@contextmanager
def running(stack: Stack, output: Path, *arguments: str) -> Generator[Callable[[str], re.Match[str]]]:
    """Run a command that does not end, and yield a function that waits for a pattern in its output."""

    def wait_for(pattern: str) -> re.Match[str]:
        eventually(
            f"the output has {pattern}", lambda: re.search(pattern, output.read_text()), timeout_s=steps.TIMEOUT_S
        )
        match = re.search(pattern, output.read_text())
        assert match is not None
        return match

    command = [sys.executable, "-m", "valkeyctl", *arguments, "-n", stack.namespace]
    with (
        output.open("w") as file,
        subprocess.Popen(
            command, cwd=stack.project, env=stack.env, stdout=file, stderr=file, start_new_session=True
        ) as process,
    ):
        try:
            yield wait_for
            process.terminate()
            process.wait(steps.TIMEOUT_S)
            with pytest.raises(ProcessLookupError):
                os.killpg(process.pid, 0)  # No child process is left.
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    assert "Traceback" not in output.read_text()


def connect_and_follow_logs(stack: Stack, instance: str, primary: str, folder: Path) -> None:
    """Check that `connect` reaches the primary, with a prompt and with a local port, and that `logs` follows it."""
    with (
        running(stack, folder / "logs", "logs", instance, "--follow", "--tail", "1") as logged,
        running(stack, folder / "forward", "connect", instance, "--port-forward", "--local-port", "0") as forwarded,
        running(stack, folder / "watch", "status", instance, "--watch", "--json") as watched,
    ):
        for container in ("server", "agent", "sentinel"):
            logged(rf"Z {instance}-\S+/{container} ")
        script = "server.log(server.LOG_WARNING, 'from a prompt') return 42"
        assert stack.valkeyctl("connect", instance, "-n", stack.namespace, "--", "EVAL", script, "0").strip() == "42"
        logged(rf"{primary}/server .*from a prompt")
        forwarded(f"Pod {primary}")
        with socket.create_connection(("127.0.0.1", int(forwarded(r"127\.0\.0\.1:(\d+)")[1])), timeout=30) as server:
            server.sendall(b"PING\r\n")
            assert server.recv(100).startswith(b"-NOAUTH")
        watched(r'(?s)"Ready".*\n.*"Ready".*\n')


def collect_report(kube: Kube, stack: Stack, instance: str, primary: str, folder: Path) -> None:
    """Check that a report has the objects, logs and statistics, but neither a key name nor a password."""
    secrets, path = passwords(kube, stack), folder / "report.tar.gz"
    script = (
        "server.call('SET', KEYS[1], 1) server.call('DEL', KEYS[1]) server.log(server.LOG_WARNING, 'leak', ARGV[1])"
    )
    stack.valkeyctl("connect", instance, "-n", stack.namespace, "--", "EVAL", script, "1", "private-key", secrets[0])
    stack.valkeyctl("report", instance, "-n", stack.namespace, "--output", str(path))
    subprocess.run(["tar", "-xf", path, "-C", folder], check=True)
    root = folder / f"{instance}-report"
    files = {str(file.relative_to(root)): file.read_text() for file in root.rglob("*") if file.is_file()}
    assert "problems.txt" not in files, files["problems.txt"]
    assert {"status.json", "objects/pods.yaml", "objects/events.yaml", f"logs/{primary}/agent.log"} <= set(files)
    assert json.loads(files["status.json"])["release"] == files["valkeyctl-version.txt"].strip()
    assert "role:master" in files[f"servers/{primary}/info-everything.txt"]
    assert "leak [redacted]" in files[f"logs/{primary}/server.log"]
    assert [name for name, text in files.items() if any(word in text for word in ("private-key", *secrets))] == []


def run_doctor(kube: Kube, stack: Stack, folder: Path) -> None:
    """Check that `doctor` accepts the documented Role, and names the permissions that a user without it lacks."""
    kubeconfig = folder / "kubeconfig"
    write_deployer_kubeconfig(kube, stack.namespace, kubeconfig)
    arguments = ("doctor", "-n", stack.namespace, "--kubeconfig", str(kubeconfig))
    assert re.search(r"ok +RBAC", stack.valkeyctl(*arguments))
    kube.delete("rolebindings", stack.namespace, DEPLOYER)
    with running(stack, folder / "doctor", *arguments) as printed:
        printed(r"(?s)error +RBAC.*pods/eviction: create")
