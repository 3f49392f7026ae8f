"""The key `networking.tls`: the source of the certificate, and the certificates of clients."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Literal, get_args

from pydantic import AfterValidator, Field

from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE
from valkeyctl.kube.labels import GENERATED_CERTIFICATE_SUFFIX, generated_certificate_name

from ...config.versions import is_at_least
from ...names import certificate_name, object_name_problem
from ..deferred import Plain
from ..users import User
from ..validation import IfMissing, Model, ObjectName, Problem, SecretKeyName, ShortString, between, fail, map_or

_CLIENT_AUTH = ("networking", "tls", "clientAuth")
#: The upper bound of a common name in RFC 5280.
MAX_COMMON_NAME = 64
#: The first version of Valkey that logs in by each field.
_LOGIN_SINCE = {"CN": (9, 0), "URI": (9, 1)}
_URI = re.compile(r"[a-z][a-z0-9+.-]*://[a-z0-9._-]+(/[!-~]*)?", re.ASCII | re.IGNORECASE)


def _dns_name(value: str) -> str:
    if object_name_problem(value.removeprefix("*.")):
        fail("must be a lowercase DNS name, such as cache.example.com or *.cache.example.com")
    return value


class IssuerReference(Model):
    """A reference to a cert-manager issuer."""

    name: ObjectName = Field(
        description="Name of the issuer. An `Issuer` must be in the instance's namespace.", examples=["internal-ca"]
    )
    kind: str = Field(
        default="Issuer",
        description="`Issuer`, `ClusterIssuer`, or the kind of an external issuer.",
        examples=["ClusterIssuer"],
    )
    group: ObjectName = Field(
        default="cert-manager.io", description="API group of the issuer.", examples=["cert-manager.io"]
    )

    def _problems(self) -> Iterator[Problem]:
        if self.group == "cert-manager.io" and self.kind not in ("Issuer", "ClusterIssuer"):
            reason = "must be Issuer or ClusterIssuer; for an external issuer, also set group"
            yield Problem(("kind",), self.kind, reason)


class Generate(Model):
    """The rotation of a generated CA and its certificates."""

    rotate: ShortString | None = Field(
        default=None,
        description="Any string. An unused value replaces the certificates and their keys.",
        examples=["2027-01-09"],
    )
    rotate_ca: ShortString | None = Field(
        default=None,
        description="Like `rotate`, but also replaces the CA, which invalidates all previous certificates.",
        examples=["2027-01-09"],
    )
    overlap_s: Annotated[int, between(0, 3600, "must be 0 to 3600 seconds")] = Field(
        default=180,
        description="Seconds that `rotateCa` gives applications with client certificates to load the new ones.",
        examples=[600],
    )


class Certificate(Model):
    """Source of the certificate that servers and Sentinels present. Exactly one is required."""

    generate: Plain[Annotated[Generate | None, map_or({True: {}, False: None}, "must be true, or a map")]] = Field(
        default=None,
        description="With `true` or a map, `pulumi up` creates a CA and the certificate. Neither expires.",
        examples=[True],
    )
    secret_name: ObjectName | None = Field(
        default=None,
        description=f"Name of a Secret in the instance's namespace with `{CERT_FILE}`, `{KEY_FILE}` and `{CA_FILE}`. "
        "Running servers reload it.",
        examples=["sessions-tls"],
    )
    issuer_ref: Plain[IssuerReference | None] = Field(
        default=None,
        description=f"The cert-manager issuer of the certificate, which must provide `{CA_FILE}`. Can be changed only "
        "while the instance is paused.",
        examples=[{"name": "internal-ca", "kind": "ClusterIssuer"}],
    )
    dns_names: Sequence[Annotated[str, AfterValidator(_dns_name)]] | None = Field(
        default=None,
        description="Additional DNS names for the certificate of `generate` or `issuerRef`.",
        examples=[["sessions.example.com"]],
    )

    def _problems(self) -> Iterator[Problem]:
        sources = {"generate": self.generate, "secretName": self.secret_name, "issuerRef": self.issuer_ref}
        chosen = [key for key, value in sources.items() if value is not None]
        if not chosen:
            fail("requires generate: true, secretName, or issuerRef for cert-manager")
        if len(chosen) > 1:
            fail(f"{' and '.join(chosen)} are mutually exclusive; remove one, or set it to null if it is a default")
        if self.dns_names and self.secret_name is not None:
            yield Problem(("dnsNames",), self.dns_names, "requires generate or issuerRef")
        if self.secret_name is not None and self.secret_name.endswith(GENERATED_CERTIFICATE_SUFFIX):
            reason = "this name is reserved for generate, whose removal deletes the Secret; give yours another name"
            yield Problem(("secretName",), self.secret_name, reason)


class ClientCa(Model):
    """The key of a Secret or a ConfigMap in the instance's namespace that has CAs of clients."""

    secret_name: ObjectName | None = Field(default=None, description="Name of a Secret.", examples=["client-ca"])
    config_map_name: ObjectName | None = Field(
        default=None, description="Name of a ConfigMap.", examples=["spire-bundle"]
    )
    key: SecretKeyName = Field(
        default=CA_FILE, description="Key with at most 64 KiB of PEM certificates.", examples=["bundle.crt"]
    )

    def _problems(self) -> Iterable[Problem]:
        if (self.secret_name is None) == (self.config_map_name is None):
            fail("must have either secretName or configMapName")
        return ()


ClientAuthMode = Literal["none", "optional", "required"]
_MODES = {mode: {"mode": mode} for mode in get_args(ClientAuthMode)}


