"""The REST client of the Kubernetes API server: connections, timeouts, error translation and watches."""

from __future__ import annotations

import contextlib
import datetime
import functools
import json
import random
import re
import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any
from urllib.parse import quote, unquote, urlencode, urlsplit
from urllib.request import getproxies, proxy_bypass

import urllib3
from urllib3.util.ssl_ import ALPN_PROTOCOLS

from valkeyctl.dataplane.connection.tls import load_pair
from valkeyctl.kube.api.errors import (
    ApiBusyError,
    ApiConflictError,
    ApiError,
    ApiForbiddenError,
    ApiInvalidError,
    ApiNotFoundError,
    ApiUnreachableError,
    KubeconfigError,
    KubeError,
)
from valkeyctl.kube.api.kubeconfig import ApiTarget, Credential, credentials_of, resolve
from valkeyctl.kube.labels import MANAGER

# ----------------------------------------------------------------------------------------------------------------------
# Connections to one API server: TLS, proxy, connection pool and fail-fast state.

FAIL_FAST_S = 3.0
SOCKS_SCHEMES = ("socks5", "socks5h")


class ApiConnection:
    """The state shared by all requests to one API server: credentials, connection pool and fail-fast state."""

    def __init__(self, target: ApiTarget) -> None:
        self.credentials = credentials_of(target)
        self._target = target
        self._lock = threading.Lock()
        self._pool: urllib3.PoolManager | None = None
        self._tls: ssl.SSLContext | None = None
        self._certificate: str | None = None
        self._unreachable_until = float("-inf")
        self._last_error: ApiUnreachableError | None = None

    def connections(self, credential: Credential) -> urllib3.PoolManager:
        """Return the connection pool. Creates a new one if the client certificate has changed."""
        with self._lock:
            if self._pool is None or self._certificate != credential.cert_pem:
                self._tls = _tls_context(self._target, credential)
                self._certificate = credential.cert_pem
                self._pool = _pool(self._target, self._tls, proxy_of(self._target))
            return self._pool

    def tls(self) -> ssl.SSLContext | None:
        """Return the pool's TLS context, or None for plain HTTP."""
        self.connections(self.credentials.current())
        return self._tls

    def mark_unreachable(self, error: ApiUnreachableError) -> None:
        """Record that the server is unreachable, so that `fail_fast` repeats `error` for `FAIL_FAST_S` seconds."""
        self._last_error, self._unreachable_until = error, time.monotonic() + FAIL_FAST_S

    def fail_fast(self) -> None:
        """Raise ApiUnreachableError if the server was unreachable within the last `FAIL_FAST_S` seconds."""
        error = self._last_error
        if error is not None and time.monotonic() < self._unreachable_until:
            raise ApiUnreachableError(error.what, cause=error.cause, remedy=error.remedy)


def proxy_of(target: ApiTarget) -> str | None:
    """Return the proxy URL from the kubeconfig or the environment, or None if kubectl would connect directly.

    Raises KubeconfigError if its scheme is not supported.
    """
    proxy = target.proxy_url or _proxy_from_environment(target.server)
    if proxy and (scheme := urlsplit(proxy).scheme) not in ("http", "https", *SOCKS_SCHEMES):
        raise KubeconfigError(
            f"{target.origin}: the proxy scheme '{scheme}' is not supported",
            remedy="Start `proxy-url`, or the proxy variable, with http://, https:// or socks5://.",
        )
    return proxy


def _proxy_from_environment(server: str) -> str | None:
    parts = urlsplit(server)
    host, proxies = parts.hostname or "", getproxies()
    proxy = proxies.get(parts.scheme)
    if not proxy or _needs_no_proxy(host, proxies.get("no", "").split(",")) or proxy_bypass(host):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _needs_no_proxy(host: str, no_proxy: Iterable[str]) -> bool:
    """Apply the proxy exemptions that Go (and so kubectl) has and Python lacks: loopback and CIDRs in `NO_PROXY`."""
    if host == "localhost":
        return True
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return address.is_loopback or any(address in network for network in _networks(no_proxy))


def _networks(no_proxy: Iterable[str]) -> Iterator[IPv4Network | IPv6Network]:
    for entry in no_proxy:
        with contextlib.suppress(ValueError):  # Skip host names.
            yield ip_network(entry.strip(), strict=False)


