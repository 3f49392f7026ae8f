"""Memory limits that are lowered in the spec, or that differ from it, in all three topologies."""

from typing import Any

import pytest

from tests.e2e.harness import dataset, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.harness.webhook import patching_pods
from tests.e2e.journeys.commands import status

MIB = 1 << 20
LIMIT = 128 * MIB
MAXMEMORY = LIMIT * 70 // 100
#: The memory that one key of `WRITE_BATCH` takes.
VALUE_BYTES, BATCH_KEYS = 20_500, 25
WRITE_BATCH = f"for i = 1, {BATCH_KEYS} do redis.call('SET', KEYS[1] .. i, string.rep('x', 20000)) end return 1"
RECOVERY_TIMEOUT_S = 90
CACHE = {"maxmemory-policy": "allkeys-lru"}


def resources(limit: str | None) -> dict[str, Any]:
    return {"requests": {"cpu": "10m", "memory": "32Mi"}, **({"limits": {"memory": limit}} if limit else {})}


def spec_of(architecture: str, **changes: Any) -> dict[str, Any]:
    """Return the spec of one primary and one replica."""
    return tiny(**changes) if architecture == "cluster" else replication.small(architecture, replicas=1, **changes)


def servers(kube: Kube, stack: Stack, instance: str) -> list[Object]:
    return kube.items("pods", stack.namespace, f"app.kubernetes.io/name=valkey,app.kubernetes.io/instance={instance}")


def write(kube: Kube, stack: Stack, instance: str, prefix: str, size: int) -> None:
    """Write new keys that take `size` bytes in total."""
    with dataset.primaries(kube, stack.namespace, instance) as (primary,):
        for number in range(size // VALUE_BYTES // BATCH_KEYS):
            primary.execute("EVAL", WRITE_BATCH, "1", f"{{{prefix}:{number}}}")
            # A burst would overflow the replica's output buffer, and cause a full sync that is not under test here.
            primary.execute("WAIT", "1", "1000")


def assert_survives_more_than_the_limit(kube: Kube, stack: Stack, instance: str) -> dict[str, Any]:
    """Write more than `LIMIT` to a cache, assert that no container has ever restarted, and return its status."""
    write(kube, stack, instance, "more", LIMIT * 3 // 2)
    for pod in servers(kube, stack, instance):
        containers = (*pod["status"]["initContainerStatuses"], *pod["status"]["containerStatuses"])
        assert not any(container["restartCount"] for container in containers), pod["metadata"]["name"]

    def settled() -> dict[str, Any] | None:
        """Return the status once no agent lowers `maxmemory` any more, as it may after such a burst."""
        report = status(stack, instance)
        return report if all(member["maxMemory"] >= MAXMEMORY for member in report["members"]) else None

    report = eventually("maxmemory has recovered", settled, timeout_s=RECOVERY_TIMEOUT_S)
    assert report["phase"] == "Ready"
    assert [(member["maxMemory"], member["memoryLimit"]) for member in report["members"]] == [(MAXMEMORY, LIMIT)] * 2
    # While `maxmemory` was lower, the cache may have evicted most of its keys.
    for member in report["members"]:
        assert member["usedMemory"] * 0.8 < member["residentMemory"] < LIMIT
    return report


def memory_reasons(report: dict[str, Any]) -> list[str]:
    types = ("MemoryAvailable", "MemoryHeadroom", "MemoryLimitAsSpecified")
    return [condition["reason"] for condition in report["conditions"] if condition["type"] in types]


@pytest.mark.parametrize(
    ("architecture", "persistent"), [("replica", True), ("failover", False), ("cluster", True)], ids=str
)
def test_lower_limit_is_refused_until_the_policy_can_evict(
    sandbox: Sandbox, kube: Kube, architecture: str, *, persistent: bool
) -> None:
    storage = {"persistence": {"size": "1Gi"}} if persistent else {}
    stack = sandbox.stack()
    stack.configure({"cache": spec_of(architecture, resources=resources("256Mi"), **storage)})
    stack.up()
    write(kube, stack, "cache", "first", 140_000_000)

    def written() -> list[object]:
        config = kube.get("configmaps", stack.namespace, "cache-config") or {}
        return [config["data"], *(item["spec"] for item in kube.items("statefulsets", stack.namespace))]

    before = written()
    stack.merge("cache", resources=resources("128Mi"))
    for refused in (stack.run("preview", expect=-1), stack.up(expect=-1)):
        assert "(`maxmemory` is about 94 MB)" in refused.output
        assert "`resources.limits.memory` to at least 256Mi" in refused.output
    assert written() == before

    stack.merge("cache", config=CACHE)
    assert "`allkeys-lru` will evict about" in stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    with dataset.primaries(kube, stack.namespace, "cache") as (primary,):
        assert int(primary.execute("DBSIZE")) * VALUE_BYTES > MAXMEMORY * 0.7
    # jemalloc adds a page to each value of this size, a fifth more, so a full cache can be near its limit.
    assert set(memory_reasons(assert_survives_more_than_the_limit(kube, stack, "cache"))) <= {"NearLimit"}


def lower_server_limit(pod: Object) -> list[Object]:
    """Return the patch that lowers a server's limit of 256Mi, as the Vertical Pod Autoscaler would."""
    return [
        {"op": "replace", "path": f"/spec/containers/{index}/resources/limits/memory", "value": "128Mi"}
        for index, container in enumerate(pod["spec"]["containers"])
        if container["name"] == "server" and container["resources"].get("limits", {}).get("memory") == "256Mi"
    ]


def test_maxmemory_follows_a_limit_from_a_webhook_or_a_limit_range(sandbox: Sandbox, kube: Kube) -> None:
    instances = {"replica": "256Mi", "cluster": "256Mi", "failover": None}
    kube.create_namespace(sandbox.namespace)
    limit_range = {
        "metadata": {"name": "defaults"},
        "spec": {"limits": [{"type": "Container", "default": {"memory": "128Mi"}}]},
    }
    kube.request("POST", f"/api/v1/namespaces/{sandbox.namespace}/limitranges", limit_range)
    stack = sandbox.stack()
    stack.configure(
        {name: spec_of(name, resources=resources(limit), config=CACHE) for name, limit in instances.items()}
    )
    with patching_pods(kube, sandbox.namespace, sandbox.folder / "webhook", lower_server_limit):
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        for name, limit in instances.items():
            report = assert_survives_more_than_the_limit(kube, stack, name)
            # The burst can fragment the heap enough for `NearLimit` too.
            assert "LowerThanSpec" in memory_reasons(report)
            assert {member["specMemoryLimit"] for member in report["members"]} == {limit and 256 * MIB}
        assert "is 128Mi, and the spec has 256Mi" in stack.valkeyctl("status", "replica", "-n", stack.namespace)
        stack.run("preview", "--expect-no-changes")
