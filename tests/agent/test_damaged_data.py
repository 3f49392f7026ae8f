"""Recovery of a server whose AOF or RDB file is damaged."""

import time
from dataclasses import replace
from pathlib import Path

import pytest

from tests.agent import cluster
from tests.agent.group_pods import FIRST, INSTANCE, SECOND, THIRD, GroupPods
from tests.agent.persistent_cluster import AOF, PRIMARY, REPLICA, SPEC, aof_rewrite_done, mount_spec
from tests.agent.pods import NAMESPACE, Pod, Pods, eventually
from tests.agent.topologies import LEASE, MANUAL, SENTINEL, formed_group
from tests.dataplane import cluster_helpers
from tests.support.core import each_version
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.leases.primary import record_data_loss_consent
from valkeyctl.kube.records.status import read_status

RDB = {"save": "3600 1"}


@each_version
def test_primary_with_corrupt_aof_sets_it_aside_and_resyncs_from_its_restarted_replica(version: str) -> None:
    with Pods(replace(SPEC, formed=False), version, AOF) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        time.sleep(1.2)  # a full sync triggers an AOF rewrite
        eventually(lambda: aof_rewrite_done(pods, PRIMARY) and aof_rewrite_done(pods, REPLICA), pods)
        for member in (PRIMARY, REPLICA):
            pods.pods[member].stop()
        damaged = append_zeros(pods.pods[PRIMARY])
        for member in (PRIMARY, REPLICA):
            pods.pods[member].start()
        eventually(lambda: cluster.ready(pods), pods)
        assert cluster.is_primary(pods, REPLICA)
        assert cluster.has_keys(pods, REPLICA, keys)
        assert damaged in set_aside(pods.pods[PRIMARY])


@pytest.mark.core
@pytest.mark.parametrize(("shards", "replicas"), [(1, 0), pytest.param(3, 1, marks=pytest.mark.slow)])
def test_corrupt_aof_stays_in_place_when_it_is_the_only_copy(version: str, shards: int, replicas: int) -> None:
    """The data must stay in place, so that repairing the file or adding memory brings it back."""
    spec = replace(SPEC, formed=False, shards=shards, replicas=replicas, layout=planned_layout(shards))
    with Pods(spec, version, AOF) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        if replicas:
            pods.pods[REPLICA].stop()
        pods.pods[PRIMARY].stop()
        append_zeros(pods.pods[PRIMARY])
        pods.pods[PRIMARY].start()
        eventually(lambda: is_held_for_repair(pods.pods[PRIMARY]), pods)
        assert not set_aside(pods.pods[PRIMARY])
        assert pods.pods[PRIMARY].repair("truncate").returncode == 0
        eventually(lambda: cluster.has_keys(pods, PRIMARY, keys), pods)


@pytest.mark.core
@pytest.mark.parametrize(("topology", "settings"), [(LEASE, AOF), pytest.param(SENTINEL, RDB, marks=pytest.mark.slow)])
def test_group_replica_sets_damaged_files_aside_and_resyncs(
    version: str, topology: str, settings: dict[str, str]
) -> None:
    with formed_group(version, topology, replicas=2, **settings) as (pods, keys):
        damaged = stop_and_damage(pods, THIRD)
        pods.start_pod(THIRD)
        eventually(lambda: pods.settled(FIRST) and pods.has_keys(THIRD, keys), pods)
        assert damaged in set_aside(pods.pods[THIRD])


@pytest.mark.parametrize("topology", [SENTINEL, LEASE])
def test_replica_replaces_a_primary_with_damaged_files_after_a_full_restart(version: str, topology: str) -> None:
    """The replicas' data is of unknown age, so Lease failover needs `allowDataLoss`."""
    with formed_group(version, topology, replicas=2, **AOF) as (pods, keys):
        eventually(lambda: all(aof_rewrite_done(pods, member) for member in pods.pods), pods)
        for member in (SECOND, THIRD):
            pods.kill_pod(member)
        damaged = stop_and_damage(pods, FIRST)
        pods.restart_all()
        if topology == LEASE:
            eventually(lambda: is_held_for_repair(pods.pods[FIRST]), pods)
            record_data_loss_consent(pods.api, NAMESPACE, INSTANCE, FIRST)
        eventually(lambda: pods.settled() and pods.has_keys(FIRST, keys), pods, 120)
        assert damaged in set_aside(pods.pods[FIRST])


