"""Discovery of supported tool versions on the host's PATH."""

from pathlib import Path

import pytest

from dev.local.cluster.node import containerd_service
from dev.local.errors import BuildError
from dev.local.toolchain import host_tools
from dev.local.toolchain.host_tools import ToolRequirement, version_in


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty directory at the front of a minimal PATH, with an isolated cache."""
    folder = tmp_path / "programs"
    folder.mkdir()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", f"{folder}:/usr/bin:/bin")
    return folder


def program(path: Path, output: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\necho '{output}'\n")
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(
    ("text", "version"),
    [
        ("v3.276.0", (3, 276, 0)),
        ("Kubernetes v1.34.4", (1, 34, 4)),
        ("Client Version: v1.32.4-dispatcher\nKustomize Version: v5.5.0", (1, 32, 4)),
        ("etcd Version: 3.6.16\nGit SHA: GitNotFound", (3, 6, 16)),
        ("CoreDNS-1.14.7\nlinux/amd64, go1.26.8,", (1, 14, 7)),
        ("Running /usr/local/bin/kube-router version v2.1.0, built on , go1.26.8", (2, 1, 0)),
        ("no version at all", None),
        ("", None),
    ],
)
def test_version_is_parsed_from_program_output(text: str, version: tuple[int, ...] | None) -> None:
    assert version_in(text) == version


@pytest.mark.parametrize(
    ("requirement", "version", "accepted"),
    [
        (host_tools.PULUMI, (3, 271, 9), False),
        (host_tools.PULUMI, (3, 272, 0), True),
        (host_tools.PULUMI, (4, 0, 0), False),
        (host_tools.PULUMI, None, False),
    ],
)
def test_supported_version_ranges(
    requirement: ToolRequirement, version: tuple[int, ...] | None, *, accepted: bool
) -> None:
    assert requirement.accepts(version) is accepted


def test_version_cache_is_invalidated_when_the_program_changes(folder: Path) -> None:
    program(folder / "pulumi", "v3.100.0")
    assert host_tools.find(host_tools.PULUMI) is None
    path = program(folder / "pulumi", "v3.273.10")
    assert host_tools.find(host_tools.PULUMI) == path


def test_programs_in_the_tool_cache_are_ignored(tmp_path: Path, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cached_bin = tmp_path / "cache" / "valkey-local" / "bin-0123"
    program(cached_bin / "pulumi", "v3.276.0")
    monkeypatch.setenv("PATH", f"{cached_bin}:{folder}:/usr/bin:/bin")
    assert host_tools.find(host_tools.PULUMI) is None
    path = program(folder / "pulumi", "v3.273.1")
    assert host_tools.find(host_tools.PULUMI) == path


def test_selected_containerd_runs_with_its_own_shim(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("LOCAL_CONTAINERD_BIN", raising=False)
    assert host_tools.selected_containerd() is None
    monkeypatch.setenv("LOCAL_CONTAINERD_BIN", str(tmp_path))
    containerd = program(tmp_path / "containerd", "")
    with pytest.raises(BuildError, match="lacks containerd-shim-runc-v2"):
        host_tools.selected_containerd()
    program(tmp_path / "containerd-shim-runc-v2", "")
    assert host_tools.selected_containerd() == containerd
    service = containerd_service(containerd, tmp_path / "containerd.toml")
    assert service.environment["PATH"].startswith(f"{tmp_path}:")
