"""Connection pools with the TLS and proxy settings of a kubeconfig."""

import ssl
from collections.abc import Iterable
from typing import Any
from urllib.parse import unquote, urlsplit

import urllib3
from urllib3.exceptions import InsecureRequestWarning
from urllib3.util.ssl_ import ALPN_PROTOCOLS
lazy import certifi  # Agents do not have it. They get the CA of their ServiceAccount.
lazy from urllib3.contrib.socks import SOCKSProxyManager  # Agents do not have PySocks.

from valkeyctl.dataplane.connection.tls import load_pair
from valkeyctl.kube.api.errors import KubeconfigError
from valkeyctl.kube.api.kubeconfig import ApiTarget
from valkeyctl.kube.api.proxy import SOCKS_SCHEMES, proxy_of

#: A certificate and its key, in PEM format.
ClientCertificate = tuple[str, str]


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


def _trust_public_authorities(context: ssl.SSLContext) -> None:
    """Trust the system's CAs. Add those of certifi if Python has no CA file, as python.org's build for macOS."""
    context.load_default_certs()
    if not ssl.get_default_verify_paths().cafile:
        context.load_verify_locations(certifi.where())


def _tls_context(target: ApiTarget, client: ClientCertificate | None) -> ssl.SSLContext:
    context = ThreadSafeSslContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(ALPN_PROTOCOLS)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # As for kubectl, an intermediate CA is sufficient.
    if target.insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif target.ca_pem:
        # Trust only the kubeconfig's CA. Neither environment variables nor the system store may extend or replace it.
        try:
            # `ssl` accepts only ASCII, also in the comments between the certificates of a bundle.
            context.load_verify_locations(cadata=target.ca_pem.encode("ascii", "replace").decode())
        except ssl.SSLError as error:
            raise KubeconfigError(f"{target.origin}: certificate-authority is not a PEM certificate") from error
    else:
        _trust_public_authorities(context)
    if client:
        try:
            load_pair(context, *client)
        except OSError as error:
            raise KubeconfigError(f"{target.origin}: the client certificate and key do not match") from error
    return context


def create_pool(target: ApiTarget, client: ClientCertificate | None = None) -> urllib3.PoolManager:
    """Return a pool with the target's TLS and proxy settings. Raises KubeconfigError if they are invalid."""
    settings: dict[str, Any] = {"maxsize": 32, "num_pools": 2}
    if urlsplit(target.server).scheme == "https":
        settings["ssl_context"] = _tls_context(target, client)
        if target.tls_server_name:
            settings["server_hostname"] = target.tls_server_name
        if target.insecure:
            settings["cert_reqs"] = "CERT_NONE"
            settings["assert_hostname"] = False
            urllib3.disable_warnings(InsecureRequestWarning)  # It would warn of every request, and kubectl of none.
    if not (proxy := proxy_of(target)):
        return urllib3.PoolManager(**settings)
    url = urlsplit(proxy)
    username = unquote(url.username or "")
    password = unquote(url.password or "")
    if url.scheme in SOCKS_SCHEMES:
        # As for kubectl, the proxy resolves the server's name.
        return SOCKSProxyManager(url._replace(scheme="socks5h").geturl(), username, password, **settings)
    if url.scheme == "https":
        # The proxy gets no client certificate, and may have its own from the cluster's CA or one of the system's.
        context = _tls_context(target, None)
        settings["proxy_ssl_context"] = context
        _trust_public_authorities(context)
    headers = urllib3.make_headers(proxy_basic_auth=f"{username}:{password}") if username else None
    return urllib3.ProxyManager(proxy, proxy_headers=headers, **settings)
