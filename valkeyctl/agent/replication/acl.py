"""ACL users that Sentinels and replicas authenticate as on the local server."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent.client import ErrorReply, Link, MalformedReply
from valkeyctl.agent.config import acl, render
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.monitor import Watch, of_dataset
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.parse import ANNOUNCED

# ----------------------------------------------------------------------------------------------------------------------
# Rotation of the Sentinel user's password on the local server. See `config.acl.wanted`.

SENTINEL_USER_POLL_S = 5.0


class SentinelUserSync:
    """The loop that keeps the local server accessible to the Sentinels while their password changes."""

    def __init__(
        self, place: Environment, own_server: Callable[[], Link], all_have_it: Callable[[], bool], log: Log
    ) -> None:
        """Create the loop.

        Args:
            own_server: Returns an authenticated connection, or raises OSError or MalformedReply.
            all_have_it: Checks whether every Sentinel in the spec accepts the mounted password.
        """
        self._environment, self._own_server, self._all_sentinels_updated, self._log = (
            place,
            own_server,
            all_have_it,
            log,
        )

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Call `look` periodically until `stopping` is set."""
        while not stopping.wait(SENTINEL_USER_POLL_S):
            beat()
            with suppress(OSError):  # A transient volume error is retried on the next pass.
                self.look()

    def look(self) -> None:
        """Add a changed password to the accepted ones, and drop the old ones once no Sentinel needs them.

        Raises OSError.
        """
        applied, wanted = acl.told(self._environment), acl.wanted(self._environment)
        if wanted != applied:
            if self._tell():
                acl.note(self._environment, wanted)
                self._log.info(
                    "sentinels", "the server takes the Sentinels' changed password, and the former ones for now"
                )
        elif len(applied) > 1 and self._all_sentinels_updated():
            # Record first, because the ACL file is rendered from the recorded hashes.
            acl.note(self._environment, applied[:1])
            if self._tell():
                self._log.info("sentinels", "all Sentinels have the changed password; the former is taken no more")
            else:
                acl.note(self._environment, applied)

    def _tell(self) -> bool:
        """Render the ACL file, run `ACL LOAD`, and return whether both succeeded."""
        try:
            with self._own_server() as link:
                render.write(self._environment)
                reply = link.ask(("ACL", "LOAD"))[0]
        except (OSError, MalformedReply, render.NotRendered):
            return False  # A server that is down gets the current passwords when it starts.
        if isinstance(reply, ErrorReply):
            self._log.warning("sentinels", f"the server refuses the users that it is to have: {reply.text}")
            return False
        return True


# ----------------------------------------------------------------------------------------------------------------------
# Repair of the replication user (ADR 0013) on the primary.
#
# After an `ACL DELUSER` on the primary, its replicas could never authenticate again, and a rolling update, which
# replaces the primary last, could not proceed.

REPLICATION_USER_POLL_S = 1.0


class ReplicationUserSync:
    """The loop in which a disconnected replica's agent recreates the replication user on the primary."""

    def __init__(
        self,
        place: Environment,
        watch: Watch,
        member_at: Callable[[str], Member | None],
        server_at: Callable[[str, int], Link],
        log: Log,
    ) -> None:
        """Create the loop. `server_at` returns a connection as the `default` user, or raises OSError."""
        self._environment, self._watch, self._member_at, self._server_at, self._log = (
            place,
            watch,
            member_at,
            server_at,
            log,
        )

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Call `look` periodically until `stopping` is set."""
        while not stopping.wait(REPLICATION_USER_POLL_S):
            beat()
            self.look()

    def look(self) -> None:
        """Create the user on the primary if the replication link is down and the user is missing.

        Connection errors are ignored.
        """
        live = of_dataset(self._watch.state)
        if live is None or live.upstream is None or live.link_up:
            return
        primary = self._member_at(live.upstream.host)
        if primary in (None, self._environment.member):
            return
        try:
            # Use the host name that the local server uses, since the agent may not know the address yet.
            with self._server_at(live.upstream.host, live.upstream.port) as link:
                self._ensure_user(primary, link)
        except (OSError, MalformedReply):
            pass  # The server is down or belongs to another instance. The next pass retries.

    def _ensure_user(self, primary: Member, link: Link) -> None:
        user = acl.replica_user(self._environment)
        existing, announced = link.ask(("ACL", "GETUSER", user), ANNOUNCED)
        # Verify the announced name: another instance with the same password may have reused the address.
        if existing or not isinstance(announced, list) or self._environment.host_of(primary).encode() not in announced:
            return
        rule = acl.replica_rule(AppliedConfig(self._environment.run).passwords)
        reply = link.ask(("ACL", "SETUSER", user, *rule))[0]
        if isinstance(reply, ErrorReply):
            self._log.warning("replication", f"{primary} refuses to know {user}: {reply.text}")
        else:
            self._log.info("replication", f"{primary} didn't know {user}, as whom its replicas sign in, and was told")
