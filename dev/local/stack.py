"""`pulumi up` and `pulumi destroy` for a stack in the local backend.

This module does not import the product. It runs the same commands as a user would, in the environment that `make env`
prints. Every `environment` argument is a complete process environment (see `environment.merged`).
"""

import json
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .errors import LocalError
from .progress import Progress

CHECKOUT = Path(__file__).resolve().parents[2]
UP_TIMEOUT_S = 900.0
DESTROY_TIMEOUT_S = 300.0


def up(stack: str, environment: Mapping[str, str], progress: Progress) -> None:
    """Create the stack if needed and run `pulumi up`. Idempotent; resumes an interrupted update.

    Raises LocalError if pulumi fails or exceeds UP_TIMEOUT_S.
    """
    _pulumi(["stack", "select", "--create", stack], environment, timeout_s=60, quiet=True)
    if _is_locked(stack, environment):
        # A killed pulumi leaves its lock in the file backend. The caller holds the cluster's command lock, so no other
        # `python -m dev.local` command owns it.
        progress.log(f"The last update of stack {stack} was interrupted; releasing its lock and resuming")
        _pulumi(["cancel", "--yes", stack], environment, timeout_s=60, quiet=True)
    _update("up", stack, environment, progress, timeout_s=UP_TIMEOUT_S)


def destroy(stack: str, environment: Mapping[str, str], progress: Progress) -> None:
    """Run `pulumi destroy` if the stack exists. Idempotent.

    Raises LocalError if pulumi fails or exceeds DESTROY_TIMEOUT_S.
    """
    if stack not in _list_stacks(environment):
        return
    if _is_locked(stack, environment):
        _pulumi(["cancel", "--yes", stack], environment, timeout_s=60, quiet=True)
    _update("destroy", stack, environment, progress, timeout_s=DESTROY_TIMEOUT_S)


def forget(stack: str, environment: Mapping[str, str], progress: Progress) -> None:
    """Remove the state of a stack after its cluster was deleted, keeping its config file. Idempotent."""
    if stack in _list_stacks(environment):
        progress.log(f"Removing the state of stack {stack}: its resources were deleted with the previous cluster")
        _pulumi(["stack", "rm", "--force", "--preserve-config", "--yes", stack], environment, timeout_s=60, quiet=True)


def other_stacks(stack: str, backend: Path) -> list[str]:
    """Return the names of all stacks in the file backend except `stack`. Does not need the pulumi binary."""
    return sorted({path.stem for path in (backend / ".pulumi" / "stacks").glob("*/*.json")} - {stack})


def print_status(stack: str, instances: Mapping[str, Any], environment: Mapping[str, str]) -> None:
    """Run `valkeyctl status` for the `instances` in the stack's outputs. A failure is printed, not raised.

    On a shared cluster, other namespaces can have stacks of the same name.
    """
    for namespace in sorted({instance["namespace"] for instance in instances.values()}):
        command = [sys.executable, "-m", "valkeyctl", "status", "--stack", stack, "--namespace", namespace]
        subprocess.run(command, cwd=CHECKOUT, env=dict(environment), check=False)


def outputs(stack: str, environment: Mapping[str, str]) -> dict[str, Any]:
    """Return the stack's outputs. Raises LocalError."""
    return json.loads(_pulumi(["stack", "output", "--json", "--stack", stack], environment, timeout_s=60, quiet=True))


def _update(verb: str, stack: str, environment: Mapping[str, str], progress: Progress, *, timeout_s: float) -> None:
    """Run `pulumi up` or `pulumi destroy`, with Pulumi's live display on a terminal.

    Elsewhere, Pulumi prints a line for each change of each resource's status. Only a failure shows those.
    """
    progress.log(f"pulumi {verb} of stack {stack} …")
    arguments = [verb, "--yes", "--skip-preview", "--suppress-outputs", "--stack", stack]
    output = _pulumi(arguments, environment, timeout_s=timeout_s, quiet=not sys.stdout.isatty())
    summary = re.search(r"^(Diagnostics|Resources):$", output, re.MULTILINE)
    print(output[summary.start() :] if summary else output, end="", flush=True)


def _list_stacks(environment: Mapping[str, str]) -> list[str]:
    listed = json.loads(_pulumi(["stack", "ls", "--json"], environment, timeout_s=60, quiet=True))
    # Depending on its layout, a file backend lists stacks as organization/project/stack or by the bare name.
    return [str(entry["name"]).rsplit("/", 1)[-1] for entry in listed]


def _is_locked(stack: str, environment: Mapping[str, str]) -> bool:
    """Return whether the file backend has a lock file for the stack."""
    url = environment.get("PULUMI_BACKEND_URL", "")
    if not url.startswith("file://"):
        return False
    locks = Path(url.removeprefix("file://").partition("?")[0]) / ".pulumi" / "locks"
    return any(path.is_file() and f"/{stack}/" in f"{path}" for path in locks.rglob("*.json"))


def _pulumi(arguments: list[str], environment: Mapping[str, str], *, timeout_s: float, quiet: bool = False) -> str:
    command = ["pulumi", *arguments]
    if quiet:
        command.append("--non-interactive")
    try:
        result = subprocess.run(
            command,
            cwd=CHECKOUT,
            env=dict(environment),
            timeout=timeout_s,
            check=False,
            text=True,
            capture_output=quiet,
        )
    except subprocess.TimeoutExpired as error:
        raise LocalError(
            f"`{' '.join(command)}` timed out after {timeout_s:.0f} s",
            cause=(error.stdout or b"").decode(errors="replace").strip(),
            fix="run the command again to resume",
        ) from error
    if result.returncode:
        cause = f"{result.stdout}{result.stderr}".strip() if quiet else "see the output of pulumi above"
        raise LocalError(f"`{' '.join(command)}` exited with code {result.returncode}", cause=cause)
    return result.stdout or ""
