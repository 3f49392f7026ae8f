"""Host checks that run before a cluster is created."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from dev.local.cluster import preflight
from dev.local.errors import LocalError


def test_inotify_shortage_reports_the_sysctl_to_raise() -> None:
    with pytest.raises(LocalError, match=r"sysctl -w fs\.inotify\.max_user_instances") as raised:
        preflight.check_inotify(instances=500_000)
    assert "500000" in str(raised.value)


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
        preflight.check_privileges(Mock(), tmp_path)
    monkeypatch.setattr(preflight, "_KERNEL_LOG", tmp_path / "none")
    with pytest.raises(LocalError, match=r"(?s)kubelet needs.*--privileged"):
        preflight.check_privileges(Mock(), tmp_path)
