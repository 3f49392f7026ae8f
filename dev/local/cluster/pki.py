"""The cluster's PKI: one certificate authority (CA) and one certificate per component."""

import datetime
import ipaddress
import os
import shutil
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from .layout import CLUSTER_DOMAIN, Layout

_VALIDITY = datetime.timedelta(days=3650)
_CLOCK_SKEW = datetime.timedelta(hours=1)


@dataclass(frozen=True)
class Identity:
    """A certificate to issue: its file name, its Kubernetes user and groups, and its server names (SANs), if any."""

    file: str
    user: str
    groups: tuple[str, ...] = ()
    server_names: tuple[str, ...] = ()


def identities(layout: Layout, api_address: str) -> tuple[Identity, ...]:
    """Return all certificates of a cluster. `api_address` is the API server's address as seen from the host."""
    api_names = (
        *("localhost", "127.0.0.1", str(layout.subnets.api_service), str(layout.control_plane_address), api_address),
        *("kubernetes", "kubernetes.default", "kubernetes.default.svc", f"kubernetes.default.svc.{CLUSTER_DOMAIN}"),
    )
    kubelets = [
        Identity(node.name, f"system:node:{node.name}", ("system:nodes",), (node.name, str(node.address)))
        for node in layout.nodes
    ]
    per_node = [
        Identity(f"{component}-{node.name}", user, groups)
        for node in layout.nodes
        for component, user, groups in (
            ("kube-proxy", "system:kube-proxy", ()),
            ("kube-router", f"kube-router:{node.name}", ("kube-router",)),
        )
    ]
    return (
        Identity("apiserver", "kube-apiserver", server_names=api_names),
        Identity("apiserver-kubelet-client", "kube-apiserver-kubelet-client", ("system:masters",)),
        Identity("admin", "admin", ("system:masters",)),
        Identity("kube-controller-manager", "system:kube-controller-manager"),
        Identity("kube-scheduler", "system:kube-scheduler"),
        Identity("coredns", "coredns"),
        Identity("volumes", "volume-provisioner"),
        Identity("load_balancers", "load-balancer-controller"),
        *kubelets,
        *per_node,
    )


def ensure(folder: Path, required: Iterable[Identity]) -> None:
    """Create the CA, the service account signing key and any missing certificates. Idempotent.

    If any key or certificate file is empty, the whole PKI is regenerated.
    """
    if any(path.stat().st_size == 0 for kind in ("crt", "key", "pub") for path in folder.glob(f"*.{kind}")):
        shutil.rmtree(folder)  # A power failure can leave recently written files empty.
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not (folder / "ca.crt").exists():
        _create_ca(folder)
    if not (folder / "sa.key").exists():
        key = ec.generate_private_key(ec.SECP256R1())
        _write(folder / "sa.pub", key.public_key().public_bytes(*_PUBLIC_PEM))
        _write(folder / "sa.key", _private_pem(key))
    ca_certificate = x509.load_pem_x509_certificate((folder / "ca.crt").read_bytes())
    ca_key = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), password=None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey)  # noqa: S101  # _create_ca generates an EC key.
    for identity in required:
        if not (folder / f"{identity.file}.crt").exists():
            _issue_certificate(folder, identity, ca_certificate, ca_key)


def _create_ca(folder: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "valkey-local")])
    certificate = (
        _builder(name, name, key.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(sign_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    _write(folder / "ca.key", _private_pem(key))
    _write(folder / "ca.crt", certificate.public_bytes(serialization.Encoding.PEM))


def _issue_certificate(
    folder: Path, identity: Identity, ca_certificate: x509.Certificate, ca_key: ec.EllipticCurvePrivateKey
) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    attributes = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, group) for group in identity.groups]
    attributes.append(x509.NameAttribute(NameOID.COMMON_NAME, identity.user))
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if identity.server_names:
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
    builder = (
        _builder(x509.Name(attributes), ca_certificate.subject, key.public_key())
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(sign_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
    )
    if identity.server_names:
        names = x509.SubjectAlternativeName([alternative_name(name) for name in identity.server_names])
        builder = builder.add_extension(names, critical=False)
    _write(folder / f"{identity.file}.key", _private_pem(key))
    _write(
        folder / f"{identity.file}.crt", builder.sign(ca_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    )


def _builder(subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + _VALIDITY)
    )


def key_usage(*, sign_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=sign_certificates,
        crl_sign=sign_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def alternative_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


_PUBLIC_PEM = (serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)


def _private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _write(path: Path, content: bytes) -> None:
    """Write a file atomically with mode 0600, so that a later run never reads a partial key."""
    temp_file = path.with_name(f".{path.name}.new")
    temp_file.unlink(missing_ok=True)
    with os.fdopen(os.open(temp_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(content)
    temp_file.replace(path)
