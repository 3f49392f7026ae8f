"""The container of a dry-run Job, run as a local process with a real valkey-server."""

import fcntl
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from dev.local.toolchain.servers import cli
from tests.dataplane.servers import binary
from tests.unit.kube.fake_api import Object
from tests.unit.operations.fake_dry_run_node import Status, ended


def real_server(version: str, folder: Path) -> Status:
    """Return a function that runs the container and returns its status, with the end of its output on failure."""
    tools = folder / "bin"
    tools.mkdir()
    (tools / "valkey-server").symlink_to(binary(version))
    (tools / "valkey-cli").symlink_to(cli(version))

    def run(spec: Object) -> Object:
        container = spec["containers"][0]
        env = {variable["name"]: _unescape_dollars(variable["value"]) for variable in container["env"]}
        workdir = folder / "dry-run"
        workdir.mkdir()
        _link_utilities(container["command"], tools)
        # Unlike Pods, these processes share a network. Every server without a client port uses cluster bus port 10000,
        # so only one may run at a time.
        with (Path(tempfile.gettempdir()) / f"valkey-dry-run-{os.geteuid()}.lock").open("w") as lock_file:
            fcntl.flock(lock_file, fcntl.LOCK_EX)
            result = subprocess.run(
                [_unescape_dollars(argument) for argument in container["command"]],
                cwd=workdir,
                env={"PATH": str(tools), **env},
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=20,
                check=False,
            )
        return ended(result.returncode, result.stdout[-2048:] if result.returncode else "")

    return run


def _link_utilities(command: list[str], tools: Path) -> None:
    """Link the host's programs that `command` names into `tools`, except a Valkey that the host has installed."""
    # The launchers of the unpacked servers call readlink.
    for word in {"readlink", *re.findall(r"[\w-]+", " ".join(command))}:
        if not word.startswith(("valkey-", "redis-")) and (program := shutil.which(word)):
            (tools / word).symlink_to(program)


def _unescape_dollars(text: str) -> str:
    return text.replace("$$", "$")
