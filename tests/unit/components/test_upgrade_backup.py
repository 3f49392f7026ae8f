"""The position of the backup before an upgrade among the resources, and when a scheduled backup is overdue."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.components.recording import Program, record
from valkey_components import Backup, ClusterArgs, FailoverArgs, ReplicaArgs, create_instance
from valkey_components.args.backup import longest_interval_s

DESTINATION = {"pvc": {"claimName": "backups"}}
HOUR_S, DAY_S = 3600, 86400


def declare(model: type[ClusterArgs | FailoverArgs | ReplicaArgs], **spec: Any) -> Program:
    def program() -> None:
        create_instance("carts", model.model_validate(spec))

    return record(program)


@pytest.mark.parametrize("model", [ClusterArgs, FailoverArgs, ReplicaArgs])
def test_backup_runs_after_its_settings_and_before_the_workloads_change(model: type[ClusterArgs]) -> None:
    program = declare(model, version="9.1.2", backup={"destination": DESTINATION})
    backup = program["UpgradeBackup carts"]
    assert (backup.inputs["image"], backup.inputs["version"]) == ("valkey/valkey:9.1.2", "9.1.2")
    assert {"CronJob carts-backup", "RoleBinding carts-backup", "NetworkPolicy carts"} <= set(backup.depends_on)
    assert backup.label in program.below("StatefulSet carts-s0")


@pytest.mark.parametrize("spec", [{}, {"backup": {"destination": DESTINATION, "beforeUpgrade": False}}])
def test_no_backup_without_a_destination_or_when_switched_off(spec: dict[str, Any]) -> None:
    assert not declare(ReplicaArgs, **spec).of("UpgradeBackup")


@pytest.mark.parametrize(
    ("schedule", "expected_s"),
    [
        ("*/15 * * * *", 900),
        ("@hourly", HOUR_S),
        ("0 */7 * * *", 7 * HOUR_S),
        ("0 20/2 * * *", 22 * HOUR_S),
        ("30 8,18 * * *", 14 * HOUR_S),
        ("0 3 * * *", DAY_S),
        ("0 9-17 * * MON-fri", 2 * DAY_S + 16 * HOUR_S),
        ("@monthly", 31 * DAY_S),
        ("0 0 31 * ?", 61 * DAY_S),
        ("0 0 1 * 0", 7 * DAY_S),
        ("0 0 29 feb *", 1461 * DAY_S),
    ],
)
def test_longest_interval_of_a_schedule(schedule: str, expected_s: int) -> None:
    assert longest_interval_s(schedule) == expected_s


@pytest.mark.parametrize(
    ("settings", "expected_s"),
    [
        ({}, None),
        ({"schedule": "@daily", "timeoutSeconds": 600}, DAY_S + 600),
        ({"schedule": "@daily", "timeZone": "Europe/Berlin"}, DAY_S + 2 * HOUR_S),
    ],
)
def test_backup_is_overdue_once_its_job_must_have_ended(settings: dict[str, Any], expected_s: int | None) -> None:
    assert Backup.model_validate({"destination": DESTINATION, **settings}).max_age_s == expected_s
