"""Faults in the `replica` topology without automatic failover, with real agents and servers."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest
import valkey

from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND, THIRD, GroupPods, eventually, group_pods, run_prestop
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
SINGLE_MEMBER = group_state(OWNER, INSTANCE, "replica", 0, port=PORT)
AOF = {"appendonly": "yes", "appendfsync": "always"}


def promote(pods: GroupPods) -> None:
    """Run `up` while s0-0 is down. It promotes another member, then times out waiting for s0-0."""
    with pytest.raises(DeadlineExceededError, match="s0-0"):
        pods.up(deadline_s=MEMBER_TIMEOUT_S + 4)


def test_members_start_as_replicas_until_up_elects_primary(version: str) -> None:
    with group_pods(version, TWO_REPLICAS) as pods:
        pods.start()
        assert pods.primaries() == []
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        keys = pods.fill()
        assert all(pods.has_keys(member, keys) for member in ALL)
        eventually(lambda: [pods.label(m) for m in ALL] == ["primary", "replica", "replica"], pods)


@pytest.mark.core
def test_group_recovers_with_all_data_after_primary_is_killed(version: str) -> None:
    with group_pods(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        keys = pods.fill()
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.settled() and pods.has_keys(pods.primaries()[0], keys), pods, 90)
        assert all(pods.has_keys(member, keys) for member in ALL)
        # The only denied request is listing Events, which the diagnosis of a missing Pod attempts.
        assert {path.rpartition("/")[2] for _, path in pods.forbidden_requests()} <= {"events"}


def test_prestop_skips_switchover_during_client_pause(version: str) -> None:
    """Otherwise a replica that stops slightly later would be promoted, and accept writes that no other disk has."""
    with group_pods(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        for member in ALL:
            pods.execute(member, "CLIENT", "PAUSE", 60_000, "WRITE")
        assert "switchover skipped: CLIENT PAUSE" in run_prestop(pods, FIRST)
        assert pods.primaries() == [FIRST]


@pytest.mark.parametrize("persistent", [True, False])
def test_group_recovers_from_restart_of_all_pods(version: str, *, persistent: bool) -> None:
    desired = group_state(OWNER, INSTANCE, "replica", 2, port=PORT, persistent=persistent)
    with group_pods(version, desired, **(AOF if persistent else {})) as pods:
        pods.start()
        pods.up()
        keys = pods.fill()
        pods.restart_all(empty=() if persistent else ALL)
        eventually(pods.settled, pods, 90)
        if persistent:
            assert all(pods.has_keys(member, keys) for member in ALL)


@pytest.mark.parametrize("disk", ["empty", "older"])
def test_former_primary_rejoins_as_replica(version: str, disk: str) -> None:
    desired = group_state(OWNER, INSTANCE, "replica", 2, port=PORT, persistent=True)
    with group_pods(version, desired, **AOF) as pods:
        pods.start()
        pods.up()
        pods.fill()
        pods.kill_pod(FIRST)
        promote(pods)
        assert pods.primaries() in ([SECOND], [THIRD])
        with pods.client(pods.primaries()[0]) as client:
            client.set("since", "then")
        pods.start_pod(FIRST, empty=disk == "empty")
        eventually(pods.settled, pods, 90)
        assert pods.primaries() != [FIRST]
        assert all(pods.has_keys(member, {"since": "then", "key 1": "value 1"}) for member in ALL)


def test_agents_do_not_promote_while_primary_is_unreachable() -> None:
    """The unreachable primary may still accept writes, and only `automaticFailover` can fence it."""
    with group_pods("9.1", TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        keys = pods.fill()
        pods.kill_pod(FIRST)
        eventually(lambda: "reconciling: " in pods.logs(), pods, 30)
        time.sleep(MEMBER_TIMEOUT_S + 3)
        assert pods.primaries() == []
        promote(pods)
        assert pods.has_keys(pods.primaries()[0], keys)


def test_manual_promotion_is_kept_when_lost_primary_returns() -> None:
    """The old primary resumes, still in the primary role, while an agent is reconciling."""
    with group_pods("9.1", TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        pods.pods[FIRST].freeze_server()
        eventually(lambda: "reconciling: " in pods.logs(), pods, 90)
        pods.execute(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: pods.rw() == (pods.pods[SECOND].name,), pods, 90)
        with pods.client(SECOND) as client:
            client.set("since", "then")
        pods.pods[FIRST].thaw_server()
        eventually(lambda: pods.settled(SECOND), pods, 90)
        assert all(pods.has_keys(member, {"since": "then"}) for member in ALL)


def test_manually_promoted_replica_is_demoted(version: str) -> None:
    with group_pods(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        keys = pods.fill()
        pods.execute(SECOND, "REPLICAOF", "NO", "ONE")
        eventually(lambda: pods.settled(FIRST), pods, 90)
        assert all(pods.has_keys(member, keys) for member in ALL)


def test_removed_role_label_and_endpoints_are_restored(version: str) -> None:
    with group_pods(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: all(pods.label(member) for member in ALL), pods)
        path = f"/api/v1/namespaces/{NAMESPACE}/pods/{pods.pods[FIRST].name}"
        pods.api.merge(path, {"metadata": {"labels": {ROLE_LABEL: None}}})
        pods.clear_endpointslices()
        eventually(lambda: pods.label(FIRST) == "primary" and pods.settled(FIRST), pods, 90)
        pods.delete_endpointslices_and_lock()
        eventually(lambda: pods.settled(FIRST), pods, 90)


@core_on("8.1")
def test_prestop_switches_over(version: str) -> None:
    with group_pods(version, TWO_REPLICAS) as pods:
        pods.start()
        pods.up()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        keys = pods.fill()
        with pods.open_connection(FIRST) as client:
            assert "switchover complete" in run_prestop(pods, FIRST), pods.logs()
            assert pods.rw() == (pods.pods[pods.primaries()[0]].name,)
            eventually(client.is_closed, pods)
        eventually(lambda: pods.settled() and pods.primaries() != [FIRST], pods, 90)
        assert all(pods.has_keys(member, keys) for member in ALL)


def test_single_member_restarts_as_primary_without_api_server(version: str) -> None:
    with group_pods(version, SINGLE_MEMBER, **AOF) as pods:
        pods.start()
        assert pods.primaries() == []
        pods.up()
        keys = pods.fill()
        pods.fake.fault = lambda _method, _path: 503
        pods.pods[FIRST].kill_server()
        eventually(lambda: pods.primaries() == [FIRST] and pods.has_keys(FIRST, keys), pods, 90)


def test_full_disk_fails_readiness_and_sets_condition(version: str) -> None:
    with group_pods(version, replace(SINGLE_MEMBER, persistent=True), appendonly="yes") as pods:
        aof = pods.root / str(FIRST) / "data" / "appendonlydir" / "appendonly.aof.1.incr.aof"
        aof.parent.mkdir(parents=True)
        aof.symlink_to("/dev/full")
        pods.start()
        pods.up()
        pod = pods.pods[FIRST]
        eventually(lambda: pod.probe("/ready")[0] == 200, pods)
        with pytest.raises(valkey.ValkeyError, match="MISCONF"):
            pods.fill()
        eventually(lambda: pod.probe("/ready") == (503, "refuses writes: the last AOF write failed"), pods)
        spec = replace(pods.data_spec, persistent=True)
        health = report(spec, observe(spec, pods.directory(), pods.dialer))
        assert health.condition("PersistenceHealthy").reason == "WriteFailed"
