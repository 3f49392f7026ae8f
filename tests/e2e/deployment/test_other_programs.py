"""The components as an installed package in another Pulumi program: a custom provider and shared Sentinels."""

import json
from pathlib import Path
from typing import Any

import yaml

from tests.e2e.harness import pod_processes, probe, replication_probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox

PROGRAM = '''
"""A third-party program that has its own package named `components`."""

import json

import pulumi
import pulumi_kubernetes as kubernetes
from components import NAME
from valkey_components import ClusterArgs, ValkeyCluster

config = pulumi.Config("other")
place = config.require("namespace")
provider = kubernetes.Provider("mine", context=config.require("context"), kubeconfig=config.get("kubeconfig"))
by_provider = pulumi.ResourceOptions(provider=provider)
namespace = kubernetes.core.v1.Namespace("place", metadata={"name": place}, opts=by_provider)
args = ClusterArgs(namespace=place, **json.loads(config.require("cluster")))
cluster = ValkeyCluster(NAME, args, pulumi.ResourceOptions(providers=[provider], depends_on=[namespace]))
pulumi.export("cluster", cluster.summary)
'''
SHARED_SENTINELS_PROGRAM = '''
"""Two instances that share one set of Sentinels."""

import pulumi
import pulumi_kubernetes as kubernetes
from valkey_components import Amounts, FailoverArgs, Resources, Sentinel, SentinelArgs, SentinelReference
from valkey_components import SentinelResources, ValkeyFailover, ValkeySentinel

place = pulumi.Config("other").require("namespace")
namespace = kubernetes.core.v1.Namespace("place", metadata={"name": place})
light = {"requests": Amounts(cpu="10m", memory="32Mi"), "limits": Amounts(memory="64Mi")}
after = pulumi.ResourceOptions(depends_on=[namespace])
watch = ValkeySentinel("watch", SentinelArgs(namespace=place, resources=SentinelResources(**light)), after)
sentinel = Sentinel(reference=SentinelReference(name="watch"), down_after_ms=2000)
for name in ("orders", "carts"):
    args = FailoverArgs(namespace=place, replicas=1, resources=Resources(**light), sentinel=sentinel)
    made = ValkeyFailover(name, args, pulumi.ResourceOptions(depends_on=[watch]))
    pulumi.export(name, made.summary)
'''
CLUSTER: dict[str, Any] = {
    "shards": 1,
    "allow_few_shards": True,
    "replicas": 1,
    "version": "8.1",
    "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}},
}
CHANGES: dict[str, Any] = {
    "replicas": 2,
    "version": "9.1",
    "config": {"maxmemory-policy": "allkeys-lru"},
    "timeout_s": 900,
}


def _configure(stack: Stack, **changes: Any) -> None:
    values = {"context": "valkey-local", "namespace": stack.namespace, "cluster": json.dumps({**CLUSTER, **changes})}
    document = yaml.safe_load(stack.config_file.read_text())
    document["config"] = {f"other:{key}": value for key, value in values.items()}
    stack.config_file.write_text(yaml.safe_dump(document))


def test_installed_component_works_in_another_program(sandbox: Sandbox, kube: Kube, installed: Path) -> None:
    stack = sandbox.stack(main=PROGRAM, site=installed)
    _configure(stack)
    stack.up()
    probe.assert_ready(kube, sandbox.namespace, "cache", shards=1)
    stack.up("--expect-no-changes")
    output = stack.outputs()["cluster"]
    assert output["phase"] == "Ready"
    owner = kube.get("statefulsets", sandbox.namespace, "cache-s0")
    assert owner is not None
    assert owner["metadata"]["annotations"]["valkeyctl/owner"] == "organization/other/test/cache"

    _configure(stack, **CHANGES)
    preview = stack.run("preview")
    operations = preview.log.operations()
    assert "SlotAssignment cache" in operations
    assert [name for name, op in operations.items() if "replace" in op or "delete" in op] == []
    assert preview.changes() != {}

    _configure(stack)
    stack.destroy()
    assert stack.resources() == []


def test_shared_sentinels_fail_over_each_instance(sandbox: Sandbox, kube: Kube, installed: Path) -> None:
    stack = sandbox.stack(main=SHARED_SENTINELS_PROGRAM, site=installed)
    _configure(stack)
    stack.up()
    for name in ("orders", "carts"):
        old_primary = replication_probe.assert_ready(kube, sandbox.namespace, name, replicas=1).primary.pod
        pod_processes.one(sandbox.namespace, old_primary, pod_processes.SERVER).kill()
        replication_probe.wait_for_failover(kube, sandbox.namespace, name, old_primary)
    stack.destroy()
    assert stack.resources() == []
