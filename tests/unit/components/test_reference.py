"""Tests that the reference documentation matches the models and the RBAC rules."""

import importlib.util
import json
import re
from pathlib import Path
from types import ModuleType

import yaml

from components.manifests.rbac import replication_rules, rules
from settings import parse

REFERENCE = Path(__file__).parents[3] / "docs" / "reference"


def generator() -> ModuleType:
    spec = importlib.util.spec_from_file_location("generate", REFERENCE / "generate.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_reference_page_is_up_to_date() -> None:
    text = (REFERENCE / "stack-config.md").read_text()
    assert generator().page(text) == text


def test_reference_page_has_every_generated_section() -> None:
    text = (REFERENCE / "stack-config.md").read_text()
    assert sorted(re.findall(r"<!-- begin ([a-z-]+) -->", text)) == sorted(generator().PARTS)


def test_reference_example_is_valid() -> None:
    text = (REFERENCE / "stack-config.md").read_text()
    example = re.search(r"```yaml\n(.*?)```", text, re.DOTALL)
    assert example is not None
    config = yaml.safe_load(example[1])["config"]
    problems, settings = parse({key: json.dumps(value) for key, value in config.items()})
    assert problems == []
    assert settings is not None


def test_deployer_permissions_cover_all_agent_rules() -> None:
    """Kubernetes RBAC lets a user grant only permissions that the user has."""
    page = (REFERENCE.parent / "how-to" / "grant-permissions.md").read_text()
    section = " ".join(page.partition("## Permissions of the deployer")[2].partition("\n## ")[0].split())
    named = {"config_map": "c", "secret": "s"}
    granted = [
        *rules("t", shards=1, replicas=1, **named),
        *replication_rules("t", replicas=1, **named),
    ]
    for rule in granted:
        (group,), (resource,) = rule["apiGroups"], rule["resources"]
        assert f"`{resource}{f'.{group}' if group else ''}`" in section, rule
    watched = {rule["resources"][0] for rule in granted if "watch" in rule["verbs"]}
    documented = section.partition("must therefore keep `watch` on")[2]
    assert {one for one in watched if f"`{one}`" not in documented} == set()
