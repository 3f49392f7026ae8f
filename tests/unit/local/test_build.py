"""Finding Go and handling build failures, with shell scripts in place of the toolchain."""

import subprocess
import sys
from pathlib import Path

import pytest

from dev.local.errors import BuildError
from dev.local.progress import Progress
from dev.local.toolchain import build, golang, recipes
from dev.local.toolchain.golang import Go, parse
from tests.support.timeouts import TIMEOUT_S, wait_until


def test_go_versions_compare_numerically() -> None:
    assert parse("go1.26.10") > parse("go1.26.6") > parse("go1.9")
    assert parse("go1.27rc1") == (1, 27)
    assert parse("devel") == ()


def test_outdated_go_is_not_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old = tmp_path / "go"
    old.write_text("#!/bin/sh\necho go1.19.8\n")
    old.chmod(0o755)
    monkeypatch.setattr(golang, "_USUAL_PLACES", ())
    monkeypatch.setattr(golang, "_fetch", _no_network)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    with pytest.raises(BuildError, match="no network"):
        golang.find(Progress())


def _no_network(target: Path) -> None:
    raise BuildError(f"no network for {target.name}")


def test_failed_module_download_is_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(build, "_PAUSES_S", (0.0, 0.0))
    script = tmp_path / "go"
    script.write_text(
        f'#!/bin/sh\necho x >>{tmp_path}/tries\n[ $(wc -l <{tmp_path}/tries) -lt "$1" ] || {{ echo built; exit; }}\n'
        "echo 'example.org/a@v1.0.0: reading https://proxy.example/a.zip: 502 Bad Gateway' >&2\nexit 1\n"
    )
    script.chmod(0o755)
    (tmp_path / "source").mkdir()
    go = Go(script, "go1.26.6")
    assert build._go(["3"], go, tmp_path / "source", recipes.PAUSE, timeout_s=TIMEOUT_S) == "built"
    with pytest.raises(BuildError, match="502 Bad Gateway"):
        build._go(["99"], go, tmp_path / "source", recipes.PAUSE, timeout_s=TIMEOUT_S)
    assert (tmp_path / "tries").read_text().count("x") == 3 + 3


def test_build_is_terminated_when_its_parent_dies(tmp_path: Path) -> None:
    """If a timeout kills `make up`, the build must not keep running for half an hour."""
    pid_file = tmp_path / "pid"
    command = ["sh", "-c", f"echo $$ >{pid_file}; exec sleep 60"]
    script = (
        "from pathlib import Path; from dev.local.toolchain import build, recipes; "
        f"build._run({command}, Path('/'), recipes.PAUSE, Path('{tmp_path}/log'), 60)"
    )
    parent = subprocess.Popen([sys.executable, "-c", script])
    wait_until(lambda: pid_file.exists() and pid_file.read_text().endswith("\n"))
    parent.terminate()
    parent.wait()
    wait_until(lambda: not Path("/proc", pid_file.read_text().strip()).exists())
