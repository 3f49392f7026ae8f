"""Lease failover with complete agents, including EndpointSlices, role labels and self-healing."""

import time

import pytest

from tests.agent.group_pods import FIRST, INSTANCE, OWNER, THIRD, group_pods, seconds_until
from tests.agent.lease_group import ALL
from tests.agent.pods import NAMESPACE, eventually
from tests.agent.prestop_hook import run_prestop_hook
from tests.agent.topologies import LEASE, LEASE_DURATION_S, formed_group
from tests.dataplane.servers import PORT
from tests.support.desired_states import group_state
from valkeyctl.kube.leases.primary import assign_holder, record_data_loss_consent, request_switchover

AOF = {"appendonly": "yes", "appendfsync": "always"}


@pytest.mark.core
def test_switchover_updates_endpoints_and_labels_and_disconnects_clients(version: str) -> None:
    with formed_group(version, LEASE) as (pods, keys):
        eventually(lambda: [pods.label(m) for m in ALL] == ["primary", "replica", "replica"], pods)
        with pods.open_connection(FIRST) as client, pods.open_connection(FIRST) as subscriber:
            subscriber.execute(("SUBSCRIBE", "news"))
            request_switchover(pods.api, NAMESPACE, INSTANCE, THIRD)
            eventually(lambda: pods.primaries() == [THIRD], pods)
            eventually(lambda: pods.rw() == (pods.pods[THIRD].name,), pods)
            eventually(lambda: [pods.label(m) for m in ALL] == ["replica", "replica", "primary"], pods)
            # Clients must be disconnected, or they would get READONLY errors or stale reads indefinitely.
            eventually(client.is_closed, pods)
            eventually(subscriber.is_closed, pods)
        eventually(lambda: pods.settled(THIRD), pods)
        assert pods.has_keys(THIRD, keys)


@pytest.mark.core
@pytest.mark.slow
def test_replicas_follow_a_replaced_pod_while_dns_has_its_former_address(version: str) -> None:
    with formed_group(version, LEASE) as (pods, keys):
        pods.dns_is_cached = True
        pods.kill_pod(THIRD)
        pods.start_pod(THIRD, empty=True)
        eventually(lambda: pods.settled(FIRST), pods)
        request_switchover(pods.api, NAMESPACE, INSTANCE, THIRD)
        eventually(lambda: pods.settled(THIRD), pods)
        pods.kill_pod(FIRST)
        pods.start_pod(FIRST, empty=True)
        eventually(lambda: pods.settled(THIRD), pods)
        assert pods.has_keys(FIRST, keys)
        # The only denied request is listing Events, which the diagnosis of a missing Pod attempts.
        assert {path.rpartition("/")[2] for _, path in pods.forbidden_requests()} <= {"events"}


def test_recovery_without_last_primary_volume_needs_data_loss_consent() -> None:
    """After the loss of all Pods, no server knows how recent its data is. `allowDataLoss` gives the consent."""
    with formed_group("9.1", LEASE, **AOF) as (pods, keys):
        pods.restart_all(empty=[FIRST])
        time.sleep(2 * LEASE_DURATION_S)
        assert pods.primaries() == []
        record_data_loss_consent(pods.api, NAMESPACE, INSTANCE, FIRST)
        eventually(pods.settled, pods, 60)
        assert pods.has_keys(FIRST, keys)


@pytest.mark.core
@pytest.mark.slow
def test_restart_of_all_pods_with_volumes_keeps_data() -> None:
    with formed_group("9.1", LEASE, **AOF) as (pods, keys):
        pods.restart_all()
        eventually(pods.settled, pods, 60)
        assert pods.has_keys(pods.primaries()[0], keys)


def test_replacement_of_single_pod_does_not_wait_for_lease_expiry(version: str) -> None:
    """The new Pod has a different holder identity, but must not wait for its predecessor's Lease to expire."""
    duration_s = 30
    single_member = group_state(
        OWNER, INSTANCE, "replica", 0, port=PORT, persistent=True, automatic_failover_s=duration_s
    )
    with group_pods(version, single_member, **AOF) as pods:
        pods.start()
        assert assign_holder(pods.api, NAMESPACE, INSTANCE, FIRST, candidates=[FIRST])
        eventually(lambda: pods.primaries() == [FIRST], pods)
        keys = pods.fill()
        run_prestop_hook(pods.pods[FIRST])
        pods.pods[FIRST].terminate(delay_s=0)
        pods.start_pod(FIRST)
        took = seconds_until(lambda: pods.primaries() == [FIRST], pods)
        assert took < duration_s / 2, pods.logs()
        assert pods.has_keys(FIRST, keys)
