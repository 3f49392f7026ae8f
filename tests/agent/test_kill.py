"""SIGKILL of cluster nodes. No replicated write is lost, even if a node restarts with an empty or stale disk."""

from __future__ import annotations

import signal
import time

import pytest

from tests.agent import cluster
from tests.agent.pods import Pods, eventually
from tests.agent.writer import Writer
from tests.core import core_on, each_version
from tests.dataplane import cluster_helpers as dataplane
from tests.timeouts import TIMEOUT_S
from valkeyctl.agent.timeouts import DEFAULT_TIMEOUTS
from valkeyctl.dataplane.model import Member

SPEC = cluster.SPEC
RDB = {"save": "3600 1"}
AOF = {"appendonly": "yes"}


@pytest.mark.parametrize("settings", [{}, RDB], ids=["empty", "old RDB"])
@each_version
def test_killed_primary_fails_over_and_rejoins_as_replica(version: str, settings: dict[str, str]) -> None:
    """Kill one primary that has no data or an old RDB on disk. Its replica takes over, and it rejoins as a replica."""
    with Pods(SPEC, version, settings) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        if settings:
            pods.execute(Member(0, 0), "SAVE")
        with Writer(pods, 0) as writer:
            time.sleep(1.0)
            pods.pods[Member(0, 0)].kill_server()
            eventually(lambda: cluster.is_primary(pods, Member(0, 1)), pods)
            eventually(lambda: not cluster.is_primary(pods, Member(0, 0)) and cluster.ready(pods), pods)
        print(f"gap {writer.gap_s * 1000:.0f} ms, {len(writer.acked)} writes")  # noqa: T201
        assert cluster.has_keys(pods, Member(0, 1), keys)
        assert len(writer.acked) > 10
        assert writer.lost(Member(0, 1)) == []
        assert writer.gap_s < TIMEOUT_S, pods.logs()


@core_on("9.1")
@pytest.mark.parametrize("shards", [(0, 1), (0, 1, 2)], ids=["two", "all"])
def test_agents_promote_replicas_when_most_primaries_are_killed(version: str, shards: tuple[int, ...]) -> None:
    """Kill most or all primaries at once. No majority can vote, so the agents must promote the replicas."""
    with Pods(SPEC, version) as pods:
        cluster.form(pods)
        keys = {shard: cluster.fill(pods, shard) for shard in range(3)}
        with Writer(pods, 0) as writer:
            time.sleep(0.5)
            for shard in shards:
                pods.pods[Member(shard, 0)].kill_server()
            for shard in shards:
                eventually(lambda shard=shard: cluster.is_primary(pods, Member(shard, 1)), pods)
            eventually(lambda: cluster.ready(pods), pods)
        print(f"gap {writer.gap_s * 1000:.0f} ms, {len(writer.acked)} writes")  # noqa: T201
        for shard in range(3):
            assert cluster.has_keys(pods, Member(shard, 1 if shard in shards else 0), keys[shard])
            assert cluster.is_primary(pods, Member(shard, 1 if shard in shards else 0))
        assert writer.lost(Member(0, 1)) == []
        assert writer.gap_s < TIMEOUT_S, pods.logs()


@pytest.mark.parametrize("bumped", [False, True], ids=["epoch collision", "highest epoch"])
def test_restarted_primary_cannot_reclaim_slots_with_higher_epoch(version: str, *, bumped: bool) -> None:
    """Check that a restarted, empty primary cannot reclaim its slots through a higher config epoch.

    Two primaries can share an epoch after takeovers without a majority. The one with the smaller node ID then bumps
    its epoch above all others and would win. So would a primary that bumped its epoch just before it died.
    """
    with Pods(SPEC, version) as pods:
        cluster.form(pods)
        ids = {str(pods.execute(Member(shard, 0), "CLUSTER", "MYID")): shard for shard in range(3)}
        shard, other = ids[min(ids)], ids[max(ids)]
        keys = cluster.fill(pods, shard)
        nodes_conf = pods.pods[Member(shard, 0)].folder / "data" / "nodes.conf"
        lines = [line.split(" ") for line in nodes_conf.read_text().splitlines()]
        (own_line,) = [line for line in lines if line[0] == min(ids)]
        own_line[6] = "9" if bumped else next(line[6] for line in lines if line[0] == max(ids))
        nodes_conf.write_text("".join(" ".join(line) + "\n" for line in lines))
        pods.pods[Member(shard, 0)].kill_server()
        eventually(lambda: cluster.is_primary(pods, Member(shard, 1)), pods)
        eventually(lambda: not cluster.is_primary(pods, Member(shard, 0)) and cluster.ready(pods), pods)
        assert cluster.has_keys(pods, Member(shard, 1), keys)
        assert cluster.is_primary(pods, Member(other, 0))


