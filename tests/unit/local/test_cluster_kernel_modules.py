"""The kernel modules that are loaded before a cluster starts."""

from pathlib import Path
from unittest.mock import MagicMock

import pytest

from dev.local.cluster import bring_up, kernel_modules


class MachinesStartedError(Exception):
    """The start of a cluster has reached its first machine."""


@pytest.fixture
def modprobe(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the only path at which `modprobe` is found. It does not exist yet."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(kernel_modules, "SYSTEM_PATH", str(tmp_path))
    return tmp_path / "modprobe"


def start_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bring_up, "_write_files", MagicMock())
    monkeypatch.setattr(bring_up, "_start_machines", MagicMock(side_effect=MachinesStartedError))
    with pytest.raises(MachinesStartedError):
        bring_up._start(MagicMock(), MagicMock(), MagicMock(), MagicMock(), timeout_s=0)  # pyright: ignore[reportPrivateUsage]


@pytest.mark.parametrize("exit_code", [0, 1], ids=["modules are loadable", "modules are built in or unavailable"])
def test_modules_are_loaded_before_the_machines_start(
    modprobe: Path, monkeypatch: pytest.MonkeyPatch, exit_code: int
) -> None:
    modprobe.write_text(f'#!/bin/sh\necho "$@" >"$0.arguments"\nexit {exit_code}\n')
    modprobe.chmod(0o755)
    start_cluster(monkeypatch)
    assert {"--all", "br_netfilter"} <= set(modprobe.with_suffix(".arguments").read_text().split())


@pytest.mark.usefixtures("modprobe")
def test_machines_start_without_modprobe(monkeypatch: pytest.MonkeyPatch) -> None:
    start_cluster(monkeypatch)
