"""The write of a `slots` map to the stack config, through the Pulumi CLI, which keeps the file's comments."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Mapping
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import one_line


class InstanceConfig:
    """An instance's entry in the config of the stack that owns it. The methods raise ValkeyctlError."""

    def __init__(self, instance: str, owner: str) -> None:
        """Read the entry. `owner` is `<organization>/<project>/<stack>/<instance>`."""
        self.stack, self._path = owner.rpartition("/")[0], f"valkey:instances.{instance}"
        if not self.stack:
            raise ValkeyctlError("no stack owns the instance", where=instance, remedy="Omit `--set-config`.")
        spec: dict[str, Any] = json.loads(self._pulumi("get", self._path, "--json")).get("objectValue") or {}
        self._shards = set[str](spec.get("slots") or ())

    def set_slots(self, slots: Mapping[str, str]) -> None:
        """Replace `slots`, and set `shards` to match. Idempotent.

        Old entries are removed last. An interruption then leaves a map that the preview rejects, whereas a missing map
        would make `pulumi up` migrate to an even layout.
        """
        values = {"shards": len(slots), **{f'slots["{shard}"]': owned for shard, owned in slots.items()}}
        self._pulumi("set-all", *(f"--plaintext={self._path}.{key}={value}" for key, value in values.items()))
        if stale := sorted(self._shards - set(slots)):
            self._pulumi("rm-all", *(f'{self._path}.slots["{shard}"]' for shard in stale))

    def _pulumi(self, command: str, *arguments: str) -> str:
        program = shutil.which("pulumi")
        if program is None:
            raise ValkeyctlError("pulumi is not on PATH", remedy="Install it, or omit `--set-config`.")
        options = ("--path", "--non-interactive", f"--stack={self.stack}")
        result = subprocess.run(
            [program, "config", command, *options, *arguments], capture_output=True, text=True, check=False
        )
        if result.returncode:
            raise ValkeyctlError(
                f"`pulumi config {command}` failed for {self._path} in stack {self.stack}",
                cause=one_line(result.stderr).removeprefix("error: "),
                remedy="Run the command in the project's folder, with the environment of `pulumi up`. If your own "
                "program creates the instance, omit `--set-config`, and pass the map to it as `slots`.",
            )
        return result.stdout
