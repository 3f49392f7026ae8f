"""Detection of failovers and switchovers from the polls of the local server.

The cluster bus, the Sentinels, the HA loop and `pulumi up` can all promote a replica. Only the promoted server sees
every case, so its agent counts the promotion, and the sum over an instance counts each one once.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent import counters
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.client import MalformedReplyError, replication_info
from valkeyctl.agent.server.state import ServerState

Silence = Callable[[ServerState], float]
"""Returns for how many seconds a replica's primary has been silent, or 0 if the silence is within normal bounds.

When the primary's machine is lost, the replication link counts as up for a minute, so the link alone does not show it.
"""

PONG_OVERDUE_S = 1.0
"""Seconds after which an unanswered PING on the cluster bus indicates a failure."""
FENCE_CHECK_S = 0.5
"""Seconds for which a promotion's count waits for the query that shows whether the former primary was fenced."""


def bus_silence_s(state: ServerState) -> float:
    """Return the age of an overdue PING to the primary, from `ping-sent` in `CLUSTER NODES`. See `Silence`."""
    sent_ms = state.primary_line.ping_sent_ms
    age_s = time.time() - sent_ms / 1000
    return age_s if sent_ms and age_s > PONG_OVERDUE_S else 0.0


class PromotionCounter:
    """A listener of the monitor that counts the promotions of the local server. Durations are accurate to one poll.

    A server that has not been linked to a primary since it started replaces none, so its promotion is not counted.
    The switchover of a replication group also breaks the link, so `group` is queried for the cause.
    """

    def __init__(self, silence_s: Silence, group: ReplicationGroup | None = None) -> None:
        self._silence_s = silence_s
        self._group = group
        self._link_up = False
        self._run_id = ""
        self._contact_at: float | None = None
        self._primary_failed = False
        self._fence_check: threading.Thread | None = None

    def on_poll(self, state: ServerState) -> None:
        """Process a poll of the local server."""
        if not state.serving:
            return
        if (run_id := state.run_id) != self._run_id:
            self._run_id = run_id
            self._contact_at = None
        if state.is_replica:
            self._track_primary(state)
        elif self._contact_at is not None:
            # `CLUSTER RESET` also makes a replica a primary, but of no cluster.
            if not state.not_ready_reason:
                self._count(state.at - self._contact_at)
            self._contact_at = None

    def _track_primary(self, state: ServerState) -> None:
        was_up, self._link_up = self._link_up, state.link_up
        if not state.link_up:
            if was_up:
                self._primary_failed = True
                if self._group is not None:
                    self._fence_check = threading.Thread(target=self._check_fence, args=(self._group,), daemon=True)
                    self._fence_check.start()
            return
        silence_s = self._silence_s(state)
        self._primary_failed = silence_s > 0 or state.primary_unreachable
        self._contact_at = state.at - silence_s

    def _check_fence(self, group: ReplicationGroup) -> None:
        with suppress(OSError, MalformedReplyError), group.connect_to_upstream() as link:
            self._primary_failed = not replication_info(link).is_fenced

    def _count(self, since_contact_s: float) -> None:
        if self._fence_check is not None:
            self._fence_check.join(FENCE_CHECK_S)
        if self._primary_failed:
            counters.FAILOVER_DURATION.observe(since_contact_s)
            counters.FAILOVERS.inc()
        else:
            counters.SWITCHOVERS.inc()
