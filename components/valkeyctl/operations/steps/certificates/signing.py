"""The creation of keys and X.509 certificates, as PEM. This is the only module that uses `cryptography`."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import cast

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.x509 import oid

#: The date that means "no expiration" (RFC 5280, section 4.1.2.5). Only the deployer can sign, so a certificate with
#: any other date would expire if nobody ran `pulumi up`.
NEVER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
#: How far the deployer's clock may be ahead of that of a server or a client.
_CLOCK_SKEW = timedelta(days=1)


@dataclass(frozen=True)
class KeyPair:
    """A certificate and its private key. `repr` omits the key."""

    certificate: bytes
    key: bytes = field(repr=False)


def new_authority(owner: str) -> KeyPair:
    """Return a self-signed CA. Its name is unique, so that a verifier can tell it from the CA that it replaces."""
    key = _new_key()
    subject = _subject(owner, f"CA {secrets.token_hex(8)}")
    return _pair(_sign(_as_authority(_builder(subject, key.public_key())), subject, key), key)


def cross_certificate(old: KeyPair, new: KeyPair) -> bytes:
    """Return a certificate of the CA `new` that the CA `old` has signed.

    With it in its chain, a certificate of `new` is also valid for a peer that trusts only `old`.
    """
    builder = _as_authority(_builder(_subject_of(new), _key_of(new).public_key()))
    return _sign(builder, _subject_of(old), _key_of(old))


def server_certificate(authority: KeyPair, hosts: Sequence[str]) -> KeyPair:
    """Return a certificate for DNS names and IP addresses, which members also present as clients of each other.

    It has neither a common name nor a URI, and so logs in as no user.
    """
    usages = [oid.ExtendedKeyUsageOID.SERVER_AUTH, oid.ExtendedKeyUsageOID.CLIENT_AUTH]
    return _issue(authority, _subject("servers"), usages, [_host_name(host) for host in hosts])


def client_certificate(authority: KeyPair, *, common_name: str = "", uri: str = "") -> KeyPair:
    """Return a certificate that is valid only for a client. Without a name, it logs in as no user."""
    names = [x509.UniformResourceIdentifier(uri)] if uri else []
    return _issue(authority, _subject("clients", common_name), [oid.ExtendedKeyUsageOID.CLIENT_AUTH], names)


def _issue(
    authority: KeyPair, subject: x509.Name, usages: Sequence[x509.ObjectIdentifier], names: Sequence[x509.GeneralName]
) -> KeyPair:
    key = _new_key()
    builder = (
        _builder(subject, key.public_key())
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return _pair(_sign(builder, _subject_of(authority), _key_of(authority)), key)


def _builder(subject: x509.Name, key: ec.EllipticCurvePublicKey) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.now(UTC) - _CLOCK_SKEW)
        .not_valid_after(NEVER)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _as_authority(builder: x509.CertificateBuilder) -> x509.CertificateBuilder:
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    return builder.add_extension(_key_usage(signs_certificates=True), critical=True)


def _sign(builder: x509.CertificateBuilder, issuer: x509.Name, key: ec.EllipticCurvePrivateKey) -> bytes:
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    certificate = builder.issuer_name(issuer).add_extension(identifier, critical=False).sign(key, hashes.SHA256())
    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _subject(unit: str, common_name: str = "") -> x509.Name:
    attributes = {
        oid.NameOID.ORGANIZATION_NAME: "Valkey",
        oid.NameOID.ORGANIZATIONAL_UNIT_NAME: unit,
        oid.NameOID.COMMON_NAME: common_name,
    }
    return x509.Name([x509.NameAttribute(kind, value) for kind, value in attributes.items() if value])


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _subject_of(pair: KeyPair) -> x509.Name:
    return x509.load_pem_x509_certificate(pair.certificate).subject


def _key_of(pair: KeyPair) -> ec.EllipticCurvePrivateKey:
    return cast("ec.EllipticCurvePrivateKey", serialization.load_pem_private_key(pair.key, password=None))


def _pair(certificate: bytes, key: ec.EllipticCurvePrivateKey) -> KeyPair:
    encoding = serialization.Encoding.PEM
    return KeyPair(
        certificate, key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
