"""Environment variables that point `pulumi` and `kubectl` at the local backend and cluster."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from shlex import quote

from . import paths
from .toolchain import plugin
from .tools import PulumiTools

PULUMI_FOLDERS = ("pulumi", "pulumi-home")
"""Subdirectories of the state directory that hold Pulumi state, which may include stacks on other clusters."""

_PROXY_VARIABLES = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")


def exports(tools: PulumiTools, api_address: str) -> dict[str, str]:
    """Return the variables to export for the local cluster. See `pulumi_exports`."""
    variables = {"KUBECONFIG": str(paths.kubeconfig()), **pulumi_exports(tools, paths.state_dir())}
    if any(os.environ.get(name) for name in _PROXY_VARIABLES):
        # The API server's address is only routable on this host, so it must bypass the proxy.
        for name in ("no_proxy", "NO_PROXY"):
            variables[name] = _prepend(api_address, os.environ.get(name, ""), separator=",")
    return variables


def pulumi_exports(tools: PulumiTools, state: Path) -> dict[str, str]:
    """Return the variables for Pulumi. Also creates the backend and installs the provider in `state`. Idempotent."""
    (state / "pulumi").mkdir(parents=True, exist_ok=True)
    plugin.install(tools.provider, state / "pulumi-home")
    return {
        # Pulumi runs the program with the first Python on PATH, which must have the project's dependencies.
        "PATH": _prepend(f"{tools.bin}", _prepend(str(Path(sys.prefix) / "bin"), os.environ.get("PATH", ""))),
        # PULUMI_HOME also stores the selected stack, so the user's own selection for this checkout is unaffected.
        "PULUMI_HOME": str(state / "pulumi-home"),
        # Skip the metadata file: if pulumi is killed while writing it, the stack becomes unreadable.
        "PULUMI_BACKEND_URL": f"file://{state / 'pulumi'}?metadata=skip",
        # The local stack has no secrets in its state. Its config file already contains the salt for the empty
        # passphrase, so creating the stack does not modify the checkout.
        "PULUMI_CONFIG_PASSPHRASE": "",
        # Suppresses the warning that the compiled provider is older than its Python package.
        "PULUMI_DEV": "true",
        "PULUMI_DISABLE_AUTOMATIC_PLUGIN_ACQUISITION": "true",
        "PULUMI_SKIP_UPDATE_CHECK": "true",
    }


def merged(variables: Mapping[str, str]) -> dict[str, str]:
    """Return this process's environment overlaid with `variables`, for a child process."""
    environment = {**os.environ, **variables}
    environment.pop("PULUMI_CONFIG_PASSPHRASE_FILE", None)  # It would override PULUMI_CONFIG_PASSPHRASE.
    return environment


def as_shell(variables: Mapping[str, str]) -> str:
    """Format the variables as shell commands for `eval`."""
    lines = [f"export {name}={quote(value)}" for name, value in variables.items()]
    return "\n".join([*lines, "unset PULUMI_CONFIG_PASSPHRASE_FILE"])


def _prepend(first: str, rest: str, separator: str = os.pathsep) -> str:
    """Put `first` at the front of a separated list and remove its other occurrences."""
    others = [part for part in rest.split(separator) if part and part != first]
    return separator.join([first, *others])
