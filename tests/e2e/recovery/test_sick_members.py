"""One member with damaged data, an endless script, or no free connection. `tests/agent` covers every failover mode."""

import re
import shlex

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.replication import FAILOVER, REPLICA, ReplicationGroup, small, wrap_deployed
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.commands import status

pytestmark = [pytest.mark.xdist_group("sick-members"), pytest.mark.timeout(600)]

VOLUMES = {"size": "64Mi", "reclaimPolicy": "Delete"}
SPECS = {
    "cache": small(REPLICA, persistence=VOLUMES, config={"maxclients": 100}),
    "orders": small(FAILOVER, replicas=1),
    "single": small(REPLICA, replicas=0, persistence=VOLUMES),
}
ENDLESS_SCRIPT = "redis.call('set','b',1) while true do end"
HOLD_CONNECTIONS = (
    "import socket, sys, time; held = [socket.create_connection((sys.argv[1], 6379)) for _ in range(150)]; "
    "time.sleep(600)"
)
RECOVERY_TIMEOUT_S = 180
Groups = dict[str, ReplicationGroup]


@pytest.fixture(scope="module")
def instances(module_sandbox: Sandbox) -> Groups:
    stack = module_sandbox.stack()
    stack.configure(SPECS)
    stack.up()
    return {
        name: wrap_deployed(module_sandbox, stack, spec["architecture"], spec["replicas"], name=name)
        for name, spec in SPECS.items()
    }


def shell(group: ReplicationGroup, pod: str, script: str, container: str = "server") -> str:
    result = group.kube.execute(group.namespace, pod, ["sh", "-c", script], container=container)
    assert result.code == 0, f"{script}: {result.out}{result.err}"
    return result.out


def damage_aof(group: ReplicationGroup, pod: str) -> None:
    """Append 64 zero bytes to a Pod's AOF, and delete the Pod."""
    shell(group, pod, 'for file in /data/appendonlydir/*.incr.aof; do head -c 64 /dev/zero >>"$file"; done')
    group.delete([pod])


def test_busy_primary_is_restarted_after_the_failover(instances: Groups) -> None:
    orders = instances["orders"]
    written = orders.client.write(orders.endpoints[0], 50)
    primary = orders.primary()
    shell(orders, primary, f"sh /etc/valkey/cli.sh eval {shlex.quote(ENDLESS_SCRIPT)} 0 >/dev/null 2>&1 &")
    eventually(
        "the busy server has restarted",
        lambda: orders.pods()[primary]["status"]["containerStatuses"][0]["restartCount"] or None,
        timeout_s=RECOVERY_TIMEOUT_S,
    )
    assert orders.healed().primary.pod != primary
    assert not orders.client.lost(orders.endpoints[0], written)


def test_maxclients_is_raised_while_clients_hold_every_connection(instances: Groups) -> None:
    cache = instances["cache"]
    before = cache.healed()
    shell(cache, cache.client.name, f"python -c {shlex.quote(HOLD_CONNECTIONS)} {cache.rw} >/dev/null 2>&1 &", "client")
    eventually(
        "status names the cause",
        lambda: any("`config.maxclients`" in line for line in status(cache.stack, cache.name)["advice"]),
        timeout_s=RECOVERY_TIMEOUT_S,
    )
    cache.stack.merge(cache.name, config={"maxclients": 10_000})
    assert "allowDataLoss" not in cache.stack.up().output
    assert cache.ready().primary.uid == before.primary.uid
    clients = probe.parse_info(probe.command(cache.kube, cache.namespace, before.primary.pod, "INFO clients"))
    assert clients["maxclients"] == "10000"
    assert int(clients["connected_clients"]) > 80, "the client's connections are still open"


def test_only_copy_is_repaired_with_the_command_that_up_and_status_give(instances: Groups) -> None:
    single = instances["single"]
    written = single.client.write(single.endpoints[0], 50)
    damage_aof(single, single.pod(0))
    output = single.stack.up(expect=-1, timeout_s=2 * RECOVERY_TIMEOUT_S).output
    command = re.search(r"`kubectl -n \S+ (exec [^`]*repair\.sh truncate)`", output)
    assert command is not None, output
    assert any(command[0] in line for line in status(single.stack, single.name)["advice"])
    single.kube.kubectl(single.namespace, *shlex.split(command[1]))
    single.healed()
    assert not single.client.lost(single.endpoints[0], written)
