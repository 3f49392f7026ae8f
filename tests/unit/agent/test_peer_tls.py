"""Tests of the agent's connections with TLS: a Unix socket to the local server, verified TLS to the others."""

import socket
import ssl
import tempfile
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from valkeyctl.agent.env import Environment
from valkeyctl.agent.server.tls import mounted_certificates, tls_handshake
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Member

DOMAIN = "c-headless.n.svc"
PLAIN = Environment("c-s0-0", "n", "c", "127.0.0.1", f"c-s0-0.{DOMAIN}", Member(0, 0))


def serve_pong(listener: socket.socket, tls: ssl.SSLContext | None = None) -> None:
    """Reply PONG to one request, in a thread."""

    def serve() -> None:
        try:
            accepted, _ = listener.accept()
            with accepted if tls is None else tls.wrap_socket(accepted, server_side=True) as connection:
                connection.recv(1 << 16)
                connection.sendall(b"+PONG\r\n")
        except OSError:
            pass

    threading.Thread(target=serve, daemon=True).start()


@pytest.fixture
def env(tmp_path: Path) -> Environment:
    mounted = tmp_path / "tls"
    mounted.mkdir()
    for name, text in Authority(tmp_path / "ca").secret(f"*.{DOMAIN}").items():
        (mounted / name).write_text(text)
    return replace(PLAIN, run=tmp_path, tls=mounted)


def test_local_server_is_reached_over_unix_socket(env: Environment) -> None:
    with pytest.raises(ConnectionRefusedError):  # a missing socket file raises like a closed port
        ServerConnection(*env.local_server, 5)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(env.local_server[0])
        listener.listen()
        serve_pong(listener)
        with ServerConnection(*env.local_server, 5) as link:
            assert link.execute(("PING",)) == [b"PONG"]


@pytest.fixture
def _read_only_filesystem(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate the read-only root filesystem of the agent container."""

    def refuse(*_: object, **__: object) -> None:
        raise FileNotFoundError("No usable temporary directory found")

    monkeypatch.setattr(tempfile, "mkstemp", refuse)


@pytest.mark.usefixtures("_read_only_filesystem")
@pytest.mark.parametrize("trusted", [True, False])
def test_remote_server_must_present_instance_certificate(env: Environment, tmp_path: Path, trusted: bool) -> None:  # noqa: FBT001
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    assert env.tls is not None
    instance_pair = (env.tls / "tls.crt", env.tls / "tls.key")
    context.load_cert_chain(*(instance_pair if trusted else Authority(tmp_path / "other").pair(f"*.{DOMAIN}")))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        serve_pong(listener, context)
        where = listener.getsockname()
        if trusted:
            with ServerConnection(*where, 5, tls_handshake(env)) as link:
                assert link.execute(("PING",)) == [b"PONG"]
        else:
            with pytest.raises(ssl.SSLCertVerificationError):
                ServerConnection(*where, 5, tls_handshake(env))


def test_agent_keeps_its_certificate_until_a_renewal_is_usable(env: Environment, tmp_path: Path) -> None:
    def renew(*, server_only: bool) -> None:
        assert env.tls is not None
        for name, text in Authority(tmp_path / "next").secret(f"*.{DOMAIN}", server_only=server_only).items():
            (env.tls / name).write_text(text)

    first = mounted_certificates(env)
    renew(server_only=True)
    assert mounted_certificates(env) == first
    renew(server_only=False)
    assert mounted_certificates(env) != first
