"""The replicas that a cluster's switchover skips: foreign ones, and those with `cluster-replica-no-failover yes`."""

import io
import time
from functools import partial
from unittest.mock import Mock

import pytest

from tests.support.timeouts import TIMEOUT_S
from tests.unit.agent.fakes import FakeMonitor, eventually, fake_local
from tests.unit.agent.servers import Scripted
from valkeyctl.agent.failover.cluster.switchover import ClusterShutdown, failover_disabled
from valkeyctl.agent.failover.switchover import SwitchoverRequest
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.dataplane.connection.wire import ServerConnection

YES = b"*2\r\n$27\r\ncluster-replica-no-failover\r\n$3\r\nyes\r\n"
NO = b"*2\r\n$27\r\ncluster-replica-no-failover\r\n$2\r\nno\r\n"
NODES = b"a 10.0.0.1:6379@16379 myself,master - 0 0 1 connected\nb %s:6379@16379,t-s0-1 slave a 0 0 1 connected\n"


@pytest.mark.parametrize(
    ("answer", "disabled"), [(YES, True), (NO, False), (b"*0\r\n", False), (b"-ERR unknown command\r\n", False)]
)
def test_failover_disabled_reads_config(answer: bytes, disabled: bool) -> None:  # noqa: FBT001
    server = Scripted(lambda _: answer)
    with ServerConnection("127.0.0.1", server.port, TIMEOUT_S) as link:
        assert failover_disabled(link) is disabled


@pytest.mark.parametrize(("answer", "attempted"), [(YES, False), (NO, True)])
def test_switchover_skips_replica_with_failover_disabled(answer: bytes, attempted: bool) -> None:  # noqa: FBT001
    replica = Scripted(lambda data: answer if b"CONFIG" in data else b"-ERR not now\r\n")
    log = io.StringIO()
    monitor = FakeMonitor()
    monitor.set_phase(
        ServerPhase.SERVING,
        info=b"role:master\r\nslave0:ip=127.0.0.1,port=%d,state=online,offset=1,lag=0\r\n" % replica.port,
    )
    connect_to = partial(ServerConnection, timeout_s=TIMEOUT_S)
    files = Mock(node_table=lambda: NODES % b"127.0.0.1")
    local = fake_local(monitor=monitor, connect=None, files=files, connect_to=connect_to, log=Log(to=log))
    ClusterShutdown(local).switch_over(SwitchoverRequest(time.monotonic() + TIMEOUT_S))
    eventually(lambda: bool(replica.received))
    assert (b"FAILOVER" in b"".join(replica.received)) is attempted
    assert ("cluster-replica-no-failover" in log.getvalue()) is not attempted


@pytest.mark.parametrize(
    ("live", "saved", "contacted"),
    [(b"10.0.0.3", b"10.0.0.3", 0), (b"10.0.0.2", b"10.0.0.3", 1), (b"192.0.2.1", b"10.0.0.2", 1)],
    ids=["foreign replica", "outdated nodes.conf", "external address"],
)
def test_only_a_cluster_node_receives_the_password(live: bytes, saved: bytes, contacted: int) -> None:
    local = fake_local(files=Mock(node_table=lambda: NODES % saved), connect_to=Mock(side_effect=TimeoutError))
    info = b"role:master\r\nslave0:ip=10.0.0.2,port=6379,state=online,offset=1,lag=0\r\n"
    state = ServerState(1, ServerPhase.SERVING, 0.0, 0.0, nodes=NODES % live, info=info)
    local.monitor = Mock(state=state, refresh=lambda _timeout_s: state)
    ClusterShutdown(local).switch_over(SwitchoverRequest(time.monotonic() + TIMEOUT_S))
    assert local.connect_to.call_count == contacted
