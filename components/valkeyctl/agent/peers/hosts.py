"""The addresses of a replication group's Pods, from the API server instead of DNS (ADR 13).

Servers and Sentinels know each other by the host names of their Pods. Many clusters cache those names for 30 s, and a
replaced Pod can be the primary much sooner. The agent therefore watches the EndpointSlices from which DNS answers. It
passes the addresses to its own lookups, to its server's `/etc/hosts`, and to the Sentinels.
"""

import math
import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.dns import DnsCache, Location, write_hosts
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.model import DNS_CACHE_S
from valkeyctl.kube.api.errors import ApiNotFoundError, KubeError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.watch import LabelSelector, ObjectWatch
from valkeyctl.kube.endpointslices import slice_path, withdraw_former_address
from valkeyctl.kube.labels import SERVICE_LABEL, monitored_name

RETRY_S = 1.0
"""Seconds before the addresses are sent again to a Sentinel that has not accepted them."""
API_TIMEOUT_S = 5.0
SENTINEL_TIMEOUT_S = 1.0


def pod_endpoints(slices: Iterable[Object], domains: Mapping[str, str]) -> dict[str, Object]:
    """Return the endpoint of each host name in the EndpointSlices of headless Services. Pure.

    `domains` maps a Service to its DNS name.
    """
    endpoints: dict[str, Object] = {}
    for endpoint_slice in slices:
        domain = domains.get(endpoint_slice["metadata"]["labels"][SERVICE_LABEL])
        if not domain:
            continue
        for endpoint in endpoint_slice.get("endpoints") or ():
            if hostname := endpoint.get("hostname"):
                endpoints[f"{hostname}.{domain}"] = endpoint
    return endpoints


class HostSync:
    """The loop that distributes the addresses.

    They are never older than a cached DNS answer can be. The loop reads them that often even if its watch is silent,
    and leaves the names to DNS once it has failed for that long.
    """

    def __init__(self, local: LocalMember, dns: DnsCache) -> None:
        self._local = local
        self._env = local.environment
        self._dns = dns
        domains = (self._env.domain, *(sentinel.host.partition(".")[2] for sentinel in self._env.sentinels))
        self._domains = {domain.partition(".")[0]: domain for domain in domains}
        self._selector = LabelSelector(f"{SERVICE_LABEL} in ({','.join(self._domains)})")
        self._changed = threading.Event()
        self._read_at = -math.inf
        self._attempted_at = -math.inf
        self._added_at = -math.inf
        self._uninformed: list[str] = []
        """The Sentinels that lack an address which was added at `_added_at`."""

    def run(self, worker: Worker) -> None:
        """Read and distribute the addresses until the agent stops."""
        is_withdrawn = False
        while worker.keep_running():
            if self._changed.is_set() or time.monotonic() - self._attempted_at >= DNS_CACHE_S / 2:
                self._changed.clear()
                self._refresh()
            if time.monotonic() - self._added_at < DNS_CACHE_S:
                self._uninformed = [host for host in self._uninformed if not self._inform(host)]
            is_withdrawn = is_withdrawn or self._withdraw_former_address()
            self._changed.wait(RETRY_S)

    def _withdraw_former_address(self) -> bool:
        """Remove this Pod's former address from `-rw` and `-ro` before its server is up. Return whether that worked."""
        with suppress(KubeError):
            api = self._local.api().with_timeout(API_TIMEOUT_S)
            env = self._env
            with suppress(ApiNotFoundError):  # A new instance has no slices yet.
                withdraw_former_address(api, env.namespace, env.instance, env.endpoint)
            return True
        return False

    def _refresh(self) -> None:
        now = time.monotonic()
        self._attempted_at = now
        try:
            api = self._local.api().with_timeout(API_TIMEOUT_S)
            slices = api.items(slice_path(self._env.namespace), {"labelSelector": self._selector})
        except KubeError as error:
            if now - self._read_at < DNS_CACHE_S:
                return
            self._local.log.warning("hosts", f"using DNS for the other Pods' addresses: {error.problem}")
            slices = []
        else:
            if self._read_at == -math.inf:
                self._start_watch()
            self._read_at = now
        slices = [one for one in slices if one["addressType"] == self._env.ip_family]
        endpoints = pod_endpoints(slices, self._domains)
        addresses = {host: endpoint["addresses"][0] for host, endpoint in endpoints.items()}
        if endpoints:
            self._dns.locations = {
                host: Location(endpoint.get("nodeName", ""), endpoint.get("zone", ""))
                for host, endpoint in endpoints.items()
            }
        if not addresses.items() <= self._dns.published.items():
            self._added_at = now
            self._uninformed = [host for host in addresses if host.partition(".")[2] != self._env.domain]
        self._dns.published = addresses
        write_hosts(self._env, addresses if slices else None)

    def _inform(self, sentinel: str) -> bool:
        """Store the addresses in a Sentinel's configuration file, until DNS has them. Return whether it responded.

        `sentinel_names.sh` reads that file. A Sentinel saves no arbitrary data, so the addresses are the key patterns
        of a disabled user (ADR 16).
        """
        env = self._env
        addresses = self._dns.published
        expires = int(time.time()) + 2 * DNS_CACHE_S
        patterns = (f"~{host}={address}={expires}" for host, address in addresses.items())
        store = ("ACL", "SETUSER", f"_addresses.{monitored_name(env.instance, env.namespace)}", "reset", *patterns)
        try:
            passwords = [(env.sentinel_secret / OPERATOR).read_bytes()]
            tls = tls_handshake(env, sentinel)
            at = self._dns.resolve(sentinel), env.sentinels[0].port
            with connect_authenticated(*at, passwords, SENTINEL_TIMEOUT_S, tls=tls) as link:
                link.execute(store, ("SENTINEL", "FLUSHCONFIG"))
        except OSError, MalformedReplyError:
            return False
        return True

    def _start_watch(self) -> None:
        ObjectWatch(
            self._local.api(),
            slice_path(self._env.namespace),
            self._selector,
            on_change=lambda _slice: self._changed.set(),
            on_error=lambda _error: None,  # `_refresh` logs the cause.
        ).start()
