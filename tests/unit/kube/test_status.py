"""Tests of parsing a status ConfigMap, which agents and users can write."""

import json

import pytest

from valkey_components.manifests.rbac import job_rules
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import WorkloadKind
from valkeyctl.kube.records.status import InstanceStatus, parse_status, recorded_primary


@pytest.mark.parametrize("key", ["conditions", "layout", "primaries", "done", "failureDetails", "declared", "shards"])
@pytest.mark.parametrize("text", ["null", "-1", '"x"', "[1]", "[{}]", '{"s0": 1}', "²"])
def test_a_value_of_the_wrong_shape_gets_its_default(key: str, text: str) -> None:
    status = parse_status({"metadata": {}, "data": {"phase": "Ready", "formed": "true", key: text}})
    assert status == InstanceStatus("Ready", formed=True)
    assert recorded_primary(status) is None


def test_jobs_can_write_only_their_own_config_map() -> None:
    rules = job_rules("t", [Member(0, 0)], WorkloadKind.STATEFULSET)
    assert [rule["resourceNames"] for rule in rules if rule["verbs"] != ["get"]] == [["t-backup-status"]]


@pytest.mark.parametrize(
    ("recorded", "reported", "token", "state"),
    [
        ("Checked", "Started", "first", "Started"),
        ("Started", "Verified", "first", "Verified"),
        ("Pending", "Started", "other", "Pending"),
        ("Pending", "Checked", "first", "Pending"),
        ("Started", "Complete", "first", "Started"),
        ("Verified", "Started", "first", "Verified"),
        ("Complete", "Started", "first", "Complete"),
        ("Canceled", "Started", "first", "Canceled"),
    ],
)
def test_jobs_report_only_backups_and_progress(recorded: str, reported: str, token: str, state: str) -> None:
    def record(state: str, token: str, backup: str) -> str:
        return json.dumps({"state": state, "origin": "latest", "token": token, "backup": backup})

    own = {"phase": "Ready", "heldBackups": '["of release 0.2"]', "bootstrap": record(recorded, "first", "new")}
    forged = {"empty": "true", "destroying": "true", "primaries": '{"s0": "t-s0-1"}', "source": "{}"}
    jobs = {"data": forged | {"heldBackups": "[]", "bootstrap": record(reported, token, "old")}}
    status = parse_status({"metadata": {}, "data": own}, jobs)
    assert (status, status.source, status.held_backups) == (InstanceStatus("Ready"), None, ())
    assert status.bootstrap is not None
    assert (status.bootstrap.state, status.bootstrap.backup) == (state, "new")
