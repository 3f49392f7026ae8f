"""The REST client of the Kubernetes API server: connections, timeouts, error translation and watches."""

from __future__ import annotations

import contextlib
import datetime
import json
import random
import re
import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any
from urllib.parse import quote, urlencode, urlsplit
from urllib.request import getproxies, proxy_bypass

import urllib3
from urllib3.util.ssl_ import ALPN_PROTOCOLS

from valkeyctl.dataplane.tls import load_pair
from valkeyctl.kube.errors import (
    ApiBusy,
    ApiConflict,
    ApiError,
    ApiForbidden,
    ApiInvalid,
    ApiNotFound,
    ApiUnreachable,
    KubeconfigError,
    KubeError,
)
from valkeyctl.kube.kubeconfig import Credential, Target, credentials_of, resolve
from valkeyctl.kube.labels import MANAGER

# ----------------------------------------------------------------------------------------------------------------------
# The connections to one API server: TLS, proxy, pool, and the memory of its silence.

SILENCE_KEPT_S = 3.0


class Link:
    """What the requests to one server share: credentials, connections, and the memory of its silence."""

    def __init__(self, target: Target) -> None:
        self.credentials = credentials_of(target)
        self._target = target
        self._lock = threading.Lock()
        self._pool: urllib3.PoolManager | None = None
        self._tls: ssl.SSLContext | None = None
        self._certificate: str | None = None
        self._silent_until = float("-inf")
        self._silence = ""

    def connections(self, credential: Credential) -> urllib3.PoolManager:
        """The pool; a new one where the certificate was renewed."""
        with self._lock:
            if self._pool is None or self._certificate != credential.cert_pem:
                self._tls = _tls_context(self._target, credential)
                self._certificate = credential.cert_pem
                self._pool = _pool(self._target, self._tls, proxy_of(self._target))
            return self._pool

    def tls(self) -> ssl.SSLContext | None:
        """The TLS settings of the pool."""
        self.connections(self.credentials.current())
        return self._tls

    def remember_silence(self, text: str) -> None:
        """Notes that the server did not answer just now."""
        self._silence, self._silent_until = text, time.monotonic() + SILENCE_KEPT_S

    def refuse_if_silent(self) -> None:
        """Raises ApiUnreachable where the server has just been silent."""
        if time.monotonic() < self._silent_until:
            raise ApiUnreachable(self._silence)


def proxy_of(target: Target) -> str | None:
    """The proxy on the way to a server, as the kubeconfig or the environment names it; None where kubectl uses none."""
    if target.proxy_url:
        return target.proxy_url
    parts = urlsplit(target.server)
    host, found = parts.hostname or "", getproxies()
    direct = _needs_no_proxy(host, found.get("no", "").split(",")) or proxy_bypass(host)
    return None if direct else found.get(parts.scheme)


def _needs_no_proxy(host: str, listed: Iterable[str]) -> bool:
    """What Go, and so kubectl, has beside Python's rules: this machine itself, and networks in `NO_PROXY`. Pure."""
    if host == "localhost":
        return True
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return address.is_loopback or any(address in network for network in _networks(listed))


def _networks(listed: Iterable[str]) -> Iterator[IPv4Network | IPv6Network]:
    for one in listed:
        with contextlib.suppress(ValueError):  # a name
            yield ip_network(one.strip(), strict=False)


class SteadyContext(ssl.SSLContext):
    """TLS settings that connections of several threads may share.

    urllib3 sets the application protocols anew for each connection. OpenSSL frees the former ones then, while another
    thread may just be copying them into its own connection, whose greeting the server can't decode ("decode error").
    Here they are set once; to set the same again does nothing.
    """

    _protocols: tuple[str, ...] | None = None

    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        """As the base class, but only where it changes something."""
        wanted = tuple(alpn_protocols)
        if wanted != self._protocols:
            super().set_alpn_protocols(wanted)
            self._protocols = wanted


def _tls_context(target: Target, credential: Credential) -> ssl.SSLContext | None:
    if urlsplit(target.server).scheme != "https":
        return None
    context = SteadyContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(ALPN_PROTOCOLS)
    if target.insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif target.ca_pem:
        # Only what the kubeconfig names is trusted: no environment variable, no system store widens or replaces it.
        try:
            context.load_verify_locations(cadata=target.ca_pem)
        except ssl.SSLError as error:
            raise KubeconfigError(f"{target.origin}: its certificate-authority is not a PEM certificate") from error
    else:
        context.load_default_certs()
    if credential.cert_pem and credential.key_pem:
        try:
            load_pair(context, credential.cert_pem, credential.key_pem)
        except OSError as error:
            raise KubeconfigError(f"{target.origin}: its client certificate and key do not fit together") from error
    return context


