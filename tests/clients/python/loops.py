"""The parts that the Python programs of `tests/clients/workload.py` share."""

import os
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

PAUSE_S = 0.2
LIBRARY = sys.argv[1]


@dataclass(frozen=True)
class Target:
    """A mounted connection Secret."""

    folder: Path

    @property
    def secret(self) -> dict[str, str]:
        return {file.name: file.read_text() for file in self.folder.iterdir()}

    @property
    def key(self) -> str:
        return f"{LIBRARY}:{self.folder.name}"

    def report(self, loop: str, outcome: str) -> None:
        os.write(1, f"{time.time_ns() // 10**6} {self.folder.name} {loop} {outcome}\n".encode())

    def repeat(self, loop: str, pause_s: float, step: Callable[[int], object]) -> None:
        """Call `step` forever in a thread, and report each result other than None."""

        def run() -> None:
            while True:
                number = time.time_ns() // 10**6
                try:
                    if step(number) is not None:
                        self.report(loop, f"ok {number}")
                except Exception as error:  # noqa: BLE001 - whatever reaches the application
                    self.report(loop, f"error {type(error).__name__}: {' '.join(str(error).split())}")
                time.sleep(pause_s)

        threading.Thread(target=run).start()


TARGETS = [Target(Path(folder)) for folder in sys.argv[2:]]
