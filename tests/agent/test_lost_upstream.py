"""Cluster replicas that keep running while their primary is down: no sync from a wrong node, no needless full sync."""

from __future__ import annotations

import time
from dataclasses import replace

from tests.agent import scenes
from tests.agent.pods import Pods, eventually
from tests.agent.test_all_start_again import LOG, PRIMARY, REPLICA, SPEC, empty
from tests.dataplane import cluster_helpers as dataplane
from tests.dataplane.servers import new_address
from valkeyctl.dataplane.model import Member

NEXT, TAKER = Member(1, 0), Member(2, 1)
"""The members that fail with the primary: a second primary, which prevents an election, and another shard's replica."""
AWAY_S = 3.0
"""The minimum downtime of a Kubernetes node."""
COPIED_S = 5.0
"""Longer than a replica needs to sync from whichever server is at its primary's address."""


def test_a_running_replica_copies_nobody_but_its_primary(version: str) -> None:
    """After a Kubernetes node restarts, another Pod has the primary's address, and the primary has lost its volume."""
    with Pods(replace(SPEC, formed=False), version, LOG) as pods:
        scenes.formed(pods)
        keys = {shard: scenes.fill(pods, shard) for shard in range(3)}
        for member in (PRIMARY, NEXT, TAKER):
            pods.pods[member].stop()
        time.sleep(AWAY_S)
        pods.pods[TAKER].address, pods.pods[PRIMARY].address = pods.pods[PRIMARY].address, new_address()
        for member in (PRIMARY, NEXT, TAKER):
            pods.pods[member].configure(pods.pods[member].settings)
            empty(pods, member, "run", "run-kept")
        pods.pods[TAKER].start()
        eventually(lambda: "master_link_status:up" in str(pods.ask(TAKER, "INFO", "replication")), pods)
        time.sleep(COPIED_S)
        with pods.client(REPLICA) as client:
            assert sorted(client.keys()) == sorted(keys[0]), pods.logs()

        empty(pods, PRIMARY, "data")
        for member in (PRIMARY, NEXT):
            pods.pods[member].start()
        dataplane.run(pods, SPEC, deadline_s=60)
        for shard in range(3):
            (primary,) = [member for member in SPEC.shard_members(shard) if scenes.is_primary(pods, member)]
            assert scenes.held_by(pods, primary, keys[shard]), pods.logs()


def test_after_a_short_cut_it_goes_on_from_where_it_was(version: str) -> None:
    """The replica must catch up with a partial resync, not a full one."""
    with Pods(replace(SPEC, formed=False), version) as pods:
        scenes.formed(pods)
        scenes.fill(pods, 0)
        for member in SPEC.members:
            pods.ask(member, "CONFIG", "SET", "cluster-node-timeout", 60_000)
        copies = full_copies(pods)
        pods.pods[PRIMARY].freeze_server()
        pods.ask(REPLICA, "CLIENT", "KILL", "TYPE", "MASTER")
        eventually(lambda: "blocking replication" in pods.pods[REPLICA].log(), pods)
        time.sleep(AWAY_S)
        pods.pods[PRIMARY].thaw_server()
        eventually(lambda: scenes.ready(pods), pods)
        assert full_copies(pods) == copies, pods.logs()


def full_copies(pods: Pods) -> object:
    """Return the number of full resyncs that the primary has served."""
    with pods.client(PRIMARY) as client:
        return client.info("stats")["sync_full"]
