"""A certificate authority for tests."""

import datetime
import ssl
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dev.local.cluster.pki import alternative_name, key_usage

#: Default remaining validity of a certificate, in hours.
DEFAULT_VALIDITY_HOURS = 30 * 24


class Authority:
    """A CA that writes the certificates it issues to `folder`.

    `ca` is the path of the CA certificate. With `with_key_usage=False`, that certificate has no key usage extension.
    With `parent`, it is an intermediate CA: `ca` has the whole chain, and `pem` only its own certificate.
    With `permitted_uri_host`, it has a name constraint.
    """

    def __init__(
        self,
        folder: Path,
        *,
        with_key_usage: bool = True,
        parent: Authority | None = None,
        permitted_uri_host: str = "",
    ) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"test authority {folder.name}")])
        issuer = parent or self
        builder = issuer._builder(self._name, self._key.public_key())
        constraints = x509.BasicConstraints(ca=True, path_length=None)
        builder = builder.add_extension(constraints, critical=True)
        builder = builder.add_extension(
            x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()), critical=False
        )
        builder = builder.add_extension(key_usage(sign_certificates=True), critical=True) if with_key_usage else builder
        if permitted_uri_host:
            permitted = [x509.UniformResourceIdentifier(permitted_uri_host)]
            builder = builder.add_extension(x509.NameConstraints(permitted, None), critical=True)
        certificate = builder.sign(issuer._key, hashes.SHA256())
        self.ca = folder / "ca.pem"
        self.pem = certificate.public_bytes(serialization.Encoding.PEM).decode()
        self.ca.write_text(self.pem + (parent.ca.read_text() if parent else ""))

    def pair(
        self,
        *names: str,
        hours: float = DEFAULT_VALIDITY_HOURS,
        age_hours: float = 1,
        server_only: bool = False,
        uri: str = "",
    ) -> tuple[Path, Path]:
        """Issue a certificate, and return the paths of the certificate and its key.

        Args:
            names: DNS names, IP addresses or a client name. The first is also the common name and the file name.
            hours: Time from now until the certificate expires.
            age_hours: Time since the certificate became valid.
            server_only: Restrict the extended key usage to server authentication.
            uri: A further subject alternative name, which need not be a valid URI.
        """
        name = names[0]
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])
        builder = self._builder(subject, key.public_key(), hours=hours, age_hours=age_hours)
        uris = [x509.UniformResourceIdentifier(uri)] if uri else []
        alternatives = x509.SubjectAlternativeName([*map(alternative_name, names), *uris])
        builder = builder.add_extension(alternatives, critical=False)
        if server_only:
            usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
            builder = builder.add_extension(usage, critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        cert_file, key_file = self._folder / f"{name}.crt", self._folder / f"{name}.key"
        cert_file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        key_file.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        return cert_file, key_file

    def server(self, name: str) -> ssl.SSLContext:
        """Return a server-side TLS context with a new certificate for `name`."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*self.pair(name))
        return context

    def secret(self, *names: str, **options: Any) -> dict[str, str]:
        """Return the data of a TLS Secret with a new certificate for `names`. `options` is passed to `pair`."""
        certificate, key = self.pair(*names, **options)
        return {"ca.crt": self.ca.read_text(), "tls.crt": certificate.read_text(), "tls.key": key.read_text()}

    def _builder(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePublicKey,
        *,
        hours: float = DEFAULT_VALIDITY_HOURS,
        age_hours: float = 1,
    ) -> x509.CertificateBuilder:
        now = datetime.datetime.now(tz=datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=age_hours))
            .not_valid_after(now + datetime.timedelta(hours=hours))
            # Newer Python versions reject a certificate without this extension.
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )
