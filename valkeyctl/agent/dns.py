"""Name resolution. Addresses are cached because DNS may fail with the same Kubernetes node as the primary."""

from __future__ import annotations

import contextlib
import socket


def resolve(host: str, family: socket.AddressFamily = socket.AF_UNSPEC) -> str:
    """Return the first IP address of `host`, without caching. Blocks on DNS. Raises OSError."""
    return str(socket.getaddrinfo(host, None, family, socket.SOCK_STREAM)[0][4][0])


class DnsCache:
    """A thread-safe cache of the last resolved IP address of each host. A failed lookup keeps the cached address."""

    def __init__(self, family: socket.AddressFamily = socket.AF_UNSPEC) -> None:
        """Create an empty cache for addresses of the given family."""
        self._family = family
        self._resolved: dict[str, str] = {}
        self._resolving: set[str] = set()

    def cached(self, host: str) -> str | None:
        """Return the cached address of `host`, if any. Never blocks."""
        return self._resolved.get(host)

    def address_of(self, host: str) -> str:
        """Return the cached address of `host`, blocking on DNS if there is none. Raises OSError."""
        return self.cached(host) or self._resolve(host)

    def refresh(self, host: str) -> None:
        """Resolve `host` again, unless another thread is doing so. Blocks on DNS, and never raises."""
        if host in self._resolving:
            return  # DNS can be very slow, and concurrent lookups do not help.
        self._resolving.add(host)
        try:
            with contextlib.suppress(OSError):
                self._resolve(host)
        finally:
            self._resolving.discard(host)

    def _resolve(self, host: str) -> str:
        address = self._resolved[host] = resolve(host, self._family)
        return address
