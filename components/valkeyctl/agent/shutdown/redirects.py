"""The clients that a terminating replica still redirects, because their slot map is outdated (ADR 17)."""

from collections.abc import Mapping

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import info_fields
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.info import parse_client_list, redirect_count

AGE_RESOLUTION_S = 1
"""The most by which `age` in `CLIENT LIST`, a difference of whole seconds, exceeds a connection's true age."""


def count_redirects(local: LocalMember) -> int:
    """Return the number of `MOVED` replies that the local server has sent, or 0 if it does not respond."""
    try:
        with local.connect() as link:
            return redirect_count(info_fields(link.execute(("INFO", "errorstats"))[0]))
    except OSError, MalformedReplyError:
        return 0


def is_minimal_client(client: Mapping[str, str]) -> bool:
    """Return whether an entry of `CLIENT LIST` may belong to a client that corrects only one slot per `MOVED`.

    The common libraries reload their whole slot map instead, and report their name with `CLIENT SETINFO`.
    """
    is_system_user = client["user"].startswith("_")
    reads_from_replica = "r" in client["flags"]
    return not (client.get("lib-name") or is_system_user or reads_from_replica)


def close_minimal_clients(local: LocalMember, hook_age_s: float) -> int:
    """Disconnect the minimal clients, so that they discard their slot map. Return their number. Never raises.

    A connection from the last `hook_age_s` seconds stays open, because it may replace one that the switchover closed.
    """
    min_age_s = hook_age_s + AGE_RESOLUTION_S
    try:
        with local.connect() as link:
            listed = link.execute(("CLIENT", "LIST", "TYPE", "normal"))[0]
            if not isinstance(listed, bytes):
                return 0
            clients = filter(is_minimal_client, parse_client_list(listed))
            kills = [("CLIENT", "KILL", "ID", client["id"]) for client in clients if int(client["age"]) >= min_age_s]
            return link.execute(*kills).count(1) if kills else 0
    except OSError, MalformedReplyError:
        return 0
