"""Cluster bus pings on demand, which send a node's role, slots and shard ID to all of its peers (ADR 17).

The regular pings have no deadline, because a node postpones its ping to a peer while gossip reports that peer as alive.
`CLUSTER MEET` with a known peer would also send a message at once. But the peer then closes the existing link, and
Valkey drops the Pub/Sub messages for it until the link is back. Lowering `cluster-ping-interval` keeps the links open.
"""

from typing import cast

from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.replication.clients import Server
from valkeyctl.dataplane.wait import Poll

#: With this interval, a node pings every peer in each run of its cluster timer, which is ten times per second.
_SHORTEN_INTERVAL: Command = ("CONFIG", "SET", parse.PING_INTERVAL, parse.SHORTEST_PING_INTERVAL_MS)
#: Valkey's default, 0, means half of `cluster-node-timeout`.
RESTORE_INTERVAL: Command = ("CONFIG", "SET", parse.PING_INTERVAL, 0)

SEND_TIMEOUT_S = 1.2
"""The longest wait for the cluster timer. With `hz 1`, it runs only once per second."""
REPLY_TIMEOUT_S = 2.0
"""The longest wait for the replies. It does not depend on `cluster-node-timeout`."""
_POLL_INTERVAL_S = 0.02


def ping_peers(server: Server) -> None:
    """Make a node ping every peer to which it has a link, which takes up to 0.1 s. Does not wait for the replies.

    Idempotent. Raises as `Server.call`. If the call is interrupted, the node keeps the short interval until the next
    reconcile restores it.
    """
    peers = parse.node_table(_cluster_nodes(server)).peers.values()
    linked = sum(1 for peer in peers if peer.linked and not peer.handshake)
    _, statistics = server.call(_SHORTEN_INTERVAL, parse.CLUSTER_INFO)
    expected = _pings_sent(statistics) + linked
    poll = Poll("the pings", SEND_TIMEOUT_S, _POLL_INTERVAL_S)
    poll.until(lambda: _pings_sent(server.call(parse.CLUSTER_INFO)[0]) >= expected)
    server.call(RESTORE_INTERVAL)


def correct_shard_ids(candidate: Server) -> None:
    """Make sure that the peers of a replica have its shard ID before it is promoted. Raises as `Server.call`.

    A node that has just joined can have a wrong shard ID for a replica of any shard, until it receives another message
    from that replica. If the replica is promoted before that, the node can loop forever on the next message from a
    third node of that shard. Does nothing in a shard without a third node.

    A peer that already owes a reply is not awaited, because it is probably down, as in a drain.
    """
    nodes = _cluster_nodes(candidate)
    if not _has_third_node(parse.node_table(nodes)):
        return
    ping_peers(candidate)
    silent = parse.peers_owing_reply(nodes)
    poll = Poll("the replies to the pings", REPLY_TIMEOUT_S, _POLL_INTERVAL_S)
    poll.until(lambda: parse.peers_owing_reply(_cluster_nodes(candidate)) <= silent)


def _has_third_node(table: parse.NodeTable) -> bool:
    """Return whether the node is a replica, and its primary has another one."""
    primary_id = table.myself.primary_id
    return bool(primary_id) and any(peer.primary_id == primary_id for peer in table.peers.values())


def _cluster_nodes(server: Server) -> str:
    return cast("bytes", server.call(parse.CLUSTER_NODES)[0]).decode()


def _pings_sent(cluster_info: object) -> int:
    return int(parse_info(cluster_info).get("cluster_stats_messages_ping_sent", "0"))
