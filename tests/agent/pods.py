"""Simulated Pods: for each member, an agent process and a "container" that runs the server, on their own address.

The two share directories as the containers of a Pod share volumes, and the container is restarted when it exits.
There is no API server; `group_pods` adds a fake one.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import valkey

from tests.agent.shard_ids import align_shard_ids
from tests.dataplane.servers import BUS_PORT, PORT, binary, new_address
from tests.support.passwords import SYSTEM_PASSWORDS, mount_secret
from tests.support.process_logs import LOGS
from valkey_components.config.versions import aof_checks_acl, image_of
from valkeyctl.agent.env import AGENT_PORT, AOF_ACL_VARIABLE
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.auth.acl import ADMIN, OPERATOR
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.model import ClusterSpec, Endpoint, Member, pod_name
from valkeyctl.dataplane.replication.model import ReplicationSpec

CHECKOUT = Path(__file__).resolve().parents[2]
PASSWORD = b"let me in"
NODE_TIMEOUT_MS = 2000
NAMESPACE = "test"
# The simulated delay before the kubelet restarts a container.
RESTART_S = 0.3
DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL") if shutil.which("setpriv") else ()
# The variables with which `make coverage` measures subprocesses. Empty in other runs.
COVERAGE = {name: value for name, value in os.environ.items() if name.startswith("COVERAGE_PROCESS_")}
COVERAGE_TIMEOUT_S = 20


@dataclass
class Pod:
    """A simulated Pod: a directory for its volumes, the agent process and the server container."""

    spec: ClusterSpec | ReplicationSpec
    member: Member
    line: str
    folder: Path
    address: str
    settings: Mapping[str, str]
    agent: subprocess.Popen[bytes] | None = None
    container: subprocess.Popen[bytes] | None = None
    stopped: bool = False
    restart_s: float = RESTART_S
    _kubelet: threading.Thread | None = None

    def __post_init__(self) -> None:
        for name in ("config", "run", "run-kept", "data"):
            (self.folder / name).mkdir(exist_ok=True)
        (self.folder / "password").write_bytes(PASSWORD)
        mount_secret(self.folder / "system")
        self.configure(self.settings)

    def configure(self, settings: Mapping[str, str]) -> None:
        """Write the server's config files as the ConfigMap would provide them."""
        base = {**self.base_settings, **settings}
        for file, live in (("valkey.conf", False), ("live.conf", True)):
            # `save` takes several arguments, so it must not be quoted.
            lines = (
                f"{name} {value}\n" if name == "save" and value else f'{name} "{value}"\n'
                for name, value in base.items()
                if (name in ("appendonly", "save")) is live
            )
            (self.folder / "config" / file).write_text("".join(lines))

    @property
    def base_settings(self) -> Mapping[str, str]:
        """The default server settings, which `settings` override."""
        return {
            "port": str(PORT),
            "cluster-port": str(BUS_PORT),
            "bind": self.address,
            "bind-source-addr": self.address,
            "dir": str(self.folder / "data"),
            "save": "",
            "appendonly": "no",
            "cluster-enabled": "yes",
            "cluster-node-timeout": str(NODE_TIMEOUT_MS),
            "cluster-allow-replica-migration": "no",
            "cluster-require-full-coverage": "no",
            "repl-diskless-sync-delay": "0",
        }

    @property
    def script(self) -> str:
        """The entry point script of the server container."""
        return "watchdog.sh"

    @property
    def server_program(self) -> str:
        """The program that the script runs."""
        return str(binary(self.line))

    @property
    def agent_command(self) -> tuple[str, ...]:
        """The command of the agent container."""
        return (sys.executable, "-m", "valkeyctl.agent")

    @property
    def command_prefix(self) -> tuple[str, ...]:
        """The command prefix for both the agent and the container."""
        return ()

    @property
    def server_prefix(self) -> tuple[str, ...]:
        """The command prefix of the server container."""
        return self.command_prefix

    @property
    def name(self) -> str:
        """The Pod's name."""
        return pod_name(self.spec.instance, self.member)

    @property
    def host(self) -> str:
        """The hostname that the server announces."""
        return f"{self.name}.{self.spec.instance}-headless.{NAMESPACE}.svc"

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that the Pod template gives both containers."""
        return {
            "PATH": os.environ["PATH"],
            # Otherwise the agent would contact the cluster in the developer's ~/.kube/config.
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            "POD_NAME": self.name,
            "POD_NAMESPACE": NAMESPACE,
            "POD_IP": self.address,
            "POD_HOST": self.host,
            "INSTANCE": self.spec.instance,
            "VALKEY_PORT": str(PORT),
            "VALKEY_BUS_PORT": str(BUS_PORT),
            "VALKEY_CONFIG_DIR": str(self.folder / "config"),
            "VALKEY_SECRET": str(self.folder / "password"),
            "VALKEY_SYSTEM_SECRET": str(self.folder / "system"),
            "VALKEY_DATA": str(self.folder / "data"),
            # This path exists, so the agent's API-dependent components start without waiting for a mount.
            "VALKEY_DECLARED": str(self.folder),
            "VALKEY_RUN": str(self.folder / "run"),
            "VALKEY_SERVER": self.server_program,
            AOF_ACL_VARIABLE: "yes" if aof_checks_acl(image_of(self.line)) else "",
        }

    def start(self) -> None:
        """Start the agent, then the container."""
        self.start_agent()
        self.start_container()

    def start_agent(self) -> None:
        """Start only the agent."""
        with LOGS.keep(self.folder / "agent.log").open("ab") as log:
            self.agent = subprocess.Popen(
                [*DIE_WITH_PARENT, *self.command_prefix, *self.agent_command],
                cwd=CHECKOUT,
                env=self.environment | COVERAGE,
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
        if self.line == "8.1":
            align_shard_ids(self.folder / "data" / "nodes.conf")
        with LOGS.keep(self.folder / "server.log").open("ab") as log:
            self.container = subprocess.Popen(
                [
                    *DIE_WITH_PARENT,
                    *self.server_prefix,
                    "sh",
                    str(CHECKOUT / "components" / "valkey_components" / "scripts" / self.script),
                ],
                env=self.environment,
                stdout=log,
                stderr=log,
                # Not a new session: the kernel's autogroups would favor each server over all agents together.
                process_group=0,
            )

    def _restart(self) -> None:
        while not self.stopped:
            assert self.container is not None
            self.container.wait()
            self.kill_server()
            if not self.stopped:
                time.sleep(self.restart_s)
                self._run_container()

    def kill_server(self) -> None:
        """Send SIGKILL to all processes of the server container. It restarts unless `stopped` is set."""
        assert self.container is not None
        with suppress(ProcessLookupError):
            os.killpg(self.container.pid, signal.SIGKILL)

    def freeze_server(self) -> None:
        """Suspend all processes of the server container with SIGSTOP."""
        assert self.container is not None
        os.killpg(self.container.pid, signal.SIGSTOP)

    def thaw_server(self) -> None:
        """Resume the server container with SIGCONT."""
        assert self.container is not None
        os.killpg(self.container.pid, signal.SIGCONT)

    def kill_agent(self) -> None:
        """Send SIGKILL to the agent only."""
        assert self.agent is not None
        self.agent.kill()
        self.agent.wait()

    def terminate(self, delay_s: float = 0.3) -> None:
        """Terminate the Pod as the kubelet does: SIGTERM to the server, and `delay_s` after its exit to the agent."""
        assert self.container is not None
        assert self.agent is not None
        self.stopped = True
        self.container.terminate()
        self.container.wait()
        time.sleep(delay_s)
        self.agent.terminate()
        self.agent.wait()

    def stop(self) -> None:
        """Kill the container and the agent, as a power loss would."""
        self.stopped = True
        if self.container is not None:
            self.kill_server()
            self.container.wait()
        if self.agent is not None:
            self.agent.kill()
            self.agent.wait()
        if self._kubelet is not None:
            self._kubelet.join()

    def repair(self, action: str) -> subprocess.CompletedProcess[str]:
        """Run `repair.sh` as `kubectl exec` would. The server's binary acts as `valkey-check-aof` under that name."""
        check_aof = self.folder / "valkey-check-aof"
        if not check_aof.exists():
            check_aof.symlink_to(binary(self.line))
        return subprocess.run(
            ["sh", str(CHECKOUT / "components" / "valkey_components" / "scripts" / "repair.sh"), action],
            env={**self.environment, "VALKEY_CHECK_AOF": str(check_aof)},
            capture_output=True,
            text=True,
            check=False,
        )

    def log(self) -> str:
        """Return the agent's log."""
        return (self.folder / "agent.log").read_text()

    def client(self) -> valkey.Valkey:
        """Return a client for the server, as the unrestricted user."""
        return valkey.Valkey(
            host=self.address,
            port=PORT,
            username=ADMIN,
            password=SYSTEM_PASSWORDS[ADMIN],
            decode_responses=True,
            socket_timeout=5,
        )

    def denied_commands(self) -> list[object]:
        """Return the `ACL LOG` entries of commands that a system user was denied, or none if the server is down."""
        try:
            with connect_authenticated(
                self.address, PORT, (SYSTEM_PASSWORDS[ADMIN].encode(),), 0.5, user=ADMIN
            ) as link:
                reply: Any = link.execute(("ACL", "LOG", "128"))[0]
        except OSError:
            return []
        entries = (
            (dict(zip(entry[::2], entry[1::2], strict=True)) for entry in reply) if isinstance(reply, list) else ()
        )
        return [entry for entry in entries if entry[b"username"].startswith(b"_") and entry[b"reason"] != b"auth"]

    def is_listening(self) -> bool:
        """Return whether the server's port accepts connections."""
        with socket.socket() as probe:
            return probe.connect_ex((self.address, PORT)) == 0

    def probe(self, path: str) -> tuple[int, str]:
        """Call one of the agent's probe endpoints, and return the HTTP status and body."""
        connection = HTTPConnection(self.address, AGENT_PORT, timeout=5)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode().strip()
        finally:
            connection.close()


