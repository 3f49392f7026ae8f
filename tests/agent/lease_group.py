"""A replication group for Lease failover tests: real servers, `lease_agent` agents and a fake API server.

Traffic to each server, between the agents and to the API server passes through TCP relays, so a test can partition
any of these links, even in the middle of a request.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType

import valkey

from tests.dataplane.servers import PORT, binary, new_address
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.dataplane.auth.acl import OPERATOR, server_rules
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.leases.primary import assign_holder, ensure_primary_lease, primary_lease_path

CHECKOUT = Path(__file__).resolve().parents[2]
NAMESPACE, INSTANCE, PASSWORD = "valkey", "sessions", b"let me in"
DURATION_S = 5
"""The shortest Lease duration that the product allows."""
_DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL") if shutil.which("setpriv") else ()
_SERVER = '#!/bin/sh\nexec {prefix} {server} "$@"\n'


class Relay:
    """A TCP proxy from `at` to `to`. While `cut` is set, it holds back traffic but keeps connections open."""

    def __init__(self, at: tuple[str, int], to: tuple[str, int]) -> None:
        self.to = to
        self.cut = threading.Event()
        self._open: list[socket.socket] = []
        self._listening = socket.create_server(at, backlog=64)
        self.at = self._listening.getsockname()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Stop listening and close all connections."""
        with suppress(OSError):
            self._listening.shutdown(socket.SHUT_RDWR)
        self._listening.close()
        for item in self._open:
            with suppress(OSError):
                item.shutdown(socket.SHUT_RDWR)
            item.close()

    def _accept(self) -> None:
        while True:
            try:
                incoming, _ = self._listening.accept()
            except OSError:
                return
            threading.Thread(target=self._connect, args=(incoming,), daemon=True).start()

    def _connect(self, incoming: socket.socket) -> None:
        self._open.append(incoming)
        while self.cut.is_set():
            time.sleep(0.05)
        try:
            outgoing = socket.create_connection(self.to, timeout=5)
        except OSError:
            incoming.close()
            return
        outgoing.settimeout(None)
        self._open.append(outgoing)
        for source, target in ((incoming, outgoing), (outgoing, incoming)):
            threading.Thread(target=self._forward, args=(source, target), daemon=True).start()

    def _forward(self, source: socket.socket, target: socket.socket) -> None:
        try:
            while data := source.recv(1 << 16):
                while self.cut.is_set():
                    time.sleep(0.02)
                target.sendall(data)
        except OSError:
            pass
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):
            source.shutdown(socket.SHUT_RDWR)


