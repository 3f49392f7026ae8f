"""Health checks of Node objects, and parsing of DNS responses."""

import struct
from typing import Any

import pytest

from local.cluster.dns_probe import encode_query, parse_address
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


def _response(query: bytes, *, code: int = 0, records: tuple[bytes, ...] = ()) -> bytes:
    return query[:2] + struct.pack("!5H", 0x8180 | code, 1, len(records), 0, 0) + query[12:] + b"".join(records)


def _record(kind: int, data: bytes, name: bytes = b"\xc0\x0c") -> bytes:
    return name + struct.pack("!2HIH", kind, 1, 30, len(data)) + data


def test_first_a_record_is_returned() -> None:
    query = encode_query("kubernetes.default.svc", 7)
    alias = _record(5, b"\x01a\x00")
    assert parse_address(_response(query, records=(alias, _record(1, bytes([10, 96, 0, 1])))), query) == "10.96.0.1"
    uncompressed = _record(1, bytes([10, 96, 0, 2]), name=b"\x03abc\x00")
    assert parse_address(_response(query, records=(uncompressed,)), query) == "10.96.0.2"


def test_response_without_an_a_record_returns_none() -> None:
    query = encode_query("nowhere", 7)
    assert parse_address(_response(query, code=3), query) is None
    assert parse_address(_response(query), query) is None
