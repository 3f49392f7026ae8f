"""Health checks of Node objects."""

from typing import Any

import pytest

from local.cluster.health import node_problems
from local.cluster.layout import Node

NODE = Node(2)


def _node_object(**changes: Any) -> dict[str, Any]:
    item: dict[str, Any] = {
        "metadata": {
            "name": "node2",
            "labels": {"topology.kubernetes.io/zone": "zone2", "kubernetes.io/hostname": "node2"},
        },
        "spec": {},
        "status": {"conditions": [{"type": "Ready", "status": "True", "message": ""}]},
    }
    return item | changes


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        (_node_object(metadata={"name": "node2", "labels": {"kubernetes.io/hostname": "node2"}}), "missing the labels"),
        (_node_object(status={"conditions": []}), "no status yet"),
        (_node_object(status={"conditions": [{"type": "Ready", "status": "Unknown", "message": "silent"}]}), "silent"),
        (_node_object(spec={"taints": [{"key": "node.kubernetes.io/unreachable"}]}), "node.kubernetes.io/unreachable"),
    ],
)
def test_unhealthy_node_is_reported_with_the_cause(item: dict[str, Any], expected: str) -> None:
    (problem,) = node_problems(NODE, item)
    assert problem.component == "node2"
    assert expected in problem.message
