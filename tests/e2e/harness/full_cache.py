"""An instance of any topology with the default memory limit and a full cache, and its faults under load."""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from tests.e2e.harness import probe, replication
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.environment import VERSION
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.replication import RECOVERY_TIMEOUT_S, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.harness.scraping import AGENT_PORT, Scraper
from tests.e2e.harness.writer import Flood
from valkey_components.config.versions import has_reliable_forkless, image_of
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget

CLUSTER = "cluster"
#: More values of 1 kB than fit into the default limit of 256Mi, and a number that remains after eviction.
VALUES, MIN_KEYS = 160_000, 80_000
WRITES_PER_S = 5000
#: The longest write gap if the memory guard does not wait for a fork, on a busy machine.
MAX_GAP_S = 2.5
MAXMEMORY = MemoryBudget(256 * MIB).maxmemory
IS_FORKLESS = has_reliable_forkless(image_of(VERSION))
#: The `config` of a cache whose full syncs fork in any version, for the tests that wait for a slow fork to be ended.
FORKING_CACHE = {"maxmemory-policy": "allkeys-lru"}
if IS_FORKLESS:
    FORKING_CACHE["forkless-policy"] = "require-fork"
#: The same `maxmemory` with Valkey's own buffer limits, and a limit at which the memory guard never acts.
AMPLE_MEMORY = {
    "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "4Gi"}},
    "config": {
        "maxmemory-policy": "allkeys-lru",
        "maxmemory": MAXMEMORY,
        "maxmemory-clients": 0,
        "client-output-buffer-limit": "normal 0 0 0 replica 256mb 64mb 60",
    },
}


@dataclass(frozen=True)
class FullCache:
    """One primary and its replicas, by default one, under `allkeys-lru`."""

    instance: Cluster | ReplicationGroup

    def info(self, pod: str) -> dict[str, str]:
        """Return the fields of a server's `INFO`."""
        return probe.parse_info(self.command(pod, "INFO"))

    def command(self, pod: str, text: str) -> str:
        """Send a command to a server, and return the reply."""
        return probe.command(self.instance.kube, self.instance.stack.namespace, pod, text)

    def events(self, reason: str) -> set[str]:
        """Return the Pods that have an Event with this reason."""
        found = self.instance.kube.items("events", self.instance.stack.namespace)
        return {event["involvedObject"]["name"] for event in found if event.get("reason") == reason}

    def metric(self, pod: str, name: str) -> float:
        """Return the value of the agent's metric `valkey_agent_<name>`."""
        scraper = Scraper(self.instance.kube, self.instance.stack.namespace, self.instance.client.name)
        return scraper.scrape(self.instance.pods()[pod], AGENT_PORT).value(f"valkey_agent_{name}")

    def roles(self) -> tuple[str, str]:
        """Wait until the instance is Ready, and return the Pods of the primary and a replica."""
        self.instance.healed()
        primary, replica, *_ = sorted(self.instance.pods(), key=lambda pod: self.info(pod)["role"])
        return primary, replica

    def fill(self) -> Flood:
        """Write until the cache is full."""
        return self.instance.client.flood(self.instance.endpoints[0], VALUES)

    def restarts(self) -> int:
        """Return how often the containers of the current Pods have restarted."""
        statuses = (pod["status"] for pod in self.instance.pods().values())
        kinds = ("initContainerStatuses", "containerStatuses")
        return sum(each["restartCount"] for status in statuses for kind in kinds for each in status.get(kind, []))

    @contextmanager
    def under_load(self, rate: float = WRITES_PER_S) -> Generator[Flood]:
        """Write new keys during the block. Assert afterwards that nothing restarted, and that all copies are full."""
        restarts = self.restarts()
        with self.instance.client.flooding(self.instance.endpoints[0], rate) as flood:
            yield flood
            self.roles()
        assert self.restarts() <= restarts
        for pod in self.instance.pods():
            assert int(self.command(pod, "DBSIZE")) > MIN_KEYS, pod

    def replace(self, pod: str) -> None:
        """Delete a Pod, and wait until it has been recreated."""
        instance = self.instance
        uid = instance.pods()[pod]["metadata"]["uid"]
        instance.kube.delete("pods", instance.stack.namespace, pod)
        eventually(
            f"{pod} is replaced",
            lambda: pod in (pods := instance.pods()) and pods[pod]["metadata"]["uid"] != uid,
            timeout_s=RECOVERY_TIMEOUT_S,
        )

    def resync_under_load(self) -> None:
        """Delete the replica's Pod under load. Assert that the same primary process serves its full sync."""
        primary, replica = self.roles()
        before = self.info(primary)
        with self.under_load() as flood:
            self.replace(replica)
        after = self.info(primary)
        assert (after["run_id"], after["role"]) == (before["run_id"], "master")
        assert int(after["sync_full"]) > int(before["sync_full"])
        assert flood.errors == {}


def deploy_full_cache(sandbox: Sandbox, architecture: str, **changes: Any) -> FullCache:
    """Deploy an instance as `deploy_cache` does, and fill it."""
    cache = deploy_cache(sandbox, architecture, **changes)
    cache.fill()
    return cache


def deploy_cache(sandbox: Sandbox, architecture: str, **changes: Any) -> FullCache:
    """Deploy an empty instance in a stack of its own. `changes` override top-level keys."""
    spec = tiny() if architecture == CLUSTER else replication.small(architecture, replicas=1)
    del spec["resources"]
    stack = sandbox.stack(config={**spec, "config": {"maxmemory-policy": "allkeys-lru"}, **changes})
    stack.up()
    return FullCache(
        Cluster(sandbox.kube, stack, sandbox.client(stack))
        if architecture == CLUSTER
        else replication.wrap_deployed(sandbox, stack, architecture, replicas=changes.get("replicas", 1))
    )
