"""The API server and user, from a kubeconfig or a Pod's ServiceAccount.

The rules are kubectl's, from which the `kubernetes` package deviates (ADR 1): the files in $KUBECONFIG are merged,
the first definition of a name wins, and a relative path is relative to the file that contains it. Unknown fields
are ignored.
"""

import base64
import binascii
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any, cast
from urllib.parse import quote, urlsplit

lazy import yaml  # Agents use no kubeconfig, and do not have PyYAML.

from valkeyctl.kube.api.errors import KubeconfigError

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")

# The key under which a cluster or user entry stores the absolute path of its kubeconfig.
_FILE = "\0file"
_IMPERSONATION_DETAILS = ("as-uid", "as-groups", "as-user-extra")


@dataclass(frozen=True)
class ApiTarget:
    """One API server and the user for it. The repr contains no keys or tokens.

    Attributes:
        server: The URL, without a trailing slash.
        origin: The source of the configuration, for messages: "context 'prod' of ~/.kube/config".
        ca_pem: The only CA certificates to trust, or None to use the system's.
        cluster: The kubeconfig's cluster entry.
        user: The kubeconfig's user entry. See `credentials_of`.
        in_pod: Whether the user is this Pod's ServiceAccount, so that there is no kubeconfig to correct.
        user_name: The name of `user` in the kubeconfig.
        user_file: The file that defines `user`, or None if the kubeconfig was given as contents.
    """

    server: str
    origin: str
    ca_pem: str | None = None
    insecure: bool = False
    tls_server_name: str | None = None
    proxy_url: str | None = field(default=None, repr=False)
    default_namespace: str = "default"
    cluster: Mapping[str, Any] = field(default_factory=dict[str, Any], repr=False)
    user: Mapping[str, Any] = field(default_factory=dict[str, Any], repr=False)
    in_pod: bool = False
    user_name: str = ""
    user_file: Path | None = None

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
        return _select([_parse(kubeconfig, "the given kubeconfig")], context, "the given kubeconfig")
    paths, origin = _paths(kubeconfig)
    found = [path for path in paths if path.is_file()]
    if not found:
        has_service_account = (SERVICE_ACCOUNT / "token").is_file()
        if has_service_account and kubeconfig is None and context is None:
            return in_cluster()
        if has_service_account:
            raise KubeconfigError(
                f"no kubeconfig at {origin}" + (f" for context '{context}'" if context else ""),
                remedy="To use this Pod's ServiceAccount, remove `context` and `kubeconfig`.",
            )
        raise KubeconfigError(
            f"no kubeconfig at {origin}",
            remedy="Set $KUBECONFIG or the kubeconfig in the stack's connection, or run in a Pod with a "
            "ServiceAccount.",
        )
    documents = [_load(path) for path in found]
    return _select(documents, context, ", ".join(_display_path(path) for path in found))


def in_cluster() -> ApiTarget:
    """Return the target for this Pod's ServiceAccount. Raises KubeconfigError outside a Pod."""
    folder = SERVICE_ACCOUNT
    host = os.environ.get("KUBERNETES_SERVICE_HOST")
    port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise KubeconfigError("cannot load the in-cluster configuration", cause="KUBERNETES_SERVICE_HOST is not set")
    namespace = folder / "namespace"
    return ApiTarget(
        server=f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}",
        origin="the Pod's service account",
        ca_pem=_read(folder / "ca.crt"),
        default_namespace=_read(namespace).strip() if namespace.is_file() else "default",
        user={"tokenFile": str(folder / "token")},
        in_pod=True,
    )


def file_of(entry: Mapping[str, Any], key: str) -> Path | None:
    """Return the path under `key` in a kubeconfig entry, resolved as kubectl does, or None if it is not set."""
    if not (value := entry.get(key)):
        return None
    # As in Go, `..` is resolved in the text, and so does not follow a symbolic link.
    folder = entry[_FILE].parent if _FILE in entry else Path()
    return Path(os.path.normpath((folder / Path(str(value)).expanduser()).absolute()))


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


