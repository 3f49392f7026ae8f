"""The errors of the connection over which keys are copied."""

import socket

import pytest

from valkeyctl.backup.connection import Connection, RejectedError, UnavailableError
from valkeyctl.backup.report import PermanentError
from valkeyctl.dataplane.connection.wire import ServerConnection


@pytest.mark.parametrize("method", ["read_many", "expect_ok"])
@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        pytest.param(b"-OOM no room\r\n", RejectedError, id="an error before the connection closes"),
        pytest.param(b"+OK\r\n-MOVED 1 other:6379\r\n", UnavailableError, id="a transient error"),
        pytest.param(b"HTTP/1.1 400 Bad Request\r\n", PermanentError, id="another protocol"),
        pytest.param(b"+OK\r\n:17", UnavailableError, id="a truncated last reply"),
    ],
)
def test_failure_says_whether_another_attempt_may_succeed(method: str, sent: bytes, expected: type[Exception]) -> None:
    ours, server = socket.socketpair()
    with server:
        server.sendall(sent)
    link = ServerConnection("", 0, 1, open_stream=lambda *_: ours)
    with Connection("the source", link, remedy="") as connection, pytest.raises(expected) as raised:
        getattr(connection, method)(2)
    assert raised.type is expected
