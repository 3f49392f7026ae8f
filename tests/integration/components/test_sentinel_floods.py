"""The memory of a real Sentinel, with its default settings, under floods without a password and with many clients."""

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.components.sentinel_pod import CLIENT_PASSWORD, SentinelPod, free_port, wait_until
from tests.support.certificates import Authority
from tests.support.floods import SENTINEL_FLOODS, UNFINISHED_HANDSHAKE, Flood
from tests.support.subscribers import Subscribers

#: Three quarters of the default limit. The probes and the kernel's sockets need the rest.
MAX_PEAK_KIB = 192 << 10
#: Valkey frees the query buffer of a client that has been idle for 3 s, and checks each client once per second.
BUFFERS_SHRINK_S = 4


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
        flood = replace(SENTINEL_FLOODS["unfinished commands"], tls=tls)
        with flood.held(tls_address if tls else (pod.address, pod.port)):
            assert pod.probe() == 0
            assert client.client_id() == connection_id
            assert peak_kib(pod) < MAX_PEAK_KIB


@pytest.mark.core
def test_1500_subscribers_move_from_a_stopped_sentinel_without_an_eviction(pod: SentinelPod, tmp_path: Path) -> None:
    first = SentinelPod(tmp_path / "first", "9.1", ordinal=1)
    subscribers = Subscribers(1500, [(one.address, one.port) for one in (first, pod)], CLIENT_PASSWORD)
    with ExitStack() as stack:
        stack.callback(first.stop)
        first.start()
        pod.start()
        stack.enter_context(subscribers.running())
        wait_until(lambda: subscribers.are_all_on(0), subscribers.subscribed)
        first.stop()
        wait_until(lambda: subscribers.are_all_on(1), subscribers.subscribed)
        assert "evicted_clients:0" in str(pod.execute("INFO", "stats"))
        assert peak_kib(pod) < MAX_PEAK_KIB


def test_9000_subscribers_stay_connected_if_they_arrive_gradually(pod: SentinelPod) -> None:
    def subscribe(stack: ExitStack) -> None:
        subscribers = Subscribers(1000, [(pod.address, pod.port)], CLIENT_PASSWORD)
        stack.enter_context(subscribers.running())
        wait_until(lambda: subscribers.are_all_on(0), subscribers.subscribed)

    pod.start()
    with ExitStack() as stack:
        for _ in range(9):
            subscribe(stack)
            time.sleep(BUFFERS_SHRINK_S)
        assert "pubsub_clients:9000" in str(pod.execute("INFO", "clients"))
        assert "evicted_clients:0" in str(pod.execute("INFO", "stats"))
        assert peak_kib(pod) < MAX_PEAK_KIB


def test_maxclients_bounds_tls_handshakes_as_documented(pod: SentinelPod) -> None:
    address = start_with_tls(pod, "maxclients 100")
    before = peak_kib(pod)
    with Flood(1000, UNFINISHED_HANDSHAKE).held(address):
        assert pod.probe() == 0
        assert 100 * 128 < peak_kib(pod) - before < 100 * 256
