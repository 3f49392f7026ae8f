"""Temporary Pulumi projects and stacks, and control of the pulumi processes that run on them.

Each test runs the program from its own directory, because Pulumi writes stack config files into the project and
tests must not modify the checkout.
"""

import atexit
import compileall
import json
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import yaml

from tests.e2e.harness.environment import CHECKOUT, environment
from tests.e2e.harness.events import EventLog
from tests.e2e.harness.processes import all_processes, command_line, descendants, session_of
from tests.releases.upgrade_steps import downgraded, upgraded
from tests.support.consent import new_code
from tests.support.package import isolated_python_path
from valkeyctl.kube.records.compatibility import is_newer
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.version import VERSION

#: Only ends a command that is stuck. Two deployments that share two slow cores can need minutes for an ordinary update.
UP_TIMEOUT_S = 600.0
CONTEXT = "valkey-local"
PROVIDER = "pulumi.dynamic"
"""A substring of the command line of the process that hosts the dynamic providers."""
PACKAGES = ("valkey_components", "valkeyctl")
_PACKAGES_OF_ANY_RELEASE = (*PACKAGES, "components")
"""Releases up to 0.2 have `components` in place of `valkey_components`."""
PROGRAM_FILES = ("Pulumi.yaml", "__main__.py", "settings.py")
"""The program's files at the top of a checkout. Only releases up to 0.3 have `settings.py` there."""
SHORT_WAIT = {"rollout": {"minReadySeconds": 1}}
"""The defaults of a test's stack. The wait for a new Pod stays on, but only `tests/e2e/rollouts` pays for all of it."""


