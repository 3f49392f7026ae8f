"""A primary that one command blocks for longer than the failure timeout, in the topologies without a Lease."""

from contextlib import ExitStack, suppress

import pytest

from tests.agent import cluster
from tests.agent.failure_timeouts import DEFAULT_MS, KEY, replicas_of, running, write_to_successor
from tests.agent.group_pods import FIRST
from tests.agent.pods import Pods, eventually
from tests.dataplane.servers import PORT
from tests.support.passwords import SYSTEM_PASSWORDS
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.auth.acl import ADMIN
from valkeyctl.dataplane.connection.wire import Reply, ServerConnection

BLOCK_S = {"failover": 8, "cluster": 11}
"""Long enough for a failover. A node pings the others only every 2.5 s, so a cluster needs longer."""
CLIENTS = 5
REPLY_TIMEOUT_S = 60


def connect(pods: Pods) -> ServerConnection:
    password = SYSTEM_PASSWORDS[ADMIN].encode()
    return connect_authenticated(pods.pods[FIRST].address, PORT, [password], REPLY_TIMEOUT_S, user=ADMIN)


def write_while_blocked(pods: Pods, block_s: int) -> list[Reply]:
    """Block the primary, send a write from it and from each other client, and return the replies that arrive."""
    replies: list[Reply] = []
    with ExitStack() as stack:
        blocker, *clients = (stack.enter_context(connect(pods)) for _ in range(1 + CLIENTS))
        blocker.send(("DEBUG", "SLEEP", block_s), ("SADD", KEY, "pipelined"))
        eventually(lambda: "unresponsive" in pods.pods[FIRST].probe("/ready")[1], pods)
        for number, client in enumerate(clients):
            client.send(("SADD", KEY, number))
        for client, count in ((blocker, 2), *((client, 1) for client in clients)):
            with suppress(ConnectionResetError):
                replies.append(client.receive(count)[-1])
    return replies


@pytest.mark.parametrize("architecture", BLOCK_S)
def test_blocked_primary_that_is_replaced_acknowledges_nothing(architecture: str, version: str) -> None:
    with running(architecture, DEFAULT_MS[architecture], version) as pods:
        with pods.client(FIRST) as client:
            client.sadd(KEY, "before")
            assert client.wait(len(replicas_of(pods)), 4000) == len(replicas_of(pods))
        assert write_while_blocked(pods, BLOCK_S[architecture]) == [], pods.logs()
        eventually(lambda: write_to_successor(pods) and cluster.ready(pods), pods)
        successor = write_to_successor(pods)
        assert successor is not None
        assert pods.execute(successor, "SISMEMBER", KEY, "before")


@pytest.mark.parametrize("architecture", BLOCK_S)
def test_blocked_only_copy_is_not_killed(architecture: str, version: str) -> None:
    with running(architecture, DEFAULT_MS[architecture], version) as pods:
        before = cluster.run_id(pods, FIRST)
        for member in replicas_of(pods):
            pods.pods[member].stopped = True
            pods.pods[member].kill_server()
        assert write_while_blocked(pods, BLOCK_S[architecture]) == [1] * (1 + CLIENTS), pods.logs()
        assert cluster.run_id(pods, FIRST) == before
