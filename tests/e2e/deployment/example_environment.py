"""The example stacks, deployed to the local cluster with the commands of the example pipelines."""

import json
import re
import shutil
import subprocess
from dataclasses import dataclass
from typing import Any

from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.program import CONTEXT, Stack
from tests.e2e.harness.sandbox import Sandbox
from tests.unit.ci.pipelines import github_commands, gitlab_commands
from tests.unit.policies.stack_files import Config, config_of


@dataclass(frozen=True)
class StepResult:
    code: int
    output: str

    @property
    def flattened(self) -> str:
        """The output with all whitespace collapsed, to undo the display's wrapping."""
        return re.sub(r"\s+", " ", self.output)


class Environment:
    """An example stack, pointed at the local cluster, with a copy of the policy pack in its project."""

    def __init__(self, sandbox: Sandbox, name: str) -> None:
        self.name, self.config = name, config_of(name)
        self.stack: Stack = sandbox.stack(name)
        shutil.copytree(
            CHECKOUT / "policies", self.stack.project / "policies", ignore=shutil.ignore_patterns("__pycache__")
        )
        self.config["valkey:kubernetes"] = {"context": CONTEXT, "namespace": sandbox.namespace}

    def declare(self, config: Config) -> None:
        values = {key.removeprefix("valkey:"): value for key, value in config.items() if key.startswith("valkey:")}
        self.stack.configure(values.pop("instances"), **values)
        for key, value in config.items():
            if not key.startswith("valkey:"):
                self.stack.run("config", "set", "--plaintext", key, value)

    def approve(self, storage_class: str) -> None:
        """Make `storage_class` the approved StorageClass in the profile."""
        self._change("approved-storage-classes", classes=[storage_class])

    def limit_slots(self, slots: int) -> None:
        """Set the profile's limit on slots migrated per update."""
        self._change("slots-moved", maxSlots=slots)

    def ci(self, step: str) -> StepResult:
        """Run a step of the CI examples, after checking that both examples use the same command."""
        command = github_commands()[step]
        assert gitlab_commands()[step] == command
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", command],
            cwd=self.stack.project,
            env={**self.stack.env, "STACK": self.name},
            capture_output=True,
            text=True,
            check=False,
            timeout=240,
        )
        return StepResult(done.returncode, done.stdout + done.stderr)

    def _change(self, rule: str, **params: Any) -> None:
        profile = self.stack.project / "policies" / "profiles" / f"{self.name}.json"
        rules = json.loads(profile.read_text())
        rules[rule] |= params
        profile.write_text(json.dumps(rules))
