"""The resource `PrimaryAssignment` end to end, but for Kubernetes and Pulumi: where only `up` decides who is the
primary.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.dataplane.replication_group import UNUSED_ADDRESS, Writer
from tests.dataplane.servers import PORT, READY_S
from tests.integration.providers.replication_env import (
    DECLARED,
    FIRST,
    PASSWORD,
    SECOND,
    STATUS,
    THIRD,
    GroupEnv,
    group_env,
)
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, unschedulable
from valkeyctl.dataplane.client import Credentials, DirectDialer
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import MEMBER_TIMEOUT_S
from valkeyctl.kube.labels import INSTANCE_LABEL
from valkeyctl.kube.replication import ReplicationObservation, observe_replication_group
from valkeyctl.operations.progress import UpdateFailedError
from valkeyctl.operations.topology import replication as topology
from valkeyctl.providers.assignment import PrimaryAssignmentProvider


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as made:
        yield made


@pytest.mark.core
def test_it_forms_tells_and_is_then_without_change(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    outs = env.create()
    assert outs["phase"] == "Ready"
    assert outs["primary"] == "sessions-s0-0"
    assert outs["server_version"].startswith("9.1")
    assert outs["endpoints"]["uri"] == f"valkey://sessions-rw.valkey.svc:{PORT}"
    assert outs["endpoints"]["replicas"] == f"valkey://sessions-ro.valkey.svc:{PORT}"
    assert env.roles() == {FIRST: "master", SECOND: "slave", THIRD: "slave"}
    assert env.endpoint_pods("rw") == ("sessions-s0-0",)
    assert env.endpoint_pods("ro") == ("sessions-s0-1", "sessions-s0-2")
    status = env.fake.objects[STATUS]
    assert status["metadata"]["labels"]["app.kubernetes.io/component"] == "replica"
    assert json.loads(status["data"]["primaries"]) == {"s0": "sessions-s0-0"}
    assert (status["data"]["phase"], status["data"]["finished"]) == ("Ready", "true")
    told = json.loads(env.fake.objects[DECLARED]["data"]["declared.json"])
    assert (told["architecture"], told["replicas"], told["formed"]) == ("replica", 2, True)
    assert env.changes() is False
    assert PrimaryAssignmentProvider().read("valkey/sessions", outs).outs == outs
    assert PASSWORD not in capsys.readouterr().err
    assert PASSWORD not in json.dumps(env.fake.objects[STATUS])


def test_who_is_not_heard_at_the_very_end_is_asked_again(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine `up` returned well, with `phase: Initializing` and no primary."""
    looks = iter((True,))

    def deaf_at_first(spec: Any, directory: Any, dialer: Any, **named: Any) -> ReplicationObservation:
        return observe_replication_group(
            spec, directory, DirectDialer(Credentials()) if next(looks, False) else dialer, **named
        )

    monkeypatch.setattr(topology, "observe_replication_group", deaf_at_first)
    outs = env.create()
    assert (outs["phase"], outs["primary"]) == ("Ready", "sessions-s0-0")


