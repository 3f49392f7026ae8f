"""Connections to one API server: the credentials, the connection pool and the fail-fast state."""

import contextlib
import re
import socket
import threading
import time
from collections.abc import Iterable
from typing import Any, cast

import urllib3
from urllib3.connection import HTTPConnection, port_by_scheme
from urllib3.util import parse_url

from valkeyctl.kube.api.clock import ServerClock
from valkeyctl.kube.api.credentials import Credential, credentials_of
from valkeyctl.kube.api.errors import ApiUnreachableError
from valkeyctl.kube.api.kubeconfig import ApiTarget
from valkeyctl.kube.api.pool import create_pool

FAIL_FAST_S = 3.0
_COLLECTION = re.compile(r"[^?]*?/namespaces/[^/?]+/[^/?]+")


class ApiConnection:
    """The state shared by all requests to one API server: credentials, connection pool, clock and fail-fast state.

    Attributes:
        is_starved: Whether a request was throttled for its whole wait, and none has been admitted since.
    """

    def __init__(self, target: ApiTarget) -> None:
        self.credentials = credentials_of(target)
        self.clock = ServerClock()
        self.is_starved = False
        self._target = target
        self._lock = threading.Lock()
        self._pool: urllib3.PoolManager | None = None
        self._certificate: str | None = None
        self._unreachable_until = float("-inf")
        self._last_error: ApiUnreachableError | None = None
        self._written_at: dict[str, float] = {}

    def connections(self, credential: Credential) -> urllib3.PoolManager:
        """Return the connection pool. Creates a new one if the client certificate has changed."""
        with self._lock:
            if self._pool is None or self._certificate != credential.cert_pem:
                self._pool = create_pool(self._target, credential.client_certificate)
                self._certificate = credential.cert_pem
            return self._pool

    def open_socket(self, credential: Credential, timeout_s: float, options: Iterable[object]) -> socket.socket:
        """Connect with the pool's proxy and TLS settings and the socket `options`. The caller owns the socket.

        Through an `https://` proxy, the result is urllib3's `SSLTransport`. Raises OSError, or an error of urllib3 or
        `http.client`.
        """
        server = parse_url(self._target.server)
        pool = self.connections(credential).connection_from_url(server.url)
        first_hop = pool.proxy or pool
        settings: dict[str, Any] = {**pool.conn_kw, "timeout": timeout_s, "socket_options": options}
        connection = cast(
            "HTTPConnection", pool.ConnectionCls(host=first_hop.host or "", port=first_hop.port, **settings)
        )
        if pool.proxy:
            port = server.port or port_by_scheme[server.scheme or ""]
            connection.set_tunnel(server.host or "", port, pool.proxy_headers, pool.proxy.scheme or "")
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(connection.close)
            connection.connect()
            on_failure.pop_all()
        return cast("socket.socket", connection.sock)

    def record_write(self, path: str) -> None:
        """Record that a request that may have changed the object at `path` has just ended."""
        if collection := _COLLECTION.match(path):
            with self._lock:
                self._written_at[collection[0]] = time.monotonic()

    def written_at(self, collection: str) -> float:
        """Return the monotonic time of the last write under the path of a namespaced collection, or minus infinity."""
        return self._written_at.get(collection, float("-inf"))

    def mark_unreachable(self, error: ApiUnreachableError) -> None:
        """Record that the server is unreachable, so that `fail_fast` repeats `error` for `FAIL_FAST_S` seconds."""
        self._last_error, self._unreachable_until = error, time.monotonic() + FAIL_FAST_S

    def fail_fast(self) -> None:
        """Raise ApiUnreachableError if the server was unreachable within the last `FAIL_FAST_S` seconds."""
        error = self._last_error
        if error is not None and time.monotonic() < self._unreachable_until:
            raise ApiUnreachableError(error.what, cause=error.cause, remedy=error.remedy)
