"""The restricted form in which a server trusts the CAs of `clientAuth.ca` (ADR 20). Pure.

Valkey has one list of CAs for clients, replication and the cluster bus, and it logs a certificate in as any enabled
user whose name it has. It leaves the verification to OpenSSL, which obeys the restrictions of a trusted certificate
and does not check its signature. So the restrictions are added to a copy of each CA, which needs no key.

Sources: RFC 5280, sections 4.1 and 4.2.1.10, and "TRUST SETTINGS" in openssl-x509(1).
"""

import base64
import ssl

from valkeyctl.dataplane.connection.tls import PEM_CERTIFICATE, der_values

#: The most bytes of one source. The copies are on a small memory volume.
MAX_BUNDLE_BYTES = 64 * 1024

_OCTET_STRING = 0x04
_SEQUENCE = 0x30
_URI = 0x86
_EXCLUDED_SUBTREES = 0xA1
_EXTENSIONS = 0xA3
#: The encoded object identifier 2.5.29.30.
_NAME_CONSTRAINTS = bytes.fromhex("0603551d1e")
#: OpenSSL's trust settings for the single purpose `clientAuth`. `sentinel_tls.sh` has the same bytes.
_ONLY_CLIENTS = bytes.fromhex("300c300a06082b06010505070302")


def restricted_bundle(pem: str, *, require_uri_host: bool, own_chain: str = "") -> str:
    """Return the CAs in a form with which their certificates are valid for clients, but not for servers.

    With `require_uri_host`, a certificate is also invalid if it has a URI other than `<scheme>://<host>…`, such as the
    name of a system user. A CA that is also in `own_chain`, the servers' `tls.crt`, is not restricted: OpenSSL prefers
    the trusted copy to the one that a server sends, so the members would reject each other.

    Raises ValueError, whose message says what is wrong with the bundle.
    """
    if len(pem) > MAX_BUNDLE_BYTES:
        raise ValueError(f"it is larger than {MAX_BUNDLE_BYTES // 1024} KiB")
    bodies = PEM_CERTIFICATE.findall(pem)
    if not bodies:
        raise ValueError("it has no PEM certificate")
    own_bodies = {"".join(body.split()) for body in PEM_CERTIFICATE.findall(own_chain)}
    blocks: list[str] = []
    for body in bodies:
        try:
            certificate = base64.b64decode(body)
            # Compare the length, because OpenSSL would take any further bytes for trust settings.
            ((_, _),) = der_values(certificate)
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=certificate)
        except (ValueError, ssl.SSLError) as error:
            raise ValueError("one of its certificates is malformed") from error
        if "".join(body.split()) not in own_bodies:
            certificate = (_with_uri_constraint(certificate) if require_uri_host else certificate) + _ONLY_CLIENTS
        encoded = base64.encodebytes(certificate).decode()
        blocks.append(f"-----BEGIN TRUSTED CERTIFICATE-----\n{encoded}-----END TRUSTED CERTIFICATE-----\n")
    return "".join(blocks)


def _with_uri_constraint(certificate: bytes) -> bytes:
    """Return the certificate with a constraint on URIs. Under any such constraint, a URI without a host is invalid."""
    (_, signed), *signature = _members(certificate)
    *fields, (tag, wrapped) = der_values(signed)
    if tag != _EXTENSIONS:
        raise ValueError("one of its certificates has no X.509 extensions, and so is not marked as a CA")
    extensions = _members(wrapped)
    others = [extension for extension in extensions if not extension[1].startswith(_NAME_CONSTRAINTS)]
    subtrees: dict[int, bytes] = {}
    for _, extension in set(extensions) - set(others):
        *_, (_, existing) = der_values(extension)
        subtrees = dict(_members(existing))
    # The top-level domain `invalid` is reserved (RFC 6761), so this excludes no real host.
    excluded = _encode((_SEQUENCE, _encode((_URI, b"excluded.invalid"))))
    subtrees[_EXCLUDED_SUBTREES] = subtrees.get(_EXCLUDED_SUBTREES, b"") + excluded
    constraints = _NAME_CONSTRAINTS + _encode((_OCTET_STRING, _sequence(*subtrees.items())))
    all_extensions = _sequence(*others, (_SEQUENCE, constraints))
    return _sequence((_SEQUENCE, _encode(*fields, (_EXTENSIONS, all_extensions))), *signature)


def _members(sequence: bytes) -> list[tuple[int, bytes]]:
    """Return the tag and the contents of each member of an encoded sequence."""
    ((_, contents),) = der_values(sequence)
    return list(der_values(contents))


def _sequence(*members: tuple[int, bytes]) -> bytes:
    return _encode((_SEQUENCE, _encode(*members)))


def _encode(*values: tuple[int, bytes]) -> bytes:
    """Return consecutive DER values. This reverses `der_values`."""
    return b"".join(bytes([tag]) + _length(len(contents)) + contents for tag, contents in values)


def _length(size: int) -> bytes:
    if size < 0x80:
        return bytes([size])
    digits = size.to_bytes((size.bit_length() + 7) // 8)
    return bytes([0x80 | len(digits)]) + digits
