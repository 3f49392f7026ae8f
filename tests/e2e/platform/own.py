"""A separate local cluster for tests that must not disturb the shared one."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from local.cluster.layout import Layout
from tests.e2e.harness.environment import CHECKOUT, environment
from tests.e2e.platform.host import remains
from tests.e2e.platform.platform import Ran, local, variables

# The delays after which `local up` is interrupted, in seconds.
MOMENTS_S = (0.4, 0.8, 1.6, 3.2)


class Own:
    """A local cluster with its own state directory, isolated from the shared cluster."""

    def __init__(self, state: Path) -> None:
        self.state = state
        self.folder = state / "valkey-local"

    def run(self, *arguments: str) -> Ran:
        return local(*arguments, state=self.state)

    def up(self) -> Ran:
        result = self.run("up")
        assert result.code == 0, result.err
        status = self.run("status")
        assert status.code == 0, status.out
        return result

    def down(self) -> None:
        result = self.run("down")
        assert result.code == 0, result.err

    @property
    def identity(self) -> str:
        return Layout(self.folder).id

    @property
    def device(self) -> str:
        return self.identity.replace("valkey-local", "vk")

    def remains(self) -> list[str]:
        return remains(self.state, self.identity)

    def start(self, command: str) -> "subprocess.Popen[str]":
        return subprocess.Popen(
            [sys.executable, "-m", "local", command],
            cwd=CHECKOUT,
            env=variables(self.state),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def kubectl(self, *arguments: str) -> str:
        command = ["kubectl", "--kubeconfig", str(self.folder / "kubeconfig"), *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=True, env=environment()).stdout


@contextmanager
def owned(folder: Path) -> Generator[Own]:
    """Provide a separate cluster. Afterward, tear it down and assert that nothing remains."""
    cluster = Own(folder / "state")
    yield cluster
    cluster.down()
    assert cluster.remains() == []


def interrupt(process: "subprocess.Popen[str]", after_s: float) -> None:
    """Send SIGKILL to a command's process group after `after_s` seconds."""
    time.sleep(after_s)
    os.killpg(process.pid, signal.SIGKILL)
    process.communicate()
