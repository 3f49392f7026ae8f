"""A spec says what happens to its data: where it is stored, when it is backed up, and who can reach it."""

import ast
import json
from pathlib import Path
from typing import Any

import jsonschema
import pulumi
import pytest
import yaml

from tests.golden.render import record_config
from tests.support.markdown import code_block
from tests.support.specs import IN_MEMORY
from tests.unit.components.input_values import unknown
from tests.unit.components.recording import ARCHITECTURES, Program, declare, record
from valkey_components import ReplicaArgs, ValkeyReplica
from valkey_components.settings import parse

CHECKOUT = Path(__file__).parents[3]
SCHEMA = jsonschema.Draft202012Validator(json.loads((CHECKOUT / "docs/reference/stack-config.schema.json").read_text()))
VOLUMES = {"persistence": {"size": "1Gi"}}
CACHE = {"config": {"maxmemory-policy": "allkeys-lfu"}}
DESTINATION = {"destination": {"pvc": {"claimName": "backups"}}}


def config_of(spec: dict[str, Any], **defaults: Any) -> dict[str, Any]:
    return {"valkey:instances": {"a": spec}, "valkey:defaults": defaults}


def problems_of(spec: dict[str, Any], **defaults: Any) -> list[str]:
    return parse({key: json.dumps(value) for key, value in config_of(spec, **defaults).items()})[0]


def inputs_of(program: Program) -> dict[str, Any]:
    return {f"{one.type} {one.name}": one.inputs for one in program}


def known(value: Any) -> pulumi.Output[Any]:
    return pulumi.Output.from_input(value)


@pytest.mark.parametrize("architecture", ARCHITECTURES)
@pytest.mark.parametrize("more", [{}, {"persistence": None}, {"config": {"maxmemory-policy": "volatile-lru"}}])
def test_store_without_persistence_is_refused_with_both_choices(architecture: str, more: dict[str, Any]) -> None:
    spec = {"architecture": architecture, **more}
    (problem,) = problems_of(spec)
    first, on_volumes, in_memory = problem.splitlines()
    assert first.startswith("valkey:instances.a.persistence: is required")
    assert not SCHEMA.is_valid({"config": config_of(spec)})
    assert "survives the loss of all Pods" in on_volumes
    assert "only if a replica has it" in in_memory
    for line in (on_volumes, in_memory):
        chosen = spec | yaml.safe_load(line)
        assert problems_of(chosen) == []
        assert SCHEMA.is_valid({"config": config_of(chosen)})


@pytest.mark.parametrize(
    "spec", [CACHE, {"config": {"maxmemory-policy": "ALLKEYS-RANDOM"}}, {"workloadType": "Deployment"}]
)
def test_cache_needs_no_persistence(spec: dict[str, Any]) -> None:
    assert problems_of(spec) == problems_of({}, **spec) == problems_of(spec | IN_MEMORY) == []
    assert SCHEMA.is_valid({"config": config_of(spec)})


@pytest.mark.parametrize(
    ("spec", "defaults"),
    [({"persistence": None}, VOLUMES), ({"config": {"maxmemory-policy": "noeviction"}}, CACHE)],
)
def test_instance_that_drops_the_default_must_decide_itself(spec: dict[str, Any], defaults: dict[str, Any]) -> None:
    (problem,) = problems_of(spec, **defaults)
    assert problem.startswith("valkey:instances.a.persistence: is required")


@pytest.mark.parametrize("spec", [{"persistence": {"size": "big"}}, {"config": []}, {"workloadType": "deployment"}])
def test_mistake_in_a_deciding_key_is_the_only_error(spec: dict[str, Any]) -> None:
    (problem,) = problems_of(spec)
    assert "is required" not in problem


def test_persistence_overrides_its_default_in_both_directions() -> None:
    replica = {"architecture": "replica", "replicas": 0}
    for spec, defaults, claims in ((IN_MEMORY, VOLUMES, 0), (VOLUMES, IN_MEMORY, 1)):
        config = config_of(replica | spec, **defaults)
        assert SCHEMA.is_valid({"config": config})
        assert len(record_config(config).of("PersistentVolumeClaim")) == claims


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_adding_persistence_false_changes_no_input(architecture: str) -> None:
    """Only a cache can still omit the key. tests/golden has the objects of the other instances."""
    spec = {"architecture": architecture, **CACHE}
    assert inputs_of(record_config(config_of(spec | IN_MEMORY))) == inputs_of(record_config(config_of(spec)))


def test_sentinels_can_do_without_the_volumes_of_a_default() -> None:
    spec = {"architecture": "failover", "replicas": 0, "sentinel": IN_MEMORY, **VOLUMES}
    program = record_config(config_of(spec, sentinel=VOLUMES))
    assert [claim.name for claim in program.of("PersistentVolumeClaim")] == ["data-a-s0-0"]


