"""Tests of the child processes of providers and the policy pack."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from policies import spawn as policy_spawn
from tests.support.timeouts import LONG_WAIT_S, TIMEOUT_S
from valkeyctl import spawn

CHECKOUT = Path(__file__).parents[2]
STARTS_A_PROCESS = re.compile(
    r"subprocess\.(run|Popen|call|check_)|from subprocess import|os\.(fork|system|popen|spawn)|multiprocessing"
)


def test_policy_pack_has_the_same_module() -> None:
    assert Path(policy_spawn.__file__).read_text() == Path(spawn.__file__).read_text()


def test_only_the_command_line_starts_processes_in_another_way() -> None:
    sources = [*(CHECKOUT / "components").rglob("*.py"), *(CHECKOUT / "policies").rglob("*.py")]
    others = [path for path in sources if path.name != "spawn.py" and "cli" not in path.relative_to(CHECKOUT).parts]
    assert [path for path in others if STARTS_A_PROCESS.search(path.read_text())] == []


def test_program_starts_without_fork(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A bare name and a working directory would each make `subprocess` fork."""
    monkeypatch.setattr(subprocess, "_fork_exec", Mock(side_effect=AssertionError("forked")))
    result = spawn.run(["sh", "-c", "pwd -P; echo no >&2; exit 3"], os.environ, timeout_s=TIMEOUT_S, directory=tmp_path)
    assert (result.returncode, result.stdout, result.stderr) == (3, f"{tmp_path.resolve()}\n", "no\n")


def test_program_inherits_no_descriptor(tmp_path: Path) -> None:
    with (tmp_path / "file").open("w") as file:
        os.set_inheritable(file.fileno(), True)  # noqa: FBT003 - positional only
        argv = [sys.executable, "-c", f"import os; os.fstat({file.fileno()})"]
        assert "Bad file descriptor" in spawn.run(argv, os.environ, timeout_s=TIMEOUT_S).stderr


def test_program_gets_exactly_its_environment_and_arguments() -> None:
    result = spawn.run(["env", "EMPTY=", "QUOTED=a 'b'"], {"ONLY": json.dumps({"a": "b=c"})}, timeout_s=TIMEOUT_S)
    assert result.stdout.splitlines() == ['ONLY={"a": "b=c"}', "EMPTY=", "QUOTED=a 'b'"]


def test_program_does_not_ignore_sigpipe() -> None:
    assert spawn.run(["sh", "-c", "kill -PIPE $$"], {}, timeout_s=TIMEOUT_S).returncode == -signal.SIGPIPE


def test_program_is_looked_up_in_its_own_path(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        spawn.run(["sh"], {"PATH": str(tmp_path)}, timeout_s=TIMEOUT_S)


def test_file_that_is_not_executable_fails_with_the_cause(tmp_path: Path) -> None:
    (tmp_path / "plugin").touch()
    result = spawn.run([str(tmp_path / "plugin")], {}, timeout_s=TIMEOUT_S)
    assert result.returncode == 1
    assert re.fullmatch(r"cannot run .*plugin: .*Permission denied.*\n", result.stderr)


def test_program_is_killed_at_the_timeout() -> None:
    with pytest.raises(TimeoutError, match=r"sleep timed out after 0\.1 s"):
        spawn.run(["sleep", f"{LONG_WAIT_S:.0f}"], {}, timeout_s=0.1)
