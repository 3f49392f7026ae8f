"""The Makefile's test suites leave no test file out."""

import os
import shlex
import subprocess
from pathlib import Path

CHECKOUT = Path(__file__).parents[3]


def make(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run make without the flags and variables of a make that may be running this test."""
    command = ["make", "--dry-run", *arguments]
    env = {"PATH": os.environ["PATH"]}
    return subprocess.run(command, cwd=CHECKOUT, env=env, capture_output=True, text=True, check=False, timeout=60)


def pytest_commands(*arguments: str) -> list[list[str]]:
    done = make(*arguments)
    assert done.returncode == 0, done.stderr
    return [shlex.split(line.partition(" -m pytest ")[2]) for line in done.stdout.splitlines() if " -m pytest " in line]


def marker_expressions(commands: list[list[str]], file: Path) -> list[str]:
    """Return the `-m` expression of each command that collects `file`; an empty string stands for none."""
    found: list[str] = []
    for words in commands:
        paths = [word for word in words if word.startswith("tests/")]
        ignored = [word.removeprefix("--ignore=") for word in words if word.startswith("--ignore=")]
        if any(map(file.is_relative_to, paths)) and not any(map(file.is_relative_to, ignored)):
            found.append(words[words.index("-m") + 1] if "-m" in words else "")
    return sorted(found)


def test_every_test_belongs_to_a_suite() -> None:
    commands = pytest_commands("test", "test-full")
    complete = ([""], ["", "hypothesis"], ["core", "not core"], ["exclusive", "not exclusive"])
    files = [path.relative_to(CHECKOUT) for path in (CHECKOUT / "tests").rglob("test_*.py")]
    assert files
    assert [str(file) for file in files if marker_expressions(commands, file) not in complete] == []


def test_a_folder_outside_the_suites_would_be_noticed() -> None:
    assert marker_expressions(pytest_commands("test", "test-full"), Path("tests/e2e/new/test_new.py")) == []


def test_one_part_runs_alone() -> None:
    (command,) = pytest_commands("test-full", "PART=scaling")
    assert command[-1] == "tests/e2e/scaling"


def test_an_unknown_part_is_refused_with_the_list_of_parts() -> None:
    done = make("test-full", "PART=scale")
    assert done.returncode != 0
    assert "scaling" in done.stderr
