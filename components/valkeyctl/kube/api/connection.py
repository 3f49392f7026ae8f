"""Connections to one API server: TLS, proxy, connection pool and fail-fast state."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any, cast
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

import urllib3
from urllib3.connection import HTTPConnection, port_by_scheme
from urllib3.util import parse_url
from urllib3.util.ssl_ import ALPN_PROTOCOLS

from valkeyctl.dataplane.connection.tls import load_pair
from valkeyctl.kube.api.credentials import Credential, credentials_of
from valkeyctl.kube.api.errors import ApiUnreachableError, KubeconfigError
from valkeyctl.kube.api.kubeconfig import ApiTarget

FAIL_FAST_S = 3.0
_SOCKS_SCHEMES = ("socks5", "socks5h")
_COLLECTION = re.compile(r"[^?]*?/namespaces/[^/?]+/[^/?]+")


class ApiConnection:
    """The state shared by all requests to one API server: credentials, connection pool and fail-fast state.

    Attributes:
        is_starved: Whether a request was throttled for its whole wait, and none has been admitted since.
    """

    def __init__(self, target: ApiTarget) -> None:
        self.credentials = credentials_of(target)
        self.is_starved = False
        self._target = target
        self._lock = threading.Lock()
        self._pool: urllib3.PoolManager | None = None
        self._certificate: str | None = None
        self._unreachable_until = float("-inf")
        self._last_error: ApiUnreachableError | None = None
        self._written_at: dict[str, float] = {}

    def connections(self, credential: Credential) -> urllib3.PoolManager:
        """Return the connection pool. Creates a new one if the client certificate has changed."""
        with self._lock:
            if self._pool is None or self._certificate != credential.cert_pem:
                self._pool = _pool(self._target, credential)
                self._certificate = credential.cert_pem
            return self._pool

    def open_socket(self, credential: Credential, timeout_s: float, options: Iterable[object]) -> socket.socket:
        """Connect with the pool's proxy and TLS settings and the socket `options`. The caller owns the socket.

        Through an `https://` proxy, the result is urllib3's `SSLTransport`. Raises OSError, or an error of urllib3 or
        `http.client`.
        """
        server = parse_url(self._target.server)
        pool = self.connections(credential).connection_from_url(server.url)
        first_hop = pool.proxy or pool
        settings: dict[str, Any] = {**pool.conn_kw, "timeout": timeout_s, "socket_options": options}
        connection = cast(
            "HTTPConnection", pool.ConnectionCls(host=first_hop.host or "", port=first_hop.port, **settings)
        )
        if pool.proxy:
            port = server.port or port_by_scheme[server.scheme or ""]
            connection.set_tunnel(server.host or "", port, pool.proxy_headers, pool.proxy.scheme or "")
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(connection.close)
            connection.connect()
            on_failure.pop_all()
        return cast("socket.socket", connection.sock)

    def record_write(self, path: str) -> None:
        """Record that a request that may have changed the object at `path` has just ended."""
        if collection := _COLLECTION.match(path):
            with self._lock:
                self._written_at[collection[0]] = time.monotonic()

    def written_at(self, collection: str) -> float:
        """Return the monotonic time of the last write under the path of a namespaced collection, or minus infinity."""
        return self._written_at.get(collection, float("-inf"))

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
    if proxy and (scheme := urlsplit(proxy).scheme) not in ("http", "https", *_SOCKS_SCHEMES):
        raise KubeconfigError(
            f"{target.origin}: the proxy scheme '{scheme}' is not supported",
            remedy="Start `proxy-url`, or the proxy variable, with http://, https:// or socks5://.",
        )
    return proxy


def _proxy_from_environment(server: str) -> str | None:
    if not any(name.lower().endswith("_proxy") for name in os.environ):
        return None  # Unlike kubectl, `getproxies` would fall back to the system settings of macOS and Windows.
    parts = urlsplit(server)
    host = parts.hostname or ""
    proxies = getproxies()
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


def _tls_context(target: ApiTarget, credential: Credential) -> ssl.SSLContext:
    context = ThreadSafeSslContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(ALPN_PROTOCOLS)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # As for kubectl, an intermediate CA is sufficient.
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


def _pool(target: ApiTarget, credential: Credential) -> urllib3.PoolManager:
    settings: dict[str, Any] = {"maxsize": 32, "num_pools": 2}
    if urlsplit(target.server).scheme == "https":
        settings["ssl_context"] = _tls_context(target, credential)
        if target.tls_server_name:
            settings["server_hostname"] = target.tls_server_name
        if target.insecure:
            settings["cert_reqs"] = "CERT_NONE"
            settings["assert_hostname"] = False
    if not (proxy := proxy_of(target)):
        return urllib3.PoolManager(**settings)
    url = urlsplit(proxy)
    username = unquote(url.username or "")
    password = unquote(url.password or "")
    if url.scheme in _SOCKS_SCHEMES:
        from urllib3.contrib.socks import SOCKSProxyManager  # noqa: PLC0415 - agents do not have PySocks

        # As for kubectl, the proxy resolves the server's name.
        return SOCKSProxyManager(url._replace(scheme="socks5h").geturl(), username, password, **settings)
    if url.scheme == "https":
        # The proxy gets no client certificate, and may have its own from the cluster's CA or one of the system's.
        context = _tls_context(target, Credential())
        settings["proxy_ssl_context"] = context
        context.load_default_certs()
    headers = urllib3.make_headers(proxy_basic_auth=f"{username}:{password}") if username else None
    return urllib3.ProxyManager(proxy, proxy_headers=headers, **settings)
