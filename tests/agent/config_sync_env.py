"""A test setup for `ConfigSync`: real servers, one sync thread per server, and an in-process fake API server."""

import base64
import io
import json
import subprocess
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import valkey

from tests.dataplane.servers import PORT, binary, new_address
from tests.support.passwords import SYSTEM_PASSWORDS, mount_secret, secret_object
from tests.support.process_logs import LOGS
from tests.support.specs import IN_MEMORY
from tests.unit.agent.fakes import eventually, fake_local
from tests.unit.kube.fake_api import FakeApi
from valkey_components import ClusterArgs
from valkey_components.config.render import config_data
from valkeyctl.agent.config import render
from valkeyctl.agent.config.passwords import RotationTimeouts
from valkeyctl.agent.config.sync import ConfigSync
from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import USERS, AppliedConfig
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.agent.server.files import ServerFiles
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.acl import ADMIN, DEFAULT, OPERATOR
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.settings import read_directives
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.labels import OVERRIDES_KEY
from valkeyctl.kube.records.serialization import encode

NAMESPACE, INSTANCE = "valkey", "sessions"
CONFIG_MAPS = f"/api/v1/namespaces/{NAMESPACE}/configmaps"
DECLARED = f"{CONFIG_MAPS}/sessions-declared"
SECRET = f"/api/v1/namespaces/{NAMESPACE}/secrets/sessions-auth"
SYSTEM_SECRET = f"/api/v1/namespaces/{NAMESPACE}/secrets/sessions-system"
ROTATION = RotationTimeouts(grace_s=2.0, switch_s=20.0, deadline_s=60.0)


