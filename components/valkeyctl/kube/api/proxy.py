"""The choice of a proxy, by the rules of Go's `golang.org/x/net/http/httpproxy`, which kubectl and the provider use.

Python's `urllib` prefers the lowercase variables, reads the system's settings, and matches `NO_PROXY` differently.
"""

import os
import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import urlsplit

from urllib3.connection import port_by_scheme

from valkeyctl.kube.api.errors import KubeconfigError
from valkeyctl.kube.api.kubeconfig import ApiTarget, is_loopback

SOCKS_SCHEMES = ("socks5", "socks5h")
_WITH_PORT = re.compile(r"(?:\[(?P<ipv6>.+)\]|(?P<host>[^:]+)):(?P<port>\d*)")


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
    url = urlsplit(server)
    proxy = _variable(f"{url.scheme}_proxy")
    host = url.hostname or ""
    if not proxy or is_loopback(host):
        return None
    port = str(url.port or port_by_scheme.get(url.scheme))
    if any(_exempts(entry.strip(), host, port) for entry in _variable("no_proxy").lower().split(",")):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _variable(name: str) -> str:
    return os.environ.get(name.upper()) or os.environ.get(name, "")


def _exempts(entry: str, host: str, port: str) -> bool:
    """Return whether one entry of `NO_PROXY` covers the server.

    An entry is `*`, a CIDR, or an address or a domain with an optional port. A domain covers its subdomains, and also
    itself unless it starts with `.` or `*.`.
    """
    if entry == "*":
        return True
    address = _address_of(host)
    if "/" in entry:
        return address is not None and _is_in_network(address, entry)
    if parts := _WITH_PORT.fullmatch(entry):
        if parts["port"] not in ("", port):
            return False
        entry = parts["ipv6"] or parts["host"]
    if address is not None:
        return address == _address_of(entry)
    if entry.startswith((".", "*.")):
        return host.endswith(entry.removeprefix("*"))
    return bool(entry) and f".{host}".endswith(f".{entry}")


def _is_in_network(address: IPv4Address | IPv6Address, cidr: str) -> bool:
    try:
        return address in ip_network(cidr, strict=False)
    except ValueError:
        return False


def _address_of(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None
