"""The rules of tests/conftest.py, checked in a nested pytest run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[2]
TIMEOUT_S = 240

PROPERTY = """
from hypothesis import HealthCheck, settings
from tests.budget import examples

def test_settings():
    own = settings(max_examples=examples(quick=3, full=30))
    assert (own.derandomize, own.database, own.deadline) == (True, None, None)
    assert HealthCheck.too_slow in own.suppress_health_check
    assert own.max_examples == {expected}
"""


def run_pytest(folder: Path, source: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run `source` as a test module, beside one passing test, under the suite's conftest.py."""
    (folder / "conftest.py").write_text((CHECKOUT / "tests" / "conftest.py").read_text())
    (folder / "test_passing.py").write_text("def test_passing(): pass\n")
    (folder / "test_subject.py").write_text(f"import pytest\n{source}\n")
    # The outer run may be an xdist worker.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *options],
        cwd=folder,
        env=environment | {"PYTHONPATH": str(CHECKOUT)},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def test_skipped_and_xfailed_tests_fail_the_run(tmp_path: Path) -> None:
    source = """
@pytest.mark.skip(reason="by marker")
def test_skip_marker(): pass
def test_skip_call(): pytest.skip("by call")
@pytest.mark.xfail
def test_xfail(): assert False
@pytest.mark.xfail
def test_xpass(): pass
"""
    done = run_pytest(tmp_path, source)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout
    assert "3 failed, 1 passed, 1 error" in done.stdout
    assert "by marker" in done.stdout


def test_a_skipped_module_fails_the_run(tmp_path: Path) -> None:
    done = run_pytest(tmp_path, "pytest.importorskip('no_such_module')")
    assert done.returncode == pytest.ExitCode.INTERRUPTED, done.stdout
    assert "skip and xfail are not allowed" in done.stdout


@pytest.mark.parametrize(("options", "expected"), [((), 3), (("--hypothesis-profile=full",), 30)])
def test_hypothesis_profiles_are_deterministic(tmp_path: Path, options: tuple[str, ...], expected: int) -> None:
    done = run_pytest(tmp_path, PROPERTY.format(expected=expected), *options)
    assert done.returncode == pytest.ExitCode.OK, done.stdout
