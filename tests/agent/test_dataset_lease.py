"""Lease failover with complete agents, including EndpointSlices, role labels and self-healing."""

from __future__ import annotations

import signal
import time
from dataclasses import replace

import pytest
import valkey

from tests.agent.dataset_pods import (
    FIRST,
    INSTANCE,
    OWNER,
    SECOND,
    THIRD,
    DatasetPods,
    eventually,
    pods_of,
    seconds_until,
)
from tests.agent.pods import NAMESPACE
from tests.agent.test_handover import hook
from tests.core import core_on
from tests.dataplane.servers import PORT
from tests.desired_states import group_state
from tests.timeouts import TIMEOUT_S
from valkeyctl.kube.primary_lease import assign_holder, record_data_loss_consent, request_switchover

BY_LEASE_S = 5
BY_LEASE = group_state(OWNER, INSTANCE, "replica", 2, port=PORT, automatic_failover_s=BY_LEASE_S)
EVERYBODY = (FIRST, SECOND, THIRD)
LOG = {"appendonly": "yes", "appendfsync": "always"}


def form(pods: DatasetPods) -> dict[str, str]:
    """Start the Pods and assign the Lease to s0-0 as `pulumi up` does. Then write test keys and return them."""
    pods.start()
    assert assign_holder(pods.api, NAMESPACE, INSTANCE, FIRST, candidates=EVERYBODY)
    eventually(lambda: pods.settled(FIRST), pods)
    pods.declare(replace(pods.declared, formed=True))
    return pods.fill()


@core_on("9.1")
def test_forms_and_follows_a_wish_with_its_endpoints_labels_and_clients(version: str) -> None:
    with pods_of(version, BY_LEASE) as pods:
        keys = form(pods)
        eventually(lambda: [pods.label(m) for m in EVERYBODY] == ["primary", "replica", "replica"], pods)
        with pods.connected(FIRST) as client, pods.connected(FIRST) as subscriber:
            subscriber.execute(("SUBSCRIBE", "news"))
            request_switchover(pods.api, NAMESPACE, INSTANCE, THIRD)
            eventually(lambda: pods.primaries() == [THIRD], pods)
            eventually(lambda: pods.rw() == (pods.pods[THIRD].name,), pods)
            eventually(lambda: [pods.label(m) for m in EVERYBODY] == ["replica", "replica", "primary"], pods)
            # Clients must be disconnected, or they would get READONLY errors or stale reads indefinitely.
            eventually(client.is_closed, pods)
            eventually(subscriber.is_closed, pods)
        eventually(lambda: pods.settled(THIRD), pods)
        assert pods.held_by(THIRD, keys)


@core_on("9.1")
def test_after_kill_9_clients_are_led_to_a_replica_with_all_data(version: str) -> None:
    with pods_of(version, BY_LEASE) as pods:
        keys = form(pods)
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.settled() and pods.primaries() != [FIRST], pods)
        assert pods.held_by(pods.primaries()[0], keys)


def test_a_pod_that_is_gone_is_replaced_and_comes_back_as_a_replica() -> None:
    with pods_of("9.1", BY_LEASE) as pods:
        keys = form(pods)
        pods.take_away(FIRST)
        eventually(lambda: pods.settled() and pods.primaries() != [FIRST], pods)
        pods.begin(FIRST, empty=True)
        eventually(lambda: len(pods.pods) == 3 and pods.settled() and pods.primaries() != [FIRST], pods, 30)
        assert pods.held_by(FIRST, keys)


def test_of_two_replicas_the_one_that_has_more_takes_over() -> None:
    """With equal offsets, the other replica would win."""
    with pods_of("9.1", BY_LEASE) as pods:
        keys = form(pods)
        behind = pods.pods[SECOND].agent
        assert behind is not None
        # Freeze the agent, so that it does not repair the replication link immediately.
        behind.send_signal(signal.SIGSTOP)
        pods.ask(SECOND, "REPLICAOF", "127.0.0.1", 1)
        with pods.client(FIRST) as client:
            client.set("late", "1")
            assert client.wait(1, 5000)
        pods.take_away(FIRST)
        behind.send_signal(signal.SIGCONT)
        eventually(lambda: pods.settled(THIRD), pods, 30)
        assert all(pods.held_by(member, {**keys, "late": "1"}) for member in (SECOND, THIRD))


