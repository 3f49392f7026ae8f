"""Tests of the status and Events that an agent writes, which must preserve the fields that `pulumi up` owns."""

import json
import time

from tests.support.desired_states import cluster_state
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import SETS, workload
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import ClusterSpec
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.records.desired_state import ClusterSection, DesiredState, read_desired_state, write_desired_state
from valkeyctl.kube.records.status import (
    InstanceStatus,
    delete_runtime_objects,
    ensure_status,
    mark_destroying,
    read_status,
    write_observed_status,
    write_status,
)

OWNER = "acme/valkey/prod/sessions"
STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"
DESIRED_STATE = "/api/v1/namespaces/valkey/configmaps/sessions-declared"
OBSERVED = InstanceStatus(
    phase="Degraded",
    conditions=(Condition("Ready", Status.FALSE, "Blocked", "why"),),
    failure="why",
    observer="agent sessions-s0-0",
)


def test_observed_status_preserves_fields_owned_by_up(api: Api) -> None:
    desired = DesiredState(shards=3, replicas=1, cluster=ClusterSection(layout={"s0": "0-5460"}))
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True, desired=desired))
    mark_destroying(api, "valkey", "sessions", OWNER)
    write_observed_status(api, "valkey", "sessions", OBSERVED)
    found = read_status(api, "valkey", "sessions")
    assert found is not None
    assert (found.phase, found.failure, found.observer) == ("Degraded", "why", "agent sessions-s0-0")
    assert found.conditions == OBSERVED.conditions
    assert (found.formed, found.destroying, found.desired, found.owner) == (True, True, desired, OWNER)


def test_agent_can_set_formed(api: Api) -> None:
    ensure_status(api, "valkey", "sessions", OWNER)
    write_observed_status(api, "valkey", "sessions", InstanceStatus("Ready", formed=True))
    found = read_status(api, "valkey", "sessions")
    assert found is not None
    assert (found.formed, found.failure, found.owner) == (True, "", OWNER)


def test_ensure_status_keeps_existing_status(api: Api, fake: FakeApi) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True))
    before = dict(fake.objects[STATUS]["data"])
    ensure_status(api, "valkey", "sessions", OWNER)
    assert fake.objects[STATUS]["data"] == before


def test_destroy_removes_desired_state_and_status(api: Api, fake: FakeApi) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True))
    write_desired_state(
        api, "valkey", cluster_state(OWNER, ClusterSpec("sessions", 1, 0, planned_layout(1), formed=True))
    )
    mark_destroying(api, "valkey", "sessions", OWNER)
    assert read_desired_state(api, "valkey", "sessions") is None
    write_desired_state(api, "valkey", cluster_state(OWNER, ClusterSpec("sessions", 1, 0, planned_layout(1))))
    delete_runtime_objects(api, "valkey", "sessions", {OWNER})
    assert STATUS not in fake.objects
    assert DESIRED_STATE not in fake.objects


def test_create_only_recorder_creates_new_event_for_repeat(api: Api, fake: FakeApi) -> None:
    stateful_set = workload(0)
    stateful_set["metadata"] |= {"uid": "uid-0", "namespace": "valkey"}
    fake.put(f"{SETS}/sessions-s0", stateful_set)
    recorder = EventRecorder(api, "valkey", "sessions", [stateful_set], create_only=True)
    for _ in range(2):
        recorder.phase("Degraded", "no majority", warning=True)
        time.sleep(0.002)
    events = [o for path, o in fake.objects.items() if "/events/" in path]
    assert [(event["type"], event["message"], event["count"]) for event in events] == [
        ("Warning", "no majority", 1),
        ("Warning", "no majority", 1),
    ]
    assert {method for method, _ in fake.seen} == {"POST"}
    assert json.dumps(events).count("uid-0") == 2
