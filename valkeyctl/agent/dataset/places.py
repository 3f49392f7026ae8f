"""Where the Sentinels are, also while DNS doesn't say: it may be away just when a node is lost, and they are needed."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable

from valkeyctl.agent.client import Secure


class Places:
    """The address of each host as it was found last. For any thread."""

    def __init__(self, secure: Callable[[str], Secure | None] = lambda _: None) -> None:
        """Nothing is known yet. `secure`: how to make sure of who answers as a host, None where it's in plaintext."""
        self.secure = secure
        self._found: dict[str, str] = {}
        self._looking: set[str] = set()

    def of(self, host: str) -> str:
        """Its address: at once where it is known, otherwise as soon as DNS answers. Raises OSError."""
        return self._found.get(host) or self._look(host)

    def doubt(self, host: str) -> None:
        """Look again, since nobody who belongs there answered. What was found before holds until something else is."""
        if host in self._looking or host not in self._found:
            return  # DNS may take very long, and more questions don't help
        self._looking.add(host)
        try:
            with contextlib.suppress(OSError):
                self._look(host)
        finally:
            self._looking.discard(host)

    def _look(self, host: str) -> str:
        address = str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
        self._found[host] = address
        return address
