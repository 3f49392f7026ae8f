"""Consistent reads of mounted files, and the files that record the server's current passwords and directives."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

# ----------------------------------------------------------------------------------------------------------------------
# Consistent reads of several files from a mounted Secret or ConfigMap.
#
# The kubelet updates a mount atomically by swapping a symbolic link. A process that reads the files one by one can
# still get a mix of old and new contents, or find a file missing.

READ_TIMEOUT_S = 0.1
"""Seconds for which a read is retried. A swap takes a fraction of that."""
RETRY_S = 0.01


class MountChangedError(OSError):
    """An error raised when files change while they are being read."""


def read_consistent(paths: Iterable[Path], *, timeout_s: float = READ_TIMEOUT_S) -> dict[Path, bytes]:
    """Read the files as one consistent snapshot, retrying for up to `timeout_s` seconds.

    Raises MountChangedError if the files keep changing, and another OSError if one cannot be read.
    """
    all_paths, deadline = tuple(paths), time.monotonic() + timeout_s
    while True:
        try:
            before = [_fingerprint(path) for path in all_paths]
            contents = {path: path.read_bytes() for path in all_paths}
            if [_fingerprint(path) for path in all_paths] == before:
                return contents
            raise MountChangedError("the mounted files changed while they were being read")
        except OSError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(RETRY_S)


def _fingerprint(path: Path) -> tuple[int, ...]:
    """Return a value that changes when the file is replaced or modified."""
    stat = os.stat(path)  # noqa: PTH116 - one call returns all four fields
    return (stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns)


# ----------------------------------------------------------------------------------------------------------------------
# The configuration that is applied to the local server. Passwords are stored on the shared memory volume, and
# directives on a volume that survives a restart of the Kubernetes node. Neither outlives the Pod.
#
# A new Pod copies both from the mounted ConfigMap and Secret. After that, only what the running server has accepted is
# stored. A restart within the Pod therefore never uses a stale mount, a rejected directive, or a directive that is
# meant for a newer server version.

BASE, LIVE, DEFAULTS, NEWER, MEMORY = "valkey.conf", "live.conf", "defaults.json", "newer.json", "memory-limit"
"""The keys of the ConfigMap.

Attributes:
    BASE: Directives that require a restart.
    LIVE: Directives that can be changed with `CONFIG SET`.
    DEFAULTS: The server's default values.
    NEWER: A map from minor version to the space-separated LIVE directives that the version does not support.
    MEMORY: The memory limit in bytes that the directives assume, or "" for no limit.
"""

_BASE, _LIVE = "base.conf", LIVE
_CURRENT, _FORMER, _PRIMARY = "password", "password.former", "password.primary"
_ISOLATED = "password.apart"


@dataclass(frozen=True)
class Passwords:
    """The server's passwords, which are excluded from `repr`.

    Attributes:
        current: The password in the Secret.
        previous: Old passwords that are still accepted during a rotation.
        primary: The password with which this server authenticates to its primary.
    """

    current: bytes = field(repr=False)
    previous: tuple[bytes, ...] = field(default=(), repr=False)
    primary: bytes = field(default=b"", repr=False)

    @property
    def accepted(self) -> tuple[bytes, ...]:
        """Return all passwords that the server accepts, the current one first."""
        return (self.current, *self.previous)


@dataclass(frozen=True)
class AppliedConfig:
    """The stored passwords and directives of the local server. `initialize` must have run once in this Pod."""

    run: Path

    def initialize(self, config: Path, secret: Path) -> None:
        """Initialize the files from the mounted ConfigMap and password file. Existing files are left unchanged.

        Raises OSError if a mount is missing, and ValueError if the password is empty, which would leave the server open
        to everyone.
        """
        if not (self.run / _CURRENT).exists():
            password = secret.read_bytes()
            if not password:
                raise ValueError(f"the password is empty: {secret}")
            self.write_passwords(Passwords(password, primary=password))
        if not (self._settings / _BASE).exists():
            settings = read_consistent((config / LIVE, config / BASE))
            self.write_live(settings[config / LIVE].decode())
            # Written last, because its existence marks both files as complete.
            replace_file(self._settings / _BASE, settings[config / BASE], durable=True)

    @property
    def _settings(self) -> Path:
        """Return the directives' directory, on a volume that survives a restart of the Kubernetes node."""
        return self.run.with_name(f"{self.run.name}-kept")

    @property
    def base(self) -> str:
        """Return the directives that require a restart, as they were when this Pod was created."""
        return read_shared(self._settings / _BASE).decode()

    @property
    def live(self) -> str:
        """Return the live directives that were last applied."""
        return read_shared(self._settings / _LIVE).decode()

    def write_live(self, text: str) -> None:
        """Durably store the live directives that the server has accepted."""
        replace_file(self._settings / _LIVE, text.encode(), durable=True)

    @property
    def passwords(self) -> Passwords:
        """Return the passwords that were last applied to the server."""
        previous = read_shared(self.run / _FORMER).decode().split() if (self.run / _FORMER).exists() else []
        return Passwords(
            current=read_shared(self.run / _CURRENT),
            previous=tuple(bytes.fromhex(line) for line in previous),
            primary=read_shared(self.run / _PRIMARY),
        )

    @property
    def primary_auth(self) -> bytes:
        """Return the value for `primaryauth`. While `is_isolated`, it is a random one that no primary accepts."""
        return read_shared(self.run / (_ISOLATED if self.is_isolated else _PRIMARY))

    @property
    def is_isolated(self) -> bool:
        """Return whether the server is isolated, which means that it must not replicate any primary."""
        return (self.run / _ISOLATED).exists()

    def set_isolated(self, *, isolated: bool) -> None:
        """Store whether the server is isolated. See `is_isolated`."""
        if isolated:
            replace_file(self.run / _ISOLATED, secrets.token_hex(16).encode())
        else:
            (self.run / _ISOLATED).unlink(missing_ok=True)

    def write_passwords(self, passwords: Passwords) -> None:
        """Store the passwords. The previous ones go first, so a concurrent reader always finds an accepted one."""
        replace_file(self.run / _FORMER, "\n".join(password.hex() for password in passwords.previous).encode())
        replace_file(self.run / _PRIMARY, passwords.primary)
        replace_file(self.run / _CURRENT, passwords.current)


def read_shared(path: Path) -> bytes:
    """Read a file on a volume that the server container can write. Raises OSError, also for a symbolic link.

    Otherwise, an attacker in the server container could link to a file that only the agent has, such as its
    ServiceAccount token, and read the contents from the files that the agent renders.
    """
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "rb") as file:
        return file.read()


def replace_file(path: Path, content: bytes, *, durable: bool = False) -> None:
    """Replace a file atomically, with mode 0640, so that the server container can read it through the Pod's fsGroup.

    `durable` calls fsync first, because a power loss could otherwise leave an empty file under the new name.
    """
    temporary = path.with_name(f".{path.name}.new")
    # The server container can write this volume. Always create a new file, so that a planted link is never followed.
    temporary.unlink(missing_ok=True)
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o640)
    with os.fdopen(handle, "wb") as file:
        file.write(content)
        if durable:
            file.flush()
            os.fsync(file.fileno())
    temporary.replace(path)
