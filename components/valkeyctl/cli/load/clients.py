"""The client connections of an instance, and their groups by Pod, name, user and library.

Source: https://valkey.io/commands/client-list/.
"""

import heapq
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.auth import acl
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, age_s, path_of

_SHOWN = 5
#: The flags of a connection from the primary, and from a replica.
_REPLICATION_FLAGS = frozenset("MS")
#: `ADMIN` is not among them, because people use it, and their commands can be the cause of a slowdown.
_SYSTEM_PROGRAMS = {*acl.INSTANCE_USERS, acl.SENTINEL} - {acl.ADMIN}


def host_of(peer: str) -> str:
    """Return the IP address or the socket's path in a client's address, such as `[fd00::1]:4711`."""
    return peer.rpartition(":")[0].strip("[]")


@dataclass(frozen=True)
class ConnectionId:
    """An open connection: the member's Pod, and the ID that its server has given to the connection."""

    pod: str
    id: int


@dataclass(frozen=True)
class Connection:
    """A line of `CLIENT LIST`.

    Attributes:
        peer: The client's address and port.
        name: The name that the client has sent with `CLIENT SETNAME`, or "".
        library: The name and version that the client has sent with `CLIENT SETINFO`, or "".
        is_system: Whether it is a replication link, or belongs to one of the instance's own programs.
    """

    peer: str
    user: str
    library: str = ""
    age_seconds: int = 0
    buffer_bytes: int = 0
    is_blocked: bool = False
    is_system: bool = False
    name: str = ""
    identity: ConnectionId | None = None

    @classmethod
    def parse(cls, fields: Mapping[str, str], pod: str) -> Connection:
        """Return the connection to the member `pod` with these fields of `parse_client_list`."""
        # `MONITOR` sets the flag of a replica too.
        is_replication = "O" not in fields["flags"] and bool(_REPLICATION_FLAGS.intersection(fields["flags"]))
        return cls(
            fields["addr"],
            fields["user"],
            library=f"{fields['lib-name']} {fields['lib-ver']}".strip(),
            age_seconds=int(fields["age"]),
            buffer_bytes=int(fields["tot-mem"]),
            is_blocked="b" in fields["flags"],
            is_system=fields["user"] in _SYSTEM_PROGRAMS or is_replication,
            name=fields["name"],
            identity=ConnectionId(pod, int(fields["id"])),
        )


@dataclass(frozen=True)
class ClientGroup:
    """The connections of one Pod, name, user and library to all members.

    Attributes:
        client: `<namespace>/<Pod>`, or the IP address if no visible Pod has it.
        blocked: The connections that wait in a command such as `BLPOP`.
        largest: The connection with the largest buffers.
    """

    client: str
    name: str
    user: str
    library: str
    connections: int
    buffer_bytes: int
    blocked: int
    largest: ConnectionId | None


@dataclass
class PodNames:
    """A cached lookup of Pods by IP address: in all namespaces, or in `namespace` if RBAC forbids that."""

    api: Api
    namespace: str
    _pods: dict[str, list[Object]] = field(default_factory=dict[str, list[Object]])

    def name(self, host: str, seconds_ago: float = 0) -> str:
        """Return `<namespace>/<Pod>` of the running Pod that had the address then, or else `host`. Raises KubeError."""
        if host not in self._pods:
            self._pods[host] = self._list(host)
        for pod in self._pods[host]:
            metadata = pod["metadata"]
            # Kubernetes gives the address of a deleted Pod to a new one.
            if not pod["spec"].get("hostNetwork") and age_s(metadata.get("creationTimestamp")) >= seconds_ago:
                return f"{metadata['namespace']}/{metadata['name']}"
        return host

    def _list(self, host: str) -> list[Object]:
        # With a resourceVersion, the API server filters its cache instead of reading every Pod from etcd.
        query = {"fieldSelector": f"status.podIP={host},status.phase=Running", "resourceVersion": "0"}
        try:
            return self.api.items(path_of("v1", "pods"), query)
        except ApiForbiddenError:
            return self.api.items(path_of("v1", "pods", self.namespace), query)


def largest_groups(connections: Iterable[Connection], pods: PodNames) -> Sequence[ClientGroup]:
    """Return the applications' groups with the most connections, and then those with the largest buffers."""
    programs = dict[tuple[str, str, str], list[Connection]]()
    for one in connections:
        if not one.is_system:
            programs.setdefault((host_of(one.peer), one.user, one.library), []).append(one)
    groups = [
        ClientGroup(
            host,
            name,
            user,
            library,
            connections=len(members),
            buffer_bytes=_buffer_bytes(members),
            blocked=sum(one.is_blocked for one in members),
            largest=max(members, key=lambda one: one.buffer_bytes).identity,
        )
        for (host, user, library), program in programs.items()
        for name, members in _by_name(program).items()
    ]
    by_connections = heapq.nlargest(_SHOWN, groups, key=lambda group: (group.connections, group.buffer_bytes))
    by_buffers = heapq.nlargest(_SHOWN, groups, key=lambda group: group.buffer_bytes)
    return [replace(group, client=pods.name(group.client)) for group in dict.fromkeys((*by_connections, *by_buffers))]


def _by_name(connections: Iterable[Connection]) -> dict[str, list[Connection]]:
    """Group connections by their names.

    Some programs give each connection a name of its own. The names that do not stand out are therefore merged, so
    that a pool of a thousand connections is still one large group.
    """
    named = dict[str, list[Connection]]()
    for one in connections:
        named.setdefault(one.name, []).append(one)
    notable = {
        *heapq.nlargest(_SHOWN, named, key=lambda name: len(named[name])),
        *heapq.nlargest(_SHOWN, named, key=lambda name: _buffer_bytes(named[name])),
    }
    others = [name for name in named if name not in notable]
    if len(others) > 1:
        # A client's name cannot contain a space.
        named[f"{len(others):,} other names"] = [one for name in others for one in named.pop(name)]
    return named


def _buffer_bytes(connections: Iterable[Connection]) -> int:
    return sum(one.buffer_bytes for one in connections)


def close_command(namespace: str, instance: str) -> str:
    """Return the command that closes a connection, with placeholders for the fields of a `ConnectionId`."""
    return f"valkeyctl connect {instance} -n {namespace} --pod <pod> -- CLIENT KILL ID <ID>"
