"""Deletion of the last copy's Pod during a rollout without volumes. The Pod must stay until its data is replicated."""

import re

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import Sandbox, tiny

SPECS = {
    "older": tiny(version="8.1"),
    "newer": tiny(),
    "lease": replication.small(REPLICA, replicas=1),
    "watched": replication.small(FAILOVER, replicas=1),
}


def test_primary_is_deleted_right_after_its_replica(sandbox: Sandbox, kube: Kube) -> None:
    # The primary waits only within its grace period. With eight Pods changing on two cores, a replica has taken 52 s.
    deployment = deploy(sandbox, {name: spec | {"terminationGracePeriodSeconds": 180} for name, spec in SPECS.items()})
    stack, remaining = deployment.stack, set(SPECS)

    def delete_primary(mark: str) -> bool:
        replaced = re.match(r"say \w+Assignment (\w+): .*s0-([01]): replaced Pod", mark)
        if replaced and replaced[1] in remaining:
            remaining.remove(replaced[1])
            kube.delete("pods", stack.namespace, f"{replaced[1]}-s0-{1 - int(replaced[2])}")
        return not remaining

    deployment.change(restart="now", rollout={"extraCopy": "Disabled"})
    # A cluster client that misses the new addresses of both servers never reconnects, so do not bound the gap.
    with deployment.writing(every_ms=100, max_gap_ms=None):
        running = stack.start("up", "--yes", "--skip-preview")
        running.until(delete_primary, timeout_s=ROLLOUT_TIMEOUT_S)
        stack.finish(running, timeout_s=ROLLOUT_TIMEOUT_S)
    deployment.assert_nothing_lost()
