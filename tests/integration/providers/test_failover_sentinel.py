"""`PrimaryAssignment` and `SentinelMonitor` with real Sentinels."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane.replication_group import Writer
from tests.dataplane.sentinels import SENTINEL_PORT
from tests.dataplane.servers import PORT, READY_S
from tests.integration.operations.group_preflight import preflight_inputs
from tests.integration.providers.replication_env import FIRST, SECOND, STATUS, THIRD, GroupEnv, group_env
from tests.integration.providers.sentinel_env import (
    CREDENTIALS,
    NAME,
    Sentinels,
    monitored_by_sentinels,
    put_passwords,
    sentinel,
)
from tests.support.passwords import secret_object
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import REVISION_ANNOTATION
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.operations.inputs.props import SentinelInputs, decode_props
from valkeyctl.operations.inputs.session import kube_client
from valkeyctl.operations.steps.progress import UpdateFailedError
from valkeyctl.operations.steps.rollout.sentinels import SentinelAuthCheck
from valkeyctl.providers.assignment import PrimaryAssignmentProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.sentinels import SentinelMonitorProvider

TO_REPLICA: dict[str, Any] = {"architecture": "replica", "sentinel": None}


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as created:
        yield created


@pytest.fixture
def sentinels(fake: FakeApi, env: GroupEnv, tmp_path: Path) -> Iterator[Sentinels]:
    with monitored_by_sentinels(fake, env, tmp_path) as created:
        yield created


def host(env: GroupEnv, member: Member) -> str:
    return env.group.servers[member].host


@pytest.mark.core
def test_rollout_switches_over_without_losing_writes(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.sets.declare("r2")
    with Writer(env.group) as writer:
        writer.await_more()
        outs = env.update(workload_revision="r2")
        writer.await_more()
    assert outs["phase"] == "Ready"
    assert {env.sets.revisions()[f"sessions-s0-{ordinal}"] for ordinal in range(3)} == {"r2"}
    assert [line for line in env.applied_steps() if "replaced Pod" in line] == [
        f"s0-{ordinal}: replaced Pod" for ordinal in (1, 2, 0)
    ]
    assert outs["primary"] == "sessions-s0-1"
    assert sentinels.reported_primaries() == {host(env, SECOND)}
    assert env.endpoint_pods("rw") == ("sessions-s0-1",)
    assert writer.lost(SECOND) == []
    assert env.changes(workload_revision="r2") is False


def test_update_follows_sentinel_failover(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.group.write(FIRST, "before")
    env.group.kill(FIRST)
    deadline = time.monotonic() + READY_S
    while sentinels.reported_primaries() & {host(env, FIRST), ""}:
        assert time.monotonic() < deadline
        time.sleep(0.1)
    env.group.start(FIRST)
    outs = env.update()
    assert outs["phase"] == "Ready"
    assert outs["primary"] in ("sessions-s0-1", "sessions-s0-2")
    new_primary = Member(0, int(outs["primary"][-1]))
    assert env.endpoint_pods("rw") == (outs["primary"],)
    assert env.group.execute(new_primary, "DBSIZE") == 20


def test_update_promotes_primary_if_sentinels_cannot(env: GroupEnv, sentinels: Sentinels) -> None:
    """No server is a primary or eligible, two Sentinels lack the monitor, and the third has a long timeout."""
    env.create()
    env.group.write(FIRST, "kept")
    for member in (SECOND, THIRD):
        env.group.execute(member, "CONFIG", "SET", "replica-priority", 0)
    for ordinal in (0, 1):
        sentinels.execute(ordinal, "SENTINEL", "REMOVE", NAME)
    sentinels.execute(2, "SENTINEL", "SET", NAME, "quorum", 1, "down-after-milliseconds", 600_000)
    env.group.execute(FIRST, "REPLICAOF", "127.0.0.9", 7)
    outs = env.update()
    assert outs["phase"] == "Ready"
    new_primary = Member(0, int(outs["primary"][-1]))
    assert sentinels.reported_primaries() == {host(env, new_primary)}
    assert env.group.execute(new_primary, "DBSIZE") == 20
    assert env.changes() is False


def test_sentinels_scale_out_and_in(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    sentinels.declare(5)
    outs = env.update(sentinel=sentinel(5))
    assert outs["phase"] == "Ready"
    assert len(sentinels.servers) == 5
    assert sentinels.reported_primaries() == {host(env, FIRST)}
    sentinels.declare(3)
    outs = env.update(sentinel=sentinel(3))
    assert outs["phase"] == "Ready"
    assert env.changes(sentinel=sentinel(3)) is False


@pytest.mark.core
def test_architecture_changes_to_replica_and_back_in_place(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.group.write(FIRST, "kept")
    result = PrimaryAssignmentProvider().diff("id", env.outs, env.inputs(**TO_REPLICA))
    assert (result.changes, result.replaces) == (True, [])
    outs = env.update(**TO_REPLICA)
    assert outs["phase"] == "Ready"
    assert sentinels.reported_primaries() == {""}, "the monitor is removed"
    outs = env.update()
    assert outs["phase"] == "Ready"
    assert sentinels.reported_primaries() == {host(env, FIRST)}
    assert env.group.execute(FIRST, "DBSIZE") == 20


def test_update_fails_if_shared_sentinel_cannot_remove_monitor(env: GroupEnv, sentinels: Sentinels) -> None:
    """A shared Sentinel keeps running, and would still fail the group over."""
    shared = {**sentinel(), "own": False}
    env.create(sentinel=shared)
    sentinels.servers[0].kill()
    with pytest.raises(UpdateFailedError, match=f"SENTINEL REMOVE {NAME} failed on sentinel-0") as raised:
        env.update(**TO_REPLICA)
    assert "all Sentinels are running" in str(raised.value)
    status = json.loads(json.dumps(env.fake.objects[STATUS]["data"]))
    assert "SENTINEL REMOVE" in status["failure"]


def test_stale_sentinel_monitors_are_replaced(env: GroupEnv, sentinels: Sentinels) -> None:
    """The Sentinels were down when monitoring ended, so they still report the old primary."""
    env.create()
    sentinel_pods = {
        path: env.fake.objects[path] for path in list(env.fake.objects) if "/pods/sessions-sentinel-" in path
    }
    for path in sentinel_pods:
        env.fake.remove(path)
    assert env.update(**TO_REPLICA, primary_ordinal=1.0)["primary"] == "sessions-s0-1"
    for path, pod in sentinel_pods.items():
        env.fake.put(path, pod)
    outs = env.update()
    assert (outs["phase"], outs["primary"]) == ("Ready", "sessions-s0-1")
    assert [line for line in env.applied_steps() if "(SENTINEL REMOVE)" in line] == [
        f"sentinel-0, sentinel-1, sentinel-2: stop monitoring {NAME} (SENTINEL REMOVE)"
    ]
    assert sentinels.reported_primaries() == {host(env, SECOND)}


def test_deleted_sentinels_need_no_sentinel_remove(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    for path in [path for path in env.fake.objects if "/sessions-sentinel" in path]:
        env.fake.remove(path)
    assert env.update(**TO_REPLICA)["phase"] == "Ready"


def test_monitor_is_removed_on_resume_after_change_while_paused(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create(persistent=True)
    env.sets.scale(0)
    env.update(**TO_REPLICA, persistent=True, paused=True)
    env.sets.scale(3)
    assert env.update(**TO_REPLICA, persistent=True)["phase"] == "Ready"
    assert sentinels.reported_primaries() == {""}


def test_sentinels_forget_a_removed_replica_that_stops_slowly(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.fake.objects[f"{SETS}/sessions-s0"]["spec"]["replicas"] = 2
    env.fake.objects[f"{PODS}/sessions-{THIRD}"]["metadata"]["deletionTimestamp"] = "2099-01-01T00:00:00Z"
    env.sets.gone = {THIRD}
    stop = threading.Timer(3, env.sets.scale, [2])
    stop.start()
    assert env.update(replicas=1.0)["phase"] == "Ready"
    assert not stop.is_alive()
    assert any("SENTINEL RESET" in step for step in env.applied_steps())


def test_pause_waits_for_own_sentinels(env: GroupEnv, sentinels: Sentinels) -> None:
    """A terminating Sentinel keeps serving for some seconds, so it stops after the servers."""
    env.create(persistent=True)
    env.sets.scale(0)
    with pytest.raises(UpdateFailedError, match="sessions is not paused: sessions-sentinel-0, "):
        env.update(persistent=True, paused=True, timeout_s=1.0)
    for path in [path for path in env.fake.objects if "/pods/sessions-sentinel" in path]:
        env.fake.remove(path)
    assert env.update(persistent=True, paused=True)["phase"] == "Paused"


def test_shared_sentinels_stop_monitoring_while_paused(env: GroupEnv, sentinels: Sentinels) -> None:
    """Another monitored group may reuse the Pod IPs, and the Sentinels would fail that one over."""
    shared: dict[str, Any] = {"sentinel": {**sentinel(), "own": False}, "persistent": True}
    env.create(**shared, primary_ordinal=1.0)
    env.sets.scale(0)
    env.update(**shared, paused=True)
    assert sentinels.reported_primaries() == {""}
    env.sets.scale(3)
    outs = env.update(**shared)
    assert (outs["phase"], outs["primary"]) == ("Ready", "sessions-s0-1")
    assert sentinels.reported_primaries() == {host(env, SECOND)}


def monitor_inputs(env: GroupEnv) -> dict[str, Any]:
    return {
        **{key: env.inputs()[key] for key in ("kubeconfig", "transport", "owner", "namespace")},
        "set_name": "sessions-sentinel",
        "replicas": 3.0,
        "port": float(SENTINEL_PORT),
        "credentials": CREDENTIALS,
        "timeout_s": 20.0,
        "workload_revision": "r1",
    }


def test_sentinel_is_not_evicted_if_another_dies_during_pdb_wait(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.fake.objects[f"{SETS}/sessions-sentinel"]["status"]["updateRevision"] = "r2"
    refused: list[str] = []

    def budget(path: str) -> str:
        if refused:
            return ""
        refused.append(path)
        sentinels.servers[0].kill()
        return "The disruption budget sessions-sentinel needs 2 healthy pods and has 2 currently"

    env.fake.budget = budget
    with pytest.raises(DeadlineExceededError, match="waiting for sentinel-0 to respond"):
        SentinelMonitorProvider().create({**monitor_inputs(env), "workload_revision": "r2", "timeout_s": 3.0})
    assert refused == [f"{PODS}/sessions-sentinel-2"]
    assert env.fake.is_alive(refused[0])


@pytest.mark.usefixtures("sentinels")
@pytest.mark.parametrize("updated", [(2,), (0, 1, 2)], ids=["halfway", "at the end"])
def test_resumed_sentinel_rollout_neither_continues_nor_succeeds_just_after_a_crash(
    env: GroupEnv, updated: tuple[int, ...]
) -> None:
    env.create()
    previous = monitor_inputs(env)
    SentinelMonitorProvider().create(previous)
    env.fake.objects[f"{SETS}/sessions-sentinel"]["status"]["updateRevision"] = "r2"
    pods = [env.fake.objects[f"{PODS}/sessions-sentinel-{ordinal}"] for ordinal in range(3)]
    for ordinal in updated:
        metadata = pods[ordinal]["metadata"]
        metadata["annotations"][REVISION_ANNOTATION] = metadata["labels"]["controller-revision-hash"] = "r2"
    pods[2]["status"]["containerStatuses"][0]["lastState"] = {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}
    with pytest.raises(DeadlineExceededError, match=r"sessions-sentinel-2 to run for 60 s.*OOMKilled"):
        SentinelMonitorProvider().update("id", previous, {**previous, "workload_revision": "r2", "timeout_s": 2.0})
    assert all(env.fake.is_alive(f"{PODS}/sessions-sentinel-{ordinal}") for ordinal in range(3))


def test_sentinel_set_diff_reports_template_label_and_password_changes(
    env: GroupEnv, sentinels: Sentinels, capsys: pytest.CaptureFixture[str]
) -> None:
    env.create()
    current = monitor_inputs(env)
    created = SentinelMonitorProvider().create(current)
    assert SentinelMonitorProvider().diff("id", created.outs or {}, current).changes is False

    newer = {**current, "workload_revision": "r2"}
    assert SentinelMonitorProvider().diff("id", created.outs or {}, newer).changes is True
    assert "replace Sentinels: sentinel-2, then sentinel-1, then sentinel-0\n" in capsys.readouterr().err
    # An update was interrupted after it replaced one Sentinel. It is then resumed or reverted.
    workload = env.fake.objects[f"{SETS}/sessions-sentinel"]
    replaced = env.fake.objects[f"{PODS}/sessions-sentinel-2"]["metadata"]
    for revision in ("r2", "r1"):
        workload["spec"]["template"]["metadata"]["annotations"][REVISION_ANNOTATION] = revision
        workload["status"]["updateRevision"] = revision
        replaced["annotations"][REVISION_ANNOTATION] = replaced["labels"]["controller-revision-hash"] = "r2"
        if revision == "r2":
            for inputs, remaining in ((newer, "sentinel-1, then sentinel-0"), (current, "sentinel-2")):
                assert SentinelMonitorProvider().diff("id", created.outs or {}, inputs).changes is True
                assert f"replace Sentinels: {remaining}\n" in capsys.readouterr().err
    replaced["annotations"][REVISION_ANNOTATION] = replaced["labels"]["controller-revision-hash"] = "r1"

    del env.fake.objects[f"{PODS}/sessions-sentinel-1"]["metadata"]["labels"]["app.kubernetes.io/instance"]
    assert SentinelMonitorProvider().diff("id", created.outs or {}, current).changes is True
    assert (
        "restore selector labels of Pod sessions-sentinel-1: app.kubernetes.io/instance=sessions"
        in capsys.readouterr().err
    )
    SentinelMonitorProvider().update("id", created.outs or {}, current)
    assert SentinelMonitorProvider().diff("id", created.outs or {}, current).changes is False
    put_passwords(env.fake, "changed by hand")
    assert SentinelMonitorProvider().diff("id", created.outs or {}, current).changes is True
    line = "restart Sentinels to load the changed password: sentinel-2, then sentinel-1, then sentinel-0"
    assert line in capsys.readouterr().err
    # No Sentinel restarts until all servers accept the new password.
    monitored_servers = {"volumes": [{"name": "sentinel", "secret": {"secretName": "sessions-sentinel-system"}}]}
    ports = {"containers": [{"name": "server", "ports": [{"name": "valkey", "containerPort": PORT}]}]}
    for member in (FIRST, SECOND, THIRD):
        env.fake.objects[f"{PODS}/sessions-{member}"]["spec"] |= {**monitored_servers, **ports}
        env.group.execute(member, "ACL", "SETUSER", "_operator", "on", ">manages", "+acl|list")
    env.fake.put("/api/v1/namespaces/valkey/secrets/sessions-system", secret_object({"_operator": "manages"}))
    env.group.execute(FIRST, "ACL", "SETUSER", "_sentinel", "on", ">changed by hand", "+ping")
    inputs = decode_props(SentinelInputs, current)
    discovery = SentinelDiscovery(kube_client(inputs), inputs.namespace, inputs.set_name, inputs.port)
    with closing(SentinelAuthCheck(discovery, inputs)) as connections:
        assert connections.servers_rejecting_password() == ["sessions-s0-1", "sessions-s0-2"]


def test_sentinel_set_that_an_unfinished_pause_stopped_is_started(env: GroupEnv, sentinels: Sentinels) -> None:
    """Without a refresh, Pulumi does not write the StatefulSet, because its inputs are unchanged."""
    assert len(sentinels.servers) == 3
    current, spec = monitor_inputs(env), env.fake.objects[f"{SETS}/sessions-sentinel"]["spec"]
    spec["replicas"] = 0
    stopped = {path: env.fake.objects.pop(path) for path in (f"{PODS}/sessions-sentinel-{n}" for n in range(3))}
    assert SentinelMonitorProvider().diff("id", current, current).changes is True
    env.fake.objects |= stopped
    SentinelMonitorProvider().update("id", current, current)
    assert env.fake.objects[f"{SETS}/sessions-sentinel"]["spec"]["replicas"] == 3


def test_running_sentinels_block_enabling_tls(env: GroupEnv, sentinels: Sentinels) -> None:
    """The first update started only the Sentinels. With `tls` enabled, no update could connect to them."""
    for member in (FIRST, SECOND, THIRD):
        env.fake.objects[f"{PODS}/sessions-{member}"]["status"]["phase"] = "Pending"
    assert len(sentinels.servers) == 3
    tls = {"secretName": "certificates", "members": [], "services": []}
    inputs = preflight_inputs(env, architecture="failover", sentinels=sentinel(), tls=tls)
    (failure,) = PreflightProvider().check({}, inputs).failures
    assert "tls: cannot enable TLS while the instance's Sentinels" in failure.reason
    assert PreflightProvider().check({}, {**inputs, "tls": None}).failures == []


def test_monitors_left_by_interrupted_update_are_removed(env: GroupEnv, sentinels: Sentinels) -> None:
    """The monitors are not in Pulumi's state, and would react to a switchover with a failover."""
    env.create(**TO_REPLICA)
    previous = env.outs
    env.update()
    assert sentinels.reported_primaries() == {host(env, FIRST)}
    env.outs = previous
    env.update(**TO_REPLICA)
    assert sentinels.reported_primaries() == {""}
