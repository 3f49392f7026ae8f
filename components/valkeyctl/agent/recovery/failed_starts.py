"""Detection of data that the server cannot load, such as a damaged AOF or a dataset that exceeds the memory limit.

If another member serves the data, the files are set aside and the server resynchronizes. Otherwise the files stay in
place and the start is held. That keeps the server container running, so that `repair.sh` can be executed in it.
"""

import time
from dataclasses import replace

from valkeyctl.agent.env import SOCKET, Environment
from valkeyctl.agent.files import replace_file
from valkeyctl.agent.ipc import START_DIR
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.server.datadir import AOF_DIRECTORY, RDB_FILE
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.kube.labels import MAX_FAILED_STARTS

SET_ASIDE_AFTER = 2
"""Consecutive failed starts after which the files are set aside if another member serves the data.

That loses nothing, so it need not wait for `MAX_FAILED_STARTS`.
"""
REPAIR_HOLD_S = 600.0
"""Seconds for which a start is held for a repair. The server is then tried again, in case the cause was temporary."""
SET_ASIDE = "set-aside"
"""The file that names the directory into which `start.sh` moves the data that the server must not load."""
RETRY = f"{START_DIR}/retry"
"""The file with which `repair.sh` ends the hold."""


class FailedStarts:
    """A counter of consecutive starts in which the server exited while loading. It resets when the agent restarts.

    A server creates its Unix socket after it has accepted its directives, modules, ACL file and certificates, and just
    before it loads its data. A start that leaves no new socket has failed for another reason, and is not counted.
    """

    def __init__(self, environment: Environment, log: Log) -> None:
        self._environment = environment
        self._log = log
        self._in_progress = False
        self._previous_socket: tuple[int, int] | None = None
        self._failed = 0
        self._has_set_aside = False

    def record_permit(self, *, set_aside: str = "") -> None:
        """Record that a server is about to start. Raises OSError.

        `set_aside` is the reason why `start.sh` must move the data files away first, or "" to keep them. Their new
        directory has a timestamp, so nothing is overwritten.
        """
        run = self._environment.run
        (run / RETRY).unlink(missing_ok=True)
        if set_aside:
            folder = f"set-aside-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
            replace_file(run / SET_ASIDE, f"{folder}\n".encode())
            self._log.warning("gate", f"moving the data files to {folder} on the volume: {set_aside}")
            if self._failed >= SET_ASIDE_AFTER:
                self._has_set_aside = True
        else:
            (run / SET_ASIDE).unlink(missing_ok=True)
        self._previous_socket = self._socket()
        self._in_progress = True

    def record_request(self) -> None:
        """Record a new start request, and count the previous start if its server began to load but never served."""
        if self._in_progress and self._socket() != self._previous_socket:
            self._failed += 1
        self._in_progress = False

    def reset(self) -> None:
        """Reset the counter, because the server is serving."""
        self._in_progress = False
        self._failed = 0

    @property
    def description(self) -> str:
        """Describe the failures for the log."""
        return f"the server exited {self._failed} times while loading its data"

    @property
    def may_set_aside(self) -> bool:
        """Return whether the files are to be set aside, provided that another member serves the data.

        That happens at most once per agent process: a further failure has another cause, and repeated copies would fill
        the volume.
        """
        return self._failed >= SET_ASIDE_AFTER and not self._has_set_aside and self._has_files()

    @property
    def data_unloadable(self) -> bool:
        """Return whether `MAX_FAILED_STARTS` consecutive starts have failed."""
        return self._failed >= MAX_FAILED_STARTS

    def without_unloadable_data(self, me: MemberStatus) -> MemberStatus:
        """Return the local status `me` without its data if that is unloadable, so that any other copy outranks it."""
        return replace(me, data=DataState()) if self.data_unloadable else me

    def hold_reason(self, waited_s: float) -> str:
        """Return why a start with the current files is held for a repair, or "" if the server may be tried again."""
        retry = waited_s >= REPAIR_HOLD_S or (self._environment.run / RETRY).exists()
        if retry or not self.data_unloadable or not self._has_files():
            return ""
        return (
            f"delaying server start for up to {REPAIR_HOLD_S:g}s: {self.description}, and the files are kept; "
            f"to repair them, run `sh {self._environment.config}/repair.sh` in the server container"
        )

    def _has_files(self) -> bool:
        try:
            return any((self._environment.data / name).exists() for name in (AOF_DIRECTORY, RDB_FILE))
        except OSError:
            return False

    def _socket(self) -> tuple[int, int] | None:
        """Return the identity of the socket file. The agent cannot delete it if the server has another UID."""
        try:
            status = (self._environment.run / SOCKET).lstat()
        except OSError:
            return None
        return status.st_ino, status.st_ctime_ns
