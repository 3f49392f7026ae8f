"""The Makefile's test suites: coverage of all test files, the record of runs, and the release gate."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[3]


def make(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `make --dry-run` without inheriting flags and variables from a parent make."""
    command = ["make", "--dry-run", *arguments]
    env = {"PATH": os.environ["PATH"]}
    return subprocess.run(command, cwd=CHECKOUT, env=env, capture_output=True, text=True, check=False, timeout=60)


def pytest_commands(*arguments: str) -> list[list[str]]:
    runs = [
        re.sub(r"--next '.*?'|'", "", line).split()
        for line in make(*arguments).stdout.splitlines()
        if line.startswith("tests/run.sh ")
    ]
    result = make(*(f"test-{part}" for run in runs for part in run[1:]))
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
    commands = pytest_commands("test", "test-e2e", "test-full", "test-compat")
    complete = (
        [""],
        ["hypothesis or slow", "not slow"],
        ["core and not slow", "not core or slow"],
        ["exclusive", "not exclusive"],
    )
    files = [path.relative_to(CHECKOUT) for path in (CHECKOUT / "tests").rglob("test_*.py")]
    assert files
    assert [str(file) for file in files if marker_expressions(commands, file) not in complete] == []


class Checkout:
    """A Git repository with the parts `a` and `b`. Each runs the shell command in the variable of its name."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.output = ""
        (folder / "Makefile").write_text("local-cluster:\n\t@echo cluster\ntest-%:\n\t@echo ran $*; $($*)\n")
        (folder / ".gitignore").write_text("tests\n")
        self.git("init")
        self.commit()

    def git(self, *arguments: str) -> str:
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.check_output(command, cwd=self.folder, env={"PATH": os.environ["PATH"]}, text=True).strip()

    def commit(self) -> None:
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message=change")

    def run(self, *, paired: bool = False, **variables: str) -> tuple[int, list[str]]:
        """Run both parts, and return the exit status and the parts that were executed."""
        command = [CHECKOUT / "tests/run.sh", *(["a b"] if paired else ["a", "b"])]
        env = {"PATH": os.environ["PATH"], **variables}
        result = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, check=False)
        return result.returncode, sorted(re.findall(r"ran (\w)$", result.stdout, re.MULTILINE))

    def gate(self, **variables: str) -> tuple[int, list[str]]:
        """Run a release gate of `check`, `a` and `b`. Return the exit status, and the executed parts in order."""
        command = [sys.executable, "-m", "dev.tools.release_gate", "check", "a", "b"]
        env = {"PATH": os.environ["PATH"], "PYTHONPATH": str(CHECKOUT), **variables}
        result = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, check=False)
        self.output = result.stdout + result.stderr
        return result.returncode, re.findall(r"^ran (\w+)$", result.stdout, re.MULTILINE)

    def records(self) -> list[list[str]]:
        return [line.split("\t") for line in (self.folder / "tests/.results/runs.tsv").read_text().splitlines()]


def test_resume_runs_the_parts_whose_latest_run_on_the_revision_did_not_pass(tmp_path: Path) -> None:
    checkout = Checkout(tmp_path)
    assert checkout.run() == (0, ["a", "b"])
    assert checkout.run(a="false") == (1, ["a", "b"])
    head = checkout.git("rev-parse", "HEAD")
    assert [record[:3] for record in checkout.records()[2:]] == [[head, "a", "failed"], [head, "b", "passed"]]
    assert checkout.run(RESUME="1") == (0, ["a"])
    assert checkout.run(RESUME="1") == (0, [])
    checkout.commit()
    assert checkout.run(RESUME="1") == (0, ["a", "b"])


def test_failures_are_repeated_at_the_end(tmp_path: Path) -> None:
    Checkout(tmp_path)
    (tmp_path / "test_one.py").write_text("def test_good(): pass\ndef test_bad(): raise OSError('no disk')\n")
    env = {"PATH": os.environ["PATH"], "a": f"{sys.executable} -m pytest --junit-xml=tests/.results/a.xml >/dev/null"}
    command = [CHECKOUT / "tests/run.sh", "--next", "Run more.", "a", "b"]
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert re.search(r'ran b\n name="test_bad"\n.*OSError: no disk\n\na +failed', result.stdout), result.stdout
    assert result.stdout.endswith(" min\nRun more.\n")


def test_paired_parts_run_at_the_same_time_and_are_recorded_separately(tmp_path: Path) -> None:
    checkout, pipe = Checkout(tmp_path), "tests/.results/pipe"
    (tmp_path / "tests/.results").mkdir(parents=True)
    os.mkfifo(tmp_path / pipe)
    assert checkout.run(paired=True, a=f"timeout 60 cat {pipe}", b=f"timeout 60 tee {pipe}; false") == (1, ["a", "b"])
    assert checkout.run(paired=True, RESUME="1") == (0, ["b"])


@pytest.mark.parametrize("variables", [{"a": "touch new.py"}, {"PYTEST_ADDOPTS": "-k one"}], ids=["dirty", "filtered"])
def test_run_that_does_not_describe_a_commit_has_no_revision(tmp_path: Path, variables: dict[str, str]) -> None:
    checkout = Checkout(tmp_path)
    assert [checkout.run(RESUME="1", **variables) for _ in range(2)] == [(0, ["a", "b"])] * 2
    assert {record[0] for record in checkout.records()} == {"none"}


def test_gate_has_the_suites_of_ci_and_only_existing_targets() -> None:
    parts = make("release-gate").stdout.partition("dev.tools.release_gate")[2].split()
    gate = make(*(f"test-{part}" for part in parts))
    assert gate.returncode == 0, gate.stderr
    assert "ruff check" in gate.stdout
    commands = [shlex.split(line.partition(" -m pytest ")[2]) for line in gate.stdout.splitlines()]
    assert [command for command in pytest_commands("test", "test-e2e") if command not in commands] == []


def test_gate_stops_at_a_failure_and_resumes_there(tmp_path: Path) -> None:
    checkout = Checkout(tmp_path)
    assert checkout.gate(a="false") == (1, ["check", "a"])
    assert checkout.gate() == (0, ["a", "b"])
    assert checkout.gate() == (0, [])
    assert re.search(r"\| `a` .* \| 1 \|\n\| `b` .* \| 0 \|", checkout.output)
    checkout.run(b="false")
    assert checkout.gate() == (0, ["b"])


def test_gate_reuses_only_results_of_the_same_product(tmp_path: Path) -> None:
    checkout = Checkout(tmp_path)
    checkout.gate()
    (tmp_path / "README.md").touch()
    checkout.commit()
    assert checkout.gate() == (0, ["check"])
    (tmp_path / "__main__.py").touch()
    checkout.commit()
    assert checkout.gate() == (0, ["check", "a", "b"])


@pytest.mark.parametrize(
    ("variables", "executed"),
    [
        pytest.param({"PYTEST_ADDOPTS": "-k one"}, [], id="filtered"),
        pytest.param({"a": "touch new.py"}, ["check", "a"], id="edited"),
        pytest.param({"a": "git checkout HEAD~"}, ["check", "a"], id="another commit"),
    ],
)
def test_gate_needs_one_unchanged_commit(tmp_path: Path, variables: dict[str, str], executed: list[str]) -> None:
    checkout = Checkout(tmp_path)
    checkout.commit()
    assert checkout.gate(**variables) == (1, executed)
    assert "error: the release gate has not passed" in checkout.output
