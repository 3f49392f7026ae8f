"""The Pod's scripts and agent with real servers of each minor version, including unusual passwords."""

import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import cast

import pytest
import valkey

from dev.local.toolchain.servers import cli
from tests.dataplane.servers import VERSIONS, binary, peak_resident_kb
from tests.support.core import core_on_newest, each_version
from tests.support.passwords import SYSTEM_PASSWORDS, mount_secret
from tests.support.process_logs import LOGS
from tests.support.specs import IN_MEMORY
from tests.support.timeouts import TIMEOUT_S
from valkey_components import ClusterArgs
from valkey_components.config.render import config_data, start_hash
from valkey_components.manifests.pod.code import server_code
from valkeyctl.agent.server.datadir import AOF_DIRECTORY, AOF_MANIFEST, TEMPORARY_AOF
from valkeyctl.dataplane.auth.acl import ADMIN, OPERATOR, REPLICATION
from valkeyctl.dataplane.auth.system_secret import HASH_SEED_KEY

CHECKOUT = Path(__file__).resolve().parents[3]
PASSWORDS = {
    "letters": "hunter2",
    "blanks": " a  b ",
    "quotes": "'single' \"double\" `tick`",
    "backslashes": r"\x41 \\ \n \0 C:\dir",
    "shell": "$HOME $(id) ${x} ; # & | < > * ~",
    "percent": "100%s %d %%",
    "unicode": "pässwörd-密码-🔑",
    "line break at the end": "hunter2\n",
    "several line breaks": "a\n\nb\n\n",
    "control characters": "a\tb\rc\x01d",
    "500 characters": "x" * 500,
}
PASSWORD_KINDS = [pytest.param(password, id=kind, marks=pytest.mark.slow) for kind, password in PASSWORDS.items()]
ALL_KINDS = pytest.param(f" {''.join(PASSWORDS.values())}\n\n", id="all kinds")


class Pod:
    """A simulated Pod: a directory for its volumes, and the environment variables of the Pod template."""

    def __init__(self, folder: Path, line: str, password: bytes) -> None:
        self.folder, self.line = folder, line
        for name in ("config", "run", "run-kept", "data"):
            (folder / name).mkdir()
        self.port = _free_port()
        files = config_data(ClusterArgs(persistence=False, version=line, replicas=0)) | server_code("sessions").texts
        replacements = {'dir "/data"': f'dir "{folder / "data"}"', 'port "6379"': f'port "{self.port}"'}
        for text, replacement in replacements.items():
            assert text in files["valkey.conf"]
            files["valkey.conf"] = files["valkey.conf"].replace(text, replacement)
        for name, text in files.items():
            (folder / "config" / name).write_text(text)
        self.secret = folder / "password"
        self.secret.write_bytes(password)
        # The system users get variants of the same unusual password.
        self.system = mount_secret(folder / "system", {user: user + password.decode() for user in SYSTEM_PASSWORDS})
        # As the kubelet mounts it: readable, not writable.
        self.secret.chmod(0o440)
        self.process: subprocess.Popen[bytes] | None = None
        self.agent: subprocess.Popen[bytes] | None = None
        self.agent_port = _free_port()

    @property
    def environment(self) -> dict[str, str]:
        return {
            "PATH": os.environ["PATH"],
            # Otherwise the agent would contact the cluster in the developer's ~/.kube/config.
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            "POD_NAME": "sessions-s0-0",
            "POD_NAMESPACE": "data",
            "INSTANCE": "sessions",
            "AGENT_PORT": str(self.agent_port),
            "POD_IP": "127.0.0.1",
            "POD_HOST": "sessions-s0-0.sessions-headless.data.svc",
            "VALKEY_CONFIG_DIR": str(self.folder / "config"),
            "VALKEY_DATA": str(self.folder / "data"),
            "VALKEY_SYSTEM_SECRET": str(self.system),
            "VALKEY_SECRET": str(self.secret),
            "VALKEY_RUN": str(self.folder / "run"),
            "VALKEY_SERVER": str(binary(self.line)),
            "VALKEY_CLI": str(cli(self.line)),
            "VALKEY_PORT": str(self.port),
            "VALKEY_BUS_PORT": str(self.port + 10_000),
        }

    def start(self) -> None:
        self.start_agent()
        with LOGS.keep(self.folder / "log").open("ab") as log:
            script = str(self.folder / "config" / "start.sh")
            self.process = subprocess.Popen(["sh", script], env=self.environment, stdout=log, stderr=log)
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline and self.process.poll() is None:
            try:
                socket.create_connection(("127.0.0.1", self.port), 1).close()
            except OSError:
                time.sleep(0.02)
            else:
                return
        raise AssertionError((self.folder / "log").read_text())

    def start_agent(self) -> None:
        if self.agent is None:
            with LOGS.keep(self.folder / "agent.log").open("ab") as log:
                command = [sys.executable, "-m", "valkeyctl.agent"]
                self.agent = subprocess.Popen(command, cwd=CHECKOUT, env=self.environment, stdout=log, stderr=log)
            _eventually(self._agent_is_listening)

    def stop(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait(10)

    def kill_all(self) -> None:
        self.stop()
        if self.agent:
            self.agent.kill()
            self.agent.wait(10)

    def probe(self, path: str) -> tuple[int, str]:
        connection = HTTPConnection("127.0.0.1", self.agent_port, timeout=5)
        connection.request("GET", path)
        response = connection.getresponse()
        text = response.read().decode().strip()
        connection.close()
        return response.status, text

    def _agent_is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.agent_port)) == 0

    def ready(self) -> bool:
        return self.probe("/ready")[0] == 200

    def sh(self, script: str, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", str(self.folder / "config" / script), *arguments],
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )

    def client(self, password: bytes | None = None) -> valkey.Valkey:
        """Return a client of `default` with `password`, or without one a client of the unrestricted user."""
        user, secret = (ADMIN, (self.system / ADMIN).read_bytes()) if password is None else (None, password)
        return valkey.Valkey(port=self.port, username=user, password=secret, decode_responses=True)  # type: ignore[arg-type]


