"""With TLS the own server is asked by its socket, and others only where they have the instance's certificate."""

from __future__ import annotations

import socket
import ssl
import tempfile
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from tests.certificates import Authority
from valkeyctl.agent.client import ServerConnection
from valkeyctl.agent.env import Environment
from valkeyctl.agent.peers import mounted_certificates, tls_handshake
from valkeyctl.dataplane.model import Member

DOMAIN = "c-headless.n.svc"
PLAIN = Environment("c-s0-0", "n", "c", "127.0.0.1", f"c-s0-0.{DOMAIN}", Member(0, 0))


def answering(listener: socket.socket, tls: ssl.SSLContext | None = None) -> None:
    """Says PONG to whoever asks once."""

    def serve() -> None:
        try:
            made, _ = listener.accept()
            with made if tls is None else tls.wrap_socket(made, server_side=True) as connection:
                connection.recv(1 << 16)
                connection.sendall(b"+PONG\r\n")
        except OSError:
            pass

    threading.Thread(target=serve, daemon=True).start()


@pytest.fixture
def place(tmp_path: Path) -> Environment:
    mounted = tmp_path / "tls"
    mounted.mkdir()
    for name, text in Authority(tmp_path / "ca").secret(f"*.{DOMAIN}").items():
        (mounted / name).write_text(text)
    return replace(PLAIN, run=tmp_path, tls=mounted)


def test_the_own_server_is_asked_by_its_socket(place: Environment) -> None:
    with pytest.raises(ConnectionRefusedError):  # as where nobody listens at a port: it isn't started yet
        ServerConnection(*place.local_server, 5)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(place.local_server[0])
        listener.listen()
        answering(listener)
        with ServerConnection(*place.local_server, 5) as link:
            assert link.execute(("PING",)) == [b"PONG"]


@pytest.fixture
def _no_place_for_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """As in an agent's container, whose root file system nobody writes to."""

    def refuse(*_: object, **__: object) -> None:
        raise FileNotFoundError("No usable temporary directory found")

    monkeypatch.setattr(tempfile, "mkstemp", refuse)


@pytest.mark.usefixtures("_no_place_for_files")
@pytest.mark.parametrize("ours", [True, False])
def test_another_server_has_to_have_the_instances_certificate(place: Environment, tmp_path: Path, ours: bool) -> None:  # noqa: FBT001
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    assert place.tls is not None
    theirs = (place.tls / "tls.crt", place.tls / "tls.key")
    context.load_cert_chain(*(theirs if ours else Authority(tmp_path / "other").pair(f"*.{DOMAIN}")))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        answering(listener, context)
        where = listener.getsockname()
        if ours:
            with ServerConnection(*where, 5, tls_handshake(place)) as link:
                assert link.execute(("PING",)) == [b"PONG"]
        else:
            with pytest.raises(ssl.SSLCertVerificationError):
                ServerConnection(*where, 5, tls_handshake(place))


def test_in_plaintext_nothing_is_asked_for() -> None:
    assert (tls_handshake(PLAIN), mounted_certificates(PLAIN), PLAIN.local_server) == (None, None, ("127.0.0.1", 6379))
