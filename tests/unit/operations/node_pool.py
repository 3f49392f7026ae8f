"""Nodes and scheduling rules for the tests of moves."""

from typing import Any

from tests.unit.kube.fake_api import FakeApi, Object

NODES = "/api/v1/nodes"
SPREAD: Object = {"topologySpreadConstraints": [{"topologyKey": "kubernetes.io/hostname"}]}


def put_node(fake: FakeApi, name: str, *, ready: bool = True, **spec: Any) -> None:
    """Store a Node with its name in the label `name`."""
    status = {"conditions": [{"type": "Ready", "status": str(ready)}]}
    fake.put(f"{NODES}/{name}", {"metadata": {"labels": {"name": name}}, "spec": spec, "status": status})
