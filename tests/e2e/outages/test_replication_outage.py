"""Split brain in a `replica` and a `failover` instance whose primaries' Kubernetes node is isolated.

Writers connect to every server directly, and their timestamps show whether the old and the new primary ever accepted
writes concurrently.
"""

import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.e2e.harness.client import Client, service
from tests.e2e.harness.group_pair import GroupPair
from tests.e2e.harness.replication import (
    FAILOVER,
    IN_FLIGHT,
    ReplicationGroup,
    client_of,
    sentinel_section,
)
from tests.e2e.harness.replication_probe import GroupState
from tests.e2e.harness.writer import DirectWrites, find_split_brain
from tests.e2e.platform.platform import local

pytestmark = pytest.mark.usefixtures("repaired")
# Longer than both the Lease duration and a Sentinel failover.
FAILOVER_WAIT_S = 45
# With Sentinels, only these settings make an isolated primary reject writes before it is declared down.
FENCED = {
    "minReplicasToWrite": 1,
    "minReplicasMaxLagSeconds": 1,
    "sentinel": sentinel_section(downAfterMilliseconds=5000),
}


def run_local(*command: str) -> None:
    done = local(*command)
    assert done.code == 0, done.err


def node_of(group: ReplicationGroup, pod: str) -> str:
    return (group.kube.get("pods", group.namespace, pod) or {})["spec"]["nodeName"]


def colocate_primaries(groups: GroupPair) -> str:
    """Move all primaries to one Kubernetes node that runs no client Pod, and return its name.

    Relies on each instance having a member on every node.
    """
    pods = groups.instances[0].kube.items("pods", groups.stack.namespace)
    client_nodes = {pod["spec"]["nodeName"] for pod in pods if pod["metadata"]["name"].endswith("-client")}
    node = next(pod["spec"]["nodeName"] for pod in pods if pod["spec"]["nodeName"] not in client_nodes)
    for group in groups.instances:
        ordinal = next(o for o in range(group.replicas + 1) if node_of(group, group.pod(o)) == node)
        group.configure(primary=ordinal, **(FENCED if group.architecture == FAILOVER else {}))
    groups.stack.up()
    assert {node_of(group, group.primary()) for group in groups.instances} == {node}
    return node


@contextmanager
def direct_writers(clients: Iterable[Client], state: GroupState) -> Iterator[list[DirectWrites]]:
    """Write from each client to every server directly during the block."""
    hosts = [server.ip for server in state.servers.values()]
    with ExitStack() as stack:
        yield [stack.enter_context(client.writing_directly(hosts)) for client in clients]


def test_isolated_primary_causes_no_split_brain(groups: GroupPair) -> None:
    cut_off, before = colocate_primaries(groups), groups.ready()
    groups.write(1000, first=4_000_000)
    with ExitStack() as stack:
        found: dict[str, list[DirectWrites]] = {}
        for instance in groups.instances:
            isolated_client = client_of(
                instance.sandbox, instance.stack, instance=instance.name, name=f"{instance.name}-cut-off", node=cut_off
            )
            stack.callback(isolated_client.remove)
            found[instance.name] = stack.enter_context(
                direct_writers([isolated_client, instance.client], before[instance.name])
            )
        # Also run ordinary application clients, which measure the write gap.
        stack.enter_context(groups.writing(in_flight=IN_FLIGHT))
        time.sleep(3)
        run_local("cut", cut_off.removeprefix("node"), "all")
        time.sleep(FAILOVER_WAIT_S)
        groups.write(100, first=5_000_000)
        run_local("heal", cut_off.removeprefix("node"), "all")
        observed = groups.healed()
    for instance in groups.instances:
        successor, direct_writes = observed[instance.name].primary, found[instance.name]
        assert successor.pod != before[instance.name].primary.pod
        accepted = [write.number for records in direct_writes for write in records.by_host[successor.ip]]
        assert accepted, f"the new primary of {instance.name} accepted no write"
        assert find_split_brain(direct_writes) == []
        assert instance.client.lost(service(instance.rw), accepted) == []
    groups.assert_nothing_lost()
