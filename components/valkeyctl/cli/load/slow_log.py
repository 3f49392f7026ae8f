"""The applications' entries in the slow logs of an instance, grouped by command.

An entry has the client's address, but not its user. Source: https://valkey.io/commands/slowlog-get/.
"""

import heapq
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

from valkeyctl.cli.load.clients import Connection, ConnectionId, PodNames, host_of
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.info import parse_client_list, parse_info
from valkeyctl.dataplane.model import Endpoint

_SHOWN = 5
_SHOWN_CLIENTS = 3
_MAX_AGE_S = 3600
_ENTRIES = 128
"""The default of `slowlog-max-len`."""
_LOCAL_HOSTS = ("127.0.0.1", "::1")
_WITH_SUBCOMMANDS = {
    *("acl", "client", "cluster", "command", "commandlog", "config", "function", "latency"),
    *("memory", "module", "object", "pubsub", "script", "slowlog", "xgroup", "xinfo"),
}
_SYSTEM_COMMANDS = {
    rule.removeprefix("+")
    for user in (acl.OPERATOR, acl.EXPORTER, acl.BACKUP)
    for cluster in (True, False)
    for rule in acl.server_rules(cluster=cluster)[user]
}
"""The ACL names of the commands that the instance's own programs send routinely."""
_REPLICATION_COMMANDS = ("psync", "replconf", "sync")


@dataclass(frozen=True)
class Entry:
    """An entry of a server's slow log.

    Attributes:
        words: The command and its arguments.
        peer: The client's address.
        name: The client's name, or "".
        connection: The client's connection, if it is still open.
    """

    pod: str
    seconds: float
    age_seconds: int
    words: Sequence[bytes]
    peer: str
    name: str = ""
    connection: ConnectionId | None = None

    @property
    def command(self) -> str:
        """Return the name as ACL rules spell it, such as `get` or `client|list`."""
        name = escape(self.words[0]).lower()
        return "|".join(map(escape, self.words[:2])).lower() if name in _WITH_SUBCOMMANDS else name


@dataclass(frozen=True)
class Activity:
    """The slow log and the open connections of one server."""

    endpoint: Endpoint
    entries: Sequence[Entry]
    connections: Sequence[Connection]


@dataclass(frozen=True)
class SlowCommand:
    """All slow calls of one command.

    Attributes:
        age_seconds: The time since the latest call.
        clients: The Pods or IP addresses that sent it, each with any client name, starting with the one that took
            the most time.
        connection: The first client's open connection with the slowest call, or None.
        pods: The members that ran it.
        arguments: Those of the slowest call, or None unless they were requested.
    """

    command: str
    count: int
    total_seconds: float
    max_seconds: float
    age_seconds: int
    clients: Sequence[str]
    connection: ConnectionId | None
    pods: Sequence[str]
    arguments: str | None


def escape(data: bytes) -> str:
    """Return a key or an argument as ASCII text without control characters."""
    return data.decode("latin-1").encode("unicode_escape").decode()


def read_activity(client: Client) -> Activity:
    """Read a server's slow log and its connections. Raises the server's errors."""
    replies = client.execute([("INFO", "server"), ("SLOWLOG", "GET", _ENTRIES), ("CLIENT", "LIST")])
    info, log, clients = raise_errors(replies)
    now = int(parse_info(info)["server_time_usec"]) // 10**6
    entries = [
        Entry(client.endpoint.pod, used / 1e6, now - at, words, peer.decode(), escape(name))
        for _, at, used, words, peer, name, *_ in cast("list[list[Any]]", log)
    ]
    connections = [
        Connection.parse(fields, client.endpoint.pod) for fields in parse_client_list(cast("bytes", clients))
    ]
    return Activity(client.endpoint, entries, connections)


def application_entries(servers: Collection[Activity]) -> Iterator[Entry]:
    """Yield the entries of the last hour, without replicated commands and those of the instance's own programs. Pure.

    If the connection is still open, its user decides. Otherwise an entry is left out only if both its command and its
    host are those of such a program, because a proxy or a port-forward gives applications a local address too.
    """
    members = {server.endpoint.address for server in servers}
    system_hosts = {host_of(one.peer) for server in servers for one in server.connections if one.is_system}
    system_hosts.update(members, _LOCAL_HOSTS)
    for server in servers:
        connections = {one.peer: one for one in server.connections}
        for entry in server.entries:
            connection = connections.get(entry.peer)
            # Both ages are rounded to seconds. A younger connection has only reused the port.
            if connection is not None and connection.age_seconds + 1 >= entry.age_seconds:
                is_system = connection.is_system
                identity = connection.identity
            else:
                identity = None
                is_replicated = entry.peer.endswith(f":{server.endpoint.port}")
                is_routine = entry.command in _SYSTEM_COMMANDS and host_of(entry.peer) in system_hosts
                is_system = is_replicated or is_routine or entry.command in _REPLICATION_COMMANDS
            if entry.age_seconds < _MAX_AGE_S and not is_system:
                yield replace(entry, connection=identity)


def slowest_commands(entries: Iterable[Entry], pods: PodNames, *, arguments: bool) -> Sequence[SlowCommand]:
    """Return the commands that took the most time in total. Raises KubeError."""
    by_command = dict[str, list[Entry]]()
    for entry in entries:
        by_command.setdefault(entry.command, []).append(entry)
    groups = heapq.nlargest(_SHOWN, by_command.values(), key=_total_seconds)
    return [_summarize(calls, pods, arguments=arguments) for calls in groups]


def _summarize(calls: Sequence[Entry], pods: PodNames, *, arguments: bool) -> SlowCommand:
    slowest = max(calls, key=lambda call: call.seconds)
    name = slowest.command.upper().split("|")
    by_client = dict[tuple[str, str], list[Entry]]()
    for call in calls:
        by_client.setdefault((host_of(call.peer), call.name), []).append(call)
    clients = heapq.nlargest(_SHOWN_CLIENTS, by_client.values(), key=_total_seconds)
    still_open = [call for call in clients[0] if call.connection is not None]
    return SlowCommand(
        " ".join(name),
        count=len(calls),
        total_seconds=_total_seconds(calls),
        max_seconds=slowest.seconds,
        age_seconds=_latest_age(calls),
        clients=[_describe_client(client, pods) for client in clients],
        connection=max(still_open, key=lambda call: call.seconds).connection if still_open else None,
        pods=sorted({call.pod for call in calls}),
        arguments=escape(b" ".join(slowest.words[len(name) :])) if arguments else None,
    )


def _describe_client(calls: Sequence[Entry], pods: PodNames) -> str:
    pod = pods.name(host_of(calls[0].peer), _latest_age(calls))
    return f"{pod} ({calls[0].name})" if calls[0].name else pod


def _total_seconds(calls: Iterable[Entry]) -> float:
    return sum(call.seconds for call in calls)


def _latest_age(calls: Iterable[Entry]) -> int:
    return min(call.age_seconds for call in calls)