def _pool(target: Target, tls: ssl.SSLContext | None, proxy: str | None) -> urllib3.PoolManager:
    settings: dict[str, Any] = {"maxsize": 16, "num_pools": 2}
    if tls is not None:
        settings["ssl_context"] = tls
        if target.tls_server_name:
            settings["server_hostname"] = target.tls_server_name
        if target.insecure:
            settings["cert_reqs"] = "CERT_NONE"
            settings["assert_hostname"] = False
    return urllib3.ProxyManager(proxy, **settings) if proxy else urllib3.PoolManager(**settings)


# ----------------------------------------------------------------------------------------------------------------------
# The one way to the API server: JSON in and out, bounded in time, errors translated at this edge.
#
# Thin on purpose: the official client costs 0.6 s of import for a dozen requests (ADR 0001).

Object = dict[str, Any]

CONNECT_TIMEOUT_S = 5.0
READ_TIMEOUT_S = 10.0
PAGE = 500
METADATA_ONLY = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
_PAUSE_S = 0.25
_AT_ONCE_S = 1e-3
#: What to do about an API server's certificate, by what OpenSSL says of it.
_UNTRUSTED = (
    ("has expired", "Renew its certificate, or set this machine's clock, if that is fast."),
    ("not yet valid", "Set this machine's clock, if that is slow: the certificate is new."),
    ("mismatch", "Name a host that is in its certificate as the kubeconfig's server, or as its tls-server-name."),
    (
        "verify failed",
        "Its certificate does not fit the kubeconfig's certificate-authority. Is that of a former cluster?",
    ),
)


def connect(kubeconfig: str | None, context: str | None) -> Api:
    """An `Api` for a kubeconfig (contents, path, or None: ambient) and a context of it. Sends nothing yet."""
    return Api(resolve(kubeconfig or None, context or None))


def terminating(item: Object) -> bool:
    """Whether an object is being deleted: it is still there, for what has to end before it."""
    return bool(item["metadata"].get("deletionTimestamp"))


def age_s(at: object) -> float:
    """How long ago a time of the API server's was; 0 where it tells none."""
    try:
        return (datetime.datetime.now(tz=datetime.UTC) - datetime.datetime.fromisoformat(str(at))).total_seconds()
    except ValueError:
        return 0.0


def path_of(api_version: str, plural: str, namespace: str | None = None, name: str | None = None) -> str:
    """The path of an object, or of a collection where `name` is None."""
    root = f"/api/{api_version}" if "/" not in api_version else f"/apis/{api_version}"
    scope = f"/namespaces/{quote(namespace, safe='')}" if namespace else ""
    return f"{root}{scope}/{plural}" + (f"/{quote(name, safe='')}" if name else "")


class Stream:
    """An answer that is read while it comes. `close` may be called from another thread, and ends the reading."""

    def __init__(self, response: urllib3.BaseHTTPResponse) -> None:
        self._response = response

    def __iter__(self) -> Iterator[bytes]:
        return self._response.stream(1 << 16)

    def close(self) -> None:
        """Ends it. Idempotent, and never raises."""
        with contextlib.suppress(Exception):
            self._response.shutdown()


