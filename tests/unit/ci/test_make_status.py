"""Cluster selection of `make status`: KUBECONFIG or CONTEXT if set, otherwise the local cluster if it exists."""

import os
import subprocess
from pathlib import Path

from tests.unit.ci.pipelines import CHECKOUT

#: A fake `python` that prints the local kubeconfig path, the local environment, or its arguments and KUBECONFIG.
FAKE_PYTHON = """#!/bin/sh
case "$*" in
  -c*) echo "{folder}/kubeconfig" ;;
  "-m dev.local env") echo "export KUBECONFIG={folder}/kubeconfig"; exit "${CODE:-0}" ;;
  *) echo "$* on ${KUBECONFIG:-default kubeconfig}" ;;
esac
"""


def run(folder: Path, *arguments: str, **variables: str) -> tuple[int, str]:
    """Run `make status`, and return its exit code and stdout."""
    python = folder / "python"
    python.write_text(FAKE_PYTHON.replace("{folder}", str(folder)))
    python.chmod(0o755)
    clean = {name: value for name, value in os.environ.items() if not name.startswith(("KUBE", "MAKE", "STACK"))}
    result = subprocess.run(
        ["make", "-s", "--assume-old=venv", "status", f"PY={python}", *arguments],
        cwd=CHECKOUT,
        env={**clean, **variables},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    return result.returncode, result.stdout.strip()


def test_kubeconfig_variable_and_context_take_precedence_over_local_cluster(tmp_path: Path) -> None:
    status = "-m valkeyctl status"
    assert run(tmp_path) == (0, f"{status} on default kubeconfig")
    (tmp_path / "kubeconfig").touch()
    assert run(tmp_path, "STACK=prod") == (0, f"{status} --stack prod on {tmp_path}/kubeconfig")
    assert run(tmp_path, KUBECONFIG="/mine") == (0, f"{status} on /mine")
    assert run(tmp_path, "CONTEXT=my-prod") == (0, f"{status} --context my-prod on default kubeconfig")


def test_local_env_failure_does_not_fall_back_to_another_cluster(tmp_path: Path) -> None:
    (tmp_path / "kubeconfig").touch()
    code, output = run(tmp_path, CODE="1")
    assert code != 0
    assert output == ""
