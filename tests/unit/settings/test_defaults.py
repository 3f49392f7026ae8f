"""What instances have in common is said once, and each may say otherwise."""

import json
from typing import Any

import pytest

from components import FailoverArgs, ReplicaArgs
from components.args.cluster import ClusterArgs
from components.args.defaults import InstanceArgs, keys_of, merge_defaults
from settings import Settings, parse


def parsed(defaults: Any, instances: Any, secret: frozenset[str] = frozenset()) -> tuple[list[str], Settings | None]:
    values = {"valkey:defaults": json.dumps(defaults), "valkey:instances": json.dumps(instances)}
    return parse(values, secret)


def read(defaults: Any, **instances: Any) -> dict[str, InstanceArgs]:
    problems, settings = parsed(defaults, instances)
    assert problems == []
    assert settings is not None
    return dict(settings.instances)


def test_what_an_instance_does_not_say_the_defaults_do() -> None:
    defaults = {
        "replicas": 2,
        "config": {"hz": 20, "maxmemory-policy": "allkeys-lru"},
        "resources": {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi"}},
        "persistence": {"size": "1Gi"},
    }
    seen = read(
        defaults,
        plain={},
        other={"replicas": 1, "config": {"hz": 50}, "resources": {"requests": {"cpu": "2"}}, "persistence": None},
    )
    assert seen["plain"].replicas == 2
    assert dict(seen["plain"].config) == {"hz": "20", "maxmemory-policy": "allkeys-lru"}
    assert seen["plain"].persistence is not None
    other = seen["other"]
    assert (other.replicas, dict(other.config)) == (1, {"hz": "50", "maxmemory-policy": "allkeys-lru"})
    assert (other.resources.requests.cpu, other.resources.requests.memory) == ("2", "1Gi")
    assert other.persistence is None


def test_what_is_said_of_sentinels_pods_is_not_for_who_refers_to_anothers() -> None:
    defaults = {"architecture": "failover", "sentinel": {"replicas": 5, "downAfterMilliseconds": 2000}}
    seen = read(defaults, a={}, b={"sentinel": {"reference": {"name": "a"}}})
    assert isinstance(seen["a"], FailoverArgs)
    assert isinstance(seen["b"], FailoverArgs)
    assert seen["a"].sentinel.replicas == 5
    assert seen["b"].sentinel.reference is not None
    assert seen["b"].sentinel.down_after_ms == 2000


def test_an_instance_alone_is_as_without_defaults() -> None:
    own = {"shards": 5, "config": {"hz": 20}}
    problems, settings = parse({"valkey:instances": json.dumps({"a": own})})
    assert problems == []
    assert settings is not None
    assert read({}, a=own) == settings.instances


@pytest.mark.parametrize(
    ("defaults", "own", "image"),
    [
        ({"version": "8.1"}, {}, "valkey/valkey:8.1.8"),
        ({"version": "8.1"}, {"image": "mirror.example/valkey:9.1.2"}, "mirror.example/valkey:9.1.2"),
        ({"image": "mirror.example/valkey:9.1.2"}, {"version": "8.1"}, "valkey/valkey:8.1.8"),
    ],
)
def test_image_and_version_take_each_others_place(defaults: dict[str, Any], own: dict[str, Any], image: str) -> None:
    assert read(defaults, a=own)["a"].server_image == image


def test_null_takes_a_default_away_at_any_depth() -> None:
    assert merge_defaults(
        {"config": {"hz": 20, "save": ""}, "replicas": 2}, {"config": {"hz": None}, "replicas": None}
    ) == {"config": {"save": ""}}
    # Where there is no default, it is what the instance says, for its validator to judge.
    assert merge_defaults({}, {"config": None}) == {"config": None}


def test_a_wrong_default_is_told_once_and_where_it_stands() -> None:
    problems, settings = parsed(
        {"shards": 0, "replicsa": 1},
        {"a": {}, "b": {"replicas": 9}},
    )
    assert settings is None
    assert problems == [
        "valkey:defaults.replicsa = 1: unknown key, did you mean replicas?",
        "valkey:defaults.shards = 0: a cluster has 3 to 128 shards",
        "valkey:instances.b.replicas = 9: a shard has 0 to 5 replicas",
    ]
    problems, _ = parsed(
        {"config": {"hz": "often"}}, {"a": {}, "b": {"config": {"io-threads": 2}}, "c": {"config": {"hz": 1}}}
    )
    assert problems == ['valkey:defaults.config.hz = "often": must be an integer']


def test_what_only_both_together_make_wrong_is_told_where_the_instance_says_it() -> None:
    problems, _ = parsed({"resources": {"limits": {"memory": "64Mi"}}}, {"a": {"config": {"maxmemory": "100mb"}}})
    assert len(problems) == 1
    assert problems[0].startswith('valkey:instances.a.config.maxmemory = "100mb": must be below the memory limit')


@pytest.mark.parametrize(
    ("defaults", "line"),
    [
        ("few", 'valkey:defaults = "few": must be a map'),
        ([1], "valkey:defaults = […]: must be a map"),
        ({"slots": {"0": "0-16383"}}, "valkey:defaults.slots = {…}: cannot be a default; set it on each instance"),
    ],
)
def test_what_can_t_be_a_default(defaults: Any, line: str) -> None:
    assert line in parsed(defaults, {"a": {}})[0]


def test_no_value_of_secret_defaults_is_shown() -> None:
    problems, _ = parsed({"image": "s3cret image"}, {"a": {}}, frozenset({"valkey:defaults"}))
    assert problems == ["valkey:defaults.image = (hidden): must be an image reference, such as valkey/valkey:9.1.2"]


def test_protected_instances_are_told() -> None:
    problems, settings = parsed({"protect": True}, {"a": {}, "b": {"protect": False}})
    assert problems == []
    assert settings is not None
    assert settings.protected == {"a"}


def test_what_an_architecture_does_not_take_is_passed_over_where_others_take_it() -> None:
    defaults = {
        "shards": 6,
        "sentinel": {"downAfterMilliseconds": 2000},
        "config": {"cluster-node-timeout": 9000, "min-replicas-to-write": 1, "hz": 20},
        "version": "8.1",
    }
    seen = read(defaults, a={}, b={"architecture": "replica"}, c={"architecture": "failover"})
    first, second, third = seen["a"], seen["b"], seen["c"]
    assert isinstance(first, ClusterArgs)
    assert (first.shards, dict(first.config)["cluster-node-timeout"]) == (6, "9000")
    assert isinstance(second, ReplicaArgs)
    assert (dict(second.config), second.server_image) == ({"hz": "20"}, "valkey/valkey:8.1.8")
    assert isinstance(third, FailoverArgs)
    assert (third.sentinel.down_after_ms, dict(third.config)) == (2000, {"hz": "20"})


def test_without_the_defaults_architecture_an_instance_is_a_cluster() -> None:
    defaults = {"architecture": "replica", "automaticFailover": False, "shards": 6}
    first = read(defaults, a={"architecture": None}, b={})["a"]
    assert isinstance(first, ClusterArgs)
    assert first.shards == 6


@pytest.mark.parametrize(
    ("defaults", "line"),
    [
        (
            {"shards": 6},
            "valkey:defaults.shards = 6: is supported only by architecture: cluster, not by architecture: replica",
        ),
        (
            {"config": {"cluster-node-timeout": 9000}},
            (
                'valkey:defaults.config.cluster-node-timeout = "9000": is reserved: it applies only to `architecture: '
                "cluster`"
            ),
        ),
        (
            {"shrads": 6},
            f"valkey:defaults.shrads = 6: unknown key; valid keys: {', '.join(sorted(keys_of('replica')))}",
        ),
    ],
)
def test_what_no_instance_takes_is_a_mistake(defaults: dict[str, Any], line: str) -> None:
    assert parsed(defaults, {"a": {"architecture": "replica"}, "b": {"architecture": "replica"}})[0] == [line]


def test_an_architecture_may_be_a_default() -> None:
    seen = read({"architecture": "failover", "replicas": 3}, a={}, b={"architecture": "replica", "replicas": 0})
    assert [type(args) for args in seen.values()] == [FailoverArgs, ReplicaArgs]
    assert [args.replicas for args in seen.values()] == [3, 0]


@pytest.mark.parametrize("key", ["primary", "handover", "primaries", "slots"])
def test_what_belongs_to_one_instance_is_no_default(key: str) -> None:
    lines = parsed({key: 1}, {"a": {"architecture": "replica"}})[0]
    assert any(line.startswith(f"valkey:defaults.{key} = 1: ") and "cannot be a default" in line for line in lines)
