"""TLS for the agent's connections to other servers and to Sentinels."""

from __future__ import annotations

import socket

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import read_consistent
from valkeyctl.agent.server.client import TlsHandshake
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE, Certificates, client_context


def mounted_certificates(environment: Environment) -> Certificates | None:
    """Read the currently mounted certificates, or return None without TLS. Raises OSError."""
    if environment.tls is None:
        return None
    contents = read_consistent(environment.tls / name for name in (CA_FILE, CERT_FILE, KEY_FILE))
    return Certificates(*(text.decode(errors="replace") for text in contents.values()))


def tls_handshake(environment: Environment, host: str = "") -> TlsHandshake | None:
    """Return the TLS handshake for connections to other members, or to the Sentinel `host`; None without TLS.

    All members share one certificate, so a member is verified against this Pod's own host name.
    """
    if environment.tls is None:
        return None

    def handshake(plain: socket.socket) -> socket.socket:
        mounted = mounted_certificates(environment)
        assert mounted is not None  # noqa: S101 - environment.tls is set
        return client_context(mounted).wrap_socket(plain, server_hostname=host or environment.host)

    return handshake
