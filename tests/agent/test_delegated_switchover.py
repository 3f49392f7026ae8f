"""The switchover that a distant `pulumi up` leaves to the primary's agent."""

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dev.bench.relay import DistantDialer
from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND, GroupPods, group_pods
from tests.agent.pods import NAMESPACE, eventually
from tests.agent.reconnecting_client import writer
from tests.agent.topologies import LEASE, MANUAL, SENTINEL, formed_group
from tests.dataplane.servers import NEWEST, PORT, new_address
from tests.support.desired_states import group_state
from tests.support.timeouts import LONG_WAIT_S
from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.agent.failover.requested import VALID_S
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, PooledServer
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import UnreachableError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.dataplane.replication.apply import apply_all
from valkeyctl.dataplane.replication.clients import Participant, PlannedSwitchover
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.steps import Switchover
from valkeyctl.kube.api.portforward import PORT_FORWARD
from valkeyctl.kube.records.delegation import PATH, Delegation
from valkeyctl.operations.steps.pods.agents import AgentRefusedError, request_agent
from valkeyctl.operations.steps.primary import delegation
from valkeyctl.operations.steps.primary.delegation import SwitchoverDelegate
from valkeyctl.operations.steps.primary.switchover import GroupLoop, SwitchoverStrategy


@pytest.fixture(scope="module")
def pods() -> Iterator[GroupPods]:
    state = group_state(OWNER, INSTANCE, "replica", 1, port=PORT, automatic_failover_s=None)
    with group_pods(NEWEST, state) as started, pytest.MonkeyPatch.context() as patch:
        started.start()
        started.up()
        addresses = {endpoint.pod: endpoint.address for endpoint in started.directory().values()}
        patch.setattr(delegation, "open_tunnel", lambda _api, _namespace, pod, *rest: open_tcp(addresses[pod], *rest))
        yield started


def plan(pods: GroupPods) -> tuple[Member, Member, PlannedSwitchover]:
    """Wait until the group has settled, and return its primary, its replica and the switchover between them."""
    eventually(pods.settled, pods)
    (primary,) = pods.primaries()
    target = SECOND if primary == FIRST else FIRST
    old, new = (Participant.of(pods.directory()[member]) for member in (primary, target))
    return primary, target, PlannedSwitchover(old, new, Address(new.host, PORT))


def sign(pods: GroupPods, planned: PlannedSwitchover, age_s: float = 0.0) -> str:
    return Delegation(planned, time.time() - age_s).signed(str(pods.dialer.credentials.password).encode())


def assert_refused(pods: GroupPods, member: Member, body: str) -> None:
    with pytest.raises(AgentRefusedError):
        request_agent(open_tcp(pods.pods[member].address, AGENT_PORT, LONG_WAIT_S), PATH, body)


def test_agent_switches_over_for_a_deployer_that_is_400_ms_away(pods: GroupPods) -> None:
    primary, target, planned = plan(pods)
    routing = Mock(delegate=SwitchoverDelegate(pods.api, NAMESPACE).run)
    with (
        closing(DistantDialer(pods.dialer, 0.4)) as dialer,
        ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool,
        writer(lambda: pods.addresses_behind_rw()[0], "key") as client,
    ):
        assert not apply_all(pool, [Switchover(primary, target, planned.listed_as)], pods.directory(), routing)
        eventually(lambda: pods.settled(target) and client.addresses[-1] == planned.target.address, pods)
    routing.route_to.assert_not_called()
    assert not client.errors
    assert pods.execute(target, "EXISTS", *(f"key:{n}" for n in client.acknowledged)) == len(client.acknowledged)


def switch_over_as_an_update(pods: GroupPods, mode: SwitchoverStrategy, primary: Member, target: Member) -> None:
    ref = SimpleNamespace(namespace=NAMESPACE, instance=INSTANCE, transport=PORT_FORWARD)
    spec = ReplicationSpec(INSTANCE, pods.spec.replicas, formed=True)
    group = SimpleNamespace(api=pods.api, ref=ref, spec=spec, discovery=pods.directory, dialer=pods.dialer)
    GroupLoop(group, mode, SILENT, Deadline.after(LONG_WAIT_S)).switch_over(target, primary, has_current_agents=True)


