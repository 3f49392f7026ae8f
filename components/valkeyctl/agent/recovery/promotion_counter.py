"""Detection of failovers and switchovers from the polls of the local server.

The agent of the promoted server counts the promotion, so the sum over an instance counts each one once.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.agent import counters
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.client import replication_info
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.connection.wire import MalformedReplyError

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


@dataclass(frozen=True)
class CountedPromotion:
    """A promotion of the local server, `since_contact_s` seconds after its last contact with the former primary."""

    primary_failed: bool
    since_contact_s: float


class PromotionCounter:
    """The counter of the promotions of the local server. Durations are accurate to one poll.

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

    def count(self, state: ServerState) -> CountedPromotion | None:
        """Process a poll of the local server, and return the promotion that it shows, if any."""
        if not state.serving:
            return None
        if (run_id := state.run_id) != self._run_id:
            self._run_id = run_id
            self._contact_at = None
        if state.is_replica:
            self._track_primary(state)
            return None
        contact_at = self._contact_at
        self._contact_at = None
        # `CLUSTER RESET` also makes a replica a primary, but of no cluster.
        if contact_at is None or state.not_ready_reason:
            return None
        return self._count(state.at - contact_at)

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

    def _count(self, since_contact_s: float) -> CountedPromotion:
        if self._fence_check is not None:
            self._fence_check.join(FENCE_CHECK_S)
        if self._primary_failed:
            counters.FAILOVER_DURATION.observe(since_contact_s)
            counters.FAILOVERS.inc()
        else:
            counters.SWITCHOVERS.inc()
        return CountedPromotion(self._primary_failed, since_contact_s)
