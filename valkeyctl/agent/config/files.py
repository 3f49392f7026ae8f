"""Consistent reads of mounted files, and the files that record the server's current passwords and directives."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

# ----------------------------------------------------------------------------------------------------------------------
# Reading files that belong together from a mounted Secret or ConfigMap while the kubelet may swap its contents.
#
# It swaps the whole folder at once, by a symbolic link; but who reads one file after the other may get the first of the
# old contents and the second of the new, or find one missing.

PATIENCE_S = 0.1
"""How long a swap is waited for, which is over within a fraction of that."""
AGAIN_S = 0.01


class Swapped(OSError):  # noqa: N818  (what happened)
    """The files were changed while they were read."""


def read_together(paths: Iterable[Path], *, patience_s: float = PATIENCE_S) -> dict[Path, bytes]:
    """The contents of files as they were together at one moment. Only reads, and tries again for `patience_s` seconds.

    Raises OSError (FileNotFoundError with the file's name) where one can't be read, Swapped where they keep changing.
    """
    wanted, deadline = tuple(paths), time.monotonic() + patience_s
    while True:
        try:
            before = [_mark(path) for path in wanted]
            contents = {path: path.read_bytes() for path in wanted}
            if [_mark(path) for path in wanted] == before:
                return contents
            raise Swapped("files that belong together were changed while they were read")
        except OSError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(AGAIN_S)


def _mark(path: Path) -> tuple[int, ...]:
    """Differs for another file at the same path, and for one that was written to."""
    seen = os.stat(path)  # noqa: PTH116 - beside the other fields of the same answer
    return (seen.st_dev, seen.st_ino, seen.st_size, seen.st_mtime_ns)


# ----------------------------------------------------------------------------------------------------------------------
# What this Pod's server runs with, kept in files: passwords on the memory volume that agent and server share, settings
# on one that outlives a restart of the node.
#
# A new Pod takes it from the mounted ConfigMap and Secret. From then on only what a running server has accepted is
# written, so that the next start in the same Pod reads neither a mount that is a minute old, nor a setting that the
# server refused, nor what is meant for the Pods of a newer version. Nothing here survives the Pod.

BASE, LIVE, DEFAULTS, NEWER, MEMORY = "valkey.conf", "live.conf", "defaults.json", "newer.json", "memory-limit"
"""The files of the ConfigMap: what takes a start of the server, what it takes while it runs, its own defaults, what of
the second only newer servers can have (version line → the names that its servers can't, with a blank between them), and
for how many bytes of memory it is meant ("" where there is no limit).
"""

_BASE, _LIVE = "base.conf", LIVE
_CURRENT, _FORMER, _PRIMARY = "password", "password.former", "password.primary"
_APART = "password.apart"


@dataclass(frozen=True)
class Passwords:
    """Passwords of the server, as bytes, never shown.

    `current` is the one that the Secret says, `former` are those that are accepted for some time beside it, and
    `primary` is the one with which this server signs in to a primary.
    """

    current: bytes = field(repr=False)
    former: tuple[bytes, ...] = field(default=(), repr=False)
    primary: bytes = field(default=b"", repr=False)

    @property
    def accepted(self) -> tuple[bytes, ...]:
        """All that the server lets in, the current one first."""
        return (self.current, *self.former)


@dataclass(frozen=True)
class AppliedConfig:
    """The files in the folder `run`. All but `begin` need that it was called in this Pod."""

    run: Path

    def begin(self, config: Path, secret: Path) -> None:
        """Takes the files of a new Pod from the mounted ConfigMap and password file; in an older one does nothing.

        Raises OSError where a mount is missing, ValueError where the password is empty: such a server would be open to
        everyone.
        """
        if not (self.run / _CURRENT).exists():
            password = secret.read_bytes()
            if not password:
                raise ValueError(f"the password is empty: {secret}")
            self.write_passwords(Passwords(password, primary=password))
        if not (self._settings / _BASE).exists():
            settings = read_together((config / LIVE, config / BASE))
            self.write_live(settings[config / LIVE].decode())
            # Last: it says that both are there.
            replace_file(self._settings / _BASE, settings[config / BASE], durable=True)

    @property
    def _settings(self) -> Path:
        """The directory of the settings: a volume next to `run` that survives a restart of the Kubernetes node."""
        return self.run.with_name(f"{self.run.name}-kept")

    @property
    def base(self) -> str:
        """The lines of the server's file that this Pod began with."""
        return read_shared(self._settings / _BASE).decode()

    @property
    def live(self) -> str:
        """The lines of the server's file that were last applied."""
        return read_shared(self._settings / _LIVE).decode()

    def write_live(self, text: str) -> None:
        """Keeps what the server has accepted."""
        replace_file(self._settings / _LIVE, text.encode(), durable=True)

    @property
    def passwords(self) -> Passwords:
        """The passwords that the server was last told."""
        former = read_shared(self.run / _FORMER).decode().split() if (self.run / _FORMER).exists() else []
        return Passwords(
            current=read_shared(self.run / _CURRENT),
            former=tuple(bytes.fromhex(line) for line in former),
            primary=read_shared(self.run / _PRIMARY),
        )

    @property
    def signs_in_with(self) -> bytes:
        """The password with which the server signs in to a primary: one that nobody takes while it is kept apart."""
        return read_shared(self.run / (_APART if self.is_apart else _PRIMARY))

    @property
    def is_apart(self) -> bool:
        """Whether the server is to copy nobody for now."""
        return (self.run / _APART).exists()

    def keep_apart(self, *, apart: bool) -> None:
        """Keeps whether the server is to copy nobody for now."""
        if apart:
            replace_file(self.run / _APART, secrets.token_hex(16).encode())
        else:
            (self.run / _APART).unlink(missing_ok=True)

    def write_passwords(self, passwords: Passwords) -> None:
        """Keeps them. Whoever reads in between finds one that the server accepts: it accepts the former ones too."""
        replace_file(self.run / _FORMER, "\n".join(password.hex() for password in passwords.former).encode())
        replace_file(self.run / _PRIMARY, passwords.primary)
        replace_file(self.run / _CURRENT, passwords.current)


def read_shared(path: Path) -> bytes:
    """The content of a file on a volume that the server's container writes to as well. Raises OSError, for a symbolic
    link too.

    Whoever breaks into the server could else lead the agent to what it alone has, such as its credentials for the API
    server, and find that again in what it writes for the server.
    """
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "rb") as file:
        return file.read()


def replace_file(path: Path, content: bytes, *, durable: bool = False) -> None:
    """Writes a file that only this user may read, so that readers find either the old or the new content.

    `durable`: also after a power loss, which could else leave the new name with nothing in it.
    """
    beside = path.with_name(f".{path.name}.new")
    handle = os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(handle, "wb") as file:
        file.write(content)
        if durable:
            file.flush()
            os.fsync(file.fileno())
    beside.replace(path)
