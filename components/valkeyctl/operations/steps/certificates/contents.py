"""The contents of the two generated Secrets, and what has to change in them. Sends no request.

The Secret of the CA is neither mounted nor readable by any Pod. The Secret of the certificate has the three files that
the Pods mount, the clients' certificates, and a record of what they were issued for. With that record, the owner of a
shared CA can reissue the certificates of other instances, and a preview needs to parse no certificate.
"""

import json
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from hashlib import sha256

from valkeyctl.dataplane.connection.tls import (
    CA_FILE,
    CERT_FILE,
    KEY_FILE,
    Certificates,
    load_pair,
    verify_certificates,
)
from valkeyctl.kube.labels import client_certificate_keys
from valkeyctl.kube.records.serialization import decode, encode
from valkeyctl.operations.steps.certificates import signing
from valkeyctl.operations.steps.certificates.signing import KeyPair

Data = Mapping[str, bytes]

_RECORD_KEY = "issued.json"
_CA_KEY_FILE = "ca.key"
_PREVIOUS_FILE = "previous.crt"
_CROSS_FILE = "cross.crt"
_TOKENS_KEY = "used-rotations"


@dataclass(frozen=True)
class CertificateAuthority:
    """A generated CA.

    Attributes:
        previous: The CAs that it replaces. They are trusted until the rotation ends, and this is empty afterward.
        cross: Its certificate from the CA that it has replaced, or b"" if there was none or its key was lost.
        tokens: The values that `rotateCa` has had, in the format of `records/tokens.py`.
    """

    pair: KeyPair
    previous: bytes = b""
    cross: bytes = b""
    tokens: str = ""

    @property
    def bundle(self) -> bytes:
        """The CAs that members and clients must trust."""
        return self.pair.certificate + self.previous

    @property
    def digest(self) -> str:
        """A value that identifies the CA."""
        return sha256(self.pair.certificate).hexdigest()[:16]

    def successor(self, owner: str, tokens: str) -> CertificateAuthority:
        """Return a new CA at the start of a rotation."""
        pair = signing.new_authority(owner)
        return CertificateAuthority(pair, self.pair.certificate, signing.cross_certificate(self.pair, pair), tokens)

    def data(self) -> Data:
        """Return the data of its Secret."""
        data = {
            CA_FILE: self.pair.certificate,
            _CA_KEY_FILE: self.pair.key,
            _PREVIOUS_FILE: self.previous,
            _CROSS_FILE: self.cross,
            _TOKENS_KEY: self.tokens.encode(),
        }
        return {key: value for key, value in data.items() if value}


def parse_authority(data: Data) -> CertificateAuthority | None:
    """Return the CA in a Secret, or None if its certificate or key is missing or damaged."""
    if not _is_pair(data, CA_FILE, _CA_KEY_FILE):
        return None
    return CertificateAuthority(
        KeyPair(data[CA_FILE], data[_CA_KEY_FILE]),
        data.get(_PREVIOUS_FILE, b""),
        data.get(_CROSS_FILE, b""),
        data.get(_TOKENS_KEY, b"").decode(errors="replace"),
    )


@dataclass(frozen=True, kw_only=True)
class Record:
    """What the certificates in a Secret are issued for.

    Attributes:
        names: The DNS names that follow from the spec.
        addresses: The DNS names and IP addresses of the load balancers.
        clients: The user as whom the certificate of each connection Secret logs in, or "" for none.
        certificate_user: The field of those certificates that has the user's name: `CN`, `URI` or "".
        tokens: The values that `rotate` has had, in the format of `records/tokens.py`.
        authority: The `digest` of the CA that has signed them.
        logins: Every user for whom that CA has signed a certificate. Those stay valid after they leave the Secret.
    """

    names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    clients: Mapping[str, str] = field(default_factory=dict[str, str])
    certificate_user: str = ""
    tokens: str = ""
    authority: str = ""
    logins: tuple[str, ...] = ()

    @property
    def hosts(self) -> list[str]:
        """The subject alternative names of the servers' certificate."""
        return list(dict.fromkeys((*self.names, *self.addresses)))


def parse_record(data: Data) -> Record:
    """Return the record in the Secret of a certificate. It is empty if it is missing or damaged."""
    try:
        return decode(Record, json.loads(data.get(_RECORD_KEY, b"")))
    except ValueError:
        return Record()


@dataclass(frozen=True)
class Outdated:
    """The certificates that must be issued: that of the `servers`, and those for the connection Secrets `clients`."""

    servers: bool
    clients: tuple[str, ...]


def find_outdated(authority: CertificateAuthority, wanted: Record, data: Data) -> Outdated:
    """Return the certificates that the Secret's `data` lacks for `wanted`.

    The servers' certificate is also replaced whenever the trusted CAs change. Pods load both at once, so the
    certificate that a Pod presents shows which CAs it trusts.
    """
    issued = parse_record(data)
    if (issued.authority, issued.tokens) != (authority.digest, wanted.tokens):
        return Outdated(servers=True, clients=tuple(wanted.clients))
    files = Certificates(*(data.get(name, b"").decode(errors="replace") for name in (CA_FILE, CERT_FILE, KEY_FILE)))
    is_current = (
        issued.hosts == wanted.hosts
        and data.get(CA_FILE) == authority.bundle
        and not verify_certificates(files, wanted.names).member_problem
    )

    def has_certificate(secret: str, user: str) -> bool:
        has_same_field = not user or issued.certificate_user == wanted.certificate_user
        return (
            issued.clients.get(secret) == user and has_same_field and _is_pair(data, *client_certificate_keys(secret))
        )

    clients = tuple(secret for secret, user in wanted.clients.items() if not has_certificate(secret, user))
    return Outdated(servers=not is_current, clients=clients)


def issue(authority: CertificateAuthority, wanted: Record, data: Data) -> Data:
    """Return the Secret's data for `wanted`. It keeps each certificate in `data` that is not outdated."""
    outdated = find_outdated(authority, wanted, data)
    issued = parse_record(data)
    earlier_logins = issued.logins if issued.authority == authority.digest else ()
    logins = tuple(sorted({*earlier_logins, *wanted.clients.values()} - {""}))
    record = replace(wanted, authority=authority.digest, logins=logins)
    result = {CA_FILE: authority.bundle, _RECORD_KEY: json.dumps(encode(record), sort_keys=True).encode()}

    def store(keys: tuple[str, str], new: KeyPair | None) -> None:
        certificate, key = keys
        result[certificate] = new.certificate + authority.cross if new else data[certificate]
        result[key] = new.key if new else data[key]

    store((CERT_FILE, KEY_FILE), signing.server_certificate(authority.pair, wanted.hosts) if outdated.servers else None)
    for secret, user in wanted.clients.items():
        new = _client_certificate(authority, wanted.certificate_user, user) if secret in outdated.clients else None
        store(client_certificate_keys(secret), new)
    return result


def _client_certificate(authority: CertificateAuthority, certificate_user: str, user: str) -> KeyPair:
    if certificate_user == "URI":
        return signing.client_certificate(authority.pair, uri=user)
    return signing.client_certificate(authority.pair, common_name=user)


def _is_pair(data: Data, certificate: str, key: str) -> bool:
    """Return whether these keys of a Secret have a certificate and its private key."""
    texts = [data.get(name, b"").decode(errors="replace") for name in (certificate, key)]
    try:
        load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), *texts)
    except ssl.SSLError:
        return False
    return True
