"""The server container's memory use and child process, as `memory.sh` reports them from inside that container."""

from __future__ import annotations

import os
import select
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from valkeyctl.agent.ipc import open_pipe
from valkeyctl.dataplane.memory_budget import MIB

REPLY_TIMEOUT_S = 1.0
_PIPE_BYTES = 1 << 16


@dataclass(frozen=True)
class Usage:
    """One reading of the server container's cgroup.

    Attributes:
        limit: The memory limit in bytes.
        used: The bytes that the kernel cannot reclaim, which excludes clean page cache.
        child: The PID of the server's child process, or 0 if there is none.
        ended_child: The PID of the last child that `memory.sh` ended in this container, or 0.
    """

    limit: int
    used: int
    child: int = 0
    ended_child: int = 0


class ServerContainer:
    """The client of `memory.sh`, for one thread."""

    def __init__(self, run: Path) -> None:
        """Store the directory that both containers share."""
        self._run = run

    def usage(self) -> Usage | None:
        """Return the current usage, or None if the container is not running or has no memory limit. Never raises."""
        return self._request(b"report\n")

    def end_child(self) -> Usage | None:
        """End the server's child process, if it has one, and return the result of `usage`."""
        return self._request(b"end-child\n")

    def _request(self, line: bytes) -> Usage | None:
        with suppress(OSError, ValueError, IndexError), ExitStack() as pipes:
            # This fails unless the script is running, so no request is left for the next container.
            request = open_pipe(self._run / "memory-request", os.O_WRONLY)
            pipes.callback(os.close, request)
            reply = open_pipe(self._run / "memory-reply", os.O_RDONLY)
            pipes.callback(os.close, reply)
            with suppress(BlockingIOError):
                os.read(reply, _PIPE_BYTES)  # Discard the replies that came too late.
            os.write(request, line)
            if select.select([reply], [], [], REPLY_TIMEOUT_S)[0]:
                limit, used, child, ended = map(int, os.read(reply, _PIPE_BYTES).splitlines()[-1].split())
                return Usage(limit, used, child, ended) if limit >= MIB else None
        return None
