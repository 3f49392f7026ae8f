"""Pausing and coming back, as the resources do it: real servers, an API server in this process."""

from __future__ import annotations

import json
import threading
import time
from contextlib import suppress
from typing import Any

import pytest
import valkey

from tests.integration.providers.test_slots import LEASE, OWNER, REPLICAS, SHARDS, STATUS, ClusterEnv, env
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, workload
from valkeyctl.dataplane.cluster.pause import aof_problems
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import connect
from valkeyctl.kube.desired_state import DesiredState, read_desired_state
from valkeyctl.operations import pause
from valkeyctl.operations.progress import UpdateFailedError
from valkeyctl.providers.assignment import ShardGuardProvider, SlotAssignmentProvider
from valkeyctl.providers.preflight import PreflightProvider

__all__ = ["env"]

SETTINGS = {"cluster-replica-no-failover": "yes", "shutdown-on-sigterm": "default", "maxmemory": "1"}
EVERY = [Member(shard, ordinal) for shard in range(SHARDS) for ordinal in range(1 + REPLICAS)]
LAYOUT = {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}


def preflight_inputs(env: ClusterEnv, *, paused: bool, **more: Any) -> dict[str, Any]:
    return {
        **{key: value for key, value in env.props().items() if key != "layout"},
        "objects": [],
        "settings": SETTINGS,
        "paused": paused,
        **more,
    }


def run_preflight(env: ClusterEnv, *, paused: bool, **more: Any) -> bool:
    """What an `up` does before the StatefulSets; whether there was anything to do."""
    inputs = preflight_inputs(env, paused=paused, **more)
    # The state says that all was done: so it is after an `up` that was killed.
    if not PreflightProvider().diff("valkey/sessions", inputs, inputs).changes:
        return False
    PreflightProvider().update("valkey/sessions", inputs, inputs)
    return True


def scale(env: ClusterEnv, replicas: int, *shards: int) -> None:
    """What Pulumi does then, and Kubernetes: the Pods go with their servers, or come back on their disks."""
    for shard in shards or range(SHARDS):
        made = workload(shard, replicas=replicas)
        made["metadata"] |= {"uid": f"uid-{shard}", "namespace": "valkey"}
        env.fake.put(f"{SETS}/sessions-s{shard}", made)
        members = [member for member in EVERY if member.shard == shard]
        if replicas:
            env.fleet.resume(*members)
            for member in members:
                address = env.fleet.servers[member].address
                env.fake.put(f"{PODS}/sessions-{member}", pod(shard, member.ordinal, podIP=address))
            continue
        env.fleet.stop(*members)
        for member in members:
            del env.fake.objects[f"{PODS}/sessions-{member}"]


def stored_desired_state(env: ClusterEnv) -> DesiredState:
    told = read_desired_state(connect(env.fake.kubeconfig, None), "valkey", "sessions")
    assert told is not None
    return told


def setting(env: ClusterEnv, member: Member, name: str) -> str:
    return str(env.fleet.ask(member, "CONFIG", "GET", name)[1])  # type: ignore[index]


def takes_writes(env: ClusterEnv, member: Member) -> bool:
    """Whether a write comes through; one that waits gets no answer."""
    with env.fleet.client(member) as client:
        client.connection_pool.connection_kwargs["socket_timeout"] = 0.5
        with suppress(valkey.TimeoutError):
            client.publish("channel", "x")
            return True
    return False


@pytest.fixture
def formed(env: ClusterEnv) -> tuple[ClusterEnv, dict[str, Any]]:
    env.publish()
    return env, env.create(persistent=True)


def test_everything_is_brought_to_rest_before_the_pods_go(
    formed: tuple[ClusterEnv, dict[str, Any]], capsys: pytest.CaptureFixture[str]
) -> None:
    env, outs = formed
    primary = Member(0, int(outs["primaries"]["s0"][-1]))
    assert takes_writes(env, primary)
    assert run_preflight(env, paused=True)
    told = capsys.readouterr().err
    assert "to do: stop all 6 Pods; the data stays on their 6 volumes" in told
    assert "caught up: all 6 Pods can stop" in told
    assert not takes_writes(env, primary)
    for member in EVERY:
        assert setting(env, member, "cluster-replica-no-failover") == "yes"
        assert setting(env, member, "shutdown-on-sigterm") == "default"
        assert setting(env, member, "maxmemory") == "0", "what isn't for the end is the agents' to apply"
    assert stored_desired_state(env).paused
    assert stored_desired_state(env).spec.formed
    assert json.loads(env.status["declared"])["paused"] is True
    assert not env.fake.objects[LEASE]["spec"]["holderIdentity"]
    # Killed here, the next `up` does it once more.
    assert run_preflight(env, paused=True)
    assert not takes_writes(env, primary)


