"""Keeps the own server open to its Sentinels while their password changes. See `admission`."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent import admission, render
from valkeyctl.agent.client import ErrorReply, Link, Nonsense
from valkeyctl.agent.environment import Environment
from valkeyctl.agent.logs import Log

LOOK_S = 5.0


class Admitting:
    """`run` is its thread, `look` one step of it."""

    def __init__(
        self, place: Environment, own_server: Callable[[], Link], all_have_it: Callable[[], bool], log: Log
    ) -> None:
        """`own_server` gives a signed-in connection, or raises OSError or Nonsense. `all_have_it` asks whether every
        declared Sentinel takes the password that is mounted.
        """
        self._place, self._own_server, self._all_have_it, self._log = place, own_server, all_have_it, log

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Look until `stopping` is set."""
        while not stopping.wait(LOOK_S):
            beat()
            with suppress(OSError):  # a volume that fails for a moment
                self.look()

    def look(self) -> None:
        """Take a changed password beside the former ones, and drop those when no Sentinel needs them any more.

        Raises OSError.
        """
        told, wanted = admission.told(self._place), admission.wanted(self._place)
        if wanted != told:
            if self._tell():
                admission.note(self._place, wanted)
                self._log.info(
                    "sentinels", "the server takes the Sentinels' changed password, and the former ones for now"
                )
        elif len(told) > 1 and self._all_have_it():
            # What is written for the server follows from what is noted.
            admission.note(self._place, told[:1])
            if self._tell():
                self._log.info("sentinels", "all Sentinels have the changed password; the former is taken no more")
            else:
                admission.note(self._place, told)

    def _tell(self) -> bool:
        """Have the server read its users anew; whether it did."""
        try:
            with self._own_server() as link:
                render.write(self._place)
                reply = link.ask(("ACL", "LOAD"))[0]
        except (OSError, Nonsense, render.NotRendered):
            return False  # it is away: it starts with what is to be taken then
        if isinstance(reply, ErrorReply):
            self._log.warning("sentinels", f"the server refuses the users that it is to have: {reply.text}")
            return False
        return True
