"""The rules of the test suite. Those of tests/conftest.py are checked in a nested pytest run."""

import ast
import re
from pathlib import Path

import pytest

from tests.support.nested_pytest import run_pytest

CHECKOUT = Path(__file__).parents[2]

RECORDING_PROPERTY = """
from hypothesis import given, settings, strategies
from tests.support.budget import examples

@settings(max_examples=examples(quick=1, full=10))
@given(value=strategies.randoms(use_true_random=True))
def test_record(worker_id, value):
    with open(f"{worker_id}.txt", "a") as file:
        print(value.random(), file=file)
"""
FULL = "--hypothesis-profile=full"


@pytest.mark.slow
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
    result = run_pytest(tmp_path, source)
    assert result.returncode == pytest.ExitCode.TESTS_FAILED, result.stdout
    assert "3 failed, 1 passed, 1 error" in result.stdout
    assert "by marker" in result.stdout


@pytest.mark.slow
def test_skipped_module_fails_the_run(tmp_path: Path) -> None:
    result = run_pytest(tmp_path, "pytest.importorskip('no_such_module')")
    assert result.returncode == pytest.ExitCode.INTERRUPTED, result.stdout
    assert "skip and xfail are not allowed" in result.stdout


@pytest.mark.slow
def test_full_profile_prints_a_fresh_seed_that_replays_the_examples_of_all_workers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(name: str, *options: str) -> tuple[str, list[str]]:
        """Return the printed seed, and the examples of each worker."""
        folder = tmp_path / name
        folder.mkdir()
        result = run_pytest(folder, RECORDING_PROPERTY, FULL, *options)
        assert result.returncode == pytest.ExitCode.OK, result.stdout
        (seed,) = re.findall(r"HYPOTHESIS_SEED=(\d+)", result.stdout)
        return seed, [file.read_text() for file in folder.glob("*.txt")]

    monkeypatch.delenv("HYPOTHESIS_SEED", raising=False)
    seed, (first_worker, second_worker) = run("parallel", "-n", "2", "--dist", "each")
    assert first_worker == second_worker
    _, (fresh,) = run("fresh")
    assert fresh != first_worker
    monkeypatch.setenv("HYPOTHESIS_SEED", seed)
    assert run("replay") == (seed, [first_worker])


def imported_test_modules(source: str) -> list[str]:
    """Return the `test_*` names in the import statements of `source`."""
    # Parsing every file would take seconds.
    if not re.search(r"(?<!def )\btest_", source):
        return []
    imports = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Import | ast.ImportFrom)]
    return [name for node in imports for name in re.findall(r"\btest_\w+", ast.unparse(node))]


@pytest.mark.parametrize(
    "source",
    ["import a.test_b", "from a.test_b import c", "from a import (\n test_b as b)", "def f(): from . import test_b"],
)
def test_import_of_a_test_module_is_found_in_every_form(source: str) -> None:
    assert imported_test_modules(source) == ["test_b"]


def test_nothing_imports_a_test_module() -> None:
    files = [*CHECKOUT.glob("tests/**/*.py"), *CHECKOUT.glob("dev/**/*.py")]
    found = [f"{file}: {name}" for file in files for name in imported_test_modules(file.read_text())]
    assert found == [], "move what is shared to a support module or a conftest.py"