class ThreadSafeSslContext(ssl.SSLContext):
    """An SSLContext that is safe to share between threads under urllib3.

    urllib3 sets the ALPN protocols for every connection. OpenSSL then frees the previous list, which another thread may
    be copying into its own connection. The server rejects the resulting ClientHello with "decode error". This class
    makes setting the same protocols again a no-op.
    """

    _protocols: tuple[str, ...] | None = None

    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        """Set the ALPN protocols, unless they are unchanged."""
        wanted = tuple(alpn_protocols)
        if wanted != self._protocols:
            super().set_alpn_protocols(wanted)
            self._protocols = wanted


def _tls_context(target: ApiTarget, credential: Credential) -> ssl.SSLContext | None:
    if urlsplit(target.server).scheme != "https":
        return None
    context = ThreadSafeSslContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(ALPN_PROTOCOLS)
    if target.insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif target.ca_pem:
        # Trust only the kubeconfig's CA. Neither environment variables nor the system store may extend or replace it.
        try:
            context.load_verify_locations(cadata=target.ca_pem)
        except ssl.SSLError as error:
            raise KubeconfigError(f"{target.origin}: certificate-authority is not a PEM certificate") from error
    else:
        context.load_default_certs()
    if credential.cert_pem and credential.key_pem:
        try:
            load_pair(context, credential.cert_pem, credential.key_pem)
        except OSError as error:
            raise KubeconfigError(f"{target.origin}: the client certificate and key do not match") from error
    return context


@functools.cache
def proxy_tls_context(ca_pem: str | None, *, insecure: bool) -> ssl.SSLContext:
    """Return the TLS context for an `https://` proxy. It trusts the system's CAs and the cluster's."""
    context = ThreadSafeSslContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(ALPN_PROTOCOLS)
    context.load_default_certs()
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif ca_pem:
        context.load_verify_locations(cadata=ca_pem)
    return context


def _pool(target: ApiTarget, tls: ssl.SSLContext | None, proxy: str | None) -> urllib3.PoolManager:
    settings: dict[str, Any] = {"maxsize": 16, "num_pools": 2}
    if tls is not None:
        settings["ssl_context"] = tls
        if target.tls_server_name:
            settings["server_hostname"] = target.tls_server_name
        if target.insecure:
            settings["cert_reqs"] = "CERT_NONE"
            settings["assert_hostname"] = False
    if not proxy:
        return urllib3.PoolManager(**settings)
    url = urlsplit(proxy)
    username, password = unquote(url.username or ""), unquote(url.password or "")
    if url.scheme in SOCKS_SCHEMES:
        from urllib3.contrib.socks import SOCKSProxyManager  # noqa: PLC0415 - agents do not have PySocks

        # As for kubectl, the proxy resolves the server's name.
        return SOCKSProxyManager(url._replace(scheme="socks5h").geturl(), username, password, **settings)
    if url.scheme == "https":
        settings["proxy_ssl_context"] = proxy_tls_context(target.ca_pem, insecure=target.insecure)
    headers = urllib3.make_headers(proxy_basic_auth=f"{username}:{password}") if username else None
    return urllib3.ProxyManager(proxy, proxy_headers=headers, **settings)


# ----------------------------------------------------------------------------------------------------------------------
# JSON requests to the API server, with timeouts and typed errors.
#
# The client is deliberately minimal: importing the official one takes 0.6 s, for about a dozen requests (ADR 0001).

Object = dict[str, Any]

CONNECT_TIMEOUT_S = 5.0
READ_TIMEOUT_S = 10.0
PAGE_SIZE = 500
METADATA_ONLY = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
_RETRY_INTERVAL_S = 0.25
_NO_RETRY_S = 1e-3
#: Remedies for a rejected API server certificate, by substring of the OpenSSL error.
_TLS_REMEDIES = (
    ("has expired", "Renew the API server's certificate, or correct this machine's clock."),
    ("not yet valid", "Correct this machine's clock, which may be behind."),
    ("mismatch", "Set `server` or `tls-server-name` in the kubeconfig to a name that the certificate covers."),
    ("verify failed", "Update `certificate-authority` in the kubeconfig; it may belong to a previous cluster."),
)


def connect(kubeconfig: str | None, context: str | None) -> Api:
    """Create an `Api` from a kubeconfig (contents, path, or None for the default) and a context. Sends no request."""
    return Api(resolve(kubeconfig or None, context or None))


def terminating(item: Object) -> bool:
    """Return whether the object has a `deletionTimestamp`."""
    return bool(item["metadata"].get("deletionTimestamp"))


