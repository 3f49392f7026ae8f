"""Tests of the cluster health check, which uses only the local server's view, and of its debouncing."""

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S00, S01, S10, S11, S20, SPEC, change, change_peers, formed
from valkeyctl.agent.env import Environment
from valkeyctl.agent.reconcile.health import (
    DEBOUNCE_S,
    MAX_BACKOFF_S,
    MIN_BACKOFF_S,
    STAGGER_S,
    HealthDebouncer,
    HealthResult,
    check_cluster,
    cluster_problems,
)
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.model import Member, member_of_host
from valkeyctl.dataplane.view import ClusterView, ReplicaLink, Role

UP = ReplicaLink(up=True, syncing=False, was_up=True)
DOWN = replace(UP, up=False)


def member_of(host: str) -> Member | None:
    return member_of_host("t", host) if host.partition(".")[2] == "headless.test.svc" else None


def problems(view: ClusterView, at: Member, *, with_spec: bool = True) -> list[str]:
    return list(cluster_problems(view.nodes[at], member_of, SPEC.members if with_spec else ()))


def test_healthy_cluster_has_no_problems_in_any_view() -> None:
    view = formed().view()
    for member in SPEC.members:
        assert problems(view, member) == []
        assert problems(view, member, with_spec=False) == []


def with_peer(view: ClusterView, about: Member, at: Member, **fields: object) -> ClusterView:
    return change_peers(view, view.nodes[about].node_id, [at], lambda p: replace(p, **fields))  # type: ignore[arg-type]


def without_peer(view: ClusterView, about: Member, at: Member) -> ClusterView:
    return change_peers(view, view.nodes[about].node_id, [at], lambda _: None)


VIEW = formed().view()
HOSTS = {member: node.endpoint.host for member, node in VIEW.nodes.items()}
UNHEALTHY_VIEWS = {
    "cluster_state is not ok": change(VIEW, S00, state_ok=False),
    "s1-0 has failed": with_peer(VIEW, S10, S00, failed=True, linked=False),
    "s1-0 is unreachable": with_peer(VIEW, S10, S00, suspect=True),
    "s1-1 is unreachable": with_peer(VIEW, S11, S00, linked=False),
    "slots 0-9 have no owner": change(VIEW, S00, slots=VIEW.nodes[S00].slots - SlotSet.span(0, 9)),
    "slots 5, 7 are migrating or importing": change(VIEW, S00, migrating={7: "x" * 40}, importing={5: "x" * 40}),
    "the replication link is down": change(VIEW, S00, role=Role.REPLICA, link=DOWN),
    "s1-1 is missing from CLUSTER NODES": without_peer(VIEW, S11, S00),
    "a CLUSTER MEET handshake is in progress": views.add_peer(VIEW, views.foreign_peer(1, handshake=True), [S00]),
    "u-s0-0.headless.test.svc is not a member of the instance": views.add_peer(VIEW, views.foreign_peer(1), [S00]),
    "s2-0 has two node IDs": views.add_peer(
        VIEW, views.foreign_peer(1, host=HOSTS[S20], failed=True, slots=SlotSet()), [S00]
    ),
    "s9-0 is not in the spec": views.add_peer(
        VIEW, views.foreign_peer(1, host=HOSTS[S00].replace("s0-0", "s9-0"), slots=SlotSet()), [S00]
    ),
    "s1-1 replicates s2-0": with_peer(VIEW, S11, S00, primary_id=VIEW.nodes[S20].node_id),
    "s1-1 replicates an unknown node": with_peer(VIEW, S11, S00, primary_id="f" * 40),
    "s1-1 is a second primary in the shard of s1-0": with_peer(VIEW, S11, S00, primary_id="", role=Role.PRIMARY),
    "s1-0 and s1-1 both own slots": with_peer(
        VIEW, S11, S00, primary_id="", role=Role.PRIMARY, slots=SlotSet.span(5461, 5470)
    ),
}


@pytest.mark.parametrize("problem", UNHEALTHY_VIEWS)
def test_problem_is_reported(problem: str) -> None:
    assert problem in problems(UNHEALTHY_VIEWS[problem], S00)


def test_shard_without_slots_is_healthy() -> None:
    empty = Member(2, 0)
    view = change(VIEW, S00, slots=VIEW.nodes[S00].slots | VIEW.nodes[S20].slots)
    view = with_peer(view, empty, S00, slots=SlotSet())
    assert problems(view, S00) == []


