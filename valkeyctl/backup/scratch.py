"""The scratch server: a valkey-server in the Job's Pod that loads one RDB file at a time.

It runs the instance's image and modules, so it reads exactly the files that the instance could read, and this project
needs no RDB parser. It listens only on a Unix socket, in a directory that it shares with the Job's container.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from valkeyctl.backup.connection import Connection, RejectedError, UnavailableError
from valkeyctl.backup.report import PROGRESS_INTERVAL_S, PermanentError, Reporter, Throttle
from valkeyctl.dataplane.connection.wire import encode
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.wait import Poll

DIRECTORY = "/scratch"
"""The directory that the scratch server shares with the Job's container."""
START_TIMEOUT_S = 60.0

_SOCKET, _LOG, _RDB = "server.sock", "server.log", "dump.rdb"
_NAME = "the scratch server"
_MEMORY_REMEDY = (
    "Give the scratch server enough memory for the largest file. It has the instance's `resources`, which "
    "`bootstrap.scratchResources` overrides for a restore."
)
_MIN_DATABASES = 1024
"""More databases than a source is likely to have, so that a missing one is reported for the instance instead."""
_MAX_LOG_LINES = 4

Download = Callable[[Path, Callable[[int], None]], None]
"""A function that writes a file to the given path, and passes the number of bytes so far to the callback."""


def server_arguments(
    config: Mapping[str, str], modules: Iterable[Sequence[str]], directory: str = DIRECTORY
) -> list[str]:
    """Return the arguments of valkey-server.

    Args:
        config: The instance's directives. Only those that decide which files can be loaded are used.
        modules: The path and the arguments of each of the instance's modules.
    """
    databases = max(_MIN_DATABASES, *(int(config.get(name, 0)) for name in ("databases", "cluster-databases")))
    directives = {
        # The names of module directives contain a dot.
        **{name: value for name, value in config.items() if name == "rdb-version-check" or "." in name},
        "port": "0",
        "unixsocket": f"{directory}/{_SOCKET}",
        # The Job's container may run as another user. Only the Pod can access the directory.
        "unixsocketperm": "666",
        "dir": directory,
        "dbfilename": _RDB,
        "logfile": f"{directory}/{_LOG}",
        "loglevel": "warning",
        "save": "",
        "databases": str(databases),
        # Otherwise `DUMP` compresses each value, only for the target to decompress it again.
        "rdbcompression": "no",
        # `DEBUG RELOAD` is the only command that loads an RDB file.
        "enable-debug-command": "local",
    }
    arguments = [word for name, value in directives.items() for word in (f"--{name}", value)]
    return arguments + [word for module in modules for word in ("--loadmodule", *module)]


class Scratch:
    """The scratch server whose files are in `directory`."""

    def __init__(self, directory: Path, report: Reporter) -> None:
        self._directory = directory
        self._report = report

    @contextmanager
    def loaded(self, name: str, download: Download) -> Generator[Connection]:
        """Replace the server's dataset with that of an RDB file, and yield a connection to the server.

        Args:
            name: How messages refer to the file.
            download: Provides the file.

        Raises:
            PermanentError: The server does not start, cannot read the file, or does not have enough memory.
            UnavailableError: The server stopped before it got the file.
        """
        file = self._directory / _RDB
        with self._connect() as connection:
            # Wait for a reply first: a server that is still starting would load the incomplete file by itself.
            connection.info()
            try:
                download(file, self._download_progress(name))
                self._load(connection, name)
            finally:
                file.unlink(missing_ok=True)
            yield connection

    def _download_progress(self, name: str) -> Callable[[int], None]:
        throttle = Throttle()

        def report(size: int) -> None:
            if throttle.is_due():
                self._report.progress(f"downloading {name}: {format_bytes(size)}")

        return report

    def _connect(self) -> Connection:
        failure = None
        for _ in Poll(_NAME, START_TIMEOUT_S, 0.1):
            unix = socket.socket(socket.AF_UNIX)
            try:
                unix.connect(str(self._directory / _SOCKET))
            except OSError as error:
                unix.close()
                failure = error
            else:
                return Connection(_NAME, unix, remedy=_MEMORY_REMEDY)
        raise PermanentError(
            f"{_NAME} did not start",
            cause=self._log_since(0) or str(failure),
            remedy="Check the instance's image and modules, and the log of the container `scratch`.",
        ) from failure

    def _load(self, connection: Connection, name: str) -> None:
        log_start = (self._directory / _LOG).stat().st_size
        try:
            with self._connect() as monitor:
                connection.send(encode(("DEBUG", "RELOAD", "NOSAVE")))
                while not connection.has_reply(PROGRESS_INTERVAL_S):
                    if percent := monitor.info().get("loading_loaded_perc"):
                        self._report.progress(f"loading {name}: {float(percent):.0f}%")
            connection.read()
        except (RejectedError, UnavailableError) as error:
            # Depending on the damage, the server returns an error or exits. Only its log has the reason.
            reason = self._log_since(log_start)
            if _is_truncated(self._directory / _RDB):
                raise PermanentError(
                    f"{name} is truncated", cause=reason, remedy="Upload the file again, or use another copy."
                ) from error
            if reason:
                raise PermanentError(
                    f"{name} cannot be loaded",
                    cause=reason,
                    remedy="If the file is corrupt, use another copy. If it is from a newer server, use "
                    "a newer version for the instance, or set `config.rdb-version-check: relaxed` (Valkey 8.1 and "
                    "later). If it contains the data of a module, add that module.",
                ) from error
            raise PermanentError(
                f"{_NAME} stopped while it loaded {name}",
                cause="it logged no error, so it was probably killed for exceeding its memory limit",
                remedy=_MEMORY_REMEDY,
            ) from error

    def _log_since(self, offset: int) -> str:
        """Return the first warnings that the server has logged after the byte `offset`."""
        try:
            text = (self._directory / _LOG).read_bytes()[offset:].decode(errors="replace")
        except FileNotFoundError:
            return ""
        warnings = [line.partition(" # ")[2] for line in text.splitlines() if " # " in line]
        return "; ".join(warning.rstrip(".") for warning in warnings[:_MAX_LOG_LINES])


def _is_truncated(file: Path) -> bool:
    """Return whether a file starts like an RDB file, but does not end with the opcode EOF and a checksum of 8 bytes.

    The server reports that as "Short read or OOM", like several other problems.
    """
    with file.open("rb") as opened:
        signature = opened.read(6)
        opened.seek(max(0, opened.seek(0, os.SEEK_END) - 9))
        return signature.startswith((b"REDIS", b"VALKEY")) and opened.read(1) != b"\xff"
