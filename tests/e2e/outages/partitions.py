"""Partitions between Kubernetes nodes, and the placement of a replication group's primary before one."""

import time
from collections.abc import Generator
from contextlib import contextmanager
from uuid import uuid4

from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Object
from tests.e2e.harness.replication import STEADY_GAP_MS, ReplicationGroup
from tests.e2e.platform.platform import local

#: Longer than the 30 s within which a primary can give way to replicas that report a partition.
PARTITION_S = 32


def node_of(pod: Object) -> str:
    return pod["spec"]["nodeName"]


def move_primary_off(group: ReplicationGroup, *nodes: str) -> None:
    """Switch over to the only member that runs on none of `nodes`, unless it is the primary."""
    (target,) = (name for name, pod in group.pods().items() if node_of(pod) not in nodes)
    if group.primary() != target:
        # A request with the token of an earlier one would count as done.
        group.stack.merge(group.name, switchover={"to": int(target[-1]), "token": uuid4().hex})
        group.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert group.primary() == target


@contextmanager
def cut_off(node: str, peers: str) -> Generator[None]:
    """Drop the traffic between `node` and `peers`: `others` for the other nodes, or `all` to include the API server."""
    number = node.removeprefix("node")
    try:
        assert local("cut", number, peers).code == 0
        yield
    finally:
        assert local("heal", number, peers).code == 0


def assert_primary_outlasts_partition(group: ReplicationGroup, node: str, explanation: str) -> None:
    """Cut `node` off from the other nodes. Assert that no write waits or is lost, and that `status` explains why."""
    primary = group.healed().primary

    with group.writing(max_gap_ms=STEADY_GAP_MS) as records, cut_off(node, "others"):
        time.sleep(PARTITION_S)
        status = group.stack.valkeyctl("status", group.name, "--namespace", group.namespace)
    print(status, [(len(record.acknowledged), record.gap_ms, record.errors) for record in records])  # noqa: T201

    assert group.healed().primary.pod == primary.pod
    assert group.missing(records) == []
    assert explanation in " ".join(status.split())
    assert "set replica-priority" not in status, "`pulumi up` would let the Sentinels promote the replica"