@pytest.fixture(params=VERSIONS)
def version(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def pod(version: str, tmp_path: Path) -> Iterator[Pod]:
    created = Pod(tmp_path, version, b"hunter2")
    yield created
    created.kill_all()


@core_on_newest
@pytest.mark.parametrize("text", [ALL_KINDS, *PASSWORD_KINDS])
def test_any_password_works_and_is_not_leaked(text: str, version: str, tmp_path: Path) -> None:
    password = text.encode()
    pod = Pod(tmp_path, version, password)
    try:
        pod.start()
        assert pod.client().ping()
        for wrong in (password + b"x", password[:-1], b""):
            with pytest.raises((valkey.AuthenticationError, valkey.ResponseError)):
                pod.client(wrong).ping()
        # Replicas authenticate to their primary with the same bytes.
        assert pod.client().config_get("primaryauth") == {"primaryauth": REPLICATION + password.decode()}
        assert pod.client(password).ping()
        assert pod.sh("probe.sh", "live").returncode == 0
        assert pod.sh("cli.sh", "ping").stdout == "PONG\n"
        assert pod.process is not None
        argv = Path(f"/proc/{pod.process.pid}/cmdline").read_bytes()
        environ = Path(f"/proc/{pod.process.pid}/environ").read_bytes()
        assert password not in argv
        assert password not in environ
        assert pod.agent is not None
        assert password not in Path(f"/proc/{pod.agent.pid}/environ").read_bytes()
    finally:
        pod.kill_all()
    assert password not in (tmp_path / "log").read_bytes()
    assert password not in (tmp_path / "agent.log").read_bytes()


@core_on_newest
def test_runtime_files_are_accessible_only_to_owner_and_group(pod: Pod) -> None:
    pod.start()
    paths = list((pod.folder / "run").rglob("*"))
    assert {"default.password", "_operator.password", "users.acl", "valkey.conf"} <= {path.name for path in paths}
    for path in paths:
        # Containers with different UIDs share these files through the Pod's fsGroup.
        needed = 0o070 if path.is_dir() else 0o060 if path.is_fifo() else 0o040
        assert path.stat().st_mode & (needed | 0o007) == needed, path


@each_version
def test_scan_continues_on_another_member_if_the_server_has_a_seed(version: str, tmp_path: Path) -> None:
    """The Pods have no version label, as with an image whose tag has none."""
    keys = {f"key:{number}" for number in range(2000)}
    cursor, found = 0, set()
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        pod = Pod(tmp_path / name, version, b"hunter2")
        (pod.system / HASH_SEED_KEY).write_text("shared")
        try:
            pod.start()
            client = pod.client()
            client.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
            _eventually(lambda pod=pod: "cluster_state:ok" in pod.sh("cli.sh", "cluster", "info").stdout)
            client.mset({f"{{one-slot}}{key}": "" for key in keys})
            cursor, page = client.scan(cursor, count=len(keys) // 2 if name == "first" else len(keys) * 2)
            found |= set(page)
        finally:
            pod.kill_all()
    assert (cursor, len(found) == len(keys)) == (0, version not in ("8.0", "8.1", "9.0"))


@core_on_newest
def test_server_announces_pod_address_and_names(pod: Pod) -> None:
    pod.start()
    config = pod.client().config_get("cluster-announce-*")
    assert config["cluster-announce-ip"] == "127.0.0.1"
    assert config["cluster-announce-hostname"] == "sessions-s0-0.sessions-headless.data.svc"
    assert config["cluster-announce-human-nodename"] == "sessions-s0-0"


@pytest.mark.parametrize(("command", "appendonly"), [("BGSAVE", "no"), ("BGREWRITEAOF", "yes")])
def test_temporary_files_of_a_killed_server_are_removed(pod: Pod, command: str, appendonly: str) -> None:
    data, config = pod.folder / "data", pod.folder / "config" / "live.conf"
    config.write_text(config.read_text().replace('appendonly "no"', f'appendonly "{appendonly}"'))
    pod.start()
    client = pod.client()
    client.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
    _eventually(lambda: "cluster_state:ok" in pod.sh("cli.sh", "cluster", "info").stdout)
    client.set("key", "value")
    client.save()
    client.pipeline(transaction=False).config_set("rdb-key-save-delay", 60 * 10**6).execute_command(command).execute()
    _eventually(lambda: any(data.glob("temp-*")))
    # As when a container is killed, the child gets no chance to clean up.
    assert pod.process is not None
    pod.process.send_signal(signal.SIGSTOP)
    os.kill(int(next(data.glob("temp-*")).stem.rpartition("-")[2]), signal.SIGKILL)
    pod.stop()
    pod.start()
    assert list(data.rglob("temp-*")) == []
    _eventually(lambda: pod.sh("cli.sh", "dbsize").stdout == "1\n")


@core_on_newest
@pytest.mark.parametrize("sync_is_unfinished", [True, False])
def test_start_keeps_the_aof_and_the_sign_of_an_unfinished_sync(pod: Pod, *, sync_is_unfinished: bool) -> None:
    data, unfinished = pod.folder / "data", f"{AOF_DIRECTORY}/{TEMPORARY_AOF}"
    kept = {f"{AOF_DIRECTORY}/appendonly.aof.{name}" for name in ("manifest", "1.incr.aof")}
    temporary = {"temp-7.rdb", "temp-1766.7.rdb", "temp-rewriteaof-bg-7.aof", "nodes.conf.tmp-7-1766"}
    (data / AOF_DIRECTORY).mkdir()
    for name in (*kept, *temporary, f"{AOF_DIRECTORY}/temp-appendonly.aof.manifest", unfinished):
        (data / name).touch()
    (data / AOF_DIRECTORY / AOF_MANIFEST).write_text("file appendonly.aof.1.incr.aof seq 1 type i\n")
    written_at = time.time() + (10 if sync_is_unfinished else -10)
    os.utime(data / unfinished, (written_at, written_at))
    pod.start()
    _eventually(lambda: pod.sh("cli.sh", "ping").stdout == "PONG\n")
    files = {str(path.relative_to(data)) for path in data.rglob("*") if path.is_file()}
    assert files & {*kept, *temporary, unfinished} == kept | ({unfinished} if sync_is_unfinished else set())
    assert f"{AOF_DIRECTORY}/temp-appendonly.aof.manifest" not in files


@core_on_newest
@pytest.mark.parametrize(("content", "reason"), [(b"", "the password is empty"), (None, "a file is missing")])
def test_server_does_not_start_without_password(pod: Pod, content: bytes | None, reason: str) -> None:
    pod.secret.chmod(0o640)
    if content is None:
        pod.secret.unlink()
    else:
        pod.secret.write_bytes(content)
    pod.start_agent()
    result = pod.sh("start.sh")
    assert result.returncode == 1
    assert result.stderr == f"start.sh: {reason}: {pod.secret}\n"


@core_on_newest
def test_server_is_live_before_it_is_ready(pod: Pod) -> None:
    assert pod.sh("probe.sh", "live").returncode == 1
    pod.start_agent()
    assert pod.probe("/started") == (503, "the server is down")
    pod.start()
    assert pod.sh("probe.sh", "live").returncode == 0
    _eventually(lambda: pod.probe("/started") == (200, "the server is serving"))
    assert pod.probe("/ready") == (503, "is not in a cluster that serves slots")
    pod.client().execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
    _eventually(pod.ready)
    assert pod.probe("/alive") == (200, "all threads are running")


@pytest.mark.core
@each_version
@pytest.mark.slow
def test_new_data_reuses_the_memory_of_flushed_data(pod: Pod) -> None:
    """As in a full sync or a restore. By default, jemalloc keeps that memory resident for seconds, and takes more."""
    pod.start()
    client = pod.client()
    client.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
    _eventually(pod.ready)
    assert pod.process is not None
    peaks: list[int] = []
    for _ in range(3):
        client.eval("local value = string.rep('x', 2e4) for n = 1, 4000 do redis.call('set', '{a}' .. n, value) end", 0)
        peaks.append(peak_resident_kb(pod.process.pid))
        client.flushall(asynchronous=True)
        _eventually(lambda: cast("dict[str, int]", client.info())["lazyfree_pending_objects"] == 0)
    assert peaks[-1] < 1.1 * peaks[0]


def test_probes_use_server_password_after_secret_changes(pod: Pod) -> None:
    pod.start()
    pod.client().execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
    # A changed Secret updates the mounted file, but not the running server.
    mount_secret(pod.system)
    _eventually(pod.ready)


def test_server_rejecting_password_is_live_but_not_ready(pod: Pod) -> None:
    pod.start()
    pod.client().execute_command("ACL", "SETUSER", OPERATOR, "resetpass", ">another")
    assert pod.sh("probe.sh", "live").returncode == 0
    assert pod.agent is not None
    pod.agent.kill()  # its connection is already authenticated, but a new agent must send AUTH
    pod.agent.wait()
    pod.agent = None
    pod.start_agent()
    _eventually(lambda: pod.probe("/started")[0] == 200)
    status, reason = pod.probe("/ready")
    assert status == 503
    assert "WRONGPASS" in reason


def test_server_at_maxclients_is_live(pod: Pod) -> None:
    """Killing it would move its clients to the next server, which would then reach `maxclients` too."""
    pod.start()
    client = pod.client()
    client.config_set("maxclients", 1)
    result = pod.sh("probe.sh", "live")
    assert result.returncode == 0, result.stdout


def test_loading_server_is_live_but_not_ready(pod: Pod) -> None:
    pod.start()
    client = pod.client()
    client.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
    _eventually(pod.ready)
    client.mset({f"{{a}}{n}": "x" * 100 for n in range(2000)})
    client.save()
    pod.stop()
    # Slow down loading and serve clients frequently, so that the probes can observe it.
    config = pod.folder / "run-kept" / "live.conf"
    slow = "key-load-delay 3000\nloading-process-events-interval-bytes 1024\n"
    config.write_text(f"{config.read_text()}{slow}")
    pod.start()
    assert pod.sh("probe.sh", "live").returncode == 0
    _eventually(lambda: pod.probe("/started") == (200, "the server is loading"))
    status, reason = pod.probe("/ready")
    assert status == 503
    assert "loading" in reason


@core_on_newest
def test_replica_is_ready_only_while_it_is_a_good_copy(version: str, tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    primary, replica = Pod(tmp_path / "a", version, b"hunter2"), Pod(tmp_path / "b", version, b"hunter2")
    try:
        primary.start()
        replica.start()
        primary.client().execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
        node = primary.client().execute_command("CLUSTER MYID")
        replica.client().execute_command("CLUSTER MEET", "127.0.0.1", primary.port)
        _eventually(lambda: node in str(replica.client().execute_command("CLUSTER NODES")))
        replica.client().config_set("primaryauth", "another")
        _eventually(lambda: _succeeds(lambda: replica.client().execute_command("CLUSTER REPLICATE", node)))
        _eventually(lambda: replica.probe("/ready") == (503, "is a replica whose link to its primary is down"))
        assert replica.sh("probe.sh", "live").returncode == 0
        replica.client().config_set("primaryauth", f"{REPLICATION}hunter2")
        _eventually(replica.ready)
        primary.kill_all()
        _eventually(lambda: replica.client().info("replication")["master_link_status"] == "down")
        _eventually(lambda: not replica.ready())
    finally:
        primary.kill_all()
        replica.kill_all()


@pytest.mark.core
@pytest.mark.parametrize(
    ("change", "differs"),
    [({"config": {"tcp-backlog": "100"}}, True), ({"config": {"hz": "20"}}, False), ({"timeoutSeconds": 60}, False)],
)
def test_start_hash_changes_only_for_settings_that_need_restart(change: dict[str, object], differs: bool) -> None:  # noqa: FBT001
    plain, other = (start_hash(config_data(ClusterArgs.model_validate(IN_MEMORY | args))) for args in ({}, change))
    assert (plain != other) == differs


def _eventually(condition: Callable[[], bool], timeout_s: float = TIMEOUT_S) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


def _succeeds(command: Callable[[], object]) -> bool:
    try:
        command()
    except valkey.ResponseError:
        return False
    return True


def _free_port() -> int:
    """Return a free port whose cluster bus port (10,000 higher) is also free.

    Both are below the ephemeral range, so no outgoing connection can take them before the server listens.
    """
    for _ in range(100):
        port = 11_000 + secrets.randbelow(11_000)
        with socket.socket() as own, socket.socket() as bus:
            try:
                own.bind(("127.0.0.1", port))
                bus.bind(("127.0.0.1", port + 10_000))
            except OSError:
                continue
            return port
    raise AssertionError("no free port")