@pytest.mark.parametrize("args", [None, {}, {"persistence": None}])
def test_program_without_persistence_is_refused(args: Any) -> None:
    with pytest.raises(pulumi.RunError, match="persistence: is required"):
        record(lambda: dict(ValkeyReplica("a", args).summary))
    with pytest.raises(pulumi.RunError, match='"persistence": False'):
        ReplicaArgs(**args or {})


def test_invalid_model_has_the_error_of_a_dict_and_no_traceback() -> None:
    with pytest.raises(pulumi.RunError, match=r"ReplicaArgs: invalid arguments:\n  protect = true: is a resource opt"):
        ReplicaArgs(persistence=False, protect=True)


def test_program_can_paste_each_suggested_persistence() -> None:
    with pytest.raises(pulumi.RunError) as raised:
        record(lambda: dict(ValkeyReplica("a").summary))
    suggestions = [ast.literal_eval(f"{{{line}\n}}") for line in str(raised.value).splitlines()[2:]]
    assert suggestions == [VOLUMES, IN_MEMORY]


def test_eviction_policy_in_an_output_decides_once_it_is_known() -> None:
    def deploy(policy: Any, **more: Any) -> Program:
        def program() -> dict[str, Any]:
            return dict(ValkeyReplica("a", ReplicaArgs(config={"maxmemory-policy": policy()}, **more)).summary)

        return record(program, preview=policy is unknown)

    assert deploy(unknown).of("StatefulSet")
    assert deploy(lambda: known("allkeys-lru")).of("StatefulSet")
    assert deploy(lambda: known("noeviction"), persistence=False).of("StatefulSet")
    with pytest.raises(pulumi.RunError, match="persistence: is required"):
        deploy(lambda: known("noeviction"))


def example_stack(source: str) -> str:
    if source == "README.md":
        return code_block(source, "Valkey on Kubernetes with Pulumi", "yaml")
    text = (CHECKOUT / source).read_text()
    return text.split("<<'YAML'\n")[1].partition("YAML\n")[0] if source == "docs/tutorial.md" else text


@pytest.mark.parametrize(
    "source",
    ["README.md", "docs/tutorial.md", *sorted(f"stacks/{file.name}" for file in CHECKOUT.glob("stacks/Pulumi.*.yaml"))],
)
def test_example_keeps_its_data_unless_it_is_called_a_cache(source: str) -> None:
    config = yaml.safe_load(example_stack(source))["config"]
    problems, settings = parse({key: json.dumps(value) for key, value in config.items()})
    assert settings is not None, problems
    assert {name for name, args in settings.instances.items() if args.persistence is None} <= {"cache"}


def test_backup_without_a_schedule_is_refused_with_both_choices() -> None:
    spec = IN_MEMORY | {"backup": DESTINATION}
    (problem,) = problems_of(spec)
    assert problem.startswith("valkey:instances.a.backup.schedule: is required")
    assert '"0 3 * * *"' in problem
    assert "never" in problem
    assert not SCHEMA.is_valid({"config": config_of(spec)})
    assert problems_of(spec, backup={"schedule": "@daily"}) == []


def test_schedule_never_starts_no_job_that_could_expire_a_backup() -> None:
    """Retention runs only at the end of a backup."""
    on_demand, nightly = (
        declare(backup={"schedule": schedule, **DESTINATION})["CronJob sessions-backup"].inputs["spec"]
        for schedule in ("never", "0 3 * * *")
    )
    assert (on_demand["suspend"], nightly["suspend"]) == (True, False)
    assert on_demand["jobTemplate"] == nightly["jobTemplate"]


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_load_balancer_alone_is_refused_with_all_three_remedies(architecture: str) -> None:
    access = {"type": "LoadBalancer", "sentinels": architecture == "failover"}
    (problem,) = problems_of(IN_MEMORY | {"architecture": architecture, "networking": {"access": access}})
    assert problem.startswith('valkey:instances.a.networking.access.type = "LoadBalancer": ')
    assert all(key in problem for key in ("networking.tls", "access.sourceRanges", "access.annotations"))


def test_annotations_in_an_output_are_checked_once_they_are_known() -> None:
    def deploy(scheme: str) -> dict[str, Any]:
        annotations = {"service.beta.kubernetes.io/aws-load-balancer-scheme": known(scheme)}
        args: Any = IN_MEMORY | {"networking": {"access": {"type": "LoadBalancer", "annotations": annotations}}}
        return dict(ValkeyReplica("a", args).summary)

    assert record(lambda: deploy("internal"))["Service a-rw"].inputs["spec"]["type"] == "LoadBalancer"
    with pytest.raises(pulumi.RunError, match="plain text"):
        record(lambda: deploy("internet-facing"))
