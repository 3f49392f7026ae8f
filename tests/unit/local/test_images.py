"""The Debian mirror, root file systems and layers of the images."""

import os
import platform
import tarfile
from pathlib import Path

import pytest

from dev.local.errors import BuildError
from dev.local.images import layer, rootfs
from dev.local.images.recipes import Debian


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
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": "debian"})
    assert rootfs.mirror() == "http://mirror.example/debian/"


def test_ubuntu_unpacks_from_debians_own_mirror(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    scripts = {"apt-get": "echo http://mirror.example/ubuntu/ noble Ubuntu", "mmdebstrap": 'echo "$@" >"$0.arguments"'}
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": "ubuntu"})
    rootfs.unpack(Debian("trixie", ("dash",)), tmp_path / "root", log_name="test")
    arguments = (tmp_path / "mmdebstrap.arguments").read_text()
    assert "mirror.example" not in arguments
    assert "debian-archive-keyring" in arguments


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
