"""Generous timeouts, in seconds. They detect a hang on a loaded machine; dev/bench/ measures performance."""

import time
from collections.abc import Callable

#: The limit for an operation that normally takes a few seconds at most.
TIMEOUT_S = 30.0
#: A wait duration for code that must return early. Waiting for all of it exceeds `TIMEOUT_S`.
LONG_WAIT_S = 2 * TIMEOUT_S


def wait_until(condition: Callable[[], object]) -> None:
    """Poll until `condition` is true, for at most `TIMEOUT_S`."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.02)