@pytest.mark.parametrize("topology", [LEASE, SENTINEL, MANUAL])
def test_update_leaves_the_whole_switchover_to_a_current_agent(topology: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SwitchoverStrategy, "switch_over", Mock(side_effect=AssertionError))
    with formed_group(NEWEST, topology, replicas=1) as (group, _):
        address = group.pods[FIRST].address
        monkeypatch.setattr(delegation, "open_tunnel", lambda _api, _namespace, _pod, *rest: open_tcp(address, *rest))
        with writer(lambda: group.addresses_behind_rw()[0], "key") as client:
            switch_over_as_an_update(group, SwitchoverStrategy(last_primary=0), FIRST, SECOND)
            assert group.primaries() == [SECOND]
            eventually(lambda: group.settled(SECOND) and client.addresses[-1] == group.pods[SECOND].address, group)
        assert not client.errors
        assert group.execute(SECOND, "EXISTS", *(f"key:{n}" for n in client.acknowledged)) == len(client.acknowledged)


def test_update_plans_the_switchover_if_the_agent_refuses_the_promotion(
    pods: GroupPods, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary, target, _ = plan(pods)
    monkeypatch.setattr(delegation, "PROMOTION_PATH", "/unknown")
    switch_over_as_an_update(pods, SwitchoverStrategy(last_primary=primary.ordinal), primary, target)
    eventually(lambda: pods.settled(target), pods)


def test_update_takes_over_from_a_silent_agent_only_after_its_time_limit(
    pods: GroupPods, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary, target, _ = plan(pods)
    limit_s = 1.0
    monkeypatch.setattr("valkeyctl.operations.steps.primary.switchover.PROMOTION_TIMEOUT_S", limit_s)
    monkeypatch.setattr(delegation, "open_tunnel", Mock(return_value=Mock(recv=Mock(side_effect=ConnectionResetError))))
    taken_over_at = []
    mode = Mock(switch_over=lambda *_: taken_over_at.append(time.monotonic()))
    monkeypatch.setattr(GroupLoop, "on_primary_changed", Mock())
    started_at = time.monotonic()
    switch_over_as_an_update(pods, mode, primary, target)
    assert taken_over_at[0] - started_at >= limit_s


def test_agent_finishes_after_the_deployer_has_gone_and_refuses_a_replay(pods: GroupPods) -> None:
    primary, target, planned = plan(pods)
    body = sign(pods, planned)
    with open_tcp(planned.primary.address, AGENT_PORT, LONG_WAIT_S) as connection:
        connection.sendall(f"POST {PATH} HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    eventually(lambda: pods.settled(target), pods)
    assert_refused(pods, primary, body)


def test_agent_refuses_a_request_that_is_forged_expired_misdirected_or_infeasible(pods: GroupPods) -> None:
    primary, target, planned = plan(pods)
    assert_refused(pods, primary, Delegation(planned, time.time()).signed(b"guess"))
    assert_refused(pods, primary, sign(pods, planned, age_s=VALID_S + 1))
    assert_refused(pods, target, sign(pods, planned))
    assert_refused(pods, primary, sign(pods, replace(planned, target=replace(planned.target, address=new_address()))))
    assert pods.settled(primary)


def test_deployer_switches_over_itself_if_the_agent_lacks_the_route(
    pods: GroupPods, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary, target, planned = plan(pods)
    monkeypatch.setattr(delegation, "PATH", "/unknown")
    routing = Mock(delegate=SwitchoverDelegate(pods.api, NAMESPACE).run)
    with ConnectionPool(pods.dialer, timeout_s=TIMEOUT_S) as pool:
        assert not apply_all(pool, [Switchover(primary, target, planned.listed_as)], pods.directory(), routing)
    routing.route_to.assert_called_once()
    eventually(lambda: pods.settled(target), pods)


def test_hung_agent_fails_one_attempt_and_is_then_bypassed(pods: GroupPods, monkeypatch: pytest.MonkeyPatch) -> None:
    primary, _, planned = plan(pods)
    monkeypatch.setattr(delegation, "open_tunnel", Mock(return_value=Mock(recv=Mock(side_effect=TimeoutError))))
    delegate = SwitchoverDelegate(pods.api, NAMESPACE)
    with ConnectionPool(pods.dialer, timeout_s=TIMEOUT_S) as pool:
        server = PooledServer(pool, pods.directory()[primary])
        with pytest.raises(UnreachableError):
            delegate.run(planned, server)
        assert not delegate.run(planned, server)
