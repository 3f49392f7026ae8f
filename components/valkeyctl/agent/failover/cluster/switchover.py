"""The shutdown of a cluster's primary."""

import time
from contextlib import closing

from valkeyctl.agent.failover.switchover import POLL_TIMEOUT_S, SOURCE, ShutdownSwitchover, SwitchoverRequest
from valkeyctl.agent.server.client import ServerLink
from valkeyctl.agent.server.state import NodeLine
from valkeyctl.dataplane.cluster.switchover import switch_over
from valkeyctl.dataplane.connection.wire import MalformedReplyError, ServerConnection
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.wait import Poll


def failover_disabled(link: ServerConnection) -> bool:
    """Return whether `cluster-replica-no-failover` is set, as while an instance is being paused.

    The setting only prevents automatic elections. The server still obeys `CLUSTER FAILOVER`, so callers must check it
    before they send that command.
    """
    reply = link.execute(("CONFIG", "GET", "cluster-replica-no-failover"))[0]
    return isinstance(reply, list) and reply[1:] == [b"yes"]


class ClusterShutdown(ShutdownSwitchover):
    """A switchover by `CLUSTER FAILOVER`, after which the server redirects its clients to the new primary.

    `shutdown-on-sigterm failover` in Valkey 9 is only the fallback. It pauses writes until the replica's next
    acknowledgment, which takes up to a second, and then closes the connections without a redirection.
    """

    _ATTEMPT_S = 5.5
    """Seconds allowed per replica. The server abandons a manual failover after five seconds."""
    _POLL_S = 0.05

    def connect_to_replica(self, address: Address) -> ServerConnection:
        """Return an authenticated connection to a replica that the local server lists.

        Raises OSError if the connection fails, or if the replica is not a node of this cluster. The server lists any
        client that may run `PSYNC`, and such a client must not receive the agent's password.
        """
        if address.host not in self._node_addresses():
            raise ConnectionError(f"{address} is not a node of this cluster")
        return self._local.connect_to(address.host, address.port)

    def _node_addresses(self) -> set[str]:
        """Return the IP addresses in `CLUSTER NODES` and in `nodes.conf`.

        Both are needed. With external access, only the file has the Pods' addresses. On a full disk, it is outdated.
        """
        tables = b"\n".join((self._monitor.state.nodes, self._local.files.node_table()))
        addresses: set[str] = set()
        for line in tables.decode(errors="replace").splitlines():
            ip_and_port = NodeLine.parse(line).address.partition("@")[0]
            addresses.add(ip_and_port.rpartition(":")[0])
        return addresses

    def prepare_exit(self) -> None:
        """Do nothing, because no fence can interrupt the shutdown of a cluster node."""

    def prepare_teardown(self) -> None:
        """Turn off `shutdown-on-sigterm failover`. If the server does not stop after all, `ConfigSync` restores it."""
        with self._local.connect() as link:
            if link.execute(("CONFIG", "GET", "shutdown-on-sigterm"))[0] == [b"shutdown-on-sigterm", b"failover"]:
                link.execute(("CONFIG", "SET", "shutdown-on-sigterm", "default"))

    def _switch_to(self, replica: ListedReplica, request: SwitchoverRequest) -> None:
        host = replica.at.host
        version = self._monitor.state.fields.get("valkey_version", "")
        attempt_deadline = min(request.deadline, time.monotonic() + self._ATTEMPT_S)
        try:
            with self.connect_to_replica(replica.at) as link, closing(ServerLink(self._local.connect)) as own:
                if failover_disabled(link):
                    self._log.info(
                        SOURCE, f"skipping replica {host}: cluster-replica-no-failover is set, as for a pause"
                    )
                    return
                switch_over(own, version, ServerLink(lambda: link))
        except (OSError, MalformedReplyError, ValkeyctlError) as error:
            self._log.warning(SOURCE, f"CLUSTER FAILOVER failed on replica {host}: {error}")
            return
        Poll("the switchover", attempt_deadline - time.monotonic(), self._POLL_S).until(self._is_over)

    def _is_over(self) -> bool:
        state = self._monitor.refresh(POLL_TIMEOUT_S)
        return state.is_replica or not state.serving
