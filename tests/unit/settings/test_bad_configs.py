"""Tests of the exact error lines for invalid stack configs."""

import json
import re
from typing import Any

import pytest

from tests.support.specs import IN_MEMORY, in_memory
from tests.unit.settings.bad_configs import BAD, DEFAULTS
from valkey_components.settings import load, parse
from valkeyctl.providers.pulumi_compat import EXIT_ERROR_LOGGED

PATH = "valkey:instances.sessions"
NAMESPACE = "a namespace name must be a DNS label: at most 63 lowercase letters, digits and hyphens"
CONFLICT = "the name conflicts with instance {}: both reserve the object name {}"


def errors_of(
    instances: Any, kubernetes: Any = None, *, secret: frozenset[str] = frozenset(), **others: str
) -> list[str]:
    instances = in_memory(instances)
    values = {"valkey:instances": json.dumps(instances), "valkey:kubernetes": json.dumps(kubernetes or {}), **others}
    problems, settings = parse(values, secret)
    assert (settings is None) == bool(problems)
    return problems


@pytest.mark.parametrize("case", BAD)
def test_invalid_instance_produces_exact_errors(case: str) -> None:
    bad = BAD[case]
    assert errors_of({"sessions": bad.instance}) == [PATH + line for line in bad.lines]
    assert "hunter2" not in "".join(bad.lines), "errors must not show a password"


@pytest.mark.parametrize(
    ("name", "architecture", "reason"),
    [
        *((name, "cluster", "must be a DNS label") for name in ("Sessions", "9lives", "my_cache", "cache-")),
        ("a" * 48, "cluster", "at most 47 characters, but has 48"),
        ("a" * 44, "failover", "at most 43 characters, but has 44"),
    ],
)
def test_invalid_instance_name_is_rejected(name: str, architecture: str, reason: str) -> None:
    (line,) = errors_of({name: {"architecture": architecture}})
    assert line.startswith(f'valkey:instances.{name} = "{name}": ')
    assert reason in line
    assert errors_of({"a" * 47: {"shards": 128}}) == []


@pytest.mark.parametrize(
    ("architecture", "reserved", "free"),
    [
        ("cluster", "s0 s127 headless config auth system connection agent status declared", "s128 s00 s rw sentinel"),
        ("replica", "s0 rw ro primary sentinel cert dashboard backup verify bootstrap", "s1"),
    ],
)
def test_instance_names_must_not_collide_in_either_order(architecture: str, reserved: str, free: str) -> None:
    for suffix in (*reserved.split(), *free.split()):
        other = f"a-{suffix}"
        instances = [("a", {"architecture": architecture}), (other, {})]
        line = f'valkey:instances.{other} = "{other}": {CONFLICT.format("a", other)}'
        expected = [line] if suffix in reserved.split() else []
        assert errors_of(dict(instances)) == errors_of(dict(reversed(instances))) == expected


@pytest.mark.parametrize(
    ("kubernetes", "line"),
    [
        ({"contxt": "x"}, '.contxt = "x": unknown key, did you mean context?'),
        ({"context": " "}, '.context = " ": must not be empty'),
        ({"context": 3}, ".context = 3: must be a string"),
        ({"namespace": "My_Space"}, f'.namespace = "My_Space": {NAMESPACE}'),
        ({"namespace": "a" * 64}, '.namespace = "' + "a" * 58 + f"…: {NAMESPACE}"),
        ({"transport": "tunnel"}, '.transport = "tunnel": must be portForward or direct'),
        ({"kubeconfig": 1}, ".kubeconfig = (hidden): must be a string"),
        ("dev", ' = "dev": must be a map with the keys context, namespace, kubeconfig, transport'),
    ],
)
def test_invalid_kubernetes_config_is_rejected(kubernetes: Any, line: str) -> None:
    assert errors_of({"a": {}}, kubernetes) == [f"valkey:kubernetes{line}"]


def test_all_errors_are_reported_sorted_by_path() -> None:
    problems = errors_of({"b": {"shards": 0}, "a": {"slots": {"10": "x", "2": "y", "0": "0-1"}}}, {"spacename": "x"})
    assert [problem.split(" ")[0] for problem in problems] == [
        "valkey:instances.a.slots.2",
        "valkey:instances.a.slots.10",
        "valkey:instances.b.shards",
        "valkey:kubernetes.spacename",
    ]


