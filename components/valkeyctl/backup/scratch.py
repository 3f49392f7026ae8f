"""The scratch server: a valkey-server in the Job's Pod that loads an RDB file, or a part of one.

It runs the instance's image and modules, so it decodes exactly the values that the instance could read. It listens only
on a Unix socket, in a directory that it shares with the Job's container.
"""

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from valkeyctl.agent.server.rdb import RDB_HEADER_BYTES
from valkeyctl.backup.connection import Connection, RejectedError, UnavailableError, encode
from valkeyctl.backup.dataset import encoding_settings
from valkeyctl.backup.dumps import require_dump
from valkeyctl.backup.report import PROGRESS_INTERVAL_S, PermanentError, Throttle
from valkeyctl.backup.storage import CHUNK_BYTES
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.settings import directive, loadmodule_directive
from valkeyctl.dataplane.wait import Poll

DIRECTORY = "/scratch"
"""The directory that the scratch server shares with the Job's container."""
ENVIRONMENT: dict[str, str] = dict.fromkeys(("MALLOC_CONF", "JE_MALLOC_CONF"), "lg_extent_max_active_fit:32")
"""The scratch server's environment, with which a file reuses the memory of the previous one. See `start.sh`."""
CONFIG_FILE = "valkey.conf"
START_TIMEOUT_S = 60.0
REWRITE_TIMEOUT_S = 3600.0

_SOCKET = "server.sock"
_LOG = "server.log"
_RDB = "dump.rdb"
_DOWNLOAD = "download.rdb"
_NAME = "the scratch server"
_MEMORY_REMEDY = (
    "Give the scratch server enough memory for the largest file. It has the instance's `resources`, which "
    "`bootstrap.scratchResources` overrides for a restore."
)
_DISK_REMEDY = "Give the Job's Pod ephemeral storage for the largest file and twice the largest key."
_MIN_DATABASES = 1024
"""More databases than a source is likely to have, so that a missing one is reported for the instance instead."""
_MAX_LOG_LINES = 4


def server_config(config: Mapping[str, str], modules: Iterable[Sequence[str]], directory: str = DIRECTORY) -> str:
    """Return the scratch server's valkey.conf. On a command line, a value such as `--threads` would be a directive.

    Args:
        config: The instance's directives. Only those that decide which files can be loaded, and their size, are used.
        modules: The path and the arguments of each of the instance's modules.
    """
    databases = max(_MIN_DATABASES, *(int(config.get(name, 0)) for name in ("databases", "cluster-databases")))
    directives = {
        # The names of module directives contain a dot.
        **{name: value for name, value in config.items() if name == "rdb-version-check" or "." in name},
        **encoding_settings(config),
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
        # `BGREWRITEAOF` then writes commands, and the server notices its end within 10 ms.
        "aof-use-rdb-preamble": "no",
        "hz": "100",
    }
    lines = [*map(loadmodule_directive, modules), *(directive(name, value) for name, value in directives.items())]
    return "".join(f"{line}\n" for line in lines)


@dataclass(frozen=True)
class Scratch:
    """The scratch server whose files are in `directory`."""

    directory: Path
    report: Operation

    @contextmanager
    def downloaded(
        self, name: str, download: Callable[[Path], object], encoding: Mapping[str, str]
    ) -> Generator[ScratchFile]:
        """Download an RDB file, and yield it. It is deleted afterward.

        Args:
            name: How messages refer to the file.
            download: Writes the file to the given path.
            encoding: The `encoding_settings` of the server that wrote the file, as far as they are known.

        Raises:
            PermanentError: The server does not start, or the file is not a plain RDB file.
            UnavailableError: The server stopped before it got the file.
        """
        file = self.directory / _DOWNLOAD
        with self._connect() as server, self._connect() as monitor:
            # Wait for a reply first: a server that is still starting would load an incomplete file by itself.
            server.info()
            # Filtered again, because a manifest must not be able to set other directives.
            for setting, value in encoding_settings(encoding).items():
                server.call(("CONFIG", "SET", setting, value))
            try:
                download(file)
                with file.open("rb") as opened:
                    require_dump(name, opened.read(RDB_HEADER_BYTES))
                yield ScratchFile(name, file, server, monitor, self.report)
            finally:
                file.unlink(missing_ok=True)
                file.with_name(_RDB).unlink(missing_ok=True)

    def _connect(self) -> Connection:
        failure = None
        for _ in Poll(_NAME, START_TIMEOUT_S, 0.1):
            try:
                link = ServerConnection(str(self.directory.absolute() / _SOCKET), 0, START_TIMEOUT_S)
            except OSError as error:
                failure = error
            else:
                return Connection(_NAME, link, remedy=_MEMORY_REMEDY)
        raise PermanentError(
            f"{_NAME} did not start",
            cause=_log_since(self.directory / _LOG, 0) or str(failure),
            remedy="Check the instance's image and modules, and the log of the container `scratch`.",
        ) from failure


