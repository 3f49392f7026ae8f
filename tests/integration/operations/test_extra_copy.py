"""Rollouts without volumes add a copy before they remove one. The servers are real, and the API server is fake."""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.integration.operations.elastic_sets import ElasticSets, elastic_env
from tests.integration.operations.rollout_env import BAD, GOOD
from tests.integration.providers.replication_env import FIRST, SECOND, THIRD, AssignmentEnv
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.kube.labels import TEMPORARY_LABEL
from valkeyctl.operations.apply import publication
from valkeyctl.operations.plan import canary
from valkeyctl.operations.steps.pods import watch
from valkeyctl.operations.steps.progress import ProgressReporter, UpdateFailedError
from valkeyctl.operations.steps.rollout import temporary_replicas
from valkeyctl.operations.steps.rollout.servers import ClusterRollout, GroupRollout
from valkeyctl.operations.steps.updater import DriftObservation

NEW = "r2"
#: In a cluster, shard 0 has this key.
KEY = "b"
ADDED = "added temporary"
SWITCHED = "the primaries have switched over"
REPLACED_REPLICA = "s0-1: replaced Pod"
REPLACED_PRIMARY = "s0-0: replaced Pod"
REMOVED = "scaled StatefulSet sessions-s0 from 3"
#: By `replicas`, the steps after which a shard must have a second copy. Without replicas, it begins and ends with one.
STEPS = {1: (ADDED, REPLACED_REPLICA, SWITCHED, REPLACED_PRIMARY, REMOVED), 0: (SWITCHED, REPLACED_PRIMARY)}


@dataclass
class Instance:
    """An instance with a counter in shard 0. Each action in `after` runs once, after the step that it names."""

    env: AssignmentEnv
    sets: ElasticSets
    confirmed: int = 1
    after: dict[str, Callable[[], None]] = field(default_factory=dict[str, Callable[[], None]])
    steps: list[str] = field(default_factory=list[str])

    def inputs(self, revision: str = NEW, **more: Any) -> dict[str, Any]:
        may_add_replica = not self.sets.fleet.spec.replicas
        return {"workload_revision": revision, "extra_copy": "Preferred", "may_add_replica": may_add_replica, **more}

    def roll_out(self, revision: str = NEW, **more: Any) -> None:
        """Update the instance. It must end with its data, and with exactly its own Pods at `revision`."""
        self.sets.change_template(revision)
        assert self.env.update(**self.inputs(revision, **more))["phase"] == "Ready"
        assert not self.after, f"a step is missing from {self.steps}"
        self.assert_intact(revision)

    def assert_intact(self, revision: str) -> None:
        self.sets.stop_deleted()
        servers = {name: found for name, found in self.sets.revisions().items() if "sentinel" not in name}
        assert servers == {f"sessions-{member}": revision for member in self.sets.fleet.spec.members}
        primary = self.sets.primary()
        assert primary, "the data is lost"
        with self.sets.fleet.client(primary) as client:
            assert client.get(KEY) == str(self.confirmed)

    def on_step(self, message: str) -> None:
        self.steps.append(message)
        for step in [step for step in self.after if message.startswith(step)]:
            self.after.pop(step)()

    def crash_primary(self) -> None:
        """Stop the deleted Pods, confirm one more write with `WAIT`, and kill the primary."""
        with self.sets.lock:
            self.sets.stop_deleted()
            primary = self.sets.primary()
            assert primary
            self.confirmed += 1
            with self.sets.fleet.client(primary) as client:
                client.set(KEY, self.confirmed)
                assert any(client.wait(1, 500) for _ in range(10)), "the primary has the only copy"
            self.sets.crash(primary)

    def interrupt(self, step: str) -> None:
        def stop() -> None:
            raise ReconcileInterruptedError("pulumi is gone")

        self.after[step] = stop
        with pytest.raises(ValkeyctlError, match="pulumi is gone"):
            self.roll_out()


@pytest.fixture
def architecture() -> str:
    return "replica"


@pytest.fixture
def replicas() -> int:
    return 1


@pytest.fixture
def instance(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, architecture: str, replicas: int
) -> Iterator[Instance]:
    with elastic_env(fake, monkeypatch, tmp_path, architecture, replicas) as (env, sets):
        created = Instance(env, sets)
        sets.fleet.execute(FIRST, "SET", KEY, created.confirmed)
        rollout = ClusterRollout if architecture == "cluster" else GroupRollout
        record_steps = ProgressReporter.record_steps
        switch_over = vars(rollout)["_switch_over"]

        def record(reporter: ProgressReporter, steps: Sequence[CompletedStep], **options: bool) -> None:
            record_steps(reporter, steps, **options)
            for step in steps:
                created.on_step(step.message)

        def switch(*arguments: object) -> None:
            switch_over(*arguments)
            created.on_step(SWITCHED)

        monkeypatch.setattr(ProgressReporter, "record_steps", record)
        monkeypatch.setattr(rollout, "_switch_over", switch)
        monkeypatch.setattr(temporary_replicas, "NO_ROOM_TIMEOUT_S", 0.5)
        yield created


