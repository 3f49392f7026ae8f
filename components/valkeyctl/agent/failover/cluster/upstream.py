"""Protection against replication from another node that now has the primary's address.

A replica connects to its primary by address and does not verify the node ID. When all Pods restart, as after a pause or
a power loss, that address may belong to another shard's server, or to the primary's Pod with an empty volume. A full
sync then erases the replica's data and makes it recent enough to be elected. The real primary, if it starts later with
all the data, follows that replica and is erased too. This was measured to lose all keys of a shard without the loss of
any volume.

So before a start, and after the primary is lost, the replica gets invalid credentials unless `CLUSTER MYID` at that
address matches its primary. It gets the real ones as soon as the ID matches. Its replication state is untouched, so it
can still resume with a partial sync or be elected.
"""

from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.cluster.parse import node_table
from valkeyctl.dataplane.connection.wire import MalformedReplyError

BLOCKED_INTERVAL_S = 0.2
CHECK_INTERVAL_S = 1.0
BLOCKED_MESSAGE = "blocking replication: the node ID at the primary's address is not verified"


class UpstreamVerifier:
    """The loop that sets `primaryuser` and `primaryauth` to allow replication only from the expected node."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._monitor = local.monitor
        self._log = local.log
        self._config = AppliedConfig(local.environment.run)

    def check_before_start(self, nodes_conf: str) -> None:
        """Block or allow replication before a start, given the node table ("" for a new node). Raises OSError."""
        isolated = not self._finds_primary(nodes_conf)
        if isolated:
            self._log.info("upstream", BLOCKED_MESSAGE)
        self._config.set_isolated(isolated=isolated)

    def run(self, worker: Worker) -> None:
        """Call `check` periodically until the agent stops."""
        while worker.keep_running(BLOCKED_INTERVAL_S if self._config.is_isolated else CHECK_INTERVAL_S):
            self.check()

    def check(self) -> None:
        """Block replication once the primary is lost, and allow it again when the expected node answers."""
        state = self._monitor.state
        blocked = self._config.is_isolated
        if not state.serving or not (blocked or state.primary_unreachable):
            return
        expected = self._upstream_is_expected(state)
        # The check can take seconds. If the server exited meanwhile, `check_before_start` decides before its next
        # start.
        if expected == blocked and self._monitor.state.serving:
            self._set_blocked(isolated=not expected)

    def _finds_primary(self, nodes_conf: str) -> bool:
        """Return whether a server with this node table would replicate from the expected node, or not at all."""
        try:
            table = node_table(nodes_conf)
        except ValueError, IndexError, KeyError:
            return True  # a new node, or a corrupt table that prevents the start and is reported there
        me = table.myself
        primary = table.peers.get(table.myself.primary_id)
        known = primary is not None and self._is_node(primary.address, primary.port, me.primary_id)
        return known or not me.primary_id

    def _upstream_is_expected(self, state: ServerState) -> bool:
        """Return whether the server replicates from the expected node.

        Returns True for a primary. It may be demoted at any time, and then needs working credentials.
        """
        fields = state.fields
        return not state.is_replica or self._is_node(
            fields.get("master_host", ""), int(fields.get("master_port") or 0), state.own_line.primary_id
        )

    def _is_node(self, address: str, port: int, node_id: str) -> bool:
        if not address:
            return False
        try:
            with self._local.connect_to(address, port) as link:
                return link.execute(("CLUSTER", "MYID"))[0] == node_id.encode()
        except OSError, MalformedReplyError:
            return False

    def _set_blocked(self, *, isolated: bool) -> None:
        self._config.set_isolated(isolated=isolated)
        try:
            with self._local.connect() as link:
                link.execute(self._config.replication_auth_command)
        except (OSError, MalformedReplyError) as error:
            self._config.set_isolated(isolated=not isolated)
            self._log.warning("upstream", f"cannot set primaryauth on the local server: {error}")
            return
        self._log.info(
            "upstream", BLOCKED_MESSAGE if isolated else "allowing replication: the primary's node ID is verified"
        )