@dataclass
class ScratchFile:
    """A downloaded RDB file, and the scratch server that reads it.

    All methods raise PermanentError if the server cannot read the file, or lacks memory or disk space.
    """

    name: str
    path: Path
    server: Connection
    _monitor: Connection
    _report: Operation
    _log_start: int = 0

    def load(self, excerpt: Iterable[bytes] | None = None) -> None:
        """Replace the server's dataset with that of the file, or of an RDB file that was made from a part of it."""
        self.start_load(excerpt)
        self.finish_load()

    def start_load(self, excerpt: Iterable[bytes] | None, *, then: bytes = b"") -> None:
        """Begin `load`, followed by the encoded commands `then`. The next call must be `finish_load`."""
        loaded = self.path.with_name(_RDB)
        loaded.unlink(missing_ok=True)
        try:
            if excerpt is None:
                loaded.symlink_to(self.path.name)
            else:
                with loaded.open("wb", CHUNK_BYTES) as file:
                    file.writelines(excerpt)
        except OSError as error:
            raise PermanentError(f"cannot write {loaded}", cause=error.strerror or "", remedy=_DISK_REMEDY) from error
        self._log_start = self.path.with_name(_LOG).stat().st_size
        self.server.send(encode(("DEBUG", "RELOAD", "NOSAVE")) + then)

    def finish_load(self, commands: int = 0) -> list[Any]:
        """Wait for the end of `start_load`, and return the replies to its further commands."""
        with self._explaining_failure():
            while not self.server.has_reply(PROGRESS_INTERVAL_S):
                if percent := self._monitor.info().get("loading_loaded_perc"):
                    self._report.progress(f"loading {self.name}: {float(percent):.0f}%")
            return self.server.read_many(1 + commands)[1:]

    @contextmanager
    def as_commands(self) -> Generator[BinaryIO]:
        """Yield an AOF of the server's dataset. A child process writes it to disk, which needs no further memory."""
        self.path.with_name(_RDB).unlink()
        status = ""
        throttle = Throttle(self._report)
        with self._explaining_failure():
            self.server.call(("BGREWRITEAOF",))
            for _ in Poll("the AOF rewrite", REWRITE_TIMEOUT_S, 0.01):
                info = self.server.info()
                if info["aof_rewrite_in_progress"] == "0":
                    status = info["aof_last_bgrewrite_status"]
                    break
                throttle.progress(f"dividing a large key: {info['aof_current_rewrite_time_sec']}s")
        if status != "ok":
            cause = _log_since(self.path.with_name(_LOG), self._log_start) or "BGREWRITEAOF did not finish"
            raise PermanentError(f"{_NAME} cannot divide a large key", cause=cause, remedy=_DISK_REMEDY)
        directory = self.path.with_name("appendonlydir")
        # The manifest begins with `file <name>`. The next rewrite deletes that file.
        with (directory / (directory / "appendonly.aof.manifest").read_text().split()[1]).open("rb") as aof:
            yield aof

    @contextmanager
    def _explaining_failure(self) -> Generator[None]:
        name = self.name
        try:
            yield
        except (RejectedError, UnavailableError) as error:
            # Depending on the damage, the server returns an error or exits. Only its log has the reason.
            reason = _log_since(self.path.with_name(_LOG), self._log_start)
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


def _log_since(log: Path, offset: int) -> str:
    """Return the first warnings that the server has logged after the byte `offset`."""
    try:
        text = log.read_bytes()[offset:].decode(errors="replace")
    except FileNotFoundError:
        return ""
    warnings = [line.partition(" # ")[2] for line in text.splitlines() if " # " in line]
    return "; ".join(warning.rstrip(".") for warning in warnings[:_MAX_LOG_LINES])
