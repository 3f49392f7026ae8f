"""A restart of all Pods of a cluster, as after a pause or power loss, with a lost volume or changed addresses."""

from __future__ import annotations

import shutil
import time
from dataclasses import replace

import pytest

from tests.agent import cluster
from tests.agent.pods import NODE_TIMEOUT_MS, Pods, eventually
from tests.dataplane import cluster_helpers as dataplane
from tests.dataplane.servers import new_address
from valkeyctl.dataplane.model import Member

SPEC = dataplane.spec_of(3, 1, node_timeout_ms=NODE_TIMEOUT_MS, formed=True, persistent=True)
AOF = {"appendonly": "yes", "appendfsync": "always"}
PRIMARY, REPLICA, OTHER = Member(0, 0), Member(0, 1), Member(1, 0)
START_DELAY_S = 20.0


def aof_rewrite_done(pods: Pods, member: Member) -> bool:
    """Return whether the server has no AOF rewrite running or scheduled."""
    info = str(pods.execute(member, "INFO", "persistence"))
    return "aof_rewrite_in_progress:0" in info and "aof_rewrite_scheduled:0" in info


def wipe_volumes(pods: Pods, member: Member, *volumes: str) -> None:
    """Delete the contents of these volumes of a Pod."""
    for volume in volumes:
        folder = pods.pods[member].folder / volume
        shutil.rmtree(folder)
        folder.mkdir()


@pytest.mark.parametrize("lost", [True, False], ids=["primary lost its volume", "primary starts late at new address"])
def test_replica_syncs_only_from_its_primary_after_full_restart(version: str, *, lost: bool) -> None:
    """A sync from an empty server or another shard's node at the primary's address would erase the replica's data."""
    with Pods(replace(SPEC, formed=False), version, AOF) as pods:
        cluster.form(pods)
        keys = {shard: cluster.fill(pods, shard) for shard in range(3)}
        time.sleep(1.2)  # a full sync triggers an AOF rewrite
        eventually(lambda: all(aof_rewrite_done(pods, member) for member in SPEC.members), pods)
        for pod in pods.pods.values():
            pod.stop()
        if lost:
            wipe_volumes(pods, PRIMARY, "data")
        else:
            pods.pods[OTHER].address, pods.pods[PRIMARY].address = pods.pods[PRIMARY].address, new_address()
            for member in (OTHER, PRIMARY):
                pods.pods[member].configure(pods.pods[member].settings)
        for member, pod in pods.pods.items():
            wipe_volumes(pods, member, "run", "run-kept")
            if lost or member != PRIMARY:
                pod.start()
        if not lost:
            time.sleep(START_DELAY_S)
            pods.pods[PRIMARY].start()
        dataplane.run(pods, SPEC, deadline_s=60)
        for shard in range(3):
            (primary,) = [member for member in SPEC.shard_members(shard) if cluster.is_primary(pods, member)]
            assert cluster.has_keys(pods, primary, keys[shard]), pods.logs()
