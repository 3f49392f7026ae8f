"""The clients that a terminating replica still redirects, because their slot map is outdated (ADR 0017)."""

from __future__ import annotations

from collections.abc import Mapping

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import MalformedReplyError, info_fields
from valkeyctl.dataplane.info import parse_client_list, redirect_count


def count_redirects(local: LocalMember) -> int:
    """Return the number of `MOVED` replies that the local server has sent, or 0 if it does not respond."""
    try:
        with local.connect() as link:
            return redirect_count(info_fields(link.execute(("INFO", "errorstats"))[0]))
    except (OSError, MalformedReplyError):
        return 0


def is_minimal_client(client: Mapping[str, str]) -> bool:
    """Return whether an entry of `CLIENT LIST` may belong to a client that corrects only one slot per `MOVED`.

    The common libraries reload their whole slot map instead, and report their name with `CLIENT SETINFO`.
    """
    is_system_user = client["user"].startswith("_")
    reads_from_replica = "r" in client["flags"]
    return not (client.get("lib-name") or is_system_user or reads_from_replica)


def close_minimal_clients(local: LocalMember) -> int:
    """Disconnect the minimal clients, so that they discard their slot map. Return their number. Never raises."""
    try:
        with local.connect() as link:
            listed = link.execute(("CLIENT", "LIST", "TYPE", "normal"))[0]
            if not isinstance(listed, bytes):
                return 0
            clients = filter(is_minimal_client, parse_client_list(listed))
            kills = [("CLIENT", "KILL", "ID", client["id"]) for client in clients]
            return link.execute(*kills).count(1) if kills else 0
    except (OSError, MalformedReplyError):
        return 0