def age_s(at: object) -> float:
    """Return the seconds elapsed since an API timestamp, or 0 if it is missing or invalid."""
    try:
        return (datetime.datetime.now(tz=datetime.UTC) - datetime.datetime.fromisoformat(str(at))).total_seconds()
    except ValueError:
        return 0.0


def path_of(api_version: str, plural: str, namespace: str | None = None, name: str | None = None) -> str:
    """Return the API path of an object, or of its collection if `name` is None."""
    root = f"/api/{api_version}" if "/" not in api_version else f"/apis/{api_version}"
    scope = f"/namespaces/{quote(namespace, safe='')}" if namespace else ""
    return f"{root}{scope}/{plural}" + (f"/{quote(name, safe='')}" if name else "")


class ResponseStream:
    """A streamed response body. Another thread may call `close` to interrupt a read."""

    def __init__(self, response: urllib3.BaseHTTPResponse) -> None:
        self._response = response

    def lines(self) -> Iterator[bytes]:
        """Yield each complete line as it arrives, without the newline."""
        rest = b""
        for chunk in self._response.stream(1 << 16):
            *lines, rest = (rest + chunk).split(b"\n")
            yield from lines

    def close(self) -> None:
        """Shut down the stream. Idempotent, and never raises."""
        with contextlib.suppress(Exception):
            self._response.shutdown()


