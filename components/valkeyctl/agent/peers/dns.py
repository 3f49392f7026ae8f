"""Name resolution. Addresses are cached because DNS may fail with the same Kubernetes node as the primary."""

import contextlib
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from valkeyctl.agent.env import Environment
from valkeyctl.dataplane.model import MAX_REPLICAS, Member

NO_ADDRESS = "255.255.255.255"
"""The address of a member without a Pod. A connection to it fails at once; one to a former address can hang."""


def write_hosts(environment: Environment, addresses: Mapping[str, str] | None) -> None:
    """Write the server's `/etc/hosts`, with each member's entry in `addresses`. None leaves the members to DNS."""
    if environment.hosts_file is None:
        return
    hosts = [environment.host_of(Member(0, ordinal)) for ordinal in range(MAX_REPLICAS + 1)]
    lines = [] if addresses is None else [f"{addresses.get(host, NO_ADDRESS)} {host}\n" for host in hosts]
    content = "".join(lines).encode() + Path("/etc/hosts").read_bytes()
    # The server container mounts this inode, and must never find it empty. Padding replaces truncation.
    with environment.hosts_file.open("r+b") as file:
        previous = file.read()
        padded = content.ljust(len(previous), b"\n")
        if padded != previous:
            file.seek(0)
            file.write(padded)


@dataclass(frozen=True)
class Location:
    """The Kubernetes node of a Pod, and that node's zone or ""."""

    node: str
    zone: str = ""


class DnsCache:
    """A thread-safe cache of the last resolved IP address of each host. A failed lookup keeps the cached address.

    Attributes:
        published: The address of each Pod's host name according to the API server. It takes precedence over DNS,
            whose answers can be 30 s old.
        locations: Where each of those Pods ran when the API server last responded.
    """

    def __init__(self, domain: str = "", ip_family: str = "IPv4") -> None:
        """Create an empty cache. The hosts of `domain` resolve only in `ip_family`, and all others in either family."""
        self.published: Mapping[str, str] = {}
        self.locations: Mapping[str, Location] = {}
        self._domain = domain
        self._family = socket.AF_INET6 if ip_family == "IPv6" else socket.AF_INET
        self._resolved: dict[str, str] = {}
        self._resolving: set[str] = set()

    def cached(self, host: str) -> str | None:
        """Return the cached address of `host`, if any. Never blocks."""
        return self._resolved.get(host)

    def refresh(self, host: str) -> None:
        """Resolve `host` again, unless another thread is doing so. Blocks on DNS, and never raises."""
        if host in self._resolving and host not in self.published:
            return  # DNS can be very slow, and concurrent lookups do not help.
        self._resolving.add(host)
        try:
            with contextlib.suppress(OSError):
                self.resolve(host)
        finally:
            self._resolving.discard(host)

    def resolve(self, host: str) -> str:
        """Look up the address of `host`, and cache it. Blocks on DNS unless the host is published. Raises OSError."""
        family = self._family if host.partition(".")[2] == self._domain else socket.AF_UNSPEC
        address = self.published.get(host) or socket.getaddrinfo(host, None, family, socket.SOCK_STREAM)[0][4][0]
        self._resolved[host] = str(address)
        return str(address)
