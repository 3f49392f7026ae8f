"""Detection of missing Debian packages."""

from pathlib import Path

import pytest

from dev.local import packages
from dev.local.errors import PackagesMissingError
from dev.local.packages import Requirement
from dev.local.progress import Progress


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty directory that replaces the whole program search path."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(packages, "SYSTEM_PATH", str(tmp_path))
    return tmp_path


def _install(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).touch(mode=0o755)


def test_package_is_missing_if_any_of_its_programs_is(programs: Path) -> None:
    socat = Requirement("socat", ("socat",))
    tables = Requirement("iptables", ("iptables", "iptables-save"))
    assert packages.missing((socat, tables)) == [socat, tables]
    _install(programs, "socat", "iptables")
    assert packages.missing((socat, tables)) == [tables]
    _install(programs, "iptables-save")
    assert packages.missing((socat, tables)) == []


def test_error_explains_manual_installation_without_apt_or_root(
    programs: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(packages, "REQUIREMENTS", (Requirement("socat", ("socat",)),))
    monkeypatch.setattr(packages, "missing", lambda _: [Requirement("socat", ("socat",))])
    with pytest.raises(PackagesMissingError, match="these Debian packages: socat"):
        packages.ensure(Progress())
    _install(programs, "apt-get")
    monkeypatch.setattr(packages.os, "geteuid", lambda: 1000)
    with pytest.raises(PackagesMissingError, match="sudo apt-get install --no-install-recommends socat"):
        packages.ensure(Progress())
