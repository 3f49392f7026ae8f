"""`pulumi preview`: the planned slot layout of a new cluster, and spec changes that must not replace resources."""

import re
from typing import Any

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

pytestmark = pytest.mark.xdist_group("preview")

LAYOUT = {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}


def test_first_preview_shows_layout_and_creates_nothing(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack()
    preview = stack.run("preview", "--diff")
    for shard, slots in LAYOUT.items():
        assert f'{shard}: "{slots}"' in preview.output
    assert kube.namespace(sandbox.namespace) is None
    assert stack.resources() == []


def test_preview_plans_128_shards(sandbox: Sandbox) -> None:
    stack = sandbox.stack(config=small(shards=128, replicas=0))
    preview = stack.run("preview", "--diff", timeout_s=300)
    assert sum(name.startswith("StatefulSet ") for name in preview.log.operations()) == 128
    for shard in range(128):
        assert f's{shard}: "{128 * shard}-{128 * shard + 127}"' in re.sub(r"s(\d+) +:", r"s\1:", preview.output)


# Changes are combined to save time: if the combination replaces nothing, neither does any single change.
CHANGES: dict[str, dict[str, Any]] = {
    "many settings": {
        "replicas": 2,
        "image": "valkey/valkey:9.1.3",
        "config": {"maxmemory-policy": "allkeys-lru"},
        "resources": {"requests": {"cpu": "20m", "memory": "48Mi"}, "limits": {"memory": "96Mi"}},
        "slots": {0: "0-5460", 1: "5461-10921", 2: "10922-16383"},
        "timeoutSeconds": 900,
    },
    "user-provided password": {"auth": {"passwordSecret": {"name": "mine", "key": "password"}}},
}


@pytest.mark.parametrize("change", CHANGES)
def test_changing_settings_replaces_nothing(formed: FormedCluster, kube: Kube, change: str) -> None:
    namespace = formed.sandbox.namespace
    if change == "user-provided password" and kube.get("secrets", namespace, "mine") is None:
        generated = kube.get("secrets", namespace, f"{INSTANCE}-auth")
        assert generated is not None
        kube.create("secrets", namespace, {"metadata": {"name": "mine"}, "data": generated["data"]})
    formed.stack.configure({INSTANCE: small(**CHANGES[change])})
    try:
        preview = formed.stack.run("preview", expect=None)
    finally:
        formed.stack.configure({INSTANCE: small()})
    operations = preview.log.operations()
    assert f"SlotAssignment {INSTANCE}" in operations, preview.output
    assert preview.code == 0, preview.output
    forbidden = {name: op for name, op in operations.items() if "replace" in op or "delete" in op}
    if change == "user-provided password":
        # The generated password is no longer needed. Pulumi deletes it after all other updates.
        forbidden = {name: op for name, op in forbidden.items() if not name.startswith("Password ")}
    assert forbidden == {}
    assert preview.changes() != {}
