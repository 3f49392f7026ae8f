"""Supervised threads and shutdown signals. A failed thread ends the process; a hung one fails the liveness probe."""

import os
import select
import signal
import threading
import time
import traceback
from collections.abc import Callable

from valkeyctl.agent.log import Log

API_HEARTBEAT_S = 120.0
"""The heartbeat timeout, in seconds, of the threads that use the API server."""


class ShutdownSignal:
    """The request to exit: SIGTERM, SIGINT or the event `stopping`. Create it once, in the main thread."""

    def __init__(self, stopping: threading.Event) -> None:
        self._stopping = stopping
        self._signaled = threading.Event()
        self._wakeup_fd, write_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(write_fd, warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda _number, _frame: self._signaled.set())

    def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` seconds for a signal, and return whether the agent should exit."""
        if not self._requested and select.select([self._wakeup_fd], [], [], timeout_s)[0]:
            os.read(self._wakeup_fd, 4096)
        return self._requested

    @property
    def _requested(self) -> bool:
        return self._signaled.is_set() or self._stopping.is_set()


class Worker:
    """A thread's link to its supervisor: the request to stop, and the heartbeat that the liveness probe checks."""

    def __init__(self, stopping: threading.Event) -> None:
        self.stopping = stopping
        self.beat_at = time.monotonic()

    def beat(self) -> None:
        """Record a heartbeat."""
        self.beat_at = time.monotonic()

    def keep_running(self, pause_s: float = 0.0) -> bool:
        """Pause for `pause_s` seconds and record a heartbeat. Return False as soon as the thread must stop."""
        if self.stopping.wait(pause_s):
            return False
        self.beat()
        return True


class Threads:
    """The agent's threads, with the time of each one's last heartbeat."""

    def __init__(self, log: Log) -> None:
        self.stopping = threading.Event()
        self.failed = False
        self._log = log
        self._threads: dict[str, threading.Thread] = {}
        self._workers: dict[str, tuple[Worker, float]] = {}

    def start(self, name: str, heartbeat_timeout_s: float, run: Callable[[Worker], None]) -> None:
        """Call `run` in a new thread, which must record a heartbeat at least every `heartbeat_timeout_s` seconds."""
        worker = Worker(self.stopping)
        self._workers = {**self._workers, name: (worker, heartbeat_timeout_s)}  # `alive` may be iterating over it.
        self._threads[name] = threading.Thread(target=self._run, args=(name, run, worker), name=name, daemon=True)
        self._threads[name].start()

    def alive(self) -> tuple[bool, str]:
        """Return whether all heartbeats are on time, and a message that names the late threads."""
        now = time.monotonic()
        late = [name for name, (worker, timeout_s) in self._workers.items() if now - worker.beat_at > timeout_s]
        return not late, f"no heartbeat from: {', '.join(late)}" if late else "all threads are running"

    def join(self, name: str, timeout_s: float) -> None:
        """Join a thread, if it was started, for at most `timeout_s` seconds. Set `stopping` first."""
        thread = self._threads.get(name)
        if thread is not None:
            thread.join(timeout_s)

    def _run(self, name: str, run: Callable[[Worker], None], worker: Worker) -> None:
        try:
            run(worker)
            if self.stopping.is_set():
                return
            self._log.error("agent", f"exiting: thread {name} ended unexpectedly")
        except BaseException as error:  # noqa: BLE001 - any failure ends the process, which is then restarted
            cause = f"{type(error).__name__}: {error}"
            frame = traceback.extract_tb(error.__traceback__)[-1]
            location = f"{frame.filename.rpartition('/')[2]}:{frame.lineno} {frame.name}"
            self._log.error("agent", f"exiting: thread {name} failed: {cause}", at=location)
        self.failed = True
        self.stopping.set()
