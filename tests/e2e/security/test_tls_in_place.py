"""Enabling and disabling TLS on running instances of all three topologies, each time with one `pulumi up`."""

from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from tests.e2e.harness import probe, replication, replication_probe
from tests.e2e.harness.certificates import SECRET, TlsSecret
from tests.e2e.harness.client import Client, sentinels, service
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox, tiny
from valkeyctl.dataplane.model import DNS_CACHE_S
from valkeyctl.dataplane.wait import Poll

VOLUMES = {"persistence": {"size": "64Mi"}}
CONSENT = {"allowDowntime": True}
TLS = {"networking": {"tls": {"certificate": {"secretName": SECRET}}}}
SPECS = {
    "sessions": tiny(shards=2, **VOLUMES),
    # Without an AOF, the data survives only in the RDB files that the servers write when they stop.
    "cache": replication.small(
        replication.REPLICA, replicas=1, config={"appendonly": False, "save": "3600 1"}, **VOLUMES
    ),
    "orders": replication.small(replication.FAILOVER, replicas=1, **VOLUMES),
}


def retry_until_dns_expires(request: Callable[[], list[int]]) -> list[int]:
    """Retry a failing client, because DNS caches the absence or the former address of a Pod that has just started."""
    for _ in Poll("DNS caches", DNS_CACHE_S, 2):
        with suppress(AssertionError):
            return request()
    return request()


class Instances:
    """The three instances, a client of each with and without TLS, and the writes that they have acknowledged."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.kube, self.namespace, self.stack = sandbox.kube, sandbox.namespace, sandbox.stack()
        self.configure()
        self.stack.up()
        self.plain, self.secure = (
            {
                name: replication.client_of(sandbox, self.stack, instance=name, name=f"{name}-{suffix}", tls=secret)
                for name in SPECS
            }
            for suffix, secret in (("plain", None), ("secure", SECRET))
        )
        via_sentinels = sentinels("orders-sentinel", f"{self.namespace}.orders")
        self._hosts = {"sessions": "sessions", "cache": service("cache-rw"), "orders": via_sentinels}
        self._written = {
            name: retry_until_dns_expires(partial(self.plain[name].write, host, 500))
            for name, host in self._hosts.items()
        }

    def configure(self, **changes: Any) -> None:
        self.stack.configure({name: {**spec, **changes} for name, spec in SPECS.items()})

    @contextmanager
    def writing(self, clients: Mapping[str, Client]) -> Generator[None]:
        with ExitStack() as writers:
            records = {
                name: writers.enter_context(clients[name].writing(host, every_ms=50, max_gap_ms=None))
                for name, host in self._hosts.items()
            }
            yield
        for name, record in records.items():
            self._written[name] += record.acknowledged

    def assert_ready_with_all_writes(self, clients: Mapping[str, Client]) -> None:
        probe.assert_ready(self.kube, self.namespace, "sessions", shards=2)
        replication_probe.assert_ready(self.kube, self.namespace, "cache", 1)
        replication_probe.assert_ready(self.kube, self.namespace, "orders", 1, 3)
        for name, host in self._hosts.items():
            assert retry_until_dns_expires(partial(clients[name].lost, host, self._written[name])) == [], name


def kill_up_at(stack: Stack, mark: str) -> None:
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda text: text.startswith(mark))
    running.kill_all()
    stack.cancel()


def test_tls_is_enabled_and_disabled_in_one_update(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    TlsSecret(sandbox, kube, tmp_path, instances=list(SPECS))
    instances = Instances(sandbox)
    stack = instances.stack

    instances.configure(**TLS, **CONSENT)
    preview = stack.run("preview").log.diagnostics()
    assert preview.count("accept DOWNTIME") == len(SPECS)
    assert "to do: replace" not in preview

    with instances.writing(instances.plain):
        kill_up_at(stack, "say Downtime orders: paused writes")
        kill_up_at(stack, "end update StatefulSet sessions-s0")
        stack.up()
    instances.assert_ready_with_all_writes(instances.secure)

    # Disabling is reverted after the Pods have stopped, and then completed together with a new cluster domain.
    with instances.writing(instances.secure):
        instances.configure(**CONSENT)
        kill_up_at(stack, "end update Downtime orders")
        instances.configure(**TLS, **CONSENT)
        stack.up()
        instances.assert_ready_with_all_writes(instances.secure)
        instances.configure(**CONSENT, networking={"clusterDomain": "cluster.local"})
        stack.up()
    instances.assert_ready_with_all_writes(instances.plain)
    stack.run("preview", "--expect-no-changes")