def test_a_machine_that_is_busy_for_a_moment_is_no_drift(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    env.create()
    looks = iter((True, False, True, False))

    def deaf_at_first(spec: Any, directory: Any, dialer: Any, **named: Any) -> ReplicationObservation:
        return observe_replication_group(
            spec, directory, DirectDialer(Credentials()) if next(looks) else dialer, **named
        )

    monkeypatch.setattr(topology, "observe_replication_group", deaf_at_first)
    assert PrimaryAssignmentProvider().read("valkey/sessions", env.outs).outs == env.outs
    assert env.changes() is False


@pytest.mark.core
def test_every_pod_is_replaced_in_order_and_no_write_is_lost(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create()
    assert env.preview(capsys, workload_revision="r2") == [
        "to do: replace Pods: s0-2, then s0-1, then switch over from s0-0 to s0-1, then s0-0"
    ]
    env.sets.declare("r2")
    with Writer(env.dataset) as writer:
        writer.await_more()
        outs = env.update(workload_revision="r2")
        writer.await_more()
    assert outs["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {"r2"}
    assert [line for line in env.applied_steps() if "replaced Pod" in line or "switch over" in line] == [
        "s0-2: replaced Pod",
        "s0-1: replaced Pod",
        "s0-0: switch over to s0-1 (FAILOVER TO)",
        "s0-0: replaced Pod",
    ]
    assert outs["primary"] == "sessions-s0-1"
    assert env.endpoint_pods("rw") == ("sessions-s0-1",)
    assert writer.lost(SECOND) == []
    assert env.changes(workload_revision="r2") is False


def test_another_plan_is_made_where_a_replica_is_lost_while_a_budget_refuses(env: GroupEnv) -> None:
    """That one was to be kept until the next was in sync again."""
    env.create()
    refused: list[str] = []

    def budget(path: str) -> str:
        if refused:
            return ""
        refused.append(path)
        env.dataset.ask(SECOND, "REPLICAOF", UNUSED_ADDRESS, 1)
        return "The disruption budget sessions needs 2 healthy pods and has 2 currently"

    env.fake.budget = budget
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert refused[0].endswith("sessions-s0-2")
    replaced = [line for line in env.applied_steps() if "replaced Pod" in line]
    assert replaced == [f"{member}: replaced Pod" for member in (SECOND, THIRD, FIRST)]


def test_a_preview_after_a_roll_that_failed_or_was_killed_names_the_pods_that_are_left(
    env: GroupEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    env.create()
    env.sets.declare("r2")
    env.sets.publish(THIRD, "r2")
    # Taken back, only the one that it reached is replaced; gone on with, the others are.
    assert env.preview(capsys) == ["to do: replace Pods: s0-2"]
    assert env.preview(capsys, workload_revision="r2") == [
        "to do: replace Pods: s0-1, then switch over from s0-0 to s0-1, then s0-0"
    ]


def test_the_role_goes_to_where_it_is_declared(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create()
    assert env.preview(capsys, primary_ordinal=2.0) == ["to do: switch over from s0-0 to s0-2"]
    assert env.update(primary_ordinal=2.0)["primary"] == "sessions-s0-2"
    assert env.endpoint_pods("rw") == ("sessions-s0-2",)
    assert env.endpoint_pods("ro") == ("sessions-s0-0", "sessions-s0-1")
    assert env.changes(primary_ordinal=2.0) is False


@pytest.mark.core
def test_a_token_moves_the_role_once(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create(handover={"to": "any", "token": "before"})
    assert env.outs["primary"] == "sessions-s0-0"  # With the first `up` there was nothing to hand over.
    env.create(handover={"to": "any", "token": "before"})
    assert env.outs["primary"] == "sessions-s0-0"
    assert env.preview(capsys, handover={"to": "any", "token": "today"}) == ["to do: switch over from s0-0 to s0-1"]
    assert env.update(handover={"to": "any", "token": "today"})["primary"] == "sessions-s0-1"
    assert env.update(handover={"to": "any", "token": "today"})["primary"] == "sessions-s0-1"
    assert env.update(handover={"to": "2", "token": "tomorrow"})["primary"] == "sessions-s0-2"


def test_a_roll_moves_the_role_for_a_token_too(env: GroupEnv) -> None:
    """It went back to the one that it was to leave."""
    env.create()
    env.sets.declare("r2")
    outs = env.update(workload_revision="r2", handover={"to": "any", "token": "today"})
    assert outs["primary"] == "sessions-s0-1"
    assert [line for line in env.applied_steps() if "switch over" in line] == [
        "s0-0: switch over to s0-1 (FAILOVER TO)"
    ]


def test_a_roll_gives_the_role_at_once_to_whom_a_token_names(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create()
    asked = {"workload_revision": "r2", "handover": {"to": "2", "token": "today"}}
    assert "switch over from s0-0 to s0-2, then s0-0" in env.preview(capsys, **asked)[0]
    env.sets.declare("r2")
    assert env.update(**asked)["primary"] == "sessions-s0-2"
    assert [line for line in env.applied_steps() if "switch over" in line] == [
        "s0-0: switch over to s0-2 (FAILOVER TO)"
    ]


@pytest.mark.core
def test_who_has_most_is_promoted_where_the_primary_is_gone(env: GroupEnv) -> None:
    env.create()
    env.dataset.write(FIRST, "before")
    env.dataset.kill(FIRST)
    assert env.changes() is True
    env.sets.publish(SECOND, "r1")
    env.dataset.start(FIRST)
    outs = env.update()
    assert outs["phase"] == "Ready"
    assert outs["primary"] in ("sessions-s0-1", "sessions-s0-2")
    now = Member(0, int(outs["primary"][-1]))
    assert env.dataset.ask(now, "DBSIZE") == 20


def lose_label(env: GroupEnv, member: Member) -> None:
    """Its StatefulSet hasn't let go of it yet."""
    del env.fake.objects[f"{PODS}/sessions-{member}"]["metadata"]["labels"][INSTANCE_LABEL]


def test_a_primary_whose_pod_lost_a_label_gets_it_back_and_stays_the_primary(env: GroupEnv) -> None:
    env.create()
    lose_label(env, FIRST)
    assert env.changes() is True
    assert env.update()["primary"] == "sessions-s0-0"
    again = "restored selector labels of Pod sessions-s0-0: app.kubernetes.io/instance=sessions"
    assert again in env.applied_steps()


def test_who_may_not_put_a_label_back_is_told_at_once_how(env: GroupEnv) -> None:
    env.create()
    lose_label(env, SECOND)
    env.fake.fault = lambda method, path: 403 if method == "PATCH" and "/pods/" in path else None
    command = "kubectl -n valkey label --overwrite pod sessions-s0-1 app.kubernetes.io/instance=sessions"
    began = time.monotonic()
    with pytest.raises(UpdateFailedError, match=command):
        env.update()
    assert time.monotonic() - began < 20, "long before its time was up"


def test_writers_are_led_to_who_is_promoted_though_the_former_primary_stays_away(env: GroupEnv) -> None:
    env.create()
    env.dataset.kill(FIRST)
    with pytest.raises(UpdateFailedError, match="s0-0"):
        env.update(timeout_s=MEMBER_TIMEOUT_S + 3)
    (now,) = env.endpoint_pods("rw")
    assert now in ("sessions-s0-1", "sessions-s0-2")
    assert env.dataset.replication_info(Member(0, int(now[-1])))["role"] == "master"


def test_a_former_primary_that_comes_back_during_an_up_follows_who_was_promoted(env: GroupEnv) -> None:
    """Its node was cut off: it never ended, and takes itself for the primary still."""
    env.create()
    env.dataset.servers[FIRST].freeze()
    with ThreadPoolExecutor(1) as pool:
        up = pool.submit(env.update)
        deadline = time.monotonic() + READY_S
        while env.endpoint_pods("rw") == ("sessions-s0-0",):
            assert time.monotonic() < deadline
            time.sleep(0.1)
        (now,) = env.endpoint_pods("rw")
        known = json.loads(env.fake.objects[STATUS]["data"]["primaries"])
        assert known == {"s0": now}, "another `up` has to know, should this one be killed"
        promoted = Member(0, int(now[-1]))
        with env.dataset.client(promoted) as client:
            client.set("acknowledged", "kept")
        env.dataset.servers[FIRST].thaw()
        assert up.result()["primary"] == now
    assert env.roles()[FIRST] == "slave"
    assert env.dataset.holds(promoted, {"acknowledged": "kept"})


def _come_back_empty(env: GroupEnv) -> None:
    members = env.dataset.spec.members
    env.dataset.kill(*members)
    env.dataset.start()
    for member in members:
        env.sets.publish(member, "r1")


def test_disks_that_come_back_empty_have_lost_nothing_where_nothing_was_written(env: GroupEnv) -> None:
    env.create(persistent=True)
    assert env.fake.objects[STATUS]["data"]["empty"] == "true"
    _come_back_empty(env)
    assert env.update(persistent=True)["phase"] == "Ready"


def test_disks_that_come_back_empty_are_a_persons_to_judge_where_there_were_keys(env: GroupEnv) -> None:
    env.create(persistent=True)
    env.dataset.write(FIRST, "before")
    env.update(persistent=True)
    assert "empty" not in env.fake.objects[STATUS]["data"]
    _come_back_empty(env)
    with pytest.raises(UpdateFailedError, match="all data is lost"):
        env.update(persistent=True, timeout_s=MEMBER_TIMEOUT_S + 3)


def test_what_stays_wrong_is_told(env: GroupEnv) -> None:
    env.create()
    env.fake.put("/api/v1/namespaces/valkey/pods/sessions-s0-2", unschedulable(0, 2, "no node has room"))
    with pytest.raises(UpdateFailedError, match="no node has room") as raised:
        env.update(timeout_s=2.0)
    assert "Degraded" in str(raised.value)
    assert env.fake.objects[STATUS]["data"]["phase"] == "Degraded"
    assert PrimaryAssignmentProvider().read("valkey/sessions", env.outs).outs["phase"] == "Degraded"
