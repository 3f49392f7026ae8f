"""The container of a dry-run Job, run as a local process with a real valkey-server."""

import fcntl
import os
import subprocess
import tempfile
from pathlib import Path

from tests.dataplane.servers import binary
from tests.unit.kube.fake_api import Object
from tests.unit.operations.fake_dry_run_node import Status, ended


def real_server(line: str, folder: Path) -> Status:
    """Runs the container as a kubelet would, and tells how it ended, with its last lines where it failed."""
    tools = folder / "bin"
    tools.mkdir()
    (tools / "valkey-server").symlink_to(binary(line))
    (tools / "valkey-cli").symlink_to(binary("8.1").with_name("valkey-cli"))

    def run(spec: Object) -> Object:
        container = spec["containers"][0]
        given = {one["name"]: _as_kubernetes_reads(one["value"]) for one in container["env"]}
        where = folder / "trial"
        where.mkdir()
        # A Pod has its ports to itself. Here all servers without a client port share that of the cluster's bus, 10000.
        with (Path(tempfile.gettempdir()) / "valkey-trial.lock").open("w") as turn:
            fcntl.flock(turn, fcntl.LOCK_EX)
            done = subprocess.run(
                [_as_kubernetes_reads(word) for word in container["command"]],
                cwd=where,
                env={"PATH": f"{tools}:{os.environ['PATH']}", **given},
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=20,
                check=False,
            )
        return ended(done.returncode, done.stdout[-2048:] if done.returncode else "")

    return run


def _as_kubernetes_reads(text: str) -> str:
    return text.replace("$$", "$")
