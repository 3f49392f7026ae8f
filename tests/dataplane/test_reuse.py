"""Connections that pass from one pool to the next."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from tests.dataplane.replication_group import ReplicationGroup, spec_of
from tests.support.timeouts import TIMEOUT_S
from valkeyctl.dataplane.connection.client import Command, Credentials, DirectDialer
from valkeyctl.dataplane.connection.pool import ConnectionPool, PooledServer
from valkeyctl.dataplane.connection.reuse import ReusingDialer
from valkeyctl.dataplane.errors import AuthFailedError
from valkeyctl.dataplane.model import Endpoint, Member

pytestmark = pytest.mark.core

MEMBER = Member(0, 0)
CLIENT_ID = ("CLIENT", "ID")


@pytest.fixture
def endpoint() -> Iterator[Endpoint]:
    with ReplicationGroup(spec_of(0), "9.1", password="first") as group:  # noqa: S106 - of this server alone
        group.start()
        yield group.directory()[MEMBER]


@pytest.fixture
def dialer() -> Iterator[ReusingDialer]:
    with closing(ReusingDialer(DirectDialer(Credentials(None, "first")))) as dialer:
        yield dialer


def call_in_new_pool(
    dialer: ReusingDialer, endpoint: Endpoint, command: Command, timeout_s: float = TIMEOUT_S
) -> object:
    with ConnectionPool(dialer, timeout_s=timeout_s) as pool:
        return PooledServer(pool, endpoint).call(command)[0]


def test_next_pool_gets_the_connection_without_its_state(dialer: ReusingDialer, endpoint: Endpoint) -> None:
    first = call_in_new_pool(dialer, endpoint, CLIENT_ID)
    call_in_new_pool(dialer, endpoint, ("MULTI",))
    assert call_in_new_pool(dialer, endpoint, CLIENT_ID) == first

    with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
        assert pool.each({MEMBER: replace(endpoint, zone="a")}, lambda client: client.endpoint.zone) == {MEMBER: "a"}


def test_connection_is_replaced_unless_it_is_as_good_as_a_new_one(dialer: ReusingDialer, endpoint: Endpoint) -> None:
    new_pod = replace(endpoint, uid="new")
    first = call_in_new_pool(dialer, endpoint, CLIENT_ID)
    call_in_new_pool(dialer, endpoint, ("QUIT",))
    after_close = call_in_new_pool(dialer, endpoint, CLIENT_ID)
    to_new_pod = call_in_new_pool(dialer, new_pod, CLIENT_ID)
    with_other_timeout = call_in_new_pool(dialer, new_pod, CLIENT_ID, 2 * TIMEOUT_S)
    assert len({first, after_close, to_new_pod, with_other_timeout}) == 4

    call_in_new_pool(dialer, endpoint, ("CONFIG", "SET", "requirepass", "second"))
    with pytest.raises(AuthFailedError):
        call_in_new_pool(dialer, endpoint, CLIENT_ID)
