"""The script that keeps the Sentinels' /etc/hosts, and that they fail over with it while DNS is away."""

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

from tests.integration.components.test_sentinel_script import (
    DEADLINE_S,
    HOST,
    NAME,
    OPERATORS,
    PORT,
    VERSIONS,
    SentinelPod,
    data_server,
    quorum,
    role,
    until,
)
from valkeyctl.dataplane.sentinel.model import SENTINEL

SCRIPT = Path("components/scripts/sentinel_names.sh").resolve()
OWN, OTHER = "sessions-sentinel-0.sessions-sentinel.data.svc", "sessions-sentinel-1.sessions-sentinel.data.svc"
#: A getent that finds what stands in a file, and notes what it was asked.
GETENT = """#!/bin/sh
echo "$2" >>"$DNS/asked"
grep "^[^ ]* *$2" "$DNS/hosts"
"""


class Names:
    """The script in a folder in place of a Pod, with a DNS of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        for name in ("bin", "data", "names"):
            (folder / name).mkdir()
        (folder / "bin" / "getent").write_text(GETENT)
        (folder / "bin" / "getent").chmod(0o755)
        (folder / "resolv.conf").write_text(
            "nameserver 10.0.0.1\nsearch data.svc.here svc.here here\noptions ndots:5\n"
        )
        self.dns({})
        self.process: subprocess.Popen[bytes] | None = None

    def dns(self, known: dict[str, str]) -> None:
        """From now on it knows these: name → address."""
        new = self.folder / "new"
        new.write_text("".join(f"{address}   {name}.here. {name}\n" for name, address in known.items()))
        new.replace(self.folder / "hosts")

    def monitor(self, *hosts: str) -> None:
        """The Sentinel monitors the first, and has met the others."""
        first, *others = hosts
        lines = [
            f"sentinel monitor {NAME} {first} 6379 2",
            *(f"sentinel known-replica {NAME} {o} 6379" for o in others),
        ]
        (self.folder / "data" / "sentinel.conf").write_text("\n".join(lines) + "\n")

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        environment = {
            "PATH": f"{self.folder / 'bin'}:{os.environ['PATH']}",
            "DNS": str(self.folder),
            "POD_HOST": OWN,
            "VALKEY_DATA": str(self.folder / "data"),
            "VALKEY_NAMES": str(self.folder / "names"),
            "VALKEY_NAMES_EVERY_S": "0.05",
            "VALKEY_RESOLV_CONF": str(self.folder / "resolv.conf"),
        }
        self.process = subprocess.Popen(["sh", str(SCRIPT), *words], env=environment)
        return self.process

    def written(self) -> dict[str, str]:
        """What stands there beside what every Pod's file has."""
        lines = (self.folder / "names" / "hosts").read_text().removeprefix(Path("/etc/hosts").read_text()).splitlines()
        return {name: address for address, name in (line.split() for line in lines if line.strip())}

    def comes_to(self, known: dict[str, str]) -> None:
        until(lambda: self.written() == known, self.written)


@pytest.fixture
def names(tmp_path: Path) -> Iterator[Names]:
    made = Names(tmp_path)
    yield made
    if made.process is not None:
        made.process.kill()
        made.process.wait(timeout=DEADLINE_S)


FIRST, SECOND = HOST.format(0), HOST.format(1)


def test_the_file_is_there_before_the_sentinel_starts(names: Names) -> None:
    assert names.start("init").wait(timeout=DEADLINE_S) == 0
    assert (names.folder / "names" / "hosts").read_text() == Path("/etc/hosts").read_text()


@pytest.mark.core
def test_names_are_found_and_stay_while_dns_is_away(names: Names) -> None:
    names.start("init").wait(timeout=DEADLINE_S)
    before = (names.folder / "names" / "hosts").stat().st_ino
    known = {OWN: "10.0.0.2", FIRST: "10.0.0.3", SECOND: "fd00::4"}
    names.dns(known)
    names.start()
    names.comes_to({OWN: "10.0.0.2"})
    names.monitor(FIRST, SECOND, "10.0.0.9", "elsewhere.example.com")
    names.comes_to(known)
    # Each is asked for once, by its whole name, and nobody else is.
    assert set((names.folder / "asked").read_text().split()) == {f"{name}.here." for name in known}
    names.dns({})
    (names.folder / "asked").write_text("")
    until(lambda: (names.folder / "asked").read_text().count(FIRST) > 2)
    assert names.written() == known
    names.dns(known | {FIRST: "10.0.0.7"})
    names.comes_to(known | {FIRST: "10.0.0.7"})
    # The Sentinel's container has this very file, not one of that name.
    assert (names.folder / "names" / "hosts").stat().st_ino == before


def test_an_address_that_two_have_is_nobodys(names: Names) -> None:
    names.monitor(FIRST, OTHER)
    names.dns({OWN: "10.0.0.2", FIRST: "10.0.0.3", OTHER: "10.0.0.2"})
    names.start("init").wait(timeout=DEADLINE_S)
    names.start()
    names.comes_to({FIRST: "10.0.0.3"})


