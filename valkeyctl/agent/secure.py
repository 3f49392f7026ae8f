"""TLS between the members: how an agent makes sure that whom it asks is one of its instance."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from valkeyctl.agent.client import Secure
from valkeyctl.agent.environment import Environment
from valkeyctl.agent.mounts import read_together

if TYPE_CHECKING:
    from valkeyctl.dataplane.tls import Certificates


def certificates(place: Environment) -> Certificates | None:
    """Those that are mounted now; None where the servers speak in plaintext. Raises OSError."""
    if place.tls is None:
        return None
    from valkeyctl.dataplane.tls import AUTHORITY, CERTIFICATE, KEY, Certificates  # noqa: PLC0415 - only with TLS

    found = read_together(place.tls / name for name in (AUTHORITY, CERTIFICATE, KEY))
    return Certificates(*(text.decode(errors="replace") for text in found.values()))


def secure(place: Environment, host: str = "") -> Secure | None:
    """For connections to other members, or to the Sentinel called `host`; None where they are in plaintext.

    All members have one certificate, which speaks for this one, too: whoever has another is none.
    """
    if place.tls is None:
        return None

    def speak(plain: socket.socket) -> socket.socket:
        from valkeyctl.dataplane.tls import client_context  # noqa: PLC0415 - as above

        mounted = certificates(place)
        assert mounted is not None  # noqa: S101 - there is such a folder
        return client_context(mounted).wrap_socket(plain, server_hostname=host or place.host)

    return speak
