"""Installation of the Kubernetes provider into a Pulumi home."""

import json
from importlib import resources
from pathlib import Path

import pytest

from dev.local.toolchain import plugin
from dev.local.toolchain.recipes import PROVIDER

#: The file from which the language host learns which provider a program requires.
REQUIRED = json.loads((resources.files("pulumi_kubernetes") / "pulumi-plugin.json").read_text())
FOLDER = f"resource-kubernetes-v{REQUIRED['version']}"


@pytest.fixture
def provider(tmp_path: Path) -> Path:
    path = tmp_path / "builds" / PROVIDER.name
    path.parent.mkdir()
    path.write_text("a provider")
    path.chmod(0o755)
    return path


def test_install_hard_links_the_provider_and_is_idempotent(tmp_path: Path, provider: Path) -> None:
    home = tmp_path / "home"
    installed = plugin.install(provider, home)
    assert installed == home / "plugins" / FOLDER / PROVIDER.name
    assert installed.samefile(provider)
    assert plugin.install(provider, home) == installed


def test_different_build_replaces_the_installed_provider(tmp_path: Path, provider: Path) -> None:
    home = tmp_path / "home"
    plugin.install(provider, home)
    other = tmp_path / "other" / PROVIDER.name
    other.parent.mkdir()
    other.write_text("a provider from another recipe")
    assert plugin.install(other, home).read_text() == "a provider from another recipe"
    assert [path.name for path in (home / "plugins" / FOLDER).iterdir()] == [PROVIDER.name]


def test_provider_in_the_user_home_is_found_unless_partial(
    tmp_path: Path, provider: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PULUMI_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    assert plugin.installed() is None
    installed = plugin.install(provider, tmp_path / "home")
    assert plugin.installed() == installed
    (tmp_path / "home" / "plugins" / f"{FOLDER}.partial").touch()
    assert plugin.installed() is None


def test_downloaded_provider_has_the_version_under_which_it_is_installed() -> None:
    assert PROVIDER.release is not None
    assert PROVIDER.release.url.endswith(f"/v{REQUIRED['version']}")
    assert f"-v{REQUIRED['version']}-" in PROVIDER.release.archive
