"""A switchover right after a replica has joined, which can make Valkey loop forever on that replica (ADR 17)."""

from __future__ import annotations

import re
from dataclasses import replace

from tests.dataplane import cluster_helpers
from tests.dataplane.servers import Fleet, eventually
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.steps import ClusterSwitchover
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.reconcile.plan import Done, Steps
from valkeyctl.dataplane.view import View
from valkeyctl.operations.steps.rollout.execute import SwitchoverPlanner

SPEC = cluster_helpers.spec_of(1, 2, node_timeout_ms=None, formed=True)
PRIMARY, TARGET, NEW = SPEC.members
DROP_ALL, DROP_NONE = -2, -1
RECONCILE_TIMEOUT_S = 30


def entry(fleet: Fleet, node_id: str, observer: Member = NEW) -> str:
    """Return the line for a node in the observer's `nodes.conf`, or ""."""
    fleet.execute(observer, "CLUSTER", "SAVECONFIG")
    lines = (fleet.servers[observer].directory / "nodes.conf").read_text().splitlines()
    return next((line for line in lines if line.startswith(node_id)), "")


def ping_every(fleet: Fleet, milliseconds: int, *members: Member) -> None:
    for member in members:
        fleet.execute(member, "CONFIG", "SET", "cluster-ping-interval", milliseconds)


def join_with_wrong_shard_id(fleet: Fleet) -> None:
    """Form the shard, so that `NEW` receives its last message from `TARGET` before the first one from `PRIMARY`."""
    ids = fleet.ids()
    shard_id = str(fleet.execute(PRIMARY, "CLUSTER", "MYSHARDID"))
    fleet.execute(PRIMARY, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    fleet.await_state_ok(PRIMARY)
    fleet.meet(PRIMARY, TARGET)
    eventually(lambda: shard_id in entry(fleet, ids[PRIMARY], TARGET))
    fleet.execute(TARGET, "CLUSTER", "REPLICATE", ids[PRIMARY])
    fleet.servers[PRIMARY].freeze()
    fleet.meet(NEW, TARGET)
    eventually(lambda: ids[PRIMARY] in entry(fleet, ids[TARGET]))
    ping_every(fleet, 600_000, TARGET, NEW)
    eventually(lambda: re.search(r" 0 \d{13} \d+ connected", entry(fleet, ids[TARGET])))  # No ping is in flight.
    fleet.servers[PRIMARY].thaw()
    eventually(lambda: shard_id in entry(fleet, ids[PRIMARY]))
    # `CLUSTER REPLICATE` broadcasts a PONG, which has no reply.
    fleet.execute(NEW, "CLUSTER", "REPLICATE", ids[PRIMARY])
    assert shard_id not in entry(fleet, ids[TARGET])


def prepare_switchover(fleet: Fleet) -> None:
    """Run the rollout's planner until its next step is `CLUSTER FAILOVER`."""
    planner = SwitchoverPlanner()

    def plan(spec: Spec, view: View) -> ClusterPlan:
        planned = planner(spec, view)
        is_due = isinstance(planned, Steps) and any(isinstance(step, ClusterSwitchover) for step in planned.actions)
        return Done() if is_due else planned

    spec = replace(SPEC, primaries={0: TARGET.ordinal})
    reconcile_cluster(spec, fleet.directory, fleet.dialer, deadline_s=RECONCILE_TIMEOUT_S, planner=plan)


def test_new_replica_survives_learning_of_the_switchover_from_the_former_primary() -> None:
    with Fleet(SPEC, "9.1", {"cluster-node-timeout": "120000", "cluster-ping-interval": "200"}) as fleet:
        fleet.start()
        for member in SPEC.members:
            fleet.execute(member, "DEBUG", "DISABLE-CLUSTER-RANDOM-PING", 1)
        ids = fleet.ids()
        join_with_wrong_shard_id(fleet)
        prepare_switchover(fleet)

        fleet.execute(NEW, "DEBUG", "DROP-CLUSTER-PACKET-FILTER", DROP_ALL)
        fleet.execute(TARGET, "CLUSTER", "FAILOVER")
        eventually(lambda: ids[TARGET] in entry(fleet, ids[PRIMARY], PRIMARY))
        fleet.servers[TARGET].freeze()
        fleet.execute(NEW, "DEBUG", "DROP-CLUSTER-PACKET-FILTER", DROP_NONE)
        fleet.meet(PRIMARY, NEW)
        eventually(lambda: ids[TARGET] in entry(fleet, ids[NEW]))
        assert "0-16383" in entry(fleet, ids[TARGET])