class Api:
    """Requests to one API server, as one user. Thread-safe; connections are pooled.

    `patience_s`: how long an unanswered or busy read is tried again before it counts as an error. Writes are sent once.
    Without patience, a server that has just been silent is not asked again for a moment: several callers that each
    waited for their own time-out would add up.
    """

    def __init__(
        self, target: Target, *, patience_s: float = 0.0, link: Link | None = None, answer_s: float | None = None
    ) -> None:
        self.target = target
        self.patience_s = patience_s
        self._link = link or Link(target)
        self._answer_s = answer_s

    def patient(self, patience_s: float) -> Api:
        """The same connections with another patience."""
        return Api(self.target, patience_s=patience_s, link=self._link, answer_s=self._answer_s)

    def hasty(self, answer_s: float) -> Api:
        """The same connections for who can't wait: each request is sent, and has so long to be answered, in seconds."""
        return Api(self.target, patience_s=_AT_ONCE_S, link=self._link, answer_s=answer_s)

    def __repr__(self) -> str:
        return f"Api({self.target.server}, {self.target.origin})"

    # --- verbs -----------------------------------------------------------------------------------------------------

    def get(self, path: str, query: Mapping[str, Any] | None = None) -> Object:
        """One object. Errors: ApiNotFound where it does not exist, else the tree in errors.py."""
        return self._read("GET", path, query, "application/json")

    def find(self, path: str) -> Object | None:
        """One object, or None where the API server says that there is none."""
        try:
            return self.get(path)
        except ApiNotFound:
            return None

    def items(self, path: str, query: Mapping[str, Any] | None = None, *, metadata_only: bool = False) -> list[Object]:
        """All objects of a collection, page by page. `metadata_only` spares their bodies."""
        return list(self._pages(path, query, METADATA_ONLY if metadata_only else "application/json"))

    def create(self, path: str, body: Object) -> Object:
        """Creates an object in a collection. Errors: ApiConflict where it exists."""
        return self._send("POST", path, body)

    def replace(self, path: str, body: Object) -> Object:
        """Replaces an object; with `metadata.resourceVersion` only if it did not change. Errors: ApiConflict."""
        return self._send("PUT", path, body)

    def merge(self, path: str, patch: Object) -> Object:
        """Merges a JSON patch (RFC 7396) into an object."""
        return self._send("PATCH", path, patch, "application/merge-patch+json")

    def apply(self, path: str, body: Object, *, manager: str = MANAGER) -> Object:
        """Makes an object, or brings the one that is there to these fields, by server-side apply. Idempotent.

        Who may `create` just this name may do it, unlike `create` here. What the same `manager` declared before, and
        nobody else does, goes. Errors: ApiConflict where somebody else has written one of the fields since; then
        nothing is changed.
        """
        return self._send(
            "PATCH", f"{path}?fieldManager={quote(manager, safe='')}", body, "application/apply-patch+yaml"
        )

    def delete(self, path: str, *, uid: str | None = None) -> bool:
        """Deletes an object, if given only that very one; False where there is none. Idempotent."""
        body: Object = {"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background"}
        try:
            self._send("DELETE", path, {**body, "preconditions": {"uid": uid}} if uid else body)
        except ApiNotFound:
            return False
        return True

    @contextlib.contextmanager
    def stream(self, path: str, query: Mapping[str, Any], *, silent_s: float) -> Generator[Stream]:
        """The body of an answer as it comes, over a connection of its own; closed at the end of the context.

        Ends after `silent_s` without a byte, as ApiUnreachable. Errors: the tree in errors.py, also in the middle.
        """
        where = f"{path}?{urlencode(query)}"
        waits = urllib3.Timeout(connect=CONNECT_TIMEOUT_S, read=silent_s)
        response = self._exchange("GET", where, None, {"Accept": "application/json"}, streamed=waits)
        try:
            if response.status == 401:
                self._link.credentials.renew()
            if response.status >= 400:
                raise self._refusal("GET", path, response)
            yield Stream(response)
        except urllib3.exceptions.HTTPError as error:
            raise ApiUnreachable(_unreachable(self.target, error)) from error
        finally:
            response.close()

    # --- for the websocket of a port-forward -------------------------------------------------------------------------

    def authorization(self) -> str | None:
        """The value of the Authorization header now."""
        return self._link.credentials.current().authorization

    def tls(self) -> ssl.SSLContext | None:
        """The TLS settings of a connection to the API server; None where that is plain HTTP."""
        return self._link.tls()

    def proxy(self) -> str | None:
        """The proxy on the way, as the kubeconfig or the environment names it."""
        return proxy_of(self.target)

    # --- within ------------------------------------------------------------------------------------------------------

    def _pages(self, path: str, query: Mapping[str, Any] | None, accept: str) -> Iterator[Object]:
        parameters: dict[str, Any] = {"limit": PAGE, **(query or {})}
        while True:
            page = self._read("GET", path, parameters, accept)
            yield from page.get("items") or []
            token = (page.get("metadata") or {}).get("continue")
            if not token:
                return
            parameters["continue"] = token

    def _read(self, method: str, path: str, query: Mapping[str, Any] | None, accept: str) -> Object:
        deadline = time.monotonic() + self.patience_s
        where = f"{path}?{urlencode(query)}" if query else path
        while True:
            try:
                return self._request(method, where, None, {"Accept": accept})
            except (ApiUnreachable, ApiBusy):
                if time.monotonic() >= deadline:
                    raise
            time.sleep(_PAUSE_S)

    def _send(self, method: str, path: str, body: Object, content: str = "application/json") -> Object:
        return self._request(method, path, body, {"Accept": "application/json", "Content-Type": content})

    def _request(self, method: str, path: str, body: Object | None, headers: dict[str, str]) -> Object:
        response = self._exchange(method, path, body, headers)
        if response.status == 401 and self._link.credentials.renew():
            response = self._exchange(method, path, body, headers)
        if response.status >= 400:
            raise self._refusal(method, path, response)
        try:
            return dict(json.loads(response.data or b"{}"))
        except ValueError as error:
            raise ApiUnreachable(
                f"{self.target.server} ({self.target.origin}) answered {method} {path} with something else than JSON; "
                "is it a Kubernetes API server?"
            ) from error

    def _exchange(
        self,
        method: str,
        path: str,
        body: Object | None,
        headers: dict[str, str],
        *,
        streamed: urllib3.Timeout | None = None,
    ) -> urllib3.BaseHTTPResponse:
        if self.patience_s <= 0:
            self._link.refuse_if_silent()
        credential = self._link.credentials.current()
        sent = {"User-Agent": "valkeyctl", **headers}
        if credential.authorization:
            sent["Authorization"] = credential.authorization
        try:
            return self._link.connections(credential).request(
                method,
                self.target.server + path,
                body=None if body is None else json.dumps(body).encode(),
                headers=sent,
                timeout=streamed or self._timeout(),
                preload_content=streamed is None,
                retries=False,
                redirect=False,
            )
        except urllib3.exceptions.HTTPError as error:
            text = _unreachable(self.target, error)
            if self._answer_s is None:  # Who can't wait has not waited long enough to speak for the others.
                self._link.remember_silence(text)
            raise ApiUnreachable(text) from error

    def _timeout(self) -> urllib3.Timeout:
        if self._answer_s is not None:
            return urllib3.Timeout(total=self._answer_s)
        return urllib3.Timeout(connect=CONNECT_TIMEOUT_S, read=READ_TIMEOUT_S)

    def _refusal(self, method: str, path: str, response: urllib3.BaseHTTPResponse) -> ApiError:
        try:
            status: dict[str, Any] = json.loads(response.data)
        except ValueError:
            status = {}
        reason = str(status.get("reason") or "")
        told = str(status.get("message") or response.data[:200].decode(errors="replace") or reason)
        # An eviction that is refused says only here which budget refuses it.
        causes = (status.get("details") or {}).get("causes") or [] if response.status == 429 else []
        told += "".join(f" {cause.get('message')}" for cause in causes if cause.get("message"))
        where = f"{method} {path.partition('?')[0]} ({self.target.origin})"
        code = response.status
        if code == 401:
            text = f"{where}: the API server does not accept the credentials: {told}"
            return ApiForbidden(
                text, status=code, reason=reason, server_message=told, remedy="Log in again, or mend the user entry."
            )
        if code == 403:
            return ApiForbidden(
                f"{where}: {told}",
                status=code,
                reason=reason,
                server_message=told,
                remedy="Grant this right to the user.",
            )
        kinds: dict[int, type[ApiError]] = {404: ApiNotFound, 409: ApiConflict, 400: ApiInvalid, 422: ApiInvalid}
        kind = kinds.get(code, ApiBusy if code == 429 or code >= 500 else ApiError)
        return kind(f"{where}: {told}", status=code, reason=reason, server_message=told)


