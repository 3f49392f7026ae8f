"""Waiting for the result of a `CLUSTER FAILOVER` election."""

from __future__ import annotations

import time
from collections.abc import Callable

# Elections that a replica was asked to call, seen through, since writes wait meanwhile.
#
# A replica sends its request for votes once. It is lost where a link between two servers is just being replaced, as
# after each introduction: whoever hears a node on another connection closes the one that it had. The replica then waits
# for votes until it gives up, and a primary that hands over holds back all writes for as long: 5 s measured, in one of
# a hundred handovers. Asked again, a replica begins anew, with a newer epoch: 0.2 s measured.

ASK_AGAIN_AFTER_S = (0.15, 0.3, 0.6)
"""Ever later, so that an election that takes long on a busy machine isn't begun anew for ever. The last has all the
time that servers give it.
"""
_LOOK_EVERY_S = 0.01


def see_through(is_over: Callable[[], bool], ask_again: Callable[[], object]) -> None:
    """Wait for what a replica has just been asked for, at most 1 s, and ask again meanwhile.

    Says nothing of what came of it: who asked looks again. Raises what the two raise.
    """
    for pause_s in ASK_AGAIN_AFTER_S:
        deadline = time.monotonic() + pause_s
        while time.monotonic() < deadline:
            if is_over():
                return
            time.sleep(_LOOK_EVERY_S)
        ask_again()
