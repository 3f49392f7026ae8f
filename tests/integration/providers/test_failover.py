"""`PrimaryAssignment` in manual failover mode, with real servers and a fake API server."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Any
from unittest.mock import create_autospec

import pytest

from tests.dataplane.killer import Killed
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
from tests.support.consent import new_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS
from valkeyctl.cli.collect import overview
from valkeyctl.cli.lookup import find_instances
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import MEMBER_TIMEOUT_S
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.endpointslices import desired_endpoints, write_endpoints
from valkeyctl.kube.labels import INSTANCE_LABEL
from valkeyctl.kube.pods import uptime
from valkeyctl.kube.records.desired_state import published_release
from valkeyctl.kube.replication import ReplicationObservation, observe_replication_group
from valkeyctl.operations.observe import release
from valkeyctl.operations.steps.primary.switchover import SwitchoverStrategy
from valkeyctl.operations.steps.progress import UpdateFailedError
from valkeyctl.operations.steps.updater import UpdateContext, UpdateResult
from valkeyctl.operations.topology import replication as replication_topology
from valkeyctl.providers.assignment import PrimaryAssignmentProvider
from valkeyctl.version import VERSION


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as made:
        yield made


@pytest.mark.core
def test_create_forms_group_and_second_diff_is_empty(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    outs = env.create()
    assert outs["phase"] == "Ready"
    assert outs["primary"] == "sessions-s0-0"
    assert outs["server_version"].startswith("9.1")
    assert outs["endpoints"]["uri"] == f"redis://sessions-rw.valkey.svc:{PORT}"
    assert outs["endpoints"]["replicas"] == f"redis://sessions-ro.valkey.svc:{PORT}"
    assert env.roles() == {FIRST: "master", SECOND: "slave", THIRD: "slave"}
    assert env.endpoint_pods("rw") == ("sessions-s0-0",)
    assert env.endpoint_pods("ro") == ("sessions-s0-1", "sessions-s0-2")
    status = env.fake.objects[STATUS]
    assert status["metadata"]["labels"]["app.kubernetes.io/component"] == "replica"
    assert json.loads(status["data"]["primaries"]) == {"s0": "sessions-s0-0"}
    assert (status["data"]["phase"], status["data"]["finished"]) == ("Ready", "true")
    stored = json.loads(env.fake.objects[DECLARED]["data"]["declared.json"])
    assert (stored["architecture"], stored["replicas"], stored["formed"]) == ("replica", 2, True)
    assert env.changes() is False
    assert PrimaryAssignmentProvider().read("valkey/sessions", outs).outs == outs
    assert PASSWORD not in capsys.readouterr().err
    assert PASSWORD not in json.dumps(env.fake.objects[STATUS])


def test_briefly_unresponsive_servers_are_not_drift(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    env.create()
    failures = iter((True, False, True, False))

    def flaky_observe(spec: Any, directory: Any, dialer: Any, **options: Any) -> ReplicationObservation:
        return observe_replication_group(
            spec, directory, DirectDialer(Credentials()) if next(failures) else dialer, **options
        )

    monkeypatch.setattr(replication_topology, "observe_replication_group", flaky_observe)
    assert PrimaryAssignmentProvider().read("valkey/sessions", env.outs).outs == env.outs
    assert env.changes() is False


@pytest.mark.core
def test_rollout_replaces_pods_in_order_without_losing_writes(
    env: GroupEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    env.create()
    assert env.preview(capsys, workload_revision="r2") == [
        "to do: replace Pods: s0-1, then s0-2, then switch over from s0-0 to s0-1, then s0-0"
    ]
    env.sets.declare("r2")
    with Writer(env.group) as writer:
        writer.await_more()
        outs = env.update(workload_revision="r2")
        writer.await_more()
    assert outs["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {"r2"}
    assert [line for line in env.applied_steps() if "replaced Pod" in line or "switch over" in line] == [
        "s0-1: replaced Pod",
        "s0-2: replaced Pod",
        "s0-0: switch over to s0-1",
        "s0-0: replaced Pod",
    ]
    assert outs["primary"] == "sessions-s0-1"
    assert env.endpoint_pods("rw") == ("sessions-s0-1",)
    assert writer.lost(SECOND) == []
    assert env.changes(workload_revision="r2") is False


def test_rollout_replans_if_replica_is_lost_during_pdb_wait(env: GroupEnv) -> None:
    """The lost replica was the in-sync copy that made the pending eviction safe."""
    env.create()
    refused: list[str] = []

    def budget(path: str) -> str:
        if refused:
            return ""
        refused.append(path)
        env.group.execute(THIRD, "REPLICAOF", UNUSED_ADDRESS, 1)
        return "The disruption budget sessions needs 2 healthy pods and has 2 currently"

    env.fake.budget = budget
    env.sets.declare("r2")
    assert env.update(workload_revision="r2")["phase"] == "Ready"
    assert refused[0].endswith("sessions-s0-1")
    replaced = [line for line in env.applied_steps() if "replaced Pod" in line]
    assert replaced == [f"{member}: replaced Pod" for member in (THIRD, SECOND, FIRST)]


def test_pinned_primary_causes_switchover(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create()
    assert env.preview(capsys, primary_ordinal=2.0) == ["to do: switch over from s0-0 to s0-2"]
    assert env.update(primary_ordinal=2.0)["primary"] == "sessions-s0-2"
    assert env.endpoint_pods("rw") == ("sessions-s0-2",)
    assert env.endpoint_pods("ro") == ("sessions-s0-0", "sessions-s0-1")
    assert env.changes(primary_ordinal=2.0) is False


@pytest.mark.core
def test_switchover_token_is_applied_once(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create(switchover={"to": "any", "token": "before"})
    assert env.outs["primary"] == "sessions-s0-0"  # The initial token causes no switchover.
    env.create(switchover={"to": "any", "token": "before"})
    assert env.outs["primary"] == "sessions-s0-0"
    assert env.preview(capsys, switchover={"to": "any", "token": "today"}) == ["to do: switch over from s0-0 to s0-1"]
    assert env.update(switchover={"to": "any", "token": "today"})["primary"] == "sessions-s0-1"
    del env.fake.objects[STATUS]["data"]["handedOver"]  # As any Pod of the instance can.
    assert env.update(switchover={"to": "any", "token": "today"})["primary"] == "sessions-s0-1"
    assert env.update(switchover={"to": "2", "token": "tomorrow"})["primary"] == "sessions-s0-2"
    for reverted in ("today", "before"):
        assert env.update(switchover={"to": "any", "token": reverted})["primary"] == "sessions-s0-2"


def test_steps_of_an_update_share_their_connections(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    env.create()
    dial = create_autospec(DirectDialer.dial, side_effect=DirectDialer.dial)
    monkeypatch.setattr(DirectDialer, "dial", dial)
    env.update()
    assert sorted(call.args[1].member for call in dial.call_args_list) == [FIRST, SECOND, THIRD]


def test_overview_sends_no_request_twice(env: GroupEnv) -> None:
    env.create(persistent=True)
    (found,) = find_instances(connect(env.fake.kubeconfig, None), "valkey", "sessions")
    env.fake.seen.clear()
    assert overview(found, "direct").phase == "Ready"
    assert [request for request, count in Counter(env.fake.seen).items() if count > 1] == []


def test_preview_of_another_change_shows_the_repairs_that_evict_or_promote(
    env: GroupEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    env.create(persistent=True)
    env.group.write(FIRST, "before")
    env.sets.publish(THIRD, "r0")
    assert env.preview(capsys, persistent=True, timeout_s=61.0) == ["to do: replace Pods: s0-2"]
    env.group.kill(FIRST)
    assert "to do: promote s0-1, because" in env.preview(capsys, persistent=True, timeout_s=61.0)[0]


@pytest.mark.parametrize("has_switched", [False, True])
def test_token_causes_one_switchover_although_its_update_is_killed(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, has_switched: bool
) -> None:
    env.create()
    request = {"to": "any", "token": "today"}
    switch_over = SwitchoverStrategy.switch_over

    def die(*arguments: Any) -> None:
        if has_switched:
            switch_over(*arguments)
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(SwitchoverStrategy, "switch_over", die)
        with pytest.raises(Killed):
            env.update(switchover=request)
    assert any("to do: switch over" in line for line in env.preview(capsys, switchover=request)) != has_switched
    assert env.update(switchover=request)["primary"] == "sessions-s0-1"


def test_rollout_switchover_satisfies_token(env: GroupEnv) -> None:
    """A second switchover would return the role to the original primary."""
    env.create()
    env.sets.declare("r2")
    outs = env.update(workload_revision="r2", switchover={"to": "any", "token": "today"})
    assert outs["primary"] == "sessions-s0-1"
    assert [line for line in env.applied_steps() if "switch over" in line] == ["s0-0: switch over to s0-1"]


def test_rollout_switches_over_directly_to_requested_target(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create()
    inputs = {"workload_revision": "r2", "switchover": {"to": "2", "token": "today"}}
    assert "switch over from s0-0 to s0-2, then s0-0" in env.preview(capsys, **inputs)[0]
    env.sets.declare("r2")
    assert env.update(**inputs)["primary"] == "sessions-s0-2"
    assert [line for line in env.applied_steps() if "switch over" in line] == ["s0-0: switch over to s0-2"]


@pytest.mark.core
def test_replica_with_data_is_promoted_if_primary_restarts_empty(env: GroupEnv) -> None:
    env.create()
    env.group.write(FIRST, "before")
    env.group.kill(FIRST)
    assert env.changes() is True
    env.sets.publish(SECOND, "r1")
    env.group.start(FIRST)
    outs = env.update()
    assert outs["phase"] == "Ready"
    assert outs["primary"] in ("sessions-s0-1", "sessions-s0-2")
    new_primary = Member(0, int(outs["primary"][-1]))
    assert env.group.execute(new_primary, "DBSIZE") == 20


def remove_label(env: GroupEnv, member: Member) -> None:
    """Remove a selector label from the Pod, but keep its owner reference."""
    del env.fake.objects[f"{PODS}/sessions-{member}"]["metadata"]["labels"][INSTANCE_LABEL]


def test_missing_label_is_restored_without_failover(env: GroupEnv) -> None:
    env.create()
    remove_label(env, FIRST)
    assert env.changes() is True
    assert env.update()["primary"] == "sessions-s0-0"
    step = "restored selector labels of Pod sessions-s0-0: app.kubernetes.io/instance=sessions"
    assert step in env.applied_steps()


def test_old_primary_returning_during_update_becomes_replica(env: GroupEnv) -> None:
    """The old primary was only partitioned, so it still has the primary role."""
    env.create()
    env.group.write(FIRST, "before")  # Empty replicas are not promoted while the primary may have data.
    env.group.servers[FIRST].freeze()
    with ThreadPoolExecutor(1) as pool:
        up = pool.submit(env.update)
        deadline = time.monotonic() + READY_S
        while env.endpoint_pods("rw") == ("sessions-s0-0",):
            assert time.monotonic() < deadline
            time.sleep(0.1)
        (new_primary,) = env.endpoint_pods("rw")
        primaries = json.loads(env.fake.objects[STATUS]["data"]["primaries"])
        assert primaries == {"s0": new_primary}, "the promotion is recorded in case the update is interrupted"
        promoted = Member(0, int(new_primary[-1]))
        with env.group.client(promoted) as client:
            client.set("acknowledged", "kept")
        env.group.servers[FIRST].thaw()
        assert up.result()["primary"] == new_primary
    assert env.roles()[FIRST] == "slave"
    assert env.group.holds(promoted, {"acknowledged": "kept"})


def _restart_all_empty(env: GroupEnv) -> None:
    members = env.group.spec.members
    env.group.kill(*members)
    env.group.start()
    for member in members:
        env.sets.publish(member, "r1")


def test_empty_volumes_are_accepted_if_group_had_no_keys(env: GroupEnv) -> None:
    env.create(persistent=True)
    assert env.fake.objects[STATUS]["data"]["empty"] == "true"
    _restart_all_empty(env)
    assert env.update(persistent=True)["phase"] == "Ready"


def test_empty_volumes_fail_update_if_group_had_keys(env: GroupEnv) -> None:
    env.create(persistent=True)
    env.group.write(FIRST, "before")
    env.update(persistent=True)
    assert "empty" not in env.fake.objects[STATUS]["data"]
    _restart_all_empty(env)
    with pytest.raises(UpdateFailedError, match="all data is lost"):
        env.update(persistent=True, timeout_s=MEMBER_TIMEOUT_S + 3)


@pytest.mark.core
def test_release_is_recorded_only_after_a_pod_has_stayed_ready(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    with group_env(fake, monkeypatch, 0) as env:
        env.create()
        monkeypatch.setattr(release, "VERSION", "99.0.0")
        status = fake.objects[f"{PODS}/sessions-s0-0"]["status"]
        (server,), ready = status["containerStatuses"], status["conditions"][-1]

        def restart(*_request: Any) -> None:
            now = datetime.now(UTC).isoformat()
            server["restartCount"] += 1
            server["state"]["running"]["startedAt"] = ready["lastTransitionTime"] = now
            server["lastState"] = {"terminated": {"exitCode": 137, "finishedAt": now}}

        with monkeypatch.context() as broken:
            broken.setattr(fake, "fault", restart)
            with pytest.raises(UpdateFailedError, match="server exited with 137"):
                env.update()
        assert published_release(fake.objects[DECLARED]) == VERSION

        monkeypatch.setattr(uptime, "_RESTART_MARGIN_S", 1)
        assert env.update()["release"] == "99.0.0"


@pytest.mark.parametrize("has_consent", [False, True])
def test_empty_restart_fails_only_its_own_update_and_only_without_consent(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, has_consent: bool
) -> None:
    def report_late(_: object, description: str) -> None:
        """Report the restart as a slow agent does: only once the update waits for it."""
        if "the agents to check" in description:
            fake.objects[STATUS]["data"] |= {
                "emptyRestart": json.dumps({"name": "", "time": datetime.now(UTC).isoformat()}),
                "contents.s0": json.dumps({"runId": "new", "hasKeys": False}),
            }

    with group_env(fake, monkeypatch, 0) as env:
        env.create()
        assert "DATA LOSS" not in capsys.readouterr().err
        had_keys = json.dumps({"runId": "old", "hasKeys": True})
        fake.objects[STATUS]["data"]["contents.s0"] = had_keys
        monkeypatch.setattr(UpdateContext, "keep_waiting", report_late)
        if has_consent:
            env.update(consent=new_code())
            assert "DATA LOSS: a primary restarted empty" in capsys.readouterr().err
        else:
            with pytest.raises(UpdateFailedError, match="lost its data"):
                env.update()
        assert env.update()["phase"] == "Ready"
        assert "DATA LOSS: a primary restarted empty" in capsys.readouterr().err


def test_update_corrects_endpoints_that_became_outdated_after_its_reconcile(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Pod of a removed replica may still be listed when the reconcile writes the EndpointSlices."""
    finish = replication_topology.ReplicationUpdater.finish

    def finish_with_wrong_readers(updater: replication_topology.ReplicationUpdater) -> UpdateResult:
        session = updater.session
        write_endpoints(session.api, "valkey", "sessions", desired_endpoints(session.discovery()[FIRST], []))
        return finish(updater)

    monkeypatch.setattr(replication_topology.ReplicationUpdater, "finish", finish_with_wrong_readers)
    assert env.create()["phase"] == "Ready"
    assert env.endpoint_pods("ro") == ("sessions-s0-1", "sessions-s0-2")
