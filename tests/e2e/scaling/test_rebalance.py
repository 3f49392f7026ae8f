"""A hot shard under a skewed load, and its rebalance through the stack config."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from valkey.crc import key_slot

from tests.e2e.harness import direct, probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

SCRIPT = "#!lua\nfor n = 1, 100 do server.call('GET', KEYS[1]) end return server.call('INCR', KEYS[1])"
_SLOTS = {key: key_slot(key.encode()) for key in (f"{{tenant-{number}}}visits" for number in range(600))}
#: About four in five tenants are on shard 0.
KEYS = {key: slot for index, (key, slot) in enumerate(_SLOTS.items()) if slot < 5461 or index % 8 == 0}


def run_load(kube: Kube, namespace: str, seconds: float, visits: dict[str, int]) -> float:
    """Visit all tenants in turn, and return the scripts that the busiest primary ran, relative to the mean."""
    primaries = [node for node in probe.observe(kube, namespace, INSTANCE).values() if node.is_primary]
    with ExitStack() as stack:
        pods = (kube.get("pods", namespace, node.pod) or {} for node in primaries)
        servers = [stack.enter_context(direct.connect(pod)) for pod in pods]
        owner = {slot: server for node, server in zip(primaries, servers, strict=True) for slot in node.slots}
        for server in servers:
            server.execute("CONFIG", "RESETSTAT")
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for key, slot in KEYS.items():
                visits[key] += 1
                assert int(owner[slot].execute("EVAL", SCRIPT, "1", key)) == visits[key], "a write was lost"
        stats = (probe.parse_info(server.execute("INFO", "commandstats")) for server in servers)
        calls = [int(one["cmdstat_eval"].partition(",")[0].removeprefix("calls=")) for one in stats]
    return max(calls) * len(calls) / sum(calls)


def test_one_rebalance_evens_out_a_hot_shard(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=small(config={"cluster-slot-stats-enabled": True}))
    stack.up()
    client, visits, where = sandbox.client(stack), dict.fromkeys(KEYS, 0), (INSTANCE, "-n", stack.namespace)
    written = client.write(INSTANCE, 1500)
    with ThreadPoolExecutor() as pool:
        load = pool.submit(run_load, kube, stack.namespace, 40, visits)
        members = json.loads(stack.valkeyctl("top", *where, "--json"))["members"]
        printed = stack.valkeyctl("rebalance", *where, "--by", "cpu", "--duration", "20s", "--set-config")
        assert load.result() >= 2
    assert max(members, key=lambda member: member["operations"])["pod"].startswith(f"{INSTANCE}-s0-")
    assert all(f'"{shard}": "{slots}"' in printed for shard, slots in stack.spec(INSTANCE)["slots"].items())

    with client.writing(INSTANCE) as record:
        stack.up()
    after = run_load(kube, stack.namespace, 2, visits)
    assert after <= 1.15
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []

    # A later plan replaces the whole map, also if it has fewer shards.
    for shards in ("5", "4"):
        stack.valkeyctl("rebalance", *where, "--by", "keys", "--shards", shards, "--set-config")
    assert "scale out 3 -> 4 shards" in stack.run("preview").output
