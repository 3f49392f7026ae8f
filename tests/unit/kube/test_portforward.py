"""Tests of port-forwarding through the API server: ordering, error reporting, timeouts and TLS."""

import queue
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from valkey._parsers import _LibvalkeyParser
from valkey.connection import AbstractConnection, DefaultParser

from tests.support.certificates import Authority
from tests.support.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.kube.fake_api import kubeconfig_for
from tests.unit.kube.websocket_server import CLOSE, PING, ForwardServer, Session, echo, read_exactly, serving
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.api.portforward import (
    PortForwardDialer,
    TlsStream,
    TunnelClosedError,
    TunnelError,
    open_tunnel,
)

ENDPOINT = Endpoint(Member(0, 0), "sessions-s0-0", "sessions-s0-0.sessions-headless.valkey.svc", "10.0.0.1")

RIGHT, WRONG = Credentials(password="right"), Credentials(password="wr0ng-secret")  # noqa: S106 - made up


def api_of(server: ForwardServer, *, ca: str | None = None) -> Api:
    return connect(kubeconfig_for(server.url, {"certificate-authority": ca}, token="T"), None)  # noqa: S106 - made up


def test_bytes_of_any_size_arrive_in_order() -> None:
    with serving(echo) as server:
        tunnel = open_tunnel(api_of(server), "valkey", "sessions-s0-0", 6379, 2)
        for size in (1, 125, 126, 70_000, 400_000):
            data = bytes(index % 251 for index in range(size))
            threading.Thread(target=tunnel.sendall, args=(data,)).start()
            assert read_exactly(tunnel, size) == data
        tunnel.close()
        session = server.sessions[0]
        assert session.path == "/api/v1/namespaces/valkey/pods/sessions-s0-0/portforward?ports=6379"
        assert session.headers["authorization"] == "Bearer T"


POD_ID = "39e3b00d" * 8
#: The prefix of every error from a kubelet with containerd.
FORWARDING = f"error forwarding port 6379 to pod {POD_ID}, uid : "
IN_NAMESPACE = 'failed to execute portforward in network namespace "/var/run/netns/cni-9a50e3a4-5ae8-9c80": '
NOT_RUNNING = "connection refused: the server is not running or not listening yet"


DIAL_ERROR = (
    "IPv4: dial tcp4 127.0.0.1:6379: connect: connection refused IPv6 dial tcp6: address localhost: no suitable"
)


@pytest.mark.parametrize(
    ("kubelet_error", "expected"),
    [
        (
            f'{FORWARDING}{IN_NAMESPACE}failed to connect to localhost:6379 inside namespace "{POD_ID}", {DIAL_ERROR}',
            NOT_RUNNING,
        ),
        (
            f"{FORWARDING}exit status 1: socat[28360] E connect(5, AF=2 127.0.0.1:6379, 16): Connection refused\n",
            NOT_RUNNING,
        ),
        (f'{FORWARDING}network namespace for sandbox "{POD_ID}" is closed', "port-forward: the Pod has stopped"),
        (f"{FORWARDING}{IN_NAMESPACE}something odd", "port-forward: something odd"),
        ("all is " + "odd " * 200, f"port-forward: all is {'odd ' * 55}…"),
    ],
    ids=["refused", "refused (socat)", "stopped", "unknown", "unknown and long"],
)
def test_kubelet_error_is_summarized(kubelet_error: str, expected: str) -> None:
    def behave(session: Session) -> None:
        session.greet(6379)
        session.receive()
        session.send(b"\x01" + kubelet_error.encode())
        session.receive()

    with serving(behave) as server:
        with pytest.raises(errors.ConnectFailedError) as raised:
            PortForwardDialer(api_of(server), "valkey", RIGHT).dial(ENDPOINT, 2)
        assert str(raised.value) == f"sessions-s0-0 (10.0.0.1:6379): {expected}"


