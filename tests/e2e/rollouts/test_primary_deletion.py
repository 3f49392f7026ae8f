"""Deletion of the last copy's Pod during a rollout without volumes. The Pod must stay until its data is replicated."""

import re
import time
from typing import Any

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.client import service
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.rollouts.steps import MISSING_IMAGE, REPAIR_TIMEOUT_S, ROLLOUT_TIMEOUT_S

VARIANTS = {
    "cluster": tiny(),
    "cluster on 8.1": tiny(version="8.1"),
    "Lease failover": replication.small(REPLICA, replicas=1),
    "manual failover": replication.small(REPLICA, replicas=1, automaticFailover=False),
    "Sentinel failover": replication.small(FAILOVER, replicas=1),
}


@pytest.mark.parametrize("variant", VARIANTS)
def test_primary_deleted_during_rollout_loses_no_data(sandbox: Sandbox, kube: Kube, variant: str) -> None:
    config: dict[str, Any] = VARIANTS[variant]
    stack = sandbox.stack(config=config)
    stack.up()
    client = replication.client_of(sandbox, stack)
    host = INSTANCE if config["architecture"] == "cluster" else service(f"{INSTANCE}-rw")
    written = client.write(host, 1000)

    stack.configure({INSTANCE: {**config, "restart": "now"}})
    # A cluster client that misses the new addresses of both servers never reconnects, so do not bound the gap.
    with client.writing(host, max_gap_ms=None) as record:
        running = stack.start("up", "--yes", "--skip-preview")
        mark = running.until(lambda mark: "replaced Pod" in mark)
        (gone,) = re.findall(r"s0-([01]): replaced Pod", mark)
        kube.delete("pods", sandbox.namespace, f"{INSTANCE}-s0-{1 - int(gone)}")
        stack.finish(running, timeout_s=240)
    assert client.lost(host, [*written, *record.acknowledged]) == []


def test_primary_deleted_during_stuck_rollout_loses_no_data(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=tiny())
    stack.up()
    client = sandbox.client(stack)
    stack.configure({INSTANCE: tiny(image=MISSING_IMAGE)})
    stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    primary = probe.primary_of(probe.observe_reachable(kube, sandbox.namespace, INSTANCE), 0).pod
    with client.writing(INSTANCE, max_gap_ms=None) as record:
        time.sleep(1)
        kube.delete("pods", sandbox.namespace, primary)
        stack.configure({INSTANCE: tiny()})
        stack.up(timeout_s=REPAIR_TIMEOUT_S)
    assert client.lost(INSTANCE, record.acknowledged) == []
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
