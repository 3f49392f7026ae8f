"""Progress output with elapsed times."""

import sys
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager
from typing import TextIO

HEARTBEAT_S = 30.0


class Progress:
    """A thread-safe logger that prefixes each line with the seconds since its creation. Defaults to stderr."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream = stream if stream is not None else sys.stderr
        self._started = time.monotonic()
        self._lock = threading.Lock()

    def log(self, text: str) -> None:
        with self._lock:
            print(f"{time.monotonic() - self._started:7.1f} s  {text}", file=self._stream, flush=True)

    @contextmanager
    def step(self, text: str) -> Generator[None]:
        """Log the start of a long operation. A terminal also shows its end, and a line every `HEARTBEAT_S` seconds.

        If the block raises, the step is logged as failed and the exception propagates.
        """
        is_terminal = self._stream.isatty()
        started = time.monotonic()
        finished = threading.Event()

        def log_heartbeats() -> None:
            while is_terminal and not finished.wait(HEARTBEAT_S):
                self.log(f"{text}: {time.monotonic() - started:.0f} s so far")

        self.log(f"{text} …")
        heartbeat = threading.Thread(target=log_heartbeats, daemon=True)
        heartbeat.start()
        try:
            yield
        except BaseException:
            self.log(f"{text}: failed after {time.monotonic() - started:.1f} s")
            raise
        finally:
            finished.set()
            heartbeat.join()
        if is_terminal:
            self.log(f"{text}: done in {time.monotonic() - started:.1f} s")