def is_loopback(host: str) -> bool:
    """Return whether a host name or an address means this machine, without resolving it."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_contents(text: str) -> bool:
    """Return whether the string is the contents of a kubeconfig rather than a path."""
    return "\n" in text or text.lstrip().startswith("{")


def read_user(path: Path, name: str) -> Mapping[str, Any]:
    """Return a user entry as the file has it now. Raises KubeconfigError."""
    return _find_entry([_load(path)], "user", name, str(path))


def default_files() -> list[Path]:
    """Return the existing files that kubectl reads without `--kubeconfig`."""
    return [path for path in _paths(None)[0] if path.is_file()]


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


def _load(path: Path) -> dict[str, Any]:
    try:
        document = _parse(path.read_bytes(), str(path))
    except OSError as error:
        raise KubeconfigError(f"cannot read {path}", cause=str(error)) from error
    for kind in ("cluster", "user"):
        for entry in _entries([document], kind).values():
            entry[_FILE] = path.absolute()
    return document


def _parse(contents: str | bytes, where: str) -> dict[str, Any]:
    try:
        # kubectl's parser is a port of libyaml. PyYAML's own rejects tabs, as in indented JSON.
        document: object = yaml.load(contents, yaml.CSafeLoader)
    except yaml.YAMLError as error:
        # Omit the parser's message: it quotes the text, which may contain a private key.
        mark = getattr(error, "problem_mark", None)
        line = f", line {mark.line + 1}" if mark is not None else ""
        raise KubeconfigError(f"{where} is not valid YAML{line}") from None
    if document is None:
        return {}
    if not isinstance(document, dict):
        raise KubeconfigError(f"{where} is not a kubeconfig", cause="the document is not a YAML map")
    return cast("dict[str, Any]", document)


def _entries(documents: Sequence[Mapping[str, Any]], kind: str) -> dict[str, dict[str, Any]]:
    """Return the first definition of each cluster, user or context by name."""
    entries: dict[str, dict[str, Any]] = {}
    for item in (item for document in documents for item in document.get(f"{kind}s") or []):
        if isinstance(item, dict):
            entries.setdefault(str(item.get("name")), item[kind] if isinstance(item.get(kind), dict) else {})
    return entries


def _find_entry(documents: Sequence[Mapping[str, Any]], kind: str, name: object, where: str) -> dict[str, Any]:
    entries = _entries(documents, kind)
    if str(name) not in entries:
        raise KubeconfigError(f"{where} has no {kind} '{name}'; available: {', '.join(sorted(entries)) or 'none'}")
    return entries[str(name)]


def _check_user(origin: str, user: Mapping[str, Any]) -> None:
    """Raise KubeconfigError for a user entry that cannot be honored."""
    if not user.get("as") and (others := [key for key in _IMPERSONATION_DETAILS if user.get(key)]):
        raise KubeconfigError(f"{origin}: {others[0]} requires `as`", remedy="Set `as` to the user to impersonate.")
    if (provider := user.get("auth-provider")) and provider.get("name") != "oidc":
        raise KubeconfigError(
            f"{origin}: the auth-provider '{provider.get('name')}' is not supported, as in kubectl since 1.26",
            remedy="Use your cloud's credential plugin, such as gke-gcloud-auth-plugin or kubelogin.",
        )
    if (user.get("exec") or {}).get("interactiveMode") == "Always":
        raise KubeconfigError(
            f"{origin}: the credential plugin has `interactiveMode: Always`, but runs without a terminal",
            remedy="Log in with kubectl first, and set `interactiveMode` to IfAvailable.",
        )


def _select(documents: Sequence[Mapping[str, Any]], context: str | None, where: str) -> ApiTarget:
    name = context or next(filter(None, (document.get("current-context") for document in documents)), None)
    if not name:
        names = ", ".join(sorted(_entries(documents, "context"))) or "none"
        raise KubeconfigError(f"{where} has no current context", remedy=f"Select a context; available: {names}.")
    context_entry = _find_entry(documents, "context", name, where)
    cluster = _find_entry(documents, "cluster", context_entry.get("cluster"), where)
    user = _find_entry(documents, "user", context_entry["user"], where) if context_entry.get("user") else {}
    origin = f"context '{name}' of {where}"
    _check_user(origin, user)
    server = str(cluster.get("server") or "").rstrip("/")
    if not server:
        raise KubeconfigError(f"{origin}: cluster '{context_entry.get('cluster')}' has no server")
    ca_pem = data_of(cluster, "certificate-authority", origin)
    if ca_pem and cluster.get("insecure-skip-tls-verify"):
        raise KubeconfigError(
            f"{origin} has both a certificate authority and `insecure-skip-tls-verify`",
            remedy="Remove one of them, as kubectl requires too.",
        )
    if not server.startswith(("https://", "http://")):
        raise KubeconfigError(f"{origin}: `server` is not a URL", remedy="Start it with https://.")
    if server.startswith("http://") and not is_loopback(urlsplit(server).hostname or ""):
        # As with kubectl, no credential crosses a network unencrypted.
        user = {key: value for key, value in user.items() if key in ("as", *_IMPERSONATION_DETAILS)}
    return ApiTarget(
        server=server,
        origin=origin,
        ca_pem=ca_pem,
        insecure=bool(cluster.get("insecure-skip-tls-verify")),
        tls_server_name=cluster.get("tls-server-name"),
        proxy_url=cluster.get("proxy-url"),
        default_namespace=str(context_entry.get("namespace") or "default"),
        cluster=cluster,
        user=user,
        user_name=str(context_entry.get("user") or ""),
        user_file=user.get(_FILE),
    )
