"""A primary that still runs but cannot serve: its volume is full, its Pod is gone, or it is isolated."""

import time

import pytest
import valkey

from tests.agent import cluster
from tests.agent.group_pods import FIRST, PODS, SECOND, THIRD, GroupPods, run_prestop, seconds_until
from tests.agent.group_sentinels import sentinel_group
from tests.agent.persistent_cluster import aof_rewrite_done
from tests.agent.pods import Pods, eventually, silenced
from tests.agent.topologies import LEASE, MANUAL, SENTINEL, formed_group
from tests.agent.writer import Writer as ShardWriter
from tests.dataplane.cluster_helpers import spec_of
from tests.dataplane.replication_group import Writer
from valkeyctl.dataplane.model import Member

NEVER_MS = 300_000
"""A `down-after-milliseconds` that outlasts a test, so that only the agent can replace the primary."""
FENCE_TIMEOUT_S = 10.0
RESUME_TIMEOUT_S = 20.0


def fill_volume(pods: Pods, member: Member) -> None:
    """Make the server append to /dev/full from now on."""
    eventually(lambda: aof_rewrite_done(pods, member), pods)
    folder = pods.pods[member].folder / "data" / "appendonlydir"
    latest = max(int(file.name.split(".")[2]) for file in folder.glob("appendonly.aof.*.incr.aof"))
    (folder / f"appendonly.aof.{latest + 1}.incr.aof").symlink_to("/dev/full")
    pods.execute(member, "BGREWRITEAOF")


def test_cluster_primary_with_a_full_volume_switches_over(version: str) -> None:
    with Pods(spec_of(1, 1), version, {"appendonly": "yes"}) as pods:
        cluster.form(pods)
        with ShardWriter(pods, 0) as writer:
            eventually(lambda: writer.acked, pods)
            fill_volume(pods, FIRST)
            eventually(lambda: cluster.is_primary(pods, SECOND), pods, RESUME_TIMEOUT_S)
            before = len(writer.acked)
            eventually(lambda: len(writer.acked) > before, pods)
        print(f"write gap: {writer.gap_s:.1f} s")  # noqa: T201
        assert writer.lost(SECOND) == []


def assert_switchover_to_the_working_volume(pods: GroupPods) -> None:
    with Writer(pods) as writer:
        fill_volume(pods, SECOND)
        eventually(lambda: "refuses writes" in pods.pods[SECOND].probe("/ready")[1], pods)
        fill_volume(pods, FIRST)
        eventually(lambda: pods.rw() == (pods.pods[THIRD].name,), pods, RESUME_TIMEOUT_S)
        writer.await_more()
    print(f"write gap: {writer.longest_gap_s:.1f} s")  # noqa: T201
    assert writer.lost(THIRD) == []


def test_lease_primary_with_a_full_volume_switches_over(version: str) -> None:
    with formed_group(version, LEASE, appendonly="yes", replica_ignore_disk_write_errors="yes") as (pods, _):
        assert_switchover_to_the_working_volume(pods)


def test_sentinel_primary_with_a_full_volume_switches_over(version: str) -> None:
    with sentinel_group(
        version, down_after_ms=5000, persistent=True, appendonly="yes", replica_ignore_disk_write_errors="yes"
    ) as (pods, _):
        assert_switchover_to_the_working_volume(pods)


@pytest.mark.parametrize("topology", [LEASE, SENTINEL, MANUAL])
def test_primary_of_a_deleted_pod_gives_way_without_a_kubelet(version: str, topology: str) -> None:
    with formed_group(version, topology, replicas=1) as (pods, _):
        deleted = pods.pods[FIRST]
        with Writer(pods) as writer:
            deleted.stopped = True
            pods.remove_pod_object(FIRST)
            took_s = seconds_until(lambda: pods.rw() == (pods.pods[SECOND].name,), pods, RESUME_TIMEOUT_S)
            eventually(lambda: deleted.agent is not None and deleted.agent.poll() == 0, pods)
            writer.await_more()
        print(f"-rw moved after {took_s:.1f} s")  # noqa: T201
        assert not deleted.is_listening()
        assert writer.lost(SECOND) == []


