"""A standby neither holds up the instance that it replicates, nor is OOM-killed by it."""

import re
import time
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from tests.e2e.harness import direct, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.full_cache import FORKING_CACHE, MAX_GAP_S, MIN_KEYS, FullCache
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.harness.slow_link import Link
from tests.e2e.journeys.commands import status

pytestmark = pytest.mark.xdist_group("standby")

TIMEOUT_S = 180
SMALL, PERSISTENT = "small", "persistent"
Instances = dict[str, FullCache]


@pytest.fixture(scope="module")
def instances(module_sandbox: Sandbox, kube: Kube) -> Instances:
    """Deploy an empty cache with two standbys: one with half of its memory, and one with volumes."""

    def spec(limit: str, **changes: Any) -> dict[str, Any]:
        resources = {"requests": {"cpu": "100m", "memory": "32Mi"}, "limits": {"memory": limit}}
        return replication.small("replica", replicas=1, resources=resources, **changes)

    secret = {"name": f"{INSTANCE}-users", "key": "standby"}
    kube.create_namespace(module_sandbox.namespace)
    kube.create(
        "secrets", module_sandbox.namespace, {"metadata": {"name": secret["name"]}, "stringData": {"standby": "p"}}
    )
    users = [{"name": "standby", "commands": {"allow": ["info", "psync", "replconf"]}}]
    stack = module_sandbox.stack(config=spec("256Mi", users=users, config=FORKING_CACHE))
    stack.up()
    standby = {"source": {"host": f"{INSTANCE}-rw", "username": "standby", "passwordSecret": secret}}
    stack.change(SMALL, spec("128Mi", standby=standby))
    stack.change(PERSISTENT, spec("256Mi", standby=standby, persistence={"size": "2Gi"}))
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    names = (INSTANCE, SMALL, PERSISTENT)
    return {
        name: FullCache(replication.wrap_deployed(module_sandbox, stack, "replica", 1, name=name)) for name in names
    }


def source_of(standby: FullCache) -> dict[str, Any]:
    return status(standby.instance.stack, standby.instance.name)["source"]


def wait_until_current(standby: FullCache, source: FullCache) -> None:
    marker = str(time.time())
    source.command(source.roles()[0], f"SET marker {marker}")

    def has_marker() -> bool:
        with suppress(AssertionError):  # A server that is loading rejects the command.
            return all(standby.command(pod, "GET marker").strip() == marker for pod in standby.instance.pods())
        return False

    eventually("the standby has caught up", has_marker, timeout_s=TIMEOUT_S, pause_s=2)


def test_standby_stops_following_a_source_that_outgrows_it(instances: Instances) -> None:
    small = instances[SMALL]
    instances[INSTANCE].fill()
    eventually("the cause", lambda: "does not fit" in source_of(small)["problem"], timeout_s=TIMEOUT_S, pause_s=2)
    assert (small.restarts(), source_of(small)["link"]) == (0, "down")
    for pod in small.instance.pods():
        assert int(small.command(pod, "DBSIZE")) > 10_000
        assert int(small.info(pod)["used_memory_rss"]) < 128 << 20


@pytest.mark.parametrize("member", ["linked", "other"])
def test_standby_survives_a_slow_aof_rewrite_under_load(instances: Instances, member: str) -> None:
    source, standby = instances[INSTANCE], instances[PERSISTENT]
    wait_until_current(standby, source)
    pods = sorted(standby.instance.pods(), key=lambda pod: standby.info(pod)["master_host"] != "127.0.0.1")
    pod = pods[0] if member == "linked" else pods[1]
    standby.command(pod, "CONFIG SET rdb-key-save-delay 100")
    with source.under_load(7000) as flood:
        with suppress(direct.CommandRejectedError):  # A rewrite may be running already.
            standby.command(pod, "BGREWRITEAOF")
        time.sleep(25)
    standby.command(pod, "CONFIG SET rdb-key-save-delay 0")
    assert (standby.restarts(), flood.errors) == (0, {})
    assert flood.gap_s < MAX_GAP_S
    assert pod in standby.events("WritesThrottled") | standby.events("ChildProcessEnded")
    wait_until_current(standby, source)
    assert standby.restarts() == 0
    assert min(int(standby.command(pod, "DBSIZE")) for pod in pods) > MIN_KEYS


def test_slow_standby_stalls_its_source_only_briefly(instances: Instances) -> None:
    source = instances[INSTANCE]
    primary, attempts = source.roles()[0], 0
    stalled_s = source.metric(primary, "write_throttle_seconds_total")
    with source.under_load(3000) as flood:
        deadline = time.monotonic() + 90
        while time.monotonic() < deadline:
            attempts += 1
            with direct.connect(source.instance.pods()[primary]) as standby, suppress(ConnectionResetError):
                standby.send("PSYNC ? -1")
                while time.monotonic() < deadline and (received := len(standby.stream.recv(1 << 16))):
                    time.sleep(received / 2e6)
    stalled_s = source.metric(primary, "write_throttle_seconds_total") - stalled_s
    conditions = str(status(source.instance.stack, INSTANCE)["conditions"])
    print(attempts, flood, stalled_s, conditions)  # noqa: T201 - `-rP` shows it
    assert (attempts > 2, flood.errors) == (True, {})
    assert flood.gap_s < MAX_GAP_S
    assert stalled_s == 0, "the sync was too slow for writes to wait"
    assert "FullSyncDelayed" in conditions
    assert re.search(r"needs a memory limit of about \d+Mi", conditions)


def test_failed_standby_gets_no_more_waits_and_still_syncs_on_a_fast_link(instances: Instances) -> None:
    source, standby = instances[INSTANCE], instances[PERSISTENT]
    primary = source.roles()[0]
    servers = direct.processes(direct.SERVER)
    links = [Link(servers[pod["metadata"]["uid"]]) for pod in standby.instance.pods().values()]
    ended = source.metric(primary, "children_ended_total")

    def await_failures(count: int) -> None:
        eventually(
            f"{count} syncs have failed",
            lambda: source.metric(primary, "children_ended_total") >= ended + count,
            timeout_s=TIMEOUT_S,
            pause_s=1,
        )

    def is_linked() -> bool:
        return all(standby.info(pod)["master_link_status"] == "up" for pod in standby.instance.pods())

    with ExitStack() as slowness:
        for link in links:
            link.limit(2_000_000)
            slowness.callback(link.restore)
        source.fill()  # This overruns the standby's buffer, so that it needs a full sync.
        with source.under_load(3000) as flood:
            await_failures(2)
            stalled_s = source.metric(primary, "write_throttle_seconds_total")
            # At this speed, memory runs short less than 10 s before the end, so writes would wait for a first sync.
            for link in links:
                link.limit(9_000_000)
            await_failures(4)
            slowness.close()
            # The cache would evict the marker of `wait_until_current` before the standby's next attempt.
            eventually("the standby has synced", is_linked, timeout_s=TIMEOUT_S, pause_s=2)
    wait_until_current(standby, source)
    print(flood, stalled_s)  # noqa: T201 - `-rP` shows it
    assert source.metric(primary, "write_throttle_seconds_total") == stalled_s
    assert flood.errors == {}
