"""`status` states a cause that many members share once, and the root cause first."""

import base64
import socket
import socketserver
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.support.certificates import Authority
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, workload
from valkeyctl.cli.main import app
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.status import InstanceStatus, write_status

SECRETS = "/api/v1/namespaces/valkey/secrets"
SHARDS = {"cluster": 3, "replica": 1}
REPLICAS = 2
MEMBER_NAMES = "*.sessions-headless.valkey.svc"


class Refusal(socketserver.BaseRequestHandler):
    """A server's side of a connection: a TLS handshake if it has a certificate, or else the rejection of a password."""

    server: Listener

    def handle(self) -> None:
        connection: socket.socket = self.request
        with suppress(OSError):
            if self.server.tls:
                self.server.tls.wrap_socket(connection, server_side=True).close()
            while connection.recv(1 << 16):
                connection.sendall(b"-WRONGPASS invalid username-password pair or user is disabled.\r\n" * 20)


class Listener(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64
    tls: ssl.SSLContext | None = None


@pytest.fixture
def listener() -> Iterator[Listener]:
    with Listener(("127.0.0.1", 0), Refusal) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def put_secret(fake: FakeApi, name: str, data: dict[str, str]) -> None:
    encoded = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
    fake.put(f"{SECRETS}/{name}", {"data": encoded})


def create_instance(api: Api, fake: FakeApi, architecture: str, port: int, tls: str | None = None) -> None:
    """Create an instance whose members all have the address 127.0.0.1 and `port`."""
    put_secret(fake, "system", {"password": "of-a-test"})
    credentials = {"user": "_operator", "secretName": "system", "key": "password", "tls": tls}
    shards = SHARDS[architecture]
    desired = DesiredState(
        shards=shards, replicas=REPLICAS, port=port, architecture=architecture, credentials=credentials
    )
    status = InstanceStatus("Ready", desired=desired, formed=True)
    write_status(api, "valkey", "sessions", "acme/valkey/prod/sessions", status)
    for shard in range(shards):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard, replicas=REPLICAS + 1))
        for ordinal in range(REPLICAS + 1):
            fake.put(f"{PODS}/sessions-s{shard}-{ordinal}", pod(shard, ordinal, podIP="127.0.0.1"))


def status(fake: FakeApi, *arguments: str) -> str:
    options = ("--kubeconfig", fake.kubeconfig, "-n", "valkey", "--transport", "direct")
    result = CliRunner().invoke(app, ["status", *options, *arguments])
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.parametrize("architecture", SHARDS)
def test_expired_certificate_comes_before_the_error_that_it_causes(
    api: Api, fake: FakeApi, listener: Listener, tmp_path: Path, architecture: str
) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.pair(MEMBER_NAMES, hours=-1, age_hours=2)
    listener.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    listener.tls.load_cert_chain(certificate, key)
    files = {"ca.crt": authority.ca, "tls.crt": certificate, "tls.key": key}
    put_secret(fake, "tls", {name: file.read_text() for name, file in files.items()})
    create_instance(api, fake, architecture, listener.server_address[1], tls="tls")
    output = status(fake)
    assert output.count("TLS failed") == 1, output
    root_cause, effect = (line.strip() for line in output.splitlines() if "expired" in line)
    assert root_cause.startswith("CertificateValid is False")
    assert effect.startswith("MembersPresent is False")


@pytest.mark.parametrize("architecture", SHARDS)
def test_rejected_password_is_stated_once(api: Api, fake: FakeApi, listener: Listener, architecture: str) -> None:
    """It also blocks the plan, whose message repeats the error of each member."""
    create_instance(api, fake, architecture, listener.server_address[1])
    output = status(fake)
    assert output.count("invalid username-password pair") == 1, output
    assert "fail: " in output


def test_json_has_the_whole_problem_of_each_member(api: Api, fake: FakeApi, listener: Listener) -> None:
    create_instance(api, fake, "replica", listener.server_address[1])
    assert status(fake, "--json").count('"problem": "authentication failed: ') == REPLICAS + 1


def test_errors_that_differ_only_in_the_pod_are_one_cause(
    api: Api, fake: FakeApi, listener: Listener, tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    listener.tls = authority.server("another-name")
    put_secret(fake, "tls", authority.secret("sessions"))
    create_instance(api, fake, "cluster", listener.server_address[1], tls="tls")
    output = status(fake)
    assert output.count("mismatch") == 1, output


def test_certificate_that_is_still_valid_is_no_root_cause(api: Api, fake: FakeApi, tmp_path: Path) -> None:
    put_secret(fake, "tls", Authority(tmp_path).secret(MEMBER_NAMES, hours=1, age_hours=100))
    create_instance(api, fake, "replica", port=1, tls="tls")
    output = status(fake)
    assert output.index("MembersPresent is False") < output.index("CertificateValid is False (ExpiresSoon)")


@pytest.mark.parametrize(
    ("name", "server_only", "lacks"),
    [(MEMBER_NAMES, True, "does not allow client authentication"), ("other", False, "does not cover sessions-s0-0.")],
)
def test_unusable_certificate_is_named_with_what_it_lacks(
    api: Api, fake: FakeApi, tmp_path: Path, name: str, *, server_only: bool, lacks: str
) -> None:
    put_secret(fake, "tls", Authority(tmp_path).secret(name, server_only=server_only))
    create_instance(api, fake, "replica", port=1, tls="tls")
    assert lacks in " ".join(status(fake).split())
