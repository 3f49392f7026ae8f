"""SIGKILL of pulumi or of its dynamic provider at a chosen point of an update."""

import re
import time
from collections.abc import Callable

from tests.e2e.harness.program import PulumiError, Stack

PULUMI, PROVIDER = "pulumi", "provider"


def nth(pattern: str, number: int = 1) -> Callable[[str], bool]:
    """Return a condition for `Running.until` that accepts the `number`th mark that matches `pattern`."""
    seen = 0

    def wanted(mark: str) -> bool:
        nonlocal seen
        seen += bool(re.match(pattern, mark))
        return seen >= number

    return wanted


def kill_at(stack: Stack, pattern: str, number: int = 1, *, victim: str = PULUMI) -> bool:
    """Run `pulumi up`, and kill `victim` at the `number`th mark that matches `pattern`.

    Returns without a delay, so that leftover processes get no extra time before the next update. Returns False if
    the update succeeded, either before it reached the mark or despite the kill.
    """
    started = time.monotonic()
    running = stack.start("up", "--yes", "--skip-preview")
    try:
        running.until(nth(pattern, number))
        if victim == PROVIDER:
            running.kill_provider()
    except PulumiError:
        stack.finish(running)
        return False
    if victim == PROVIDER:
        # `finish` measures its timeout from the start of the command.
        return stack.finish(running, expect=None, timeout_s=time.monotonic() - started + 60).code != 0
    running.kill()
    # A killed pulumi leaves its lock in the file backend.
    stack.cancel()
    return True
