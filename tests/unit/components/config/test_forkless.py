"""The forkless defaults of Valkey 9.2, and the share of the memory limit that follows from them."""

import json
from typing import Any

import pytest
from pydantic import ValidationError

from tests.support.specs import IN_MEMORY
from tests.unit.components.recording import declare
from valkey_components import ClusterArgs, ReplicaArgs
from valkey_components.config.render import base_file, config_data, headroom_warning, live_file, settings_input
from valkeyctl.agent.config.live import desired_config, forks_until_replaced, unsupported_directives
from valkeyctl.backup.names import VIA_FILE_VARIABLE
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget, fit_to_limit, limit_for

GIB = 1024 * MIB
VOLUME = {"size": "4Gi"}
BACKUP = {"schedule": "never", "destination": {"pvc": {"size": "4Gi"}}}
MODULES = [{"path": "/usr/lib/valkey/libjson.so"}]


def group(memory: str = "1Gi", **keys: Any) -> ReplicaArgs:
    return ReplicaArgs.model_validate(
        IN_MEMORY | {"version": "9.2", "resources": {"limits": {"memory": memory}}} | keys
    )


def maxmemory_mib(args: ClusterArgs | ReplicaArgs) -> int:
    return int(settings_input(args)["live"]["maxmemory"]) // MIB


@pytest.mark.parametrize(
    "keys",
    [{}, {"backup": BACKUP}, {"replicas": 0}, {"persistence": VOLUME, "config": {"appendonly": False}}],
    ids=str,
)
def test_group_that_never_forks_gets_80_percent(keys: dict[str, Any]) -> None:
    args = group(**keys)
    assert (maxmemory_mib(args), headroom_warning(args)) == (825, "")
    assert settings_input(args)["restart"]["forkless-policy"] == "prefer-forkless"


@pytest.mark.parametrize(
    "keys",
    [
        {"version": "9.1"},
        {"version": "9.2.1"},
        {"version": None, "image": "valkey/valkey:9.2"},
        {"modules": MODULES},
        {"config": {"forkless-policy": "require-fork"}},
        {"config": {"forkless-infrastructure-enabled": False}},
        {"config": {"dual-channel-replication-enabled": True}},
        {"config": {"repl-compression": "lz4"}},
    ],
    ids=str,
)
def test_sync_that_forks_keeps_the_lower_share(keys: dict[str, Any]) -> None:
    assert maxmemory_mib(group(**keys)) == 518


def test_rewrites_migrations_and_streamed_backups_leave_60_percent() -> None:
    resources = {"limits": {"memory": "1Gi"}}
    assert maxmemory_mib(ClusterArgs.model_validate(IN_MEMORY | {"version": "9.2", "resources": resources})) == 620
    assert maxmemory_mib(group(persistence=VOLUME)) == maxmemory_mib(group(replicas=0, backup=BACKUP)) == 620


def test_small_limit_keeps_the_lower_share() -> None:
    assert maxmemory_mib(group("512Mi")) == maxmemory_mib(group("512Mi", persistence=VOLUME)) == 256


@pytest.mark.parametrize(
    ("keys", "via_file"),
    [
        ({}, ["replicas"]),
        ({"persistence": VOLUME, "config": {"appendonly": False}}, ["all"]),
        ({"persistence": VOLUME}, []),
    ],
    ids=str,
)
def test_backup_passes_through_a_file_only_without_room_for_a_fork(keys: dict[str, Any], via_file: list[str]) -> None:
    program = declare("replica", version="9.2", resources={"limits": {"memory": "1Gi"}}, backup=BACKUP, **keys)
    spec = program["CronJob sessions-backup"].inputs["spec"]
    (job,) = spec["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    assert [one["value"] for one in job["env"] if one["name"] == VIA_FILE_VARIABLE] == via_file


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ({"config": {"forkless-policy": "prefer-forkless", "forkless-infrastructure-enabled": False}}, "requires"),
        ({"version": "9.2.1", "config": {"forkless-policy": "prefer-forkless"}}, "requires"),
        ({"config": {"rdbcompression": "zstd"}}, "cannot rank"),
    ],
)
def test_setting_that_cannot_work_is_refused(keys: dict[str, Any], reason: str) -> None:
    with pytest.raises(ValidationError, match=reason):
        group(**keys)


@pytest.mark.parametrize("old_keys", [{"version": "9.1"}, {"version": "9.2.1"}, {"modules": MODULES}], ids=str)
@pytest.mark.parametrize(("old_limit", "expected_mib"), [(GIB, 518), (2 * GIB, 825)])
def test_pod_that_still_forks_follows_only_a_decrease(
    old_keys: dict[str, Any], old_limit: int, expected_mib: int
) -> None:
    old, new = group(f"{old_limit // MIB}Mi", **old_keys), group()
    assert forks_until_replaced(base_file(old), base_file(new))
    assert not forks_until_replaced(base_file(new), base_file(new))
    desired = desired_config(
        live_file(new), live_file(old), {}, memory_limit=old_limit, new_memory_limit=GIB, unsupported={"maxmemory"}
    )
    assert int(desired.settings["maxmemory"]) // MIB == expected_mib


def test_agents_of_earlier_releases_keep_their_maxmemory_too() -> None:
    newer = json.loads(config_data(group())["newer.json"])
    assert "maxmemory" in unsupported_directives("9.1.5", newer)
    assert unsupported_directives("9.2.2", newer) == set()


def test_lower_limit_from_outside_keeps_the_share() -> None:
    settings = settings_input(group("2Gi"))["live"]
    for budget in (MemoryBudget.raised(GIB, 80), MemoryBudget.crowded(GIB // 2)):
        assert fit_to_limit(settings, spec_limit=2 * GIB, actual_limit=budget.limit)["maxmemory"] == str(
            budget.maxmemory
        )


@pytest.mark.parametrize(("data_mib", "limit_mib"), [(100, 256), (600, 1024), (1600, 2048)])
def test_suggested_limit_is_the_lowest_that_holds_the_data(data_mib: int, limit_mib: int) -> None:
    assert limit_for(data_mib * MIB, raised_percent=80) == limit_mib * MIB
