"""The Makefile's test suites: coverage of all test files, and selection with PART."""

import os
import shlex
import subprocess
from pathlib import Path

CHECKOUT = Path(__file__).parents[3]


def make(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `make --dry-run` without inheriting flags and variables from a parent make."""
    command = ["make", "--dry-run", *arguments]
    env = {"PATH": os.environ["PATH"]}
    return subprocess.run(command, cwd=CHECKOUT, env=env, capture_output=True, text=True, check=False, timeout=60)


def pytest_commands(*arguments: str) -> list[list[str]]:
    result = make(*arguments)
    assert result.returncode == 0, result.stderr
    # The part `versions` only repeats other tests.
    lines = [line for line in result.stdout.splitlines() if not line.startswith("TEST_VALKEY_VERSIONS=")]
    return [shlex.split(line.partition(" -m pytest ")[2]) for line in lines if " -m pytest " in line]


def marker_expressions(commands: list[list[str]], file: Path) -> list[str]:
    """Return the `-m` expression of each command that collects `file`; an empty string means no `-m`."""
    found: list[str] = []
    for argv in commands:
        paths = [argument for argument in argv if argument.startswith("tests/")]
        ignored = [argument.removeprefix("--ignore=") for argument in argv if argument.startswith("--ignore=")]
        if any(map(file.is_relative_to, paths)) and not any(map(file.is_relative_to, ignored)):
            found.append(argv[argv.index("-m") + 1] if "-m" in argv else "")
    return sorted(found)


def test_every_test_belongs_to_a_suite() -> None:
    commands = pytest_commands("test", "test-full")
    complete = ([""], ["", "hypothesis"], ["core", "not core"], ["exclusive", "not exclusive"])
    files = [path.relative_to(CHECKOUT) for path in (CHECKOUT / "tests").rglob("test_*.py")]
    assert files
    assert [str(file) for file in files if marker_expressions(commands, file) not in complete] == []


def test_part_selects_a_single_suite() -> None:
    (command,) = pytest_commands("test-full", "PART=scaling")
    assert command[-1] == "tests/e2e/scaling"


def test_unknown_part_is_rejected_with_valid_names() -> None:
    result = make("test-full", "PART=scale")
    assert result.returncode != 0
    assert "scaling" in result.stderr
