"""The GitHub Actions workflows, checked with actionlint, which is built on first use."""

import subprocess
from pathlib import Path

import pytest

from dev.local.progress import Progress
from dev.local.toolchain import build, golang, recipes
from tests.unit.ci.pipelines import CHECKOUT, GITHUB


@pytest.fixture(scope="module")
def actionlint() -> Path:
    """Return the path of actionlint, and build it if it is not cached."""
    progress = Progress()
    build.ensure(recipes.ACTIONLINT, golang.find(progress), progress, label="Building actionlint")
    return build.entry_of(recipes.ACTIONLINT) / "actionlint"


def lint(actionlint: Path, workflow: Path) -> subprocess.CompletedProcess[str]:
    # Disable shellcheck and pyflakes, so that the result does not depend on whether they are installed.
    command = [actionlint, "-no-color", "-shellcheck=", "-pyflakes=", workflow]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize(
    "workflow", [GITHUB, *sorted(CHECKOUT.glob(".github/workflows/*"))], ids=lambda path: path.name
)
def test_actionlint_accepts_the_workflow(actionlint: Path, workflow: Path) -> None:
    result = lint(actionlint, workflow)
    assert (result.returncode, result.stdout) == (0, "")
