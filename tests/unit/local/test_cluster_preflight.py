"""Host checks that run before a cluster is created."""

import errno
import os
from pathlib import Path

import pytest

from local.cluster import cgroups, preflight
from local.errors import LocalError


def test_inotify_shortage_reports_the_sysctl_to_raise() -> None:
    with pytest.raises(LocalError, match=r"sysctl -w fs\.inotify\.max_user_instances") as raised:
        preflight.check_inotify(instances=500_000)
    assert "500000" in str(raised.value)


def test_inotify_check_does_not_leak_instances() -> None:
    for _ in range(50):
        preflight.check_inotify(instances=3)


class _FakeCgroups:
    """A fake CgroupTree on a host that allows creating cgroups."""

    def __init__(self) -> None:
        self.machines: set[str] = set()

    def create(self, machine: str) -> None:
        self.machines.add(machine)

    def remove(self, machine: str) -> None:
        self.machines.discard(machine)

    def prune(self) -> None:
        assert not self.machines


@pytest.fixture
def unshare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put a fake `unshare` that succeeds on PATH, and return its path."""
    (tmp_path / "bin").mkdir()
    program = tmp_path / "bin" / "unshare"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    monkeypatch.setattr(preflight, "_KERNEL_LOG", program)
    return program


def test_unprivileged_container_is_rejected_with_a_fix(
    unshare: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without this check, the problem only shows after the tool build, as an image that cannot be unpacked."""
    unshare.write_text("#!/bin/sh\necho 'unshare failed: Operation not permitted' >&2\nexit 1\n")
    with pytest.raises(LocalError, match=r"(?s)Operation not permitted.*--privileged"):
        preflight.check_privileges(_FakeCgroups(), tmp_path)
    monkeypatch.setattr(preflight, "_KERNEL_LOG", tmp_path / "none")
    with pytest.raises(LocalError, match=r"(?s)kubelet needs.*--privileged"):
        preflight.check_privileges(_FakeCgroups(), tmp_path)


def test_cgroup_error_fix_depends_on_errno() -> None:
    assert "--privileged" in cgroups._fix_for(OSError(errno.EROFS, "Read-only file system"))
    assert "init/cgroup.procs" in cgroups._fix_for(OSError(errno.EBUSY, "Device or resource busy"))
