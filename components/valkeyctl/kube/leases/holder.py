"""The identity of a Lease holder, and detection of a holder that was killed on this machine.

While `pulumi up` holds a Lease, it keeps an exclusive lock on an empty file in the temporary directory, named after
its token. The operating system releases the lock when the process dies. A waiter that finds the file unlocked
therefore knows that the holder ran here and is dead, and takes the Lease without waiting for it to expire (ADR 4).
This works on Linux, macOS and Windows, and is not misled by reused PIDs or equal host names.
"""

import contextlib
import getpass
import json
import os
import socket
import sys
import tempfile
from collections.abc import Generator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from valkeyctl.kube.records.serialization import decode, encode

if sys.platform == "win32":
    import msvcrt
else:
    import fcntl


@dataclass(frozen=True)
class Holder:
    """A process that holds or requests a Lease.

    `purpose` is for people, such as "agent cache-s0-0". `token` is unique and names the lock file.
    """

    user: str
    host: str
    pid: int
    purpose: str
    token: str

    @property
    def identity(self) -> str:
        """The Lease's `holderIdentity`."""
        return f"{self.user}@{self.host} pid {self.pid}, {self.purpose} [{self.token}]"

    def as_json(self) -> str:
        """Serialize the holder for the Lease's annotation."""
        return json.dumps(encode(self), sort_keys=True)

    def is_dead(self) -> bool:
        """Return True only if the holder is certainly dead: its lock file exists here and is not locked."""
        # The token comes from an annotation, so it must not be able to name an arbitrary path.
        if not self.token.isalnum():
            return False
        try:
            with _lock_path(self.token).open("r+b") as file:
                _lock(file)
        except OSError:
            return False
        return True


def this_process(purpose: str) -> Holder:
    """Return this process as a holder with a new token. It has no lock file, so its Lease can only expire."""
    return Holder(_user(), socket.gethostname(), os.getpid(), purpose, os.urandom(6).hex())


@contextlib.contextmanager
def locked_holder(purpose: str) -> Generator[Holder]:
    """Yield this process as a holder whose death during the block is detectable on this machine.

    If the lock file cannot be created or locked, the holder works without one. A killed process leaves its file behind.
    """
    holder = this_process(purpose)
    with contextlib.ExitStack() as cleanup:
        try:
            path = _lock_path(holder.token)
            file = path.open("xb")
            # Callbacks run in reverse order. Windows cannot delete a file that is still open.
            cleanup.callback(_remove, path)
            cleanup.enter_context(file)
            _lock(file)
        except OSError:
            cleanup.close()  # An unlocked file would make a live holder appear dead.
        yield holder


def parse_holder(annotation: str | None) -> Holder | None:
    """Parse the Lease's holder annotation. Returns None if it is absent or malformed."""
    with contextlib.suppress(ValueError):
        return decode(Holder, json.loads(annotation or ""))
    return None


def _user() -> str:
    try:
        return getpass.getuser()
    except ImportError, KeyError, OSError:  # A container's UID often has no entry in /etc/passwd.
        return "unknown" if sys.platform == "win32" else str(os.getuid())


def _lock_path(token: str) -> Path:
    return Path(tempfile.gettempdir()) / f"valkeyctl-lease-{token}.lock"


def _lock(file: BinaryIO) -> None:
    """Lock the file exclusively until it is closed. Raises OSError immediately if it is already locked."""
    if sys.platform == "win32":
        msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
    else:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _remove(path: Path) -> None:
    # On Windows this fails while a waiter has the file open. A leftover empty file is harmless.
    with contextlib.suppress(OSError):
        path.unlink()