def test_without_the_last_primarys_disk_the_others_go_on_as_soon_as_a_person_says_so() -> None:
    """After the loss of all Pods, no server knows how recent its data is. `allowDataLoss: true` gives the consent."""
    with pods_of("9.1", replace(BY_LEASE, persistent=True), **LOG) as pods:
        keys = form(pods)
        pods.restart_all(empty=[FIRST])
        time.sleep(2 * BY_LEASE_S)
        assert pods.primaries() == []
        record_data_loss_consent(pods.api, NAMESPACE, INSTANCE, FIRST)
        eventually(pods.settled, pods, 60)
        assert pods.held_by(FIRST, keys)


@pytest.mark.core
def test_all_pods_at_once_with_their_disks() -> None:
    with pods_of("9.1", replace(BY_LEASE, persistent=True), **LOG) as pods:
        keys = form(pods)
        pods.restart_all()
        eventually(pods.settled, pods, 60)
        assert pods.held_by(pods.primaries()[0], keys)


def test_all_pods_at_once_without_disks_begin_anew() -> None:
    with pods_of("9.1", BY_LEASE) as pods:
        form(pods)
        pods.restart_all(empty=EVERYBODY)
        eventually(pods.settled, pods, 60)
        assert pods.fill()


def test_a_replica_that_is_promoted_by_hand_is_put_back() -> None:
    with pods_of("9.1", BY_LEASE) as pods:
        keys = form(pods)
        pods.ask(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: pods.settled(FIRST), pods)
        assert pods.held_by(SECOND, keys)


@pytest.mark.core
def test_a_primary_that_is_about_to_stop_hands_over() -> None:
    with pods_of("9.1", BY_LEASE) as pods:
        keys = form(pods)
        assert "switchover complete" in hook(pods.pods[FIRST], handover_s=int(TIMEOUT_S))
        assert pods.primaries() != [FIRST]
        eventually(lambda: pods.settled() and pods.primaries() != [FIRST], pods)
        assert pods.held_by(pods.primaries()[0], keys)


def test_a_primary_whose_disk_is_full_hands_over_to_a_replica_that_takes_writes() -> None:
    with pods_of("9.1", replace(BY_LEASE, persistent=True), appendonly="yes") as pods:
        log = pods.root / str(FIRST) / "data" / "appendonlydir" / "appendonly.aof.1.incr.aof"
        log.parent.mkdir(parents=True)
        log.symlink_to("/dev/full")
        pods.start()
        assert assign_holder(pods.api, NAMESPACE, INSTANCE, FIRST, candidates=EVERYBODY)
        eventually(lambda: pods.settled(FIRST), pods)
        with pytest.raises(valkey.ValkeyError, match="MISCONF"):
            pods.fill()
        eventually(lambda: pods.rw() in {(pods.pods[member].name,) for member in (SECOND, THIRD)}, pods)
        with pods.client(pods.primaries()[0]) as client:
            assert client.get("key 0") == "value 0"
            assert client.set("key 0", "another")


def test_endpoints_that_somebody_deleted_are_made_anew() -> None:
    with pods_of("9.1", BY_LEASE) as pods:
        form(pods)
        pods.delete_the_slices()
        eventually(lambda: pods.settled(FIRST), pods, 30)
        assert {path.rpartition("/")[2] for _, path in pods.asked_without_right()} <= {"events"}


def test_the_pod_that_takes_the_place_of_the_only_one_goes_on_at_once(version: str) -> None:
    """The new Pod has a different holder identity, but must not wait for its predecessor's Lease to expire."""
    term_s = 30
    alone = replace(BY_LEASE, replicas=0, persistent=True, automatic_failover_s=term_s)
    with pods_of(version, alone, **LOG) as pods:
        pods.start()
        assert assign_holder(pods.api, NAMESPACE, INSTANCE, FIRST, candidates=[FIRST])
        eventually(lambda: pods.primaries() == [FIRST], pods)
        keys = pods.fill()
        hook(pods.pods[FIRST])
        pods.pods[FIRST].end()
        pods.begin(FIRST)
        took = seconds_until(lambda: pods.primaries() == [FIRST], pods)
        assert took < term_s / 2, pods.logs()
        assert pods.held_by(FIRST, keys)
