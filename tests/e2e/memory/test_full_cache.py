"""A full cache with the default limit of 256Mi survives forks, greedy clients and fragmentation."""

import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from functools import partial

import pytest

from tests.e2e.harness import direct
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.full_cache import CLUSTER, FORKING_CACHE, MAX_GAP_S, MIN_KEYS, FullCache, deploy_full_cache
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.slow_link import limit_ingress
from tests.e2e.journeys.commands import status
from tests.support.memory_limits import LARGEST_VALUE_PERCENT
from valkeyctl.agent.memory.state import MAX_WAIT_S, PROGRESS_S
from valkeyctl.dataplane.memory_budget import MIB

TIMEOUT_S = 120
VOLUMES = {"size": "2Gi"}


@contextmanager
def unread(cache: FullCache, pod: str, *commands: str) -> Generator[None]:
    """Send commands as an administrator on a connection that reads none of their replies."""
    with direct.connect(cache.instance.pods()[pod]) as server:
        server.send(*commands)
        yield


def test_full_sync_and_rolling_update_under_load(sandbox: Sandbox) -> None:
    """A journey has the full sync of a `replica` instance on 9.1, without volumes."""
    cache = deploy_full_cache(sandbox, CLUSTER, version="8.1", persistence=VOLUMES)
    stack = cache.instance.stack
    cache.resync_under_load()

    before = {pod["metadata"]["uid"] for pod in cache.instance.pods().values()}
    with cache.under_load():
        stack.merge(cache.instance.name, restart="again")
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert before.isdisjoint(pod["metadata"]["uid"] for pod in cache.instance.pods().values())


def test_two_replicas_roll_out_under_load_and_a_slow_one_holds_up_no_write(sandbox: Sandbox) -> None:
    cache = deploy_full_cache(sandbox, "replica", replicas=2, config=FORKING_CACHE)
    stack, name = cache.instance.stack, cache.instance.name
    before = {pod["metadata"]["uid"] for pod in cache.instance.pods().values()}
    with cache.under_load() as rollout:
        stack.merge(name, restart="again")
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    print("rollout:", rollout)  # noqa: T201 - `-rP` shows it
    assert before.isdisjoint(pod["metadata"]["uid"] for pod in cache.instance.pods().values())

    primary, replica = cache.roles()
    ended = cache.metric(primary, "children_ended_total")
    with cache.instance.client.flooding(cache.instance.endpoints[0], 6000) as flood:
        limit_ingress(cache.instance.pods()[replica], 1_000_000)
        eventually(
            "the slow sync is ended",
            lambda: cache.metric(primary, "children_ended_total") > ended,
            timeout_s=TIMEOUT_S,
            pause_s=3,
        )
    print("slow link:", flood)  # noqa: T201
    assert (flood.errors, cache.restarts()) == ({}, 0)
    assert rollout.gap_s < MAX_GAP_S
    assert flood.gap_s < PROGRESS_S + 0.5


def test_forks_that_are_slow_or_blocked(sandbox: Sandbox) -> None:
    cache = deploy_full_cache(sandbox, "failover", persistence=VOLUMES)
    cache.resync_under_load()
    primary, replica = cache.roles()

    def rewrite(pod: str) -> None:
        with suppress(direct.CommandRejectedError):  # One may be running already.
            cache.command(pod, "BGREWRITEAOF")

    def base(pod: str) -> str:
        return cache.info(pod)["aof_base_size"]

    def rewritten(pod: str, old_base: str) -> bool:
        if base(pod) == old_base:
            rewrite(pod)
        return base(pod) != old_base

    # The full sync may already have ended a child.
    ended = cache.metric(primary, "children_ended_total")
    with cache.under_load() as flood:
        cache.command(primary, "CONFIG SET rdb-key-save-delay 1000000")
        rewrite(primary)
        eventually(
            "the child is ended",
            lambda: cache.metric(primary, "children_ended_total") > ended,
            timeout_s=TIMEOUT_S,
            pause_s=2,
        )
        cache.command(primary, "CONFIG SET rdb-key-save-delay 0")
        for pod in (primary, replica):
            eventually(f"{pod} has rewritten its AOF", partial(rewritten, pod, base(pod)), timeout_s=TIMEOUT_S)
    assert (cache.roles()[0], flood.errors) == (primary, {})
    assert flood.gap_s < MAX_WAIT_S + MAX_GAP_S
    assert primary in cache.events("ChildProcessEnded")
    assert 0.5 * 256 * MIB < cache.metric(primary, "memory_usage_bytes") < 256 * MIB
    assert cache.metric(primary, "memory_limit_bytes") == 256 * MIB
    assert "username\n_" not in cache.command(primary, "ACL LOG")


