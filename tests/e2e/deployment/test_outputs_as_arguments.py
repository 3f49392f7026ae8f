"""Outputs as component arguments: unknown values for a running instance."""

import json
from pathlib import Path
from typing import Any

from tests.e2e.harness import replication_probe
from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import CONTEXT, Result
from tests.e2e.harness.sandbox import Sandbox

STORAGE_CLASS = "local-path"
UNKNOWN_VALUES_PROGRAM = '''
"""An instance whose arguments are unknown in every preview that replaces the ConfigMap `source`."""

import json
import os

import pulumi
import pulumi_kubernetes as kubernetes
from valkey_components import ValkeyFailover

values = json.loads(os.environ["VALUES"])
namespace = kubernetes.core.v1.Namespace("place", metadata={"name": values["namespace"]})
# A change of its data makes Pulumi delete the ConfigMap before it creates the new one, because its name is fixed.
source = kubernetes.core.v1.ConfigMap(
    "source", metadata={"name": "source", "namespace": namespace.metadata.name}, data={"run": values["run"]}
)
later = {key: source.id.apply(lambda _, value=value: value) for key, value in values.items()}
light = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}}
ValkeyFailover(
    "cache",
    {
        "namespace": later["namespace"],
        "replicas": 1,
        "image": later["image"],
        "persistence": {"size": later["size"], "storage_class_name": later["class"], "reclaim_policy": "Delete"},
        "config": {"maxmemory-policy": later["policy"]},
        "auth": {"rotate": later["token"]},
        "restart": later["restart"],
        "networking": {"access": {
            "type": "NodePort", "private_nodes": True, "ip_families": later["families"], "annotations": later["notes"]
        }},
        "resources": light,
        "agent": {"image": values["agent"]},
        "exporter": {"enabled": False},
    },
)
'''
VALUES: dict[str, Any] = {
    "agent": PYTHON,
    "image": "valkey/valkey:9.1.5",
    "size": "128Mi",
    "class": STORAGE_CLASS,
    "policy": "noeviction",
    "token": "first",
    "restart": "first",
    "families": ["IPv4"],
    "notes": {"example.com/team": "shop"},
}


def test_unknown_values_replace_nothing_and_are_checked_by_up(sandbox: Sandbox, kube: Kube, installed: Path) -> None:
    namespace = sandbox.namespace
    stack = sandbox.stack(main=UNKNOWN_VALUES_PROGRAM, site=installed)
    stack.run("config", "rm-all", "valkey:instances", "valkey:kubernetes")
    stack.run("config", "set", "kubernetes:context", CONTEXT)

    def use(run: str, **changes: Any) -> None:
        stack.env["VALUES"] = json.dumps({**VALUES, "namespace": namespace, "run": run, **changes})

    def objects() -> dict[str, Any]:
        """Return the UID, and the desired state, of each object that a wrong update could change."""
        kinds = ("statefulsets", "persistentvolumeclaims", "secrets", "services", "pods")
        items = [(kind, item) for kind in kinds for item in kube.items(kind, namespace)]
        found = {f"{kind}/{one['metadata']['name']}": (one["metadata"]["uid"], one.get("spec")) for kind, one in items}
        return {**found, "config": (kube.get("configmaps", namespace, "cache-config") or {})["data"]}

    def instance_changes(result: Result) -> dict[str, str]:
        return {name: operation for name, operation in result.changes().items() if name != "ConfigMap source"}

    use("first")
    stack.up()
    replication_probe.assert_ready(kube, namespace, "cache", replicas=1, sentinels=3)
    before = objects()

    use("same values")
    preview = stack.run("preview")
    assert "replace" in preview.changes()["ConfigMap source"]
    assert set(instance_changes(preview).values()) == {"update"}
    assert "StatefulSet cache-s0" in instance_changes(preview)
    assert "not known yet: namespace, image" in preview.output
    assert instance_changes(stack.up()) == {}

    # The preview of this command cannot refuse the downgrade, so the update must.
    use("unsafe change", image="valkey/valkey:8.1.13", policy="allkeys-lru", token="second")  # noqa: S106
    refused = stack.run("up", "--yes", expect=-1)
    assert "not known yet" in refused.output
    assert "cannot downgrade from Valkey 9.1" in refused.output

    use("invalid value", policy="allkeys-lur")
    invalid = stack.up(expect=-1)
    assert 'config.maxmemory-policy = "allkeys-lur"' in invalid.output
    assert "Traceback" not in invalid.output
    assert objects() == before
