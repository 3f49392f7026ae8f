"""The GitHub Actions workflows, checked with actionlint, which is built on first use."""

import subprocess
from pathlib import Path

import pytest

from local.progress import Progress
from local.toolchain import build, golang, recipes
from tests.unit.ci.test_examples import CHECKOUT, GITHUB


@pytest.fixture(scope="module")
def actionlint() -> Path:
    """Found in the cache, or built into it."""
    progress = Progress()
    build.ensure(recipes.ACTIONLINT, golang.find(progress), progress, label="Building actionlint")
    return build.entry_of(recipes.ACTIONLINT) / "actionlint"


def lint(actionlint: Path, workflow: Path) -> subprocess.CompletedProcess[str]:
    # Without the two linters of scripts, which a machine may have or not.
    command = [actionlint, "-no-color", "-shellcheck=", "-pyflakes=", workflow]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize("workflow", [GITHUB, CHECKOUT / ".github/workflows/test.yml"], ids=["example", "own"])
def test_actionlint_accepts_the_workflow(actionlint: Path, workflow: Path) -> None:
    done = lint(actionlint, workflow)
    assert (done.returncode, done.stdout) == (0, "")


def test_actionlint_would_find_a_mistake(actionlint: Path, tmp_path: Path) -> None:
    spoilt = tmp_path / "workflow.yml"
    spoilt.write_text(GITHUB.read_text().replace("matrix.stack", "matrix.stick"))
    assert '"stick" is not defined' in lint(actionlint, spoilt).stdout
