"""Tests of the typed record of `Preflight`'s properties."""

from dataclasses import fields

import pytest

from tests.unit.components.test_backup import declare
from valkeyctl.kube.labels import WorkloadKind
from valkeyctl.kube.records.storage import NO_STORAGE, Storage
from valkeyctl.operations.change import PreflightInputs, parse_preflight
from valkeyctl.operations.props import UNKNOWN
from valkeyctl.providers.preflight import PreflightArgs, ServerInputs, TopologyInputs


def test_every_argument_has_a_field() -> None:
    """`decode` ignores a property that has none."""
    arguments = {one.name for record in (PreflightArgs, ServerInputs, TopologyInputs) for one in fields(record)}
    assert arguments - {one.name for one in fields(PreflightInputs)} == {"sentinel_start"}


@pytest.mark.parametrize(
    ("value", "expected"), [(None, None), (False, NO_STORAGE), ({"size": "1Gi"}, Storage("1Gi"))], ids=str
)
def test_sentinels_without_volumes_differ_from_no_sentinels(value: object, expected: Storage | None) -> None:
    assert parse_preflight({"sentinel_storage": value}).sentinel_storage == expected


def test_any_property_may_be_unknown() -> None:
    inputs = declare("cluster", workloadType="Deployment")["Preflight sessions"].inputs
    inputs["objects"] = [{**item, "name": UNKNOWN} for item in inputs["objects"]]
    for key in inputs.keys() - {"objects"}:
        parsed = parse_preflight({**inputs, key: UNKNOWN})
        assert parsed.unknown == {key, "objects"}
        assert parsed.workload_kind is WorkloadKind.DEPLOYMENT
