"""TLS certificates of servers and their clients: SSL contexts and validation.

All members of an instance and the clients that manage them use the same certificate, because the servers are also
clients of each other.
"""

import base64
import contextlib
import os
import re
import ssl
import sys
import tempfile
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import lru_cache
from pathlib import Path
from typing import IO, Any, NamedTuple

#: File names and Secret keys, as in `kubernetes.io/tls` Secrets and cert-manager.
CA_FILE = "ca.crt"
CERT_FILE = "tls.crt"
KEY_FILE = "tls.key"
_OPEN_FILES = Path("/proc/self/fd")
#: By OpenSSL's X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT and its `_LOCALLY` variant. Valkey accepts no partial chain.
_CHAIN_PROBLEMS = {
    2: f"the root CA is missing: `{CA_FILE}` has an intermediate CA, and Valkey needs the chain up to the root",
    20: f"its issuer is neither a CA in `{CA_FILE}` nor an intermediate CA in `{CERT_FILE}` that leads to one",
}
#: OpenSSL's X509_V_ERR_INVALID_PURPOSE.
_INVALID_PURPOSE = 26


class _PurposeError(ssl.SSLError):
    """The certificate, or a CA above it, is restricted to other uses. The message names the missing one."""


@dataclass(frozen=True)
class Certificates:
    """PEM-encoded CA bundle (`ca_bundle`), certificate and private key. `repr` omits the key."""

    ca_bundle: str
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
    """Return a server or client context that trusts only the CA bundle, not the system's CAs.

    Raises ssl.SSLError if the bundle holds no valid certificate.
    """
    context = ssl.SSLContext(protocol)
    # A CA bundle may have non-ASCII comments between its certificates, which `cadata` rejects.
    ca_bundle = certificates.ca_bundle.encode("ascii", "ignore").decode()
    if not ca_bundle.strip():
        raise ssl.SSLError("the CA bundle is empty")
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
    if sys.platform == "linux" and _OPEN_FILES.is_dir():
        with _memory_file() as file:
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


def _memory_file() -> IO[str]:
    """Open a file on Linux that is in memory and has no name."""
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("valkeyctl"), "w", encoding="utf-8")
    # Builds of Python for an old C library, such as conda-forge's, lack that function.
    return tempfile.TemporaryFile("w", encoding="utf-8", dir="/dev/shm")


#: A certificate expires soon if both less than these seconds and less than this fraction of its lifetime remain.
#: Automatic renewal should have happened by then.
EXPIRY_WARNING_S = 10 * 86400.0
EXPIRY_WARNING_FRACTION = 0.2


@dataclass(frozen=True)
class CertificateCheck:
    """The result of validating certificates.

    Attributes:
        problem: Why the certificates are unusable, or "".
        missing_names: The requested DNS names that the certificate does not cover.
        expires_at: The expiry time for display if it is soon, otherwise "".
        strict_problem: Why clients with strict X.509 verification, such as Python 3.13, reject them, or "".
    """

    problem: str = ""
    missing_names: Sequence[str] = ()
    expires_at: str = ""
    strict_problem: str = ""

    @property
    def member_problem(self) -> str:
        """Why members with the requested DNS names could not connect to each other, or ""."""
        return f"it does not cover {self.missing_names[0]}" if self.missing_names else self.problem


def verify_certificates(certificates: Certificates, names: Iterable[str] = ()) -> CertificateCheck:
    """Validate the certificates for members with the DNS names `names`.

    Runs a mutual TLS handshake in memory, because every member is both a server and a client.
    """
    try:
        peer_cert = _handshake(certificates, ssl.VERIFY_DEFAULT)
    except ssl.SSLError as error:
        return CertificateCheck(_describe_error(error))
    dns_names = [str(name) for kind, name in peer_cert.get("subjectAltName", ()) if kind == "DNS"]
    lacking = tuple(name for name in names if not any(_covers(pattern, name) for pattern in dns_names))
    not_before, not_after = (ssl.cert_time_to_seconds(peer_cert[key]) for key in ("notBefore", "notAfter"))
    soon = not_after - time.time() < min(EXPIRY_WARNING_S, EXPIRY_WARNING_FRACTION * (not_after - not_before))
    until = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(not_after)) if soon else ""
    try:
        _handshake(certificates, ssl.VERIFY_X509_STRICT)
    except ssl.SSLError as error:
        return CertificateCheck("", lacking, until, _describe_error(error))
    return CertificateCheck("", lacking, until)


