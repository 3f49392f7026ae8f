"""The choice of the Python from which `make venv` creates the environment."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.package import CHECKOUT


def fake_python(path: Path, version: str) -> None:
    """Write a program that answers the script's questions, and ends the script when it is to create the environment."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(
        f"""#!/bin/sh
case "$*" in
  *sys.exit*) [ {version.removeprefix("3.")} -ge 15 ] ;;
  *print* | --version) echo {version} ;;
  "-m venv"*) echo "created with {version}"; exit 1 ;;
esac
"""
    )
    path.chmod(0o755)


@pytest.mark.parametrize(
    ("python3", "python3_15", "expected"),
    [
        ("3.11", "3.15", "created with 3.15"),
        ("3.16", "3.15", "created with 3.16"),
        ("3.11", "3.11", "Python 3.15 or newer is required"),
    ],
)
def test_an_older_environment_is_recreated_with_a_suitable_python(
    tmp_path: Path, python3: str, python3_15: str, expected: str
) -> None:
    script = tmp_path / "dev/local/venv.sh"
    script.parent.mkdir(parents=True)
    shutil.copy(CHECKOUT / "dev/local/venv.sh", script)
    (tmp_path / "constraints.txt").touch()
    fake_python(tmp_path / ".venv/bin/python", "3.11")
    fake_python(tmp_path / "bin/python3", python3)
    fake_python(tmp_path / "bin/python3.15", python3_15)
    environment = {"PATH": f"{tmp_path}/bin:/usr/bin:/bin"}
    result = subprocess.run([script], env=environment, capture_output=True, text=True, check=False, timeout=60)
    assert expected in result.stdout + result.stderr
