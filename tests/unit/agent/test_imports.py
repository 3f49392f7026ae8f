"""The modules that an agent imports before its server may start. Every new Pod has to compile them (ADR 11)."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

ON_FIRST_USE = (
    "agent.reconcile.heal",
    "agent.source.relay",
    "dataplane.cluster.state",
    "dataplane.cluster.steps",
    "kube.pods.diagnosis",
    "kube.pods.state",
)
GROUP_PLANNERS = ("dataplane.reconcile.loop", "dataplane.replication.plan", "dataplane.sentinel.state")
CLUSTER = "agent.topology.cluster"
GROUP = "agent.topology.replication"
LEASE = "agent.failover.lease.mode"
MANUAL = "agent.failover.manual"
SENTINEL = "agent.failover.sentinel.mode"


@pytest.mark.parametrize(
    ("needed", "unneeded"),
    [
        pytest.param([CLUSTER], [GROUP, LEASE, SENTINEL, *GROUP_PLANNERS], id="cluster"),
        pytest.param([GROUP, LEASE], [CLUSTER, MANUAL, SENTINEL, *GROUP_PLANNERS], id="replica"),
        # The preStop hook switches over with the Sentinels' planner, and must not wait for the compiler.
        pytest.param([GROUP, SENTINEL], [CLUSTER, LEASE], id="failover"),
    ],
)
def test_a_start_imports_neither_repairs_nor_other_topologies(needed: list[str], unneeded: list[str]) -> None:
    imports = ", ".join(f"valkeyctl.{name}" for name in ("agent.main", *needed))
    output = subprocess.check_output([sys.executable, "-c", f"import sys, {imports}; print(*sys.modules)"], text=True)
    forbidden = {f"valkeyctl.{name}" for name in (*ON_FIRST_USE, *unneeded)}
    assert not forbidden.intersection(output.split())
    assert all(map(find_spec, forbidden)), "a listed module was renamed"
