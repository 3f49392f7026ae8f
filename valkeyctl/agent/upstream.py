"""A replica copies its primary, and no other server that has that one's address by now.

A server knows its primary by an address, and copies whoever answers there: nobody compares node ids. When all Pods
start again, as after a pause or a loss of power, that may be another shard's server, or the primary's with an empty
volume. What the replica had is gone then, and it counts as fresh enough to be elected, so that a primary which comes
later, with all the data, would follow it and lose that too. Measured: all keys of a shard lost, without a volume being
lost.

So where the node at that address isn't seen to be the primary, before the start or after the primary was lost, the
server has a password that nobody takes. It gets the right one as soon as it would copy the right one, and goes on from
where it was: what it has to go by for that, and for an election, stays as it is.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent.client import Link, Nonsense
from valkeyctl.agent.disk import node_table
from valkeyctl.agent.kept import Kept
from valkeyctl.agent.logs import Log
from valkeyctl.agent.state import ServerState
from valkeyctl.agent.watch import Watch

LOOK_S = 0.2
REST_S = 1.0
APART = "the server copies nobody until its primary is seen where it looks for it"


class Upstream:
    """Decides with what the own server signs in to its primary. `connect` gives a signed-in connection to the server at
    an address, or raises OSError; `own_server` one to the own.
    """

    def __init__(
        self, kept: Kept, watch: Watch, connect: Callable[[str, int], Link], own_server: Callable[[], Link], log: Log
    ) -> None:
        self._kept = kept
        self._watch = watch
        self._connect = connect
        self._own_server = own_server
        self._own: Link | None = None
        self._log = log

    def judge(self, table: str) -> None:
        """Before each start, with the node table that the server starts with; "" for a new node. Raises OSError."""
        apart = not self._finds_primary(table)
        if apart:
            self._log.info("upstream", APART)
        self._kept.keep_apart(apart=apart)

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Look at the server until `stopping` is set."""
        while not stopping.wait(LOOK_S if self._kept.is_apart else REST_S):
            beat()
            self.look()

    def look(self) -> None:
        """Once a replica's primary is lost, have it copy nobody until that one is seen again."""
        state, apart = self._watch.state, self._kept.is_apart
        if state.serving and state.is_replica:
            with suppress(OSError, Nonsense):
                self._own_link()
        if not state.serving or not (apart or state.misses_primary):
            return
        right = self._may_copy(state)
        # To ask may take seconds; a server that ended meanwhile is judged anew before it starts.
        if right == apart and self._watch.state.serving:
            self._keep_apart(apart=not right)

    def _finds_primary(self, table: str) -> bool:
        """Whether a server with this table copies its primary, or nobody."""
        try:
            me, others = node_table(table)
        except (ValueError, IndexError, KeyError):
            return True  # a new node, or one that doesn't start with what can't be understood, and says why
        primary = others.get(me.primary_id)
        known = primary is not None and self._is_node(primary.address, primary.port, me.primary_id)
        return known or not me.primary_id

    def _may_copy(self, state: ServerState) -> bool:
        """Whether whom it follows is its primary; a primary follows nobody, and may at any later moment."""
        facts = state.facts
        return not state.is_replica or self._is_node(
            facts.get("master_host", ""), int(facts.get("master_port") or 0), state.primary_id
        )

    def _is_node(self, address: str, port: int, node_id: str) -> bool:
        if not address:
            return False
        try:
            with self._connect(address, port) as link:
                return link.ask(("CLUSTER", "MYID"))[0] == node_id.encode()
        except (OSError, Nonsense):
            return False

    def _keep_apart(self, *, apart: bool) -> None:
        self._kept.keep_apart(apart=apart)
        try:
            self._own_link().ask(("CONFIG", "SET", "primaryauth", self._kept.signs_in_with))
        except (OSError, Nonsense) as error:
            self._hang_up()
            self._kept.keep_apart(apart=not apart)
            self._log.warning("upstream", f"the own server can't be told with what to sign in: {error}")
            return
        self._log.info("upstream", APART if apart else "the server may copy its primary")

    def _own_link(self) -> Link:
        """Kept: when it is needed there may be no room for another, since who loses its primary gets its clients."""
        if self._own is None or self._own.gone():
            self._hang_up()
            self._own = self._own_server()
        return self._own

    def _hang_up(self) -> None:
        if self._own is not None:
            self._own.close()
            self._own = None