def test_a_primary_whose_pod_lost_a_label_is_held_too(formed: tuple[ClusterEnv, dict[str, Any]]) -> None:
    """Its StatefulSet doesn't know it any more, and wouldn't stop it."""
    env, outs = formed
    primary = Member(0, int(outs["primaries"]["s0"][-1]))
    del env.fake.objects[f"{PODS}/sessions-{primary}"]["metadata"]["labels"]["valkeyctl/shard"]
    assert run_preflight(env, paused=True)
    assert not takes_writes(env, primary)


def test_a_primary_whose_label_may_not_be_put_back_is_not_left_running(
    formed: tuple[ClusterEnv, dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    env, outs = formed
    monkeypatch.setattr(pause, "SYNC_TIMEOUT_S", 1.0)
    name = str(outs["primaries"]["s0"])
    del env.fake.objects[f"{PODS}/{name}"]["metadata"]["labels"]["valkeyctl/shard"]
    env.fake.fault = lambda method, path: 403 if method == "PATCH" and "/pods/" in path else None
    with pytest.raises(BlockedError, match=f"no primary is reachable .*{name}"):
        run_preflight(env, paused=True)


def test_a_primary_that_was_silent_for_a_moment_is_held_too(
    formed: tuple[ClusterEnv, dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a busy machine one answers too late for one look: it was taken for a replica that had taken over."""
    env, outs = formed
    late, seen = Member(2, int(outs["primaries"]["s2"][-1])), pause.serving_primaries
    silent = iter((late,))

    def first_without(*of: Any) -> tuple[Member, ...]:
        missing = next(silent, None)
        return tuple(member for member in seen(*of) if member != missing)

    monkeypatch.setattr(pause, "serving_primaries", first_without)
    assert run_preflight(env, paused=True)
    assert not takes_writes(env, late)


def test_taken_back_before_a_pod_went_all_goes_on(
    formed: tuple[ClusterEnv, dict[str, Any]], capsys: pytest.CaptureFixture[str]
) -> None:
    env, outs = formed
    primary = Member(0, int(outs["primaries"]["s0"][-1]))
    run_preflight(env, paused=True)
    assert run_preflight(env, paused=False)
    assert "to do: cancel an unfinished pause" in capsys.readouterr().err
    assert takes_writes(env, primary)
    assert not stored_desired_state(env).paused
    assert json.loads(env.status["declared"])["paused"] is False
    assert not run_preflight(env, paused=False), "and then there is nothing to do"


def test_the_layout_that_is_told_of_a_paused_instance_is_the_one_it_has(
    formed: tuple[ClusterEnv, dict[str, Any]],
) -> None:
    """Slots that had yet to move when it was paused haven't moved since."""
    env, outs = formed
    run_preflight(env, paused=True)
    scale(env, 0)
    inputs = env.props(persistent=True, paused=True)
    inputs["layout"] = {**inputs["layout"], "0": "0-5461", "1": "5462-10921"}
    paused = SlotAssignmentProvider().update("id", outs, inputs).outs
    assert paused is not None
    assert paused["layout"] == LAYOUT == json.loads(env.status["layout"])
    read = SlotAssignmentProvider().read("id", paused).outs
    assert read is not None
    assert read["layout"] == LAYOUT


@pytest.mark.core
def test_paused_and_back_with_the_same_members(formed: tuple[ClusterEnv, dict[str, Any]]) -> None:
    env, outs = formed
    ids = env.fleet.ids()
    run_preflight(env, paused=True)
    scale(env, 0)
    inputs = env.props(persistent=True, paused=True)
    assert SlotAssignmentProvider().diff("id", outs, inputs).changes is True
    paused = SlotAssignmentProvider().update("id", outs, inputs).outs
    assert paused is not None
    assert paused["phase"] == "Paused"
    assert paused["conditions"] == [{"type": "Paused", "status": "True", "reason": "NoPods"}]
    for key in ("layout", "primaries", "endpoints", "secret_name", "server_version"):
        assert paused[key] == outs[key]
    # A refresh finds the same, and another `up` nothing to do.
    assert SlotAssignmentProvider().read("id", paused).outs == paused
    assert SlotAssignmentProvider().diff("id", paused, inputs).changes is False
    # Pods that a refresh still saw have gone since: the outputs must not stay at what it saw.
    seen = {
        **paused,
        "phase": "Degraded",
        "conditions": [{"type": "Paused", "status": "False", "reason": "PodsRunning"}],
    }
    assert SlotAssignmentProvider().diff("id", seen, inputs).changes is True
    assert SlotAssignmentProvider().update("id", seen, inputs).outs == paused
    assert not run_preflight(env, paused=True)
    assert (env.status["phase"], env.status["formed"]) == ("Paused", "true")
    assert ("Normal", "Paused") in {(event["type"], event["reason"]) for event in env.events()}

    assert run_preflight(env, paused=False)
    assert not stored_desired_state(env).paused, "the agents may help from the first Pod on"
    scale(env, 2)
    again = env.props(persistent=True)
    assert SlotAssignmentProvider().diff("id", paused, again).changes is True
    back = SlotAssignmentProvider().update("id", paused, again).outs
    assert back is not None
    assert back["phase"] == "Ready"
    assert env.fleet.ids() == ids
    assert (back["layout"], back["primaries"]) == (outs["layout"], outs["primaries"])
    assert SlotAssignmentProvider().diff("id", back, again).changes is False


def test_killed_between_two_shards_the_next_one_stops_the_others(formed: tuple[ClusterEnv, dict[str, Any]]) -> None:
    env, outs = formed
    run_preflight(env, paused=True)
    scale(env, 0, 0)
    # Writes went on meanwhile, and nobody has healed what is to stop.
    primaries = [Member(shard, int(outs["primaries"][f"s{shard}"][-1])) for shard in (1, 2)]
    for member in primaries:
        env.fleet.ask(member, "CLIENT", "UNPAUSE")
    assert run_preflight(env, paused=True)
    assert not any(takes_writes(env, member) for member in primaries)
    scale(env, 0, 1, 2)
    assert not run_preflight(env, paused=True)


def test_a_shard_that_left_and_is_not_deleted_yet_keeps_no_pause_from_its_end(
    formed: tuple[ClusterEnv, dict[str, Any]], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Pulumi deletes its StatefulSet after the topology, of a scale in and of a pause: an `up` was killed before."""
    env, outs = formed
    monkeypatch.setattr(pause, "SYNC_TIMEOUT_S", 5.0)
    two = SlotAssignmentProvider().update("id", outs, env.props(persistent=True, shards=2.0)).outs
    assert two is not None
    capsys.readouterr()
    assert run_preflight(env, paused=True, shards=2.0)
    assert "to do: stop all 4 Pods; the data stays on their 4 volumes" in capsys.readouterr().err
    scale(env, 0, 0, 1)
    declared = env.props(persistent=True, paused=True, shards=2.0, timeout_s=3.0)
    for _ in range(2):
        paused = SlotAssignmentProvider().update("id", two, declared).outs
        assert paused is not None
        assert paused["phase"] == "Paused"
        # Killed here once more, nothing is left to bring to rest.
        assert not run_preflight(env, paused=True, shards=2.0)
        PreflightProvider().update("valkey/sessions", {}, preflight_inputs(env, paused=True, shards=2.0))
    ShardGuardProvider().delete("id", {**declared, "shard": 2.0})


def test_a_replica_that_does_not_come_is_told_of_and_not_waited_for_for_ever(
    formed: tuple[ClusterEnv, dict[str, Any]], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    env, outs = formed
    monkeypatch.setattr(pause, "SYNC_TIMEOUT_S", 1.0)
    replica = Member(1, 1 - int(outs["primaries"]["s1"][-1]))
    env.fleet.stop(replica)
    assert run_preflight(env, paused=True)
    told = capsys.readouterr().err
    assert f"not in sync: {replica}: wait until it has caught up" in told
    assert not takes_writes(env, Member(1, 1 - replica.ordinal))


def test_a_shard_whose_primary_does_not_answer_is_not_stopped(
    formed: tuple[ClusterEnv, dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    env, outs = formed
    monkeypatch.setattr(pause, "SYNC_TIMEOUT_S", 1.0)
    frozen = [member for member in EVERY if member.shard == 2]
    for member in frozen:
        env.fleet.servers[member].freeze()
    try:
        with pytest.raises(BlockedError, match=r"no primary is reachable .* sessions-s2-0, sessions-s2-1"):
            run_preflight(env, paused=True)
    finally:
        for member in frozen:
            env.fleet.servers[member].thaw()
    assert not stored_desired_state(env).paused
    assert takes_writes(env, Member(0, int(outs["primaries"]["s0"][-1])))


def test_copies_that_cannot_be_made_equal_leave_all_as_it_was(
    formed: tuple[ClusterEnv, dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    env, outs = formed
    monkeypatch.setattr(pause, "CATCH_UP_TIMEOUT_S", 0.0)
    monkeypatch.setattr(pause, "disk_problems", lambda *_: {Member(0, 0): "the append-only file has a fault"})
    with pytest.raises(BlockedError, match="cannot pause"):
        run_preflight(env, paused=True)
    assert not stored_desired_state(env).paused
    assert json.loads(env.status["declared"])["paused"] is False
    assert takes_writes(env, Member(0, int(outs["primaries"]["s0"][-1])))
    assert not env.fake.objects[LEASE]["spec"]["holderIdentity"]


def test_servers_whose_log_is_not_written_yet_are_not_stopped(formed: tuple[ClusterEnv, dict[str, Any]]) -> None:
    """They would end without saving anything: by what is declared, their log has all they hold."""
    env, outs = formed
    primary = Member(0, int(outs["primaries"]["s0"][-1]))
    settings = {**SETTINGS, "appendonly": "yes"}
    with pytest.raises(BlockedError, match="s0-0: AOF is not enabled yet") as raised:
        run_preflight(env, paused=True, settings=settings)
    assert "run `pulumi up` without `paused`" in str(raised.value)
    assert not stored_desired_state(env).paused
    assert takes_writes(env, primary)
    for member in EVERY:
        assert setting(env, member, "shutdown-on-sigterm") == "default"
        env.fleet.ask(member, "CONFIG", "SET", "appendonly", "yes")
    while aof_problems(env.fleet.dialer, env.fleet.directory()):
        time.sleep(0.1)
    assert run_preflight(env, paused=True, settings=settings)


def test_what_never_was_ready_just_stops(env: ClusterEnv) -> None:
    env.publish()
    assert run_preflight(env, paused=True)
    assert takes_writes(env, Member(0, 0))


def test_made_paused_it_is_formed_when_it_comes(env: ClusterEnv) -> None:
    for shard in range(SHARDS):
        made = workload(shard, replicas=0)
        made["metadata"] |= {"uid": f"uid-{shard}", "namespace": "valkey"}
        env.fake.put(f"{SETS}/sessions-s{shard}", made)
    paused = env.create(persistent=True, paused=True)
    assert (paused["phase"], paused["layout"]) == ("Paused", LAYOUT)
    assert SlotAssignmentProvider().read("id", paused).outs == paused
    assert SlotAssignmentProvider().diff("id", paused, env.props(persistent=True, paused=True)).changes is False
    assert "formed" not in env.status
    env.publish()
    run_preflight(env, paused=False)
    formed = SlotAssignmentProvider().update("id", paused, env.props(persistent=True)).outs
    assert formed is not None
    assert (formed["phase"], formed["layout"]) == ("Ready", LAYOUT)


def test_pods_that_stay_are_named(formed: tuple[ClusterEnv, dict[str, Any]]) -> None:
    env, outs = formed
    inputs = env.props(persistent=True, paused=True, timeout_s=1.0)
    with pytest.raises(
        UpdateFailedError, match=r"sessions is not paused: sessions-s0-0, .* and 2 more did not stop in time"
    ):
        SlotAssignmentProvider().update("id", outs, inputs)
    assert env.status["phase"] == "Degraded"
    assert "did not stop in time" in env.status["failure"]
    seen = SlotAssignmentProvider().read("id", {**outs, "paused": True}).outs
    assert seen is not None
    assert (seen["phase"], seen["conditions"][0]["reason"]) == ("Degraded", "PodsRunning")
    assert SlotAssignmentProvider().diff("id", {**outs, **inputs}, inputs).changes is True

    def go() -> None:
        time.sleep(0.5)
        for member in EVERY:
            del env.fake.objects[f"{PODS}/sessions-{member}"]
        for shard in range(SHARDS):
            env.fake.objects[f"{SETS}/sessions-s{shard}"]["spec"]["replicas"] = 0

    thread = threading.Thread(target=go)
    thread.start()
    done = SlotAssignmentProvider().update("id", outs, env.props(persistent=True, paused=True)).outs
    thread.join()
    assert done is not None
    assert done["phase"] == "Paused"
    assert "failure" not in env.status


def test_an_api_server_that_does_not_answer_is_unreachable_and_not_paused(fake: FakeApi) -> None:
    known = {
        "kubeconfig": fake.kubeconfig,
        "transport": "direct",
        "owner": OWNER,
        "namespace": "valkey",
        "instance": "sessions",
        "shards": 3.0,
        "replicas": 1.0,
        "layout": LAYOUT,
        "paused": True,
        "phase": "Paused",
    }
    fake.fault = lambda _method, path: 500 if "statefulsets" in path else None
    seen = SlotAssignmentProvider().read("id", known).outs
    assert seen is not None
    assert (seen["phase"], seen["layout"]) == ("Unreachable", LAYOUT)
    assert STATUS not in fake.objects
