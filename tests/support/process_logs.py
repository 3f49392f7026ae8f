"""The logs of the servers, Sentinels and agents that a test starts. `conftest.py` saves them if the test fails.

A test often deletes its directories before pytest reports the failure. Each log is therefore held open until the test
has ended, which keeps it readable.
"""

import shutil
import signal
import subprocess
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

#: Seconds that the servers get to write their stack traces.
STACK_TRACE_S = 1.0


class ProcessLogs:
    """The log files and the server processes of the running test."""

    def __init__(self) -> None:
        self._is_recording = False
        self._files: dict[Path, BinaryIO] = {}
        self._shared: set[Path] = set()
        self._servers: list[subprocess.Popen[bytes]] = []

    @contextmanager
    def recording(self) -> Generator[None]:
        """Accept logs and servers during one test. Otherwise they are ignored, as when a benchmark uses a fixture."""
        self._is_recording = True
        try:
            yield
        finally:
            self._is_recording = False
            self._servers = self._running_servers()
            self._shared = {log for log in self._shared if log.exists()}
            for log in self._files.keys() - self._shared:
                self._files.pop(log).close()

    @contextmanager
    def sharing(self) -> Generator[None]:
        """Keep the logs that are added in this block for the following tests too, until the files are deleted."""
        before = set(self._files)
        yield
        self._shared |= self._files.keys() - before

    def keep(self, log: Path) -> Path:
        """Hold a log open, and return its path. Creates the file if it is missing. Idempotent."""
        if self._is_recording and log not in self._files:
            self._files[log] = log.open("a+b")
        return log

    def add_server(self, process: subprocess.Popen[bytes]) -> None:
        """Include a `valkey-server` process in `log_stack_traces`."""
        if self._is_recording:
            self._servers.append(process)

    def log_stack_traces(self) -> None:
        """Send SIGALRM to the running servers. Valkey then logs its stack traces and continues, even if it hangs."""
        running = self._running_servers()
        for process in running:
            process.send_signal(signal.SIGALRM)
        if running:
            time.sleep(STACK_TRACE_S)

    def save(self, folder: Path) -> bool:
        """Replace `folder` with a copy of the logs, numbered in the order of their start. Return False without logs."""
        if not self._files:
            return False
        self.log_stack_traces()
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        # A simulated controller may start another server meanwhile.
        files = self._files.copy()
        for number, (path, file) in enumerate(files.items(), start=1):
            file.seek(0)
            (folder / f"{number:02}-{path.parent.name}.{path.name}").write_bytes(file.read())
        return True

    def _running_servers(self) -> list[subprocess.Popen[bytes]]:
        return [process for process in self._servers if process.poll() is None]


LOGS = ProcessLogs()
