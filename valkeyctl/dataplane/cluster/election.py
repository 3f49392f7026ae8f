"""Waiting for the result of a `CLUSTER FAILOVER` election, and retrying it.

A replica requests votes only once. The request is lost if a cluster bus link is being replaced, which happens after
every `CLUSTER MEET`: a node closes its old link when a peer connects again. The replica then waits until the failover
times out, and the primary pauses writes for that long (measured: 5 s, in one of 100 switchovers). Repeating the command
starts a new election with a higher epoch (measured: 0.2 s).
"""

from __future__ import annotations

import time
from collections.abc import Callable

ASK_AGAIN_AFTER_S = (0.15, 0.3, 0.6)
"""The delays before each retry.

They grow so that a slow election on a busy machine is not restarted forever. The last attempt gets the server's full
timeout.
"""
_POLL_INTERVAL_S = 0.01


def see_through(is_over: Callable[[], bool], ask_again: Callable[[], object]) -> None:
    """Poll `is_over` for about 1 s at most, and call `ask_again` after each delay in `ASK_AGAIN_AFTER_S`.

    Does not report the result; the caller must observe again. Errors from the callbacks propagate.
    """
    for pause_s in ASK_AGAIN_AFTER_S:
        deadline = time.monotonic() + pause_s
        while time.monotonic() < deadline:
            if is_over():
                return
            time.sleep(_POLL_INTERVAL_S)
        ask_again()
