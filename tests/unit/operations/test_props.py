"""Tests of parsing resource properties into typed inputs, and of change detection."""

from typing import Any

import pytest
from pulumi.runtime import rpc

from valkeyctl.dataplane.model import Migration
from valkeyctl.operations.props import changed, instance_ref_of, parse_inputs

PROPS: dict[str, Any] = {
    "namespace": "valkey",
    "instance": "sessions",
    "owner": "o/p/s/sessions",
    "context": None,
    "kubeconfig": "apiVersion: v1\nusers: [{user: {token: very-secret}}]\n",
    "transport": "direct",
    "shards": 3.0,
    "replicas": 1.0,
    "layout": {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"},
    "port": 6379.0,
    "timeout_s": 90.0,
    "node_timeout_ms": 5000.0,
    "credentials": {"user": None, "secretName": "sessions-auth", "key": "password"},
}


def test_missing_properties_get_defaults() -> None:
    inputs = parse_inputs({k: PROPS[k] for k in ("shards", "replicas", "layout")})
    assert (inputs.port, inputs.timeout_s, inputs.credentials) == (6379, 600.0, None)
    assert not inputs.spread_primaries
    assert not inputs.prefer_ordinal_zero
    assert inputs.spec.node_timeout_ms is None, "the node timeout of running servers must not be changed"
    assert instance_ref_of({}).transport == "portForward"


def test_migration_options_are_parsed() -> None:
    options = {"max_parallel": 2.0, "method": "keys", "pipeline": 50.0}
    assert parse_inputs({**PROPS, "migration": options}).migration == Migration(2, "keys", 50)


def test_kubeconfig_is_hidden_in_str_and_repr() -> None:
    inputs = parse_inputs(PROPS)
    assert inputs.ref.kubeconfig is not None
    assert "very-secret" not in f"{inputs}{inputs!r}{inputs.ref}"


@pytest.mark.parametrize(
    ("old", "new", "differs"),
    [
        (3, 3.0, False),
        (None, None, False),
        ({"a": 1, "b": None}, {"a": 1.0}, False),
        ([1, {"x": None}], [1.0, {}], False),
        (3, 4.0, True),
        (None, {"0": "0-1"}, True),
        ("a", rpc.UNKNOWN, True),
        ({"a": ["x"]}, {"a": [rpc.UNKNOWN]}, True),
    ],
)
def test_changed_compares_normalized_values(old: object, new: object, differs: bool) -> None:  # noqa: FBT001 - a table
    assert bool(changed({"key": old}, {"key": new}, ["key"])) is differs
