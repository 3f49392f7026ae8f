"""A full cache with 80% of its limit for data survives full syncs that are ordinary, frozen and slow."""

import os
import signal
import time

from dev.bench.cache_load import CacheLoad
from tests.e2e.harness import direct
from tests.e2e.harness.full_cache import MAX_GAP_S, deploy_cache
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.scraping import Scraper
from tests.e2e.harness.slow_link import Link
from valkeyctl.agent.memory.reading import STALL_MS
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.kube.labels import MemoryEvent

TIMEOUT_S = 60
LIMIT = 1024 * MIB
#: The number of keys, and a checksum of the values under 10 of the load's 256 hash tags.
DIGEST = (
    "local sum = 0 for _, key in ipairs(server.call('keys', '{00*')) do "
    "sum = sum + tonumber(server.sha1hex(key .. server.call('get', key)):sub(1, 8), 16) end "
    "return {server.call('dbsize'), sum}"
)


def test_full_syncs_under_load_at_the_forkless_share(sandbox: Sandbox) -> None:
    resources = {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "1Gi"}}
    cache = deploy_cache(sandbox, "replica", resources=resources)
    instance, kube, namespace = cache.instance, sandbox.kube, sandbox.namespace
    primary, replica = cache.roles()
    service = kube.get("services", namespace, f"{instance.name}-rw") or {}
    load = CacheLoad(Scraper(kube, namespace, instance.client.name).pid, service["spec"]["clusterIP"])
    maxmemory = int(cache.info(primary)["maxmemory"])
    load.fill(maxmemory, 60_000)
    before = cache.info(primary)
    assert maxmemory > 0.79 * LIMIT
    assert int(before["evicted_keys"])

    def wait_until_equal() -> None:
        cache.roles()
        eventually(
            "the replica has the primary's data",
            lambda: len({cache.command(pod, f'EVAL_RO "{DIGEST}" 0') for pod in (primary, replica)}) == 1,
            timeout_s=TIMEOUT_S,
            pause_s=1,
        )

    # The guard leaves an ordinary sync alone.
    with load.writing(12_000) as ordinary:
        cache.replace(replica)
        cache.roles()
    print("ordinary:", ordinary)  # noqa: T201 - `-rP` shows it
    assert int(cache.info(primary)["sync_full"]) > int(before["sync_full"])
    assert cache.events(MemoryEvent.THROTTLED) | cache.events(MemoryEvent.CHILD_ENDED) == set()
    assert ordinary.gap_s < MAX_GAP_S
    wait_until_equal()

    # A replica that freezes during its sync blocks the writes to the keys that are queued for it.
    pid = direct.processes(direct.SERVER)[instance.pods()[replica]["metadata"]["uid"]]
    link = Link(pid)
    with load.writing(12_000) as disturbed, direct.connect(instance.pods()[primary]) as server:

        def wait_for_sync() -> None:
            field = "rdb_current_bgsave_type:forkless"
            eventually("a sync", lambda: field in server.execute("INFO"), timeout_s=TIMEOUT_S, pause_s=0.1)

        def wait_for_ended(count: int) -> None:
            eventually(
                f"the guard has ended {count} syncs",
                lambda: cache.metric(primary, "children_ended_total") >= count,
                timeout_s=TIMEOUT_S,
                pause_s=1,
            )

        link.limit(2_000_000)  # The replica falls behind the backlog.
        server.execute("CLIENT", "KILL", "TYPE", "replica")
        wait_for_sync()
        os.kill(pid, signal.SIGSTOP)
        try:
            time.sleep(STALL_MS / 1000 + 5)
        finally:
            os.kill(pid, signal.SIGCONT)
        wait_for_ended(1)
        print("frozen:", disturbed)  # noqa: T201

        # The next sync is slower than the writes, which queue up on the primary.
        wait_for_sync()
        wait_for_ended(2)
        link.restore()
    print("slow:", disturbed)  # noqa: T201
    assert disturbed.gap_s < STALL_MS / 1000 + MAX_GAP_S
    wait_until_equal()
    after = cache.info(primary)
    assert (after["run_id"], after["role"], after["total_forks"]) == (before["run_id"], "master", "0")
    assert cache.restarts() == 0
