"""The switchover of a shard with `CLUSTER FAILOVER`, for the reconcile loop and the preStop hook (ADR 17)."""

from contextlib import suppress
from typing import cast

from valkeyctl.dataplane.cluster.parse import ROLE, is_primary
from valkeyctl.dataplane.cluster.pings import correct_shard_ids
from valkeyctl.dataplane.errors import ReplyError, ValkeyctlError
from valkeyctl.dataplane.info import minor_version_tuple, parse_client_list, parse_info
from valkeyctl.dataplane.replication.clients import Server
from valkeyctl.dataplane.wait import Poll

PAUSE_MS = 150
"""The time for which clients wait for the election, after which they get MOVED. valkey-glide gives up after 250 ms."""
ELECTION_RETRY_DELAYS_S = (0.15, 0.3, 0.6)
"""The delays before each retry.

They grow so that a slow election on a busy machine is not restarted forever. The last attempt gets the server's full
timeout.
"""
_POLL_INTERVAL_S = 0.01


def switch_over(primary: Server, version: str, replica: Server) -> None:
    """Promote `replica` in place of `primary`, which runs Valkey `version`. Raises as `start_election`."""
    with suppress(ReplyError):  # A rejected `CONFIG SET` must not prevent the switchover.
        correct_shard_ids(replica)
    if (minor_version_tuple(version) or (9, 0)) < (9, 0):
        with suppress(ValkeyctlError):
            _close_blocked_clients(primary)
    start_election(replica)


def _close_blocked_clients(primary: Server) -> None:
    """Close the blocked clients, to which a demotion replies UNBLOCKED. Since 9.0, it replies MOVED instead."""
    if parse_info(primary.call(("INFO", "clients"))[0])["blocked_clients"] == "0":
        return
    listed = primary.call(("CLIENT", "PAUSE", PAUSE_MS, "WRITE"), ("CLIENT", "LIST", "TYPE", "normal"))[1]
    clients = parse_client_list(cast("bytes", listed))
    blocked = (one["id"] for one in clients if "b" in one["flags"] and not one["user"].startswith("_"))
    # `XREAD` is no write, so only a pause of all commands keeps a client from blocking again.
    primary.call(*(("CLIENT", "KILL", "ID", one) for one in blocked), ("CLIENT", "PAUSE", PAUSE_MS, "ALL"))


def start_election(replica: Server, *options: str) -> None:
    """Send `CLUSTER FAILOVER` to a replica, and repeat it for about 1 s at most, until the replica is a primary.

    Does not report the result; the caller must observe again. Does nothing to a primary. Raises as `Server.call`.

    A replica requests votes only once. The request is lost if a cluster bus link is being replaced, as after a
    CLUSTER MEET: a node closes its old link when a peer connects again. The replica then waits until the failover times
    out, and the primary pauses writes for that long (measured: 5 s, in one of 100 switchovers). Repeating the command
    starts a new election with a higher epoch (measured: 0.2 s).
    """
    for pause_s in (*ELECTION_RETRY_DELAYS_S, 0.0):
        try:
            replica.call(("CLUSTER", "FAILOVER", *options))
        except ReplyError:
            if not _is_primary(replica):
                raise
        if Poll("the election", pause_s, _POLL_INTERVAL_S).until(lambda: _is_primary(replica)):
            return


def _is_primary(server: Server) -> bool:
    return is_primary(cast("bytes", server.call(ROLE)[0]))