def test_unreachable_api_server_is_distinguished_from_down_server() -> None:
    with pytest.raises(
        errors.ConnectFailedError, match="port-forward: the API server cannot be reached: Connection refused"
    ):
        PortForwardDialer(connect(kubeconfig_for("http://127.0.0.1:1"), None), "valkey", RIGHT).dial(ENDPOINT, 2)


def test_stream_survives_a_timeout_and_a_ping_and_ends_with_the_close_frame() -> None:
    def behave(session: Session) -> None:
        session.greet(6379)
        session.receive()
        session.send(b"hello?", PING)
        assert session.receive() == (10, b"hello?")
        session.send(b"\x00ab")  # As long as the frame with the port.
        session.send(b"\x03\xe8", CLOSE)
        session.receive()

    with serving(behave) as server:
        tunnel = open_tunnel(api_of(server), "valkey", "p", 6379, 5)
        tunnel.settimeout(0.1)
        with pytest.raises(TimeoutError, match="timed out"):
            tunnel.recv(10)
        tunnel.settimeout(TIMEOUT_S)
        tunnel.sendall(b"x")
        assert (tunnel.recv(10), tunnel.recv(10)) == (b"ab", b"")
        tunnel.sendall(b"")
        with pytest.raises(TunnelClosedError):
            tunnel.sendall(b"x")


def test_close_from_another_thread_ends_a_read_and_writes_nothing(tmp_path: Path) -> None:
    """A timeout closes the tunnel this way. Two threads that use one TLS connection corrupt OpenSSL's heap."""
    authority, reading, received = Authority(tmp_path), threading.Event(), queue.SimpleQueue[bytes]()

    def behave(session: Session) -> None:
        session.greet(6379)
        session.send(b"", PING)
        session.receive()  # The pong shows that the client is inside `recv`.
        reading.set()
        received.put(session.connection.recv(100))

    with serving(behave, tls=authority.server("127.0.0.1")) as server, ThreadPoolExecutor() as threads:
        tunnel = open_tunnel(api_of(server, ca=str(authority.ca)), "valkey", "p", 6379, LONG_WAIT_S)
        read = threads.submit(tunnel.recv, 10)
        assert reading.wait(TIMEOUT_S)
        tunnel.close()
        assert received.get(timeout=TIMEOUT_S) == b""
        with suppress(OSError):
            assert read.result(TIMEOUT_S) == b""
        assert read.done()


def test_handshake_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        api = connect(kubeconfig_for(f"http://127.0.0.1:{silent.getsockname()[1]}"), None)
        began = time.monotonic()
        with pytest.raises(TimeoutError):
            open_tunnel(api, "valkey", "p", 6379, 0.3)
        assert time.monotonic() - began < TIMEOUT_S


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ("404 Not Found", "the Pod does not exist"),
        ("403 Forbidden", "the API server returned 403: no, you may not$"),
        ("500 Internal Server Error", "the API server returned 500: no, you may not$"),
    ],
)
def test_rejected_handshake_reports_reason(status: str, expected: str) -> None:
    with serving(None, status=status) as server, pytest.raises(TunnelError, match=expected):
        open_tunnel(api_of(server), "valkey", "p", 6379, 2)


def test_api_server_is_verified_against_kubeconfig_ca(tmp_path: Path) -> None:
    """As for kubectl, an intermediate CA is sufficient."""
    ours, theirs = Authority(tmp_path / "ours", parent=Authority(tmp_path / "root")), Authority(tmp_path / "theirs")
    ours.ca.write_text(ours.pem)
    with serving(echo, tls=ours.server("127.0.0.1")) as server:
        tunnel = open_tunnel(api_of(server, ca=str(ours.ca)), "valkey", "p", 6379, 2)
        tunnel.sendall(b"over TLS")
        assert read_exactly(tunnel, 8) == b"over TLS"
        with pytest.raises(ssl.SSLError):
            open_tunnel(api_of(server, ca=str(theirs.ca)), "valkey", "p", 6379, 2)


