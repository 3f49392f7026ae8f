"""sentinel_names.sh, which maintains the Sentinels' /etc/hosts so that they can fail over during a DNS outage."""

import os
import shutil
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from tests.dataplane.servers import VERSIONS
from tests.integration.components.hosts_script import OTHER, OWN, SCRIPT, HostsScript
from tests.integration.components.sentinel_pod import (
    DEADLINE_S,
    HOST,
    NAME,
    PORT,
    SENTINEL_PASSWORD,
    SentinelPod,
    data_server,
    has_quorum,
    role,
    wait_until,
)
from valkeyctl.agent.peers.dns import NO_ADDRESS
from valkeyctl.dataplane.auth.acl import SENTINEL


@pytest.fixture
def script(tmp_path: Path) -> Iterator[HostsScript]:
    created = HostsScript(tmp_path)
    yield created
    if created.process is not None:
        created.process.kill()
        created.process.wait(timeout=DEADLINE_S)


FIRST, SECOND = HOST.format(0), HOST.format(1)


@pytest.mark.core
def test_resolved_names_are_kept_during_dns_outage(script: HostsScript) -> None:
    script.start("init").wait(timeout=DEADLINE_S)
    before = (script.folder / "names" / "hosts").stat().st_ino
    known = {OWN: "10.0.0.2", FIRST: "10.0.0.3", SECOND: "fd00::4"}
    script.set_dns_records(known)
    script.start()
    script.await_entries({OWN: "10.0.0.2"})
    script.write_sentinel_conf(FIRST, SECOND, "10.0.0.9", "elsewhere.example.com")
    script.await_entries(known)
    # Only these hosts are queried, each by its fully qualified name.
    assert set((script.folder / "asked").read_text().split()) == {f"{name}.here." for name in known}
    script.set_dns_records({})
    (script.folder / "asked").write_text("")
    wait_until(lambda: (script.folder / "asked").read_text().count(FIRST) > 2)
    assert script.entries() == known
    script.set_dns_records(known | {FIRST: "10.0.0.7"})
    script.await_entries(known | {FIRST: "10.0.0.7"})
    # The Sentinel container bind-mounts this inode, so the file must be updated in place.
    assert (script.folder / "names" / "hosts").stat().st_ino == before


@pytest.mark.core
def test_addresses_from_the_agents_replace_dns_until_they_expire(script: HostsScript) -> None:
    def store(*patterns: str) -> None:
        script.write_sentinel_conf(FIRST)
        with (script.folder / "data" / "sentinel.conf").open("a") as file:
            file.write(f"user _addresses.{NAME} off {' '.join(patterns)} resetchannels -@all\n")

    later, cached = int(time.time()) + 600, {OWN: "10.0.0.2", FIRST: "10.0.0.3"}
    script.set_dns_records(cached)
    script.start("init").wait(timeout=DEADLINE_S)
    script.start()
    invalid = (f"~example.com=10.0.0.5={later}", f"~../{OTHER}=10.0.0.6={later}", f"~{OTHER}=*={later}", "~*")
    store(f"~{FIRST}=10.0.0.7={later}", f"~{SECOND}=fd00::4={later}", *invalid)
    script.await_entries(cached | {FIRST: "10.0.0.7", SECOND: "fd00::4"})
    store(f"~{FIRST}=10.0.0.7={int(time.time()) + 1}")
    script.await_entries(cached)


def test_address_shared_by_two_names_is_omitted(script: HostsScript) -> None:
    script.write_sentinel_conf(FIRST, OTHER)
    script.set_dns_records({OWN: "10.0.0.2", FIRST: "10.0.0.3", OTHER: "10.0.0.2"})
    script.start("init").wait(timeout=DEADLINE_S)
    script.start()
    script.await_entries({FIRST: "10.0.0.3"})


def test_names_without_a_pod_give_up_addresses_that_other_pods_receive(script: HostsScript) -> None:
    """A shared Sentinel would otherwise monitor a server of another instance as the primary of one without Pods."""
    others = [f"orders-s0-{ordinal}.orders-headless.data.svc" for ordinal in range(2)]
    addresses, gone = ["10.0.0.3", "10.0.0.4"], dict.fromkeys((FIRST, SECOND), NO_ADDRESS)
    script.write_sentinel_conf(FIRST, SECOND, *others)
    script.start("init").wait(timeout=DEADLINE_S)
    script.start()
    script.set_dns_records(known := dict(zip(gone, addresses, strict=True)))
    script.await_entries(known)
    script.set_dns_records(reused := dict(zip(others, addresses, strict=True)))
    script.await_entries(gone | reused)
    script.set_dns_records(reused | {FIRST: "10.0.0.5"})
    script.await_entries(gone | reused | {FIRST: "10.0.0.5"})


def test_script_exits_on_sigterm(script: HostsScript) -> None:
    process = script.start()
    wait_until((script.folder / "asked").exists)
    process.send_signal(signal.SIGTERM)
    assert process.wait(timeout=DEADLINE_S) == 0


