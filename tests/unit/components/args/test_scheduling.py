"""Tests of the scheduling and image pull settings, which apply to all Pods of an instance."""

from typing import Any

import pulumi
import pytest

from components import SentinelArgs, ValkeySentinel, create_instance
from components.args.defaults import INSTANCE_MODELS, to_args
from tests.unit.components.recording import Program, record

SCHEDULING = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [
        {"key": "dedicated", "value": "valkey", "effect": "NoExecute", "tolerationSeconds": 30},
        {"operator": "Exists"},
    ],
    "priorityClassName": "databases",
    "imagePullSecrets": ["registry"],
}
POD_FIELDS = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [
        {"key": "dedicated", "operator": "Equal", "value": "valkey", "effect": "NoExecute", "tolerationSeconds": 30},
        {"operator": "Exists"},
    ],
    "priorityClassName": "databases",
    "imagePullSecrets": [{"name": "registry"}],
}


def program(architecture: str, **config: Any) -> Program:
    instance = INSTANCE_MODELS[architecture].model_validate({"architecture": architecture, **config})
    return record(lambda: dict(create_instance("sessions", to_args(instance)).summary))


def placements(result: Program) -> dict[str, dict[str, Any]]:
    """Return the scheduling fields of each StatefulSet's Pod template."""
    specs = {one.name: one.inputs["spec"]["template"]["spec"] for one in result.of("StatefulSet")}
    return {name: {key: spec[key] for key in POD_FIELDS if key in spec} for name, spec in specs.items()}


@pytest.mark.parametrize("architecture", INSTANCE_MODELS)
def test_scheduling_applies_to_all_pods_and_is_absent_by_default(architecture: str) -> None:
    before, after = program(architecture), program(architecture, **SCHEDULING)
    assert all(one == {} for one in placements(before).values())
    assert all(one == POD_FIELDS for one in placements(after).values())
    assert ("sessions-sentinel" in placements(after)) == (architecture == "failover")
    revisions = [one["Preflight sessions"].inputs["workload_revision"] for one in (before, after)]
    assert revisions[0] != revisions[1], "the preview needs a new revision to list the Pods to replace"


def test_sentinels_can_override_scheduling() -> None:
    result = placements(program("failover", **SCHEDULING, sentinel={"nodeSelector": {}, "priorityClassName": "voters"}))
    assert result["sessions-s0"] == POD_FIELDS
    rest = {key: POD_FIELDS[key] for key in ("tolerations", "imagePullSecrets")}
    assert result["sessions-sentinel"] == {**rest, "priorityClassName": "voters"}


def test_standalone_sentinel_set_accepts_scheduling() -> None:
    def run() -> dict[str, pulumi.Output[Any]]:
        return dict(ValkeySentinel("shared", SentinelArgs.model_validate(SCHEDULING)).summary)

    assert placements(record(run)) == {"shared-sentinel": POD_FIELDS}


def test_dry_run_pod_gets_same_placement() -> None:
    placement = program("replica", **SCHEDULING, config={"hz": 20})["Preflight sessions"].inputs["dry_run_placement"]
    first = {"key": "dedicated", "operator": "Equal", "value": "valkey", "effect": "NoExecute"}
    # The priority class is omitted, so that the dry run preempts no Pod.
    assert placement == {
        "nodeSelector": POD_FIELDS["nodeSelector"],
        "tolerations": [first, {"operator": "Exists"}],
        "imagePullSecrets": POD_FIELDS["imagePullSecrets"],
    }
    assert "dry_run_placement" not in program("replica", config={"hz": 20})["Preflight sessions"].inputs