@pytest.mark.parametrize("architecture", ["cluster", "failover", "replica"])
@pytest.mark.parametrize(("replicas", "step"), [(count, step) for count, steps in STEPS.items() for step in steps])
def test_crash_of_the_primary_loses_no_confirmed_write(instance: Instance, step: str) -> None:
    instance.after[step] = instance.crash_primary
    instance.roll_out()


@pytest.mark.parametrize("architecture", ["failover"])
def test_sentinels_forget_an_extra_copy_that_is_deleted_late(instance: Instance) -> None:
    instance.sets.removal_delay_s = 5.0
    instance.roll_out()


def test_disabled_rollout_leaves_a_single_copy(instance: Instance) -> None:
    instance.after[REPLACED_REPLICA] = instance.crash_primary
    with pytest.raises(Exception, match="the primary has the only copy"):
        instance.roll_out(extra_copy="Disabled")


@pytest.mark.core
@pytest.mark.parametrize("architecture", ["cluster"])
def test_shards_go_together_and_switch_over_once(instance: Instance, capsys: pytest.CaptureFixture[str]) -> None:
    preview = "\n".join(instance.env.preview(capsys, **instance.inputs()))
    assert "temporary replicas s0-2, s1-2, s2-2" in preview
    assert "3 of 3 shards at a time" in preview
    instance.roll_out()
    assert re.findall("(?m)^stage: (.*)", capsys.readouterr().err) == [
        "add temporary replicas",
        "replace Pods",
        "remove temporary replicas",
    ]
    assert [member.ordinal for member in instance.sets.made] == [2, 2, 2, 1, 1, 1, 0, 0, 0]
    assert {step.partition(":")[0] for step in instance.steps if "switch over" in step} == {"s0-1", "s1-1", "s2-1"}
    assert instance.env.changes(**instance.inputs()) is False