@dataclass
class Pods:
    """All simulated Pods of an instance.

    Leaving the context kills them, deletes their files, and asserts that no system user lacked a permission.
    """

    spec: Any
    line: str
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    pods: dict[Member, Pod] = field(default_factory=dict[Member, Pod])
    root: Path = field(default_factory=lambda: Path(tempfile.mkdtemp(prefix="valkey-pods-")))
    password: str = PASSWORD.decode()

    @property
    def dialer(self) -> DirectDialer:
        """A dialer that connects directly to the servers, as the user of `pulumi up`."""
        return DirectDialer(Credentials(OPERATOR, SYSTEM_PASSWORDS[OPERATOR]))

    def directory(self) -> Mapping[Member, Endpoint]:
        """Return the endpoints of the running Pods, by member."""
        return {
            member: Endpoint(member, pod.name, pod.host, pod.address, PORT, BUS_PORT)
            for member, pod in self.pods.items()
            if not pod.stopped
        }

    def start(self) -> None:
        """Start all Pods, and wait until their startup probes pass."""
        for member in self.spec.members:
            folder = self.root / str(member)
            folder.mkdir()
            self.pods[member] = Pod(self.spec, member, self.line, folder, new_address(), self.settings)
            self.pods[member].start()
        eventually(lambda: all(pod.probe("/started")[0] == 200 for pod in self.pods.values()), self)

    def replace(self, member: Member) -> None:
        """Kill a Pod, and start a replacement with an empty disk and a new address."""
        previous = self.pods[member]
        previous.stop()
        for name in ("run", "run-kept", "data"):
            shutil.rmtree(previous.folder / name)
        self.pods[member] = Pod(self.spec, member, self.line, previous.folder, new_address(), self.settings)
        self.pods[member].start()

    def client(self, member: Member) -> valkey.Valkey:
        """Return a client for a member's server."""
        return self.pods[member].client()

    def execute(self, member: Member, *command: str | int) -> object:
        """Send a command to a member's server, and return the unparsed reply."""
        with self.client(member) as client:
            client.response_callbacks.clear()
            return client.execute_command(*command)

    def logs(self) -> str:
        """Return the logs of all agents, with each line prefixed by its member."""
        return "\n".join(f"{member}: {line}" for member, pod in self.pods.items() for line in pod.log().splitlines())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        denied = [entry for pod in self.pods.values() if not pod.stopped for entry in pod.denied_commands()]
        for pod in self.pods.values():
            if pod.agent is not None and pod.agent.poll() is None:
                pod.agent.send_signal(signal.SIGCONT)
                if COVERAGE:
                    # A killed agent writes no measurements.
                    pod.agent.terminate()
                    with suppress(subprocess.TimeoutExpired):
                        pod.agent.wait(COVERAGE_TIMEOUT_S)
            pod.stop()
        shutil.rmtree(self.root, ignore_errors=True)
        assert denied == []


@contextmanager
def silenced(processes: Iterable[subprocess.Popen[bytes] | None]) -> Generator[None]:
    """Suspend the processes, so that requests to them time out as in a partition. A container is suspended whole."""
    running = [process for process in processes if process is not None]
    for process in running:
        _signal(process, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in running:
            _signal(process, signal.SIGCONT)


def _signal(process: subprocess.Popen[bytes], number: int) -> None:
    if process.poll() is None and os.getpgid(process.pid) == process.pid:
        os.killpg(process.pid, number)
    else:
        process.send_signal(number)


def eventually(condition: Callable[[], object], pods: Pods, timeout_s: float = 60.0) -> None:
    """Wait until `condition` returns true, ignoring socket and Valkey errors. Fails with the logs on timeout."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            if condition():
                return
        except OSError, valkey.ValkeyError:
            pass
        assert time.monotonic() < deadline, pods.logs()
        time.sleep(0.02)
