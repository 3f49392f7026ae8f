"""What the data plane's client adds to a connection: the login, and the translation of error replies."""

from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, suppress

import pytest

from tests.support.timeouts import TIMEOUT_S
from tests.unit.agent.servers import Scripted
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Client, Credentials, DirectDialer
from valkeyctl.dataplane.connection.pool import ConnectionPool, PooledServer
from valkeyctl.dataplane.connection.wire import encode
from valkeyctl.dataplane.model import Endpoint, Member

ANONYMOUS = DirectDialer(Credentials())
PING = ("PING",)


@contextmanager
def serving(answer: Callable[[bytes], bytes | None]) -> Generator[tuple[Endpoint, list[bytes]]]:
    """Yield the endpoint of a scripted server, and the requests that it receives."""
    with closing(Scripted(answer)) as server:
        yield Endpoint(Member(0, 0), "t-s0-0", "t-s0-0.t.svc", "127.0.0.1", server.port), server.received


@pytest.mark.parametrize(
    ("user", "password", "requests"),
    [
        (None, None, [encode(PING)]),
        (None, "p w", [encode(("AUTH", "p w")), encode(PING)]),
        ("app", "pw", [encode(("AUTH", "app", "pw")), encode(PING)]),
        ("_operator", "pw", [encode(("AUTH", "_operator", "pw")), encode(("CLIENT", "NO-EVICT", "ON"), PING)]),
    ],
)
def test_login_takes_one_round_trip(user: str | None, password: str | None, requests: list[bytes]) -> None:
    with (
        serving(lambda request: b"+OK\r\n" * request.count(b"*")) as (endpoint, received),
        closing(Client(endpoint, DirectDialer(Credentials(user, password)), TIMEOUT_S)) as client,
    ):
        assert client.execute([PING]) == [b"OK"]
    assert received == requests


@pytest.mark.parametrize(
    ("reply", "kind", "cause"),
    [
        (b"ERR unknown command", errors.ReplyError, "unknown command"),
        (b"MOVED 1 other:6379", errors.ReplyError, "MOVED 1 other:6379"),
        (b"NOPERM User x has no permissions", errors.NoPermissionError, "User x has no permissions"),
        (b"BUSY running a script", errors.BusyError, "BUSY running a script"),
    ],
)
def test_error_reply_does_not_stop_the_pipeline(reply: bytes, kind: type[Exception], cause: str) -> None:
    with (
        serving(lambda _: b"-%b\r\n:1\r\n" % reply) as (endpoint, _),
        closing(Client(endpoint, ANONYMOUS, TIMEOUT_S)) as client,
    ):
        for _ in range(2):
            error, second = client.execute([PING, PING])
            assert (type(error), error.cause, second) == (kind, cause, 1)
            assert "t-s0-0 (127.0.0.1:" in str(error)


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        (b"-NOAUTH Authentication required.\r\n", errors.AuthFailedError),
        (b"-WRONGPASS invalid username-password pair\r\n", errors.AuthFailedError),
        (b"-LOADING loading\r\n", errors.LoadingError),
        (b"-ERR max number of clients reached\r\n", errors.TooManyClientsError),
        (b"not RESP\r\n", errors.InvalidReplyError),
        (None, errors.ConnectFailedError),
    ],
)
def test_failure_ends_the_connection_and_repeats_nothing(answer: bytes | None, kind: type[Exception]) -> None:
    with serving(lambda _: answer) as (endpoint, received), closing(Client(endpoint, ANONYMOUS, TIMEOUT_S)) as client:
        with pytest.raises(kind):
            client.execute([PING, PING])
        with pytest.raises(errors.ConnectFailedError, match="was closed"):
            client.call(("REPLICAOF", "NO", "ONE"))
    assert received == [encode(PING, PING)]


def test_pool_replaces_a_connection_whose_failure_the_query_has_handled() -> None:
    answers = iter([b"-LOADING loading\r\n", b"+PONG\r\n"])

    def tolerate(client: Client) -> None:
        with suppress(errors.LoadingError):
            client.call(PING)

    with serving(lambda _: next(answers)) as (endpoint, _), ConnectionPool(ANONYMOUS, timeout_s=TIMEOUT_S) as pool:
        pool.each({endpoint.member: endpoint}, tolerate)
        assert PooledServer(pool, endpoint).call(PING) == [b"PONG"]
