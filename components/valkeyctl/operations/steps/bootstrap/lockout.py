"""The lockout that keeps clients from a partial dataset: the agents disable every ACL user but the system users.

A server enforces its ACL on every address, and a new Pod reads the lockout before its server starts (ADR 29).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import cast

from valkeyctl.backup.restore.copy import require_empty
from valkeyctl.dataplane.auth.acl import DEFAULT, RESTORE
from valkeyctl.dataplane.auth.users import SYSTEM_PREFIX
from valkeyctl.dataplane.connection.client import Client, Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import key_count, parse_info
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.replication.model import History, history_of
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.lockout import write_lockout
from valkeyctl.operations.inputs.session import AnySession

#: Seconds for all members to confirm a step. The agent of a new Pod starts to watch for changes within 30 s.
CONFIRM_TIMEOUT_S = 90.0


class UnconfirmedError(ValkeyctlError):
    """A member did not confirm a step within `CONFIRM_TIMEOUT_S`."""


@dataclass(frozen=True)
class Lockout:
    """The lockout of one instance. The methods are idempotent, and raise UnconfirmedError or KubeError."""

    session: AnySession
    operation: Operation

    def begin(self, *, discardable: bool = False) -> None:
        """Lock clients out, and return when no member has a client connection or accepts one. See `write_lockout`."""
        self._write(locked=True, discardable=discardable)
        self._on_all_members("lock clients out", _disconnect_clients)

    def require_empty(self) -> None:
        """Raise PermanentError if a member has a key or a function."""
        infos = self._on_all_members("count their keys", lambda one: parse_info(one.call(("INFO",))))
        fullest = {member.shard: infos[member] for member in sorted(infos, key=lambda one: key_count(infos[one]))}
        require_empty(list(fullest.values()))

    def await_replicas(self) -> list[History]:
        """Wait until each replica has the writes that its primary has now. Return the primaries' positions."""
        offsets = self._on_all_members("report their replication offsets", lambda one: _linked_server(one).offset)
        newest = {member.shard: offsets[member] for member in sorted(offsets, key=offsets.__getitem__)}

        def require_caught_up(client: Client) -> ServerInfo:
            server = _linked_server(client)
            if server.offset < newest[client.endpoint.member.shard]:
                raise ValkeyctlError("the replica lags behind its primary")
            return server

        servers = self._on_all_members("replicate the restored data", require_caught_up)
        return [history_of(server.fields) for server in servers.values() if server.is_primary]

    def disconnect_job(self) -> None:
        """Close the connections of every Pod that the bootstrap Job has ever had."""
        self._on_all_members("disconnect the Job", lambda one: one.call(("CLIENT", "KILL", "USER", RESTORE)))

    def end(self) -> None:
        """Admit clients, and return when every member accepts them."""
        self._write(locked=False)
        expected = {DEFAULT: True} | {user.name: user.enabled for user in self.session.desired.users}

        def require_enabled(client: Client) -> None:
            if _client_users(client) != expected:
                raise ValkeyctlError("its agent has not enabled the users")

        self._on_all_members("admit clients", require_enabled)

    def _write(self, *, locked: bool, discardable: bool = False) -> None:
        ref = self.session.ref
        write_lockout(self.session.api, ref.namespace, ref.instance, locked=locked, discardable=discardable)

    def _on_all_members[T](self, action: str, request: Callable[[Client], T]) -> dict[Member, T]:
        session = self.session
        return AllMembers(session.members, session.discovery, session.dialer, self.operation).confirm(action, request)


@dataclass(frozen=True)
class AllMembers:
    """The members of an instance, each of which must confirm a step."""

    members: Sequence[Member]
    discovery: MemberDiscovery
    dialer: Dialer
    operation: Operation

    def lock_clients_out(self) -> None:
        """Return when no member has a client connection or accepts one. The lockout must be recorded first."""
        self.confirm("lock clients out", _disconnect_clients)

    def confirm[T](self, action: str, request: Callable[[Client], T]) -> dict[Member, T]:
        """Repeat `request` until it succeeds on all members in one pass, and return the results.

        Raises UnconfirmedError or KubeError.
        """
        problems = list[str]()
        with ConnectionPool(self.dialer, timeout_s=TIMEOUT_S) as pool:
            for _ in Poll(f"the servers to {action}", CONFIRM_TIMEOUT_S, FAST_POLL_S, self.operation):
                replies = pool.each(self.discovery(), request)
                results = {one: replies.get(one, ValkeyctlError("its Pod is not running")) for one in self.members}
                problems = [
                    f"{one}: {result.problem}" for one, result in results.items() if isinstance(result, ValkeyctlError)
                ]
                if not problems:
                    return cast("dict[Member, T]", results)
        raise UnconfirmedError(
            f"the servers did not {action} within {CONFIRM_TIMEOUT_S:.0f} s",
            cause=problems[0],
            remedy="Check that Pod with `valkeyctl status` and `valkeyctl logs`, and run `pulumi up` again.",
        )


def _disconnect_clients(client: Client) -> None:
    """Close the connections of the disabled users. The agent does too, but may not have got that far yet."""
    client.call(("PING",))  # Fails while the server loads its data, during which its ACL is not final.
    for name, enabled in _client_users(client).items():
        if enabled:
            raise ValkeyctlError(f"its agent has not disabled user {name}")
        client.call(("CLIENT", "KILL", "USER", name))


def _client_users(client: Client) -> dict[str, bool]:
    """Return whether each user is enabled, omitting the system users."""
    lines = (line.decode(errors="replace").split() for line in client.call(("ACL", "LIST")))
    return {name: state == "on" for _, name, state, *_ in lines if not name.startswith(SYSTEM_PREFIX)}


def _linked_server(client: Client) -> ServerInfo:
    server = ServerInfo(parse_info(client.call(("INFO", "replication"))))
    if server.link_status not in (None, "up"):
        raise ValkeyctlError("the replica is not connected to its primary")
    return server
