"""Real builds of the smallest tool, `pause`, with the installed Go toolchain."""

import os
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from local.errors import BuildError
from local.progress import Progress
from local.toolchain import build, golang, recipes
from local.toolchain.golang import Go


@pytest.fixture
def go(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Go:
    """A Go, found before the cache of this test takes the place of the user's."""
    found = golang.find(Progress())
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("GOCACHE", str(Path(os.environ.get("GOCACHE") or Path.home() / ".cache" / "go-build")))
    return found


def test_nothing_is_built_in_the_machines_memory(go: Go, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian 13 has /tmp there, half as large as the memory; two builds at once take more than a gigabyte."""
    monkeypatch.setenv("TMPDIR", str(tmp_path / "none"))
    assert (build.ensure(recipes.PAUSE, go, Progress(), label="x") / "pause").exists()


def test_a_build_is_complete_and_done_once(go: Go, capfd: pytest.CaptureFixture[str]) -> None:
    folder = build.ensure(recipes.PAUSE, go, Progress(), label="[1/1] Building pause")
    assert [path.name for path in folder.iterdir()] == ["pause"]
    assert os.access(folder / "pause", os.X_OK)
    told = capfd.readouterr().err
    assert "[1/1] Building pause …" in told
    assert "[1/1] Building pause: done in " in told
    assert build.ensure(recipes.PAUSE, go, Progress(), label="again") == folder
    assert capfd.readouterr().err == ""


def test_a_program_of_many_names_is_there_under_each(go: Go) -> None:
    recipe = replace(recipes.PAUSE, links=("first", "second"))
    folder = build.ensure(recipe, go, Progress(), label="x")
    assert sorted(path.name for path in folder.iterdir()) == ["first", "second"]
    assert (folder / "first").samefile(folder / "second")


def test_a_program_of_a_package_is_taken_from_there(go: Go, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _micromamba(tmp_path, monkeypatch, 'mkdir -p "$6/bin"; echo "${10}" >"$6/bin/pause"; chmod +x "$6/bin/pause"')
    folder = build.ensure(replace(recipes.PAUSE, packages=("pause=3",)), go, Progress(), label="x")
    assert (folder / "pause").read_text() == "pause=3\n"


@pytest.mark.parametrize("does", ["exit 1", "exit 0"], ids=["fails", "brings-nothing"])
def test_what_no_package_has_is_built(go: Go, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, does: str) -> None:
    _micromamba(tmp_path, monkeypatch, does)
    folder = build.ensure(replace(recipes.PAUSE, packages=("pause=3",)), go, Progress(), label="x")
    assert (folder / "pause").read_bytes().startswith(b"\x7fELF")


def _micromamba(folder: Path, monkeypatch: pytest.MonkeyPatch, does: str) -> None:
    """One that does something else when it is asked to `create`."""
    script = folder / "bin" / "micromamba"
    script.parent.mkdir()
    script.write_text(f"#!/bin/bash\n[ $1 = create ] || exit 1\n{does}\n")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{script.parent}:{os.environ['PATH']}")


def test_a_build_that_fails_says_why_and_leaves_nothing(
    go: Go, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copytree(recipes.TOOLS / "pause", tmp_path / "tools" / "pause")
    with (tmp_path / "tools" / "pause" / "main.go").open("a") as source:
        source.write("\nfunc broken() { return undefinedName }\n")
    monkeypatch.setattr(recipes, "TOOLS", tmp_path / "tools")
    with pytest.raises(BuildError, match="undefinedName") as failure:
        build.ensure(recipes.PAUSE, go, Progress(), label="x")
    log = tmp_path / "cache" / "valkey-local" / "logs" / "build-pause.log"
    assert str(log) in str(failure.value)
    assert "undefinedName" in log.read_text()
    assert not build.entry_of(recipes.PAUSE).exists()


def test_pause_ends_when_it_is_told_to(go: Go) -> None:
    program = build.ensure(recipes.PAUSE, go, Progress(), label="x") / "pause"
    with subprocess.Popen([program]) as process:
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(timeout=0.3)
        process.terminate()
        assert process.wait(timeout=5) == 0
