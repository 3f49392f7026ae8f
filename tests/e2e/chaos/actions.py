"""The faults and spec changes of a campaign. Each affects all three instances at the same time."""

import json
import os
import time
from collections.abc import Iterable
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime

from dev.local.cluster import faults
from dev.local.cluster.cluster import current
from tests.e2e.chaos.clients import ERRORS, Session, keys_of
from tests.e2e.chaos.history import RESUME_TIMEOUT_S, Client, History
from tests.e2e.chaos.instances import NODES, RECOVERY_TIMEOUT_S, Instances
from tests.e2e.chaos.plan import CLUSTER, FAILOVER, INSTANCES, NODE_FAULTS, REPLICA, Action
from tests.e2e.chaos.two_nodes import TwoNodes
from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.pod_processes import AGENT, SERVER
from tests.e2e.journeys.steps import delete_pods, kill_update
from valkeyctl.dataplane.wait import Poll

#: Longer than every failure detector of the instances.
HOLD_S = 15
#: Long enough for Kubernetes to mark every node NotReady.
API_OUTAGE_S = 40
ASSERT_DNS_TIMES_OUT = "timeout 2 getent hosts kubernetes.default; [ $? = 124 ]"
#: The product is the memory limit of the servers.
BALLAST_VALUES, BALLAST_BYTES = 256, 512 * 1024