@cache
def sources(checkout: Path = CHECKOUT) -> Path:
    """Copy the program once per test process, so that edits to the checkout do not affect a running test."""
    folder = Path(tempfile.mkdtemp(prefix="valkey-e2e-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    # Releases up to 0.3 have their packages at the top.
    source_root = checkout / "components" if (checkout / "components" / "valkeyctl").exists() else checkout
    for name in _PACKAGES_OF_ANY_RELEASE:
        if (source_root / name).exists():
            shutil.copytree(source_root / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    _copy_program_files(checkout, folder)
    # Compile once here, because the pulumi runs may not be allowed to write bytecode.
    assert compileall.compile_dir(folder, quiet=2)
    return folder


def use_checkout(project: Path, checkout: Path) -> None:
    """Give a project the program of `checkout`. Packages are symlinked, and files that Pulumi may modify are copied."""
    for name in _PACKAGES_OF_ANY_RELEASE:
        (project / name).unlink(missing_ok=True)
        if (sources(checkout) / name).exists():
            (project / name).symlink_to(sources(checkout) / name)
    _copy_program_files(sources(checkout), project)


def _version_of(project: Path) -> str:
    """Return the version of the packages in a project. A program of a test's own runs the current ones."""
    file = project / "valkeyctl" / "version.py"
    return runpy.run_path(str(file))["VERSION"] if file.exists() else VERSION


def _copy_program_files(source: Path, target: Path) -> None:
    for name in PROGRAM_FILES:
        if (source / name).exists():
            shutil.copy(source / name, target)


def create_project(folder: Path, main: str | None = None, checkout: Path = CHECKOUT) -> Path:
    """Create a Pulumi project in `folder`, with the checkout's program or with `main` as its `__main__.py`."""
    (folder / "stacks").mkdir(parents=True)
    if main is None:
        use_checkout(folder, checkout)
    else:
        project = {**yaml.safe_load((CHECKOUT / "Pulumi.yaml").read_text()), "name": "other", "config": {}}
        (folder / "Pulumi.yaml").write_text(yaml.safe_dump(project))
        (folder / "__main__.py").write_text(main)
        (folder / "components.py").write_text('NAME = "cache"\n')
    return folder


@dataclass(frozen=True)
class Result:
    """The outcome of a pulumi command. `output` combines stdout and stderr, and `log` holds the engine events."""

    arguments: tuple[str, ...]
    code: int
    output: str
    seconds: float
    log: EventLog

    def changes(self) -> dict[str, str]:
        """Return the operation per resource, omitting `same`."""
        return {name: op for name, op in self.log.operations().items() if op != "same"}

    def assert_no_own_traceback(self) -> None:
        """Assert that no provider printed a traceback, and the program only if the engine stopped it.

        After a failed step, the engine fails the program's pending requests and sends SIGINT. The SDK may report either
        with a traceback (ADR 5).
        """
        assert "pulumi/dynamic/__main__.py" not in self.output, self.output
        stopped = re.search("KeyboardInterrupt|Exception: .*(context canceled|monitor has terminated)", self.output)
        assert stopped or "Traceback" not in self.output, self.output


class PulumiError(AssertionError):
    """An unexpected outcome of a pulumi command. The message includes the command's output."""


class Running:
    """A pulumi command that runs in the background, in its own session."""

    def __init__(self, command: Sequence[str], folder: Path, env: Mapping[str, str], scratch: Path) -> None:
        self.arguments = tuple(command[1:])
        self.log = EventLog(scratch.with_suffix(".events"))
        self._file = scratch.with_suffix(".out")
        self._started = time.monotonic()
        with self._file.open("wb") as out:
            self.process = subprocess.Popen(
                [*command, "--event-log", str(self.log.path)] if _supports_event_log(command) else list(command),
                cwd=folder,
                env=dict(env),
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def until(self, wanted: Callable[[str], bool], *, timeout_s: float = UP_TIMEOUT_S) -> str:
        """Wait for a mark (see `events`) that `wanted` accepts, and return it.

        Raises PulumiError on exit or timeout.
        """
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            exited = self.process.poll() is not None
            for mark in self.log.read():
                if wanted(mark.text):
                    return mark.text
            if exited:
                break
            time.sleep(0.01)
        marks = [mark.text for mark in self.log.marks]
        raise PulumiError(
            f"`pulumi {' '.join(self.arguments)}` did not reach the expected mark; it reached {marks}\n{self.output()}"
        )

    def output(self) -> str:
        return self._file.read_text(errors="replace")

    def finish(self, *, timeout_s: float = UP_TIMEOUT_S) -> Result:
        """Wait for the command to exit.

        At `timeout_s` after its start, kill it and its plugins and raise PulumiError.
        """
        deadline = self._started + timeout_s
        while self.process.poll() is None and time.monotonic() < deadline:
            self.log.read()
            time.sleep(0.02)
        if self.process.poll() is None:
            self.kill_all()
            raise PulumiError(
                f"`pulumi {' '.join(self.arguments)}` took longer than {timeout_s:.0f} s\n{self.output()}"
            )
        self.log.read()
        seconds = time.monotonic() - self._started
        return Result(self.arguments, self.process.returncode, self.output(), seconds, self.log)

    def kill(self) -> None:
        """Send SIGKILL to the pulumi process only, which orphans its plugins as a crash does."""
        self.process.kill()
        self.process.wait(timeout=10)
        self.log.read()

    def kill_provider(self, *, timeout_s: float = 30) -> None:
        """Wait for the dynamic provider processes and send them SIGKILL. Raises PulumiError if none appears.

        From the second `pulumi up` on there are two such processes, one of them idle.
        """
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline and self.process.poll() is None:
            found = [pid for pid in descendants(self.process.pid) if PROVIDER in command_line(pid)]
            for pid in found:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            if found:
                return
            time.sleep(0.02)
        raise PulumiError(f"no provider process to kill\n{self.output()}")

    def kill_all(self) -> None:
        """Send SIGKILL to the pulumi process and all its descendants. Safe to call after it has exited."""
        for pid in [*descendants(self.process.pid), self.process.pid]:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
        self.process.wait(timeout=10)


class Stack:
    """A Pulumi stack with its own file backend."""

    def __init__(self, project: Path, name: str, *, backend: Path, namespace: str) -> None:
        backend.mkdir(parents=True, exist_ok=True)
        self.project, self.name, self.namespace, self.backend = project, name, namespace, backend
        self.env = {
            **environment(),
            # Skip the attribute files. Pulumi writes them in place, so a kill can leave the state unreadable.
            "PULUMI_BACKEND_URL": f"file://{backend}?metadata=skip",
            "PULUMI_CONFIG_PASSPHRASE": "a passphrase for tests",
            "PULUMI_DEBUG_COMMANDS": "true",  # enables --event-log
            "PULUMI_SKIP_UPDATE_CHECK": "true",
            "PYTHONPATH": isolated_python_path(),
        }
        self.results: list[Result] = []
        self._running: list[Running] = []

    @property
    def config_file(self) -> Path:
        return self.project / "stacks" / f"Pulumi.{self.name}.yaml"

    def init(self) -> None:
        """Create the stack, without resources."""
        self.run("stack", "init", self.name, stack=False)

    def configure(self, instances: Mapping[str, Any], **more: Any) -> None:
        """Replace the stack config with `instances` and the default `kubernetes` section. `more` overrides keys."""
        kubernetes = {"context": CONTEXT, "namespace": self.namespace}
        document: dict[str, Any] = yaml.safe_load(self.config_file.read_text()) if self.config_file.exists() else {}
        values = {"kubernetes": kubernetes, "instances": dict(instances), **more}
        if (self.project / PACKAGES[0]).resolve().parent == sources():  # An earlier release lacks the key.
            values["defaults"] = SHORT_WAIT | (values.get("defaults") or {})
        document["config"] = {f"valkey:{key}": value for key, value in values.items() if value is not None}
        self._save(document)

    def switch_to(self, checkout: Path) -> None:
        """Run the program of `checkout` from now on, in its `.venv` if any, with the stack config that it needs."""
        use_checkout(self.project, checkout)
        self.env["PATH"] = os.pathsep.join((str(checkout / ".venv" / "bin"), environment()["PATH"]))
        document: dict[str, Any] = yaml.safe_load(self.config_file.read_text())
        self._save({**document, "config": upgraded(document["config"])})

    def _save(self, document: dict[str, Any]) -> None:
        """Write the stack file, without the values that the project's release does not know yet."""
        if is_newer("0.9", _version_of(self.project)):
            document = {**document, "config": downgraded(document["config"])}
        self.config_file.write_text(yaml.safe_dump(document))

    def change(self, instance: str, config: Mapping[str, Any]) -> None:
        """Replace the spec of one instance in the stack config, and keep the other instances."""
        document: dict[str, Any] = yaml.safe_load(self.config_file.read_text())
        document["config"]["valkey:instances"][instance] = dict(config)
        self._save(document)

    def spec(self, instance: str) -> dict[str, Any]:
        """Return the spec of an instance as it is in the stack config."""
        return yaml.safe_load(self.config_file.read_text())["config"]["valkey:instances"][instance]

    def merge(self, instance: str, **changes: Any) -> None:
        """Set top-level keys in the spec of an instance and keep its other keys. None removes a key."""
        merged = {**self.spec(instance), **changes}
        self.change(instance, {key: value for key, value in merged.items() if value is not None})

    def code(self, instance: str, loss: Loss = Loss.LOST_DATA) -> str:
        """Return an unused value of `allowDataLoss` for a loss without a subject, which saves a preview."""
        owner = f"organization/valkey/{self.name}/{instance}"
        return new_code(loss, owner=owner, namespace=self.namespace, instance=instance)

    def start(self, *arguments: str, stack: bool = True, env: Mapping[str, str] | None = None) -> Running:
        """Start a pulumi command in the background."""
        command = ["pulumi", *arguments, "--non-interactive", "--color", "never"]
        if stack:
            command += ["--stack", self.name]
        scratch = self.backend.parent / f"{self.backend.name}-{len(self._running):02d}-{arguments[0]}"
        running = Running(command, self.project, {**self.env, **(env or {})}, scratch)
        self._running.append(running)
        return running

    def run(
        self, *arguments: str, expect: int | None = 0, stack: bool = True, timeout_s: float = UP_TIMEOUT_S, **env: str
    ) -> Result:
        """Run a pulumi command to completion, and check its exit code as `finish` does."""
        return self.finish(self.start(*arguments, stack=stack, env=env), expect=expect, timeout_s=timeout_s)

    def finish(self, running: Running, *, expect: int | None = 0, timeout_s: float = UP_TIMEOUT_S) -> Result:
        """Wait for a started command. Raises PulumiError unless the exit code is `expect` (-1: nonzero, None: any)."""
        result = running.finish(timeout_s=timeout_s)
        self.results.append(result)
        unexpected = result.code == 0 if expect == -1 else expect is not None and result.code != expect
        if unexpected:
            command = f"`pulumi {' '.join(result.arguments)}`"
            raise PulumiError(f"{command} exited with {result.code} after {result.seconds:.1f} s\n{result.output}")
        return result

    def up(self, *options: str, expect: int | None = 0, timeout_s: float = UP_TIMEOUT_S) -> Result:
        return self.run("up", "--yes", "--skip-preview", *options, expect=expect, timeout_s=timeout_s)

    def destroy(self, *options: str, expect: int | None = 0, timeout_s: float = UP_TIMEOUT_S) -> Result:
        return self.run("destroy", "--yes", "--skip-preview", *options, expect=expect, timeout_s=timeout_s)

    def cancel(self) -> Result:
        """Run `pulumi cancel` to release the backend lock, which is the documented step after a killed update."""
        return self.run("cancel", "--yes", stack=True)

    def valkeyctl(self, *arguments: str, timeout_s: float = UP_TIMEOUT_S) -> str:
        """Run `python -m valkeyctl` and return its stdout. Raises PulumiError if it fails."""
        result = subprocess.run(
            [sys.executable, "-m", "valkeyctl", *arguments],
            cwd=self.project,
            env=self.env,
            capture_output=True,
            text=True,
            check=False,
            timeout=timeout_s,
        )
        if result.returncode:
            raise PulumiError(f"valkeyctl {' '.join(arguments)} exited with {result.returncode}: {result.stderr}")
        return result.stdout

    def outputs(self) -> dict[str, Any]:
        return json.loads(self.run("stack", "output", "--json").output)

    def export(self) -> dict[str, Any]:
        return json.loads(self.run("stack", "export").output)

    def resources(self) -> list[dict[str, Any]]:
        """Return the resources in the stack's state."""
        return self.export()["deployment"].get("resources", [])

    def close(self) -> None:
        """Kill all remaining processes that this stack started, including orphaned plugins."""
        for running in self._running:
            if running.process.poll() is None:
                running.kill_all()
        for pid in all_processes():
            # Orphaned plugins have a new parent, but keep the session ID of their pulumi process.
            if session_of(pid) in {running.process.pid for running in self._running}:
                try:
                    os.kill(pid, signal.SIGKILL)
                except ProcessLookupError:
                    continue


def _supports_event_log(command: Sequence[str]) -> bool:
    return command[1] in ("up", "preview", "refresh", "destroy")
