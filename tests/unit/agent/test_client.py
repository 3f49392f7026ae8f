"""Tests of the agent's Valkey connections, against scripted servers."""

import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.support.timeouts import TIMEOUT_S, wait_until
from tests.unit.agent.servers import Scripted
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, Reply, ServerConnection

Serve = Callable[[Callable[[bytes], bytes | None]], Scripted]


@pytest.fixture
def serve() -> Iterator[Serve]:
    made: list[Scripted] = []

    def start(answer: Callable[[bytes], bytes | None]) -> Scripted:
        made.append(Scripted(answer))
        return made[-1]

    yield start
    for one in made:
        one.close()


@pytest.mark.parametrize(
    ("sent", "reply"),
    [
        (b"+PONG\r\n", b"PONG"),
        (b":42\r\n", 42),
        (b"$5\r\na\r\nbc\r\n", b"a\r\nbc"),
        (b"$0\r\n\r\n", b""),
        (b"$-1\r\n", None),
        (b"*-1\r\n", None),
        (b"*3\r\n:1\r\n*1\r\n$1\r\nx\r\n-ERR no\r\n", [1, [b"x"], RawErrorReply("ERR no")]),
        (b"-LOADING server is loading\r\n", RawErrorReply("LOADING server is loading")),
    ],
)
def test_reads_every_kind_of_reply(serve: Serve, sent: bytes, reply: Reply) -> None:
    server = serve(lambda _: sent)
    with ServerConnection("127.0.0.1", server.port, TIMEOUT_S) as link:
        assert link.execute(("X",)) == [reply]


def test_sends_a_pipeline_with_binary_safe_arguments(serve: Serve) -> None:
    server = serve(lambda _: b"+OK\r\n:1\r\n")
    with ServerConnection("127.0.0.1", server.port, TIMEOUT_S) as link:
        assert link.execute(("SET", b"a\r\n", "ä"), ("INCR", 7)) == [b"OK", 1]
    assert b"".join(server.received) == (
        b"*3\r\n$3\r\nSET\r\n$3\r\na\r\n\r\n$2\r\n\xc3\xa4\r\n*2\r\n$4\r\nINCR\r\n$1\r\n7\r\n"
    )


@pytest.mark.parametrize("sent", [b"HTTP/1.1 400 Bad Request\r\n", b"$x\r\n", b"%1\r\n"])
def test_an_invalid_reply_raises(serve: Serve, sent: bytes) -> None:
    server = serve(lambda _: sent)
    with ServerConnection("127.0.0.1", server.port, TIMEOUT_S) as link, pytest.raises(MalformedReplyError):
        link.execute(("X",))


@pytest.mark.parametrize("sent", [b"$10\r\nabc", b"$3\r\nabc", b"+O", b"*2\r\n:1\r\n", b""])
def test_a_truncated_reply_raises(serve: Serve, sent: bytes) -> None:
    server = serve(lambda _: sent)
    hang_up = threading.Timer(0.2, server.hang_up)
    threading.Thread(target=lambda: (wait_until(lambda: server.received), hang_up.start())).start()
    with (
        ServerConnection("127.0.0.1", server.port, TIMEOUT_S) as link,
        pytest.raises(OSError, match=r"closed the connection|reset"),
    ):
        link.execute(("X",))


@pytest.mark.parametrize("sent", [b"", None, b"not RESP\r\n"], ids=["timeout", "closed", "invalid reply"])
def test_never_retries_and_never_reconnects(serve: Serve, sent: bytes | None) -> None:
    server = serve(lambda _: sent)
    with ServerConnection("127.0.0.1", server.port, 0.5) as link:
        with pytest.raises((OSError, MalformedReplyError)):
            link.execute(("INFO",))
        with pytest.raises(ConnectionResetError):
            link.execute(("REPLICAOF", "NO", "ONE"))
        assert link.is_closed()
    wait_until(lambda: server.received)
    assert server.received == [b"*1\r\n$4\r\nINFO\r\n"]


def test_a_failed_send_does_not_reconnect(serve: Serve) -> None:
    server = serve(lambda _: b"+OK\r\n")
    with ServerConnection("127.0.0.1", server.port, TIMEOUT_S) as link:
        link.stream.shutdown(socket.SHUT_WR)
        for _ in range(2):
            with pytest.raises(ConnectionResetError):
                link.execute(("REPLICAOF", "NO", "ONE"))
    assert not any(server.received)


def test_a_silent_server_raises_the_builtin_timeout(serve: Serve) -> None:
    with ServerConnection("127.0.0.1", serve(lambda _: b"").port, 0.1) as link, pytest.raises(TimeoutError):
        link.execute(("INFO",))


def test_close_ends_a_read_in_another_thread(serve: Serve) -> None:
    link = ServerConnection("127.0.0.1", serve(lambda _: b"").port, 30)
    threading.Timer(0.1, link.close).start()
    with pytest.raises(ConnectionResetError):
        link.execute(("X",))


def test_authenticates_with_the_first_accepted_password(serve: Serve) -> None:
    server = serve(lambda data: b"+OK\r\n" if b"new" in data else b"-WRONGPASS no\r\n")
    connect_authenticated("127.0.0.1", server.port, (b"old", b"new"), TIMEOUT_S).close()
    arguments = [data.split(b"\r\n")[4:7:2] for data in server.received]
    assert arguments == [[b"_operator", b"old"], [b"_operator", b"new"], [b"NO-EVICT", b"ON"]]


def test_raises_if_no_password_is_accepted(serve: Serve) -> None:
    server = serve(lambda _: b"-WRONGPASS no\r\n")
    with pytest.raises(PermissionError, match="WRONGPASS no"):
        connect_authenticated("127.0.0.1", server.port, (b"one", b"two"), TIMEOUT_S)
    with pytest.raises(PermissionError, match="no password is known"):
        connect_authenticated("127.0.0.1", server.port, (), TIMEOUT_S)
    server.close()
    with pytest.raises(ConnectionRefusedError):  # A server that is down is reported as such, even without a password.
        connect_authenticated("127.0.0.1", server.port, (), TIMEOUT_S)
