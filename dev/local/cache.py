"""Atomic cache entries.

An entry is a file or directory with a hash of its inputs in its name. It is built in a temporary directory and renamed
into place, so a killed build never leaves a partial entry. A lock per entry keeps two processes from building the same
entry.
"""

import fcntl
import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from pathlib import Path

KEY_DIGITS = 16


def cache_key(parts: Iterable[bytes]) -> str:
    """Return a hash of the parts, in order. Each part is prefixed with its length, so part boundaries matter."""
    digest = hashlib.sha256()
    for part in parts:
        digest.update(len(part).to_bytes(8, "big"))
        digest.update(part)
    return digest.hexdigest()[:KEY_DIGITS]


def make_once(entry: Path, make: Callable[[Path], None], *, on_wait: Callable[[], None] = lambda: None) -> bool:
    """Create `entry` unless it exists. Return whether this call created it.

    `make` receives a temporary directory and must create a file or directory named `entry.name` in it. `on_wait` is
    called once if another process is creating the same entry.
    """
    if entry.exists():
        return False
    entry.parent.mkdir(parents=True, exist_ok=True)
    with exclusive(entry.parent / f".{entry.name}.lock", on_wait=on_wait):
        if entry.exists():
            return False
        prefix = f".making-{entry.name}-"
        for leftover in entry.parent.glob(f"{prefix}*"):  # Left by a killed build; the lock is now ours.
            shutil.rmtree(leftover, ignore_errors=True)
        work_dir = Path(tempfile.mkdtemp(prefix=prefix, dir=entry.parent))
        try:
            make(work_dir)
            _fsync(work_dir / entry.name)
            (work_dir / entry.name).rename(entry)
        finally:
            shutil.rmtree(work_dir, ignore_errors=True)
    return True


@contextmanager
def exclusive(lock: Path, *, on_wait: Callable[[], None] = lambda: None) -> Generator[None]:
    """Hold an exclusive `flock` on the file. The kernel releases it when the process exits.

    `on_wait` is called once, before blocking, if another process holds the lock.
    """
    lock.parent.mkdir(parents=True, exist_ok=True)
    with lock.open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            on_wait()
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _fsync(entry: Path) -> None:
    """Sync the files to disk before the rename, so that a power failure cannot leave a partial entry."""
    for path in (entry, *entry.rglob("*")) if entry.is_dir() else (entry,):
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as file:
                os.fsync(file.fileno())
