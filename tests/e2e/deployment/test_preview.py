"""What `preview` says: the planned layout before anything exists, and the effect of changing one setting."""

import re
from typing import Any

import pytest

from tests.e2e.conftest import Formed
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

pytestmark = pytest.mark.xdist_group("preview")

LAYOUT = {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}


def test_preview_of_an_empty_stack_names_the_layout_and_writes_nothing(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack()
    seen = stack.run("preview", "--diff")
    for shard, slots in LAYOUT.items():
        assert f'{shard}: "{slots}"' in seen.output
    assert kube.namespace(sandbox.namespace) is None
    assert stack.resources() == []


def test_the_largest_cluster_is_planned(sandbox: Sandbox) -> None:
    stack = sandbox.stack(config=small(shards=128, replicas=0))
    seen = stack.run("preview", "--diff", timeout_s=300)
    assert sum(name.startswith("StatefulSet ") for name in seen.log.operations()) == 128
    for shard in range(128):
        assert f's{shard}: "{128 * shard}-{128 * shard + 127}"' in re.sub(r"s(\d+) +:", r"s\1:", seen.output)


#: Nothing is replaced for all of them together, and so for none of them.
CHANGES: dict[str, dict[str, Any]] = {
    "many settings": {
        "replicas": 2,
        "image": "valkey/valkey:9.1.3",
        "config": {"maxmemory-policy": "allkeys-lru"},
        "resources": {"requests": {"cpu": "20m", "memory": "48Mi"}, "limits": {"memory": "96Mi"}},
        "slots": {0: "0-5460", 1: "5461-10921", 2: "10922-16383"},
        "timeoutSeconds": 900,
    },
    "a password of one's own": {"auth": {"passwordSecret": {"name": "mine", "key": "password"}}},
}


@pytest.mark.parametrize("change", CHANGES)
def test_changing_settings_replaces_nothing(formed: Formed, kube: Kube, change: str) -> None:
    namespace = formed.sandbox.namespace
    if change == "a password of one's own" and kube.get("secrets", namespace, "mine") is None:
        present = kube.get("secrets", namespace, f"{INSTANCE}-auth")
        assert present is not None
        kube.create("secrets", namespace, {"metadata": {"name": "mine"}, "data": present["data"]})
    formed.stack.configure({INSTANCE: small(**CHANGES[change])})
    try:
        seen = formed.stack.run("preview", expect=None)
    finally:
        formed.stack.configure({INSTANCE: small()})
    operations = seen.log.operations()
    assert f"SlotAssignment {INSTANCE}" in operations, seen.output
    assert seen.code == 0, seen.output
    forbidden = {name: op for name, op in operations.items() if "replace" in op or "delete" in op}
    if change == "a password of one's own":
        # The generated one is no longer declared; it leaves only after everything else was updated.
        forbidden = {name: op for name, op in forbidden.items() if not name.startswith("Password ")}
    assert forbidden == {}
    assert seen.changes() != {}