def _unreachable(target: Target, error: urllib3.exceptions.HTTPError) -> str:
    where = f"the API server at {target.server} ({target.origin})"
    if isinstance(error, urllib3.exceptions.SSLError):
        todo = next((todo for words, todo in _UNTRUSTED if words in str(error)), "")
        return f"{where} is not trusted: {error}. {todo}".rstrip()
    # A refused connection is a kind of timeout to urllib3.
    refused = isinstance(error, urllib3.exceptions.NewConnectionError)
    if isinstance(error, urllib3.exceptions.TimeoutError) and not refused:
        within = f"within {CONNECT_TIMEOUT_S:.0f} to {READ_TIMEOUT_S:.0f} s"
        return f"{where} gave no answer {within}. Is the cluster up, and reachable from here (VPN, firewall, proxy)?"
    cause = re.sub(r"^\[Errno -?\d+\] ", "", str(error).rpartition(": ")[2] or str(error))
    return f"{where} cannot be reached: {cause}. Is the cluster up, and the right context chosen?"


# ----------------------------------------------------------------------------------------------------------------------
# Following one named object: told when it changes, over one long request instead of many short ones.
#
# Kubernetes grants `watch` by name where the request selects that very name, so it needs no `list`. Each request lasts
# some minutes, ends by itself, and goes on from the last resourceVersion; where the API server no longer has that, it
# tells the object as it is now.

