"""The work of the cluster's reconcile loop and of `valkeyctl status` on a simulated instance."""

import io
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass, replace
from unittest.mock import patch

from tests.large_cluster.instance import Instance, spec_of
from tests.large_cluster.servers import INSTANCE, NAMESPACE, Node, Servers, formed
from valkeyctl.cli.collect import Overview, overview
from valkeyctl.cli.lookup import find_instances
from valkeyctl.cli.tables import print_overviews
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.slots.layout import equal_layout, planned_layout
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.model import ClusterSpec
from valkeyctl.dataplane.reconcile.plan import Done, Steps
from valkeyctl.dataplane.view import ClusterView

TIMEOUT_S = 120.0


@dataclass(frozen=True)
class Scenario:
    """A spec, and the state of the nodes in each pass of its reconcile."""

    spec: ClusterSpec
    passes: Sequence[Sequence[Node]]


def steady_state(shards: int) -> Scenario:
    """Return a cluster that matches its spec."""
    spec = spec_of(shards)
    return Scenario(spec, [formed(spec.members, spec.layout)])


def creation(shards: int) -> Scenario:
    """Return a new cluster: with empty nodes, then with assigned slots, and then with nodes that have met."""
    spec = spec_of(shards, formed=False)
    met = [replace(node, primary=None) for node in formed(spec.members, spec.layout)]
    empty = [Node(member, joined=False) for member in spec.members]
    return Scenario(spec, [empty, [replace(node, joined=False) for node in met], met])


def scale_out(shards: int) -> Scenario:
    """Return a cluster that grows by one shard to `shards`: before the new nodes have joined, and after."""
    before = equal_layout(shards - 1)
    spec = spec_of(shards, layout=planned_layout(shards, before))
    joined = formed(spec.members, before)
    apart = [Node(node.member, joined=False) if node.member.shard == shards - 1 else node for node in joined]
    return Scenario(spec, [apart, joined])


def scale_in(shards: int) -> Scenario:
    """Return a cluster that shrinks from `shards` by one shard, before any slot has migrated."""
    before = spec_of(shards)
    leaving = before.shard_members(shards - 1)
    spec = spec_of(shards - 1, layout=planned_layout(shards - 1, before.layout), leaving=leaving)
    return Scenario(spec, [formed(before.members, before.layout)])


SCENARIOS: Mapping[str, Callable[[int], Scenario]] = {
    "steady state": steady_state,
    "creation": creation,
    "scale-out": scale_out,
    "scale-in": scale_in,
}


@dataclass(frozen=True)
class Pass:
    """One pass of the reconcile loop. `cpu_s` covers the observation, the plan, and the simulated servers' replies."""

    view: ClusterView
    plan: ClusterPlan
    cpu_s: float


def run_passes(servers: Servers, scenario: Scenario) -> list[Pass]:
    """Run the reconcile loop for one pass per state of the scenario. The plans are recorded instead of applied."""
    passes: list[Pass] = []
    endpoints = {member: servers.endpoint(member) for member in scenario.spec.all_members}
    servers.set_nodes(scenario.passes[0])
    started = time.process_time()

    def record(spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
        nonlocal started
        passes.append(Pass(view, plan(spec, view), time.process_time() - started))
        if len(passes) == len(scenario.passes):
            return Done()
        servers.set_nodes(scenario.passes[len(passes)])
        started = time.process_time()
        return Steps(())

    with patch("valkeyctl.dataplane.cluster.reconcile.TIMEOUT_S", TIMEOUT_S):
        reconcile_cluster(
            scenario.spec, lambda: endpoints, DirectDialer(Credentials()), deadline_s=TIMEOUT_S, planner=record
        )
    return passes


def run_status(instance: Instance) -> Overview:
    """Collect and format the status of the instance as `valkeyctl status` does."""
    (found,) = find_instances(instance.api, NAMESPACE, INSTANCE)
    result = overview(found, "direct")
    with redirect_stdout(io.StringIO()):
        print_overviews([result], "")
    return result
