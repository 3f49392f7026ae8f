"""Connections that outlast their pool, because a new port-forward costs four round trips, or five with TLS."""

import threading
from dataclasses import dataclass

from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.connection.client import Client, Command, Credentials, Dialer
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member


@dataclass(frozen=True)
class _IdleConnection:
    """An idle connection, and the timeout with which it was opened."""

    client: Client
    timeout_s: float


class ReusingDialer:
    """A dialer to which a closing `ConnectionPool` returns its idle connections. Thread-safe. The caller must close it.

    It keeps at most one connection per member. It is not for Sentinels, which lack `RESET`.
    """

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._kept: dict[Member, _IdleConnection] = {}
        self._lock = threading.Lock()

    @property
    def credentials(self) -> Credentials:
        """Return the credentials of the underlying dialer."""
        return self._dialer.credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> ServerConnection:
        """Return the kept connection if it is as good as a new one, or else a new one. See `Dialer.dial`."""
        with self._lock:
            kept = self._kept.pop(endpoint.member, None)
        if kept is not None:
            is_equivalent = kept.client.endpoint == endpoint and kept.timeout_s == timeout_s
            if is_equivalent and self._reset(kept.client):
                return kept.client.connection
            kept.client.close()
        return self._dialer.dial(endpoint, timeout_s)

    def keep(self, client: Client, timeout_s: float) -> None:
        """Take over an idle connection that was opened with `timeout_s`, in place of the member's previous one."""
        with self._lock:
            previous = self._kept.get(client.endpoint.member)
            self._kept[client.endpoint.member] = _IdleConnection(client, timeout_s)
        if previous is not None:
            previous.client.close()

    def close(self) -> None:
        """Close the kept connections. Idempotent."""
        with self._lock:
            for kept in self._kept.values():
                kept.client.close()
            self._kept.clear()

    def _reset(self, client: Client) -> bool:
        """Clear the connection's state and authenticate again, in one round trip. Return whether that succeeded."""
        credentials = self.credentials
        if credentials.password is None:
            return False
        authenticate: Command = ("AUTH", credentials.user or DEFAULT, credentials.password)
        try:
            return client.execute([("RESET",), authenticate]) == [b"RESET", b"OK"]
        except ValkeyctlError:
            return False
