"""Tests of merging `valkey:defaults` into each instance."""

import json
from typing import Any

import pytest

from tests.support.specs import IN_MEMORY, INTERNAL_BALANCER
from valkey_components import FailoverArgs, ReplicaArgs
from valkey_components.args.cluster import ClusterArgs
from valkey_components.args.defaults import InstanceArgs, merge_defaults
from valkey_components.settings import Settings, parse


def parsed(defaults: Any, instances: Any, secret: frozenset[str] = frozenset()) -> tuple[list[str], Settings | None]:
    if isinstance(defaults, dict):
        defaults = IN_MEMORY | defaults
    values = {"valkey:defaults": json.dumps(defaults), "valkey:instances": json.dumps(instances)}
    return parse(values, secret)


def read(defaults: Any, **instances: Any) -> dict[str, InstanceArgs]:
    problems, settings = parsed(defaults, instances)
    assert problems == []
    assert settings is not None
    return dict(settings.instances)


def test_instance_inherits_and_overrides_defaults() -> None:
    defaults = {
        "replicas": 2,
        "config": {"hz": 20, "maxmemory-policy": "allkeys-lru"},
        "resources": {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi"}},
        "persistence": {"size": "1Gi"},
    }
    instances = read(
        defaults,
        plain={},
        other={"replicas": 1, "config": {"hz": 50}, "resources": {"requests": {"cpu": "2"}}, "persistence": None},
    )
    assert instances["plain"].replicas == 2
    assert dict(instances["plain"].config) == {"hz": "20", "maxmemory-policy": "allkeys-lru"}
    assert instances["plain"].persistence is not None
    other = instances["other"]
    assert (other.replicas, dict(other.config)) == (1, {"hz": "50", "maxmemory-policy": "allkeys-lru"})
    assert (other.resources.requests.cpu, other.resources.requests.memory) == ("2", "1Gi")
    assert other.persistence is None


def test_sentinel_pod_defaults_are_skipped_with_reference() -> None:
    defaults = {"architecture": "failover", "sentinel": {"replicas": 5, "downAfterMilliseconds": 2000}}
    instances = read(defaults, a={}, b={"sentinel": {"reference": {"name": "a"}}})
    assert isinstance(instances["a"], FailoverArgs)
    assert isinstance(instances["b"], FailoverArgs)
    assert instances["a"].sentinel.replicas == 5
    assert instances["b"].sentinel.reference is not None
    assert instances["b"].sentinel.down_after_ms == 2000


@pytest.mark.parametrize(
    ("defaults", "config", "image"),
    [
        ({"version": "8.1"}, {}, "valkey/valkey:8.1.13"),
        ({"version": "8.1"}, {"image": "mirror.example/valkey:9.1.2"}, "mirror.example/valkey:9.1.2"),
        ({"image": "mirror.example/valkey:9.1.2"}, {"version": "8.1"}, "valkey/valkey:8.1.13"),
    ],
)
def test_image_and_version_override_each_other(defaults: dict[str, Any], config: dict[str, Any], image: str) -> None:
    assert read(defaults, a=config)["a"].server_image == image


def test_null_removes_default_at_any_depth() -> None:
    assert merge_defaults(
        {"config": {"hz": 20, "save": ""}, "replicas": 2}, {"config": {"hz": None}, "replicas": None}
    ) == {"config": {"save": ""}}
    # Without a default, the null is kept and left to validation.
    assert merge_defaults({}, {"config": None}) == {"config": None}


def test_invalid_default_is_reported_once_at_its_own_path() -> None:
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


def test_conflict_with_default_is_reported_at_instance_path() -> None:
    problems, _ = parsed({"resources": {"limits": {"memory": "64Mi"}}}, {"a": {"config": {"maxmemory": "100mb"}}})
    assert len(problems) == 1
    assert problems[0].startswith('valkey:instances.a.config.maxmemory = "100mb": must be below the memory limit')


@pytest.mark.parametrize(
    ("defaults", "line"),
    [
        ("few", 'valkey:defaults = "few": must be a map, such as {"version": "9.1", "replicas": 2}'),
        *(
            ({key: 1}, f"valkey:defaults.{key} = 1: cannot be a default; set it on each instance")
            for key in ("primary", "switchover", "primaries", "slots")
        ),
        ({"allowDataLoss": "lose-data-1-0123abcd"}, "cannot be a default. Remove it"),
    ],
)
def test_invalid_defaults_are_rejected(defaults: Any, line: str) -> None:
    assert any(line in reported for reported in parsed(defaults, {"a": {}})[0])


def test_key_that_cannot_be_a_default_is_one_error() -> None:
    (line,), _ = parsed({"allowDataLoss": True}, {"a": {}})
    assert "cannot be a default" in line


@pytest.mark.parametrize("value", [True, "yes", "", "lose-data"])
def test_standing_consent_is_rejected_with_the_correction(value: Any) -> None:
    (line,), _ = parsed({}, {"a": {"persistence": False, "allowDataLoss": value}})
    assert all(fact in line for fact in ("a.allowDataLoss", "Remove the key", "prints the line to add"))


def test_secret_defaults_are_refused() -> None:
    (line,), _ = parsed({"image": "s3cret image"}, {"a": {}}, frozenset({"valkey:defaults"}))
    assert line.startswith("valkey:defaults: must not contain a secret")
    assert "s3cret" not in line


def test_protect_default_can_be_overridden() -> None:
    problems, settings = parsed({"protect": True}, {"a": {}, "b": {"protect": False}})
    assert problems == []
    assert settings is not None
    assert settings.protected == {"a"}


def test_default_applies_only_to_architectures_that_support_it() -> None:
    defaults = {
        "shards": 6,
        "sentinel": {"downAfterMilliseconds": 2000},
        "config": {"cluster-node-timeout": 9000, "min-replicas-to-write": 1, "hz": 20},
        "version": "8.1",
    }
    instances = read(defaults, a={}, b={"architecture": "replica"}, c={"architecture": "failover"})
    first, second, third = instances["a"], instances["b"], instances["c"]
    assert isinstance(first, ClusterArgs)
    assert (first.shards, dict(first.config)["cluster-node-timeout"]) == (6, "9000")
    assert isinstance(second, ReplicaArgs)
    assert (dict(second.config), second.server_image) == ({"hz": "20"}, "valkey/valkey:8.1.13")
    assert isinstance(third, FailoverArgs)
    assert (third.sentinel.down_after_ms, dict(third.config)) == (2000, {"hz": "20"})


def test_null_architecture_falls_back_to_cluster() -> None:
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
    ],
)
def test_default_that_no_instance_supports_is_rejected(defaults: dict[str, Any], line: str) -> None:
    assert parsed(defaults, {"a": {"architecture": "replica"}, "b": {"architecture": "replica"}})[0] == [line]


def test_default_workload_type_applies_only_to_clusters() -> None:
    instances = read({"workloadType": "Deployment"}, a={}, b={"architecture": "replica"})
    assert [instance.workload_type for instance in instances.values()] == ["Deployment", "StatefulSet"]
    (problem,), _ = parsed({"workloadType": "Deployment"}, {"b": {"architecture": "replica"}})
    assert "requires architecture: cluster" in problem


def test_default_exposure_of_sentinels_applies_only_to_failover() -> None:
    defaults = {"networking": {"access": {**INTERNAL_BALANCER, "sentinels": True}}}
    instances = read(defaults, a={}, b={"architecture": "failover"})
    access = [instance.networking.access for instance in instances.values()]
    assert [(one.type, one.sentinels) for one in access] == [("LoadBalancer", False), ("LoadBalancer", True)]
    (problem,), _ = parsed(defaults, {"a": {}})
    assert "only by architecture: failover" in problem
