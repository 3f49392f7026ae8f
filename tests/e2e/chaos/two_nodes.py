"""The placement on two Kubernetes nodes, where one node has most of each instance."""

import json
from collections import Counter
from collections.abc import Collection, Generator
from contextlib import contextmanager

from tests.e2e.chaos.clients import KEYS, keys_of
from tests.e2e.chaos.history import Outcome
from tests.e2e.chaos.instances import NODES, Instances
from tests.e2e.chaos.plan import CLUSTER, FAILOVER, REPLICA, Action
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.sandbox import Sandbox
from valkeyctl.dataplane.placement.tolerance import FAULT_TOLERANT


@contextmanager
def third_node_cordoned(sandbox: Sandbox) -> Generator[None]:
    """Keep Pods off the last node during the block. Its clients still write."""
    sandbox.kube.kubectl(sandbox.namespace, "cordon", NODES[-1])
    try:
        yield
    finally:
        sandbox.kube.kubectl(sandbox.namespace, "uncordon", NODES[-1])


class TwoNodes:
    """The deployed instances on two nodes. The first of `nodes` has most Sentinels at the start."""

    def __init__(self, instances: Instances) -> None:
        self._instances = instances
        crowded = self._node_of_most_sentinels()
        self.nodes = sorted(NODES[:2], key=lambda node: node != crowded)

    def separate_primary_from_sentinels(self) -> None:
        """Switch the `failover` primary over to the second node, unless it is there."""
        instances = self._instances
        residents = instances.servers(FAILOVER).keys() & instances.residents(self.nodes[1])
        if instances.primaries[FAILOVER][0] not in residents:
            instances.stack.merge(FAILOVER, switchover={"to": int(min(residents)[-1]), "token": "placement"})
            instances.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
            instances.wait_until_ready()

    def expect_loss(self, outcome: Outcome) -> None:
        """Record what the loss of `outcome.node` may cost. Asserts that `status` warns of each expected outage."""
        instances = self._instances
        residents = instances.residents(outcome.node)
        for name in (FAILOVER, REPLICA):
            if instances.primaries[name][0] not in residents:
                outcome.spared.append(name)
            elif paired_primaries(instances.primaries[name], residents):
                outcome.colocated[name] = KEYS
        paired = paired_primaries(instances.primaries[CLUSTER], residents)
        if outcome.step.action in (Action.ISOLATE_NODE, Action.PARTITION_PODS):
            paired += outvoted_primaries(residents, instances.primaries[CLUSTER], instances.servers(CLUSTER))
        outcome.colocated[CLUSTER] = [key for primary in paired for key in keys_of(instances, primary)]
        if outcome.step.action is Action.PARTITION_PODS:
            # Replicas on one node do not replace a primary that still reaches the API server.
            outcome.exposed += [name for name in (FAILOVER, REPLICA) if instances.primaries[name][0] in residents]
            return
        if instances.primaries[FAILOVER][0] in residents and outcome.node == self._node_of_most_sentinels():
            outcome.exposed.append(FAILOVER)
        for name in outcome.exposed:
            warning = self._tolerance_message(name)
            assert f"node {outcome.node} has" in warning, f"the status of {name} does not warn: {warning!r}"

    def _node_of_most_sentinels(self) -> str:
        sentinels = (pod for name, pod in self._instances.pods().items() if name.startswith(f"{FAILOVER}-sentinel"))
        ((node, _),) = Counter(pod["spec"]["nodeName"] for pod in sentinels).most_common(1)
        return node

    def _tolerance_message(self, name: str) -> str:
        stack = self._instances.stack
        (status,) = json.loads(stack.valkeyctl("status", name, "--namespace", stack.namespace, "--json"))
        return "".join(each["message"] for each in status["conditions"] if each["type"] == FAULT_TOLERANT)


def paired_primaries(primaries: Collection[str], residents: Collection[str]) -> list[str]:
    """Return the primaries that share a node with one of their replicas. `residents` are the Pods on that node."""
    copies = Counter(_shard_of(pod) for pod in residents)
    return [pod for pod in primaries if pod in residents and copies[_shard_of(pod)] > 1]


def outvoted_primaries(residents: Collection[str], primaries: Collection[str], servers: Collection[str]) -> list[str]:
    """Return the cluster primaries that can lose writes confirmed by `WAIT 1` when the other node is cut off.

    If that node has most primaries, it promotes its own replicas. A primary that shares its node with a replica
    still gets confirmations until `cluster-node-timeout` has passed.
    All arguments are names of Pods. `residents` are those on the node that is cut off.
    """
    others = [pod for pod in primaries if pod not in residents]
    has_majority = 2 * len(others) < len(primaries)
    return paired_primaries(others, [pod for pod in servers if pod not in residents]) if has_majority else []


def _shard_of(pod: str) -> str:
    return pod.rpartition("-")[0]
