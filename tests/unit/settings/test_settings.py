"""Tests of parsing valid stack configs."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from settings import Settings, parse
from valkey_components import (
    AutomaticFailover,
    ClusterArgs,
    Connection,
    FailoverArgs,
    Persistence,
    ReplicaArgs,
    Resources,
    SecretKey,
)
from valkey_components.args.resources import Amounts

CHECKOUT = Path(__file__).parents[3]


def read(instances: Any, kubernetes: Any = None) -> Settings:
    values = {"valkey:instances": json.dumps(instances)}
    if kubernetes is not None:
        values["valkey:kubernetes"] = json.dumps(kubernetes)
    problems, settings = parse(values)
    assert problems == []
    assert settings is not None
    return settings


def test_namespace_gets_only_the_default_labels_that_were_validated() -> None:
    defaults, own = {"labels": {"team": "a", "cost": 7}}, {"labels": {"cost": "7", "app": "b"}}
    _, settings = parse({"valkey:defaults": json.dumps(defaults), "valkey:instances": json.dumps({"cache": own})})
    assert settings is not None
    assert settings.namespace_metadata == {"labels": {"team": "a"}}


def test_empty_instance_gets_defaults() -> None:
    settings = read({"sessions": {}})
    assert settings.namespace == "valkey"
    assert settings.connection == Connection(context=None, kubeconfig=None, transport="portForward")
    assert settings.instances == {"sessions": ClusterArgs(connection=settings.connection)}
    args = settings.instances["sessions"]
    assert isinstance(args, ClusterArgs)
    assert (args.shards, args.replicas, args.server_image) == (3, 1, "valkey/valkey:9.1.5")
    assert args.persistence is None
    assert args.auth.password_secret is None
    assert args.timeout_s == 600


def test_full_cluster_config_is_parsed() -> None:
    settings = read(
        {
            "sessions": {
                "architecture": "cluster",
                "version": "8.1",
                "shards": 2,
                "allowFewShards": True,
                "replicas": 0,
                "slots": {"1": "0-99", "0": "100-16383"},
                "config": {
                    "maxmemory-policy": "allkeys-lru",
                    "hz": 20,
                    "activedefrag": True,
                    "save": ["900 1", "60 9"],
                },
                "persistence": {"size": "1Gi", "storageClassName": "fast", "reclaimPolicy": "Delete"},
                "resources": {"requests": {"cpu": 0.5, "memory": "64Mi"}, "limits": {"cpu": 2, "memory": 134217728}},
                "auth": {"passwordSecret": {"name": "mine", "key": "word"}},
                "timeoutSeconds": 60,
            }
        },
        {"context": "dev", "namespace": "data", "kubeconfig": "~/config", "transport": "direct"},
    )
    assert settings.connection == Connection("dev", "~/config", "direct")
    assert settings.instances["sessions"] == ClusterArgs(
        version="8.1",
        shards=2,
        allow_few_shards=True,
        replicas=0,
        slots={0: "100-16383", 1: "0-99"},
        config={"maxmemory-policy": "allkeys-lru", "hz": "20", "activedefrag": "yes", "save": "900 1 60 9"},
        persistence=Persistence(size="1Gi", storage_class_name="fast", reclaim_policy="Delete"),
        resources=Resources(requests=Amounts(cpu="0.5", memory="64Mi"), limits=Amounts(cpu="2", memory="134217728")),
        auth={"password_secret": SecretKey(name="mine", key="word")},  # type: ignore[arg-type]
        timeout_s=60,
        namespace="data",
        connection=settings.connection,
    )


def test_full_replication_group_configs_are_parsed() -> None:
    settings = read(
        {
            "cache": {
                "architecture": "replica",
                "replicas": 2,
                "automaticFailover": {"leaseDurationSeconds": 15},
                "minReplicasToWrite": 2,
                "minReplicasMaxLagSeconds": 3,
                "primary": 2,
            },
            "single": {"architecture": "replica", "replicas": 0, "automaticFailover": False},
            "orders": {
                "architecture": "failover",
                "replicas": 1,
                "switchover": {"to": 1, "token": 20261130},
                "sentinel": {
                    "replicas": 5,
                    "quorum": 4,
                    "image": "valkey/valkey:9.1.1",
                    "resources": {"limits": {"memory": "32Mi"}},
                    "persistence": {"size": "64Mi"},
                    "downAfterMilliseconds": 2000,
                    "failoverTimeout": 9000,
                    "parallelSyncs": 2,
                },
            },
            "sharing": {"architecture": "failover", "sentinel": {"reference": {"name": "orders"}, "quorum": 3}},
        }
    )
    cache, single, orders, sharing = (settings.instances[name] for name in ("cache", "single", "orders", "sharing"))
    assert cache == ReplicaArgs(
        replicas=2,
        automatic_failover=AutomaticFailover(lease_duration_s=15),
        min_replicas_to_write=2,
        min_replicas_max_lag_s=3,
        primary=2,
        connection=settings.connection,
    )
    assert isinstance(single, ReplicaArgs)
    assert (cache.lease_duration_s, single.lease_duration_s) == (15, None)
    assert isinstance(orders, FailoverArgs)
    assert orders.switchover is not None
    assert (orders.switchover.to, orders.switchover.token) == (1, "20261130")
    assert (orders.sentinel.members, orders.sentinel.effective_quorum) == (5, 4)
    assert isinstance(sharing, FailoverArgs)
    # The Sentinel count comes from the referenced instance.
    assert (sharing.sentinel.members, sharing.sentinel.effective_quorum) == (5, 3)
    assert sharing.sentinel.owner_of("sharing") == "orders"


def test_external_sentinel_reference_defaults_to_three_members() -> None:
    args = read({"a": {"architecture": "failover", "sentinel": {"reference": {"name": "theirs"}}}}).instances["a"]
    assert isinstance(args, FailoverArgs)
    assert (args.sentinel.members, args.sentinel.effective_quorum) == (3, 2)


@pytest.mark.parametrize(
    ("instances", "line"),
    [
        (
            {"a": {"architecture": "failover", "sentinel": {"reference": {"name": "b"}}}, "b": {}},
            (
                'valkey:instances.a.sentinel.reference.name = "b": refers to an instance of this stack that has no '
                "Sentinels of its own"
            ),
        ),
        (
            {
                "a": {"architecture": "failover", "sentinel": {"reference": {"name": "b", "replicas": 3}}},
                "b": {"architecture": "failover", "sentinel": {"replicas": 5}},
            },
            "valkey:instances.a.sentinel.reference.replicas = 3: b has 5 Sentinels; omit the key to use that number",
        ),
        (
            {
                "a": {"architecture": "failover", "sentinel": {"reference": {"name": "b"}, "quorum": 2}},
                "b": {"architecture": "failover", "sentinel": {"replicas": 5}},
            },
            (
                "valkey:instances.a.sentinel.quorum = 2: a majority of 5 is 3; set allowSmallQuorum: true to allow a "
                "smaller quorum"
            ),
        ),
        (
            {"a": {"architecture": "failover", "sentinel": {"reference": {"name": "elsewhere"}, "quorum": 4}}},
            "valkey:instances.a.sentinel.quorum = 4: must not exceed the number of Sentinels, 3",
        ),
        (
            {
                "a": {"architecture": "failover", "sentinel": {"reference": {"name": "b"}}},
                "b": {"architecture": "failover", "paused": True, "persistence": {"size": "1Gi"}},
            },
            (
                'valkey:instances.a.sentinel.reference.name = "b": b is paused, which stops its Sentinels; pause both '
                "instances or neither"
            ),
        ),
        (
            {"a" * 44: {"architecture": "failover"}},
            (
                f'valkey:instances.{"a" * 44} = "{"a" * 44}": the name of an owner of Sentinels must have at most 43 '
                "characters, "
                "but has 44 (the StatefulSet name, <name>-sentinel, is limited to 52)"
            ),
        ),
    ],
)
def test_invalid_sentinel_setup_is_rejected(instances: dict[str, Any], line: str) -> None:
    problems, settings = parse({"valkey:instances": json.dumps(instances)})
    assert (problems, settings) == ([line], None)


def test_inline_json_kubeconfig_is_unchanged() -> None:
    text = '{"clusters": [{"cluster": {"server": "https://1.2.3.4:6443"}}]}'
    assert read({"a": {}}, {"kubeconfig": text}).connection.kubeconfig == text


def test_inline_yaml_kubeconfig_is_unchanged() -> None:
    text = "apiVersion: v1\nkind: Config\n"
    assert read({"a": {}}, {"kubeconfig": text}).connection.kubeconfig == text


@pytest.mark.parametrize(
    "config",
    [
        {"config": {"maxmemory": "100mb"}, "resources": {"limits": {"memory": "128Mi"}}},
        {"config": {"maxmemory": "0"}, "resources": {"requests": {"memory": "1Gi"}}},
        {"config": {"maxmemory-clients": "5%", "min-replicas-to-write": 1, "save": ""}},
        {"config": {"client-output-buffer-limit": ["normal 0 0 0", "replica 256mb 64mb 60"]}},
        {"config": {"appendonly": False}},
        {"config": {"list-max-listpack-size": -2, "notify-keyspace-events": "", "log-format": "JSON"}},
        {"config": {"lua-time-limit": 100}, "version": "9.1.2"},
        {"image": "registry.example:5000/team/valkey:9.1.2-alpine3.22"},
        {"image": "valkey/valkey@sha256:" + "0" * 64, "config": {"hash-seed": "x", "sanitize-dump-payload": "no"}},
        {"image": "valkey/valkey:unstable", "config": {"mptcp": True}},
        {"shards": 128, "replicas": 5},
        {"slots": {"0": "0-99,1000-16383", "1": "100-499", "2": "500-999"}},
        {"persistence": {"size": "1e9"}},
    ],
)
def test_valid_config_is_accepted(config: dict[str, Any]) -> None:
    assert list(read({"a": config}).instances) == ["a"]


def test_instance_args_are_frozen() -> None:
    args = read({"a": {}}).instances["a"]
    with pytest.raises(ValueError, match="frozen"):
        args.shards = 5  # type: ignore[misc]


@pytest.mark.parametrize("stack", sorted(path.name for path in (CHECKOUT / "stacks").glob("Pulumi.*.yaml")))
def test_stack_files_are_valid(stack: str) -> None:
    config: dict[str, Any] = yaml.safe_load((CHECKOUT / "stacks" / stack).read_text())["config"]
    problems, settings = parse({key: json.dumps(value) for key, value in config.items()})
    assert problems == []
    assert settings is not None
    args = settings.instances["sessions"]
    assert isinstance(args, ClusterArgs)
    assert (args.shards, args.replicas) == (3, 2 if "prod" in stack else 1)


def test_project_file_declares_config_keys_and_options() -> None:
    project = yaml.safe_load((CHECKOUT / "Pulumi.yaml").read_text())
    assert project["name"] == "valkey"
    assert project["stackConfigDir"] == "stacks"
    assert project["options"]["refresh"] == "always"
    # Without the option, a program runs in whichever environment is active.
    assert "virtualenv" not in project["runtime"]["options"]
    assert set(project["config"]) == {"valkey:kubernetes", "valkey:defaults", "valkey:instances"}
    for key in project["config"].values():
        assert key["type"] == "object"
        assert key["description"]
        assert key["default"] == {}


def test_primary_ordinals_combine_pins_and_prefer_ordinal_zero() -> None:
    pinned = read({"sessions": {"primaries": {"1": 1}, "restart": 7, "rollout": {"maxParallelShards": 2}}})
    args = pinned.instances["sessions"]
    assert args.primary_ordinals == {1: 1}
    assert (args.restart, args.rollout.max_parallel_shards) == ("7", 2)
    prefer_zero = read({"sessions": {"preferOrdinalZero": True, "primaries": {"1": 1}}}).instances["sessions"]
    assert prefer_zero.primary_ordinals == {0: 0, 1: 1, 2: 0}
    assert ClusterArgs().primary_ordinals == {}
    scheduling = {"zone": {"spread": {"primaries": {"mode": "Preferred"}}}}
    spread = read({"sessions": {"scheduling": scheduling, "preferOrdinalZero": True, "primaries": {"1": 1}}})
    # If primaries are spread, ordinal 0 is a preference and not a pin.
    assert spread.instances["sessions"].primary_ordinals == {1: 1}
