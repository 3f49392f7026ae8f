"""A server that was told to take over from nobody is left alone, by those who stand in and by those who hand over."""

from __future__ import annotations

import io
import time

import pytest

from tests.unit.agent.fakes import FakeMonitor, eventually
from tests.unit.agent.servers import Scripted
from valkeyctl.agent.client import ServerConnection
from valkeyctl.agent.env import Log
from valkeyctl.agent.monitor import ServerPhase
from valkeyctl.agent.prestop import ClusterSwitchover, failover_disabled

YES = b"*2\r\n$27\r\ncluster-replica-no-failover\r\n$3\r\nyes\r\n"
NO = b"*2\r\n$27\r\ncluster-replica-no-failover\r\n$2\r\nno\r\n"


@pytest.mark.parametrize(
    ("answer", "told"), [(YES, True), (NO, False), (b"*0\r\n", False), (b"-ERR unknown command\r\n", False)]
)
def test_what_the_server_says(answer: bytes, told: bool) -> None:  # noqa: FBT001
    server = Scripted(lambda _: answer)
    with ServerConnection("127.0.0.1", server.port, 5.0) as link:
        assert failover_disabled(link) is told


@pytest.mark.parametrize(("answer", "asked"), [(YES, False), (NO, True)])
def test_a_stopping_primary_hands_over_to_whom_it_may(answer: bytes, asked: bool) -> None:  # noqa: FBT001
    replica = Scripted(lambda data: answer if b"CONFIG" in data else b"-ERR not now\r\n")
    log = io.StringIO()
    watch = FakeMonitor()
    watch.set_phase(
        ServerPhase.SERVING,
        info=b"role:master\r\nslave0:ip=127.0.0.1,port=%d,state=online,offset=1,lag=0\r\n" % replica.port,
    )
    switchover = ClusterSwitchover(
        watch,  # type: ignore[arg-type]
        lambda address, port: ServerConnection(address, port, 5.0),
        Log(to=log),
    )
    switchover.to_best_replica(deadline=time.monotonic() + 5.0)
    eventually(lambda: bool(replica.received))
    assert (b"FAILOVER" in b"".join(replica.received)) is asked
    assert ("cluster-replica-no-failover" in log.getvalue()) is not asked
