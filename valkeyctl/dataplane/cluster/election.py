"""The retry of an election that `CLUSTER FAILOVER` has started, for the reconcile loop and the preStop hook."""

from collections.abc import Callable

from valkeyctl.dataplane.wait import Poll

ELECTION_RETRY_DELAYS_S = (0.15, 0.3, 0.6)
"""The delays before each retry.

They grow so that a slow election on a busy machine is not restarted forever. The last attempt gets the server's full
timeout.
"""
_POLL_INTERVAL_S = 0.01


def retry_election(is_over: Callable[[], bool], retry: Callable[[], object]) -> None:
    """Poll `is_over` for about 1 s at most, and call `retry` after each delay in `ELECTION_RETRY_DELAYS_S`.

    Does not report the result; the caller must observe again. Errors from the callbacks propagate.

    A replica requests votes only once. The request is lost if a cluster bus link is being replaced, which happens after
    every CLUSTER MEET: a node closes its old link when a peer connects again. The replica then waits until the failover
    times out, and the primary pauses writes for that long (measured: 5 s, in one of 100 switchovers). Repeating the
    command starts a new election with a higher epoch (measured: 0.2 s).
    """
    for pause_s in ELECTION_RETRY_DELAYS_S:
        if Poll("the election", pause_s, _POLL_INTERVAL_S).until(is_over):
            return
        retry()
