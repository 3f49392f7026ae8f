"""Error handling of the `python -m dev.local` command line, and the PATH that make gives it."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from dev.local import __main__ as command_line

CHECKOUT = Path(__file__).resolve().parents[3]


def test_full_disk_is_reported_with_cause_and_fix(monkeypatch: pytest.MonkeyPatch) -> None:
    def full() -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(command_line, "current", full)
    monkeypatch.setattr(sys, "argv", ["local", "status"])
    with pytest.raises(SystemExit, match=r"error: .*\n  cause: .*No space left on device\n  fix: .*XDG_CACHE_HOME"):
        command_line.main()


@pytest.mark.parametrize(
    ("path", "expected"),
    [("/usr/bin:/bin", "/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin"), ("/usr/sbin:/usr/bin", "/usr/sbin:/usr/bin")],
)
def test_make_adds_the_sbin_directories_to_path(path: str, expected: str) -> None:
    """Debian's plain `su` keeps the user's PATH, and dpkg refuses to run without the sbin directories."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    command = ["make", "--silent", "--eval=path:;@echo $$PATH", "path"]
    output = subprocess.run(
        command, cwd=CHECKOUT, env={**clean, "PATH": path}, stdout=subprocess.PIPE, check=True
    ).stdout
    assert output.decode().strip() == expected


@pytest.mark.parametrize(("system", "uid"), [("Linux", 1000), ("Darwin", 0)])
def test_make_up_names_the_alternative_before_it_installs_anything(tmp_path: Path, system: str, uid: int) -> None:
    for name, script in {"uname": f"echo {system}", "id": f"echo {uid}", "python3": "echo ran >&2; exit 1"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    # A CONTEXT in the environment selects nothing.
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CONTEXT": "production"}
    result = subprocess.run(["make", "up"], cwd=CHECKOUT, env=env, capture_output=True, text=True, check=False)
    assert result.returncode != 0
    assert result.stderr.startswith("error: ")
    assert "make up CONTEXT=<name>" in result.stderr
