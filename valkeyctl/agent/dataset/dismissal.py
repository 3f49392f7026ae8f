"""Hangs up on clients of a server that isn't the primary any more.

A connection outlives the role: who keeps it is told READONLY for ever, or reads what is older and takes it for the
newest. So it is ended, but only when the Service leads to another member: before that a client would just come back.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from valkeyctl.agent.client import Link, Nonsense
from valkeyctl.agent.logs import Log

AGAIN_S = 2.0
"""The nodes hear of changed endpoints within a second or so: who has come back here meanwhile is sent away as well."""
LOOK_S = 0.3
ROUNDS = 2
KINDS = ("normal", "pubsub")
"""Whoever has subscribed is of the second kind, also where its writes come over the same connection, as with RESP 3."""


class Dismissal:
    """Notices that the own server has lost the role, and sends its clients away. `look` is for one thread."""

    def __init__(
        self,
        own_server: Callable[[], Link],
        led_here: Callable[[], bool],
        members: Callable[[], Collection[str]],
        log: Log,
    ) -> None:
        """`own_server` gives a signed-in connection, or raises OSError or Nonsense. `led_here`: whether writers are led
        to this Pod; may raise what the API does. `members`: the addresses of the instance's Pods.
        """
        self._own_server, self._led_here, self._members, self._log = own_server, led_here, members, log
        self._was_primary = False
        self._rounds = 0
        self._next = float("-inf")

    def look(self, now: float, *, is_primary: bool) -> None:
        """Do what is due after one look at the own server. Errors: those of the API."""
        if is_primary:
            self._was_primary, self._rounds = True, 0
        elif self._was_primary:
            self._was_primary, self._rounds, self._next = False, ROUNDS, now
        if not self._rounds or now < self._next:
            return
        self._next = now + LOOK_S
        if self._led_here():
            return
        try:
            self._hang_up()
        except (OSError, Nonsense):
            return  # the server ended, and its connections with it, or it is asked again
        self._rounds, self._next = self._rounds - 1, now + AGAIN_S

    def _hang_up(self) -> None:
        with self._own_server() as link:
            told = link.ask(*(("CLIENT", "LIST", "TYPE", kind) for kind in KINDS))
            lists = [one.decode(errors="replace") for one in told if isinstance(one, bytes)]
            found = [client for one in lists for client in clients_in(one, self._members())]
            if found:
                link.ask(*(("CLIENT", "KILL", "ID", one) for one in found))
        if found:
            self._log.info("clients", f"{len(found)} connections ended: the primary is another one now")


def clients_in(told: str, members: Collection[str]) -> Iterator[str]:
    """The ids of those in an answer to CLIENT LIST that aren't the instance's own.

    Its own are other members, system users, and whoever comes from within the Pod: by its loopback device, as `up`
    does, or by its socket, whose path stands in the place of an address.
    """
    for line in told.splitlines():
        about = {name: value for name, _, value in (word.partition("=") for word in line.split(" "))}
        own = _host(about["addr"]) in members or about.get("user", "").startswith("_")
        here = _host(about["laddr"])
        if not own and here not in ("127.0.0.1", "::1") and not here.startswith("/"):
            yield about["id"]


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")
