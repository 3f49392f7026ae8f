"""The policy pack under the real `pulumi preview` and `pulumi up`, on a program of plain Kubernetes resources.

The provider renders YAML files instead of calling an API server, so only the pack determines the outcome.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from policies.model import Resource
from policies.rules import BY_NAME, RULES
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.program import Result, Stack, create_project
from tests.unit.policies.cases import BAD, Case
from tests.unit.policies.objects import (
    SLOT_ASSIGNMENT,
    everything,
    statefulset,
    with_server,
)

#: Creates the resources listed in its config. The value `(late)` becomes an output that is unknown during preview.
PROGRAM = """
import importlib.metadata
import json
import pulumi
from pulumi import dynamic

class Late(dynamic.ResourceProvider):
    def create(self, props):
        return dynamic.CreateResult("late", {"image": props["value"], "value": props["value"]})

class Anything(dynamic.ResourceProvider):
    def create(self, props):
        return dynamic.CreateResult("it", props)

class SlotAssignment(dynamic.Resource, module="valkey", name="SlotAssignment"):
    pass

class Made(dynamic.Resource):
    image: pulumi.Output[str]

config = pulumi.Config()
render = pulumi.ProviderResource("kubernetes", "render", {"renderYamlToDirectory": "rendered", "kubeconfig": ""},
                                 pulumi.ResourceOptions(version=importlib.metadata.version("pulumi-kubernetes")))
late = config.get("late")
image = Made(Late(), "late", {"value": late, "image": None}).image if late else None

def filled(value):
    if isinstance(value, dict):
        return {key: filled(part) for key, part in value.items()}
    if isinstance(value, list):
        return [filled(part) for part in value]
    return image if value == "(late)" else value

for entry in json.loads(config.get("resources") or "[]"):
    options = pulumi.ResourceOptions(protect=entry["protect"] or None, ignore_changes=entry["ignored"])
    if entry["type"].endswith(":SlotAssignment"):
        SlotAssignment(Anything(), entry["name"], entry["props"], options)
        continue
    # Some rules apply only to the children of a Valkey component.
    parent = pulumi.ComponentResource("valkey:index:Cluster", entry["name"]) if entry["from_component"] else None
    options = pulumi.ResourceOptions.merge(options, pulumi.ResourceOptions(provider=render, parent=parent))
    pulumi.CustomResource(entry["type"], entry["name"], filled(entry["props"]), options)
"""
#: The first bad case of each rule.
CASES = {rule.name: next(iter(BAD[rule.name].values())) for rule in RULES}


class PolicyStack:
    """A stack of that program, and a profile that each test controls."""

    def __init__(self, folder: Path) -> None:
        project = create_project(folder / "project", PROGRAM)
        # Rendered files cannot be refreshed.
        described = yaml.safe_load((project / "Pulumi.yaml").read_text())
        (project / "Pulumi.yaml").write_text(yaml.safe_dump({**described, "options": {}}))
        self._pack_config = folder / "policies.json"
        self._stack = Stack(project, "test", backend=folder / "backend", namespace="none")
        self._stack.env.pop("KUBECONFIG", None)
        self._stack.init()

    def configure(self, resources: Sequence[Resource], **config: str) -> None:
        """Set the resources that the program creates."""
        listed = [
            {
                "type": resource.type,
                "name": resource.name,
                "props": resource.props,
                "protect": resource.protect,
                "ignored": resource.ignore_changes,
                "from_component": resource.is_from_component,
            }
            for resource in resources
            if resource.is_kubernetes or resource.type == SLOT_ASSIGNMENT
        ]
        values = {"other:resources": json.dumps(listed), **config}
        self._stack.config_file.write_text(json.dumps({"config": values, **self._salt()}))

    def run(
        self, command: str, *rules: str, expect: int = 0, params: Mapping[str, Mapping[str, Any]] | None = None
    ) -> Result:
        """Run a command with `rules` mandatory and all others disabled, or without the pack if `rules` is empty.

        `params` holds the parameters by rule name.
        """
        options = ["--yes", "--skip-preview"] if command == "up" else []
        if rules:
            off = {rule.name: "disabled" for rule in RULES if rule.name not in rules}
            on = {name: {"enforcementLevel": "mandatory", **(params or {}).get(name, {})} for name in rules}
            self._pack_config.write_text(json.dumps({**off, **on}))
            options += ["--policy-pack", str(CHECKOUT / "policies"), "--policy-pack-config", str(self._pack_config)]
        return self._stack.run(command, *options, expect=expect)

    def preview_with_defaults(self) -> Result:
        """Run a preview with the pack and no profile."""
        return self._stack.run("preview", "--policy-pack", str(CHECKOUT / "policies"))

    def move_backend_to_project_file(self) -> None:
        """Select the backend only through `backend.url` in Pulumi.yaml, and set `PWD` as a shell would."""
        file = self._stack.project / "Pulumi.yaml"
        backend = {"url": self._stack.env.pop("PULUMI_BACKEND_URL")}
        file.write_text(yaml.safe_dump({**yaml.safe_load(file.read_text()), "backend": backend}))
        self._stack.env["PWD"] = str(self._stack.project)

    def rendered(self, kind: str) -> list[Path]:
        """Return the files that `pulumi up` has rendered for a kind."""
        return list((self._stack.project / "rendered").rglob(f"*{kind}*"))

    def close(self) -> None:
        self._stack.close()

    def _salt(self) -> dict[str, str]:
        text = self._stack.config_file.read_text() if self._stack.config_file.exists() else ""
        found = re.search(r'encryptionsalt"?: "?([^"\s]+)', text)
        return {"encryptionsalt": found[1]} if found else {}


@pytest.fixture
def policy_stack(tmp_path: Path) -> Any:
    created = PolicyStack(tmp_path)
    yield created
    created.close()


def flattened(result: Result) -> str:
    """Return the output with all whitespace collapsed, to undo the display's wrapping."""
    return re.sub(r"\s+", " ", result.output)


