"""The behavior of real servers and agents on which the transfer of an idle primary's Lease relies (ADR 15)."""

import time
from collections.abc import Iterator
from contextlib import closing
from typing import cast

import pytest

from tests.agent.group_pods import FIRST, SECOND, THIRD, GroupPods
from tests.agent.pods import eventually, silenced
from tests.agent.topologies import LEASE, formed_group
from tests.dataplane.servers import PORT
from tests.support.core import VERSION_PARAMS
from tests.support.passwords import SYSTEM_PASSWORDS
from valkeyctl.agent.failover.lease import activity
from valkeyctl.agent.server.client import connect_authenticated, info_fields
from valkeyctl.dataplane import command_counts
from valkeyctl.dataplane.auth.acl import ADMIN
from valkeyctl.dataplane.connection.wire import RawErrorReply, ServerConnection
from valkeyctl.dataplane.replication.model import INFO_WITH_COMMANDS, NO_PRIMARY
from valkeyctl.dataplane.server_info import ServerInfo

QUIET_POLLS = 10
POLL_S = 0.3
REPLY_TIMEOUT_S = 10
NOTHING, SERVED, WRITTEN = "nothing", "served", "written"


class Primary:
    """A primary with an agent and a replica, whose activity the test observes as the agent does."""

    def __init__(self, pods: GroupPods, link: ServerConnection) -> None:
        self.pods = pods
        self.link = link
        self._activity = activity.ClientActivity()

    def info(self) -> ServerInfo:
        return ServerInfo(info_fields(self.link.execute(INFO_WITH_COMMANDS)[0]))

    def observe(self) -> str:
        """Poll the server, and return what applications have done since the last call."""
        before = self._activity
        self._activity = before.after(self.info(), time.monotonic())
        if self._activity.last_write_from != before.last_write_from:
            return WRITTEN
        return SERVED if self._activity.served_at != before.served_at else NOTHING

    def await_blocked(self, clients: int) -> None:
        eventually(lambda: self.info().fields["blocked_clients"] == str(clients), self.pods)

    def commands_in(self, category: str) -> list[str]:
        return [name.decode() for name in cast("list[bytes]", self.link.execute(("ACL", "CAT", category))[0])]


def connect(pods: GroupPods) -> ServerConnection:
    password = SYSTEM_PASSWORDS[ADMIN].encode()
    return connect_authenticated(pods.pods[FIRST].address, PORT, [password], REPLY_TIMEOUT_S, user=ADMIN)


@pytest.fixture(scope="module", params=VERSION_PARAMS)
def pods(request: pytest.FixtureRequest) -> Iterator[GroupPods]:
    with formed_group(request.param, LEASE, replicas=1, repl_ping_replica_period="1") as (formed, _):
        yield formed


@pytest.fixture
def primary(pods: GroupPods) -> Iterator[Primary]:
    with closing(connect(pods)) as link:
        observed = Primary(pods, link)
        observed.observe()
        yield observed


def test_commands_of_applications_count(primary: Primary) -> None:
    for expected, *command in (
        (SERVED, "GET", "missing"),
        (SERVED, "DEL", "missing"),
        (SERVED, "PUBLISH", "channel", "message"),
        (SERVED, "EVAL", "return server.call('get', 'missing')", "0"),
        (WRITTEN, "EVAL", "return server.call('set', 'key', 'value')", "0"),
        (WRITTEN, "LPUSH", "jobs", "job"),
        (WRITTEN, "BRPOP", "jobs", "0"),
    ):
        primary.link.execute(tuple(command))
        assert primary.observe() == expected, command


def test_expiry_eviction_agents_and_replicas_do_not_count(primary: Primary) -> None:
    primary.link.execute(("SET", "expiring", "value", "EX", 1), ("SET", "evicted", "value"))
    assert primary.observe() == WRITTEN
    for _ in range(QUIET_POLLS):
        time.sleep(POLL_S)
        assert primary.observe() == NOTHING

    primary.link.execute(
        ("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1),
        ("PING",),
        ("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 0),
    )
    stats = info_fields(primary.link.execute(("INFO", "stats"))[0])
    assert min(int(stats["expired_keys"]), int(stats["evicted_keys"])) > 0
    assert primary.observe() == NOTHING


def test_rejected_calls_do_not_count(primary: Primary) -> None:
    with ServerConnection(primary.pods.pods[FIRST].address, PORT, REPLY_TIMEOUT_S) as anonymous:
        assert isinstance(anonymous.execute(("SET", "key", "value"))[0], RawErrorReply)
    assert primary.observe() == NOTHING


def test_blocking_command_counts_when_it_arrives_but_not_when_it_ends(primary: Primary) -> None:
    with closing(connect(primary.pods)) as worker:
        worker.send(("BRPOP", "queue", 2))
        primary.await_blocked(1)
        assert primary.observe() == SERVED

        worker.receive(1)
        worker.send(("BRPOP", "queue", 2))
        primary.await_blocked(1)
        assert primary.observe() != NOTHING, "the worker polls"

        # Poll as often as the agent does. Two pings in one interval would look like a write.
        for _ in range(QUIET_POLLS):
            time.sleep(POLL_S)
            assert primary.observe() == NOTHING, "the timeout also passes if the worker is cut off"
        assert worker.receive(1) == [None]

        worker.send(("BRPOP", "queue", 0))
        primary.await_blocked(1)
        assert primary.observe() == SERVED
        assert primary.observe() == NOTHING
    primary.await_blocked(0)
    assert primary.observe() == NOTHING


def test_blocked_client_that_disconnects_hides_no_pop(primary: Primary) -> None:
    primary.link.execute(("LPUSH", "pending", "job"))
    with closing(connect(primary.pods)) as worker:
        worker.send(("BLPOP", "queue", 0))
        primary.await_blocked(1)
        primary.observe()
    primary.await_blocked(0)
    assert primary.link.execute(("BLPOP", "pending", 0)) == [[b"pending", b"job"]]
    assert primary.observe() == WRITTEN


def test_reset_of_the_statistics_hides_no_write(primary: Primary) -> None:
    for _ in range(2):
        primary.link.execute(("SET", "key", "value"), ("CONFIG", "RESETSTAT"))
        assert primary.observe() == WRITTEN
    assert primary.observe() == NOTHING


def test_commands_are_classified_as_the_server_does(primary: Primary) -> None:
    writes = set(primary.commands_in("write"))
    harmless = command_counts.NON_WRITING_COMMANDS | command_counts.IGNORED_COMMANDS
    assert [name for name in writes if command_counts.is_among(name, harmless)] == []
    assert [name for name in primary.commands_in("read") if not command_counts.is_among(name, harmless)] == []
    assert writes.intersection(primary.commands_in("blocking")) == command_counts.BLOCKING_POPS


def test_holder_promotes_its_demoted_server_again_without_its_replicas() -> None:
    """Otherwise the Lease would expire, and a write that arrived just before the demotion would be lost."""
    with formed_group("9.1", LEASE, appendonly="yes") as (pods, _):
        replicas = [pods.pods[SECOND], pods.pods[THIRD]]
        with silenced(process for pod in replicas for process in (pod.agent, pod.container)):
            pods.execute(FIRST, "REPLICAOF", NO_PRIMARY.host, NO_PRIMARY.port)
            eventually(lambda: pods.info(FIRST)["role"] == "master", pods)
        eventually(lambda: pods.settled(FIRST), pods)
