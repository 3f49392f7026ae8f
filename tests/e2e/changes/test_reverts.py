"""Settings of a single server that a revert can bring back: `appendonly`, less memory and the default retention.

The steps share one stack and run in order.
"""

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.replication import ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.steps import assert_refused
from tests.support.consent import printed_code

pytestmark = pytest.mark.xdist_group("reverts")

STORE = {"maxmemory-policy": "volatile-lru"}
BACKUP = {"schedule": "never", "destination": {"pvc": {"size": "64Mi"}}}
FILL = "for i = 1, 3000 do redis.call('SET', 'ttl:' .. i, string.rep('x', 4000), 'EX', 3600) end"
KEYS = list(range(200))


@pytest.fixture(scope="module")
def store(module_sandbox: Sandbox) -> ReplicationGroup:
    return replication.deploy_group(
        module_sandbox,
        replication.REPLICA,
        replicas=0,
        config=STORE,
        persistence={"size": "256Mi", "reclaimPolicy": "Delete"},
        backup={**BACKUP, "retention": {"count": 24, "monthly": 12}},
    )


def test_volume_without_an_aof_keeps_the_data(store: ReplicationGroup) -> None:
    store.client.write(store.endpoints[0], 100)
    store.stack.merge(store.name, config={**STORE, "appendonly": False}, backup=None)
    store.stack.up()
    store.client.write(store.endpoints[0], 100, first=100)  # The AOF that stays on the volume lacks these.
    store.delete([store.pod(0)])
    store.healed()
    assert store.client.lost(store.endpoints[0], KEYS) == []


def test_each_loss_needs_its_code_which_the_update_uses_up(store: ReplicationGroup) -> None:
    stack = store.stack
    probe.command(store.kube, store.namespace, store.pod(0), f'EVAL "{FILL}" 0')
    stack.merge(store.name, config={**STORE, "maxmemory": "8mb"}, backup=BACKUP)
    for fact in ("will evict", "11 of the 12 monthly"):
        refusal = stack.run("preview", "--refresh=false", expect=None)
        assert_refused(refusal, fact)
        stack.merge(store.name, allowDataLoss=printed_code(refusal.output))
    assert "accept DATA LOSS" in stack.up().output
    assert "approves nothing" in " ".join(stack.run("preview", "--expect-no-changes").output.split())

    store.delete([store.pod(0)])
    store.healed()
    assert store.client.lost(store.endpoints[0], KEYS) == [], (
        "the server has loaded the AOF from before `appendonly: false`"
    )
