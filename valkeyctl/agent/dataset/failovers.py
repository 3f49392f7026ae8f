"""Sentinels give up a failover only after `failoverTimeout`, and try again after twice that. Both is asked for sooner.

It matters where all servers die at once. Then a Sentinel may choose a replica that dies in the same moment, and wait
for it, while the primary is back and mustn't start. Or it finds nobody who runs, and the replicas come a moment later.
Whether to fail over, and to whom, stays the Sentinels' own to decide.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager

from valkeyctl.agent.client import Command, ErrorReply, Link, Nonsense
from valkeyctl.agent.dataset.council import Council
from valkeyctl.agent.logs import Log
from valkeyctl.dataplane.model import Address

HOPELESS_S = 2.0
"""So long nobody has run who could take the role: one that was promoted just before it died would have told."""
SHORT_MS = 1500
"""The `failover-timeout` that ends a failover which began `HOPELESS_S` ago. Until twice this has passed none begins
anew, which is time enough to set it back.
"""
NOTICED_S = 0.3
"""A Sentinel looks at its failover ten times a second."""
OVERDUE_S = 5.0
"""A primary that enough Sentinels call down is failed over within two seconds, where they try."""

SignedIn = Callable[[Address], AbstractContextManager[Link]]
"""A connection to one Sentinel that is signed in as its operator. Raises OSError or Nonsense."""


class Failovers:
    """What one agent tells the Sentinels of their failovers. Each method is for one thread."""

    def __init__(self, signed_in: SignedIn, log: Log, now: Callable[[], float] = time.monotonic) -> None:
        """Nothing was seen yet."""
        self._signed_in = signed_in
        self._log = log
        self._now = now
        self._hopeless_since: float | None = None
        self._overdue_since: float | None = None

    def end(self, name: str, found: Council, timeout_ms: int, *, hopeless: bool) -> None:
        """Have a failover of the primary `name` given up once it was `hopeless` for a while; `timeout_ms` is what is
        declared. To be called with each look. Never raises.
        """
        self._hopeless_since = (self._hopeless_since or self._now()) if hopeless else None
        if self._hopeless_since is None or self._now() - self._hopeless_since < HOPELESS_S:
            return
        self._hopeless_since = None
        for at in (word.sentinel for word in found.words if word.failing_over):
            setting = ("SENTINEL", "SET", name, "failover-timeout")
            self._tell(at, "nobody runs whom it could promote", (*setting, SHORT_MS), (*setting, timeout_ms))

    def begin(self, name: str, found: Council, may: Callable[[], bool]) -> None:
        """Have one begun that is overdue: for a replica whose primary is down. To be called with each look.

        `may` is asked right before. Sentinels go on calling a primary down until their next ping, and know nothing of
        what is on its disk. Never raises.
        """
        agreed = [word.sentinel for word in found.naming if word.agreed]
        due = bool(agreed) and found.is_sure and not found.failing_over
        self._overdue_since = (self._overdue_since or self._now()) if due else None
        if self._overdue_since is None or self._now() - self._overdue_since < OVERDUE_S:
            return
        self._overdue_since = None
        if not may():
            return
        self._tell(agreed[0], "the primary is down, and nobody fails over", ("SENTINEL", "FAILOVER", name))

    def forget(self) -> None:
        """There is a primary again."""
        self._overdue_since = None

    def _tell(self, at: Address, why: str, *commands: Command) -> None:
        """Tell one Sentinel one thing after the other, with time to act on each."""
        self._log.info("sentinels", f"{why}; {at} is told {' '.join(map(str, commands[0]))}")
        try:
            with self._signed_in(at) as link:
                for number, command in enumerate(commands):
                    if number:
                        time.sleep(NOTICED_S)
                    reply = link.ask(command)[0]
                    if isinstance(reply, ErrorReply):
                        self._log.warning("sentinels", f"{at} refuses: {reply.text}")
        except (OSError, Nonsense) as error:
            self._log.warning("sentinels", f"{at} can't be told: {error}")
