"""A simulated Sentinel Pod that runs the real start script, and the servers that it monitors."""

import hashlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import valkey

from dev.local.toolchain.servers import cli
from tests.dataplane.servers import binary
from tests.support.passwords import mount_secret
from tests.support.process_logs import LOGS
from valkey_components.args.sentinel import SentinelArgs
from valkey_components.manifests.pod.code import sentinel_code
from valkey_components.manifests.sentinel import config_data
from valkeyctl.dataplane.auth.acl import DEFAULT, OPERATOR, SENTINEL, SENTINEL_RULES_ON_SERVERS

DEFAULT_PASSWORD, CLIENT_PASSWORD, OPERATOR_PASSWORD = "all", "asks", "manages"
SENTINEL_PASSWORD = "op\"er\\ator $(id) 'x' %s"  # noqa: S105 - test data
DEADLINE_S = 30.0
NAME = "data.sessions"
HOST = "sessions-s0-{}.sessions-headless.data.svc"


class SentinelPod:
    """A simulated Sentinel Pod in a directory. It listens on `address` and announces `host`."""

    def __init__(
        self,
        folder: Path,
        line: str,
        ordinal: int = 0,
        address: str = "127.0.0.1",
        host: str = "",
        *,
        anonymous: bool = False,
    ) -> None:
        self.folder, self.line, self.address = folder, line, address
        self.port = free_port(address)
        self.pod = f"sessions-sentinel-{ordinal}"
        self.host = host or f"{self.pod}.sessions-sentinel.data.svc"
        for name in ("config", "secrets", "data"):
            (folder / name).mkdir(parents=True)
        files = sentinel_code("sessions-sentinel", config_data(SentinelArgs(anonymous_discovery=anonymous))).texts
        replacements = {
            # This changes both the listening port and the announced port.
            "port 26379": f"port {self.port}",
            "bind * -::*": f"bind {address}\nbind-source-addr {address}",
        }
        for text, replacement in replacements.items():
            assert text in files["sentinel.conf"]
            files["sentinel.conf"] = files["sentinel.conf"].replace(f"{text}\n", f"{replacement}\n")
        for name, text in files.items():
            (folder / "config" / name).write_text(text)
        mount_secret(
            folder / "secrets", {DEFAULT: CLIENT_PASSWORD, OPERATOR: OPERATOR_PASSWORD, SENTINEL: SENTINEL_PASSWORD}
        )
        self.state_file = folder / "data" / "sentinel.conf"
        self.process: subprocess.Popen[bytes] | None = None
        self.command_prefix: tuple[str, ...] = ()
        self.primary_name = ""

    def environment(self, program: str) -> dict[str, str]:
        return {
            "PATH": os.environ["PATH"],
            "POD_NAME": self.pod,
            "POD_NAMESPACE": "data",
            "VALKEY_PRIMARY_NAME": self.primary_name,
            "POD_HOST": self.host,
            "VALKEY_CONFIG_DIR": str(self.folder / "config"),
            "VALKEY_SENTINEL_SECRETS": str(self.folder / "secrets"),
            "VALKEY_DATA": str(self.folder / "data"),
            "VALKEY_SERVER": program,
            "VALKEY_CLI": str(cli(self.line)),
            "VALKEY_PORT": str(self.port),
        }

    def render_config(self) -> list[str]:
        """Run the script without starting Sentinel, and return the lines of the config file that it wrote."""
        self._run("true")
        return self.state_file.read_text().splitlines()

    def _run(self, program: str) -> None:
        command = ["sh", str(self.folder / "config" / "sentinel.sh")]
        subprocess.run(command, env=self.environment(program), check=True, capture_output=True, timeout=DEADLINE_S)

    def start(self) -> None:
        with LOGS.keep(self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [*self.command_prefix, "sh", str(self.folder / "config" / "sentinel.sh")],
                env=self.environment(str(binary(self.line))),
                stdout=log,
                stderr=log,
            )
        wait_until(self.responds, (self.folder / "log").read_text)

    def stop(self) -> None:
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait(timeout=DEADLINE_S)
            self.process = None

    def client(self, user: str | None, password: str) -> valkey.Valkey:
        return valkey.Valkey(
            host=self.address,
            port=self.port,
            username=user,
            password=password,
            decode_responses=True,
            socket_timeout=5,
            lib_name=None,
            lib_version=None,
        )

    def execute(self, *command: str | int, user: str | None = OPERATOR, password: str = OPERATOR_PASSWORD) -> object:
        with self.client(user, password) as client:
            client.response_callbacks.clear()
            return client.execute_command(*command)

    def responds(self) -> bool:
        try:
            return self.execute("PING", user=DEFAULT, password=CLIENT_PASSWORD) == "PONG"
        except valkey.ValkeyError:
            return False

    def probe(self) -> int:
        result = subprocess.run(
            ["sh", str(self.folder / "config" / "sentinel_probe.sh")],
            env=self.environment(""),
            check=False,
            capture_output=True,
            timeout=DEADLINE_S,
        )
        return result.returncode


def wait_until(condition: Callable[[], bool], message: Callable[[], object] = lambda: "") -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline, message()
        time.sleep(0.05)


PORT = 7391


def data_server(folder: Path, line: str, address: str, primary: str, host: str = "") -> subprocess.Popen[bytes]:
    folder.mkdir()
    hashed = hashlib.sha256(SENTINEL_PASSWORD.encode()).hexdigest()
    (folder / "users").write_text(
        f"user default on >{DEFAULT_PASSWORD} ~* &* +@all\n"
        f"user {SENTINEL} on #{hashed} {' '.join(SENTINEL_RULES_ON_SERVERS)}\n"
    )
    settings = {
        "port": PORT,
        "bind": address,
        "bind-source-addr": address,
        "dir": folder,
        "aclfile": folder / "users",
        "primaryauth": DEFAULT_PASSWORD,
        "replica-announce-ip": host or address,
        "repl-diskless-sync-delay": 0,
        "logfile": LOGS.keep(folder / "log"),
        "save": '""',
        **({"replicaof": f"{primary} {PORT}"} if primary else {}),
    }
    (folder / "conf").write_text("".join(f"{name} {value}\n" for name, value in settings.items()))
    return subprocess.Popen([str(binary(line)), str(folder / "conf")], stdout=subprocess.DEVNULL)


def _as_default(address: str) -> valkey.Valkey:
    return valkey.Valkey(
        host=address,
        port=PORT,
        password=DEFAULT_PASSWORD,
        decode_responses=True,
        socket_timeout=5,
        lib_name=None,
        lib_version=None,
    )


def role(address: str) -> str:
    try:
        with _as_default(address) as client:
            reply: list[str] = client.execute_command("ROLE")  # type: ignore[assignment]
            return str(reply[0]) if len(reply) < 4 or reply[3] == "connected" else "joining"
    except valkey.ValkeyError:
        return ""


def has_quorum(pod: SentinelPod) -> bool:
    try:
        return str(pod.execute("SENTINEL", "CKQUORUM", NAME)).startswith("OK 3")
    except valkey.ValkeyError:
        return False


def free_port(address: str) -> int:
    with socket.socket() as probe:
        probe.bind((address, 0))
        return int(probe.getsockname()[1])
