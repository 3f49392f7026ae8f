"""Authentication with a token, a token file, a client certificate, a password, an exec plugin or OIDC."""

import base64
import datetime
import json
import os
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from importlib import import_module
from typing import Any

from valkeyctl import spawn
from valkeyctl.kube.api.errors import KubeconfigError
from valkeyctl.kube.api.kubeconfig import ApiTarget, data_of, file_of
from valkeyctl.kube.api.pool import ClientCertificate

EXEC_TIMEOUT_S = 30.0
# Bound tokens of Pods are renewed by the kubelet long before they expire; re-reading once a minute is enough.
TOKEN_FILE_TTL_S = 60.0
# A credential is renewed this long before it expires.
EXPIRY_MARGIN_S = 30.0
# The substitute for each rejected token, which all clients of the process share.
_substitutes: dict[str, str] = {}


@dataclass(frozen=True)
class Credential:
    """The credentials for a request. `expires_in_s` is None if they do not expire. The repr contains no secrets."""

    authorization: str | None = field(default=None, repr=False)
    cert_pem: str | None = field(default=None, repr=False)
    key_pem: str | None = field(default=None, repr=False)
    expires_in_s: float | None = None

    @property
    def client_certificate(self) -> ClientCertificate | None:
        """The certificate and its key, or None unless there are both."""
        return (self.cert_pem, self.key_pem) if self.cert_pem and self.key_pem else None


class CredentialCache:
    """A thread-safe cache of a credential, which is refreshed before it expires."""

    def __init__(self, fetch: Callable[[], Credential]) -> None:
        self._fetch = fetch
        self._lock = threading.Lock()
        self._current: Credential | None = None
        self._until = 0.0

    def current(self) -> Credential:
        """Return a valid credential, fetching one if necessary. Raises KubeconfigError if that fails."""
        with self._lock:
            if self._current is None or time.monotonic() >= self._until:
                self._current = self._fetch()
                lifetime_s = self._current.expires_in_s
                self._until = (
                    float("inf") if lifetime_s is None else time.monotonic() + max(lifetime_s - EXPIRY_MARGIN_S, 1.0)
                )
            return self._current

    def renew(self) -> bool:
        """Clear the cache after a 401. Returns whether the credential was an expiring one, so that a retry may help."""
        with self._lock:
            renewable = self._current is not None and self._current.expires_in_s is not None
            self._current = None
            return renewable


def credentials_of(target: ApiTarget) -> CredentialCache:
    """Return the credentials of the target's user entry. An empty entry means anonymous access."""
    user = target.user
    where = target.origin
    if user.get("auth-provider"):
        return CredentialCache(lambda: _from_auth_provider(target))
    # As in kubectl, the file takes precedence, because it may be rotated.
    if user.get("tokenFile"):
        return CredentialCache(lambda: _from_token_file(user, where))
    if user.get("token"):
        return CredentialCache(lambda: _with_certificate(user, where, f"Bearer {user['token']}"))
    # As in kubectl, a plugin runs only if the entry has no credentials of its own.
    if user.get("exec") and not any(map(user.get, ("username", "client-certificate", "client-certificate-data"))):
        return CredentialCache(lambda: _from_plugin(target, user["exec"]))
    if user.get("username"):
        pair = f"{user['username']}:{user.get('password', '')}"
        basic = f"Basic {base64.b64encode(pair.encode()).decode()}"
        return CredentialCache(lambda: _with_certificate(user, where, basic))
    return CredentialCache(lambda: _with_certificate(user, where, None))


def _with_certificate(user: Mapping[str, Any], where: str, authorization: str | None) -> Credential:
    return Credential(
        authorization, data_of(user, "client-certificate", where), data_of(user, "client-key", where), None
    )


def substitute_token(target: ApiTarget, token: str) -> None:
    """Use `token` in place of the target's token file, until that file changes. Raises KubeconfigError."""
    _substitutes[_read_token_file(target.user, target.origin)] = token


def _read_token_file(user: Mapping[str, Any], where: str) -> str:
    path = file_of(user, "tokenFile")
    try:
        return path.read_text().strip() if path else ""
    except OSError as error:
        raise KubeconfigError(f"{where}: cannot read the token file", cause=str(error)) from error


