"""Resolution of a kubeconfig or ServiceAccount to a server and credentials, including exec plugins."""

from __future__ import annotations

import base64
import binascii
import datetime
import json
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, cast
from urllib.parse import quote

from valkeyctl.kube.api.errors import KubeconfigError

# ----------------------------------------------------------------------------------------------------------------------
# The API server and user, from a kubeconfig or a Pod's ServiceAccount.
#
# Kubeconfigs are parsed here because importing the official client takes 0.6 s of CPU time on the critical path of
# every `pulumi up` (ADR 0001). The rules are kubectl's: the files in $KUBECONFIG are merged, the first definition of a
# name wins, and a relative path is relative to the file that contains it.

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")

# The key under which a cluster or user entry stores its kubeconfig's directory, for resolving relative paths.
_BASE = "\0base"

#: The fields of each kind of entry, all of which are honored. Responses are never compressed, so `disable-compression`
#: always holds. Source: https://kubernetes.io/docs/reference/config-api/kubeconfig.v1/.
_FIELDS = {
    "cluster": (
        *("server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url", "disable-compression"),
        *("certificate-authority", "certificate-authority-data"),
    ),
    "user": (
        *("client-certificate", "client-certificate-data", "client-key", "client-key-data"),
        *("token", "tokenFile", "username", "password", "auth-provider", "exec"),
        *("as", "as-uid", "as-groups", "as-user-extra"),
    ),
    "context": ("cluster", "user", "namespace"),
}


@dataclass(frozen=True)
class ApiTarget:
    """One API server and the user for it. The repr contains no keys or tokens.

    Attributes:
        server: The URL, without a trailing slash.
        origin: The source of the configuration, for messages: "context 'prod' of ~/.kube/config".
        ca_pem: The only CA certificates to trust, or None to use the system's.
        cluster: The kubeconfig's cluster entry.
        user: The kubeconfig's user entry. See `credentials_of`.
        raw: The whole merged kubeconfig.
    """

    server: str
    origin: str
    ca_pem: str | None = None
    insecure: bool = False
    tls_server_name: str | None = None
    proxy_url: str | None = None
    default_namespace: str = "default"
    cluster: Mapping[str, Any] = field(default_factory=dict[str, Any], repr=False)
    user: Mapping[str, Any] = field(default_factory=dict[str, Any], repr=False)
    raw: Mapping[str, Any] = field(default_factory=dict[str, Any], repr=False)
    context: str | None = None

    @property
    def impersonation_headers(self) -> list[tuple[str, str]]:
        """The HTTP headers for the user entry's `as` fields. A name repeats if it has several values.

        Source: https://kubernetes.io/docs/reference/access-authn-authz/authentication/#user-impersonation.
        """
        extra: Mapping[str, list[str]] = self.user.get("as-user-extra") or {}
        values: dict[str, list[Any]] = {
            "User": [self.user.get("as")],
            "Uid": [self.user.get("as-uid")],
            "Group": self.user.get("as-groups") or [],
            **{f"Extra-{quote(key, safe='')}": items for key, items in extra.items()},
        }
        return [(f"Impersonate-{name}", str(item)) for name, items in values.items() for item in items if item]


def resolve(kubeconfig: str | None, context: str | None) -> ApiTarget:
    """Resolve a kubeconfig (contents, path, or None for the default) and a context to a target.

    If both are None and no kubeconfig file exists, use the Pod's ServiceAccount. Raises KubeconfigError if a file or
    entry is missing or invalid.
    """
    if kubeconfig is not None and is_contents(kubeconfig):
        return _from_document(_parse(kubeconfig, "the given kubeconfig", Path.cwd()), context, "the given kubeconfig")
    paths, origin = _paths(kubeconfig)
    found = [path for path in paths if path.is_file()]
    if not found:
        if kubeconfig is None and context is None and (SERVICE_ACCOUNT / "token").is_file():
            return in_cluster()
        raise KubeconfigError(
            f"no kubeconfig at {origin}",
            remedy="Set $KUBECONFIG or the kubeconfig in the stack's connection, or run in a Pod with a "
            "ServiceAccount.",
        )
    documents = [_parse(_read(path), str(path), path.resolve().parent) for path in found]
    return _from_document(_merge(documents), context, ", ".join(_display_path(path) for path in found))


def in_cluster() -> ApiTarget:
    """Return the target for this Pod's ServiceAccount. Raises KubeconfigError outside a Pod."""
    folder = SERVICE_ACCOUNT
    host, port = os.environ.get("KUBERNETES_SERVICE_HOST"), os.environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise KubeconfigError("cannot load the in-cluster configuration", cause="KUBERNETES_SERVICE_HOST is not set")
    namespace = folder / "namespace"
    return ApiTarget(
        server=f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}",
        origin="the Pod's service account",
        ca_pem=_read(folder / "ca.crt"),
        default_namespace=_read(namespace).strip() if namespace.is_file() else "default",
        user={"tokenFile": str(folder / "token")},
    )