@dataclass
class Pod:
    """A simulated Pod. Its server listens on `address`, and the other members reach it through a relay at `public`."""

    member: Member
    line: str
    folder: Path
    address: str
    public: str
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    variables: dict[str, str] = field(default_factory=dict[str, str])
    agent: subprocess.Popen[bytes] | None = None
    container: subprocess.Popen[bytes] | None = None
    stopped: bool = False
    restart_s: float = 0.3
    _kubelet: threading.Thread | None = None

    def configure(self) -> None:
        """Create the Pod's volumes and write the server's config file."""
        for name in ("config", "run", "run-kept", "data"):
            (self.folder / name).mkdir(exist_ok=True)
        (self.folder / "password").write_bytes(PASSWORD)
        server = self.folder / "server"
        server.write_text(_SERVER.format(prefix=" ".join(_DIE_WITH_PARENT), server=binary(self.line)))
        server.chmod(0o755)
        lines = {
            "port": str(PORT),
            "bind": self.address,
            "bind-source-addr": self.address,
            "dir": str(self.folder / "data"),
            "requirepass": PASSWORD.decode(),
            "primaryauth": PASSWORD.decode(),
            "replica-announce-ip": self.public,
            "repl-diskless-sync-delay": "0",
            "repl-timeout": "10",
            "appendonly": "no",
            **self.settings,
        }
        text = "".join(f'{name} "{value}"\n' for name, value in lines.items())
        operator = f'user {OPERATOR} on ">{PASSWORD.decode()}" {" ".join(server_rules(cluster=False)[OPERATOR])}'
        (self.folder / "config" / "valkey.conf").write_text(f'{text}save ""\n{operator}\n')

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that the Pod template gives both containers."""
        return {
            "PATH": os.environ["PATH"],
            "POD_NAME": pod_name(INSTANCE, self.member),
            "POD_NAMESPACE": NAMESPACE,
            "POD_IP": self.address,
            "POD_HOST": f"{pod_name(INSTANCE, self.member)}.{INSTANCE}-headless.{NAMESPACE}.svc",
            "INSTANCE": INSTANCE,
            "VALKEY_ARCHITECTURE": "replica",
            "VALKEY_AUTOMATIC_FAILOVER": str(DURATION_S),
            "VALKEY_PORT": str(PORT),
            "VALKEY_CONFIG_DIR": str(self.folder / "config"),
            "VALKEY_SECRET": str(self.folder / "password"),
            "VALKEY_DATA": str(self.folder / "data"),
            "VALKEY_RUN": str(self.folder / "run"),
            "VALKEY_SERVER": str(self.folder / "server"),
            **self.variables,
        }

    def start_agent(self) -> None:
        with (self.folder / "agent.log").open("ab") as log:
            self.agent = subprocess.Popen(
                [*_DIE_WITH_PARENT, sys.executable, "-m", "tests.agent.lease_agent"],
                cwd=CHECKOUT,
                env=self.environment,
                stdout=log,
                stderr=log,
            )

    def start_container(self) -> None:
        """Start the server container, and restart it whenever it exits until `stop` is called."""
        self.stopped = False
        self._run_container()
        self._kubelet = threading.Thread(target=self._restart, daemon=True)
        self._kubelet.start()

    def _run_container(self) -> None:
        with (self.folder / "server.log").open("ab") as log:
            script = CHECKOUT / "valkey_components" / "scripts" / "watchdog.sh"
            self.container = subprocess.Popen(
                [*_DIE_WITH_PARENT, "sh", str(script)],
                env=self.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _restart(self) -> None:
        while not self.stopped:
            assert self.container is not None
            self.container.wait()
            self._end_group()
            if not self.stopped:
                time.sleep(self.restart_s)
                self._run_container()

    def _end_group(self) -> None:
        """Kill the container's process group, as the runtime does when a container's main process exits."""
        assert self.container is not None
        with suppress(ProcessLookupError):
            os.killpg(self.container.pid, signal.SIGKILL)

    @property
    def server_pid(self) -> int:
        """The PID of the server."""
        with self.client() as client:
            return int(client.info("server")["process_id"])

    def kill_server(self) -> None:
        os.kill(self.server_pid, signal.SIGKILL)

    def kill_agent(self) -> None:
        assert self.agent is not None
        self.agent.kill()
        self.agent.wait()

    def signal_agent(self, number: signal.Signals) -> None:
        assert self.agent is not None
        self.agent.send_signal(number)

    def stop(self) -> None:
        """Kill the agent and the container, as a power loss would."""
        self.stopped = True
        if self.agent is not None:
            self.agent.kill()
            self.agent.wait()
        if self.container is not None:
            self._end_group()
            self.container.wait()
        if self._kubelet is not None:
            self._kubelet.join()

    def client(self, timeout_s: float = 2.0) -> valkey.Valkey:
        """Return a client that connects directly to the server, unaffected by partitions."""
        return valkey.Valkey(
            host=self.address,
            port=PORT,
            password=PASSWORD.decode(),
            decode_responses=True,
            socket_timeout=timeout_s,
            lib_name=None,
            lib_version=None,
        )

    def log(self) -> str:
        return (self.folder / "agent.log").read_text() + (self.folder / "server.log").read_text()[-2000:]


@dataclass
class LeaseGroup:
    """All Pods and relays of the group. Entering the context starts them and waits until replication is up."""

    line: str
    members: int = 3
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    pods: dict[Member, Pod] = field(default_factory=dict[Member, Pod])
    relays: list[Relay] = field(default_factory=list[Relay])
    to_api: dict[Member, Relay] = field(default_factory=dict[Member, Relay])
    to_agent: dict[tuple[Member, Member], Relay] = field(default_factory=dict[tuple[Member, Member], Relay])
    to_server: dict[Member, Relay] = field(default_factory=dict[Member, Relay])
    root: Path = field(default_factory=lambda: Path(tempfile.mkdtemp(prefix="valkey-lease-")))
    api: FakeApi = field(default_factory=FakeApi)

    def __enter__(self) -> LeaseGroup:
        members = [Member(0, ordinal) for ordinal in range(self.members)]
        for member in members:
            folder = self.root / str(member)
            folder.mkdir()
            self.pods[member] = Pod(member, self.line, folder, new_address(), new_address(), self.settings)
        for member, pod in self.pods.items():
            self.to_server[member] = self._relay((pod.public, PORT), (pod.address, PORT))
            port = int(self.api.url.rpartition(":")[2])
            self.to_api[member] = self._relay(("127.0.0.1", 0), ("127.0.0.1", port))
            entries: list[str] = []
            for other in members:
                at = pod.public
                if other != member:
                    at = new_address()
                    relay = self._relay((at, AGENT_PORT), (self.pods[other].address, AGENT_PORT))
                    self.to_agent[member, other] = relay
                entries.append(f"{other}={at}={self.pods[other].public}")
            url = f"http://127.0.0.1:{self.to_api[member].at[1]}"
            pod.variables = {
                "TEST_KUBECONFIG": self.api.kubeconfig.replace(self.api.url, url),
                "TEST_MEMBERS": ",".join(entries),
            }
            pod.configure()
        api = connect(self.api.kubeconfig, None)
        ensure_primary_lease(api, NAMESPACE, INSTANCE, "acme", duration_s=DURATION_S)
        assign_holder(api, NAMESPACE, INSTANCE, members[0], candidates=members)
        for pod in self.pods.values():
            pod.start_agent()
            pod.start_container()
        try:
            self.eventually(self.settled)
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for pod in self.pods.values():
            if pod.agent is not None and pod.agent.poll() is None:
                pod.signal_agent(signal.SIGCONT)
            pod.stop()
        for relay in self.relays:
            relay.close()
        self.api.close()
        shutil.rmtree(self.root, ignore_errors=True)

    def _relay(self, at: tuple[str, int], to: tuple[str, int]) -> Relay:
        self.relays.append(Relay(at, to))
        return self.relays[-1]

    def let_agent_reach_servers(self, member: Member) -> None:
        """Relay the connections of a member's agent to the other servers, which a switchover needs."""
        for (source, other), relay in self.to_agent.items():
            if source == member:
                self._relay((relay.at[0], PORT), (self.pods[other].address, PORT)).cut = relay.cut

    def isolate(self, member: Member) -> None:
        """Partition a member from the other members and the API server. Direct clients still reach its server."""
        for relay in self._relays_of(member):
            relay.cut.set()

    def partition_from_peers(self, member: Member) -> None:
        """Partition a member from the other members, but not from the API server."""
        for relay in self._relays_of(member)[1:]:
            relay.cut.set()

    def heal(self, member: Member) -> None:
        """Heal a member's partition."""
        for relay in self._relays_of(member):
            relay.cut.clear()

    def _relays_of(self, member: Member) -> list[Relay]:
        between = [relay for pair, relay in self.to_agent.items() if member in pair]
        return [self.to_api[member], self.to_server[member], *between]

    def replication_info(self, member: Member) -> dict[str, object]:
        with self.pods[member].client(1.0) as client:
            return dict(client.info("replication"))

    def primary(self) -> Member | None:
        """Return the reachable member that reports the primary role, or None. Asserts that there is at most one."""
        primaries = [member for member in self.pods if self._is_primary(member)]
        # The queries are sequential, so a switchover between them can show two primaries. Query the earlier ones again.
        primaries = [member for member in primaries[:-1] if self._is_primary(member)] + primaries[-1:]
        assert len(primaries) < 2, f"{primaries} are primaries\n{self.logs()}"
        return primaries[0] if primaries else None

    def _is_primary(self, member: Member) -> bool:
        """Return whether the member is reachable and reports the primary role, without being fenced."""
        with suppress(OSError, valkey.ValkeyError):
            info = self.replication_info(member)
            return (info["role"], info["master_failover_state"]) == ("master", "no-failover")
        return False

    def settled(self) -> bool:
        """Return whether there is a primary and all other members have a working replication link to it."""
        primary = self.primary()
        if primary is None:
            return False
        others = [self.replication_info(member) for member in self.pods if member != primary]
        public = self.pods[primary].public
        return all(item.get("master_host") == public and item.get("master_link_status") == "up" for item in others)

    @property
    def holder(self) -> str:
        """The name of the Pod that holds the primary Lease."""
        return str(self.api.objects[primary_lease_path(NAMESPACE, INSTANCE)]["spec"]["holderIdentity"]).partition("/")[
            0
        ]

    def eventually(self, condition: Callable[[], object], timeout_s: float = 60.0) -> float:
        """Wait until `condition` returns true, and return the elapsed seconds. Fails with the logs on timeout."""
        started_at = time.monotonic()
        while True:
            with suppress(OSError, valkey.ValkeyError):
                if condition():
                    return time.monotonic() - started_at
            assert time.monotonic() - started_at < timeout_s, self.logs()
            time.sleep(0.05)

    def logs(self) -> str:
        return "\n".join(f"{member}: {line}" for member, pod in self.pods.items() for line in pod.log().splitlines())
