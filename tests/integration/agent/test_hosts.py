"""`HostSync`: the Pods' addresses reach the server's hosts file and a real Sentinel's, whatever DNS returns."""

import io
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.dataplane.servers import binary
from tests.integration.components.hosts_script import HostsScript
from tests.integration.components.sentinel_pod import HOST, NAME, SentinelPod, wait_until
from tests.unit.agent.fakes import fake_local, make_environment
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.log import Log
from valkeyctl.agent.peers import hosts
from valkeyctl.agent.peers.dns import NO_ADDRESS, DnsCache
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.model import Address
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.errors import ApiUnreachableError
from valkeyctl.kube.endpointslices import slice_path
from valkeyctl.kube.labels import SERVICE_LABEL

pytestmark = pytest.mark.core
PEER = HOST.format(1)


@dataclass
class Agent:
    """A running `HostSync`, with its API server, its server's hosts file and its one Sentinel."""

    fake: FakeApi
    hosts_file: Path
    sentinel: SentinelPod

    def publish(self, service: str, addresses: dict[str, str], family: str = "IPv4") -> None:
        endpoints = [{"hostname": name, "addresses": [address]} for name, address in addresses.items()]
        body = {"metadata": {"labels": {SERVICE_LABEL: service}}, "addressType": family, "endpoints": endpoints}
        self.fake.put(slice_path("data", f"{service}-x7k2p"), body)

    def await_peer(self, address: str | None) -> None:
        def entry() -> str | None:
            lines = self.hosts_file.read_text().splitlines()
            return next((line.split()[0] for line in lines if line.endswith(f" {PEER}")), None)

        wait_until(lambda: entry() == address, self.hosts_file.read_text)


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Iterator[Agent]:
    monkeypatch.setattr(hosts, "DNS_CACHE_S", getattr(request, "param", hosts.DNS_CACHE_S))
    created = Agent(FakeApi(), tmp_path / "server-hosts", SentinelPod(tmp_path / "sentinel", "9.1"))
    created.hosts_file.touch()
    environment = replace(
        make_environment(tmp_path),
        namespace="data",
        instance="sessions",
        host=HOST.format(0),
        hosts_file=created.hosts_file,
        sentinels=(Address(created.sentinel.host, created.sentinel.port),),
        sentinel_name=NAME,
        sentinel_secret=created.sentinel.folder / "secrets",
    )
    api, worker = connect(created.fake.kubeconfig, None), Worker(threading.Event())
    local = fake_local(environment=environment, api=lambda: api, log=Log(to=io.StringIO()))
    threading.Thread(target=hosts.HostSync(local, DnsCache()).run, args=(worker,), daemon=True).start()
    yield created
    worker.stopping.set()
    created.sentinel.stop()
    created.fake.close()


@pytest.mark.parametrize("agent", [2], indirect=True)
def test_server_follows_the_pods_and_uses_dns_during_an_api_outage(agent: Agent) -> None:
    agent.publish("sessions-headless", {"sessions-s0-1": "10.0.0.1"})
    agent.publish("other-headless", {"sessions-s0-1": "10.0.0.9"})
    agent.await_peer("10.0.0.1")
    agent.publish("sessions-headless", {})
    agent.await_peer(NO_ADDRESS)
    agent.fake.fault = lambda _method, _path: 503
    agent.await_peer(None)
    assert agent.hosts_file.read_text().strip() == Path("/etc/hosts").read_text().strip()
    agent.fake.fault = lambda _method, _path: None
    agent.publish("sessions-headless", {"sessions-s0-1": "10.0.0.2"})
    agent.await_peer("10.0.0.2")
    agent.publish("sessions-headless", {"sessions-s0-1": "fd00::2"}, "IPv6")
    agent.await_peer(None)


def test_agent_withdraws_the_former_address_of_its_pod(
    monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    withdraw = Mock(side_effect=[ApiUnreachableError("timed out"), None])
    monkeypatch.setattr(hosts, "withdraw_former_address", withdraw)
    request.getfixturevalue("agent")
    wait_until(lambda: withdraw.call_count == 2)


def test_sentinel_that_starts_later_gets_the_addresses(agent: Agent, tmp_path: Path) -> None:
    sentinel = agent.sentinel
    binary(sentinel.line)  # A first download could outlast the retries.
    agent.publish("sessions-sentinel", {sentinel.pod: sentinel.address})
    agent.publish("sessions-headless", {"sessions-s0-1": "10.0.0.1"})
    agent.await_peer("10.0.0.1")
    sentinel.start()
    (tmp_path / "sidecar").mkdir()
    sidecar = HostsScript(tmp_path / "sidecar")
    (sidecar.folder / "data" / "sentinel.conf").symlink_to(sentinel.state_file)
    with sidecar.start() as process:
        try:
            wait_until((sidecar.folder / "names" / "hosts").exists)
            sidecar.await_entries({sentinel.host: sentinel.address, PEER: "10.0.0.1"})
            agent.publish("sessions-headless", {"sessions-s0-1": "10.0.0.2"})
            sidecar.await_entries({sentinel.host: sentinel.address, PEER: "10.0.0.2"})
        finally:
            process.kill()


def test_sentinels_may_have_another_ip_family_than_the_members(monkeypatch: pytest.MonkeyPatch) -> None:
    def only_ipv6(_host: str, _port: None, family: int, kind: int) -> list[tuple[object, ...]]:
        if family == socket.AF_INET:
            raise socket.gaierror
        return [(socket.AF_INET6, kind, 0, "", ("fd00::1", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", only_ipv6)
    cache = DnsCache("sessions-headless.data.svc", "IPv4")
    assert cache.resolve("shared-0.shared-sentinel.data.svc") == "fd00::1"
    with pytest.raises(socket.gaierror):
        cache.resolve("sessions-s0-1.sessions-headless.data.svc")