def file_of(entry: Mapping[str, Any], key: str) -> Path | None:
    """Return the path under `key` in a kubeconfig entry, resolved as kubectl does, or None if it is not set."""
    value = entry.get(key)
    return Path(str(entry.get(_BASE, "."))) / Path(str(value)).expanduser() if value else None


def data_of(entry: Mapping[str, Any], key: str, where: str) -> str | None:
    """Return the base64-decoded `<key>-data`, else the content of the file under `key`, else None."""
    encoded = entry.get(f"{key}-data")
    if encoded:
        try:
            return base64.b64decode(str(encoded), validate=False).decode()
        except (binascii.Error, UnicodeDecodeError) as error:
            raise KubeconfigError(f"{where}: {key}-data is not base64-encoded PEM") from error
    path = file_of(entry, key)
    return _read(path) if path else None


def is_contents(text: str) -> bool:
    """Return whether the string is the contents of a kubeconfig rather than a path."""
    return "\n" in text or text.lstrip().startswith("{")


def _paths(kubeconfig: str | None) -> tuple[list[Path], str]:
    if kubeconfig is not None:
        return [Path(kubeconfig).expanduser()], kubeconfig
    from_env = os.environ.get("KUBECONFIG")
    if from_env:
        return [Path(part).expanduser() for part in from_env.split(os.pathsep) if part], f"$KUBECONFIG ({from_env})"
    return [Path("~/.kube/config").expanduser()], "~/.kube/config"


def _display_path(path: Path) -> str:
    try:
        return f"~/{path.relative_to(Path.home())}"
    except ValueError:
        return str(path)


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except (OSError, UnicodeDecodeError) as error:
        raise KubeconfigError(f"cannot read {path}", cause=str(error)) from error


def _parse(text: str, where: str, base: Path) -> dict[str, Any]:
    import yaml  # noqa: PLC0415 - agents use no kubeconfig and do not have PyYAML

    try:
        document: object = yaml.safe_load(text)
    except yaml.YAMLError as error:
        # Omit the parser's message: it quotes the text, which may contain a private key.
        mark = getattr(error, "problem_mark", None)
        line = f", line {mark.line + 1}" if mark is not None else ""
        raise KubeconfigError(f"{where} is not valid YAML{line}") from None
    if not isinstance(document, dict):
        raise KubeconfigError(f"{where} is not a kubeconfig", cause="the document is not a YAML map")
    parsed = cast("dict[str, Any]", document)
    for kind, inner in (("clusters", "cluster"), ("users", "user")):
        for entry in _entries(parsed, kind):
            if isinstance(entry.get(inner), dict):
                entry[inner][_BASE] = str(base)
    return parsed


def _entries(document: Mapping[str, Any], kind: str) -> list[dict[str, Any]]:
    raw: object = document.get(kind) or []
    return [cast("dict[str, Any]", entry) for entry in cast("list[object]", raw) if isinstance(entry, dict)]


def _merge(documents: Iterable[dict[str, Any]]) -> dict[str, Any]:
    merged: dict[str, Any] = {"clusters": [], "users": [], "contexts": []}
    for document in documents:
        for kind in ("clusters", "users", "contexts"):
            names = {entry.get("name") for entry in merged[kind]}
            merged[kind] += [entry for entry in _entries(document, kind) if entry.get("name") not in names]
        if document.get("current-context"):
            merged.setdefault("current-context", document["current-context"])
    return merged


def _find_entry(document: Mapping[str, Any], kind: str, name: object, inner: str, where: str) -> dict[str, Any]:
    for entry in _entries(document, kind):
        if entry.get("name") == name:
            return cast("dict[str, Any]", entry.get(inner) or {})
    names = sorted(str(entry.get("name")) for entry in _entries(document, kind))
    raise KubeconfigError(f"{where} has no {inner} '{name}'; available: {', '.join(names) or 'none'}")


def _check_fields(origin: str, **entries: Mapping[str, Any]) -> None:
    """Raise KubeconfigError for a field that would be ignored, because it may select another identity or route."""
    for kind, entry in entries.items():
        if unknown := sorted(str(key) for key in entry if key not in (*_FIELDS[kind], "extensions", _BASE)):
            raise KubeconfigError(
                f"{origin}: unsupported field in the {kind} entry: {', '.join(unknown)}",
                remedy="Correct or remove the field.",
            )
    user = entries["user"]
    if not user.get("as") and (others := [key for key in ("as-uid", "as-groups", "as-user-extra") if user.get(key)]):
        raise KubeconfigError(f"{origin}: {others[0]} requires `as`", remedy="Set `as` to the user to impersonate.")
    if (user.get("exec") or {}).get("interactiveMode") == "Always":
        raise KubeconfigError(
            f"{origin}: the credential plugin has `interactiveMode: Always`, but runs without a terminal",
            remedy="Log in with kubectl first, and set `interactiveMode` to IfAvailable.",
        )