@pytest.mark.parametrize("topology", [LEASE, SENTINEL])
def test_only_copy_of_a_group_is_kept_until_it_is_repaired(version: str, topology: str) -> None:
    """The replicas come back empty, so they must not replace the primary."""
    with formed_group(version, topology, replicas=2, **AOF) as (pods, keys):
        assert "the server is running" in pods.pods[FIRST].repair("discard").stderr
        for member in (SECOND, THIRD):
            pods.kill_pod(member)
        damaged = stop_and_damage(pods, FIRST)
        pods.restart_all(empty=(SECOND, THIRD))
        eventually(lambda: is_held_for_repair(pods.pods[FIRST]), pods)
        assert not set_aside(pods.pods[FIRST])
        assert pods.pods[FIRST].repair("truncate").returncode == 0
        eventually(lambda: pods.settled(FIRST) and pods.has_keys(THIRD, keys), pods)
        assert set_aside(pods.pods[FIRST]) == [damaged]


@each_version
def test_damaged_rdb_of_the_only_copy_can_only_be_discarded(version: str) -> None:
    with formed_group(version, MANUAL, replicas=0, **RDB) as (pods, _):
        damaged = stop_and_damage(pods, FIRST)
        pods.start_pod(FIRST)
        pod = pods.pods[FIRST]
        eventually(lambda: is_held_for_repair(pod), pods)
        assert "restore a backup" in pod.repair("truncate").stderr
        assert not set_aside(pod)
        assert pod.repair("discard").returncode == 0
        assert set_aside(pod) == [damaged]
        eventually(lambda: "all data is lost" in str(read_status(pods.api, NAMESPACE, INSTANCE)), pods)
        assert pods.primaries() == []
        pods.up(allow_data_loss=True)
        assert pods.primaries() == [FIRST]
        assert pods.execute(FIRST, "DBSIZE") == 0


def test_discard_on_the_primary_of_a_group_keeps_the_data_of_absent_replicas(version: str) -> None:
    with formed_group(version, SENTINEL, replicas=2, **AOF) as (pods, keys):
        eventually(lambda: all(aof_rewrite_done(pods, member) for member in pods.pods), pods)
        for member in (SECOND, THIRD):
            pods.kill_pod(member)
        stop_and_damage(pods, FIRST)
        pods.start_pod(FIRST)
        eventually(lambda: is_held_for_repair(pods.pods[FIRST]), pods, 150)
        assert pods.pods[FIRST].repair("discard").returncode == 0
        eventually(lambda: not is_held_for_repair(pods.pods[FIRST]), pods)
        for member in (SECOND, THIRD):
            pods.start_pod(member)
        eventually(pods.settled, pods, 120)
        assert all(pods.has_keys(member, keys) for member in pods.pods), pods.logs()


def test_discard_on_the_primary_of_a_shard_keeps_the_data_of_its_absent_replica(
    version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mount_spec(tmp_path, monkeypatch)
    with Pods(replace(SPEC, formed=False), version, AOF) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        eventually(lambda: aof_rewrite_done(pods, REPLICA), pods)
        for member in (REPLICA, PRIMARY):
            pods.pods[member].stop()
        pod = pods.pods[PRIMARY]
        append_zeros(pod)
        pod.start()
        eventually(lambda: is_held_for_repair(pod), pods)
        assert pod.repair("discard").returncode == 0
        eventually(pod.is_listening, pods)
        pods.pods[REPLICA].start()
        cluster_helpers.run(pods, SPEC, deadline_s=60)
        eventually(lambda: cluster.ready(pods), pods)
        assert cluster.is_primary(pods, REPLICA), pods.logs()
        assert cluster.has_keys(pods, REPLICA, keys)


def is_held_for_repair(pod: Pod) -> bool:
    """Return whether the agent holds the start, and refers to `repair.sh`."""
    return "repair.sh" in pod.probe("/started")[1]


def set_aside(pod: Pod) -> list[bytes]:
    """Return the contents of the files that were set aside."""
    return [file.read_bytes() for file in (pod.folder / "data").glob("set-aside-*/**/*") if file.is_file()]


def append_zeros(pod: Pod) -> bytes:
    """Append zero bytes to the AOF, as a file system can after a power loss, and return the file's contents."""
    part = max((pod.folder / "data").glob("appendonlydir/*.incr.aof"))
    part.write_bytes(part.read_bytes() + bytes(64))
    return part.read_bytes()


def stop_and_damage(pods: GroupPods, member: Member) -> bytes:
    """Kill a Pod, damage its AOF or else its RDB file, and return the contents of the damaged file."""
    has_aof = pods.settings.get("appendonly") == "yes"
    eventually(lambda: aof_rewrite_done(pods, member) if has_aof else pods.execute(member, "SAVE"), pods)
    pods.kill_pod(member)
    if has_aof:
        return append_zeros(pods.pods[member])
    rdb = pods.pods[member].folder / "data" / "dump.rdb"
    rdb.write_bytes(rdb.read_bytes()[:-100])
    return rdb.read_bytes()
