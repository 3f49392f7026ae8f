"""TLS for the agent's connections to other servers and to Sentinels."""

import socket
from collections.abc import Iterable
from pathlib import Path

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import read_consistent
from valkeyctl.dataplane.connection.tls import (
    CA_FILE,
    CERT_FILE,
    KEY_FILE,
    Certificates,
    client_context,
    verify_certificates,
)
from valkeyctl.dataplane.connection.wire import TlsHandshake

#: The last usable certificates in each directory.
_usable: dict[Path, Certificates] = {}


def read_certificate_files(paths: Iterable[Path]) -> Certificates:
    """Read a CA bundle, a certificate and its key, in that order. Raises OSError."""
    return Certificates(*(text.decode(errors="replace") for text in read_consistent(paths).values()))


def mounted_certificates(environment: Environment) -> Certificates | None:
    """Read the mounted certificates, or return None without TLS. Raises OSError.

    After an unusable renewal, return the previous ones, as the servers keep them. Otherwise peers that verify clients
    would reject the agent, which could then fence a healthy primary.
    """
    if environment.tls is None:
        return None
    mounted = read_certificate_files(environment.tls / name for name in (CA_FILE, CERT_FILE, KEY_FILE))
    is_new = mounted != _usable.get(environment.tls)
    if is_new and not verify_certificates(mounted, [environment.host]).member_problem:
        _usable[environment.tls] = mounted
    return _usable.get(environment.tls, mounted)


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
