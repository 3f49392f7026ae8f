"""The modules that an agent imports before its server may start. Every new Pod has to compile them (ADR 11)."""

import re
import subprocess
import sys
from importlib.util import find_spec

import pytest

from tests.support.bundle import agent_bundle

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


def test_no_code_that_protects_data_is_imported_lazily() -> None:
    """A failover, a fence or a preStop hook must not wait for the compiler. `main` loads its own at the start."""
    protective = re.compile(r"agent\W(failover|memory|readiness|recovery|shutdown|startup|write_pause)\b")
    lazy = [
        f"{path}: {line}"
        for path, source in agent_bundle().files.items()
        if path != "valkeyctl/agent/main.py"
        for line in source.splitlines()
        if line.startswith("lazy ")
    ]
    assert lazy
    assert list(filter(protective.search, lazy)) == []