def _handshake(certificates: Certificates, flags: ssl.VerifyFlags) -> dict[str, Any]:
    """Run a mutual TLS handshake and return the server's certificate. Raises ssl.SSLError if either side fails."""
    client, server = (context_of(certificates, access) for access in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER))
    for access in (client, server):
        load_pair(access, certificates.certificate, certificates.key)
    client.check_hostname = False
    server.verify_mode = ssl.CERT_REQUIRED
    client.verify_flags |= flags
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client_ssl = client.wrap_bio(to_client, to_server)
    server_ssl = server.wrap_bio(to_server, to_client, server_side=True)
    waiting = [client_ssl, server_ssl]
    for _ in range(10):  # a handshake needs two or three iterations
        for peer in tuple(waiting):
            try:
                peer.do_handshake()
                waiting.remove(peer)
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLCertVerificationError as error:
                if error.verify_code != _INVALID_PURPOSE:
                    raise
                role = "client" if peer is server_ssl else "server"  # Each side verifies the other's role.
                raise _PurposeError(f"it does not allow {role} authentication (key usage `{role}Auth`)") from error
        if not waiting:
            return dict(client_ssl.getpeercert() or {})
    raise ssl.SSLError("the TLS handshake did not complete")


def _describe_error(error: ssl.SSLError) -> str:
    if isinstance(error, _PurposeError):
        return error.args[0]
    if isinstance(error, ssl.SSLCertVerificationError):
        return _CHAIN_PROBLEMS.get(error.verify_code, error.verify_message)
    if getattr(error, "reason", "") == "KEY_VALUES_MISMATCH":
        return "the private key does not match the certificate"
    return "the PEM data cannot be parsed"


def _covers(pattern: str, name: str) -> bool:
    """Return whether the certificate name `pattern` matches `name`, exactly or with `*` as its first label."""
    first, _, rest = pattern.lower().partition(".")
    return pattern.lower() == name or (first == "*" and rest == name.partition(".")[2])


PEM_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----", re.DOTALL)
_VERSION_TAG = 0xA0
_UTC_TIME_TAG = 0x17


class Validity(NamedTuple):
    """The validity period of a certificate, in Unix time."""

    not_before: float
    not_after: float


def validity_periods(pem: str) -> list[Validity]:
    """Return the validity period of each certificate in a PEM file. Raises ValueError if one is malformed.

    The `ssl` module reports them only after a successful handshake, and so not for an expired certificate. The layout
    is that of RFC 5280, section 4.1.
    """
    return [_validity(base64.b64decode(body)) for body in PEM_CERTIFICATE.findall(pem)]


def _validity(der: bytes) -> Validity:
    (_, certificate), *_ = der_values(der)
    (_, signed), *_ = der_values(certificate)
    _serial, _algorithm, _issuer, validity, *_ = (value for tag, value in der_values(signed) if tag != _VERSION_TAG)
    not_before, not_after = (_der_time(tag, value) for tag, value in der_values(validity))
    return Validity(not_before, not_after)


def der_values(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and contents of consecutive DER values."""
    while len(der) >= 2:
        start = 2 + (der[1] & 0x7F if der[1] & 0x80 else 0)
        end = start + (int.from_bytes(der[2:start]) if der[1] & 0x80 else der[1])
        yield der[0], der[start:end]
        der = der[end:]


def _der_time(tag: int, value: bytes) -> float:
    century = ""
    if tag == _UTC_TIME_TAG:
        century = "20" if value < b"50" else "19"
    return datetime.strptime(century + value.decode(), "%Y%m%d%H%M%S%z").timestamp()