ENVIRONMENT = Environment("t-s0-0", "test", "t", "10.0.0.1", "t-s0-0.headless.test.svc", S00)
INFO = (
    b"redis_version:7.2.4\r\nloading:0\r\nrole:master\r\nmaster_replid:abc\r\nmaster_repl_offset:5\r\n"
    b"db0:keys=3,expires=0\r\n"
)
NODES = f"""{"a" * 40} 10.0.0.1:6379@16379,t-s0-0.headless.test.svc myself,master - 0 0 1 connected 0-16383
{"b" * 40} 10.0.0.2:6379@16379,t-s0-1.headless.test.svc slave {"a" * 40} 0 1 1 connected
{"c" * 40} 10.0.0.3:6379@16379,t-s1-0.headless.test.svc master,fail - 1 1 2 disconnected
"""


def state(nodes: str = NODES, phase: ServerPhase = ServerPhase.SERVING) -> ServerState:
    cluster = b"cluster_state:ok\r\ncluster_current_epoch:2\r\n"
    return ServerState(1, phase, 10.0, 5.0, nodes.encode(), cluster, INFO)


def test_rank_follows_live_members() -> None:
    found = check_cluster(ENVIRONMENT, state())
    assert found == HealthResult(("s1-0 has failed",), frozenset({S00, S01}), Role.PRIMARY)
    assert [found.rank(member) for member in (S00, S01, S10)] == [0, 1, 2]


@pytest.mark.parametrize(
    "polled", [state(phase=ServerPhase.DOWN), state(nodes=""), state(nodes="nonsense"), state(NODES[:50])]
)
def test_unavailable_or_malformed_view_gives_empty_result(polled: ServerState) -> None:
    assert check_cluster(ENVIRONMENT, polled) == HealthResult()


def result(*problem: str, alive: tuple[Member, ...] = (S00, S01)) -> HealthResult:
    return HealthResult(problem, frozenset(alive), Role.PRIMARY)


def test_transient_problem_is_debounced() -> None:
    debouncer = HealthDebouncer()
    assert not debouncer.is_due(result("a"), S00, 100.0)
    assert not debouncer.is_due(result("a"), S00, 100.0 + DEBOUNCE_S / 2)
    assert not debouncer.is_due(result(), S00, 100.0 + DEBOUNCE_S)
    assert not debouncer.is_due(result("a"), S00, 102.0), "a recurrence restarts the debounce"
    assert debouncer.is_due(result("a"), S00, 102.0 + DEBOUNCE_S)
    debouncer = HealthDebouncer()
    due = [debouncer.is_due(result("a"), S01, at) for at in (0, DEBOUNCE_S, DEBOUNCE_S + STAGGER_S)]
    assert due == [False, False, True], "the second member waits longer"


def test_failed_attempts_back_off_until_problems_change() -> None:
    debouncer, now, waits = HealthDebouncer(), 100.0, list[float]()
    debouncer.is_due(result("a"), S00, now)
    assert debouncer.first_attempt
    for _ in range(7):
        since = now
        while not debouncer.is_due(result("a"), S00, now):
            now += 0.5
        waits.append(now - since)
        debouncer.record_attempt(now, settled=False)
        assert not debouncer.first_attempt
    assert waits == [DEBOUNCE_S, MIN_BACKOFF_S, 10.0, 20.0, 40.0, MAX_BACKOFF_S, MAX_BACKOFF_S]
    assert not debouncer.is_due(result("a", "b"), S00, now + 1)
    assert debouncer.first_attempt
    assert debouncer.is_due(result("a", "b"), S00, now + MIN_BACKOFF_S / 2)


def test_changing_problems_do_not_delay_reconcile() -> None:
    debouncer, now = HealthDebouncer(), 100.0
    while not debouncer.is_due(result(f"change at {now}"), S00, now):
        now += 0.25
        assert now <= 100.0 + DEBOUNCE_S


def test_unsettled_problem_that_clears_triggers_one_more_reconcile() -> None:
    debouncer = HealthDebouncer()
    debouncer.is_due(result("a"), S00, 100.0)
    debouncer.record_attempt(101.0, settled=False)
    assert not debouncer.is_due(result(), S00, 110.0)
    assert debouncer.is_due(result(), S00, 110.0 + DEBOUNCE_S)
    debouncer.record_attempt(111.0, settled=True)
    assert not debouncer.is_due(result(), S00, 1e6)


def test_unknown_health_does_not_reset_backoff() -> None:
    debouncer = HealthDebouncer()
    debouncer.is_due(result("a"), S00, 100.0)
    debouncer.record_attempt(101.0, settled=True)
    assert not debouncer.is_due(HealthResult(), S00, 102.0)
    assert debouncer.first_attempt is False, "the problem is assumed to persist"
    assert not debouncer.is_due(result("a"), S00, 103.0)
    assert debouncer.is_due(result("a"), S00, 101.0 + MIN_BACKOFF_S)
