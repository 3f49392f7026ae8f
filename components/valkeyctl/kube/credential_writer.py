"""The credentials in the connection Secrets, which `pulumi up` and the agents keep current by one rule (ADR 20).

The keys are those of the Service Binding specification (https://servicebinding.io/spec/core/1.1.0/), and for the rest
those that Spring Cloud Bindings reads.
"""

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Protocol
from urllib.parse import quote

from valkeyctl.dataplane.auth.acl import DEFAULT, password_hash
from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.auth.users import is_hash
from valkeyctl.dataplane.connection.tls import CERT_FILE, KEY_FILE
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import (
    CA_KEY,
    PASSWORD_KEY,
    SENTINEL_PASSWORD_KEY,
    URI_KEY,
    client_certificate_keys,
    uri_scheme,
)
from valkeyctl.kube.records.desired_state import ConnectionSecretSpec, DesiredState

Data = Mapping[str, bytes]
Acl = frozenset[tuple[str, str]]
"""The pairs of user name and password hash that one server or Sentinel accepts."""


class Acls(Protocol):
    """The ACLs of an instance. Both methods omit the processes that do not respond, and may raise KubeError."""

    def servers(self) -> Sequence[Acl]:
        """Return the ACL of each ready server."""
        ...

    def sentinels(self) -> Sequence[Acl]:
        """Return the ACL of each Sentinel."""
        ...


def sources_of(spec: ConnectionSecretSpec, desired: DesiredState) -> dict[str, tuple[str, Sequence[str]]]:
    """Return the Secret and the keys from which each credential of a connection Secret is read."""
    sentinels = desired.sentinel_config
    tls_secret = (desired.credentials or {}).get("tls")
    sources = {
        PASSWORD_KEY: (spec.password_secret, spec.password_keys),
        CA_KEY: (tls_secret, (CA_KEY,)),
        SENTINEL_PASSWORD_KEY: (sentinels.set_name if sentinels else None, (PASSWORD_KEY,)),
    }
    if spec.certificate:
        certificate, private_key = client_certificate_keys(spec.name)
        sources |= {CERT_FILE: (tls_secret, (certificate,)), KEY_FILE: (tls_secret, (private_key,))}
    return {key: (secret, keys) for key, (secret, keys) in sources.items() if secret}


def first_value(spec: ConnectionSecretSpec, data: Data, keys: Sequence[str]) -> bytes:
    """Return the first value of `keys` that is not a hash, or b"". Raises SecretMissingError if all are hashes."""
    values = [data[key] for key in keys if data.get(key)]
    plain = [value for value in values if spec.user == DEFAULT or not is_hash(value)]
    if values and not plain:
        raise SecretMissingError(
            f"cannot write connection Secret {spec.name}",
            cause=f"Secret '{spec.password_secret}' has only a hash of the password of user {spec.user}",
            remedy="Store the password itself, or remove the user's `connectionSecret`.",
        )
    return next(iter(plain), b"")


def with_uri(data: Data) -> dict[str, bytes]:
    """Return the data with the URI that its other keys describe."""
    scheme = uri_scheme(tls=data.get("ssl") == b"true")
    user, password, host, port = (
        quote(data.get(key, b""), safe="") for key in ("username", PASSWORD_KEY, "host", "port")
    )
    login = f"{user}:{password}@" if password else ""
    return {**data, URI_KEY: f"{scheme}://{login}{host}:{port}".encode()}


def encode_data(data: Data) -> dict[str, str]:
    """Return the `data` field of a Secret."""
    return {key: base64.b64encode(value).decode() for key, value in data.items()}


@dataclass(frozen=True)
class CredentialWriter:
    """One pass over the connection Secrets of the instance in `namespace`. All methods may raise KubeError."""

    api: Api
    namespace: str
    desired: DesiredState
    acls: Acls

    def read(self, spec: ConnectionSecretSpec) -> dict[str, bytes]:
        """Read the credentials from their sources. Raises SecretMissingError if one is missing."""
        credentials: dict[str, bytes] = {}
        sources = sources_of(spec, self.desired)
        # One read of each Secret, so that a certificate and its key belong together.
        names = dict.fromkeys(name for name, _ in sources.values())
        data = {name: decode_data(self.api.find(path_of("v1", "secrets", self.namespace, name))) for name in names}
        for key, (name, keys) in sources.items():
            credentials[key] = first_value(spec, data[name], keys)
            if not credentials[key]:
                raise SecretMissingError(
                    f"cannot write connection Secret {spec.name}",
                    cause=f"namespace {self.namespace} has no Secret '{name}' with the key {' or '.join(keys)}",
                    remedy="Restore that Secret.",
                )
        return credentials

    def update(self, spec: ConnectionSecretSpec, secret: Object, addresses: Data | None = None) -> bool:
        """Write the current credentials to `secret`, and return False if a new password has to wait. Idempotent.

        With `addresses`, those replace all other keys. Without, no key is added or removed. The sources are read after
        `secret`, so a slow writer gets ApiConflictError instead of restoring an older password.
        """
        stored = decode_data(secret)
        credentials = self.read(spec)
        if addresses is None:
            addresses = stored
            credentials = {key: credentials[key] for key in credentials.keys() & stored.keys()}
        kept = {
            key: stored[key]
            for key in {PASSWORD_KEY, SENTINEL_PASSWORD_KEY} & credentials.keys() & stored.keys()
            if credentials[key] != stored[key] and not self._may_replace(spec, key, stored[key], credentials[key])
        }
        data = with_uri({**addresses, **credentials, **kept})
        if data != stored:
            metadata = secret["metadata"]
            patch = {
                "metadata": {"resourceVersion": metadata["resourceVersion"]},
                "data": dict.fromkeys(stored) | encode_data(data),
            }
            self.api.merge(path_of("v1", "secrets", metadata["namespace"], metadata["name"]), patch)
        return not kept

    def _may_replace(self, spec: ConnectionSecretSpec, key: str, old: bytes, new: bytes) -> bool:
        """Return whether at least as many servers, or Sentinels, accept the new password as the old one.

        While the old one is valid everywhere, that means all of them. Once most have dropped it, one that lags behind
        no longer delays the change.
        """
        if self.desired.paused:
            return True
        if key == PASSWORD_KEY:
            user = spec.user
            acls = self._servers
        else:
            user = DEFAULT
            acls = self._sentinels
        with_old = sum((user, password_hash(old)) in acl for acl in acls)
        with_new = sum((user, password_hash(new)) in acl for acl in acls)
        return bool(acls) and with_new >= with_old

    @cached_property
    def _servers(self) -> Sequence[Acl]:
        return self.acls.servers()

    @cached_property
    def _sentinels(self) -> Sequence[Acl]:
        return self.acls.sentinels()
