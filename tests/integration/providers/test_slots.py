"""The topology resource end to end, but for Kubernetes and Pulumi: real servers, an API server in this process."""

from __future__ import annotations

import base64
import json
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import pytest

from tests.dataplane.cluster_helpers import write
from tests.dataplane.servers import NODE_TIMEOUT_MS, PORT, Fleet
from tests.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, unschedulable, waiting, workload
from tests.unit.kube.test_objects import owned
from valkeyctl.dataplane.client import Credentials, DirectDialer
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.slots import SlotSet, planned_layout
from valkeyctl.dataplane.view import View
from valkeyctl.kube.client import connect
from valkeyctl.kube.desired_state import read_desired_state
from valkeyctl.kube.errors import LeaseHeldError
from valkeyctl.operations import drift, pod_wait
from valkeyctl.operations.progress import UpdateFailedError
from valkeyctl.operations.scale_in import ShardStillNeededError
from valkeyctl.operations.topology import cluster as topology
from valkeyctl.providers.assignment import ShardGuardProvider, SlotAssignmentProvider

OWNER, PASSWORD = "acme/valkey/prod/sessions", "very-secret-password"
SECRET = "/api/v1/namespaces/valkey/secrets/sessions-auth"  # noqa: S105 - a path
STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"
DECLARED = "/api/v1/namespaces/valkey/configmaps/sessions-declared"
LEASE = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions"
SHARDS, REPLICAS = 3, 1


@dataclass
class ClusterEnv:
    """Servers, the Pods that stand for them, and the resource."""

    fake: FakeApi
    fleet: Fleet

    def publish(self, *but: Member) -> None:
        """Pods of all running servers, and StatefulSets."""
        for shard in range(SHARDS):
            made = workload(shard)
            made["metadata"] |= {"uid": f"uid-{shard}", "namespace": "valkey"}
            self.fake.put(f"{SETS}/sessions-s{shard}", made)
        for member, endpoint in self.fleet.directory().items():
            if member not in but:
                self.fake.put(f"{PODS}/{endpoint.pod}", pod(member.shard, member.ordinal, podIP=endpoint.address))

    def props(self, **more: Any) -> dict[str, Any]:
        declared = {
            "kubeconfig": self.fake.kubeconfig,
            "transport": "direct",
            "owner": OWNER,
            "namespace": "valkey",
            "instance": "sessions",
            "shards": float(SHARDS),
            "replicas": float(REPLICAS),
            "port": float(PORT),
            "timeout_s": 30.0,
            "node_timeout_ms": float(NODE_TIMEOUT_MS),
            "credentials": {"user": None, "secretName": "sessions-auth", "key": "password"},
            **more,
        }
        checked = SlotAssignmentProvider().check({}, declared)
        assert checked.failures == []
        return checked.inputs

    def create(self, **more: Any) -> dict[str, Any]:
        made = SlotAssignmentProvider().create(self.props(**more))
        assert made.id == "valkey/sessions"
        assert made.outs is not None
        return made.outs

    def primary(self, outs: Mapping[str, Any], shard: int) -> Member:
        """The member that has a shard's primary role."""
        return Member(shard, int(outs["primaries"][f"s{shard}"].rpartition("-")[2]))

    def preview(self, capsys: pytest.CaptureFixture[str], outs: dict[str, Any], **declared: Any) -> list[str]:
        """What a preview of another declaration says there is to do."""
        capsys.readouterr()
        checked = SlotAssignmentProvider().check(outs, {**self.props(), **declared})
        assert SlotAssignmentProvider().diff("valkey/sessions", outs, checked.inputs).changes is True
        return [line for line in capsys.readouterr().err.splitlines() if line.startswith("to do:")]

    @property
    def status(self) -> dict[str, str]:
        return self.fake.objects[STATUS]["data"]

    def events(self) -> list[dict[str, Any]]:
        return [o for path, o in self.fake.objects.items() if "/events/" in path]


@contextmanager
def running(fake: FakeApi, line: str = "9.1", options: Mapping[str, str] | None = None) -> Iterator[ClusterEnv]:
    """Servers that know nothing yet, and their password's Secret."""
    encoded = base64.b64encode(PASSWORD.encode()).decode()
    fake.put(SECRET, {"data": {"password": encoded}})
    spec = Spec("sessions", SHARDS, REPLICAS, planned_layout(SHARDS))
    with Fleet(spec, line, options or {}, password=PASSWORD) as fleet:
        fleet.start()
        yield ClusterEnv(fake, fleet)