def _from_token_file(user: Mapping[str, Any], where: str) -> Credential:
    mounted = _read_token_file(user, where)
    token = _substitutes.get(mounted, mounted)
    return replace(_with_certificate(user, where, f"Bearer {token}"), expires_in_s=TOKEN_FILE_TTL_S + EXPIRY_MARGIN_S)


def _from_plugin(target: ApiTarget, spec: Mapping[str, Any]) -> Credential:
    command = str(spec.get("command") or "")
    # As in kubectl, a bare name is looked up in PATH, and any other relative path starts at the kubeconfig's directory.
    program = file_of({**target.user, "command": command}, "command") if os.sep in command else command
    arguments = [str(argument) for argument in spec.get("args") or []]
    where = f"{target.origin}: credential plugin '{command}'"
    try:
        result = spawn.run([str(program), *arguments], _plugin_environment(target, spec), timeout_s=EXEC_TIMEOUT_S)
    except FileNotFoundError as error:
        hint = str(spec.get("installHint") or "").strip()
        raise KubeconfigError(f"{where} is not installed", remedy=hint) from error
    except TimeoutError:
        raise KubeconfigError(
            f"{where} timed out after {EXEC_TIMEOUT_S:g} s", remedy="If it waits for a login, run kubectl first."
        ) from None
    except OSError as error:
        raise KubeconfigError(f"{where} failed", cause=str(error)) from error
    if result.returncode != 0:
        # Show only stderr, because stdout may contain the token.
        raise KubeconfigError(f"{where} exited with {result.returncode}", cause=result.stderr.strip()[-500:])
    try:
        status: dict[str, Any] = json.loads(result.stdout)["status"]
        token = status.get("token")
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise KubeconfigError(f"{where} did not print an ExecCredential") from error
    if not token and not status.get("clientCertificateData"):
        raise KubeconfigError(f"{where} returned neither a token nor a certificate")
    return Credential(
        f"Bearer {token}" if token else None,
        status.get("clientCertificateData"),
        status.get("clientKeyData"),
        _seconds_until(status.get("expirationTimestamp"), where),
    )


def _plugin_environment(target: ApiTarget, spec: Mapping[str, Any]) -> dict[str, str]:
    info: dict[str, Any] = {"interactive": False}
    if spec.get("provideClusterInfo"):
        exposed_keys = ("server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url", "disable-compression")
        cluster: dict[str, Any] = {key: target.cluster[key] for key in exposed_keys if key in target.cluster}
        if target.ca_pem:
            cluster["certificate-authority-data"] = base64.b64encode(target.ca_pem.encode()).decode()
        for extension in target.cluster.get("extensions") or []:
            if extension.get("name") == "client.authentication.k8s.io/exec":
                cluster["config"] = extension.get("extension")
        info["cluster"] = cluster
    request = {"apiVersion": spec.get("apiVersion"), "kind": "ExecCredential", "spec": info}
    extra = {str(item["name"]): str(item["value"]) for item in spec.get("env") or []}
    return {**os.environ, **extra, "KUBERNETES_EXEC_INFO": json.dumps(request)}


def _seconds_until(timestamp: object, plugin: str) -> float | None:
    if not timestamp:
        return None
    try:
        # The subtraction raises TypeError for a timestamp without a time zone.
        return (
            datetime.datetime.fromisoformat(str(timestamp)) - datetime.datetime.now(tz=datetime.UTC)
        ).total_seconds()
    except (ValueError, TypeError) as error:
        raise KubeconfigError(
            f"{plugin} returned an invalid expirationTimestamp",
            cause=f"{timestamp!r} is not an RFC 3339 timestamp",
            remedy="Fix or upgrade the credential plugin.",
        ) from error


def _from_auth_provider(target: ApiTarget) -> Credential:
    # An import statement would add the module to the agents' bundle.
    oidc = import_module("valkeyctl.kube.api.oidc")
    token = oidc.id_token(target)
    credential = _with_certificate(target.user, target.origin, f"Bearer {token}")
    return replace(credential, expires_in_s=oidc.remaining_s(token))