class Resolver:
    """A DNS server that can stop responding, as when the node of the cluster DNS Pod is lost."""

    def __init__(self, address: str, known: dict[str, str]) -> None:
        self.silent = False
        self._known = known
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((address, 53))
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the server and release its address."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
            other.sendto(b"", self._socket.getsockname())
        self._thread.join(DEADLINE_S)

    def _run(self) -> None:
        with self._socket:
            while True:
                query, sender = self._socket.recvfrom(512)
                if not query:
                    return
                if not self.silent:
                    self._socket.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        labels, at = list[str](), 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        address = self._known.get(".".join(labels).removesuffix(".cluster.local"))
        found = address is not None and labels[-1] == "local"
        has_record = found and query[at + 1 : at + 3] == b"\0\1"
        answer = query[:2] + struct.pack(">5H", 0x8580 if found else 0x8583, 1, has_record, 0, 0) + query[12 : at + 5]
        if has_record and address is not None:
            answer += b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 5, 4) + socket.inet_aton(address)
        return answer


_MOUNTS = 'mount --bind "$0" /etc/resolv.conf && mount --bind "$1" /etc/hosts && shift && exec "$@"'


@pytest.mark.parametrize("version", VERSIONS)
def test_sentinels_fail_over_during_dns_outage(tmp_path: Path, version: str) -> None:
    """Without the hosts file, blocking DNS lookups stall the Sentinels so often that they never fail over."""
    addresses = [f"127.{os.getpid() % 250 + 1}.{number}.8" for number in range(1, 7)]
    pods = [SentinelPod(tmp_path / f"pod-{n}", version, n, addresses[2 + n]) for n in range(3)]
    dns = Resolver(addresses[5], dict(zip([FIRST, SECOND, *(pod.host for pod in pods)], addresses, strict=False)))
    resolv_conf = tmp_path / "resolv.conf"
    resolv_conf.write_text(
        f"nameserver {addresses[5]}\nsearch data.svc.cluster.local svc.cluster.local cluster.local\n"
    )
    with resolv_conf.open("a") as more:
        more.write("options ndots:5\n")
    servers = [
        data_server(tmp_path / f"server-{n}", version, addresses[n], addresses[0] if n else "", HOST.format(n))
        for n in range(2)
    ]
    sidecars: list[subprocess.Popen[bytes]] = []
    logs: Callable[[], object] = lambda: [(pod.folder / "log").read_text() for pod in pods]  # noqa: E731
    try:
        wait_until(lambda: role(addresses[1]) == "slave", (tmp_path / "server-1" / "log").read_text)
        for pod in pods:
            hosts_dir = pod.folder / "names"
            hosts_dir.mkdir()
            shutil.copy("/etc/hosts", hosts_dir / "hosts")
            sidecars.append(_start_sidecar(pod, resolv_conf))
            pod.command_prefix = ("unshare", "--mount", "sh", "-c", _MOUNTS, str(resolv_conf), str(hosts_dir / "hosts"))
            pod.start()
            pod.execute("SENTINEL", "MONITOR", NAME, FIRST, PORT, 2)
            for setting in ("down-after-milliseconds", "failover-timeout"):
                pod.execute("SENTINEL", "SET", NAME, setting, 1500)
            pod.execute("SENTINEL", "SET", NAME, "auth-user", SENTINEL, "auth-pass", SENTINEL_PASSWORD)
        wait_until(lambda: all(has_quorum(pod) for pod in pods), logs)
        wait_until(lambda: all(_has_all(pod, [FIRST, SECOND, *(peer.host for peer in pods)]) for pod in pods), logs)
        dns.silent = True
        servers[0].kill()
        killed = time.monotonic()
        wait_until(lambda: role(addresses[1]) == "master", logs)
        assert time.monotonic() - killed < DEADLINE_S
    finally:
        dns.close()
        _kill_all([*sidecars, *servers])
        for pod in pods:
            pod.stop()


def _start_sidecar(pod: SentinelPod, resolv_conf: Path) -> subprocess.Popen[bytes]:
    more = {
        "VALKEY_NAMES": str(pod.folder / "names"),
        "VALKEY_NAMES_EVERY_S": "0.2",
        "RES_OPTIONS": "timeout:1 attempts:2",
    }
    command = ["unshare", "--mount", "sh", "-c", _MOUNTS, str(resolv_conf), "/etc/hosts", "sh", str(SCRIPT)]
    return subprocess.Popen(command, env=pod.environment("") | more)


def _has_all(pod: SentinelPod, hosts: Sequence[str]) -> bool:
    entries = (pod.folder / "names" / "hosts").read_text()
    return all(host in entries for host in hosts)


def _kill_all(processes: Sequence[subprocess.Popen[bytes]]) -> None:
    for process in processes:
        process.kill()
        process.wait(timeout=DEADLINE_S)
