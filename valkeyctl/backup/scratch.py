"""The scratch server: a valkey-server in the Job's Pod that loads one RDB file at a time.

It runs the instance's image and modules, so it reads exactly the files that the instance could read, and this project
needs no RDB parser. It listens only on a Unix socket, in a directory that it shares with the Job's container.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from valkeyctl.backup.job import SCRATCH_DIR

START_TIMEOUT_S = 60.0

_SOCKET, _LOG, _RDB = "server.sock", "server.log", "dump.rdb"
_NAME = "the scratch server"
_MEMORY_REMEDY = "Give the scratch server enough memory for the largest shard."
_MIN_DATABASES = 1024
"""More databases than a source is likely to have, so that a missing one is reported for the instance instead."""
_MAX_LOG_LINES = 4

Download = Callable[[Path, Callable[[int], None]], None]
"""A function that writes a file to the given path, and passes the number of bytes so far to the callback."""


def server_arguments(
    config: Mapping[str, str], modules: Iterable[Sequence[str]], directory: str = SCRATCH_DIR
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