@pytest.mark.parametrize("instances", [{}, None, ""])
def test_empty_instances_are_rejected_with_hint(instances: Any) -> None:
    (line,) = errors_of(instances)
    assert parse({})[0] == [line]
    assert line == (
        "valkey:instances: no instance is declared; "
        "try `pulumi config set --path valkey:instances.sessions.persistence.size 1Gi`, "
        "or `pulumi destroy` to delete all instances"
    )


def test_mode_of_client_authentication_is_not_hidden() -> None:
    tls = {"certificate": {"generate": True}, "clientAuth": {"mode": "require"}}
    (line,) = errors_of({"sessions": {"persistence": False, "networking": {"tls": tls}}})
    assert '.clientAuth.mode = "require": ' in line


def test_password_in_acl_rule_is_hidden() -> None:
    for key in ("users", "acl"):
        (line,) = errors_of({"sessions": {key: "user app on >hunter2 ~* +@all"}})
        assert line.startswith(f"valkey:instances.sessions.{key} = (hidden): ")


def test_cross_key_rules_run_despite_other_errors() -> None:
    """A rule runs if its own keys are valid. Defaults substituted for invalid keys cause no extra errors."""
    invalid = {
        "shards": "three",
        "replicas": -1,
        "slots": {"5": "0-16383"},
        "primaries": {"4": 7},
        "config": {"maxmemory-polcy": "noeviction", "min-replicas-to-write": 5, "cluster-node-timeout": 5},
        "paused": True,
        "image": "valkey/valkey:9.1.2",
        "version": "9.1",
    }
    problems, _ = parse({"valkey:instances": json.dumps({"a": IN_MEMORY | invalid})})
    assert [re.sub(r"valkey:instances\.a\.([\w.-]+).*", r"\1", line) for line in problems] == [
        "config.cluster-node-timeout",
        "config.maxmemory-polcy",
        "paused",
        "replicas",
        "shards",
        "version",
    ]


def test_instances_must_be_map() -> None:
    problems, _ = parse({"valkey:instances": "sessions"})
    assert problems == [
        'valkey:instances = "sessions": must be a map, such as {"sessions": {"persistence": {"size": "1Gi"}}}'
    ]


def test_unknown_and_ignored_top_level_keys_are_rejected() -> None:
    problems = errors_of(
        {"a": {}},
        **{"valkey:instance": "{}", "kubernetes:context": "dev", "kubernetes:foo": "bar", "aws:region": "eu-central-1"},
    )
    assert problems == [
        "kubernetes:context: is ignored by this program; set valkey:kubernetes.context",
        "kubernetes:foo: is ignored by this program; remove it",
        "valkey:instance: unknown key, did you mean instances?",
    ]


@pytest.mark.parametrize("key", ["valkey:instances", "valkey:kubernetes"])
def test_secret_config_is_refused(key: str) -> None:
    instance = {"containers": [{"name": "server", "env": [{"name": "LICENSE", "value": "s3cret"}]}]}
    (line,) = errors_of({"a": instance}, {"namespace": "s3cret"}, secret=frozenset({key}))
    assert line.startswith(f"{key}: must not contain a secret")
    assert "secretKeyRef" in line
    assert "s3cret" not in line


def test_kubeconfig_and_keys_of_other_programs_may_be_secret() -> None:
    secret = frozenset({"valkey:kubernetes", "app:password"})
    assert errors_of({"a": {}}, {"kubeconfig": "s3cret"}, secret=secret) == []
    (line,) = errors_of({"a": {}}, {"kubeconfig": ["s3cret"]}, secret=secret)
    assert "s3cret" not in line


def test_invalid_config_exits_without_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    logged: list[str] = []
    monkeypatch.setattr("pulumi.log.error", logged.append)
    monkeypatch.setenv(
        "PULUMI_CONFIG", json.dumps({"valkey:instances": '{"a": {"shards": 0, "replicas": 9, "persistence": false}}'})
    )
    with pytest.raises(SystemExit) as exited:
        load()
    assert exited.value.code == EXIT_ERROR_LOGGED
    assert "\n".join(logged).splitlines() == [
        "the stack config has 2 errors:",
        "  valkey:instances.a.replicas = 9: a shard has 0 to 5 replicas",
        "  valkey:instances.a.shards = 0: a cluster has 3 to 128 shards",
    ]


def test_secret_like_instance_name_hides_only_its_direct_value() -> None:
    assert errors_of({"auth-tokens": {"shards": 0}}) == [
        "valkey:instances.auth-tokens.shards = 0: a cluster has 3 to 128 shards"
    ]
    assert errors_of({"password": "hunter2"}) == [f"valkey:instances.password = (hidden): {DEFAULTS}"]
