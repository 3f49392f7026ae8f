"""Faults in the `replica` topology without automatic failover, with real agents and servers."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest
import valkey

from tests.agent.dataset_pods import FIRST, INSTANCE, OWNER, SECOND, THIRD, DatasetPods, eventually, hand_over, pods_of
from tests.agent.pods import NAMESPACE
from tests.core import core_on
from tests.dataplane.servers import PORT
from tests.desired_states import group_state
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.replication.model import MEMBER_TIMEOUT_S
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.kube.labels import ROLE_LABEL

ALL = (FIRST, SECOND, THIRD)
TWO_REPLICAS = group_state(OWNER, INSTANCE, "replica", 2, port=PORT)
ALONE = group_state(OWNER, INSTANCE, "replica", 0, port=PORT)
LOG = {"appendonly": "yes", "appendfsync": "always"}


def promote(pods: DatasetPods) -> None:
    """Run `up` while s0-0 is down. It promotes another member, then times out waiting for s0-0."""
    with pytest.raises(DeadlineExceededError, match="s0-0"):
        pods.up(deadline_s=MEMBER_TIMEOUT_S + 4)


def test_comes_up_read_only_until_up_says_who_is_the_primary(version: str) -> None:
    with pods_of(version, TWO_REPLICAS) as pods:
        pods.start()
        assert pods.primaries() == []
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        keys = pods.fill()
        assert all(pods.held_by(member, keys) for member in ALL)
        eventually(lambda: [pods.label(m) for m in ALL] == ["primary", "replica", "replica"], pods)


@core_on("9.1")
def test_after_kill_9_of_the_primary_one_with_all_data_takes_writes_again(version: str) -> None:
    with pods_of(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        keys = pods.fill()
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.settled() and pods.held_by(pods.primaries()[0], keys), pods, 90)
        assert all(pods.held_by(member, keys) for member in ALL)
        # The only denied request is listing Events, which the diagnosis of a missing Pod attempts.
        assert {path.rpartition("/")[2] for _, path in pods.asked_without_right()} <= {"events"}


def test_who_is_stopped_for_a_pause_keeps_its_role(version: str) -> None:
    """Otherwise a replica that stops slightly later would be promoted, and accept writes that no other disk has."""
    with pods_of(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        for member in ALL:
            pods.ask(member, "CLIENT", "PAUSE", 60_000, "WRITE")
        assert "switchover skipped: CLIENT PAUSE" in hand_over(pods, FIRST)
        assert pods.primaries() == [FIRST]


@pytest.mark.parametrize("persistent", [True, False])
def test_all_pods_at_once(version: str, *, persistent: bool) -> None:
    declared = group_state(OWNER, INSTANCE, "replica", 2, port=PORT, persistent=persistent)
    with pods_of(version, declared, **(LOG if persistent else {})) as pods:
        pods.start()
        pods.up()
        keys = pods.fill()
        pods.restart_all(empty=() if persistent else ALL)
        eventually(pods.settled, pods, 90)
        if persistent:
            assert all(pods.held_by(member, keys) for member in ALL)


@pytest.mark.parametrize("disk", ["empty", "older"])
def test_a_former_primary_that_comes_back_joins_as_a_replica(version: str, disk: str) -> None:
    declared = group_state(OWNER, INSTANCE, "replica", 2, port=PORT, persistent=True)
    with pods_of(version, declared, **LOG) as pods:
        pods.start()
        pods.up()
        pods.fill()
        pods.take_away(FIRST)
        promote(pods)
        assert pods.primaries() in ([SECOND], [THIRD])
        with pods.client(pods.primaries()[0]) as client:
            client.set("since", "then")
        pods.begin(FIRST, empty=disk == "empty")
        eventually(pods.settled, pods, 90)
        assert pods.primaries() != [FIRST]
        assert all(pods.held_by(member, {"since": "then", "key 1": "value 1"}) for member in ALL)


def test_agents_promote_nobody_beside_a_primary_that_they_only_don_t_reach() -> None:
    """The unreachable primary may still accept writes, and only `automaticFailover` can fence it."""
    with pods_of("9.1", TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        keys = pods.fill()
        pods.take_away(FIRST)
        eventually(lambda: "reconciling: " in pods.logs(), pods, 30)
        time.sleep(MEMBER_TIMEOUT_S + 3)
        assert pods.primaries() == []
        promote(pods)
        assert pods.held_by(pods.primaries()[0], keys)


def test_who_was_promoted_by_hand_in_the_place_of_a_lost_primary_stays() -> None:
    """The old primary resumes, still in the primary role, while an agent is reconciling."""
    with pods_of("9.1", TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        pods.pods[FIRST].freeze_server()
        eventually(lambda: "reconciling: " in pods.logs(), pods, 90)
        pods.ask(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: pods.rw() == (pods.pods[SECOND].name,), pods, 90)
        with pods.client(SECOND) as client:
            client.set("since", "then")
        pods.pods[FIRST].thaw_server()
        eventually(lambda: pods.settled(SECOND), pods, 90)
        assert all(pods.held_by(member, {"since": "then"}) for member in ALL)


def test_a_replica_that_was_promoted_by_hand_follows_again(version: str) -> None:
    with pods_of(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        keys = pods.fill()
        pods.ask(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: pods.settled(FIRST), pods, 90)
        assert all(pods.held_by(member, keys) for member in ALL)


def test_a_label_and_endpoints_that_somebody_took_away_come_back(version: str) -> None:
    with pods_of(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: all(pods.label(member) for member in ALL), pods)
        path = f"/api/v1/namespaces/{NAMESPACE}/pods/{pods.pods[FIRST].name}"
        pods.api.merge(path, {"metadata": {"labels": {ROLE_LABEL: None}}})
        pods.empty_the_slices()
        eventually(lambda: pods.label(FIRST) == "primary" and pods.settled(FIRST), pods, 90)
        pods.delete_the_slices()
        eventually(lambda: pods.settled(FIRST), pods, 90)


@core_on("8.1")
def test_a_primary_that_is_to_stop_hands_over_first(version: str) -> None:
    with pods_of(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        keys = pods.fill()
        with pods.connected(FIRST) as client:
            assert "switchover complete" in hand_over(pods, FIRST), pods.logs()
            assert pods.rw() == (pods.pods[pods.primaries()[0]].name,)
            eventually(client.is_closed, pods)
        eventually(lambda: pods.settled() and pods.primaries() != [FIRST], pods, 90)
        assert all(pods.held_by(member, keys) for member in ALL)


def test_a_single_member_needs_nobody(version: str) -> None:
    with pods_of(version, ALONE, **LOG) as pods:
        pods.start()
        assert pods.primaries() == []
        pods.up()
        keys = pods.fill()
        pods.fake.fault = lambda _method, _path: 503
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.primaries() == [FIRST] and pods.held_by(FIRST, keys), pods, 90)


def test_a_full_disk_is_told_and_not_ready(version: str) -> None:
    with pods_of(version, replace(ALONE, persistent=True), appendonly="yes") as pods:
        log = pods.root / str(FIRST) / "data" / "appendonlydir" / "appendonly.aof.1.incr.aof"
        log.parent.mkdir(parents=True)
        log.symlink_to("/dev/full")
        pods.start()
        pods.up()
        pod = pods.pods[FIRST]
        eventually(lambda: pod.probe("/ready")[0] == 200, pods)
        with pytest.raises(valkey.ValkeyError, match="MISCONF"):
            pods.fill()
        eventually(lambda: pod.probe("/ready") == (503, "refuses writes: the last AOF write failed"), pods)
        spec = replace(pods.data_spec, persistent=True)
        found = report(spec, observe(spec, pods.directory(), pods.dialer))
        assert found.condition("PersistenceHealthy").reason == "WriteFailed"