class Actions:
    """The implementation of each `Action`, applied to the last step of `history`."""

    def __init__(self, instances: Instances, history: History, two_nodes: TwoNodes | None) -> None:
        self._two_nodes = two_nodes
        self._instances, self._history, self._outcome = instances, history, history.outcomes[-1]
        self._kube, self._stack, self._namespace = instances.kube, instances.stack, instances.namespace
        self._cluster, self._undo, self._token = current(), ExitStack(), str(len(history.outcomes))
        step = self._outcome.step
        self._victims = instances.primaries_of(step.shard)
        node = two_nodes.nodes[step.target % 2] if two_nodes else instances.locate(self._victims[step.instance])[0]
        self._node = self._cluster.layout.nodes[NODES.index(node)]
        self._residents = instances.residents(self._node.name)

    def perform(self, action: Action) -> None:
        """Perform the step, and remove its fault even after an error."""
        outcome, primaries = self._outcome, self._instances.primaries
        outcome.primaries = list(self._victims.values())
        if action in {*NODE_FAULTS, Action.DRAIN}:
            outcome.primaries = [pod for pods in primaries.values() for pod in pods if pod in self._residents]
        if action in NODE_FAULTS:
            outcome.node = self._node.name
            # Unavoidable with four shards, or on two nodes. `wait_until_ready` has excluded the avoidable cases.
            if 2 * sum(pod in self._residents for pod in primaries[CLUSTER]) >= len(primaries[CLUSTER]):
                outcome.exposed.append(CLUSTER)
            if self._two_nodes:
                self._two_nodes.expect_loss(outcome)
        with self._undo:
            try:
                getattr(self, action.name.lower())()
            finally:
                outcome.healed_s = time.monotonic()

    def kill_server(self) -> None:
        """Send SIGKILL to the primaries."""
        self._kill(SERVER)

    def kill_agent(self) -> None:
        """Send SIGKILL to the primaries' agents."""
        self._kill(AGENT)

    def freeze_server(self) -> None:
        """Suspend the primaries."""
        self._freeze(SERVER)

    def freeze_agent(self) -> None:
        """Suspend the primaries' agents."""
        self._freeze(AGENT)

    def delete_pod(self) -> None:
        """Delete the primaries' Pods gracefully."""
        delete_pods(self._kube, self._namespace, self._victims.values())

    def force_delete_pod(self) -> None:
        """Delete the primaries' Pods without a grace period."""
        for pod in self._victims.values():
            self._kube.delete("pods", self._namespace, pod, grace_s=0)
        self._hold(5)

    def memory_pressure(self) -> None:
        """Fill each primary beyond `maxmemory`, fork it, and overwrite its data. The keys expire afterward."""
        tag, value = keys_of(self._instances, self._victims[CLUSTER])[0], os.urandom(BALLAST_BYTES)
        for instance, pod in self._victims.items():
            with closing(Session(self._instances, Client(instance, self._node.name, "ballast"))) as session:
                for number, _ in zip(
                    range(3 * BALLAST_VALUES // 2), Poll("ballast", RESUME_TIMEOUT_S, 0.001), strict=False
                ):
                    if number == BALLAST_VALUES:
                        probe.command(self._kube, self._namespace, pod, "BGSAVE SCHEDULE")
                    with suppress(*ERRORS):  # The agent may pause writes during the fork.
                        session.execute(tag, ["SET", f"{{{tag}}}{number}", value, "EX", RESUME_TIMEOUT_S])
            stats = probe.parse_info(probe.command(self._kube, self._namespace, pod, "INFO stats"))
            assert int(stats["evicted_keys"]), f"{pod} has restarted, or did not reach maxmemory"

    def drain(self) -> None:
        """Drain a node. Then evict the same Pods again, as a descheduler would, so that they can return to it.

        Pods with volumes are only evicted, because the local cluster binds a volume to its node.
        """
        if not self._stack.spec(CLUSTER)["persistence"]:
            selector = f"--pod-selector=app.kubernetes.io/instance in ({','.join(INSTANCES)})"
            try:
                drain = ("drain", self._node.name, selector, "--delete-emptydir-data")
                self._kube.kubectl(self._namespace, *drain, timeout_s=RECOVERY_TIMEOUT_S)
            finally:
                self._kube.kubectl(self._namespace, "uncordon", self._node.name)
            self._instances.wait_until_ready()
        self._instances.evict(self._residents)

    def power_loss(self) -> None:
        """Kill a node, without a TCP FIN or RST."""
        self._undo.callback(faults.start, self._cluster, self._node)
        faults.power_off(self._cluster, self._node)
        self._hold(HOLD_S)

    def freeze_node(self) -> None:
        """Suspend every process of a node."""
        self._undo.callback(faults.start, self._cluster, self._node)
        faults.freeze(self._cluster, self._node)
        self._hold(HOLD_S)

    def isolate_node(self) -> None:
        """Cut a node off from the other nodes and the control plane."""
        self._cut(self._node.name, faults.ALL, HOLD_S)

    def partition_pods(self) -> None:
        """Cut a node off from the other nodes only. A Lease primary keeps its role unless two other nodes miss it."""
        other_nodes = {pod["spec"]["nodeName"] for pod in self._instances.servers(REPLICA).values()} - {self._node.name}
        if len(other_nodes) < 2 and self._victims[REPLICA] in self._residents:
            self._outcome.exposed.append(REPLICA)
        self._cut(self._node.name, faults.OTHERS, HOLD_S)

    def api_outage(self) -> None:
        """Cut every node off from the API server. No server may restart, and no replication group may fail over."""
        before = pod_processes.find(self._namespace, SERVER)
        self._cut(faults.API, faults.OTHERS, API_OUTAGE_S)
        self._undo.close()
        self._instances.wait_until_ready()
        assert all(server.alive for server in before.values()), "a server has restarted"
        for name in (FAILOVER, REPLICA):
            assert self._instances.primaries[name] == [self._victims[name]], f"{name} has failed over"

    def dns_outage(self) -> None:
        """Delete the primaries' Pods without DNS, and then their successors', which needs the new Pods as replicas."""
        self._undo.callback(faults.heal_all, self._cluster)
        faults.cut_dns(self._cluster)
        self._kube.kubectl(self._namespace, "exec", self._victims[REPLICA], "--", "sh", "-c", ASSERT_DNS_TIMES_OUT)
        for _ in range(2):
            delete_pods(self._kube, self._namespace, self._instances.primaries_of(self._outcome.step.shard).values())
            self._instances.wait_until_ready()

    def settings(self) -> None:
        """Change a directive that needs no restart."""
        for name in INSTANCES:
            self._stack.merge(name, config={**self._stack.spec(name)["config"], "slowlog-max-len": int(self._token)})
        self._up()
        for pod in self._victims.values():
            assert self._token in probe.command(self._kube, self._namespace, pod, "CONFIG GET slowlog-max-len").split()

    def switchover(self) -> None:
        """Move the primary roles. The cluster's is pinned for that, and then released."""
        self._instances.request_switchover(self._outcome.step.shard, self._token)
        self._up()
        for pod in self._victims.values():
            assert probe.command(self._kube, self._namespace, pod, "ROLE").startswith("slave"), f"{pod} kept its role"
        self._stack.merge(CLUSTER, primaries=None)
        self._up()

    def scale(self) -> None:
        """Go from three shards to four and from two replicas to one, or back."""
        self._instances.toggle_size()
        self._up()

    def killed_scale(self) -> None:
        """Scale, kill `pulumi up` at its first report of migrated slots, and resume."""
        self._instances.toggle_size()
        kill_update(self._stack, lambda mark: mark.startswith("say SlotAssignment") and "migrated" in mark)
        self._up()

    def killed_rollout(self) -> None:
        """Replace every server Pod. Kill `pulumi up` after the first, and resume."""
        before = self._instances.server_uids()
        for name in INSTANCES:
            self._stack.merge(name, restart=self._token)
        kill_update(self._stack, lambda mark: "replaced Pod" in mark)
        self._up()
        assert before.isdisjoint(self._instances.server_uids()), "the rollout skipped a Pod"

    def cli_switchover(self) -> None:
        """Move the primary roles with `valkeyctl`. The promoted members' agents must record that."""
        started = datetime.now(UTC)
        targets = self._instances.replicas_of(self._outcome.step.shard)
        for name, target in targets.items():
            self._valkeyctl("switchover", name, "--to", target)
            assert probe.command(self._kube, self._namespace, target, "ROLE").startswith("master"), target
        for name, target in targets.items():
            self._await_switchover_entry(name, target, started)

    def replace(self) -> None:
        """Replace the primaries with their volumes. The command must switch over first."""
        for name, pod in self._victims.items():
            before = self._instances.servers(name)[pod]["metadata"]["uid"]
            self._valkeyctl("replace", name, pod, "--timeout", f"{RECOVERY_TIMEOUT_S}s")
            assert self._instances.servers(name)[pod]["metadata"]["uid"] != before, f"{pod} was not replaced"

    def hold(self) -> None:
        """Delete the primaries' Pods during a hold, which must not keep them from switching over."""
        for name in INSTANCES:
            self._valkeyctl("hold", name, "--for", "1h")
            self._undo.callback(self._valkeyctl, "override", "end", name, "hold")
        delete_pods(self._kube, self._namespace, self._victims.values())
        self._hold(5)

    def config_set(self) -> None:
        """Override a directive on all members, and end the override. The value differs from those of `settings`."""
        value = f"100{self._token}"
        pods = [pod for name in INSTANCES for pod in self._instances.servers(name)]

        def values() -> set[str]:
            replies = (probe.command(self._kube, self._namespace, pod, "CONFIG GET slowlog-max-len") for pod in pods)
            return {reply.split()[1] for reply in replies}

        before = values()
        for name in INSTANCES:
            self._valkeyctl("config", "set", name, "slowlog-max-len", value, "--for", "1h")
            self._undo.callback(self._valkeyctl, "override", "end", name, "slowlog-max-len")
        assert values() == {value}
        self._undo.close()
        eventually("the members return to the spec", lambda: values() == before, timeout_s=RESUME_TIMEOUT_S)

    def _valkeyctl(self, *arguments: str) -> None:
        self._stack.valkeyctl(*arguments, "--yes", "--namespace", self._namespace, timeout_s=ROLLOUT_TIMEOUT_S)

    def _await_switchover_entry(self, instance: str, target: str, since: datetime) -> None:
        def is_recorded() -> bool:
            entries = json.loads(self._stack.valkeyctl("history", instance, "--namespace", self._namespace, "--json"))
            recent = (entry for entry in entries if datetime.fromisoformat(entry["time"]) >= since)
            return ("Switchover", target) in ((entry["kind"], entry["newPrimary"]) for entry in recent)

        eventually(f"the history has the promotion of {target}", is_recorded, timeout_s=RESUME_TIMEOUT_S)

    def _up(self) -> None:
        self._stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def _kill(self, pattern: str) -> None:
        for pod in self._victims.values():
            pod_processes.one(self._namespace, pod, pattern).kill()
        self._hold(5)

    def _freeze(self, pattern: str) -> None:
        for pod in self._victims.values():
            process = pod_processes.one(self._namespace, pod, pattern)
            self._undo.callback(process.thaw)
            process.freeze()
        self._hold(HOLD_S)

    def _cut(self, source: str, target: str, seconds: float) -> None:
        self._undo.callback(faults.heal_all, self._cluster)
        faults.cut(self._cluster, source, target)
        self._hold(seconds)

    def _hold(self, seconds: float) -> None:
        """Keep the fault for `seconds`, and then until writes resume or the write gap is a violation."""
        time.sleep(seconds)
        available = (name for name in INSTANCES if name not in self._outcome.exposed)
        wait_for_writes(
            self._history, [each for name in available for each in self._history.served(self._outcome, name)]
        )


def wait_for_writes(history: History, clients: Iterable[Client], timeout_s: float = RESUME_TIMEOUT_S) -> set[Client]:
    """Wait until each client has another acknowledged write. Return the clients that have none at the timeout."""
    waiting, first = set(clients), len(history.writes)
    for _ in Poll("writes", timeout_s + 1, 0.5):
        waiting -= {write.client for write in history.writes[first:]}
        if not waiting:
            break
    return waiting
