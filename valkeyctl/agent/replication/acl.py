"""ACL users that Sentinels and replicas authenticate as on the local server."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent.client import ErrorReply, Link, MalformedReply
from valkeyctl.agent.config import acl, render
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.monitor import Watch
from valkeyctl.agent.replication.member_status import of_dataset
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.parse import ANNOUNCED

# ----------------------------------------------------------------------------------------------------------------------
# Keeps the own server open to its Sentinels while their password changes. See `admission`.

SENTINEL_USER_POLL_S = 5.0


class SentinelUserSync:
    """`run` is its thread, `look` one step of it."""

    def __init__(
        self, place: Environment, own_server: Callable[[], Link], all_have_it: Callable[[], bool], log: Log
    ) -> None:
        """`own_server` gives a signed-in connection, or raises OSError or MalformedReply. `all_have_it` asks whether
        every declared Sentinel takes the password that is mounted.
        """
        self._place, self._own_server, self._all_have_it, self._log = place, own_server, all_have_it, log

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Look until `stopping` is set."""
        while not stopping.wait(SENTINEL_USER_POLL_S):
            beat()
            with suppress(OSError):  # a volume that fails for a moment
                self.look()

    def look(self) -> None:
        """Take a changed password beside the former ones, and drop those when no Sentinel needs them any more.

        Raises OSError.
        """
        told, wanted = acl.told(self._place), acl.wanted(self._place)
        if wanted != told:
            if self._tell():
                acl.note(self._place, wanted)
                self._log.info(
                    "sentinels", "the server takes the Sentinels' changed password, and the former ones for now"
                )
        elif len(told) > 1 and self._all_have_it():
            # What is written for the server follows from what is noted.
            acl.note(self._place, told[:1])
            if self._tell():
                self._log.info("sentinels", "all Sentinels have the changed password; the former is taken no more")
            else:
                acl.note(self._place, told)

    def _tell(self) -> bool:
        """Have the server read its users anew; whether it did."""
        try:
            with self._own_server() as link:
                render.write(self._place)
                reply = link.ask(("ACL", "LOAD"))[0]
        except (OSError, MalformedReply, render.NotRendered):
            return False  # it is away: it starts with what is to be taken then
        if isinstance(reply, ErrorReply):
            self._log.warning("sentinels", f"the server refuses the users that it is to have: {reply.text}")
            return False
        return True


# ----------------------------------------------------------------------------------------------------------------------
# Introduces the user that replicas sign in as (ADR 0013) to a primary that doesn't know it.
#
# This repairs an `ACL DELUSER` on the primary. Otherwise its replicas could never authenticate again, and a rolling
# update, which replaces the primary last, could not proceed.

REPLICATION_USER_POLL_S = 1.0


class ReplicationUserSync:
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
        while not stopping.wait(REPLICATION_USER_POLL_S):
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
        except (OSError, MalformedReply):
            pass  # it is away, or somebody else's, or it will be asked again

    def _introduce(self, primary: Member, link: Link) -> None:
        user = acl.replica_user(self._place)
        known, announced = link.ask(("ACL", "GETUSER", user), ANNOUNCED)
        # Who has the address by now may be another instance's server, with the same password.
        if known or not isinstance(announced, list) or self._place.host_of(primary).encode() not in announced:
            return
        rule = acl.replica_rule(AppliedConfig(self._place.run).passwords)
        reply = link.ask(("ACL", "SETUSER", user, *rule))[0]
        if isinstance(reply, ErrorReply):
            self._log.warning("replication", f"{primary} refuses to know {user}: {reply.text}")
        else:
            self._log.info("replication", f"{primary} didn't know {user}, as whom its replicas sign in, and was told")
