"""Requests from the server container's scripts to the agent, over files and named pipes on a shared volume.

The script writes a random token to the file `request`, and the agent answers by writing that token to `permit`. Both
files are replaced atomically, so either side can restart at any time and resume from their contents. The pipes `wake`
(to the agent) and `go` (to the script) carry no state; they only avoid polling.

The server container can write to the directory, so the agent never writes through a link that it finds there.
"""

import os
import select
import stat
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from valkeyctl.agent.files import read_shared, replace_file

START_DIR = "start"
"""The IPC directory of the startup gate."""
KILL_PIPE = "kill"
"""The named pipe on the shared volume that `watchdog.sh` reads."""
REPLY_TIMEOUT_S = 1.0
_REVOKED = "-"


class IpcChannel:
    """The agent's end of one IPC directory. `start.sh` or `prestop.sh` is at the other end."""

    def __init__(self, folder: Path) -> None:
        """Create the directory and the pipes. Existing pipes are kept, since a script may have them open."""
        self._folder = folder
        self._write_lock = threading.Lock()
        folder.mkdir(mode=0o770, parents=True, exist_ok=True)
        for name in ("wake", "go"):
            _make_pipe(folder / name)
        # O_RDWR keeps a writer open, so the pipe does not report EOF when the last script closes it.
        self._wake = _open_pipe(folder / "wake", os.O_RDWR)

    def wait(self, timeout_s: float) -> None:
        """Block until a script or `wake_agent` wakes the agent, for at most `timeout_s` seconds."""
        if select.select([self._wake], [], [], timeout_s)[0]:
            with suppress(BlockingIOError):
                os.read(self._wake, 4096)

    def wake_agent(self) -> None:
        """Wake the thread that is blocked in `wait`. Called from another thread of the agent."""
        with suppress(BlockingIOError):  # The pipe is full, so a wake-up is already pending.
            os.write(self._wake, b"\n")

    def pending_token(self) -> str:
        """Return the token of the pending request, or "" if there is none."""
        token = _read_token(self._folder / "request")
        return "" if token == _read_token(self._folder / "permit").lstrip(_REVOKED) else token

    def answered_token(self) -> str:
        """Return the token of the last answered request, or "" if there is none or the answer was revoked."""
        token = _read_token(self._folder / "permit")
        return "" if token.startswith(_REVOKED) else token

    def answer(self, token: str, text: str = "") -> None:
        """Answer a request and wake the script. `text` is an optional one-line result. Idempotent."""
        self._write(f"{token} {text}".rstrip())
        self.wake_script()

    def revoke(self) -> None:
        """Revoke the last answer. Its request does not become pending again. Idempotent."""
        if token := self.answered_token():
            self._write(_REVOKED + token)

    def _write(self, line: str) -> None:
        with self._write_lock:  # The monitor's thread revokes while the gate's thread may answer.
            replace_file(self._folder / "permit", f"{line}\n".encode())

    def wake_script(self) -> None:
        """Wake the script so that it reads `permit`. Does nothing if no script is waiting."""
        try:
            go = _open_pipe(self._folder / "go", os.O_WRONLY)
        except OSError:  # The pipe has no reader, or was replaced.
            return
        # The reader has exited, or the pipe is full and a wake-up is already pending.
        with suppress(BrokenPipeError, BlockingIOError):
            os.write(go, b"\n")
        os.close(go)


class KillSwitch:
    """The pipe on which `watchdog.sh` waits for the request to kill the server. The agent cannot signal it."""

    def __init__(self, run: Path) -> None:
        """Create the pipe, unless it exists. Raises OSError."""
        self._pipe = run / KILL_PIPE
        _make_pipe(self._pipe)

    def kill_server(self) -> None:
        """Request SIGKILL for the server. Raises OSError if its container has exited or has received SIGTERM.

        A pipe keeps no data without a reader, so no request is left for the next container.
        """
        pipe = _open_pipe(self._pipe, os.O_WRONLY)
        try:
            os.write(pipe, b"\n")
        finally:
            os.close(pipe)


def _read_token(path: Path) -> str:
    try:
        return read_shared(path).decode().partition("\n")[0].partition(" ")[0]
    except OSError:
        return ""


def exchange_line(request_pipe: Path, reply_pipe: Path, line: str) -> bytes:
    """Send a line to a script, and return its reply. Raises OSError if it is not running or does not reply in time."""
    with ExitStack() as pipes:
        # This fails unless the script is running, so no request is left for the next container.
        request = _open_pipe(request_pipe, os.O_WRONLY)
        pipes.callback(os.close, request)
        reply = _open_pipe(reply_pipe, os.O_RDONLY)
        pipes.callback(os.close, reply)
        with suppress(BlockingIOError):
            os.read(reply, 1 << 16)  # Discard the replies that came too late.
        os.write(request, f"{line}\n".encode())
        select.select([reply], [], [], REPLY_TIMEOUT_S)
        return os.read(reply, 1 << 16).rstrip().rpartition(b"\n")[2]


def _open_pipe(path: Path, access: int) -> int:
    """Open a named pipe without blocking. Raises OSError, also if `path` is a symbolic link or another kind of file."""
    descriptor = os.open(path, access | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC)
    if not stat.S_ISFIFO(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(f"{path} is not a named pipe")
    return descriptor


def _make_pipe(path: Path) -> None:
    try:
        os.mkfifo(path, 0o660)
    except FileExistsError:
        if not stat.S_ISFIFO(path.lstat().st_mode):
            path.unlink()
            os.mkfifo(path, 0o660)
