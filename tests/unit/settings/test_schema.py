"""Tests that the stack config's JSON schema is up to date, complete, and consistent with the program."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jsonschema
import pytest
import yaml

from dev.tools.reference.schema import rendered
from dev.tools.reference.setting_meanings import MEANINGS, SETTING_EXAMPLES
from tests.support.specs import IN_MEMORY, in_memory
from tests.unit.settings.bad_configs import BAD
from valkey_components.args.defaults import INSTANCE_MODELS, NOT_IN_DEFAULTS, keys_of
from valkey_components.settings import parse
from valkeyctl.dataplane.directives.catalog import SETTINGS

CHECKOUT = Path(__file__).parents[3]
REFERENCE = CHECKOUT / "docs" / "reference"
SCHEMA: dict[str, Any] = json.loads((REFERENCE / "stack-config.schema.json").read_text())
VALIDATOR = jsonschema.Draft202012Validator(SCHEMA)
STACKS = sorted(path.name for path in (CHECKOUT / "stacks").glob("Pulumi.*.yaml"))

#: Invalid configs that only the program can detect, with the reason.
PROGRAM_ONLY = {
    "users with the same connection Secret": "compares the names of users",
    "a gap": "arithmetic on slots",
    "a shard without slots": "depends on how many shards there are",
    "slots of an unknown shard": "depends on how many shards there are",
    "primary of an unknown shard": "depends on how many shards there are",
    "primary ordinal above replicas": "depends on how many replicas there are",
    "maxmemory above the limit": "arithmetic on quantities",
    "maxmemory without its unit": "arithmetic on quantities",
    "memory limit too large": "arithmetic on quantities",
    "reserved setting": "the accepted value depends on the architecture",
    "Deployments with persistence": "depends on persistence",
    "Deployments for a replication group": "depends on the architecture",
    "duplicate image pull Secret": "compares list entries",
    "request above the limit": "arithmetic on quantities",
    "server memory limit too low": "arithmetic on quantities",
    "agent memory limit too low": "arithmetic on quantities",
    "size of a wrong unit": "arithmetic on quantities",
    "Secret with the reserved auth name": "depends on the instance's name",
    "Secret with the reserved Sentinel name": "depends on the instance's name",
    "primary out of range": "depends on how many replicas there are",
    "switchover target out of range": "depends on how many replicas there are",
    "switchover without replicas": "depends on how many replicas there are",
    "minReplicasToWrite above replicas": "depends on how many replicas there are",
    "quorum above Sentinel count": "depends on how many Sentinels there are",
    "quorum of a minority": "depends on how many Sentinels there are",
    "Sentinel memory limit too low": "arithmetic on quantities",
    "agent's image with an older Python": "compares the version in a tag",
    "invalid labels of Pods": "Kubernetes' syntax of labels",
    "invalid label of Jobs": "Kubernetes' syntax of labels",
    "invalid annotation keys": "Kubernetes' syntax of labels",
    "contradictory tolerations": "depends on the operator",
    "tolerationSeconds without NoExecute": "depends on the effect",
}


#: Instance keys without a default. They are required unless `valkey:defaults` can supply them.
REQUIRED = ("size", "name", "afterSeconds", "token", "zones", "certificate", "destination")
REQUIRED += ("path", "bucket", "account", "container", "file", "host", "source", "schedule")
#: Keys that have one of those names, but a default.
OPTIONAL = ("/$defs/UserPasswords.name", "/$defs/BootstrapBackup.name", "/$defs/Pvc.path", "/$defs/S3.path")
OPTIONAL += ("/$defs/Bootstrap.source", "/$defs/Azure.path", "/$defs/Gcs.path", "/$defs/Pvc.size")
OPTIONAL += ("/$defs/BackupVerification.schedule", "/$defs/Source.host", "/$defs/User.certificate")


def valid(instance: Any) -> bool:
    return VALIDATOR.is_valid({"config": {"valkey:instances": in_memory({"sessions": instance})}})


def keys(schema: Any, path: str = "") -> Iterator[tuple[str, dict[str, Any], bool]]:
    """Yield the path, the definition and the required flag of every key in the schema."""
    if isinstance(schema, dict):
        for name, value in (schema.get("properties") or {}).items():
            required = (
                name in REQUIRED or f"{path}.{name}" == "/$defs/ClientAuth.mode"
            ) and f"{path}.{name}" not in OPTIONAL
            yield f"{path}.{name}", value, required or name in (schema.get("required") or [])
        for name, value in schema.items():
            yield from keys(value, f"{path}/{name}")
    elif isinstance(schema, list):
        for number, value in enumerate(schema):
            yield from keys(value, f"{path}/{number}")


#: Conditional rules are excluded, because they refer to keys that are defined elsewhere.
KEYS = {
    path: (definition, required)
    for path, definition, required in keys(SCHEMA)
    if not re.search(r"/(allOf|if|then|else|NothingTakenAway)\b", path)
}
#: Keys that users write, as opposed to those that Pulumi adds to the file.
USER_KEYS = [path for path in KEYS if "/" in path]


def test_schema_file_is_up_to_date() -> None:
    assert rendered() == (REFERENCE / "stack-config.schema.json").read_text()


@pytest.mark.slow
def test_schema_is_valid_json_schema() -> None:
    jsonschema.Draft202012Validator.check_schema(SCHEMA)
    assert len(KEYS) > 150


def test_every_key_has_a_description_and_a_type() -> None:
    for path, (definition, _) in KEYS.items():
        assert definition.get("description"), path
        assert {"type", "anyOf", "allOf", "enum", "$ref"} & set(definition) or path == ".environment", path


def test_every_user_key_has_a_valid_example_and_default_unless_required() -> None:
    for path in USER_KEYS:
        definition, required = KEYS[path]
        assert ("default" in definition) != required, path
        assert definition["examples"], path
        own = jsonschema.Draft202012Validator({**definition, "$defs": SCHEMA["$defs"]})
        for value in (*definition["examples"], *([] if required else [definition["default"]])):
            assert own.is_valid(value), (path, value)


def test_every_server_setting_has_description_and_valid_example() -> None:
    settings = SCHEMA["$defs"]["ServerSettings"]["properties"]
    assert {name for name, meaning in MEANINGS.items() if meaning} == set(settings)
    assert set(SETTING_EXAMPLES) <= set(settings)
    for name, definition in settings.items():
        assert definition["examples"][0] not in ("", [], None), name
        version = next(version for version in SETTINGS if name in SETTINGS[version])
        instance = {"version": version, "persistence": {"size": "1Gi"}, "config": {name: definition["examples"][0]}}
        instance |= (
            {"networking": {"tls": {"certificate": {"secretName": "certificates"}}}} if name.startswith("tls-") else {}
        )
        assert valid(instance), name
        assert parse({"valkey:instances": json.dumps({"sessions": instance})})[0] == [], name


@pytest.mark.parametrize("stack", STACKS)
def test_stack_file_passes_the_schema_and_names_it_for_editors(stack: str) -> None:
    text = (CHECKOUT / "stacks" / stack).read_text()
    assert list(VALIDATOR.iter_errors(yaml.safe_load(text))) == []
    assert text.startswith("# yaml-language-server: $schema=../docs/reference/stack-config.schema.json\n")
    assert parse({key: json.dumps(value) for key, value in yaml.safe_load(text)["config"].items()})[0] == []


def test_schema_rejects_what_program_rejects() -> None:
    assert {name for name, bad in BAD.items() if valid(bad.instance)} == PROGRAM_ONLY.keys()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("slots", "code"),
    [("{0: 0-5460, 1: 5461-16383, 2: 7}", 0), ("{zero: 0-5460}", 1)],
)
def test_the_documented_command_checks_a_stack(tmp_path: Path, slots: str, code: int) -> None:
    # Unquoted shard keys are integers in YAML. Some validators fail on them; this one must not.
    stack = tmp_path / "Pulumi.mine.yaml"
    stack.write_text(f"config:\n  valkey:instances:\n    sessions: {{persistence: false, slots: {slots}}}\n")
    command = [sys.executable, "-m", "check_jsonschema", "--schemafile", "docs/reference/stack-config.schema.json"]
    done = subprocess.run([*command, str(stack)], cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr


GOOD: list[Any] = [
    {},
    {"shards": 128, "replicas": 5, "persistence": {"size": "1e9"}},
    {"config": {"maxmemory": "100mb", "appendonly": False, "save": ""}, "resources": {"limits": {"memory": "128Mi"}}},
    {"config": {"client-output-buffer-limit": ["normal 0 0 0", "replica 256mb 64mb 60"]}},
    {"config": {"list-max-listpack-size": -2, "notify-keyspace-events": ""}},
    {"image": "valkey/valkey:unstable", "config": {"mptcp": True, "hash-seed": "x", "sanitize-dump-payload": "no"}},
    {"config": {"port": 6379, "dir": "/data", "daemonize": False, "slave-lazy-flush": "no", "dynamic-hz": True}},
    {"config": {"client-output-buffer-limit": "slave 256mb 64mb 60", "maxmemory": 0}},
    {"version": "8.1", "config": {"lua-time-limit": 100, "activedefrag": "YES", "hz": "20"}},
    {"config": {"save": ["900 1", "60 9"], "appendonly": True}, "persistence": {"size": "1Gi"}},
    {"config": {"min-replicas-to-write": 2, "client-output-buffer-limit": "replica 256mb 64mb 60"}, "replicas": 2},
    {"shards": 2, "allowFewShards": True, "replicas": 0, "slots": {"0": "0-99", "1": "100-16383"}},
    {"resources": {"requests": {"cpu": 0.5, "memory": "1e8"}, "limits": {"cpu": 2, "memory": 134217728}}},
    {"image": "mirror.example:5000/team/valkey:9.1.2-alpine3.22"},
    {"version": "9.2", "config": {"forkless-policy": "require-fork"}},
    {"version": "9.3", "config": {"future-policy": "prefer-future", "loglevel": "trace"}},
    {"image": "mirror.example/valkey:9.10.1-alpine", "config": {"forkless-policy": "prefer-forkless"}},
    {"architecture": "failover", "version": "10.0.1"},
    {"image": "valkey/valkey@sha256:" + "0" * 64, "config": {"maxmemory-clients": "5%", "log-format": "JSON"}},
    {"persistence": {"size": "1Gi", "storageClassName": "fast", "reclaimPolicy": "Delete"}, "protect": True},
    {"architecture": "replica", "replicas": 0},
    {"architecture": "replica", "automaticFailover": False, "minReplicasToWrite": 1, "primary": 1},
    {"architecture": "replica", "automaticFailover": {"leaseDurationSeconds": 5}, "switchover": {"token": 3}},
    {"architecture": "failover", "switchover": {"to": "any", "token": "today"}, "config": {"hz": 20}},
    {"architecture": "failover", "sentinel": {"replicas": 5, "quorum": 2, "allowSmallQuorum": True}},
    {"architecture": "failover", "sentinel": {"reference": {"name": "shared"}, "downAfterMilliseconds": 2000}},
    {"architecture": "failover", "sentinel": {"persistence": {"size": "64Mi"}, "image": "valkey/valkey:9.1.2"}},
    {"persistence": None, "config": {"maxmemory-policy": "AllKeys-LRU"}},
    {"architecture": "failover", "sentinel": {"reference": {"name": "shared"}, "persistence": False}},
    {"persistence": False, "auth": {"passwordSecret": {"name": "mine", "key": "word"}}},
    {"architecture": "failover", "replicas": 0},
    {"slots": {"0": "0 - 5460, 7000", "1": "5461-6999,7001-016383", "2": ""}},
    {"image": "valkey/valkey:9.1.2", "version": None},
    {"architecture": "replica", "primary": 1, "switchover": None},
    {"architecture": "failover", "primary": None, "switchover": {"token": 3}},
    {"architecture": "failover", "sentinel": {"reference": {"name": "shared"}, "image": None, "persistence": None}},
    {"architecture": "failover", "sentinel": {"reference": None, "replicas": 5}},
    {"scheduling": {"nodeSelector": {"example.com/disk": "ssd", "spot": ""}, "tolerations": [{"operator": "Exists"}]}},
    {"scheduling": {"tolerations": [{"key": "a/b", "value": "", "effect": "NoExecute", "tolerationSeconds": 0}]}},
    {"scheduling": {"affinity": {}, "topologySpreadConstraints": [{"labelSelector": {}}], "node": {"spread": {}}}},
    {"scheduling": {"zone": {"pinning": {"zones": ["a"]}, "spread": {"pods": {"mode": "Preferred"}}}}},
    {
        "architecture": "failover",
        "sentinel": {"scheduling": {"nodeSelector": {}}, "imagePullSecrets": [{"name": "a.b"}]},
    },
    {"modules": [{"path": "/a.so", "args": [1]}], "config": {"a.b": 1}, "podDisruptionBudget": {"mode": "Shard"}},
    {"containers": [{"name": "server"}], "podSecurityContext": {"runAsUser": None}, "podLabels": {"a": "b"}},
]


@pytest.mark.parametrize("instance", GOOD)
def test_schema_accepts_what_program_accepts(instance: Any) -> None:
    problems, settings = parse({"valkey:instances": json.dumps({"sessions": IN_MEMORY | instance})})
    assert (problems, settings is not None) == ([], True)
    assert valid(instance)


def accepted(instance: Any, defaults: Any) -> bool:
    """Return whether the program accepts a stack config, and assert that the schema agrees."""
    config = {"valkey:instances": {"sessions": IN_MEMORY | instance}, "valkey:defaults": defaults}
    problems, _ = parse({key: json.dumps(value) for key, value in config.items()})
    assert VALIDATOR.is_valid({"config": config}) == (not problems), problems
    return not problems


@pytest.mark.parametrize(("version", "valid"), [("9.3.2", True), ("9.1.10", False), ("8.1", False)])
def test_newer_version_and_its_setting_may_each_be_a_default(version: str, *, valid: bool) -> None:
    parts = [{"version": version}, {"config": {"future-policy": "prefer-future"}}]
    assert accepted(*parts) is accepted(*reversed(parts)) is valid


INSTANCE: dict[str, Any] = SCHEMA["properties"]["config"]["properties"]["valkey:instances"]["additionalProperties"]


@pytest.mark.parametrize("key", INSTANCE["properties"])
def test_null_removes_top_level_default(key: str) -> None:
    base: dict[str, Any] = {"architecture": next(one for one in INSTANCE_MODELS if key in keys_of(one))}
    if key == "persistence":
        base["config"] = {"maxmemory-policy": "allkeys-lru"}
    if key not in NOT_IN_DEFAULTS:
        assert accepted({**base, key: None}, {key: INSTANCE["properties"][key]["examples"][0]})
    # Without a default, only some keys accept null; the schema and the program must agree.
    accepted({**base, key: None}, {})


@pytest.mark.parametrize(
    ("own", "defaults"),
    [
        ({"config": {"hz": None}}, {"config": {"hz": 20}}),
        ({"config": {"hash-seed": None}, "version": "8.1"}, {"config": {"hash-seed": "a"}}),
        ({"config": {"activedefrag": None}}, {"config": {"activedefrag": True}}),
        ({"resources": {"limits": None}}, {"resources": {"limits": {"memory": "1Gi"}}}),
        ({"agent": {"log": None}}, {"agent": {"log": "json"}}),
        ({"scheduling": {"nodeSelector": {"disk": None}}}, {"scheduling": {"nodeSelector": {"disk": "ssd"}}}),
        ({"architecture": "failover", "sentinel": {"replicas": None}}, {"sentinel": {"replicas": 5}}),
        (
            {"architecture": "failover", "sentinel": {"reference": {"name": "shared"}, "replicas": None}},
            {"sentinel": {"replicas": 5}},
        ),
    ],
)
def test_null_removes_nested_default(own: Any, defaults: Any) -> None:
    assert accepted(own, defaults)
    assert not accepted(own, {})
    # Null is not valid inside the defaults.
    assert not accepted({}, {key: value for key, value in own.items() if value is not None})


def test_schema_validates_top_level_keys() -> None:
    def valid_config(**config: Any) -> bool:
        return VALIDATOR.is_valid({"config": {"valkey:instances": {"a": IN_MEMORY}, **config}})

    assert valid_config(**{"valkey:defaults": {"replicas": 2, "config": {"hz": 20}}, "aws:region": "eu-central-1"})
    # The defaults may supply keys that an instance omits.
    parts = {
        "valkey:defaults": {"persistence": {"storageClassName": "fast"}, "auth": {"passwordSecret": {"key": "word"}}},
        "valkey:instances": {"a": {"persistence": {"size": "1Gi"}, "auth": {"passwordSecret": {"name": "mine"}}}},
    }
    assert valid_config(**parts)
    assert parse({key: json.dumps(value) for key, value in parts.items()})[0] == []
    few = {"valkey:defaults": {"allowFewShards": True}, "valkey:instances": {"a": IN_MEMORY | {"shards": 1}}}
    assert valid_config(**few)
    assert not valid_config(**{"valkey:instances": few["valkey:instances"]})
    assert not valid_config(**{"valkey:defaults": {"slots": {"0": "0-16383"}}})
    assert not valid_config(**{"valkey:defaults": {"primaries": {"0": 1}}})
    assert not valid_config(**{"valkey:defaults": {"replicsa": 2}})
    assert not valid_config(**{"valkey:instance": {}})
    assert not valid_config(**{"kubernetes:context": "dev"})
    assert not valid_config(**{"valkey:kubernetes": {"contxt": "dev"}})
    assert valid_config(**{"valkey:kubernetes": {"kubeconfig": {"secure": "v1:abc"}}})
    assert not VALIDATOR.is_valid({"config": {"valkey:instances": {}}})
    assert not VALIDATOR.is_valid({"config": {"valkey:instances": {"My_Cache": IN_MEMORY}}})
