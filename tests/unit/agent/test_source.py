"""Tests of the checks of a source, and of the relay's handshake with a scripted source."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import pytest

from tests.support.timeouts import TIMEOUT_S
from valkeyctl.agent.local_member import StreamCredit
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.source.follower import designated_replica
from valkeyctl.agent.source.relay import Relay
from valkeyctl.agent.source.report import capacity_problem, incompatibility, link_problem
from valkeyctl.agent.source.session import MAX_FULL_SYNCS, Position, RetryLimit, SourceSample, divergence
from valkeyctl.dataplane.connection.wire import ServerConnection, encode
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.replication.model import History
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.records.source import SourceRecord

REDIS = {"redis_version": "7.2.5", "redis_mode": "standalone"}


@pytest.mark.parametrize(
    ("info", "local", "expected"),
    [
        (REDIS, "8.1.8", ""),
        ({**REDIS, "valkey_version": "8.1.8"}, "8.0.2", ""),
        ({**REDIS, "valkey_version": "8.1.8"}, "9.1.2", ""),
        ({**REDIS, "master_link_status": "up"}, "9.1.2", ""),
        ({**REDIS, "valkey_version": "9.0.1"}, "8.1.8", 'Set `version: "9.0"`'),
        ({**REDIS, "valkey_version": "9.1.2"}, "9.0.3", ""),
        ({**REDIS, "valkey_version": "9.2.2"}, "9.2.0", ""),
        ({**REDIS, "valkey_version": "9.2.2"}, "9.1.2", 'Set `version: "9.2"`'),
        ({**REDIS, "redis_version": "7.4.0"}, "9.1.2", "cannot read the RDB format of Redis 7.4.0"),
        ({**REDIS, "redis_version": "8.2.1"}, "9.1.2", "cannot read the RDB format of Redis 8.2.1"),
        ({**REDIS, "redis_mode": "sentinel"}, "9.1.2", "is a Sentinel"),
        ({**REDIS, "cluster_enabled": "1"}, "9.1.2", "cluster mode"),
        ({**REDIS, "master_link_status": "down"}, "9.1.2", "link to its primary is down"),
    ],
)
def test_compatibility_of_a_source(info: dict[str, str], local: str, expected: str) -> None:
    problem = incompatibility(info, local) or link_problem(info)
    assert expected in str(problem) if expected else problem is None


def test_source_must_fit_into_maxmemory_and_databases() -> None:
    info = {"used_memory_dataset": "9000000", "db20": "keys=1,expires=0"}
    assert capacity_problem(info, {"maxmemory": "0", "databases": "21"}) is None
    assert "about 9 MB" in str(capacity_problem(info, {"maxmemory": "8000000", "databases": "21"}))
    assert "at least 21" in str(capacity_problem(info, {"maxmemory": "9000000", "databases": "16"}))
    small_keys = {**info, "used_memory": "20000000", "maxmemory": "0"}
    assert "about 20 MB" in str(capacity_problem(small_keys, {"maxmemory": "15000000", "databases": "21"}))


@dataclass
class Link:
    """A relay, a connection to it in the role of the local server, and the listener that it takes for the source."""

    relay: Relay
    server: ServerConnection
    listener: socket.socket


@pytest.fixture
def link() -> Iterator[Link]:
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(TIMEOUT_S)
        port: int = listener.getsockname()[1]
        relay = Relay(
            lambda: ServerConnection("127.0.0.1", port, TIMEOUT_S),
            lambda: [b"own\r\nsecret"],
            lambda: None,
            StreamCredit(),
        )
        stack.callback(relay.close)
        server = stack.enter_context(ServerConnection(relay.address.host, relay.address.port, TIMEOUT_S))
        yield Link(relay, server, listener)


@pytest.mark.parametrize("command", [("AUTH", "_replication", "guess"), ("PSYNC", "?", "-1")])
def test_relay_does_not_connect_without_the_replication_password(link: Link, command: tuple[str, ...]) -> None:
    with pytest.raises(ConnectionResetError):
        link.server.execute(command)
    link.listener.settimeout(0)
    with pytest.raises(BlockingIOError):
        link.listener.accept()


def test_relay_withholds_password_and_address_and_ends_the_stream_when_closed(link: Link) -> None:
    replies = link.server.execute(("PING",), ("AUTH", "u", "own\r\nsecret"), ("REPLCONF", "ip-address", "s0-0"))
    assert replies == [b"PONG", b"OK", b"OK"]
    link.server.send(("PSYNC", "?", "-1"))
    request, stream = b"*3\r\n$5\r\nPSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n", b"\n+FULLRESYNC id 0\r\n$3\r\nRDB"
    with link.listener.accept()[0] as source, link.server.stream.makefile("rb") as received:
        assert source.recv(len(request), socket.MSG_WAITALL) == request
        source.sendall(stream)
        assert received.read(len(stream)) == stream
        assert (link.relay.full_syncs, link.relay.stream_id) == (1, "id")
        link.relay.close()
        assert received.read() == b""


def test_relay_does_not_offer_dual_channel_replication(link: Link) -> None:
    link.server.execute(("AUTH", "u", "own\r\nsecret"))
    link.server.send(("REPLCONF", "capa", "eof", "capa", "dual-channel", "capa", "psync2"))
    expected = encode(("REPLCONF", "capa", "eof", "capa", "psync2"))
    with link.listener.accept()[0] as source:
        assert source.recv(len(expected), socket.MSG_WAITALL) == expected


@pytest.mark.parametrize(
    ("reply", "is_delayed"),
    [
        (b"-NOMASTERLINK Can't SYNC while failing over", False),
        (b"-LOADING Valkey is loading the dataset in memory", False),
        (b"-NOPERM User standby has no permissions to run the 'psync' command", True),
    ],
)
def test_only_a_lasting_refusal_delays_the_next_attempt(link: Link, reply: bytes, *, is_delayed: bool) -> None:
    link.server.execute(("AUTH", "u", "own\r\nsecret"))
    link.server.send(("PSYNC", "?", "-1"))
    with link.listener.accept()[0] as source, link.server.stream.makefile("rb") as received:
        source.sendall(reply + b"\r\n")
        assert received.read() == reply + b"\r\n"
    assert RetryLimit(link.relay).is_reached == is_delayed


def test_repeated_full_syncs_are_delayed(link: Link, monkeypatch: pytest.MonkeyPatch) -> None:
    limit, link.relay.full_syncs = RetryLimit(link.relay), MAX_FULL_SYNCS
    assert limit.is_reached
    monkeypatch.setattr("valkeyctl.agent.source.session.FULL_SYNC_RETRY_S", 0.0)
    assert limit.problem() is None
    assert not limit.is_reached
    link.relay.full_syncs += 1
    monkeypatch.undo()
    assert "failed 3 times" in str(limit.problem())
    assert limit.is_reached


@pytest.mark.parametrize(
    ("source", "uptime_s", "was_primary", "expected"),
    [
        pytest.param(History("old", 900), 500, False, "", id="same stream"),
        pytest.param(History("new", 900, "old", 800), 500, False, "", id="failover"),
        pytest.param(History("new", 900, "old", 700), 500, False, "", id="failover that lost writes"),
        pytest.param(History("new", 900, "old", 800), 5, False, "", id="restart from a current snapshot"),
        pytest.param(History("new", 900, "old", 700), 5, False, "100 bytes behind", id="restart from an old snapshot"),
        pytest.param(History("new", 9000, "other", 8000), 500, False, "another instance", id="unrelated"),
        pytest.param(History("new", 0), 5, False, "has restarted", id="empty"),
        pytest.param(History("new", 900, "old", 800), 500, True, "", id="planned switchover"),
        pytest.param(History("new", 900, "old", 700), 500, True, "last 100 bytes", id="forced promotion"),
    ],
)
def test_only_a_source_that_continues_the_data_may_replace_it(
    source: History, uptime_s: int, *, was_primary: bool, expected: str
) -> None:
    sample = SourceSample(1000.0, source, uptime_s)
    cause = divergence(SourceRecord(replication_id="old", offset=800, was_primary=was_primary, heard_at=990.0), sample)
    assert expected in cause if expected else not cause
    assert divergence(None, sample) == ""
    assert divergence(SourceRecord(), sample)


def test_data_is_as_old_as_the_last_observation_that_it_has_caught_up_with() -> None:
    position = Position()

    def current_at(at: float, source_offset: int, local_offset: int | None) -> float | None:
        linked = None if local_offset is None else History("id", local_offset)
        position.advance(SourceSample(at, History("id", source_offset), 0), linked)
        return position.record and position.record.current_at

    assert current_at(1, 100, None) is None
    assert [current_at(2, 200, 200), current_at(3, 300, 250), current_at(4, 400, None)] == [2, 2, 2]
    assert [current_at(5, 500, 450), current_at(6, 500, 500)] == [4, 6]


def replica(ordinal: int, offset: int | None, **changes: Any) -> MemberStatus:
    data = DataState() if offset is None else DataState(DataKind.IN_MEMORY, "id", offset)
    return MemberStatus(Member(0, ordinal), ProcessState.UP, **{"role": Role.REPLICA, "data": data, **changes})


@pytest.mark.parametrize(
    ("me", "peer", "all_known", "expected"),
    [
        pytest.param(replica(0, None), replica(1, None), True, 0, id="new instance"),
        pytest.param(replica(1, None), replica(0, None), True, None, id="only one attaches"),
        pytest.param(replica(0, None), replica(1, None), False, None, id="a silent peer may be attached"),
        pytest.param(replica(0, None, data=DataState(DataKind.AOF)), replica(1, None), False, None, id="restarted"),
        pytest.param(replica(1, 90), replica(0, 80), False, 1, id="most data"),
        pytest.param(replica(0, 90), replica(1, None, is_designated=True), True, 1, id="a full sync is not abandoned"),
        pytest.param(replica(1, 80), replica(0, 90, is_designated=True, stopping=True), True, 1, id="rollout"),
        pytest.param(replica(1, 90), replica(0, 90, linked=True, upstream=Member(0, 1)), True, 1, id="former primary"),
        pytest.param(replica(0, 90), replica(1, 80, role=Role.PRIMARY), True, None, id="primary"),
    ],
)
def test_choice_of_the_designated_replica(
    me: MemberStatus, peer: MemberStatus, *, all_known: bool, expected: int | None
) -> None:
    chosen = designated_replica(me, {peer.member: peer}, all_known=all_known)
    assert (None if chosen is None else chosen.ordinal) == expected
