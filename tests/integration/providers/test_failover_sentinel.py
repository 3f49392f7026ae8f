"""The resource `PrimaryAssignment` with real Sentinels, which decide who is the primary."""

from __future__ import annotations

import base64
import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane.replication_group import Writer
from tests.dataplane.sentinels import OPERATOR, SENTINEL_PORT, SHORTEN_PERIODS, SentinelServer, fixed_id
from tests.dataplane.servers import PORT, READY_S, new_address
from tests.integration.operations.test_group_pause_and_scale_in import preflight_inputs
from tests.integration.providers.replication_env import FIRST, SECOND, STATUS, THIRD, GroupEnv, group_env
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import REVISION_ANNOTATION
from valkeyctl.operations.progress import UpdateFailedError
from valkeyctl.operations.sentinel_rollout import sentinel_set_of
from valkeyctl.providers.assignment import PrimaryAssignmentProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.sentinels import SentinelMonitorProvider

NAME = "valkey.sessions"
TO_REPLICA: dict[str, Any] = {"architecture": "replica", "sentinel": None}
LABELS = {"app.kubernetes.io/name": "valkey-sentinel", "app.kubernetes.io/instance": "sessions"}
CREDENTIALS = {"user": OPERATOR.user, "secretName": "sessions-sentinel", "key": "operator"}


@dataclass
class Sentinels:
    """Sentinel processes, and the Pods that stand for them."""

    fake: FakeApi
    root: Path
    line: str
    servers: dict[int, SentinelServer] = field(default_factory=dict[int, SentinelServer])

    def declare(self, replicas: int) -> None:
        """Writes the StatefulSet, and has as many run."""
        made = {
            "metadata": {"name": "sessions-sentinel", "labels": LABELS},
            "spec": {
                "replicas": replicas,
                "selector": {"matchLabels": LABELS},
                "template": {"metadata": {"annotations": {REVISION_ANNOTATION: "r1"}}},
            },
            "status": {"updateRevision": "r1"},
        }
        self.fake.put(f"{SETS}/sessions-sentinel", made)
        for ordinal in range(replicas):
            if ordinal not in self.servers:
                self._start(ordinal)
        for ordinal in [known for known in self.servers if known >= replicas]:
            self.fake.remove(f"{PODS}/sessions-sentinel-{ordinal}")
            self.servers.pop(ordinal).kill()

    def _start(self, ordinal: int) -> None:
        directory = Path(tempfile.mkdtemp(dir=self.root))
        server = SentinelServer(self.line, "", new_address(), directory, {}, sentinel_id=fixed_id(ordinal))
        server.start()
        server.await_ping()
        with server.client() as client:
            client.execute_command(*SHORTEN_PERIODS)
        self.servers[ordinal] = server
        name = f"sessions-sentinel-{ordinal}"
        owner = {"kind": "StatefulSet", "name": "sessions-sentinel", "controller": True}
        made = {
            "metadata": {
                "name": name,
                "generateName": "sessions-sentinel-",
                "labels": {**LABELS, "controller-revision-hash": "r1"},
                "annotations": {REVISION_ANNOTATION: "r1"},
                "ownerReferences": [owner],
            },
            "spec": {"nodeName": "node1"},
            "status": {
                "phase": "Running",
                "podIP": server.address,
                "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [{"name": "sentinel", "state": {"running": {}}, "restartCount": 0}],
            },
        }
        self.fake.put(f"{PODS}/{name}", made)

    def named(self) -> set[str]:
        """Whom they name as the primary, by address; "" for one that doesn't monitor it."""
        return {str(self._ask(ordinal, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)) for ordinal in self.servers}

    def tell(self, ordinal: int, *command: str | int) -> object:
        """One command to one of them."""
        with self.servers[ordinal].client() as client:
            return client.execute_command(*command)

    def _ask(self, ordinal: int, *command: str) -> object:
        found = self.tell(ordinal, *command)
        return found[0] if isinstance(found, list) and found else ""

    def close(self) -> None:
        for server in self.servers.values():
            server.kill()