#: How long one request lasts, in seconds; somewhere between, so that the agents' requests don't come all at once.
LASTS_S = (300, 600)
#: The API server says that it is still there about once a minute.
SILENT_S = 150.0
#: The pause after a failure, in seconds: the first, and the longest. It doubles in between.
PAUSE_S = (1.0, 30.0)
#: The pause after the API server refused: only a person changes that.
REFUSED_S = 60.0
_GONE = 410


class Follow:
    """Follows the object `name` of a collection (a path) until it is stopped. `run` is for a thread of its own.

    `seen` is called in that thread with the object as it is at the start and after every change, and with None when it
    was deleted; the same state may be told twice. `failed` is called with each error that ends a request early, and
    `well` when a request begins after that.
    """

    def __init__(
        self,
        api: Api,
        collection: str,
        name: str,
        *,
        seen: Callable[[Object | None], None],
        failed: Callable[[KubeError], None],
        well: Callable[[], None] = lambda: None,
        lasts_s: tuple[int, int] = LASTS_S,
        pause_s: tuple[float, float] = PAUSE_S,
    ) -> None:
        self._api, self._collection, self._name = api, collection, name
        self._seen, self._failed, self._well = seen, failed, well
        self._lasts_s, self._pause_s = lasts_s, pause_s
        self._version = ""
        self._stopped = threading.Event()
        self._stream: Stream | None = None
        self._failures = 0

    def run(self) -> None:
        """Follows until `stop`. Raises only what `seen` raises."""
        while not self._stopped.is_set():
            began_at = time.monotonic()
            try:
                self._request()
            except KubeError as error:
                if self._stopped.is_set():
                    return
                self._failures += 1
                self._failed(error)
                self._stopped.wait(self._pause(error))
            else:
                # Something on the way may end each request at once; it is not asked faster for that.
                self._stopped.wait(max(0.0, began_at + self._pause_s[0] - time.monotonic()))

    def stop(self) -> None:
        """Ends `run` soon. From any thread; idempotent."""
        self._stopped.set()
        stream = self._stream
        if stream is not None:
            stream.close()

    def _request(self) -> None:
        query: dict[str, Any] = {
            "watch": "true",
            "fieldSelector": f"metadata.name={self._name}",
            "allowWatchBookmarks": "true",
            "timeoutSeconds": random.randint(*self._lasts_s),  # noqa: S311 - no secret
        }
        if self._version:
            query["resourceVersion"] = self._version
        with self._api.stream(self._collection, query, silent_s=SILENT_S) as stream:
            self._stream = stream
            if self._failures:
                self._well()
            for event in _events(stream):
                if self._stopped.is_set():
                    return
                self._failures = 0
                if not self._take(event):
                    return

    def _take(self, event: Object) -> bool:
        """Whether the request goes on after an event."""
        kind, found = event.get("type"), event.get("object") or {}
        if kind == "ERROR":
            # Whatever it is, what is known is not to be relied on any more: the next request tells the object as it is.
            self._version = ""
            if int(found.get("code") or 0) == _GONE:
                return False
            text = f"the watch of {self._name} was ended: {found.get('message') or found.get('reason') or 'no reason'}"
            raise ApiError(text, status=int(found.get("code") or 0), reason=str(found.get("reason") or ""))
        self._version = str((found.get("metadata") or {}).get("resourceVersion") or self._version)
        if kind in ("ADDED", "MODIFIED"):
            self._seen(found)
        elif kind == "DELETED":
            self._seen(None)
        return True

    def _pause(self, error: KubeError) -> float:
        if isinstance(error, ApiError) and error.status == _GONE:
            self._version = ""
        if isinstance(error, ApiForbidden):
            return REFUSED_S
        first, longest = self._pause_s
        pause: float = min(longest, first * 2 ** min(self._failures - 1, 10))
        return pause * random.uniform(0.75, 1.25)  # noqa: S311 - no secret


def _events(stream: Stream) -> Iterator[Object]:
    """The events of a watch: one JSON object a line. Raises ApiUnreachable for what is none."""
    rest = b""
    for chunk in stream:
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            if not line.strip():
                continue
            try:
                yield dict(json.loads(line))
            except ValueError as error:
                raise ApiUnreachable("the watch told something else than JSON") from error
