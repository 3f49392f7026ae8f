"""The environment variables that point pulumi and kubectl at the local cluster, as `make env` exports them."""

import os
import subprocess
import sys
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from valkey_components.config.versions import DEFAULT_VERSION

CHECKOUT = Path(__file__).resolve().parents[3]
#: The minor version of Valkey on which the tests run, unless they name another. `TEST_VALKEY_VERSIONS` selects it.
VERSION = os.environ.get("TEST_VALKEY_VERSIONS", DEFAULT_VERSION).split()[0]


def version_keys(spec: Mapping[str, object]) -> dict[str, str]:
    """Return the keys that select `VERSION` in a spec. It needs none for the default, or if it has an image."""
    return {} if VERSION == DEFAULT_VERSION or spec.get("image") else {"version": VERSION}


@cache
def environment() -> dict[str, str]:
    """Return this process's environment plus the exports of `python -m dev.local env`.

    Raises RuntimeError if the local cluster does not exist.
    """
    exports = subprocess.run(
        [sys.executable, "-m", "dev.local", "env"],
        cwd=CHECKOUT,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    if exports.returncode:
        raise RuntimeError(f"No local cluster: {exports.stderr.strip()}\nRun `make up` to create it.")
    # The exports are shell syntax, so let a shell evaluate them.
    script = f"{exports.stdout}\nexec env -0"
    output = subprocess.run(["bash", "-ceu", script], capture_output=True, text=True, check=True, timeout=60).stdout
    variables = dict(line.split("=", 1) for line in output.split("\0") if "=" in line)
    # Each test sets its own backend, passphrase and stack.
    for name in ("PULUMI_BACKEND_URL", "PULUMI_CONFIG_PASSPHRASE", "PULUMI_CONFIG_PASSPHRASE_FILE", "PULUMI_STACK"):
        variables.pop(name, None)
    # pulumi and kubectl are short-lived, so less frequent garbage collection saves CPU time.
    return {**os.environ, "GOGC": "400", **variables}
