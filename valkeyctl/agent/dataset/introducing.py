"""Introduces the user that replicas sign in as (ADR 134) to a primary that doesn't know it.

This repairs an `ACL DELUSER` on the primary. Otherwise its replicas could never authenticate again, and a rolling
update, which replaces the primary last, could not proceed.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from valkeyctl.agent import acl
from valkeyctl.agent.client import ErrorReply, Link, Nonsense
from valkeyctl.agent.dataset.state import of_dataset
from valkeyctl.agent.environment import Environment
from valkeyctl.agent.kept import Kept
from valkeyctl.agent.logs import Log
from valkeyctl.agent.watch import Watch
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.wire import ANNOUNCED

LOOK_S = 1.0


class Introducing:
    """`run` is its thread, `look` one step of it."""

    def __init__(
        self,
        place: Environment,
        watch: Watch,
        member_at: Callable[[str], Member | None],
        server_at: Callable[[str, int], Link],
        log: Log,
    ) -> None:
        """`server_at` gives a connection to a server, signed in as the default user, or raises OSError."""
        self._place, self._watch, self._member_at, self._server_at, self._log = place, watch, member_at, server_at, log

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Look until `stopping` is set."""
        while not stopping.wait(LOOK_S):
            beat()
            self.look()

    def look(self) -> None:
        """Where the own server has no link to its primary, see that this one knows the user. Never raises."""
        live = of_dataset(self._watch.state)
        if live is None or live.upstream is None or live.link_up:
            return
        primary = self._member_at(live.upstream.host)
        if primary in (None, self._place.member):
            return
        try:
            # By the name that the own server connects to: an agent may not know the address yet.
            with self._server_at(live.upstream.host, live.upstream.port) as link:
                self._introduce(primary, link)
        except (OSError, Nonsense):
            pass  # it is away, or somebody else's, or it will be asked again

    def _introduce(self, primary: Member, link: Link) -> None:
        user = acl.replica_user(self._place)
        known, announced = link.ask(("ACL", "GETUSER", user), ANNOUNCED)
        # Who has the address by now may be another instance's server, with the same password.
        if known or not isinstance(announced, list) or self._place.host_of(primary).encode() not in announced:
            return
        rule = acl.replica_rule(Kept(self._place.run).passwords)
        reply = link.ask(("ACL", "SETUSER", user, *rule))[0]
        if isinstance(reply, ErrorReply):
            self._log.warning("replication", f"{primary} refuses to know {user}: {reply.text}")
        else:
            self._log.info("replication", f"{primary} didn't know {user}, as whom its replicas sign in, and was told")
