"""Tests of parsing a status ConfigMap, which agents and users can write."""

import pytest

from valkeyctl.kube.records.status import InstanceStatus, parse_status, recorded_primary


@pytest.mark.parametrize("key", ["conditions", "layout", "primaries", "done", "failureDetails", "declared", "shards"])
@pytest.mark.parametrize("text", ["null", "-1", '"x"', "[1]", "[{}]", '{"s0": 1}', "²"])
def test_a_value_of_the_wrong_shape_gets_its_default(key: str, text: str) -> None:
    status = parse_status({"metadata": {}, "data": {"phase": "Ready", "formed": "true", key: text}})
    assert status == InstanceStatus("Ready", formed=True)
    assert recorded_primary(status) is None