@dataclass
class SyncPod:
    """A simulated Pod: its directory, its server process and its `ConfigSync` thread."""

    line: str
    folder: Path
    member: Member
    addresses: dict[Member, str]
    extra: Sequence[str] = ()
    spec_memory_limit: int | None = None
    log: io.StringIO = field(default_factory=io.StringIO)
    stopping: threading.Event = field(default_factory=threading.Event)
    process: subprocess.Popen[bytes] | None = None
    thread: threading.Thread | None = None
    errors: list[BaseException] = field(default_factory=list[BaseException])

    def __post_init__(self) -> None:
        self.addresses[self.member] = new_address()
        for name in ("config", "run", "run-kept", "data"):
            (self.folder / name).mkdir(parents=True)

    @property
    def address(self) -> str:
        return self.addresses[self.member]

    @property
    def environment(self) -> Environment:
        return Environment(
            pod=f"{INSTANCE}-{self.member}",
            namespace=NAMESPACE,
            instance=INSTANCE,
            address=self.address,
            host=f"{INSTANCE}-{self.member}.{INSTANCE}-headless.{NAMESPACE}.svc",
            member=self.member,
            client_port=PORT,
            config=self.folder / "config",
            secret=self.folder / "password",
            system_secret=self.folder / "system",
            desired_state_file=self.folder / "declared.json",
            data=self.folder / "data",
            run=self.folder / "run",
            spec_memory_limit=self.spec_memory_limit,
            node_name="node1",
            node_address="192.0.2.1",
            server_version=minor_version_tuple(self.line) or (0, 0),
        )

    def start(self) -> None:
        """Render the config and start the server, as the startup gate would."""
        render.write(self.environment)
        config = self.folder / "run" / "valkey.conf"
        command = ["setpriv", "--pdeathsig", "KILL", str(binary(self.line)), str(config), *self.extra]
        with LOGS.keep(self.folder / "server.log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log)
        eventually(self.is_serving)

    def restart(self) -> None:
        """Restart the server and keep its files, as a container restart does."""
        self.kill()
        self.start()

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def _passwords(self, user: str) -> tuple[bytes, ...]:
        return AppliedConfig(self.folder / "run").passwords(user).accepted

    def is_serving(self) -> bool:
        try:
            connect_authenticated(self.address, PORT, self._passwords(OPERATOR), 1.0).close()
        except OSError:
            return False
        return True

    def start_sync(self, fake: FakeApi, source: str = "sessions-auth") -> None:
        """Start `ConfigSync` in a thread. `source` is the Secret with the password of `default`."""
        others = {member: address for member, address in self.addresses.items() if member != self.member}
        local = fake_local(
            environment=self.environment,
            log=Log(to=self.log),
            monitor=self,
            connect=lambda: connect_authenticated(
                *self.environment.local_server, ServerFiles(self.environment).passwords(), 2.0
            ),
            api=lambda: connect(fake.kubeconfig, None),
        )
        config_sync = ConfigSync(
            local,
            SimpleNamespace(addresses=lambda: others),
            variables={"PASSWORD_SECRET": source},
            timeouts=ROTATION,
            check_s=0.5,
        )

        def run() -> None:
            try:
                config_sync.run(Worker(self.stopping))
            except BaseException as error:
                self.errors.append(error)
                raise

        self.thread = threading.Thread(target=run, daemon=True)
        self.thread.start()

    @property
    def state(self) -> ServerState:
        """A stub for the server monitor's state. The phase is always SERVING, even if the server is down."""
        try:
            with connect_authenticated(self.address, PORT, self._passwords(OPERATOR), 1.0) as connection:
                info = connection.execute(("INFO", "replication"))[0]
        except OSError:
            info = b""
        assert isinstance(info, bytes)
        return ServerState(0, ServerPhase.SERVING, 0.0, 0.0, info=info)

    def admin(self) -> valkey.Valkey:
        """Return a client of the unrestricted user."""
        return self.client(self._passwords(ADMIN)[0], ADMIN)

    def client(self, password: bytes, user: str = DEFAULT) -> valkey.Valkey:
        return valkey.Valkey(
            username=user,
            host=self.address,
            port=PORT,
            password=cast("str", password),
            decode_responses=True,
            socket_timeout=5,
            lib_name=None,
            lib_version=None,
        )

    def config_get_bytes(self, name: str) -> bytes:
        """Return the server's current value of a setting (`CONFIG GET`) as bytes."""
        with connect_authenticated(self.address, PORT, self._passwords(OPERATOR), 5.0) as connection:
            reply = connection.execute(("CONFIG", "GET", name))[0]
        assert isinstance(reply, list)
        assert isinstance(reply[1], bytes)
        return reply[1]

    def config_get(self, name: str) -> str:
        """Return the server's current value of a setting as a string."""
        return self.config_get_bytes(name).decode()

    def config_in_file(self, name: str) -> str | None:
        """Return the value of a setting in the rendered config file, which the next start reads."""
        return read_directives((self.folder / "run" / "valkey.conf").read_text()).get(name)


class SyncEnv:
    """The Pods of one instance. Leaving the context stops them and asserts that no sync thread crashed."""

    def __init__(self, fake: FakeApi, folder: Path, line: str, members: int = 1) -> None:
        self.fake, self.line, self.password = fake, line, b"first"
        addresses: dict[Member, str] = {}
        self.pods = [SyncPod(line, folder / str(n), Member(0, n), addresses) for n in range(members)]
        self.data: dict[str, str] = {}
        self.users: Sequence[UserSpec] = ()

    @property
    def pod(self) -> SyncPod:
        return self.pods[0]

    def start(self, config: Mapping[str, str]) -> None:
        """Start the servers with these settings, and wait until their sync threads have applied the ConfigMap.

        Before that, a manual change would be overwritten without being reported as drift.
        """
        self.write_config_map(config)
        self.write_secret(self.password)
        self.write_system_secret(SYSTEM_PASSWORDS)
        for pod in self.pods:
            for name, text in self.data.items():
                (pod.folder / "config" / name).write_text(text)
            (pod.folder / "password").write_bytes(self.password)
            mount_secret(pod.folder / "system")
            if record := (self.fake.objects.get(DECLARED) or {}).get("data", {}).get(OVERRIDES_KEY):
                (pod.folder / OVERRIDES_KEY).write_text(record)
            replacements = {
                'dir "/data"': f'dir "{pod.folder / "data"}"',
                'port "6379"': f'port "{PORT}"',
                "bind * -::*": f'bind "{pod.address}"',
                # Use standalone replication, so that no cluster has to be formed.
                'cluster-enabled "yes"': 'cluster-enabled "no"',
            }
            base = pod.folder / "config" / "valkey.conf"
            text = base.read_text()
            for before, after in replacements.items():
                assert before in text
                text = text.replace(before, after)
            base.write_text(text)
            self.fake.put(
                f"/api/v1/namespaces/{NAMESPACE}/pods/{pod.environment.pod}", {"kind": "Pod", "apiVersion": "v1"}
            )
            pod.start()
            pod.start_sync(self.fake)
        eventually(lambda: all("settings are up to date" in pod.log.getvalue() for pod in self.pods), lambda: self.logs)

    def write_config_map(
        self,
        config: Mapping[str, str],
        *,
        raw: Mapping[str, str] | None = None,
        image: str | None = None,
        limit: str = "256Mi",
    ) -> None:
        """Write the ConfigMap as the Pulumi program would, for the servers' version or for another `image`.

        The settings in `raw` are appended without validation.
        """
        server = {"image": image} if image else {"version": self.line}
        spec = {**server, "config": dict(config), "resources": {"limits": {"memory": limit}}}
        self.data = config_data(ClusterArgs.model_validate(IN_MEMORY | spec))
        self.data[USERS] = json.dumps(encode(self.users))
        for name, value in (raw or {}).items():
            self.data["live.conf"] += f'{name} "{value}"\n'
        self.fake.put(f"{CONFIG_MAPS}/sessions-config", {"metadata": {}, "data": self.data})

    def write_secret(self, password: bytes) -> None:
        """Write the password to the Secret."""
        self.password = password
        self.fake.put(SECRET, {"metadata": {}, "data": {"password": base64.b64encode(password).decode()}})

    def write_system_secret(self, passwords: Mapping[str, str | bytes]) -> None:
        """Write the passwords of the system users to their Secret."""
        self.fake.put(SYSTEM_SECRET, secret_object(passwords))

    def events(self) -> list[dict[str, Any]]:
        return [o for path, o in self.fake.objects.items() if "/events/" in path]

    @property
    def logs(self) -> str:
        return "\n".join(pod.log.getvalue() for pod in self.pods)

    def __enter__(self) -> SyncEnv:
        return self

    def __exit__(self, *_: object) -> None:
        for pod in self.pods:
            pod.stopping.set()
            if pod.thread:
                pod.thread.join(10)
                assert not pod.thread.is_alive(), "the sync thread did not stop"
            if pod.process:
                pod.process.kill()
                pod.process.wait()
        assert [pod.errors for pod in self.pods] == [[] for _ in self.pods]