@pytest.fixture
def env(fake: FakeApi) -> Iterator[ClusterEnv]:
    with running(fake) as made:
        yield made


@pytest.mark.core
def test_it_forms_tells_and_is_then_without_change(env: ClusterEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.publish()
    outs = env.create()
    assert outs["phase"] == "Ready"
    assert outs["layout"] == {"s0": "0-5460", "s1": "5461-10921", "s2": "10922-16383"}
    assert sorted(outs["primaries"]) == ["s0", "s1", "s2"]
    assert outs["endpoints"] == {
        "host": "sessions.valkey.svc",
        "port": PORT,
        "uri": f"valkey://sessions.valkey.svc:{PORT}",
    }
    assert outs["server_version"].startswith("9.1")
    assert outs["secret_name"] == "sessions-auth"  # noqa: S105 - a name
    # What a drift check compares stays the same while nothing changes.
    assert all(set(condition) == {"type", "status", "reason"} for condition in outs["conditions"])
    assert SlotAssignmentProvider().read("valkey/sessions", outs).outs == outs
    assert SlotAssignmentProvider().diff("valkey/sessions", outs, env.props()).changes is False

    status = env.status
    assert (status["phase"], status["formed"]) == ("Ready", "true")
    assert json.loads(status["declared"])["shards"] == SHARDS
    assert any("assign" in line for line in json.loads(status["done"]))
    assert not env.fake.objects[LEASE]["spec"]["holderIdentity"]
    reasons = {(event["type"], event["reason"]) for event in env.events()}
    assert {("Normal", "TopologyChanged"), ("Normal", "Ready")} <= reasons
    output = capsys.readouterr().err
    assert "assigned 16,384 slots to 3 shards (" in output
    assert "joined 6 nodes (" in output
    assert "Ready: 3 shards, 6 nodes, 16,384 slots covered" in output
    everything = json.dumps([outs, [o for path, o in env.fake.objects.items() if path != SECRET]])
    assert PASSWORD not in everything
    assert base64.b64encode(PASSWORD.encode()).decode() not in everything


def test_a_machine_that_is_busy_for_a_moment_is_no_drift(env: ClusterEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    """On two busy cores five of six servers gave no answer within two seconds: a drift check was red."""
    env.publish()
    outs = env.create()
    looks = iter((True, False, True, False))

    def deaf_at_first(spec: Spec, endpoints: Any, dialer: Any, **named: Any) -> View:
        return observe(spec, endpoints, DirectDialer(Credentials()) if next(looks) else dialer, **named)

    monkeypatch.setattr(topology, "observe", deaf_at_first)
    assert SlotAssignmentProvider().read("valkey/sessions", outs).outs == outs
    assert (
        SlotAssignmentProvider()
        .diff("valkey/sessions", outs, SlotAssignmentProvider().check(outs, env.props()).inputs)
        .changes
        is False
    )


def test_agents_are_told_what_is_declared_and_told_again_when_that_was_deleted(env: ClusterEnv) -> None:
    env.publish()
    outs = env.create(persistent=True, takeover_after_s=60.0)
    told = read_desired_state(connect(env.fake.kubeconfig, None), "valkey", "sessions")
    assert told is not None
    assert (told.owner, told.port) == (OWNER, PORT)
    assert told.spec.formed, "now that it has been Ready"
    assert (told.spec.persistent, told.spec.takeover_after_s) == (True, 60.0)
    inputs = env.props(persistent=True, takeover_after_s=60.0)
    assert SlotAssignmentProvider().diff("valkey/sessions", outs, inputs).changes is False
    del env.fake.objects[DECLARED]
    assert SlotAssignmentProvider().diff("valkey/sessions", outs, inputs).changes is True
    SlotAssignmentProvider().update("valkey/sessions", outs, inputs)
    assert read_desired_state(connect(env.fake.kubeconfig, None), "valkey", "sessions") == told
    SlotAssignmentProvider().delete("valkey/sessions", outs)
    assert DECLARED not in env.fake.objects, "what is being destroyed is not healed"


@pytest.mark.core
def test_what_was_changed_by_hand_is_seen_with_equal_inputs_and_put_back(env: ClusterEnv) -> None:
    env.publish()
    outs = env.create()
    replica = Member(1, 1) if outs["primaries"]["s1"] == "sessions-s1-0" else Member(1, 0)
    env.fleet.ask(replica, "CLUSTER", "RESET", "SOFT")
    seen = SlotAssignmentProvider().read("valkey/sessions", outs).outs
    assert seen is not None
    assert seen["phase"] == "Degraded"
    inputs = env.props()
    assert SlotAssignmentProvider().diff("valkey/sessions", seen, inputs).changes is True
    healed = SlotAssignmentProvider().update("valkey/sessions", seen, inputs).outs
    assert healed is not None
    assert healed["phase"] == "Ready"
    assert healed["layout"] == outs["layout"]


def test_a_pod_that_lost_a_label_gets_it_back(env: ClusterEnv) -> None:
    env.publish()
    outs = env.create()
    labels = env.fake.objects[f"{PODS}/sessions-s1-1"]["metadata"]["labels"]
    del labels["app.kubernetes.io/name"]
    assert SlotAssignmentProvider().diff("valkey/sessions", outs, env.props()).changes is True
    healed = SlotAssignmentProvider().update("valkey/sessions", outs, env.props()).outs or {}
    assert healed["phase"] == "Ready"
    assert "restored selector labels of Pod sessions-s1-1: app.kubernetes.io/name=valkey" in env.status["done"]


def test_a_preview_tells_what_the_slots_hold_that_will_move(
    env: ClusterEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    env.publish()
    outs = env.create()
    layout = planned_layout(SHARDS)
    moving = planned_layout(4, layout)[3]
    for shard, count in ((0, 30), (1, 40), (2, 50)):
        write(env.fleet, env.primary(outs, shard), layout[shard] & moving, count)
        write(env.fleet, env.primary(outs, shard), layout[shard] - moving, 5)
    line = "to do: scale out 3 -> 4 shards: migrate 4,096 slots"
    counts = "slots per shard: s0 5461 -> 4096, s1 5461 -> 4096, s2 5462 -> 4096, s3 0 -> 4096"
    assert env.preview(capsys, outs, shards=4.0) == [f"{line} (120 keys, less than 1 MB); {counts}"]
    # Nothing of it is in what Pulumi keeps: it would change with every key.
    assert "120" not in json.dumps(SlotAssignmentProvider().read("valkey/sessions", outs).outs)

    silent = [env.fleet.servers[Member(1, ordinal)] for ordinal in (0, 1)]
    for server in silent:
        server.freeze()
    try:
        told = env.preview(capsys, outs, shards=4.0)
    finally:
        for server in silent:
            server.thaw()
    size = "2,731 of them hold 80 keys, less than 1 MB; the primaries of the other 1,365 did not respond"
    assert told == [f"{line} ({size}); {counts}"]


def test_a_preview_of_members_that_are_all_silent_ends_soon_and_says_so(
    env: ClusterEnv, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    env.publish()
    outs = env.create()
    for server in env.fleet.servers.values():
        server.freeze()
    try:
        told = env.preview(capsys, outs, shards=4.0)
        monkeypatch.setattr(drift, "BRIEF_TIMEOUT_S", 0.3)
        sooner = env.preview(capsys, outs, shards=4.0)
    finally:
        for server in env.fleet.servers.values():
            server.thaw()
    assert "(size unknown: their primaries did not respond)" in told[0]
    assert "(size unknown: the servers did not respond)" in sooner[0]


def test_slots_that_an_interrupted_up_moved_are_told_with_equal_inputs(
    env: ClusterEnv, capsys: pytest.CaptureFixture[str]
) -> None:
    env.publish()
    outs = env.create()
    giver, taker = env.primary(outs, 0), env.primary(outs, 1)
    write(env.fleet, giver, SlotSet.span(0, 9), 7)
    env.fleet.ask(giver, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 9, "NODE", env.fleet.ids()[taker])
    until = time.monotonic() + 20
    while "0-9" not in str(env.fleet.ask(taker, "CLUSTER", "NODES")).split("myself")[1].split("\n")[0]:
        assert time.monotonic() < until
        time.sleep(0.05)
    told = env.preview(capsys, outs)
    assert told == ["to do: restore the slot layout: migrate 10 slots (7 keys, less than 1 MB)"]


def test_a_node_timeout_that_was_changed_by_hand_is_seen_and_put_back(env: ClusterEnv) -> None:
    env.publish()
    outs = env.create()
    env.fleet.ask(Member(1, 1), "CONFIG", "SET", "cluster-node-timeout", "9000")
    inputs = env.props()
    assert SlotAssignmentProvider().diff("valkey/sessions", outs, inputs).changes is True
    SlotAssignmentProvider().update("valkey/sessions", outs, inputs)
    told = env.fleet.ask(Member(1, 1), "CONFIG", "GET", "cluster-node-timeout")
    assert told == ["cluster-node-timeout", str(NODE_TIMEOUT_MS)]


def test_slots_that_nobody_serves_are_seen_again_and_again_until_they_are_put_back(env: ClusterEnv) -> None:
    env.publish()
    outs = env.create()
    for member in env.fleet.servers:
        env.fleet.ask(member, "CLUSTER", "DELSLOTSRANGE", "100", "200", "6000", "6000")
    seen = outs
    for _ in range(2):  # A second refresh finds what the first one wrote.
        seen = SlotAssignmentProvider().read("valkey/sessions", seen).outs or {}
        assert seen["phase"] != "Ready"
        assert seen["layout"]["s0"] == "0-99,201-5460"
    inputs = env.props()
    assert SlotAssignmentProvider().diff("valkey/sessions", seen, inputs).changes is True
    healed = SlotAssignmentProvider().update("valkey/sessions", seen, inputs).outs
    assert healed is not None
    assert healed == outs


def test_a_pod_that_fits_nowhere_ends_it_at_its_deadline_with_name_and_reason(env: ClusterEnv) -> None:
    missing = Member(2, 1)
    env.publish(missing)
    env.fake.put(f"{PODS}/sessions-s2-1", unschedulable(2, 1, "0/3 nodes are available: 3 Insufficient cpu."))
    began = time.monotonic()
    with pytest.raises(UpdateFailedError) as raised:
        env.create(timeout_s=6.0)
    assert 5 < time.monotonic() - began < TIMEOUT_S
    told = str(raised.value)
    assert "sessions-s2-1: PodUnschedulable (0/3 nodes are available: 3 Insufficient cpu.)" in told
    assert PASSWORD not in told
    assert "formed" not in env.status
    assert env.status["phase"] in ("Degraded", "Failed")
    assert "Insufficient cpu" in env.status["failure"]
    assert env.status["failureOf"].startswith("up of ")
    conditions = {c["type"]: c for c in json.loads(env.status["conditions"])}
    assert conditions["PodsScheduled"]["status"] == "False"
    assert conditions["PodsScheduled"]["reason"] == "PodUnschedulable"
    warnings = [event for event in env.events() if event["type"] == "Warning"]
    assert {event["involvedObject"]["name"] for event in warnings} == {"sessions-s0", "sessions-s1", "sessions-s2"}
    assert "Insufficient cpu" in warnings[0]["message"]
    assert not env.fake.objects[LEASE]["spec"]["holderIdentity"]

    # With the Pod there, the next run completes it: under which ids is free, as nobody had slots (ADR 0009).
    env.publish()
    assert env.create()["phase"] == "Ready"
    assert "failure" not in env.status


def test_pods_that_no_waiting_heals_end_it_before_the_deadline(
    env: ClusterEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(pod_wait.STUCK_POD_TIMEOUT_S, "ImagePullBackOff", 1.0)
    monkeypatch.setattr(pod_wait, "POD_CHECK_INTERVAL_S", 0.2)
    env.publish(Member(0, 1))
    stuck = pod(0, 1, podIP=None, containerStatuses=waiting("ImagePullBackOff", "no such image"))
    env.fake.put(f"{PODS}/sessions-s0-1", stuck)
    began = time.monotonic()
    with pytest.raises(UpdateFailedError, match=r"sessions-s0-1: ImagePullBackOff \(no such image\)"):
        env.create(timeout_s=LONG_WAIT_S)
    assert time.monotonic() - began < TIMEOUT_S


def test_a_shard_that_never_started_is_taken_back(env: ClusterEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(pod_wait.STUCK_POD_TIMEOUT_S, "ImagePullBackOff", 0.0)
    monkeypatch.setattr(pod_wait, "POD_CHECK_INTERVAL_S", 0.0)
    env.publish()
    outs = env.create()
    env.fake.put(f"{SETS}/sessions-s3", workload(3))
    stuck = pod(3, 0, podIP=None, containerStatuses=waiting("ImagePullBackOff", "no such image"))
    env.fake.put(f"{PODS}/sessions-s3-0", stuck)
    # Something to do, so that it takes more than a look.
    env.fleet.ask(Member(0, 0), "CONFIG", "SET", "cluster-node-timeout", 9999)
    again = SlotAssignmentProvider().update("valkey/sessions", outs, env.props()).outs
    assert again is not None
    assert [
        one["type"] for one in again["conditions"] if one["status"] != "True" and one["type"] != "PodsOutdated"
    ] == []
    ShardGuardProvider().delete("id", {**env.props(), "shard": 3.0})


def test_a_wrong_password_is_said_without_being_shown(env: ClusterEnv) -> None:
    env.publish()
    env.fake.put(SECRET, {"data": {"password": base64.b64encode(b"other-secret").decode()}})
    with pytest.raises(ValkeyctlError) as raised:
        env.create(timeout_s=4.0)
    assert "password" in str(raised.value)
    assert "other-secret" not in f"{raised.value}{env.status}{env.events()}"


@pytest.mark.core
def test_a_held_lease_names_its_holder_and_changes_nothing(env: ClusterEnv) -> None:
    env.publish()
    held = {"holderIdentity": "ann@laptop", "leaseDurationSeconds": 10, "acquireTime": "2026-01-01T00:00:00Z"}
    env.fake.put(LEASE, {"spec": held})
    stop = threading.Event()

    def renew() -> None:
        while not stop.wait(0.2):
            env.fake.put(LEASE, env.fake.objects[LEASE])

    thread = threading.Thread(target=renew)
    thread.start()
    try:
        with pytest.raises(LeaseHeldError, match="ann@laptop"):
            env.create()
    finally:
        stop.set()
        thread.join()
    assert STATUS not in env.fake.objects
    assert "cluster_known_nodes:1" in str(env.fleet.ask(Member(0, 0), "CLUSTER", "INFO"))


def test_a_lease_that_is_lost_stops_it_and_the_next_run_finishes(env: ClusterEnv) -> None:
    missing = Member(2, 1)
    env.publish(missing)

    def steal() -> None:
        while LEASE not in env.fake.objects:
            time.sleep(0.05)
        time.sleep(0.5)
        env.fake.put(LEASE, {"spec": {"holderIdentity": "bob@desk", "leaseDurationSeconds": 1}})

    thread = threading.Thread(target=steal)
    thread.start()
    with pytest.raises(ReconcileInterruptedError, match="taken over by bob@desk"):
        env.create(timeout_s=30.0)
    thread.join()
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == "bob@desk"
    env.publish()
    assert env.create()["phase"] == "Ready"


@pytest.mark.core
def test_guards_hold_their_shards_until_the_instance_goes(env: ClusterEnv) -> None:
    env.publish()
    outs = env.create()
    guard = {key: value for key, value in outs.items() if key != "layout"} | {"shard": 1.0}
    with pytest.raises(ShardStillNeededError, match=r"shard s1 still holds data: s1-\d owns 5461 slots"):
        ShardGuardProvider().delete("id", guard)
    SlotAssignmentProvider().delete("valkey/sessions", outs)
    ShardGuardProvider().delete("id", guard)
    # A destroy that was given up half way: the next `up` takes the mark back.
    env.create()
    assert "destroying" not in env.status
    with pytest.raises(ShardStillNeededError):
        ShardGuardProvider().delete("id", guard)
    # One that fails brings no topology into Pulumi's state, which could let the shards go: so they go without it.
    SlotAssignmentProvider().delete("valkey/sessions", outs)
    env.fleet.stop(Member(1, 0), Member(1, 1))
    with pytest.raises(UpdateFailedError):
        env.create(timeout_s=3.0)
    ShardGuardProvider().delete("id", guard)


def test_a_cluster_is_read_as_unreachable_when_nobody_answers(env: ClusterEnv) -> None:
    env.publish()
    outs = env.create()
    for server in env.fleet.servers.values():
        server.freeze()
    try:
        began = time.monotonic()
        seen = SlotAssignmentProvider().read("valkey/sessions", outs)
        assert time.monotonic() - began < TIMEOUT_S
    finally:
        for server in env.fleet.servers.values():
            server.thaw()
    assert seen.id == "valkey/sessions"
    assert seen.outs is not None
    assert seen.outs["phase"] == "Unreachable"
    # What was known of the layout is not forgotten for that.
    assert seen.outs["layout"] == outs["layout"]


def test_pods_of_others_with_our_labels_are_never_spoken_to(env: ClusterEnv) -> None:
    env.publish()
    stranger = pod(0, 2, podIP="127.99.99.99")
    stranger["metadata"]["ownerReferences"] = []
    env.fake.put(f"{PODS}/sessions-s0-2", stranger)
    assert env.create()["phase"] == "Ready"


def test_the_status_of_the_instance_is_written_under_its_owner(env: ClusterEnv) -> None:
    env.publish()
    env.create()
    assert env.fake.objects[STATUS]["metadata"]["annotations"] == owned(OWNER)["metadata"]["annotations"]
