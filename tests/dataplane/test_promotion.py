"""Valkey behavior that the startup gate relies on: `CLUSTER FAILOVER FORCE`, `TAKEOVER`, and their effects."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence

from tests.dataplane.cluster_helpers import layout_of, observe_once, primaries, read, run_fresh, spec_of, write
from tests.dataplane.servers import READY_S, Fleet
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Role

SPEC = spec_of(3, 1)


def formed(fleet: Fleet) -> tuple[list[Member], list[Member], Mapping[str, str]]:
    """Form the cluster and write to every shard. Return the primaries, the replicas and the keys."""
    view = run_fresh(fleet)
    old_primaries = [primaries(view)[shard] for shard in range(SPEC.shards)]
    keys: dict[str, str] = {}
    for shard, primary in enumerate(old_primaries):
        keys |= write(fleet, primary, layout_of(view)[shard], 10)
    return old_primaries, [Member(primary.shard, 1 - primary.ordinal) for primary in old_primaries], keys


def failover(fleet: Fleet, mode: str, *members: Member) -> None:
    for member in members:
        fleet.execute(member, "CLUSTER", "FAILOVER", mode)


def await_known(fleet: Fleet, replica: Member, voters: Sequence[Member]) -> None:
    """Wait until `voters` know the primary of `replica`. Otherwise they deny the vote, which is not retried."""
    replica_id, deadline = fleet.ids()[replica], time.monotonic() + READY_S
    while not all(observe_once(fleet).nodes[voter].peers[replica_id].primary_id for voter in voters):
        assert time.monotonic() < deadline
        time.sleep(0.02)


def await_role(fleet: Fleet, role: Role, members: Sequence[Member], within_s: float) -> None:
    deadline = time.monotonic() + within_s
    while not all(m in (view := observe_once(fleet)).nodes and view.nodes[m].role is role for m in members):
        assert time.monotonic() < deadline, {str(m): node.role for m, node in view.nodes.items()}
        time.sleep(0.02)


def test_forced_failover_does_not_wait_for_node_timeout(version: str) -> None:
    timeout_s = 5
    with Fleet(SPEC, version, {"cluster-node-timeout": str(timeout_s * 1000)}) as fleet:
        old_primaries, replicas, keys = formed(fleet)
        await_known(fleet, replicas[0], old_primaries[1:])
        fleet.stop(old_primaries[0])
        failover(fleet, "FORCE", replicas[0])
        await_role(fleet, Role.PRIMARY, replicas[:1], timeout_s)
        assert read(fleet, list(keys)) == keys


def test_only_takeover_promotes_without_majority(version: str) -> None:
    with Fleet(SPEC, version) as fleet:
        old_primaries, replicas, keys = formed(fleet)
        fleet.stop(*old_primaries)
        failover(fleet, "FORCE", *replicas)
        time.sleep(2.0)
        assert all(observe_once(fleet).nodes[replica].role is Role.REPLICA for replica in replicas)
        failover(fleet, "TAKEOVER", *replicas)
        await_role(fleet, Role.PRIMARY, replicas, 1.0)
        # Restart them as their containers would: with nodes.conf, but no data.
        for primary in old_primaries:
            fleet.servers[primary].start()
        for primary in old_primaries:
            fleet.servers[primary].await_ping()
        await_role(fleet, Role.REPLICA, old_primaries, READY_S)
        for member in (*old_primaries, *replicas):
            fleet.await_state_ok(member)
        assert read(fleet, list(keys)) == keys
        view = observe_once(fleet)
        owners = [view.nodes[replica] for replica in replicas]
        assert len({owner.config_epoch for owner in owners}) == len(owners), "epoch collisions must be resolved"


def test_replica_loses_data_if_primary_restarts_empty_before_failover(version: str) -> None:
    # This data loss is the reason for the startup gate, which would be unnecessary if Valkey changed. The long node
    # timeout prevents an election, however slowly the primary restarts.
    with Fleet(SPEC, version, {"cluster-node-timeout": "30000"}) as fleet:
        old_primaries, replicas, _ = formed(fleet)
        assert observe_once(fleet).nodes[replicas[0]].keys == 10
        fleet.stop(old_primaries[0])
        fleet.servers[old_primaries[0]].start()
        deadline = time.monotonic() + READY_S
        while (node := observe_once(fleet).nodes.get(replicas[0])) is None or node.keys:
            assert time.monotonic() < deadline
            time.sleep(0.05)
