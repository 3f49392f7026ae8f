"""The build of Valkey that `LOCAL_VALKEY_BIN` selects for the process tests and the images."""

from pathlib import Path

import pytest

from dev.local.errors import BuildError
from dev.local.images import build, recipes
from dev.local.toolchain import host_tools, servers


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("LOCAL_VALKEY_BIN", str(tmp_path))
    return tmp_path


def write_programs(folder: Path, version: str, commit: str = "0") -> None:
    for name in host_tools.VALKEY_PROGRAMS:
        (folder / name).write_text(f"#!/bin/sh\necho 'Valkey server v={version} sha={commit}:0 bits=64'\n")
        (folder / name).chmod(0o755)


def selected_recipes() -> set[recipes.Recipe]:
    return set(recipes.with_valkey(host_tools.selected_valkey()))


def test_a_version_without_a_package_gets_a_server_and_an_image(folder: Path) -> None:
    write_programs(folder, "9.2.2")
    assert (servers.binary("9.2"), servers.cli("9.2")) == (folder / "valkey-server", folder / "valkey-cli")
    assert selected_recipes() > set(recipes.ALL)
    (added,) = selected_recipes() - set(recipes.ALL)
    assert added.refs_of("9.2.2") == ("docker.io/valkey/valkey:9.2.2", "docker.io/valkey/valkey:9.2")
    before = build.entry_of(added)
    write_programs(folder, "9.2.2", commit="1")
    assert build.entry_of(added) != before, "a new build needs a new image"


def test_a_build_replaces_the_package_of_its_version(folder: Path) -> None:
    write_programs(folder, "9.1.7")
    (replaced,) = set(recipes.ALL) - selected_recipes()
    (added,) = selected_recipes() - set(recipes.ALL)
    assert replaced.public_ref in added.refs_of("9.1.7")


def test_an_unusable_folder_and_a_version_that_nothing_has_are_named(folder: Path) -> None:
    with pytest.raises(BuildError, match="lacks valkey-server and valkey-cli"):
        servers.binary("9.1")
    write_programs(folder, "9.2.2")
    with pytest.raises(BuildError, match=r"(?s)no package has Valkey 9\.9.*LOCAL_VALKEY_BIN"):
        servers.binary("9.9")
