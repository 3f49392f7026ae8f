"""Real builds of the smallest tool, pause, with the available Go toolchain."""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from dev.local.errors import BuildError
from dev.local.progress import Progress
from dev.local.toolchain import build, golang, recipes
from dev.local.toolchain.golang import Go


@pytest.fixture
def go(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Go:
    """Find Go using the user's cache, then switch to an isolated cache for the test."""
    found = golang.find(Progress())
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("GOCACHE", str(Path(os.environ.get("GOCACHE") or Path.home() / ".cache" / "go-build")))
    monkeypatch.setenv("TMPDIR", str(tmp_path / "none"))  # A build must not use it: /tmp may be a small tmpfs.
    return found


def test_build_runs_once_and_is_cached(go: Go, capfd: pytest.CaptureFixture[str]) -> None:
    folder = build.ensure(recipes.PAUSE, go, Progress(), label="[1/1] Building pause")
    assert [path.name for path in folder.iterdir()] == ["pause"]
    assert os.access(folder / "pause", os.X_OK)
    output = capfd.readouterr().err
    assert "[1/1] Building pause …" in output
    assert build.ensure(recipes.PAUSE, go, Progress(), label="again") == folder
    assert capfd.readouterr().err == ""


def test_multi_call_binary_is_linked_under_each_name(go: Go) -> None:
    recipe = replace(recipes.PAUSE, links=("first", "second"))
    folder = build.ensure(recipe, go, Progress(), label="x")
    assert sorted(path.name for path in folder.iterdir()) == ["first", "second"]
    assert (folder / "first").samefile(folder / "second")


def test_failed_build_reports_the_cause_and_leaves_no_cache_entry(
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
