"""`make status` looks at the cluster that the shell means, and at the local one where the shell means none."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.unit.ci.test_examples import CHECKOUT

#: Stands in for Python: tells where the local kubeconfig is, the local platform's environment, and what it is run for.
PYTHON = """#!/bin/sh
case "$*" in
  -c*) echo "{folder}/kubeconfig" ;;
  "-m local env") echo "export KUBECONFIG={folder}/kubeconfig"; exit "${CODE:-0}" ;;
  *) echo "$* on ${KUBECONFIG:-that of kubectl}" ;;
esac
"""


def run(folder: Path, *words: str, **variables: str) -> tuple[int, str]:
    """Code and output of `make status`."""
    python = folder / "python"
    python.write_text(PYTHON.replace("{folder}", str(folder)))
    python.chmod(0o755)
    clean = {name: value for name, value in os.environ.items() if not name.startswith(("KUBE", "MAKE", "STACK"))}
    done = subprocess.run(
        ["make", "-s", "--assume-old=venv", "status", f"PY={python}", *words],
        cwd=CHECKOUT,
        env={**clean, **variables},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    return done.returncode, done.stdout.strip()


@pytest.mark.parametrize(
    ("exists", "variables", "asked"),
    [
        (True, {}, "{folder}/kubeconfig"),
        (True, {"KUBECONFIG": "/mine"}, "/mine"),
        (False, {}, "that of kubectl"),
        (False, {"KUBECONFIG": "/mine"}, "/mine"),
    ],
)
def test_the_shells_cluster_comes_first(tmp_path: Path, exists: bool, variables: dict[str, str], asked: str) -> None:  # noqa: FBT001
    if exists:
        (tmp_path / "kubeconfig").touch()
    asked = asked.replace("{folder}", str(tmp_path))
    assert run(tmp_path, **variables) == (0, f"-m valkeyctl status on {asked}")
    assert run(tmp_path, "STACK=prod", **variables) == (0, f"-m valkeyctl status --stack prod on {asked}")


def test_a_context_is_one_of_the_persons_own_kubeconfig(tmp_path: Path) -> None:
    (tmp_path / "kubeconfig").touch()
    told = "-m valkeyctl status --stack prod --context my-prod on that of kubectl"
    assert run(tmp_path, "STACK=prod", "CONTEXT=my-prod") == (0, told)


def test_it_looks_at_no_other_cluster_where_the_local_one_fails(tmp_path: Path) -> None:
    (tmp_path / "kubeconfig").touch()
    code, told = run(tmp_path, CODE="1")
    assert code != 0
    assert told == ""
