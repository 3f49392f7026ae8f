"""The report of the pack: one message for each rule and instance, with the keys as their author writes them."""

import json
from functools import cache
from typing import Any

import pytest
from pulumi.runtime.proto import analyzer_pb2 as proto
from pydantic import BaseModel

from policies.model import Resource
from policies.rules import RULES
from policies.spec_keys import CONTAINER_KEYS, PLACEHOLDER, python_name
from tests.golden.render import record_config
from tests.unit.policies.engine import diagnostics, servicer
from valkey_components import ClusterArgs, FailoverArgs
from valkey_components.args.validation import _keys

CONFIG = {
    "valkey:defaults": {"agent": {"image": "python:3.15"}, "persistence": {"size": "1Gi"}},
    "valkey:instances": {
        "sessions": {"architecture": "cluster", "terminationGracePeriodSeconds": 10},
        "queue": {"architecture": "failover", "backup": {"schedule": "never", "destination": {"pvc": {"size": "1Gi"}}}},
        "cache": {"architecture": "failover", "sentinel": {"image": "valkey/valkey:9.1"}},
    },
}


@cache
def resources() -> list[Resource]:
    program = record_config(CONFIG)
    by_label = {one.label: one for one in program}

    def types(one: Any) -> str:
        return f"{types(by_label[one.parent])}${one.type}" if one.parent in by_label else one.type

    return [
        Resource(f"urn:pulumi:x::valkey::{types(one)}::{one.name}", one.type, one.name, one.inputs) for one in program
    ]


@cache
def report(*, in_yaml: bool, is_preview: bool = True) -> list[Any]:
    pack = servicer("prod")
    config = {key: json.dumps(value) for key, value in CONFIG.items()} if in_yaml else {}
    pack.ConfigureStack(proto.AnalyzerStackConfigureRequest(config=config, dry_run=is_preview), None)
    return diagnostics(pack, resources(), with_stack=is_preview)


def message(rule: str, instance: str, *, in_yaml: bool) -> str:
    (found,) = (one for one in report(in_yaml=in_yaml) if one.policyName == rule and instance in one.urn)
    return found.message


def test_preview_reports_each_rule_once_per_instance() -> None:
    found = report(in_yaml=True)
    subjects = [(one.policyName, name) for one in found for name in CONFIG["valkey:instances"] if name in one.urn]
    assert len(set(subjects)) == len(subjects) == len(found) > 20
    lines = message("image-pinned", "sessions", in_yaml=True).splitlines()
    assert [line.endswith("(also sessions-s1, sessions-s2)") for line in lines] == [False, *[True] * 3, *[False] * 3]


@pytest.mark.parametrize(
    ("rule", "instance", "in_yaml", "in_python"),
    [
        ("image-pinned", "sessions", "`valkey:defaults.agent.image`", "`agent.image`"),
        ("image-pinned", "sessions", "`valkey:instances.sessions.exporter.image`", "`exporter.image`"),
        ("image-pinned", "cache", "`valkey:instances.cache.sentinel.image`", "`image`"),
        (
            "grace-period",
            "sessions",
            "`valkey:instances.sessions.terminationGracePeriodSeconds`",
            "`termination_grace_period_s`",
        ),
        (
            "approved-storage-classes",
            "queue",
            ".backup.destination.pvc.storageClassName` and `valkey:instances.queue.persistence.storageClassName` to",
            "set `backup.destination.pvc.storage_class_name` and `persistence.storage_class_name` to",
        ),
        ("protected", "queue", "`valkey:instances.queue.protect: true`", "`ResourceOptions(protect=True)`"),
        ("agent-writes-limited", "queue", ".queue.agent.admissionPolicy: true`", "`agent.admission_policy=True`"),
    ],
)
def test_fix_names_the_key_as_the_author_writes_it(rule: str, instance: str, in_yaml: str, in_python: str) -> None:
    assert in_yaml in message(rule, instance, in_yaml=True)
    assert in_python in message(rule, instance, in_yaml=False)
    assert "valkey:instances" not in message(rule, instance, in_yaml=False)
    assert "sentinel.image" not in message("image-pinned", "queue", in_yaml=True)


def test_update_refuses_each_object_before_it_is_written() -> None:
    refused = {one.urn for one in report(in_yaml=True, is_preview=False) if one.policyName == "image-pinned"}
    assert refused == {one.urn for one in resources() if one.kind in ("StatefulSet", "CronJob")}


def exists(model: type[BaseModel], key: str, *, by_name: bool) -> bool:
    *parents, last = key.split(".")
    return last in _keys(model, tuple(parents), by_name=by_name)


def test_every_key_in_a_fix_exists_in_both_languages() -> None:
    keys = {match["key"] for rule in RULES for match in PLACEHOLDER.finditer(rule.spec_remedy)}
    for job in ("backup", "bootstrap"):
        keys |= {key.replace("<job>", job) for fields in CONTAINER_KEYS.values() for key in fields.values()}
    # `protect` is a resource option, and the others are keys of maps.
    keys -= {"*.image", "*.resources", "protect", "config.maxmemory", "resources.limits.memory"}
    models = (ClusterArgs, FailoverArgs)
    assert [key for key in keys if not any(exists(model, key, by_name=False) for model in models)] == []
    assert [key for key in keys if not any(exists(model, python_name(key), by_name=True) for model in models)] == []