@pytest.mark.parametrize("hook_s", [1.0, 0.0], ids=["one second for the hook", "no hook"])
def test_force_deleted_primary_is_replaced_without_failure_detection(version: str, hook_s: float) -> None:
    with sentinel_group(version, replicas=1, down_after_ms=NEVER_MS) as (pods, _):
        with Writer(pods) as writer:
            pods.force_delete(FIRST, hook_s)
            eventually(lambda: pods.settled(SECOND), pods, RESUME_TIMEOUT_S)
            writer.await_more()
        print(f"write gap: {writer.longest_gap_s:.1f} s")  # noqa: T201
        assert writer.lost(SECOND) == []


def test_force_deleted_primary_is_replaced_if_sigterm_precedes_the_watch_event(version: str) -> None:
    with sentinel_group(version, replicas=1, down_after_ms=NEVER_MS) as (pods, _):
        agent = pods.pods[FIRST].agent
        assert agent is not None
        agent.terminate()
        time.sleep(0.1)
        pods.force_delete(FIRST)
        eventually(lambda: pods.settled(SECOND), pods, RESUME_TIMEOUT_S)


@pytest.mark.parametrize("topology", [LEASE, MANUAL])
def test_hook_does_not_promote_a_terminating_replica(version: str, topology: str) -> None:
    deletion = {"deletionTimestamp": "2100-01-01T00:00:00Z", "deletionGracePeriodSeconds": 60}
    with formed_group(version, topology) as (pods, _):
        for member in (FIRST, SECOND):
            pods.fake.patch(f"{PODS}/{pods.pods[member].name}", {"metadata": deletion})
        assert "switchover complete" in run_prestop(pods, FIRST), pods.logs()
        assert pods.primaries() == [THIRD]


def assert_keeps_accepting_writes(pods: GroupPods) -> None:
    for _ in range(int(FENCE_TIMEOUT_S)):
        time.sleep(1)
        pods.execute(FIRST, "INCR", "accepted")


def test_primary_stops_only_without_both_its_replica_and_the_sentinels(version: str) -> None:
    with sentinel_group(version, replicas=1, down_after_ms=5000) as (pods, sentinels):
        keys = pods.fill()
        replica = (pods.pods[SECOND].agent, pods.pods[SECOND].container)
        pods.fake.fault = lambda _method, _path: 503
        with silenced(replica):
            assert_keeps_accepting_writes(pods)
        assert pods.primaries() == [FIRST], pods.logs()
        eventually(lambda: pods.fill() and pods.info(FIRST)["connected_slaves"] == "1", pods)
        with silenced(sentinels.processes.values()):
            assert_keeps_accepting_writes(pods)
            with silenced(replica):
                took_s = seconds_until(lambda: pods.info(FIRST)["role"] == "slave", pods, FENCE_TIMEOUT_S)
                with pytest.raises(valkey.ReadOnlyError):
                    pods.execute(FIRST, "INCR", "accepted")
        pods.fake.fault = lambda _method, _path: None
        resumed_s = seconds_until(lambda: pods.settled(FIRST), pods)
        print(f"fenced after {took_s:.1f} s, resumed after {resumed_s:.1f} s")  # noqa: T201
        assert pods.has_keys(FIRST, keys)


def test_isolated_primary_keeps_the_only_copy_until_the_others_return_empty(version: str) -> None:
    with sentinel_group(version, replicas=1) as (pods, sentinels):
        keys = pods.fill()
        sentinels.kill()
        pods.kill_pod(SECOND)
        eventually(lambda: pods.primaries() == [], pods)
        sentinels.delete_state()
        pods.start_pod(SECOND, empty=True)
        sentinels.start()
        eventually(lambda: pods.settled(FIRST), pods, 90)
        assert pods.has_keys(SECOND, keys)
