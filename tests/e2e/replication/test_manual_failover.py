"""Failover by `pulumi up` when automatic failover is off. Preview and refresh report it but change nothing."""

import time

import pytest

from tests.e2e.harness import pod_processes, replication
from tests.e2e.harness.client import PYTHON, service
from tests.e2e.harness.pod_processes import SERVER
from tests.e2e.harness.replication import REPLICA
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

MANUAL_FAILOVER = {"automaticFailover": False, "agent": {"image": PYTHON, "heal": False}}


def test_up_promotes_replica_with_highest_offset(
    sandbox: Sandbox, frozen_processes: list[pod_processes.Process]
) -> None:
    """Check promotion by offset: the killed primary restarts empty, and one replica lacks the latest writes."""
    instance = replication.deploy_group(sandbox, REPLICA, **MANUAL_FAILOVER)
    before, rw = instance.ready(), service(instance.rw)
    behind, ahead = sorted(replica.pod for replica in before.replicas)
    written = instance.client.write(rw, 500)
    frozen_processes.append(pod_processes.one(instance.namespace, behind, SERVER))
    frozen_processes[0].freeze()
    instance.client.fill(rw, 20_000, 1000)  # overflow the socket buffers, from which the frozen replica could catch up
    with instance.client.writing(rw, wait=1) as record:
        time.sleep(3)
    instance.kill_server(before.primary.pod)
    frozen_processes[0].thaw()
    time.sleep(10)

    stack = instance.stack
    stack.run("refresh", "--yes", "--skip-preview")
    assert f"{ahead.removeprefix(f'{INSTANCE}-')}: promote to primary" in stack.run("preview").output
    with pytest.raises(StopIteration):
        instance.primary()  # neither command promoted a replica
    stack.up()
    assert instance.ready().primary.pod == ahead
    assert instance.client.lost(rw, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")