def sentinel(replicas: int = 3) -> dict[str, Any]:
    """As the components declare them. Numbers come as floats."""
    return {
        "name": NAME,
        "set": "sessions-sentinel",
        "hosts": [f"sessions-sentinel-{n}.sessions-sentinel.valkey.svc:{SENTINEL_PORT}" for n in range(replicas)],
        "replicas": float(replicas),
        "quorum": float(replicas // 2 + 1),
        "down_after_ms": 2000.0,
        "failover_timeout_ms": 5000.0,
        "parallel_syncs": 2.0,
        "port": float(SENTINEL_PORT),
        "ids": {str(ordinal): fixed_id(ordinal) for ordinal in range(replicas)},
        "credentials": CREDENTIALS,
        "monitor_as": None,
        "any_quorum": False,
        "own": True,
    }


def keep_passwords(fake: FakeApi, operator: str) -> None:
    """What the Sentinels' Secret holds from now on."""
    told = {"operator": operator, "password": "for clients"}
    data = {key: base64.b64encode(password.encode()).decode() for key, password in told.items()}
    fake.put("/api/v1/namespaces/valkey/secrets/sessions-sentinel", {"data": data})


@contextmanager
def monitored_by_sentinels(fake: FakeApi, env: GroupEnv, root: Path, line: str = "9.1") -> Iterator[Sentinels]:
    keep_passwords(fake, str(OPERATOR.password))
    sentinels = Sentinels(fake, root, line)
    try:
        sentinels.declare(3)
        env.more |= {"architecture": "failover", "sentinel": sentinel()}
        yield sentinels
    finally:
        sentinels.close()


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as made:
        yield made


@pytest.fixture
def sentinels(fake: FakeApi, env: GroupEnv, tmp_path: Path) -> Iterator[Sentinels]:
    with monitored_by_sentinels(fake, env, tmp_path) as made:
        yield made


def host(env: GroupEnv, member: Member) -> str:
    return env.dataset.servers[member].host


def test_servers_are_formed_and_all_sentinels_monitor_them(env: GroupEnv, sentinels: Sentinels) -> None:
    outs = env.create()
    assert outs["phase"] == "Ready"
    assert outs["primary"] == "sessions-s0-0"
    assert sentinels.named() == {host(env, FIRST)}
    assert outs["endpoints"]["primaryName"] == NAME
    assert outs["endpoints"]["sentinels"][0].startswith("sessions-sentinel-0.")
    assert {one["type"]: one["status"] for one in outs["conditions"]} == {
        **dict.fromkeys(("Ready", "MembersPresent", "OnePrimary", "ReplicasInSync", "EndpointsSynced"), "True"),
        **dict.fromkeys(("SentinelsPresent", "SentinelsAgree", "Quorum", "PodsScheduled", "PodsStarted"), "True"),
        "PodsOutdated": "False",
    }
    assert env.changes() is False
    assert str(OPERATOR.password) not in json.dumps(env.fake.objects[STATUS])


@pytest.mark.core
def test_a_roll_hands_over_with_the_sentinels_and_loses_no_write(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.sets.declare("r2")
    with Writer(env.dataset) as writer:
        writer.await_more()
        outs = env.update(workload_revision="r2")
        writer.await_more()
    assert outs["phase"] == "Ready"
    assert {env.sets.revisions()[f"sessions-s0-{ordinal}"] for ordinal in range(3)} == {"r2"}
    assert [line for line in env.applied_steps() if "replaced Pod" in line] == [
        f"s0-{ordinal}: replaced Pod" for ordinal in (2, 1, 0)
    ]
    assert outs["primary"] == "sessions-s0-1"
    assert sentinels.named() == {host(env, SECOND)}
    assert env.endpoint_pods("rw") == ("sessions-s0-1",)
    assert writer.lost(SECOND) == []
    assert env.changes(workload_revision="r2") is False


def test_the_role_goes_to_where_it_is_declared(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    assert env.update(primary_ordinal=2.0)["primary"] == "sessions-s0-2"
    assert sentinels.named() == {host(env, THIRD)}
    assert env.endpoint_pods("rw") == ("sessions-s0-2",)
    assert env.changes(primary_ordinal=2.0) is False


def test_a_failover_of_theirs_is_followed(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.dataset.write(FIRST, "before")
    env.dataset.kill(FIRST)
    deadline = time.monotonic() + READY_S
    while sentinels.named() & {host(env, FIRST), ""}:
        assert time.monotonic() < deadline
        time.sleep(0.1)
    env.dataset.start(FIRST)
    outs = env.update()
    assert outs["phase"] == "Ready"
    assert outs["primary"] in ("sessions-s0-1", "sessions-s0-2")
    now = Member(0, int(outs["primary"][-1]))
    assert env.endpoint_pods("rw") == (outs["primary"],)
    assert env.dataset.ask(now, "DBSIZE") == 20


def test_what_the_sentinels_can_not_decide_any_more_is_decided(env: GroupEnv, sentinels: Sentinels) -> None:
    """Two don't know the name, the third would wait for long, no server is the primary, and none could be chosen."""
    env.create()
    env.dataset.write(FIRST, "kept")
    for member in (SECOND, THIRD):
        env.dataset.ask(member, "CONFIG", "SET", "replica-priority", 0)
    for ordinal in (0, 1):
        sentinels.tell(ordinal, "SENTINEL", "REMOVE", NAME)
    sentinels.tell(2, "SENTINEL", "SET", NAME, "quorum", 1, "down-after-milliseconds", 600_000)
    env.dataset.ask(FIRST, "REPLICAOF", "127.0.0.9", 7)
    outs = env.update()
    assert outs["phase"] == "Ready"
    now = Member(0, int(outs["primary"][-1]))
    assert sentinels.named() == {host(env, now)}
    assert env.dataset.ask(now, "DBSIZE") == 20
    assert env.changes() is False


def test_sentinels_come_and_go_and_are_forgotten(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    sentinels.declare(5)
    outs = env.update(sentinel=sentinel(5))
    assert outs["phase"] == "Ready"
    assert len(sentinels.servers) == 5
    assert sentinels.named() == {host(env, FIRST)}
    sentinels.declare(3)
    outs = env.update(sentinel=sentinel(3))
    assert outs["phase"] == "Ready"
    assert env.changes(sentinel=sentinel(3)) is False


@pytest.mark.core
def test_it_moves_to_replica_and_back_in_place(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    env.dataset.write(FIRST, "kept")
    found = PrimaryAssignmentProvider().diff("id", env.outs, env.inputs(**TO_REPLICA))
    assert (found.changes, found.replaces) == (True, [])
    outs = env.update(**TO_REPLICA)
    assert outs["phase"] == "Ready"
    assert sentinels.named() == {""}, "they forgot it"
    outs = env.update()
    assert outs["phase"] == "Ready"
    assert sentinels.named() == {host(env, FIRST)}
    assert env.dataset.ask(FIRST, "DBSIZE") == 20


def test_sentinels_that_stay_and_can_not_be_told_end_an_up_as_any_failure_does(
    env: GroupEnv, sentinels: Sentinels
) -> None:
    """They belong to others too, and would fail the dataset over still."""
    referred = {**sentinel(), "own": False}
    env.create(sentinel=referred)
    sentinels.servers[0].kill()
    with pytest.raises(UpdateFailedError, match=f"SENTINEL REMOVE {NAME} failed on sentinel-0") as raised:
        env.update(**TO_REPLICA)
    assert "all Sentinels are running" in str(raised.value)
    status = json.loads(json.dumps(env.fake.objects[STATUS]["data"]))
    assert "SENTINEL REMOVE" in status["failure"]


def test_what_sentinels_know_of_an_earlier_time_counts_no_more(env: GroupEnv, sentinels: Sentinels) -> None:
    """They weren't there when the dataset left them, and name the primary of that time."""
    env.create()
    away = {path: env.fake.objects[path] for path in list(env.fake.objects) if "/pods/sessions-sentinel-" in path}
    for path in away:
        env.fake.remove(path)
    assert env.update(**TO_REPLICA, primary_ordinal=1.0)["primary"] == "sessions-s0-1"
    for path, pod in away.items():
        env.fake.put(path, pod)
    outs = env.update()
    assert (outs["phase"], outs["primary"]) == ("Ready", "sessions-s0-1")
    assert [line for line in env.applied_steps() if "(SENTINEL REMOVE)" in line] == [
        f"sentinel-0, sentinel-1, sentinel-2: stop monitoring {NAME} (SENTINEL REMOVE)"
    ]
    assert sentinels.named() == {host(env, SECOND)}


def test_sentinels_that_were_deleted_with_their_secret_need_not_be_told(env: GroupEnv, sentinels: Sentinels) -> None:
    env.create()
    for path in [path for path in env.fake.objects if "/sessions-sentinel" in path]:
        env.fake.remove(path)
    assert env.update(**TO_REPLICA)["phase"] == "Ready"


def test_who_watched_it_is_known_as_long_as_it_is_paused(env: GroupEnv, sentinels: Sentinels) -> None:
    """They are told when its Pods come back."""
    env.create(persistent=True)
    env.sets.scale(0)
    env.update(**TO_REPLICA, persistent=True, paused=True)
    env.sets.scale(3)
    assert env.update(**TO_REPLICA, persistent=True)["phase"] == "Ready"
    assert sentinels.named() == {""}


def test_sentinels_that_stay_forget_it_as_long_as_it_is_paused(env: GroupEnv, sentinels: Sentinels) -> None:
    """Another instance that they watch may get its addresses, and they would fail that one over."""
    shared: dict[str, Any] = {"sentinel": {**sentinel(), "own": False}, "persistent": True}
    env.create(**shared, primary_ordinal=1.0)
    env.sets.scale(0)
    env.update(**shared, paused=True)
    assert sentinels.named() == {""}
    env.sets.scale(3)
    outs = env.update(**shared)
    assert (outs["phase"], outs["primary"]) == ("Ready", "sessions-s0-1")
    assert sentinels.named() == {host(env, SECOND)}


def test_a_single_member_is_watched_and_gets_replicas(env: GroupEnv, sentinels: Sentinels) -> None:
    env.sets.scale(1)
    assert env.create(replicas=0.0)["phase"] == "Ready"
    assert sentinels.named() == {host(env, FIRST)}
    assert env.endpoint_pods("ro") == ("sessions-s0-0",)
    assert env.changes(replicas=0.0) is False
    env.sets.scale(3)
    assert env.update(replicas=2.0)["phase"] == "Ready"
    assert env.endpoint_pods("ro") == ("sessions-s0-1", "sessions-s0-2")


def set_declared(env: GroupEnv) -> dict[str, Any]:
    return {
        **{key: env.inputs()[key] for key in ("kubeconfig", "transport", "owner", "namespace")},
        "set_name": "sessions-sentinel",
        "replicas": 3.0,
        "port": float(SENTINEL_PORT),
        "credentials": CREDENTIALS,
        "timeout_s": 20.0,
        "workload_revision": "r1",
    }


def test_no_sentinel_is_evicted_where_another_is_lost_while_a_budget_refuses(
    env: GroupEnv, sentinels: Sentinels
) -> None:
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
        SentinelMonitorProvider().create({**set_declared(env), "workload_revision": "r2", "timeout_s": 3.0})
    assert refused == [f"{PODS}/sessions-sentinel-2"]
    assert refused[0] in env.fake.objects


def test_the_set_waits_for_all_to_answer_and_is_started_anew_with_a_changed_password(
    env: GroupEnv, sentinels: Sentinels, capsys: pytest.CaptureFixture[str]
) -> None:
    env.create()
    declared = set_declared(env)
    made = SentinelMonitorProvider().create(declared)
    assert SentinelMonitorProvider().diff("id", made.outs or {}, declared).changes is False

    newer = {**declared, "workload_revision": "r2"}
    assert SentinelMonitorProvider().diff("id", made.outs or {}, newer).changes is True
    assert "replace Sentinels: sentinel-2, then sentinel-1, then sentinel-0\n" in capsys.readouterr().err
    # An `up` was killed when it had written the new template and replaced one. It is run again, or taken back.
    workload = env.fake.objects[f"{SETS}/sessions-sentinel"]
    replaced = env.fake.objects[f"{PODS}/sessions-sentinel-2"]["metadata"]
    for revision in ("r2", "r1"):
        workload["spec"]["template"]["metadata"]["annotations"][REVISION_ANNOTATION] = revision
        workload["status"]["updateRevision"] = revision
        replaced["annotations"][REVISION_ANNOTATION] = replaced["labels"]["controller-revision-hash"] = "r2"
        if revision == "r2":
            for asked, left in ((newer, "sentinel-1, then sentinel-0"), (declared, "sentinel-2")):
                assert SentinelMonitorProvider().diff("id", made.outs or {}, asked).changes is True
                assert f"replace Sentinels: {left}\n" in capsys.readouterr().err
    replaced["annotations"][REVISION_ANNOTATION] = replaced["labels"]["controller-revision-hash"] = "r1"

    del env.fake.objects[f"{PODS}/sessions-sentinel-1"]["metadata"]["labels"]["app.kubernetes.io/instance"]
    assert SentinelMonitorProvider().diff("id", made.outs or {}, declared).changes is True
    assert (
        "restore selector labels of Pod sessions-sentinel-1: app.kubernetes.io/instance=sessions"
        in capsys.readouterr().err
    )
    SentinelMonitorProvider().update("id", made.outs or {}, declared)
    assert SentinelMonitorProvider().diff("id", made.outs or {}, declared).changes is False
    keep_passwords(env.fake, "changed by hand")
    assert SentinelMonitorProvider().diff("id", made.outs or {}, declared).changes is True
    line = "restart Sentinels to load the changed password: sentinel-2, then sentinel-1, then sentinel-0"
    assert line in capsys.readouterr().err
    # None of them is before the servers let in who has the new one.
    monitored_servers = {"volumes": [{"name": "sentinel", "secret": {"secretName": "sessions-sentinel"}}]}
    ports = {"containers": [{"name": "server", "ports": [{"name": "valkey", "containerPort": PORT}]}]}
    for member in (FIRST, SECOND, THIRD):
        env.fake.objects[f"{PODS}/sessions-{member}"]["spec"] |= {**monitored_servers, **ports}
    env.dataset.ask(FIRST, "ACL", "SETUSER", "_sentinel", "on", ">changed by hand", "+ping")
    with sentinel_set_of(declared).connect() as connections:
        assert connections.servers_rejecting_password() == ["sessions-s0-1", "sessions-s0-2"]


def test_sentinels_alone_keep_an_instance_from_another_language(env: GroupEnv, sentinels: Sentinels) -> None:
    """The first `up` came as far as these, and then the config got `tls`: no `up` could speak with them any more."""
    for member in (FIRST, SECOND, THIRD):
        env.fake.objects[f"{PODS}/sessions-{member}"]["status"]["phase"] = "Pending"
    assert len(sentinels.servers) == 3
    tls = {"secretName": "certificates", "members": [], "services": []}
    inputs = preflight_inputs(env, architecture="failover", sentinels=sentinel(), tls=tls)
    (failure,) = PreflightProvider().check({}, inputs).failures
    assert "tls: cannot enable TLS while the instance's Sentinels" in failure.reason
    assert PreflightProvider().check({}, {**inputs, "tls": None}).failures == []


def test_sentinels_that_an_interrupted_up_brought_in_forget_it_before_anything_moves(
    env: GroupEnv, sentinels: Sentinels
) -> None:
    """Pulumi's state knows nothing of them; they would make another one the primary as soon as the role leaves them."""
    env.create(**TO_REPLICA)
    known = env.outs
    env.update()
    assert sentinels.named() == {host(env, FIRST)}
    env.outs = known
    env.update(**TO_REPLICA)
    assert sentinels.named() == {""}
