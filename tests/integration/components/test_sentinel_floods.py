"""The memory of a real Sentinel, with its default settings, under floods without a password."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.certificates import Authority
from tests.floods import UNFINISHED_COMMAND, UNFINISHED_HANDSHAKE, Flood
from tests.integration.components.sentinel_pod import CLIENT_PASSWORD, SentinelPod, free_port

#: Three quarters of the default limit. The probes and the kernel's sockets need the rest.
MAX_PEAK_KIB = 48 << 10


@pytest.fixture
def pod(tmp_path: Path) -> Iterator[SentinelPod]:
    created = SentinelPod(tmp_path / "pod", "9.1")
    yield created
    created.stop()


def peak_kib(pod: SentinelPod) -> int:
    assert pod.process is not None
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pod.process.pid}/status").read_text())[0])


def start_with_tls(pod: SentinelPod, *directives: str) -> tuple[str, int]:
    """Start the Sentinel with an additional TLS port, and return the address of that port."""
    certificate, key = Authority(pod.folder / "authority").pair(pod.host)
    port = free_port(pod.address)
    tls = (f"tls-port {port}", f"tls-cert-file {certificate}", f"tls-key-file {key}", "tls-auth-clients no")
    with (pod.folder / "config" / "sentinel.conf").open("a") as config:
        config.writelines(f"{line}\n" for line in (*tls, *directives))
    pod.start()
    return pod.address, port


@pytest.mark.parametrize("tls", [pytest.param(False, marks=pytest.mark.core), True])
def test_unfinished_commands_stay_within_the_limit_and_disconnect_no_other_client(
    pod: SentinelPod, *, tls: bool
) -> None:
    tls_address = start_with_tls(pod)
    with pod.client(None, CLIENT_PASSWORD) as client:
        connection_id = client.client_id()
        with Flood(800, UNFINISHED_COMMAND, tls).held(tls_address if tls else (pod.address, pod.port)):
            assert pod.probe() == 0
            assert client.client_id() == connection_id
            assert peak_kib(pod) < MAX_PEAK_KIB


@pytest.mark.core
def test_a_burst_of_ordinary_subscribers_stays_connected(pod: SentinelPod) -> None:
    pod.start()
    subscribe = f"AUTH {CLIENT_PASSWORD}\r\nSUBSCRIBE +switch-master\r\n".encode()
    with Flood(400, subscribe).held((pod.address, pod.port)) as connections:
        assert all(connection.recv(3) == b"+OK" for connection in connections)
        assert "evicted_clients:0" in str(pod.execute("INFO", "stats"))


def test_maxclients_bounds_tls_handshakes_as_documented(pod: SentinelPod) -> None:
    address = start_with_tls(pod, "maxclients 100")
    before = peak_kib(pod)
    with Flood(1000, UNFINISHED_HANDSHAKE).held(address):
        assert pod.probe() == 0
        assert 100 * 128 < peak_kib(pod) - before < 100 * 256