#: Per-resource rules can share one preview. Rules that depend on other resources, the previous state or the stack
#: config each need their own.
BATCHED_RULES = [
    rule.name for rule in RULES if rule.check and not CASES[rule.name].before and not CASES[rule.name].config
]
ISOLATED_RULES = [name for name in CASES if name not in BATCHED_RULES]


def test_each_resource_rule_fails_preview_with_its_message(policy_stack: PolicyStack) -> None:
    policy_stack.configure(
        [
            replace(resource, name=f"{rule}-{resource.name}")
            for rule in BATCHED_RULES
            for resource in CASES[rule].resources
        ]
    )
    refused = policy_stack.run(
        "preview", *BATCHED_RULES, expect=1, params={rule: CASES[rule].params for rule in BATCHED_RULES}
    )
    assert len(BATCHED_RULES) > len(ISOLATED_RULES)
    for rule in BATCHED_RULES:
        assert_reported(refused, rule)


@pytest.mark.parametrize("rule", ISOLATED_RULES)
def test_each_stack_rule_fails_preview_with_its_message(policy_stack: PolicyStack, rule: str) -> None:
    case: Case = CASES[rule]
    if case.before:
        # With `protect`, the engine would refuse the deletion before any rule runs.
        policy_stack.configure([replace(resource, protect=False) for resource in case.before])
        policy_stack.run("up")
    policy_stack.configure(case.resources, **case.config)
    assert_reported(policy_stack.run("preview", rule, expect=1, params={rule: case.params}), rule)


def test_previous_state_is_read_from_project_backend(policy_stack: PolicyStack) -> None:
    """The pack is outside the project, and the engine passes it neither the backend nor the project directory."""
    policy_stack.move_backend_to_project_file()
    policy_stack.configure([replace(statefulset(), protect=False)])
    policy_stack.run("up")
    policy_stack.configure([])
    assert_reported(policy_stack.run("preview", "data-kept", expect=1), "data-kept")


def assert_reported(refused: Result, rule: str) -> None:
    text = flattened(refused)
    assert f"[mandatory] {rule} " in text, refused.output
    for part in (*CASES[rule].expected, BY_NAME[rule].reason, BY_NAME[rule].remedy, BY_NAME[rule].link):
        assert part in text, (rule, refused.output)
    assert "hunter2" not in text
    assert "can't run policy" not in text


def test_compliant_program_passes_every_rule(policy_stack: PolicyStack) -> None:
    policy_stack.configure(everything())
    passed = policy_stack.run("preview", *CASES)
    assert "[mandatory]" not in passed.output
    assert "[advisory]" not in passed.output
    assert "can't run policy" not in passed.output
    assert policy_stack.run("up", *CASES).code == 0


def test_unknown_value_passes_preview_and_fails_update(policy_stack: PolicyStack) -> None:
    policy_stack.configure([with_server(image="(late)")], **{"other:late": "valkey/valkey:latest"})
    passed = policy_stack.run("preview", "image-pinned")
    assert "image-pinned" not in passed.output
    assert "can't run policy" not in passed.output
    refused = policy_stack.run("up", "image-pinned", expect=1)
    assert "[mandatory] image-pinned" in flattened(refused)
    assert "image valkey/valkey:latest" in flattened(refused)
    # The StatefulSet was not created.
    assert policy_stack.rendered("statefulset") == []


def test_advisory_violation_is_shown_and_does_not_fail(policy_stack: PolicyStack) -> None:
    policy_stack.configure([with_server(image="valkey/valkey:latest")])
    shown = policy_stack.preview_with_defaults()
    assert "[advisory] image-pinned" in flattened(shown)