def test_it_ends_when_asked_to(names: Names) -> None:
    process = names.start()
    until((names.folder / "asked").exists)
    process.send_signal(signal.SIGTERM)
    assert process.wait(timeout=DEADLINE_S) == 0


class Resolver:
    """A DNS server that can fall silent, as one behind a Service whose node is lost."""

    def __init__(self, address: str, known: dict[str, str]) -> None:
        self.silent = False
        self._known = known
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((address, 53))
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def end(self) -> None:
        """Leave the address to others."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
            other.sendto(b"", self._socket.getsockname())
        self._thread.join(DEADLINE_S)

    def _run(self) -> None:
        with self._socket:
            while True:
                asked, sender = self._socket.recvfrom(512)
                if not asked:
                    return
                if not self.silent:
                    self._socket.sendto(self._answer(asked), sender)

    def _answer(self, asked: bytes) -> bytes:
        labels, at = list[str](), 12
        while length := asked[at]:
            labels.append(asked[at + 1 : at + 1 + length].decode())
            at += 1 + length
        address = self._known.get(".".join(labels).removesuffix(".cluster.local"))
        found = address is not None and labels[-1] == "local"
        has_it = found and asked[at + 1 : at + 3] == b"\0\1"
        answer = asked[:2] + struct.pack(">5H", 0x8580 if found else 0x8583, 1, has_it, 0, 0) + asked[12 : at + 5]
        if has_it and address is not None:
            answer += b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 5, 4) + socket.inet_aton(address)
        return answer


_MOUNTS = 'mount --bind "$0" /etc/resolv.conf && mount --bind "$1" /etc/hosts && shift && exec "$@"'


@pytest.mark.parametrize("version", VERSIONS)
def test_they_fail_over_while_dns_is_away(tmp_path: Path, version: str) -> None:
    """Without the names they stand still again and again, and never do: they wait for DNS in whatever they do."""
    addresses = [f"127.{os.getpid() % 250 + 1}.{number}.8" for number in range(1, 7)]
    pods = [SentinelPod(tmp_path / f"pod-{n}", version, n, addresses[2 + n]) for n in range(3)]
    dns = Resolver(addresses[5], dict(zip([FIRST, SECOND, *(pod.host for pod in pods)], addresses, strict=False)))
    resolving = tmp_path / "resolv.conf"
    resolving.write_text(f"nameserver {addresses[5]}\nsearch data.svc.cluster.local svc.cluster.local cluster.local\n")
    with resolving.open("a") as more:
        more.write("options ndots:5\n")
    servers = [
        data_server(tmp_path / f"server-{n}", version, addresses[n], addresses[0] if n else "", HOST.format(n))
        for n in range(2)
    ]
    beside: list[subprocess.Popen[bytes]] = []
    logs: Callable[[], object] = lambda: [(pod.folder / "log").read_text() for pod in pods]  # noqa: E731
    try:
        until(lambda: role(addresses[1]) == "slave", (tmp_path / "server-1" / "log").read_text)
        for pod in pods:
            own = pod.folder / "names"
            own.mkdir()
            shutil.copy("/etc/hosts", own / "hosts")
            beside.append(_beside(pod, resolving))
            pod.wrapping = ("unshare", "--mount", "sh", "-c", _MOUNTS, str(resolving), str(own / "hosts"))
            pod.start()
            pod.ask("SENTINEL", "MONITOR", NAME, FIRST, PORT, 2)
            for setting in ("down-after-milliseconds", "failover-timeout"):
                pod.ask("SENTINEL", "SET", NAME, setting, 1500)
            pod.ask("SENTINEL", "SET", NAME, "auth-user", SENTINEL, "auth-pass", OPERATORS)
        until(lambda: all(quorum(pod) for pod in pods), logs)
        until(lambda: all(_has_all(pod, [FIRST, SECOND, *(one.host for one in pods)]) for pod in pods), logs)
        dns.silent = True
        servers[0].kill()
        killed = time.monotonic()
        until(lambda: role(addresses[1]) == "master", logs)
        assert time.monotonic() - killed < DEADLINE_S
    finally:
        dns.end()
        _end([*beside, *servers])
        for pod in pods:
            pod.stop()


def _beside(pod: SentinelPod, resolving: Path) -> subprocess.Popen[bytes]:
    more = {
        "VALKEY_NAMES": str(pod.folder / "names"),
        "VALKEY_NAMES_EVERY_S": "0.2",
        "RES_OPTIONS": "timeout:1 attempts:2",
    }
    command = ["unshare", "--mount", "sh", "-c", _MOUNTS, str(resolving), "/etc/hosts", "sh", str(SCRIPT)]
    return subprocess.Popen(command, env=pod.environment("") | more)


def _has_all(pod: SentinelPod, hosts: Sequence[str]) -> bool:
    written = (pod.folder / "names" / "hosts").read_text()
    return all(host in written for host in hosts)


def _end(processes: Sequence[subprocess.Popen[bytes]]) -> None:
    for process in processes:
        process.kill()
        process.wait(timeout=DEADLINE_S)
