"""Which nodes Pods run on, and how their images are pulled: said once, it holds for all Pods of an instance."""

from typing import Any

import pulumi
import pytest

from components import SentinelArgs, ValkeySentinel, create_instance
from components.args.defaults import INSTANCE_MODELS, to_args
from tests.unit.components.recording import Program, record

SAID = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [
        {"key": "dedicated", "value": "valkey", "effect": "NoExecute", "tolerationSeconds": 30},
        {"operator": "Exists"},
    ],
    "priorityClassName": "databases",
    "imagePullSecrets": ["registry"],
}
OF_PODS = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [
        {"key": "dedicated", "operator": "Equal", "value": "valkey", "effect": "NoExecute", "tolerationSeconds": 30},
        {"operator": "Exists"},
    ],
    "priorityClassName": "databases",
    "imagePullSecrets": [{"name": "registry"}],
}


def program(architecture: str, **said: Any) -> Program:
    instance = INSTANCE_MODELS[architecture].model_validate({"architecture": architecture, **said})
    return record(lambda: dict(create_instance("sessions", to_args(instance)).summary))


def placements(seen: Program) -> dict[str, dict[str, Any]]:
    """What each template says of it."""
    specs = {one.name: one.inputs["spec"]["template"]["spec"] for one in seen.of("StatefulSet")}
    return {name: {key: spec[key] for key in OF_PODS if key in spec} for name, spec in specs.items()}


@pytest.mark.parametrize("architecture", INSTANCE_MODELS)
def test_it_holds_for_all_pods_and_without_it_templates_say_nothing(architecture: str) -> None:
    before, after = program(architecture), program(architecture, **SAID)
    assert all(one == {} for one in placements(before).values())
    assert all(one == OF_PODS for one in placements(after).values())
    assert ("sessions-sentinel" in placements(after)) == (architecture == "failover")
    told = [one["Preflight sessions"].inputs["workload_revision"] for one in (before, after)]
    assert told[0] != told[1], "else a preview would name no Pods to replace"


def test_sentinels_may_have_their_own() -> None:
    seen = placements(program("failover", **SAID, sentinel={"nodeSelector": {}, "priorityClassName": "voters"}))
    assert seen["sessions-s0"] == OF_PODS
    rest = {key: OF_PODS[key] for key in ("tolerations", "imagePullSecrets")}
    assert seen["sessions-sentinel"] == {**rest, "priorityClassName": "voters"}


def test_so_may_a_set_by_itself() -> None:
    def run() -> dict[str, pulumi.Output[Any]]:
        return dict(ValkeySentinel("shared", SentinelArgs.model_validate(SAID)).summary)

    assert placements(record(run)) == {"shared-sentinel": OF_PODS}


def test_the_pod_that_tries_settings_goes_there_too() -> None:
    told = program("replica", **SAID, config={"hz": 20})["Preflight sessions"].inputs["dry_run_placement"]
    first = {"key": "dedicated", "operator": "Equal", "value": "valkey", "effect": "NoExecute"}
    # Nobody is driven away for it.
    assert told == {
        "nodeSelector": OF_PODS["nodeSelector"],
        "tolerations": [first, {"operator": "Exists"}],
        "imagePullSecrets": OF_PODS["imagePullSecrets"],
    }
    assert "dry_run_placement" not in program("replica", config={"hz": 20})["Preflight sessions"].inputs
