"""The last status of peers that stop responding.

A wait for a peer can take an hour, with several requests per second, so some request will go unanswered because an
agent is busy or restarting. A member with older data must not take that as permission to start.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from valkeyctl.agent.status.member import MemberStatus, ProcessState
from valkeyctl.dataplane.model import Member

STATUS_CACHE_S = 15.0
"""Seconds for which a peer's last status stays valid. An agent restarts within that time."""


_Status = TypeVar("_Status")


def is_server_loading(status: MemberStatus) -> bool:
    """Return whether the member's server is loading its dataset, or is about to."""
    return status.server is ProcessState.LOADING


class RecentStatusCache(Generic[_Status]):
    """A cache of the last status of each peer. Not thread-safe."""

    def __init__(
        self, keep: Callable[[_Status], bool] = lambda _: True, now: Callable[[], float] = time.monotonic
    ) -> None:
        """Create an empty cache. `keep` returns whether to cache a status.

        The startup gate keeps every status. A failover keeps only those of loading peers, because the last status of
        the failed primary would delay it.
        """
        self._keep = keep
        self._now = now
        self._cached: dict[Member, tuple[float, _Status]] = {}

    def with_cached(self, statuses: Mapping[Member, _Status]) -> Mapping[Member, _Status]:
        """Return `statuses`, plus the cached status of each peer that did not respond.

        Also updates the cache, so call it with the result of every query.
        """
        now = self._now()
        silent = {
            m: entry for m, entry in self._cached.items() if m not in statuses and now - entry[0] <= STATUS_CACHE_S
        }
        self._cached = {**silent, **{m: (now, status) for m, status in statuses.items() if self._keep(status)}}
        return {**{member: status for member, (_, status) in silent.items()}, **statuses}
