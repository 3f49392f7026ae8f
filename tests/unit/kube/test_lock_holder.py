"""Detection of a dead Lease holder through its lock file."""

import errno
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from tests.unit.kube.lock_holders import holder_process
from valkeyctl.kube.leases import holder as holder_module
from valkeyctl.kube.leases.holder import locked_holder, this_process


@pytest.fixture
def lock_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


def test_a_holder_is_gone_only_after_it_is_killed(lock_folder: Path) -> None:
    with holder_process(lock_folder) as holder:
        assert not holder.is_dead()
    assert holder.is_dead()
    assert holder.is_dead(), "a check by `status` must not hide the death from the next `up`"


@pytest.mark.usefixtures("lock_folder")
def test_a_holder_without_a_lock_file_here_is_never_gone() -> None:
    """It may run on another machine with the same host name."""
    assert not replace(this_process("up"), pid=999_999_999).is_dead()


def test_a_token_cannot_name_another_file(lock_folder: Path) -> None:
    (lock_folder / "valkeyctl-lease-").mkdir()
    (lock_folder / "other.lock").touch()
    assert not replace(this_process("up"), token="/../other").is_dead()  # noqa: S106 - not a secret


def test_a_holder_works_without_a_temporary_directory(lock_folder: Path) -> None:
    lock_folder.rmdir()
    with locked_holder("up") as holder:
        assert not holder.is_dead()


def test_a_holder_that_cannot_lock_its_file_does_not_look_dead(lock_folder: Path) -> None:
    def no_locks(_file: object) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(holder_module, "_lock", no_locks)
        with locked_holder("up") as holder:
            patch.undo()
            assert not holder.is_dead()
            assert list(lock_folder.iterdir()) == []