def test_primary_killed_before_its_agent_has_seen_the_cluster_finds_its_replica(version: str) -> None:
    """The cluster forms between two polls, so only the `nodes.conf` of the dead server has the replica's address."""
    primary, replica = Member(0, 0), Member(0, 1)
    with Pods(SPEC, version) as pods:
        pods.start()
        pod = pods.pods[primary]
        assert pod.agent is not None
        pod.agent.send_signal(signal.SIGSTOP)
        dataplane.run(pods)
        keys = cluster.fill(pods, 0)
        eventually(lambda: pods.pods[replica].host in (pod.folder / "data" / "nodes.conf").read_text(), pods)
        pod.kill_server()
        eventually(lambda: not pod.is_listening(), pods)
        pod.agent.send_signal(signal.SIGCONT)
        eventually(lambda: not cluster.is_primary(pods, primary) and cluster.ready(pods), pods)
        assert "now owns its slots, so it joins as a replica" in pod.log(), pod.log()
        assert cluster.has_keys(pods, replica, keys)


@pytest.mark.core
@pytest.mark.parametrize("settings", [RDB, AOF], ids=["RDB", "AOF"])
def test_data_on_disk_survives_kill_of_all_servers(version: str, settings: dict[str, str]) -> None:
    """Kill all servers at once. Each shard must resume from its most recent copy on disk."""
    with Pods(SPEC, version, settings) as pods:
        cluster.form(pods)
        keys = {shard: cluster.fill(pods, shard) for shard in range(3)}
        if settings is RDB:
            for member in SPEC.members:
                pods.execute(member, "SAVE")
        else:
            time.sleep(2.5)  # wait for the AOF fsync
        for pod in pods.pods.values():
            pod.kill_server()
        eventually(
            lambda: all("cluster_state:ok" in str(pods.execute(m, "CLUSTER", "INFO")) for m in SPEC.members), pods, 60
        )
        eventually(lambda: cluster.ready(pods), pods, 60)
        for shard in range(3):
            (primary,) = [m for m in SPEC.shard_members(shard) if cluster.is_primary(pods, m)]
            assert cluster.has_keys(pods, primary, keys[shard])


def test_primary_aof_is_preferred_over_lagging_replica(version: str) -> None:
    """The replica is connected but lags by more than the socket buffers hold, so the primary's AOF has more data."""
    with Pods(SPEC, version, AOF) as pods:
        cluster.form(pods)
        keys = {dataplane.key_in(SPEC.layout[0], number): str(number) * 1_000_000 for number in range(40)}
        pods.pods[Member(0, 1)].freeze_server()
        with pods.client(Member(0, 0)) as client:
            for key, value in keys.items():
                client.set(key, value)
        time.sleep(3.0)  # let the lag persist long enough to be observed
        first = cluster.run_id(pods, Member(0, 0))
        pods.pods[Member(0, 0)].kill_server()
        pods.pods[Member(0, 1)].thaw_server()
        eventually(lambda: cluster.run_id(pods, Member(0, 0)) != first and cluster.ready(pods), pods)
        (primary,) = [m for m in SPEC.shard_members(0) if cluster.is_primary(pods, m)]
        assert cluster.has_keys(pods, primary, keys), pods.logs()


@core_on("8.1")
def test_killed_replica_restarts_without_failover(version: str) -> None:
    """A killed replica restarts immediately and causes no failover."""
    with Pods(SPEC, version) as pods:
        cluster.form(pods)
        first = cluster.run_id(pods, Member(0, 1))
        with Writer(pods, 0) as writer:
            pods.pods[Member(0, 1)].kill_server()
            # The readiness probe may still reflect the killed process, so check the run ID too.
            eventually(lambda: cluster.run_id(pods, Member(0, 1)) != first and cluster.ready(pods), pods)
        assert cluster.is_primary(pods, Member(0, 0))
        assert "promoting self" not in pods.logs()
        assert writer.lost(Member(0, 1)) == []


def test_empty_primary_does_not_erase_replica_whose_agent_is_unreachable(version: str) -> None:
    """One shard has no majority, so only the agents can promote the replica."""
    with Pods(dataplane.spec_of(1, 1, formed=True), version) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        pods.pods[Member(0, 1)].kill_agent()
        pods.pods[Member(0, 0)].kill_server()
        time.sleep(DEFAULT_TIMEOUTS.absent_s + 8)
        assert not pods.pods[Member(0, 0)].is_listening(), pods.logs()
        pods.pods[Member(0, 1)].start_agent()
        eventually(lambda: cluster.is_primary(pods, Member(0, 1)) and cluster.ready(pods), pods)
        eventually(lambda: "cluster_state:ok" in str(pods.execute(Member(0, 1), "CLUSTER", "INFO")), pods)
        assert cluster.has_keys(pods, Member(0, 1), keys)