def _from_document(document: Mapping[str, Any], context: str | None, where: str) -> ApiTarget:
    name = context or document.get("current-context")
    if not name:
        names = sorted(str(entry.get("name")) for entry in _entries(document, "contexts"))
        raise KubeconfigError(
            f"{where} has no current context", remedy=f"Select a context; available: {', '.join(names) or 'none'}."
        )
    context_entry = _find_entry(document, "contexts", name, "context", where)
    cluster = _find_entry(document, "clusters", context_entry.get("cluster"), "cluster", where)
    user = _find_entry(document, "users", context_entry["user"], "user", where) if context_entry.get("user") else {}
    origin = f"context '{name}' of {where}"
    _check_fields(origin, cluster=cluster, user=user, context=context_entry)
    server = str(cluster.get("server") or "").rstrip("/")
    if not server:
        raise KubeconfigError(f"{origin}: cluster '{context_entry.get('cluster')}' has no server")
    if "://" not in server:
        # kubectl accepts `host:port`. The HTTP client would default to plain HTTP, and expose the token.
        server = f"https://{server}"
    return ApiTarget(
        server=server,
        origin=origin,
        ca_pem=data_of(cluster, "certificate-authority", origin),
        insecure=bool(cluster.get("insecure-skip-tls-verify")),
        tls_server_name=cluster.get("tls-server-name"),
        proxy_url=cluster.get("proxy-url"),
        default_namespace=str(context_entry.get("namespace") or "default"),
        cluster=cluster,
        user=user,
        raw=document,
        context=str(name),
    )


# ----------------------------------------------------------------------------------------------------------------------
# Authentication with a token, a token file, a client certificate, a password or an exec plugin.
#
# An exec plugin (as used by EKS, GKE and AKS) runs with a timeout, and its failure is raised rather than just logged.
# The legacy `auth-provider` is delegated to the official client, which is imported only in that case.

EXEC_TIMEOUT_S = 30.0
# Bound tokens of Pods are renewed by the kubelet long before they expire; re-reading once a minute is enough.
TOKEN_FILE_TTL_S = 60.0
# A credential is renewed this long before it expires.
EXPIRY_MARGIN_S = 30.0


@dataclass(frozen=True)
class Credential:
    """The credentials for a request. `expires_in_s` is None if they do not expire. The repr contains no secrets."""

    authorization: str | None = field(default=None, repr=False)
    cert_pem: str | None = field(default=None, repr=False)
    key_pem: str | None = field(default=None, repr=False)
    expires_in_s: float | None = None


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
    user, where = target.user, target.origin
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


def _from_token_file(user: Mapping[str, Any], where: str) -> Credential:
    path = file_of(user, "tokenFile")
    try:
        token = path.read_text().strip() if path else ""
    except OSError as error:
        raise KubeconfigError(f"{where}: cannot read the token file", cause=str(error)) from error
    return replace(_with_certificate(user, where, f"Bearer {token}"), expires_in_s=TOKEN_FILE_TTL_S + EXPIRY_MARGIN_S)


def _from_plugin(target: ApiTarget, spec: Mapping[str, Any]) -> Credential:
    command = str(spec.get("command") or "")
    # As in kubectl, a bare name is looked up in PATH, and any other relative path starts at the kubeconfig's directory.
    program = file_of({**target.user, "command": command}, "command") if os.sep in command else command
    arguments = [str(argument) for argument in spec.get("args") or []]
    where = f"{target.origin}: credential plugin '{command}'"
    try:
        result = subprocess.run(
            [str(program), *arguments],
            env=_plugin_environment(target, spec),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=EXEC_TIMEOUT_S,
            check=False,
        )
    except FileNotFoundError as error:
        hint = str(spec.get("installHint") or "").strip()
        raise KubeconfigError(f"{where} is not installed", remedy=hint) from error
    except (OSError, subprocess.TimeoutExpired) as error:
        cause = f"timed out after {EXEC_TIMEOUT_S:.0f} s" if isinstance(error, subprocess.TimeoutExpired) else error
        raise KubeconfigError(f"{where} failed", cause=str(cause)) from error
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
    from kubernetes import client, config  # noqa: PLC0415 - takes 0.5 s, and only `auth-provider` needs it

    settings = client.Configuration()
    try:
        config.load_kube_config_from_dict(
            dict(target.raw), context=target.context, client_configuration=settings, persist_config=False
        )
    except config.ConfigException as error:
        raise KubeconfigError(f"{target.origin}: the auth-provider failed", cause=str(error)) from error
    # The name of the key depends on the version of the official client.
    token = settings.api_key.get("BearerToken") or settings.api_key.get("authorization")
    if not token:
        raise KubeconfigError(
            f"{target.origin}: the auth-provider returned no token", remedy="Use an exec credential plugin instead."
        )
    credential = _with_certificate(target.user, target.origin, str(token))
    return replace(credential, expires_in_s=TOKEN_FILE_TTL_S + EXPIRY_MARGIN_S)