@pytest.mark.parametrize("architecture", ["cluster"])
def test_bad_image_reaches_one_temporary_pod(instance: Instance, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(watch.STUCK_POD_TIMEOUT_S, "ErrImagePull", 0.5)
    instance.sets.broken = lambda revision: ("ErrImagePull", "valkey:9.9") if revision == BAD else ("", "")
    with pytest.raises(UpdateFailedError, match=r"(?s)sessions-s0-2 cannot start.*valkey:9\.9"):
        instance.roll_out(BAD)
    instance.assert_intact(GOOD)
    instance.roll_out(GOOD)
    assert instance.sets.made == [THIRD]


@pytest.mark.parametrize(("architecture", "replicas", "room"), [("cluster", 1, 7), ("replica", 0, 2)])
def test_rollout_without_room_warns(instance: Instance, room: int, capsys: pytest.CaptureFixture[str]) -> None:
    instance.sets.room = room
    instance.roll_out()
    (warning,) = (line for line in capsys.readouterr().err.splitlines() if "without an extra copy" in line)
    assert "Too many pods" in warning


def test_extra_copy_gives_way_to_a_member(instance: Instance, capsys: pytest.CaptureFixture[str]) -> None:
    instance.after[ADDED] = lambda: setattr(instance.sets, "room", 2)
    instance.roll_out()
    assert "without an extra copy (sessions-s0-1" in capsys.readouterr().err


def test_extra_copy_is_deleted_if_it_has_the_quota_of_a_member(instance: Instance) -> None:
    instance.after[ADDED] = lambda: setattr(instance.sets, "quota", 2)
    instance.roll_out()


@pytest.mark.usefixtures("one_run")
def test_preview_names_the_rollout_of_a_transform(
    instance: Instance, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def preview(**planned: object) -> str:
        inputs = instance.inputs(GOOD, planned_templates={"sessions-s0": planned})
        return "\n".join(instance.env.preview(capsys, **inputs))

    assert "replace Pods: s0-1, then switch over" in preview(generation=99, digest="other")
    assert "Pods may be replaced" in preview()
    timed_out = Mock(return_value=DriftObservation(up_to_date=False, problem="timed out"))
    monkeypatch.setattr("valkeyctl.providers.assignment.read_drift_with_timeout", timed_out)
    assert "Pods may be replaced" in preview(generation=99, digest="other")


def test_required_copy_without_room_replaces_no_pod(instance: Instance) -> None:
    instance.sets.room = 2
    with pytest.raises(UpdateFailedError, match=r"(?s)rollout\.extraCopy.*Too many pods"):
        instance.roll_out(extra_copy="Required", timeout_s=2.0)
    instance.assert_intact(GOOD)


@pytest.mark.parametrize("revision", [NEW, GOOD])
@pytest.mark.parametrize("step", [ADDED, REPLACED_REPLICA, REPLACED_PRIMARY])
def test_interrupted_rollout_is_resumed_or_reverted(instance: Instance, step: str, revision: str) -> None:
    instance.interrupt(step)
    assert instance.env.changes(**instance.inputs(revision)) is True
    instance.roll_out(revision)
    if step != ADDED:
        assert sum(message.startswith(REMOVED) for message in instance.steps) == 1, "the copy stays until the end"


def test_extra_copy_can_become_permanent(instance: Instance, fake: FakeApi) -> None:
    instance.interrupt(REPLACED_REPLICA)
    path = f"{PODS}/sessions-{THIRD}"
    assert TEMPORARY_LABEL in fake.objects[path]["metadata"]["labels"]
    assert instance.env.update(**instance.inputs(replicas=2.0))["phase"] == "Ready"
    assert TEMPORARY_LABEL not in fake.objects[path]["metadata"]["labels"]
    assert instance.sets.made == [THIRD, SECOND, FIRST]


def test_new_release_is_tried_once_and_on_the_extra_copy(instance: Instance, monkeypatch: pytest.MonkeyPatch) -> None:
    tried_on: list[list[str]] = []

    def record_pods(goal: str, *_: object) -> None:
        if "with the new code" in goal:
            tried_on.append(sorted(instance.sets.revisions()))

    monkeypatch.setattr(canary, "count_down", record_pods)
    monkeypatch.setattr(publication, "read_release", Mock(return_value="0.7.0"))
    instance.roll_out()
    assert tried_on
    assert all(f"sessions-{THIRD}" in pods for pods in tried_on)


def crash(instance: Instance, member: Member) -> None:
    """Report that a member's server has just been restarted after an exit."""
    (server, *_) = instance.env.fake.objects[f"{PODS}/sessions-{member}"]["status"]["containerStatuses"]
    now = datetime.now(UTC).isoformat()
    server["lastState"] = {"terminated": {"exitCode": 139, "reason": "Error", "startedAt": now, "finishedAt": now}}
    server["state"] = {"running": {"startedAt": now}}
    instance.env.fake.put(f"{PODS}/sessions-{member}", instance.env.fake.objects[f"{PODS}/sessions-{member}"])


@pytest.mark.parametrize("architecture", ["cluster", "failover", "replica"])
@pytest.mark.parametrize(
    ("step", "member"), [(REPLACED_REPLICA, THIRD), (REMOVED, SECOND)], ids=["halfway", "at the end"]
)
def test_crash_of_a_new_pod_fails_each_update_until_the_container_keeps_running(
    instance: Instance, monkeypatch: pytest.MonkeyPatch, step: str, member: Member
) -> None:
    failure = f"new Pod sessions-{member} has crashed.*exited with 139"
    instance.after[step] = lambda: crash(instance, member)
    with pytest.raises(UpdateFailedError, match=failure):
        instance.roll_out()
    instance.sets.stop_deleted()  # The last step's Pods may still be terminating.
    old_pods = {name for name, revision in instance.sets.revisions().items() if revision != NEW}
    assert ("sessions-s0-0" in old_pods) == (step == REPLACED_REPLICA)

    def crash_again(_crash: object) -> int:
        crash(instance, member)
        return 60

    monkeypatch.setattr(canary, "required_uptime_s", crash_again)
    with pytest.raises(UpdateFailedError, match=failure):
        instance.roll_out()
    instance.sets.stop_deleted()
    assert {name for name, revision in instance.sets.revisions().items() if revision != NEW} == old_pods

    monkeypatch.setattr(canary, "required_uptime_s", lambda _crash: 2)
    instance.roll_out()


def test_crash_after_a_killed_update_stops_the_next_one_but_not_a_revert(
    instance: Instance, monkeypatch: pytest.MonkeyPatch
) -> None:
    instance.interrupt(REPLACED_REPLICA)
    crash(instance, THIRD)

    def crash_again(_crash: object) -> int:
        crash(instance, THIRD)
        return 60

    monkeypatch.setattr(canary, "required_uptime_s", crash_again)
    with pytest.raises(UpdateFailedError, match=f"new Pod sessions-{THIRD} has crashed"):
        instance.roll_out()
    assert instance.sets.revisions()["sessions-s0-0"] == GOOD
    instance.roll_out(GOOD)
