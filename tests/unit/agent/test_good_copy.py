"""The rule for a good copy, as readiness, the eviction label and the preStop hook apply it."""

from unittest.mock import Mock

import pytest

from tests.unit.kube.pod_builders import pod, terminating, workload
from valkeyctl.agent.env import Environment
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.readiness import eviction, lag
from valkeyctl.agent.readiness.probes import Readiness
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.shutdown.rules import Progress, ShardPods, Step, decide
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.errors import ApiUnreachableError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import EVICTABLE_LABEL

MB = 1 << 20


def polled(at: float = 0.0, **fields: object) -> ServerState:
    info = "\n".join(f"{name}:{value}" for name, value in fields.items())
    return ServerState(1, ServerPhase.SERVING, at, 0, info=info.encode())


class Replica:
    """The readiness of a replica that is polled once a second."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._now = 0.0
        self._query = Mock()
        monkeypatch.setattr(lag, "time", Mock(monotonic=lambda: self._now))
        monkeypatch.setattr(lag, "replication_info", self._query)
        self._local = Mock(disk_error=Mock(return_value=""))
        self._meter = lag.LagMeter(self._local, Mock())
        self._readiness = Readiness(self._local, Mock(), self._meter)

    def is_ready(self, own_mb: int, primary_mb: int | OSError, **fields: object) -> bool:
        self._now += 1
        if isinstance(primary_mb, OSError):
            self._query.side_effect = primary_mb
        else:
            self._query.side_effect = [polled(role="master", master_replid="a", master_repl_offset=primary_mb * MB)]
        link = {"master_link_status": "up", "master_sync_in_progress": 0, **fields}
        state = polled(self._now, role="slave", master_replid="a", slave_repl_offset=own_mb * MB, **link)
        self._local.monitor.state = state
        self._meter.measure(state)
        return self._readiness.ready()[0]


@pytest.fixture
def replica(monkeypatch: pytest.MonkeyPatch) -> Replica:
    replica = Replica(monkeypatch)
    assert replica.is_ready(0, 0)
    return replica


def test_replica_on_a_slow_link_is_ready_once_a_switchover_could_wait_for_it(replica: Replica) -> None:
    assert [own for own in range(1, 26) if replica.is_ready(own, 25)] == [20, 21, 22, 23, 24, 25]


def test_fast_replica_stays_ready_under_heavy_load(replica: Replica) -> None:
    assert all(replica.is_ready(100 * second, 100 * second + 30) for second in range(1, 10))


def test_partitioned_replica_is_not_ready_although_its_link_seems_up(replica: Replica) -> None:
    assert [replica.is_ready(0, TimeoutError()) for _ in range(5)] == [True, True, True, True, False]
    assert replica.is_ready(0, 0)


def test_replica_stays_ready_while_its_primary_only_rejects_the_agent(replica: Replica) -> None:
    assert all(replica.is_ready(0, PermissionError(), master_last_io_seconds_ago=idle_s) for idle_s in range(11))


@pytest.mark.parametrize(("down_s", "expected"), [(0, True), (4, True), (5, False), (-1, False)])
def test_replica_is_ready_through_a_short_loss_of_its_link(replica: Replica, down_s: int, *, expected: bool) -> None:
    assert replica.is_ready(0, 0, master_link_status="down", master_link_down_since_seconds=down_s) is expected


def test_loss_of_the_link_does_not_hide_the_lag(replica: Replica) -> None:
    assert not replica.is_ready(1, 25)
    assert not replica.is_ready(1, 25, master_link_status="down", master_link_down_since_seconds=0)


@pytest.mark.parametrize(("is_published", "expected"), [(True, "10.0.0.9"), (False, "10.0.0.2")])
def test_lag_is_measured_at_the_address_that_the_server_replicates(expected: str, *, is_published: bool) -> None:
    """A rollout has replaced and promoted another replica. A healthy member still has its former peer address."""
    env = Environment("a-s0-2", "valkey", "a", "10.0.0.3", "a-s0-2.a-headless.valkey.svc", Member(0, 2))
    local = Mock(environment=env)
    promoted = Member(0, 1)
    group = ReplicationGroup(local, Mock(addresses=lambda: {promoted: "10.0.0.2"}))
    group.last_upstream = promoted
    if is_published:
        group.dns.published = {env.host_of(promoted): "10.0.0.9"}
    group.connect_to_upstream()
    local.connect_to.assert_called_once_with(expected, env.client_port)


READY_POD = pod(0, 1)
BUSY = ServerState(1, ServerPhase.UNRESPONSIVE, 0, 0)


def labels_written(state: ServerState, readiness: list[bool], labels: dict[str, str]) -> list[str | None]:
    """Run one update for each result of the readiness probe, and return the values that the label is given."""
    api = Mock(get=Mock(return_value={"metadata": {"labels": labels}}))
    local = Mock(environment=Mock(namespace="valkey", pod="a-s0-0"), monitor=Mock(state=state), api=lambda: api)
    labeler = eviction.EvictionLabeler(local, Mock(ready=Mock(side_effect=[(ready, "") for ready in readiness])))
    for _ in readiness:
        labeler.update()
    return [call.args[1]["metadata"]["labels"][EVICTABLE_LABEL] for call in api.merge.mock_calls]


@pytest.mark.parametrize(
    ("state", "other", "is_evictable"),
    [
        pytest.param(BUSY, READY_POD, True, id="good copy"),
        pytest.param(BUSY, None, False, id="no Pod"),
        pytest.param(BUSY, {**READY_POD, "status": {}}, False, id="starting"),
        pytest.param(BUSY, terminating(READY_POD), False, id="terminating"),
        pytest.param(polled(db0="keys=1"), None, False, id="replica without its primary"),
        pytest.param(polled(), None, True, id="empty"),
        pytest.param(ServerState(1, ServerPhase.DOWN, 0, 0), None, True, id="crashing"),
    ],
)
def test_broken_member_is_evictable_unless_it_may_be_the_last_copy(
    monkeypatch: pytest.MonkeyPatch, state: ServerState, other: Object | None, *, is_evictable: bool
) -> None:
    monkeypatch.setattr(eviction, "BROKEN_AFTER_S", 0.0)
    monkeypatch.setattr(eviction, "read_shard", Mock(return_value=([workload(0)], {Member(0, 1): other})))
    assert labels_written(state, [False, False, True], {}) == (["true", None] if is_evictable else [])


def test_label_is_removed_when_the_other_copy_is_uncertain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "BROKEN_AFTER_S", 0.0)
    monkeypatch.setattr(eviction, "read_shard", Mock(side_effect=ApiUnreachableError("timed out")))
    assert labels_written(BUSY, [False], {EVICTABLE_LABEL: "true"}) == [None]


def test_ordinary_start_writes_no_label_and_reads_the_shard_once(monkeypatch: pytest.MonkeyPatch) -> None:
    read_shard = Mock(return_value=([workload(0)], {Member(0, 1): READY_POD}))
    monkeypatch.setattr(eviction, "read_shard", read_shard)
    monkeypatch.setattr(eviction, "CANARY_INTERVAL_S", 0.0)
    assert labels_written(polled(), [False, False, True, True], {}) == []
    read_shard.assert_called_once()


def primary(at: float, offset: int, acknowledged: int, silent_s: int = 0) -> ServerState:
    listed = f"ip=replica,port=6379,state=online,offset={acknowledged},lag={silent_s}"
    return polled(at, role="master", master_repl_offset=offset, slave0=listed)


CHECKPOINT = primary(0, 50 * MB, MB)
SERVING = Progress(CHECKPOINT, writes_paused=False, switchover_follows=True)
PAUSED = Progress(CHECKPOINT, writes_paused=True, switchover_follows=True)
FAILED = Progress(CHECKPOINT, writes_paused=False, switchover_follows=False)


@pytest.mark.parametrize(
    ("state", "progress", "step"),
    [
        pytest.param(CHECKPOINT, SERVING, Step.AWAIT_ACKNOWLEDGMENT, id="seems behind"),
        pytest.param(primary(1, 99 * MB, 50 * MB), SERVING, Step.PROCEED, id="heavy load pauses nothing"),
        pytest.param(primary(2, 50 * MB, 3 * MB), SERVING, Step.PAUSE_WRITES, id="behind"),
        pytest.param(primary(9, 60 * MB, 60 * MB - 1), PAUSED, Step.PAUSE_WRITES, id="nearly caught up"),
        pytest.param(primary(9, 60 * MB, 60 * MB), PAUSED, Step.PROCEED, id="caught up"),
        pytest.param(primary(9, 60 * MB, MB, silent_s=5), PAUSED, Step.AWAIT_REPLICA, id="dead replica"),
        pytest.param(primary(9, 60 * MB, 60 * MB), FAILED, Step.PAUSE_WRITES, id="failed switchover"),
    ],
)
def test_stopping_primary_pauses_writes_only_if_that_helps(state: ServerState, progress: Progress, step: Step) -> None:
    shard = ShardPods(40, 55, replica_expected=True, surviving=frozenset({"replica"}))
    assert decide(state, shard, progress) is step
