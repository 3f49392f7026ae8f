"""TLS certificates and contexts of servers and their clients."""

from __future__ import annotations

import contextlib
import os
import ssl
import sys
import tempfile
from collections.abc import Generator
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path

# TLS certificates and SSL contexts.
#
# All members of an instance and the clients that manage them use the same certificate, because the servers are also
# clients of each other.

#: File names and Secret keys, as in `kubernetes.io/tls` Secrets and cert-manager.
AUTHORITY, CERTIFICATE, KEY = "ca.crt", "tls.crt", "tls.key"
_OPEN_FILES = Path("/proc/self/fd")


@dataclass(frozen=True)
class Certificates:
    """PEM-encoded CA bundle (`authority`), certificate and private key. `repr` omits the key."""

    authority: str
    certificate: str
    key: str = field(repr=False)


@lru_cache(maxsize=8)
def client_context(certificates: Certificates) -> ssl.SSLContext:
    """Return a client context that verifies the server and presents the certificate on request.

    If the certificate and key do not match, as after a failed renewal, the context has no client certificate: servers
    keep their previous pair, and few require one. Raises like `context_of`.
    """
    context = context_of(certificates, ssl.PROTOCOL_TLS_CLIENT)
    with contextlib.suppress(ssl.SSLError):
        load_pair(context, certificates.certificate, certificates.key)
    return context


def context_of(certificates: Certificates, protocol: int) -> ssl.SSLContext:
    """Return a server or client context that trusts only `authority`, not the system's CAs.

    Raises ssl.SSLError if `authority` holds no valid certificate.
    """
    context = ssl.SSLContext(protocol)
    # A CA bundle may have non-ASCII comments between its certificates, which `cadata` rejects.
    ca_bundle = certificates.authority.encode("ascii", "ignore").decode()
    if not ca_bundle.strip():
        raise ssl.SSLError("there is no authority in it")
    context.load_verify_locations(cadata=ca_bundle)
    return context


def load_pair(context: ssl.SSLContext, certificate: str, key: str) -> None:
    """Load a PEM certificate and key into `context`. Raises ssl.SSLError if they do not match, or another OSError."""
    with _as_file(f"{certificate.rstrip()}\n{key.rstrip()}\n") as name:
        # Without a password, OpenSSL would prompt on the terminal for an encrypted key.
        context.load_cert_chain(name, password="")


@contextlib.contextmanager
def _as_file(text: str) -> Generator[str]:
    """Yield the path of a short-lived private file with `text`, because OpenSSL loads keys only from files.

    The file is in memory where possible: the key stays off the disk, and agents have no writable temporary directory.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create") and _OPEN_FILES.is_dir():
        with os.fdopen(os.memfd_create("valkeyctl"), "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            yield str(_OPEN_FILES / str(file.fileno()))
        return
    descriptor, name = tempfile.mkstemp(prefix="valkeyctl-")
    try:
        # Close the file first: Windows cannot delete a file that is still open.
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(text)
        yield name
    finally:
        Path(name).unlink()