class ClientAuth(Model):
    """The verification of client certificates."""

    mode: ClientAuthMode = Field(
        description="Whether clients need a certificate. A change applies to new connections, and restarts only the "
        "Sentinels.",
        examples=["required"],
    )
    certificate_user: Literal["CN", "URI"] | None = Field(
        default=None,
        description="The field that names the user as whom a certificate logs in: `CN` (Valkey 9.0) or `URI` (9.1). "
        "Requires `certificate.generate`. A change replaces the Pods.",
        examples=["URI"],
    )
    ca: Annotated[Sequence[ClientCa], Field(max_length=16)] = Field(
        default=(),
        description="Up to 16 sources of CAs for clients only. A change of the list replaces the Pods.",
        examples=[[{"configMapName": "spire-bundle", "key": "bundle.crt"}]],
    )

    def _problems(self) -> Iterator[Problem]:
        if self.mode == "none" and (self.certificate_user or self.ca):
            reason = "is none, which ignores client certificates; set it to optional or required"
            yield Problem(("mode",), self.mode, reason)
        if self.certificate_user == "CN" and self.ca:
            reason = (
                "would let a CA in ca sign a certificate that logs in as a system user; use URI, or remove ca and use "
                "the certificates in the connection Secrets"
            )
            yield Problem(("certificateUser",), self.certificate_user, reason)


_CERTIFICATE_REQUIRED = IfMissing(
    "is required; write certificate: {generate: true}, or name a secretName or an issuerRef in it"
)


class Tls(Model):
    """TLS settings. They apply to all connections: clients, replication, the cluster bus and Sentinels."""

    certificate: Annotated[Certificate, _CERTIFICATE_REQUIRED] = Field(description="Source of the certificate.")
    client_auth: Annotated[ClientAuth, map_or(_MODES, "must be none, optional, required, or a map with mode")] = Field(
        default=ClientAuth(mode="none"),
        description="A map, or only the value of its `mode`.",
        examples=["required"],
    )

    def _problems(self) -> Iterator[Problem]:
        if self.client_auth.certificate_user and self.certificate.generate is None:
            reason = (
                "requires certificate: {generate: true}, because any other CA of the servers could sign a certificate "
                "that logs in as a system user; list the CA of your clients in clientAuth.ca"
            )
            yield Problem(("clientAuth", "certificateUser"), self.client_auth.certificate_user, reason)

    @property
    def issues_client_certificates(self) -> bool:
        """Whether each connection Secret has a generated client certificate."""
        return self.certificate.generate is not None and self.client_auth.mode != "none"

    @property
    def opens_bus_to_clients(self) -> bool:
        """Whether the spec gives clients certificates that a cluster bus accepts. It trusts the same CAs."""
        return self.issues_client_certificates or bool(self.client_auth.ca)

    def secret_of(self, owner: str) -> str:
        """Return the name of the Secret with the certificate of the instance or set of Sentinels named `owner`."""
        if self.certificate.generate is not None:
            return generated_certificate_name(owner)
        return certificate_name(owner) if self.certificate.issuer_ref else str(self.certificate.secret_name)


def shared_ca_problems(tls: Tls) -> Iterator[Problem]:
    """Yield the problems of an instance with `sentinel.reference`, whose generated CA is that of the Sentinels."""
    generate = tls.certificate.generate
    if generate is not None and generate.rotate_ca:
        reason = (
            "has no effect with sentinel.reference; set it on the owner of the Sentinels, whose CA this instance has"
        )
        yield Problem(("networking", "tls", "certificate", "generate", "rotateCa"), generate.rotate_ca, reason)
    if tls.client_auth.certificate_user:
        reason = (
            "requires Sentinels of its own, because the certificates of every instance that shares their CA would log "
            "in here; remove sentinel.reference"
        )
        yield Problem((*_CLIENT_AUTH, "certificateUser"), tls.client_auth.certificate_user, reason)


def login_problems(tls: Tls | None, users: Sequence[User], image: str) -> Iterator[Problem]:
    """Yield the conflicts between `clientAuth.certificateUser`, the users and the server's version."""
    field = tls.client_auth.certificate_user if tls else None
    if field and not is_at_least(image, *_LOGIN_SINCE[field]):
        major, minor = _LOGIN_SINCE[field]
        reason = f"requires Valkey {major}.{minor} or later for {field}; set version, or an image whose tag shows it"
        yield Problem((*_CLIENT_AUTH, "certificateUser"), field, reason)
    for index, user in enumerate(users):
        if user.certificate and field is None:
            reason = "requires networking.tls.clientAuth.certificateUser, as in {mode: optional, certificateUser: CN}"
            yield Problem(("users", index, "certificate"), user.certificate, reason)
        elif tls and field and (reason := _user_name_problem(user, tls.client_auth)):
            yield Problem(("users", index, "name"), user.name, reason)


def _user_name_problem(user: User, settings: ClientAuth) -> str:
    if not user.certificate:
        is_exposed = settings.ca and user.enabled and "://" in user.name
        return "is a URI, so a certificate would log in as this user; set certificate: true" if is_exposed else ""
    if settings.certificate_user == "URI" and not _URI.fullmatch(user.name):
        return "must be the URI in the user's certificate, such as spiffe://example.org/ns/shop/sa/web"
    if settings.certificate_user == "CN" and len(user.name.encode()) > MAX_COMMON_NAME:
        return f"must have at most {MAX_COMMON_NAME} bytes, like the common name of a certificate"
    return ""
