"""Failover by `pulumi up` when automatic failover is off. Preview and refresh report it but change nothing."""

import time

import pytest

from tests.e2e.harness import dataset, inside
from tests.e2e.harness.client import PYTHON, service
from tests.e2e.harness.dataset import REPLICA
from tests.e2e.harness.inside import SERVER
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

LEFT_TO_UP = {"automaticFailover": False, "agent": {"image": PYTHON, "heal": False}}


def test_up_promotes_who_has_most_and_the_others_follow(sandbox: Sandbox, thaw: list[inside.Process]) -> None:
    """Check promotion by offset: the killed primary restarts empty, and one replica lacks the latest writes."""
    instance = dataset.make(sandbox, REPLICA, **LEFT_TO_UP)
    before, rw = instance.ready(), service(instance.rw)
    behind, ahead = sorted(replica.pod for replica in before.replicas)
    written = instance.client.write(rw, 500)
    thaw.append(inside.one(instance.namespace, behind, SERVER))
    thaw[0].freeze()
    instance.client.fill(rw, 20_000, 1000)  # overflow the socket buffers, from which the frozen replica could catch up
    with instance.client.writing(rw, wait=1) as record:
        time.sleep(3)
    instance.kill_server(before.primary.pod)
    thaw[0].thaw()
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