def _start_tls_server(context: ssl.SSLContext) -> tuple[socket.socket, int]:
    """Start a TLS server that echoes its input in upper case."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        while True:
            try:
                plain, _ = listener.accept()
                with context.wrap_socket(plain, server_side=True) as secured:
                    while data := secured.recv(65536):
                        secured.sendall(data.upper())
            except OSError:
                if listener.fileno() < 0:
                    return

    threading.Thread(target=serve, daemon=True).start()
    return listener, listener.getsockname()[1]


def test_tls_inside_tunnel_is_verified_against_pod_host(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    listener, port = _start_tls_server(authority.server(ENDPOINT.host))

    def behave(session: Session) -> None:
        session.greet(6379)
        with socket.create_connection(("127.0.0.1", port)) as target:
            session.pump(target)

    with listener, serving(behave) as server:
        api = api_of(server)
        trusting = ssl.create_default_context(cafile=str(authority.ca))
        stream = TlsStream(open_tunnel(api, "valkey", "p", 6379, 5), trusting, ENDPOINT.host)
        data = b"hello " * 2_500
        for _ in range(20):  # each spans several frames, and the total exceeds every buffer
            stream.sendall(data)
            assert read_exactly(stream, len(data)) == data.upper()
        server.sessions[0].connection.shutdown(socket.SHUT_WR)  # As for a killed server, there is no close_notify.
        assert stream.recv(10) == b""
        stream.close()
        with pytest.raises(ssl.SSLCertVerificationError):
            TlsStream(open_tunnel(api, "valkey", "p", 6379, 5), trusting, "another.pod.svc")


def _fake_valkey(session: Session) -> None:
    """Reply to AUTH and PING like Valkey, and close the connection on GET."""
    session.greet(6379)
    while True:
        opcode, payload = session.receive()
        if opcode == CLOSE:
            return
        if b"AUTH" in payload:
            session.send(b"\x00+OK\r\n" if b"right" in payload else b"\x00-WRONGPASS no\r\n")
        elif b"PING" in payload:
            session.send(b"\x00+PONG\r\n")
        elif b"GET" in payload:
            return


def test_valkey_client_works_and_raises_connection_error_on_close() -> None:
    with serving(_fake_valkey) as server:
        dialer = PortForwardDialer(api_of(server), "valkey", RIGHT)
        client = dialer.dial(ENDPOINT, LONG_WAIT_S)
        assert client.execute(("PING",)) == [b"PONG"]
        began = time.monotonic()
        with pytest.raises(ConnectionResetError):
            client.execute(("GET", "key"))
        assert time.monotonic() - began < TIMEOUT_S


def test_valkey_client_works_where_libvalkey_is_the_default_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    constructor = AbstractConnection.__init__
    assert DefaultParser in constructor.__defaults__
    defaults = tuple(_LibvalkeyParser if value is DefaultParser else value for value in constructor.__defaults__)
    monkeypatch.setattr(constructor, "__defaults__", defaults)
    with serving(_fake_valkey) as server:
        client = PortForwardDialer(api_of(server), "valkey", RIGHT).dial(ENDPOINT, LONG_WAIT_S)
        assert client.execute(("PING",)) == [b"PONG"]


def test_server_is_verified_by_certifi_if_python_has_no_ca_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path)
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, str(tmp_path / "missing"))
    with serving(echo, tls=authority.server("127.0.0.1")) as server, pytest.raises(ssl.SSLCertVerificationError):
        open_tunnel(api_of(server), "valkey", "p", 6379, LONG_WAIT_S)
    monkeypatch.setattr("certifi.where", lambda: str(authority.ca))
    with serving(echo, tls=authority.server("127.0.0.1")) as server:
        open_tunnel(api_of(server), "valkey", "p", 6379, LONG_WAIT_S).close()


def test_wrong_password_is_rejected_and_not_shown() -> None:
    with serving(_fake_valkey) as server:
        dialer = PortForwardDialer(api_of(server), "valkey", WRONG)
        with pytest.raises(errors.AuthFailedError) as raised:
            dialer.dial(ENDPOINT, 2)
        assert "wr0ng-secret" not in f"{raised.value}{dialer!r}"
