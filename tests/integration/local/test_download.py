"""Downloads of prebuilt tools, from a local HTTP server and a fake micromamba. No real release page is contacted."""

import hashlib
import io
import os
import socket
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from dev.local import tools
from dev.local.errors import BuildError
from dev.local.progress import Progress
from dev.local.toolchain import build, golang, recipes, releases
from dev.local.toolchain.recipes import Recipe
from dev.local.toolchain.releases import Release

pytestmark = pytest.mark.core


@pytest.fixture
def recipe(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Recipe]:
    """Serve `tmp_path`, and return a recipe for etcd whose release is there."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield replace(recipes.ETCD, release=Release(f"http://127.0.0.1:{server.server_port}", "tool.tgz", "sums"))
        server.shutdown()


def publish(folder: Path, checksums: str = "{}  tool.tgz", program: str = "etcd") -> None:
    """Write a release. As in Pulumi's archive, the program is in a directory of the same name."""
    (folder / "etcd").mkdir()
    for name in (program, "README"):
        (folder / "etcd" / name).write_text("#!/bin/sh\necho release\n")
    with tarfile.open(folder / "tool.tgz", "w:gz") as archive:
        archive.add(folder / "etcd", "etcd")
    (folder / "sums").write_text(checksums.format(hashlib.sha256((folder / "tool.tgz").read_bytes()).hexdigest()))


def failure_of(recipe: Recipe) -> str:
    """Assert that the download leaves no cache entry, and return the log."""
    log = io.StringIO()
    build.download(recipe, Progress(log))
    assert not build.entry_of(recipe).exists()
    return log.getvalue()


@pytest.mark.parametrize("checksums", ["00  other.tgz\n{}  tool.tgz\n", "{} *./tool.tgz", "{}\n"])
def test_release_is_installed(recipe: Recipe, tmp_path: Path, checksums: str) -> None:
    publish(tmp_path, checksums)
    build.download(recipe, Progress())
    (program,) = build.entry_of(recipe).iterdir()
    assert subprocess.check_output([program]) == b"release\n"


@pytest.mark.parametrize("checksums", ["00  tool.tgz", "{}  other.tgz", "", "<html>Log in</html>"])
def test_unverified_release_is_rejected(recipe: Recipe, tmp_path: Path, checksums: str) -> None:
    publish(tmp_path, checksums)
    assert "checksum" in failure_of(recipe)


def test_missing_or_incomplete_release_is_rejected(recipe: Recipe, tmp_path: Path) -> None:
    assert "not found" in failure_of(recipe)
    publish(tmp_path, program="renamed")
    assert "lacks etcd" in failure_of(recipe)


def test_slow_or_silent_server_times_out(recipe: Recipe, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    publish(tmp_path)
    monkeypatch.setattr(releases, "_DOWNLOAD_TIMEOUT_S", 0)
    assert "not complete" in failure_of(recipe)
    monkeypatch.setattr(releases, "_IDLE_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        release = Release(f"http://127.0.0.1:{silent.getsockname()[1]}", "tool.tgz", "sums")
        assert "timed out" in failure_of(replace(recipe, release=release))


@pytest.mark.parametrize(
    ("micromamba", "origin"),
    [
        ('mkdir -p "$6/bin"; echo "${10}" >"$6/bin/etcd"; chmod +x "$6/bin/etcd"', "etcd=3"),
        ("exit 1", "release"),
        ("exit 0", "release"),
    ],
    ids=["installs", "fails", "installs-nothing"],
)
def test_conda_is_tried_first(
    recipe: Recipe, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, micromamba: str, origin: str
) -> None:
    publish(tmp_path)
    (tmp_path / "micromamba").write_text(f"#!/bin/sh\n{micromamba}\n")
    (tmp_path / "micromamba").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    build.download(replace(recipe, packages=("etcd=3",)), Progress())
    assert origin in (build.entry_of(recipe) / "etcd").read_text()


def test_only_failed_downloads_are_announced_and_compiled(
    recipe: Recipe, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish(tmp_path)
    monkeypatch.setattr(tools, "_find_host_tools", dict)
    monkeypatch.setattr(recipes, "TOOLS_TO_RUN", (recipe, replace(recipes.COREDNS, release=recipe.release)))
    monkeypatch.setattr(golang, "find", lambda _: golang.Go(Path("/bin/false"), "go1.26.6"))
    log = io.StringIO()
    with pytest.raises(BuildError, match="coredns: `go build` failed"):
        tools.ensure(Progress(log))
    announcement = log.getvalue().partition("Compiling")[2]
    assert "coredns >=1.11,<2" in announcement
    assert "etcd" not in announcement