class Api:
    """A thread-safe client for one API server and one user, with pooled connections.

    A read that raises ApiUnreachableError or ApiBusyError is retried for `retry_s` seconds. Writes are not retried,
    except once after a 401 if the credentials can be refreshed. With `retry_s` 0, requests fail immediately for a short
    time after the server was unreachable, so that the timeouts of consecutive callers do not add up.

    All request methods raise the errors in `kube.errors`.
    """

    def __init__(
        self,
        target: ApiTarget,
        *,
        retry_s: float = 0.0,
        connection: ApiConnection | None = None,
        timeout_s: float | None = None,
    ) -> None:
        self.target = target
        self.retry_s = retry_s
        self._link = connection or ApiConnection(target)
        self._request_timeout_s = timeout_s

    def with_retries(self, retry_s: float) -> Api:
        """Return a client that shares these connections and retries reads for `retry_s` seconds."""
        return Api(self.target, retry_s=retry_s, connection=self._link, timeout_s=self._request_timeout_s)

    def with_timeout(self, timeout_s: float) -> Api:
        """Return a client that shares these connections, never fails fast, and times out after `timeout_s` seconds."""
        return Api(self.target, retry_s=_NO_RETRY_S, connection=self._link, timeout_s=timeout_s)

    def __repr__(self) -> str:
        return f"Api({self.target.server}, {self.target.origin})"

    # --- Requests ----------------------------------------------------------------------------------------------------

    def get(self, path: str, query: Mapping[str, Any] | None = None) -> Object:
        """Read one object. Raises ApiNotFoundError if it does not exist."""
        return self._read("GET", path, query, "application/json")

    def find(self, path: str) -> Object | None:
        """Read one object. Returns None if the API server responds with 404."""
        try:
            return self.get(path)
        except ApiNotFoundError:
            return None

    def items(self, path: str, query: Mapping[str, Any] | None = None, *, metadata_only: bool = False) -> list[Object]:
        """List all objects of a collection, following pagination. `metadata_only` fetches only their metadata."""
        return list(self._pages(path, query, METADATA_ONLY if metadata_only else "application/json"))

    def create(self, path: str, body: Object) -> Object:
        """Create an object in a collection. Raises ApiConflictError if it already exists."""
        return self._send("POST", path, body)

    def replace(self, path: str, body: Object) -> Object:
        """Replace an object. Raises ApiConflictError if `body` has an outdated `metadata.resourceVersion`."""
        return self._send("PUT", path, body)

    def merge(self, path: str, patch: Object) -> Object:
        """Apply a JSON merge patch (RFC 7396) to an object."""
        return self._send("PATCH", path, patch, "application/merge-patch+json")

    def apply(self, path: str, body: Object, *, manager: str = MANAGER) -> Object:
        """Create or update an object with server-side apply. Idempotent.

        Unlike `create`, this works with an RBAC `create` rule that is restricted by `resourceNames`. Fields that only
        `manager` owned and that `body` omits are removed. Raises ApiConflictError, and changes nothing, if another
        field manager has changed one of the fields.
        """
        return self._send(
            "PATCH", f"{path}?fieldManager={quote(manager, safe='')}", body, "application/apply-patch+yaml"
        )

    def delete(self, path: str, *, uid: str | None = None) -> bool:
        """Delete an object, only if it has `uid` when that is given. Returns False if it does not exist. Idempotent."""
        body: Object = {"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background"}
        try:
            self._send("DELETE", path, {**body, "preconditions": {"uid": uid}} if uid else body)
        except ApiNotFoundError:
            return False
        return True

    @contextlib.contextmanager
    def stream(self, path: str, query: Mapping[str, Any], *, read_timeout_s: float) -> Generator[ResponseStream]:
        """Yield the body of a GET response as a stream on a dedicated connection, which is closed after the block.

        Raises ApiUnreachableError if no data arrives for `read_timeout_s` seconds. Errors can also be raised while
        reading.
        """
        url = f"{path}?{urlencode(query)}"
        timeout = urllib3.Timeout(connect=CONNECT_TIMEOUT_S, read=read_timeout_s)
        response = self._exchange("GET", url, None, {"Accept": "application/json"}, streamed=timeout)
        try:
            if response.status == 401:
                self._link.credentials.renew()
            if response.status >= 400:
                raise self._response_error("GET", path, response)
            yield ResponseStream(response)
        except urllib3.exceptions.HTTPError as error:
            raise _unreachable(self.target, error, timeout) from error
        finally:
            response.close()

    # --- Connection settings for port-forward WebSockets -------------------------------------------------------------

    def authorization(self) -> str | None:
        """Return the current value of the Authorization header, if any."""
        return self._link.credentials.current().authorization

    def tls(self) -> ssl.SSLContext | None:
        """Return the TLS context for connections to the API server, or None for plain HTTP."""
        return self._link.tls()

    def proxy(self) -> str | None:
        """Return the proxy URL from the kubeconfig or the environment, if any."""
        return proxy_of(self.target)

    # --- Internals ---------------------------------------------------------------------------------------------------

    def _pages(self, path: str, query: Mapping[str, Any] | None, accept: str) -> Iterator[Object]:
        parameters: dict[str, Any] = {"limit": PAGE_SIZE, **(query or {})}
        while True:
            page = self._read("GET", path, parameters, accept)
            yield from page.get("items") or []
            token = (page.get("metadata") or {}).get("continue")
            if not token:
                return
            parameters["continue"] = token

    def _read(self, method: str, path: str, query: Mapping[str, Any] | None, accept: str) -> Object:
        deadline = time.monotonic() + self.retry_s
        url = f"{path}?{urlencode(query)}" if query else path
        while True:
            try:
                return self._request(method, url, None, {"Accept": accept})
            except (ApiUnreachableError, ApiBusyError):
                if time.monotonic() >= deadline:
                    raise
            time.sleep(_RETRY_INTERVAL_S)

    def _send(self, method: str, path: str, body: Object, content: str = "application/json") -> Object:
        return self._request(method, path, body, {"Accept": "application/json", "Content-Type": content})

    def _request(self, method: str, path: str, body: Object | None, headers: dict[str, str]) -> Object:
        response = self._exchange(method, path, body, headers)
        if response.status == 401 and self._link.credentials.renew():
            response = self._exchange(method, path, body, headers)
        if response.status >= 400:
            raise self._response_error(method, path, response)
        try:
            return dict(json.loads(response.data or b"{}"))
        except ValueError as error:
            raise ApiUnreachableError(
                f"the response of {self.target.server} ({self.target.origin}) to {method} {path} is not JSON",
                remedy="Check that `server` in the kubeconfig is a Kubernetes API server.",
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
        if self.retry_s <= 0:
            self._link.fail_fast()
        credential = self._link.credentials.current()
        request_headers = urllib3.HTTPHeaderDict({"User-Agent": "valkeyctl", **headers})
        request_headers.extend(self.target.impersonation_headers)
        if credential.authorization:
            request_headers["Authorization"] = credential.authorization
        timeout = streamed or self._timeout()
        try:
            return self._link.connections(credential).request(
                method,
                self.target.server + path,
                body=None if body is None else json.dumps(body).encode(),
                headers=request_headers,
                timeout=timeout,
                preload_content=streamed is None,
                retries=False,
                redirect=False,
            )
        except urllib3.exceptions.HTTPError as error:
            unreachable = _unreachable(self.target, error, timeout)
            if self._request_timeout_s is None:  # A short timeout does not prove that other requests would fail.
                self._link.mark_unreachable(unreachable)
            raise unreachable from error

    def _timeout(self) -> urllib3.Timeout:
        if self._request_timeout_s is not None:
            return urllib3.Timeout(total=self._request_timeout_s)
        return urllib3.Timeout(connect=CONNECT_TIMEOUT_S, read=READ_TIMEOUT_S)

    def _response_error(self, method: str, path: str, response: urllib3.BaseHTTPResponse) -> ApiError:
        try:
            status: dict[str, Any] = json.loads(response.data)
        except ValueError:
            status = {}
        reason = str(status.get("reason") or "")
        message = str(status.get("message") or response.data[:200].decode(errors="replace") or reason)
        # For a rejected eviction, only the causes name the PodDisruptionBudget.
        causes = (status.get("details") or {}).get("causes") or [] if response.status == 429 else []
        message += "".join(f" {cause.get('message')}" for cause in causes if cause.get("message"))
        request = f"{method} {path.partition('?')[0]} ({self.target.origin})"
        code = response.status
        kinds: dict[int, type[ApiError]] = {
            400: ApiInvalidError,
            401: ApiForbiddenError,
            403: ApiForbiddenError,
            404: ApiNotFoundError,
            409: ApiConflictError,
            422: ApiInvalidError,
            429: ApiBusyError,
        }
        kind = kinds.get(code, ApiBusyError if code >= 500 else ApiError)
        remedies = {
            401: "Log in again, or fix the user entry in the kubeconfig.",
            403: "Grant this permission to the user with RBAC.",
        }
        return kind(
            f"{request} {'was not authenticated' if code == 401 else 'failed'}",
            cause=message,
            remedy=remedies.get(code, ""),
            status=code,
            reason=reason,
            server_message=message,
        )


def _unreachable(
    target: ApiTarget, error: urllib3.exceptions.HTTPError, timeout: urllib3.Timeout
) -> ApiUnreachableError:
    """Translate the transport error of a request that was sent with `timeout`."""
    # The URL of the proxy may contain a password, so only its address is shown.
    route = f", through the proxy {urlsplit(proxy).netloc.rpartition('@')[2]}" if (proxy := proxy_of(target)) else ""
    server = f"the API server at {target.server} ({target.origin}{route})"
    if isinstance(error, urllib3.exceptions.SSLError):
        remedy = next((remedy for pattern, remedy in _TLS_REMEDIES if pattern in str(error)), "")
        return ApiUnreachableError(f"{server} is not trusted", cause=str(error), remedy=remedy)
    # In urllib3, NewConnectionError (such as a refused connection) is a subclass of TimeoutError.
    refused = isinstance(error, urllib3.exceptions.NewConnectionError)
    if isinstance(error, urllib3.exceptions.TimeoutError) and not refused:
        # urllib3 reports a timeout of the TLS handshake as a read timeout. Only its message has the value that applied.
        stated = re.search(r"timeout=(\d+(\.\d+)?)", str(error))
        timeout_s = timeout.total or (float(stated[1]) if stated else timeout.read_timeout)
        return ApiUnreachableError(
            f"{server} did not respond within {timeout_s:g} s",
            remedy="Check that the cluster is running and is reachable from this machine (VPN, firewall, proxy).",
        )
    return ApiUnreachableError(
        f"{server} cannot be reached",
        cause=re.sub(r"^\[Errno -?\d+\] ", "", str(error).rpartition(": ")[2] or str(error)),
        remedy="Check that the cluster is running and that the kubeconfig context is correct.",
    )


# ----------------------------------------------------------------------------------------------------------------------
# A watch on one named object.
#
# RBAC can grant `watch` on a single name if the request selects that name, so `list` is not needed. Each request ends
# after a few minutes, and the next one resumes from the last resourceVersion. If that version has expired, the watch
# restarts with the object's current state.

#: The range of a watch request's duration in seconds. Randomized so that agents do not all reconnect at once.
WATCH_DURATION_S = (300, 600)
#: The read timeout of a watch. The API server sends a bookmark about once a minute.
WATCH_READ_TIMEOUT_S = 150.0
#: The initial and maximum delay of the exponential backoff after a failure, in seconds.
WATCH_BACKOFF_S = (1.0, 30.0)
#: The delay after a 401 or 403, which usually needs an administrator to fix.
FORBIDDEN_BACKOFF_S = 60.0
_GONE = 410


class ObjectWatch:
    """A reconnecting watch on the object `name` under the API path `collection`. Call `run` in a dedicated thread.

    The callbacks run in that thread:

    - `on_change` receives the object initially and after every change, and None after a deletion. It may receive the
      same state twice.
    - `failed` receives each error that ends a request early.
    - `on_recovery` is called when a request is accepted after a failure.

    `access_pending` retries a forbidden request as soon as any other, for a permission that is about to be granted.
    """

    def __init__(
        self,
        api: Api,
        collection: str,
        name: str,
        *,
        on_change: Callable[[Object | None], None],
        on_error: Callable[[KubeError], None],
        on_recovery: Callable[[], None] = lambda: None,
        duration_s: tuple[int, int] = WATCH_DURATION_S,
        backoff_s: tuple[float, float] = WATCH_BACKOFF_S,
        access_pending: bool = False,
    ) -> None:
        self._api, self._collection, self._name = api, collection, name
        self._access_pending = access_pending
        self._on_change, self._on_error, self._on_recovery = on_change, on_error, on_recovery
        self._request_duration_s, self._backoff_range_s = duration_s, backoff_s
        self._version = ""
        self._stopped = threading.Event()
        self._stream: ResponseStream | None = None
        self._failures = 0

    def run(self) -> None:
        """Watch until `stop` is called. API errors go to `failed`; other exceptions from the callbacks propagate."""
        while not self._stopped.is_set():
            started_at = time.monotonic()
            try:
                self._request()
            except KubeError as error:
                if self._stopped.is_set():
                    return
                self._failures += 1
                self._on_error(error)
                self._stopped.wait(self._backoff_s(error))
            else:
                # Limit the request rate in case a proxy closes every request immediately.
                self._stopped.wait(max(0.0, started_at + self._backoff_range_s[0] - time.monotonic()))

    def stop(self) -> None:
        """Make `run` return soon. Thread-safe and idempotent."""
        self._stopped.set()
        stream = self._stream
        if stream is not None:
            stream.close()

    def _request(self) -> None:
        query: dict[str, Any] = {
            "watch": "true",
            "fieldSelector": f"metadata.name={self._name}",
            "allowWatchBookmarks": "true",
            "timeoutSeconds": random.randint(*self._request_duration_s),  # noqa: S311 - jitter, not cryptography
        }
        if self._version:
            query["resourceVersion"] = self._version
        with self._api.stream(self._collection, query, read_timeout_s=WATCH_READ_TIMEOUT_S) as stream:
            self._stream = stream
            if self._failures:
                self._on_recovery()
            for event in _events(stream):
                if self._stopped.is_set():
                    return
                self._failures = 0
                if not self._handle_event(event):
                    return

    def _handle_event(self, event: Object) -> bool:
        """Handle one watch event, and return whether to keep reading this request."""
        kind, payload = event.get("type"), event.get("object") or {}
        if kind == "ERROR":
            # After any error, the resourceVersion is unreliable. Without one, the next request sends the current state.
            self._version = ""
            if int(payload.get("code") or 0) == _GONE:
                return False
            raise ApiError(
                f"the API server ended the watch on {self._name}",
                cause=str(payload.get("message") or payload.get("reason") or ""),
                status=int(payload.get("code") or 0),
                reason=str(payload.get("reason") or ""),
            )
        self._version = str((payload.get("metadata") or {}).get("resourceVersion") or self._version)
        if kind in ("ADDED", "MODIFIED"):
            self._on_change(payload)
        elif kind == "DELETED":
            self._on_change(None)
        return True

    def _backoff_s(self, error: KubeError) -> float:
        if isinstance(error, ApiError) and error.status == _GONE:
            self._version = ""
        if isinstance(error, ApiForbiddenError) and not self._access_pending:
            return FORBIDDEN_BACKOFF_S
        first, longest = self._backoff_range_s
        delay: float = min(longest, first * 2 ** min(self._failures - 1, 10))
        return delay * random.uniform(0.75, 1.25)  # noqa: S311 - jitter, not cryptography


def _events(stream: ResponseStream) -> Iterator[Object]:
    """Yield the events of a watch, one JSON object per line. Raises ApiUnreachableError for invalid JSON."""
    for line in stream.lines():
        if not line.strip():
            continue
        try:
            yield dict(json.loads(line))
        except ValueError as error:
            raise ApiUnreachableError("the API server sent a watch event that is not JSON") from error
