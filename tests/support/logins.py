"""Logins by certificate, with a client that shares no code with the product."""

import socket
import ssl
import tempfile
from collections.abc import Mapping
from pathlib import Path

#: The result of `whoami` if either side rejects the other's certificate.
REJECTED = "rejected"
#: The result of `whoami` for a connection that is not logged in.
NOBODY = "nobody"


def wrap(plain: socket.socket, files: Mapping[str, str], host: str) -> ssl.SSLSocket:
    """Run a handshake that verifies `host` strictly against `ca.crt`, and presents `tls.crt` if `files` has it."""
    context = ssl.create_default_context(cadata=files["ca.crt"])
    if "tls.crt" in files:
        with tempfile.TemporaryDirectory() as folder:
            pair = Path(folder) / "pair.pem"
            pair.write_text(files["tls.crt"] + files["tls.key"])
            context.load_cert_chain(pair)
    return context.wrap_socket(plain, server_hostname=host)


def ask_user(stream: socket.socket) -> str:
    """Return the user of a connection, `NOBODY`, or `REJECTED` if the server has closed it."""
    try:
        stream.sendall(b"ACL WHOAMI\r\n")
        reply = stream.recv(1024).decode()
    except ssl.SSLError, ConnectionError:
        return REJECTED
    if reply.startswith("-NOAUTH"):
        return NOBODY
    assert reply[:1] in ("", "$"), reply
    return reply.split()[1] if reply else REJECTED


def whoami(plain: socket.socket, files: Mapping[str, str], host: str) -> str:
    """Return the user as whom a server logs in the holder of `files`, `NOBODY` or `REJECTED`. Closes the socket."""
    try:
        with plain, wrap(plain, files, host) as stream:
            return ask_user(stream)
    except ssl.SSLError, ConnectionError:
        return REJECTED
