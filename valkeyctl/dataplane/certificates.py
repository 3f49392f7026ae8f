"""Validation of TLS certificates with OpenSSL, before a server loads them."""

from __future__ import annotations

import ssl
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.tls import Certificates, context_of, load_pair

#: Who renews certificates in time has done so when this is left, and so much of the time that they are for.
SOON_S, SOON_PART = 10 * 86400.0, 0.2


@dataclass(frozen=True)
class CertificateCheck:
    """What is to be said of certificates: why they can't serve ("" where they can), and for which of the names they
    don't speak. `until`: when they run out, for people, where that is soon; else "". `refused_by_some`: why
    applications refuse them that take the standards by the letter, as those on Python 3.13 do; else "".
    """

    problem: str = ""
    lacking: Sequence[str] = ()
    until: str = ""
    refused_by_some: str = ""


def judge(certificates: Certificates, names: Iterable[str] = ()) -> CertificateCheck:
    """Whether members that call themselves by these names can work with them, and be worked with.

    A server and a client greet each other in memory, and each verifies the other: every member is both.
    """
    try:
        told = _greet(certificates, ssl.VERIFY_DEFAULT)
    except ssl.SSLError as error:
        return CertificateCheck(_in_words(error))
    spoken_for = [str(name) for kind, name in told.get("subjectAltName", ()) if kind == "DNS"]
    lacking = tuple(name for name in names if not any(_covers(one, name) for one in spoken_for))
    begins, ends = (ssl.cert_time_to_seconds(told[key]) for key in ("notBefore", "notAfter"))
    soon = ends - time.time() < min(SOON_S, SOON_PART * (ends - begins))
    until = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(ends)) if soon else ""
    try:
        _greet(certificates, ssl.VERIFY_X509_STRICT)
    except ssl.SSLError as error:
        return CertificateCheck("", lacking, until, _in_words(error))
    return CertificateCheck("", lacking, until)


def _greet(certificates: Certificates, flags: ssl.VerifyFlags) -> dict[str, Any]:
    """The server's certificate as the client reads it. Raises ssl.SSLError where one refuses the other's."""
    client, server = (context_of(certificates, side) for side in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER))
    for side in (client, server):
        load_pair(side, certificates.certificate, certificates.key)
    client.check_hostname, server.verify_mode = False, ssl.CERT_REQUIRED
    client.verify_flags |= flags
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking = client.wrap_bio(to_client, to_server)
    answering = server.wrap_bio(to_server, to_client, server_side=True)
    waiting = [asking, answering]
    for _ in range(10):  # each has its turn twice or three times
        for one in tuple(waiting):
            try:
                one.do_handshake()
                waiting.remove(one)
            except ssl.SSLWantReadError:
                pass
        if not waiting:
            return dict(asking.getpeercert() or {})
    raise ssl.SSLError("the greeting doesn't come to an end")


def _in_words(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if getattr(error, "reason", "") == "KEY_VALUES_MISMATCH":
        return "the key is another one's"
    return "it isn't readable"


def _covers(pattern: str, name: str) -> bool:
    """Whether a name in a certificate stands for this one: itself, or `*` for its first label."""
    first, _, rest = pattern.lower().partition(".")
    return pattern.lower() == name or (first == "*" and rest == name.partition(".")[2])
