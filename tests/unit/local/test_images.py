"""Image tags, root file systems and reproducible layers."""

import hashlib
import os
import tarfile
import time
from pathlib import Path

import pytest

from local import images
from local.errors import BuildError
from local.images import archive, build, layer, recipes, registry, rootfs
from local.images.recipes import Config, File
from local.progress import Progress
from valkey_components.config.versions import image_of


def _recipe(name: str) -> recipes.Recipe:
    return next(recipe for recipe in recipes.ALL if recipe.name == name)


def test_tags_follow_the_installed_version() -> None:
    assert _recipe("valkey-9.1").refs_of("9.1.3") == (
        "docker.io/valkey/valkey:9.1.3",
        "docker.io/valkey/valkey:9.1",
        # The tags that the last release and this one pin must resolve, whichever patch release Debian ships.
        "docker.io/valkey/valkey:9.1.2",
        f"docker.io/{image_of('9.1')}",
    )
    assert f"docker.io/{image_of('8.1')}" in _recipe("valkey-8.1").refs_of("8.1.1")
    assert _recipe("python-3.13").refs_of("3.13.5") == (
        "docker.io/library/python:3.13-slim",
        "docker.io/library/python:3.13.5-slim",
    )
    assert _recipe("python-3.13-bytecode").refs_of("3.13.5") == (
        "localhost/python:3.13",
        "localhost/python:unversioned",
    )
    assert _recipe("redis-exporter").refs_of("1.86.0") == ("docker.io/oliver006/redis_exporter:v1.86.0",)


def test_main_debian_archive_is_chosen_as_the_mirror() -> None:
    targets = (
        "http://mirror.example/debian-security/ bookworm-security\n"
        "http://mirror.example/debian/ bookworm-updates\n"
        "http://mirror.example/debian/ bookworm\n"
    )
    assert rootfs.main_archive(targets) == "http://mirror.example/debian/"
    # apt lists sources in file name order, so a third-party source such as adoptium.list can precede debian.sources.
    others = "https://packages.example/java bookworm Some One\nhttp://mirror.example/debian/ bookworm Debian\n"
    assert rootfs.main_archive(others) == "http://mirror.example/debian/"
    with pytest.raises(BuildError, match="no Debian mirror"):
        rootfs.main_archive("http://mirror.example/debian-security/ bookworm-security\n")


def test_mirror_is_found_without_apt_package_lists(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    apt = tmp_path / "apt-get"
    apt.write_text('#!/bin/sh\n[ "$2" != --no-release-info ] || echo "http://mirror.example/debian/ bookworm"\n')
    apt.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert rootfs.mirror() == "http://mirror.example/debian/"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    root = tmp_path / "root"
    (root / "usr" / "bin").mkdir(parents=True)
    (root / "usr" / "bin" / "tool").write_text("program")
    (root / "usr" / "bin" / "tool").chmod(0o4755)
    os.link(root / "usr" / "bin" / "tool", root / "usr" / "bin" / "also-tool")
    (root / "bin").symlink_to("usr/bin")
    (root / "usr" / "share" / "man").mkdir(parents=True)
    (root / "usr" / "share" / "man" / "page").write_text("manual")
    os.mkfifo(root / "pipe")
    return root


def test_layer_is_reproducible(root: Path, tmp_path: Path) -> None:
    first = layer.write(root, tmp_path / "first.tar")
    os.utime(root / "usr" / "bin" / "tool", (1, 1))
    second = layer.write(root, tmp_path / "second.tar")
    content = (tmp_path / "first.tar").read_bytes()
    assert first == second == hashlib.sha256(content).hexdigest()
    assert content == (tmp_path / "second.tar").read_bytes()


def test_layer_preserves_links_and_strips_setuid(root: Path, tmp_path: Path) -> None:
    layer.write(root, tmp_path / "layer.tar")
    with tarfile.open(tmp_path / "layer.tar") as tar:
        members = {member.name: member for member in tar}
        stored = tar.extractfile("usr/bin/also-tool")
        assert stored is not None
        assert stored.read() == b"program"
    assert sorted(members) == ["bin", "usr", "usr/bin", "usr/bin/also-tool", "usr/bin/tool", "usr/share"]
    assert members["bin"].linkname == "usr/bin"
    assert members["usr/bin/tool"].islnk()
    assert members["usr/bin/also-tool"].mode == 0o755
    assert {member.mtime for member in members.values()} == {layer.epoch()}


def test_keep_only_deletes_everything_else_and_follows_no_link(root: Path, tmp_path: Path) -> None:
    (outside := tmp_path / "outside").touch()
    (root / "link").symlink_to(tmp_path)
    rootfs.keep_only(("also-*", "bin"), root)
    left = {path.relative_to(root).as_posix() for path in root.rglob("*")}
    assert left == {"bin", "usr", "usr/bin", "usr/bin/also-tool"}
    assert outside.exists()


def test_source_date_epoch_is_honored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SOURCE_DATE_EPOCH", "1234567890")
    assert layer.epoch() == 1234567890
    assert archive.image_config(Config(), "00")["created"] == "2009-02-13T23:31:30Z"


def test_extra_files_get_their_mode_and_owner_regardless_of_umask(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    owners: dict[str, int] = {}
    monkeypatch.setattr(os, "chown", lambda path, user, _: owners.update({path.name: user}))
    before = os.umask(0o077)
    try:
        rootfs.add(
            (
                File("data", mode=0o755, owner=999, folder=True),
                File("usr/local/bin/start", "#!/bin/sh\n", mode=0o755),
                File("usr/local/bin/link", target="/usr/bin/python3"),
            ),
            tmp_path,
        )
    finally:
        os.umask(before)
    assert (tmp_path / "usr" / "local").stat().st_mode & 0o777 == 0o755
    assert (tmp_path / "usr" / "local" / "bin" / "start").stat().st_mode & 0o777 == 0o755
    assert (tmp_path / "usr" / "local" / "bin" / "link").readlink() == Path("/usr/bin/python3")
    assert owners == {"data": 999, "start": 0}


def test_each_recipe_has_a_distinct_cache_entry() -> None:
    entries = {build.entry_of(recipe) for recipe in recipes.ALL}
    assert len(entries) == len(recipes.ALL)
    assert all(entry.suffix == ".tar" for entry in entries)


def test_closed_port_is_not_a_reachable_registry() -> None:
    assert registry.is_reachable("localhost:1") is False
    assert registry.host_of("registry.k8s.io/pause:3.10") == "registry.k8s.io"


def test_failed_build_cancels_pending_builds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[str] = []

    def make(recipe: recipes.Recipe, *_: object) -> None:
        started.append(recipe.name)
        if len(started) == 1:
            raise BuildError("no network")
        time.sleep(0.2)

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(images, "_make", make)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(BuildError, match="no network"):
        images.ensure(Progress())
    assert len(started) < len(recipes.ALL)
