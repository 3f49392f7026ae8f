"""The entries of the history that the agent of a promoted server writes."""

import threading
from contextlib import closing
from unittest.mock import MagicMock

import pytest

from tests.unit.agent.fakes import fake_local, make_environment
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent import history
from valkeyctl.agent.failover.base import link_silence_s
from valkeyctl.agent.recovery.promotions import PromotionRecorder
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.leases.reconcile import hold
from valkeyctl.kube.records.history import EntryKind, Promotion, parse_history
from valkeyctl.kube.records.status import ensure_status

STATUS = "/api/v1/namespaces/n/configmaps/t-status"
NODES = (
    "me 10.0.0.1:6379@1,t-s0-0.t-headless.n.svc myself,slave p 0 0 1 connected\n"
    "p 10.0.0.2:6379@1,t-s0-1.t-headless.n.svc master - 0 0 1 connected 0-16383"
)
DOWN = ServerState(0, ServerPhase.DOWN, 0, 0)


def poll(nodes=NODES, **fields):
    values = {"run_id": "a", "cluster_size": 1, "master_replid": "old", "master_replid2": "0" * 40, **fields}
    info = "\n".join(f"{name}:{value}" for name, value in values.items())
    return ServerState(0, ServerPhase.SERVING, 0, 0, nodes=nodes.encode(), info=info.encode())


def replica(link="up", **fields):
    return poll(role="slave", master_link_status=link, master_sync_in_progress=0, **fields)


def primary(stream="new", left="old", **fields):
    return poll(role="master", master_replid=stream, master_replid2=left, **fields)


@pytest.fixture
def fake():
    with closing(FakeApi()) as server:
        yield server


@pytest.fixture
def local(tmp_path, fake):
    api = connect(fake.kubeconfig, None).with_timeout(30)
    ensure_status(api, "n", "t", "owner")
    member = fake_local(environment=make_environment(tmp_path), api=lambda: api)
    member.with_own_api = lambda: member
    return member


def entries(fake):
    for thread in threading.enumerate():
        if thread.name == history.SOURCE:
            thread.join(30)
    return parse_history(fake.objects[STATUS].get("data") or {})


def run(local, *polls, group=None):
    recorder = PromotionRecorder(local, link_silence_s, group)
    for state in polls:
        recorder.on_poll(state)


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        pytest.param([replica(), primary(), primary()], [("Switchover", "t-s0-1")], id="switchover"),
        pytest.param([replica(), replica("down", nodes=""), primary()], [("Failover", "t-s0-1")], id="crash"),
        pytest.param([replica("down"), primary()], [("Failover", "t-s0-1")], id="never linked"),
        pytest.param([primary(), primary("third", "second")], [("Switchover", "")], id="back within one poll"),
        pytest.param([primary(), primary("second", "new")], [], id="demoted and promoted again"),
        pytest.param([replica("down", nodes=""), primary()], [], id="first primary"),
        pytest.param([replica(), DOWN, primary(run_id="b")], [], id="restart as a primary"),
        pytest.param([replica(), primary(cluster_size=0), primary()], [], id="CLUSTER RESET"),
    ],
)
def test_each_change_of_the_primary_is_recorded_once(local, fake, polls, expected):
    run(local, *polls)
    recorded = [(entry.kind, entry.promotion) for entry in entries(fake)]
    assert recorded == [(kind, Promotion(0, old, "t-s0-0")) for kind, old in expected]


@pytest.mark.parametrize(
    ("polls", "count"),
    [
        pytest.param([replica("down", master_replid="new"), replica(), replica()], 1, id="undone"),
        pytest.param([replica("down", master_replid="new")], 0, id="it still has its data"),
        pytest.param([replica(master_replid="third", master_replid2="new")], 0, id="switchover"),
        pytest.param([replica("down", master_replid="new"), primary("third", "new")], 0, id="promoted again"),
    ],
)
def test_return_to_the_former_primarys_data_is_a_demotion(local, fake, polls, count):
    run(local, replica(), primary(), *polls)
    demotions = [entry.message for entry in entries(fake) if entry.kind == "Demotion"]
    assert ["t-s0-0" in message and "t-s0-1" in message for message in demotions] == [True] * count


def test_switchover_names_the_operation_that_holds_the_lease(local, fake):
    with hold(local.api(), "n", "t", owner="owner", purpose="`pulumi up` of prod"):
        run(local, replica(), primary())
        (entry,) = entries(fake)
    assert "during `pulumi up` of prod" in entry.message


def test_promotion_beside_a_writable_primary_is_no_switchover(local, fake):
    group = MagicMock()
    group.desired.member_at.return_value = Member(0, 1)
    group.connect_to_current.return_value.__enter__.return_value.execute.return_value = [b"role:master\r\n"]
    run(local, replica(), primary(), group=group)
    assert [entry.kind for entry in entries(fake)] == [EntryKind.FAILOVER]


def test_failovers_during_an_outage_of_the_api_server_arrive_after_it(local, fake, monkeypatch):
    monkeypatch.setattr(history, "RETRY_S", 0.02)
    rejected = threading.Event()

    def reject(method, _path):
        if method == "PATCH":
            rejected.set()
        return 503

    fake.fault = reject
    for old in ("first", "second", "third"):
        run(local, replica(master_replid=old), replica("down", master_replid=old), primary(left=old))
    assert rejected.wait(30)
    assert not fake.objects[STATUS].get("data")
    fake.fault = lambda _method, _path: None
    assert [entry.kind for entry in entries(fake)] == [EntryKind.FAILOVER] * 3
