"""A `replica` and a `failover` instance with volumes get their first replicas, crash, and swap their topologies.

The steps share one stack and run in order.
"""

import re
import shlex
from dataclasses import replace

import pytest

from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.group_pair import GroupPair, deploy_group_pair
from tests.e2e.harness.kills import kill_at
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.replication import IN_FLIGHT, STEADY_GAP_MS
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.commands import status
from tests.e2e.journeys.steps import TIMEOUT_S, object_uids

pytestmark = pytest.mark.xdist_group("with-volumes")

#: With `appendfsync always`, every acknowledged write is on the primary's volume.
VOLUMES = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}, "config": {"appendfsync": "always"}}


@pytest.fixture(scope="module")
def groups(module_sandbox: Sandbox) -> GroupPair:
    """Both instances, which have their two replicas from the second step on."""
    return deploy_group_pair(module_sandbox, replicas=0, **VOLUMES).with_replicas(2)


def test_damaged_only_copy_is_repaired_with_the_command_that_up_and_status_give(groups: GroupPair, kube: Kube) -> None:
    single = groups.instances[0].with_replicas(0)
    groups.write(50)
    damage = 'for file in /data/appendonlydir/*.incr.aof; do head -c 64 /dev/zero >>"$file"; done'
    assert kube.execute(single.namespace, single.pod(0), ["sh", "-c", damage], container="server").code == 0
    single.delete([single.pod(0)])
    output = groups.stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S).output
    command = re.search(r"`kubectl -n \S+ (exec [^`]*repair\.sh truncate)`", output)
    assert command is not None, output
    assert any(command[0] in line for line in status(groups.stack, single.name)["advice"])
    kube.kubectl(single.namespace, *shlex.split(command[1]))
    single.healed()
    groups.assert_nothing_lost()


def test_first_replicas_are_added_without_a_failed_write(groups: GroupPair) -> None:
    before = groups.pod_uids()
    groups.write(1000)
    with groups.writing() as records:
        groups.deploy(**VOLUMES)
        groups.ready()
    assert before.items() < groups.pod_uids().items(), "no Pod is replaced"
    assert all(record.waited_ms < STEADY_GAP_MS for record in records), records
    assert not any("ResponseError" in (record.errors or {}) for record in records), "no write fails with NOREPLICAS"
    groups.assert_nothing_lost()


def test_forced_deletion_of_all_pods_loses_only_writes_in_flight(groups: GroupPair) -> None:
    with groups.writing(in_flight=IN_FLIGHT):
        for group in groups.instances:
            group.delete(group.pods(), grace_s=0)
        groups.healed()
    groups.assert_nothing_lost()


@pytest.mark.parametrize(("instance", "outcome"), [("cache", "reverted"), ("orders", "resumed")])
def test_killed_change_of_topology(groups: GroupPair, kube: Kube, instance: str, outcome: str) -> None:
    """The kill at the switchover of `instance` leaves it with Pods of both topologies."""

    def objects() -> dict[str, str]:
        uids = object_uids(kube, groups.stack.namespace, "statefulsets", "persistentvolumeclaims", "services")
        return {name: uid for name, uid in uids.items() if "-sentinel" not in name}

    (cache, orders), before = groups.instances, objects()
    swapped = replace(
        groups,
        instances=tuple(
            replace(one, architecture=other.architecture, sentinels=other.sentinels)
            for one, other in ((cache, orders), (orders, cache))
        ),
    )
    final = groups if outcome == "reverted" else swapped
    through_services = replace(groups, instances=(cache, orders.with_sentinels(0)))
    with through_services.writing(must_recover=True):
        swapped.configure(**VOLUMES)
        assert kill_at(groups.stack, rf"say \w+ {instance}: .*-\d+: switch over")
        final.deploy(**VOLUMES)
        final.ready()
    assert objects() == before
    groups.assert_nothing_lost()
    eventually(
        "only one set of Sentinels remains",
        lambda: len(kube.items("statefulsets", groups.stack.namespace)) == 3,
        timeout_s=TIMEOUT_S,
    )