def test_greedy_clients_and_fragmentation(sandbox: Sandbox) -> None:
    """With the default `maxmemory`, this fragmentation would fit into the limit."""
    cache = deploy_full_cache(sandbox, "replica", config={"maxmemory-policy": "allkeys-lru", "maxmemory": "179mb"})
    cache.fill()
    primary, replica = cache.roles()
    stack = cache.instance.stack

    def script(body: str) -> str:
        return cache.command(primary, f'EVAL "{body}" 0')

    def make_room() -> None:
        script("for _ = 1, 50000 do server.call('del', server.call('randomkey')) end")

    # A client that reads no replies.
    make_room()
    script("for _ = 1, 1000 do server.call('rpush', 'list', string.rep('x', 1000)) end")
    time.sleep(2)  # The agent lends the free memory to the clients.
    before = cache.info(primary)
    with unread(cache, primary, *["LRANGE list 0 -1"] * 400):

        def disconnects() -> int:
            info = cache.info(primary)
            return int(info["evicted_clients"]) + int(info["client_output_buffer_limit_disconnections"])

        eventually("the client is disconnected", lambda: disconnects() == 1, timeout_s=TIMEOUT_S)
    assert cache.info(primary)["evicted_keys"] == before["evicted_keys"]

    # The largest value that the documentation promises, and a string that would exceed the limit.
    with direct.connect(cache.instance.pods()[primary]) as server:
        value = "v" * (256 * MIB * LARGEST_VALUE_PERCENT // 100)
        assert server.execute("SET", "large", value) == "OK\n"
        assert server.execute("GET", "large") == f"{value}\n"
        with pytest.raises(direct.CommandRejectedError, match="proto-max-bulk-len"):
            server.execute("SETRANGE", "large", str(300 * MIB), "x")
    assert cache.info(primary)["sync_full"] == before["sync_full"]

    # Small values of which a few remain on every page, followed by larger ones.
    cache.command(primary, "FLUSHALL SYNC")
    for first in range(0, 600_000, 20_000):
        script(f"for n = {first}, {first + 19_999} do server.call('set', n, string.rep('x', 200)) end")
    for first in range(0, 600_000, 20_000):
        script(f"for n = {first}, {first + 19_999} do if n % 8 > 0 then server.call('del', n) end end")
    with cache.instance.client.flooding(cache.instance.endpoints[0], 5000):
        default = int(before["maxmemory"])
        eventually("maxmemory is lowered", lambda: primary in cache.events("MaxmemoryLowered"), timeout_s=TIMEOUT_S)
        assert stack.up("--expect-no-changes").changes() == {}
    assert cache.info(primary)["run_id"] == before["run_id"]
    cache.command(primary, "FLUSHALL SYNC")
    eventually("maxmemory is restored", lambda: int(cache.info(primary)["maxmemory"]) == default, timeout_s=TIMEOUT_S)

    # Large values in a cache that is full of small ones, whose eviction frees no page for a long time.
    overwrite = "for _ = 1, 5000 do server.call('set', math.random(220000), string.rep('x', 1000)) end"
    for seed in range(90):
        script(f"math.randomseed({seed}) {overwrite}")
    with direct.connect(cache.instance.pods()[primary]) as server:
        for number in range(1500):
            server.execute("SET", f"large{number}", "v" * 200_000)
    assert cache.restarts() == 0
    cache.command(primary, "FLUSHALL SYNC")
    eventually("maxmemory is restored", lambda: int(cache.info(primary)["maxmemory"]) == default, timeout_s=TIMEOUT_S)

    # No directive bounds a script. It costs its own server, and the replica has the data.
    cache.fill()
    assert cache.roles() == (primary, replica)
    restarts = cache.restarts()
    with unread(cache, primary, """EVAL "local t = {} for n = 1, 1e6 do t[n] = string.rep('x', 1e5) .. n end" 0"""):
        eventually("the primary is OOM-killed", lambda: cache.restarts() > restarts, timeout_s=TIMEOUT_S)
    assert cache.roles() == (replica, primary)
    assert min(int(cache.command(pod, "DBSIZE")) for pod in (primary, replica)) > MIN_KEYS


def test_status_and_preview_warn_of_a_long_stall(sandbox: Sandbox) -> None:
    config = {"maxmemory-policy": "allkeys-lru", "maxmemory": "722mb"}
    # The estimate is only for a server that forks.
    cache = deploy_full_cache(sandbox, "replica", version="9.1", resources={"limits": {"memory": "1Gi"}}, config=config)
    stack, name, (primary, _) = cache.instance.stack, cache.instance.name, cache.roles()
    for first in range(0, 4600, 100):
        script = f"for n = {first}, {first + 99} do server.call('set', n, string.rep('x', 1e5)) end"
        cache.command(primary, f'EVAL "{script}" 0')
    stack.merge(name, restart="again")
    warning = "would stall its writes for about"
    assert warning not in str(status(stack, name)["conditions"]) + stack.run("preview").output, "nothing writes"
    with cache.instance.client.flooding(cache.instance.endpoints[0], 10_000):
        for output in (str(status(stack, name)["conditions"]), stack.run("preview").output):
            assert warning in output
            assert "`config.maxmemory` to 722mb" in output
