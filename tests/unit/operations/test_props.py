"""Tests of parsing resource properties into typed inputs, and of change detection."""

from typing import Any

import pytest
from pulumi.runtime import rpc

from valkeyctl.dataplane.model import Migration
from valkeyctl.operations.props import changed, instance_ref_of, is_unknown, parse_inputs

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


def test_floats_are_converted_to_integers() -> None:
    inputs = parse_inputs(PROPS)
    assert (inputs.shards, inputs.replicas, inputs.port) == (3, 1, 6379)
    assert isinstance(inputs.shards, int)
    assert [len(slots) for slots in inputs.layout] == [5461, 5461, 5462]
    assert not inputs.spec.explicit
    assert inputs.timeout_s == 90.0
    assert inputs.spec.node_timeout_ms == 5000
    assert isinstance(inputs.spec.node_timeout_ms, int)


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


def test_only_listed_keys_are_compared() -> None:
    assert changed({"phase": "Ready", "shards": 3}, {"shards": 3.0}, ["shards"]) == []


def test_unknown_is_found_at_any_depth() -> None:
    assert is_unknown({"a": [{"b": rpc.UNKNOWN}]})
    assert not is_unknown({"a": [{"b": "known", "c": None}]})
