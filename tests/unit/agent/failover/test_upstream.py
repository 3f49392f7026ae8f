"""Whether a server may copy whoever answers where its node table has its primary."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Self

import pytest

from tests.unit.agent.fakes import FakeMonitor, make_environment
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.cluster_takeover import UpstreamVerifier
from valkeyctl.agent.monitor import ServerPhase, ServerState

ME, PRIMARY, OTHER = "a" * 40, "b" * 40, "c" * 40
AS_REPLICA = f"""\
{ME} 10.0.0.1:6379@16379,one myself,slave {PRIMARY} 0 0 4 connected
{PRIMARY} 10.0.0.2:6379@16379,two master - 0 0 4 connected 0-5460
vars currentEpoch 5 lastVoteEpoch 4
"""
AS_PRIMARY = f"{ME} 10.0.0.1:6379@16379,one myself,master - 0 0 4 connected 0-5460\n"
UNKNOWN = "".join(line for line in AS_REPLICA.splitlines(keepends=True) if "myself" in line)


class Server:
    """One that says which node it is."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self.signs_in_with: str | bytes = b"secret"

    def execute(self, command: tuple[str | bytes, ...]) -> list[bytes]:
        if command[:3] == ("CONFIG", "SET", "primaryauth"):
            self.signs_in_with = command[3]
            return [b"OK"]
        assert command == ("CLUSTER", "MYID")
        return [self._node_id.encode()]

    def is_closed(self) -> bool:
        return False

    def close(self) -> None:
        return None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return None


@pytest.mark.parametrize(
    ("table", "there", "apart"),
    [
        (AS_REPLICA, PRIMARY, False),
        (AS_REPLICA, OTHER, True),
        (AS_REPLICA, None, True),
        (UNKNOWN, PRIMARY, True),
        (AS_PRIMARY, None, False),
        ("", None, False),
        ("nonsense", None, False),
    ],
    ids=["its primary", "another one", "nobody", "an unknown address", "a primary", "a new node", "nonsense"],
)
def test_it_copies_nobody_until_its_primary_is_seen(
    tmp_path: Path, table: str, there: str | None, *, apart: bool
) -> None:
    def connect(address: str, port: int) -> Server:
        assert (address, port) == ("10.0.0.2", 6379)
        if there is None:
            raise ConnectionRefusedError
        return Server(there)

    environment = make_environment(tmp_path)
    kept = AppliedConfig(environment.run)
    kept.initialize(environment.config, environment.secret)
    kept.set_isolated(isolated=not apart)
    upstream = UpstreamVerifier(kept, FakeMonitor(), connect, lambda: connect("", 0), Log(to=io.StringIO()))  # type: ignore[arg-type]
    upstream.check_before_start(table)
    assert kept.is_isolated == apart
    assert (kept.primary_auth == b"secret") is not apart


@pytest.mark.parametrize(
    ("link", "flags", "there", "apart"),
    [
        ("up", "master", OTHER, False),
        ("down", "master", PRIMARY, False),
        ("down", "master", OTHER, True),
        ("down", "master", None, True),
        ("up", "master,fail?", None, True),
        ("up", "master,fail", OTHER, True),
        ("up", "master,fail?", PRIMARY, False),
        ("up", "master,nofailover", OTHER, False),
    ],
)
def test_one_that_runs_copies_nobody_once_its_primary_is_lost(
    tmp_path: Path, link: str, flags: str, there: str | None, *, apart: bool
) -> None:
    """Where a machine was lost, the link counts as up until somebody else is at the address, who is copied at once."""
    found = {"there": there}

    def connect(_address: str, _port: int) -> Server:
        if found["there"] is None:
            raise ConnectionRefusedError
        return Server(found["there"])

    environment = make_environment(tmp_path)
    kept = AppliedConfig(environment.run)
    kept.initialize(environment.config, environment.secret)
    own = Server(ME)
    info = f"role:slave\r\nmaster_host:10.0.0.2\r\nmaster_port:6379\r\nmaster_link_status:{link}\r\n"
    nodes = AS_REPLICA.replace("two master", f"two {flags}")
    watch = FakeMonitor(ServerState(1, ServerPhase.SERVING, 0.0, 0.0, nodes=nodes.encode(), info=info.encode()))
    room = iter([own])  # for one connection: clients whose primary is lost take the rest

    def own_server() -> Server:
        for one in room:
            return one
        raise PermissionError("max number of clients reached")

    upstream = UpstreamVerifier(kept, watch, connect, own_server, Log(to=io.StringIO()))  # type: ignore[arg-type]
    upstream.check()
    assert kept.is_isolated == apart
    assert (own.signs_in_with == b"secret") is not apart

    found["there"] = PRIMARY
    upstream.check()
    assert not kept.is_isolated
    assert own.signs_in_with == b"secret"
