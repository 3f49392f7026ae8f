"""What `Preflight` does of a dataset before its Pods go: real servers, an API server in this process."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
import valkey

from tests.dataplane.replication_group import Writer
from tests.dataplane.servers import PORT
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
from tests.unit.kube.pod_builders import SETS
from tests.unit.kube.test_objects import owned
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.client import connect
from valkeyctl.kube.endpointslices import DesiredEndpoints, write_endpoints
from valkeyctl.kube.labels import OWNER_ANNOTATION
from valkeyctl.operations import pause, scale_in
from valkeyctl.providers.preflight import PreflightProvider

NAMESPACE = "/api/v1/namespaces/valkey"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/valkey/endpointslices"


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as made:
        yield made


def preflight_inputs(env: GroupEnv, **more: Any) -> dict[str, Any]:
    keys = ("kubeconfig", "transport", "owner", "namespace", "instance", "architecture", "replicas", "port")
    known = env.inputs()
    told = {key: known[key] for key in (*keys, "credentials")}
    return {**told, "objects": [], "settings": None, "storage": None, "paused": False, **more}


def run_preflight(env: GroupEnv, **more: Any) -> bool:
    """What an `up` does before the StatefulSet; whether there was anything to do."""
    inputs = preflight_inputs(env, **more)
    checked = PreflightProvider().check({}, inputs)
    assert checked.failures == []
    # The state says that all was done: so it is after an `up` that was killed.
    if not PreflightProvider().diff("valkey/sessions", checked.inputs, checked.inputs).changes:
        return False
    PreflightProvider().update("valkey/sessions", checked.inputs, checked.inputs)
    return True


def takes_writes(env: GroupEnv, member: Member) -> bool:
    """Whether a write comes through; one that waits gets no answer."""
    with env.dataset.client(member) as client:
        client.connection_pool.connection_kwargs["socket_timeout"] = 0.5
        with suppress(valkey.TimeoutError):
            client.publish("channel", "x")
            return True
    return False


# --- what it makes and refuses ----------------------------------------------------------------------------------------


@pytest.mark.core
def test_it_makes_what_agents_write_into_and_removes_it(env: GroupEnv, fake: FakeApi) -> None:
    PreflightProvider().create(preflight_inputs(env))
    component = "app.kubernetes.io/component"
    for path in (STATUS, DECLARED, f"{LEASES}/sessions"):
        assert fake.objects[path]["metadata"]["labels"][component] == "replica"
    env.create()
    assert f"{SLICES}/sessions-rw" in fake.objects
    PreflightProvider().delete("id", preflight_inputs(env))
    assert [path for path in fake.objects if "sessions" in path and "/leases/" in path] == []
    assert [path for path in fake.objects if path.startswith(SLICES) or path in (STATUS, DECLARED)] == []


@pytest.mark.parametrize("path", [f"{LEASES}/sessions-primary", f"{SLICES}/sessions-rw", f"{SLICES}/sessions-ro"])
def test_somebody_elses_objects_are_refused(env: GroupEnv, fake: FakeApi, path: str) -> None:
    fake.put(path, owned("acme/valkey/dev/sessions"))
    assert "already exist in namespace" in PreflightProvider().check({}, preflight_inputs(env)).failures[0].reason


@pytest.mark.core
@pytest.mark.parametrize(("architecture", "before"), [(None, "replica"), ("failover", "cluster")])
def test_another_kind_is_refused_at_preview(
    env: GroupEnv, fake: FakeApi, architecture: str | None, before: str
) -> None:
    env.create()
    if before == "cluster":
        told = json.loads(fake.objects[DECLARED]["data"]["declared.json"])
        del told["architecture"]
        fake.objects[DECLARED]["data"]["declared.json"] = json.dumps(told)
    (failure,) = PreflightProvider().check({}, preflight_inputs(env, architecture=architecture)).failures
    assert f"cannot change sessions from {before} to {architecture or 'cluster'}" in failure.reason
    assert "create a new instance" in failure.reason
    assert "copy the data" in failure.reason


@pytest.mark.parametrize(
    ("architecture", "told"),
    [(None, "cannot change sessions from replica to cluster"), ("replica", "cannot remove persistence")],
)
def test_another_kind_is_told_before_another_storage(
    env: GroupEnv, fake: FakeApi, architecture: str | None, told: str
) -> None:
    """The config of another instance was copied: who put the storage back was refused once more."""
    env.create()
    workload = fake.objects[f"{SETS}/sessions-s0"]
    workload["metadata"]["annotations"] = {OWNER_ANNOTATION: "acme/valkey/prod/sessions"}
    workload["spec"]["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": {}}]
    objects = [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "sessions-s0"}]
    (failure,) = (
        PreflightProvider().check({}, preflight_inputs(env, architecture=architecture, objects=objects)).failures
    )
    assert told in failure.reason


MINE = {"user": None, "secretName": "mine", "key": "password"}


def put_password(fake: FakeApi, secret: str, password: str) -> None:
    fake.put(f"{NAMESPACE}/secrets/{secret}", {"data": {"password": b64encode(password.encode()).decode()}})


@pytest.mark.parametrize(
    ("password", "refused"),
    [
        ("hunter2", r"cannot switch to Secret 'mine'.*cause: its password differs"),
        (
            None,
            r"cannot switch from Secret 'sessions-auth'.*cause: [^\n]*mine",
        ),
        (PASSWORD, ""),
    ],
    ids=["another", "none", "the same"],
)
def test_a_secret_with_another_password_is_refused(
    env: GroupEnv, fake: FakeApi, password: str | None, refused: str
) -> None:
    env.create()
    if password:
        put_password(fake, "mine", password)
    failures = PreflightProvider().check({}, preflight_inputs(env, credentials=MINE)).failures
    assert len(failures) == bool(refused)
    if refused:
        assert re.search(f"auth.passwordSecret: {refused}", failures[0].reason, re.DOTALL)
        assert "hunter2" not in failures[0].reason
        assert password or "apply --server-side" in failures[0].reason, "it may be there, without that key"


def test_certificates_that_are_not_there_yet_are_no_question_of_the_password(env: GroupEnv, fake: FakeApi) -> None:
    """`auth` was to be put back, and a password copied, when there was no Secret of the name in `tls`."""
    env.create()
    for member in (FIRST, SECOND, THIRD):
        volumes = fake.objects[f"{NAMESPACE}/pods/sessions-{member}"]["spec"]["volumes"]
        volumes.append({"name": "tls", "secret": {"secretName": "former"}})
    (failure, *others) = PreflightProvider().check(
        {},
        preflight_inputs(
            env,
            credentials={"user": None, "secretName": "sessions-auth", "key": "password", "tls": "mistyped"},
            tls={"secretName": "mistyped", "members": ["*.sessions-headless"], "services": []},
        ),
    ).failures or [None]
    assert others == []
    assert failure is None or "auth" not in failure.reason


def test_no_password_is_generated_for_servers_that_have_one(env: GroupEnv, fake: FakeApi) -> None:
    env.create()
    put_password(fake, "mine", PASSWORD)
    for member in (FIRST, SECOND, THIRD):
        volumes = fake.objects[f"{NAMESPACE}/pods/sessions-{member}"]["spec"]["volumes"]
        volumes[:] = [{"name": "secret", "secret": {"secretName": "mine"}}]
    fake.remove(f"{NAMESPACE}/secrets/sessions-auth")
    (failure,) = PreflightProvider().check({}, preflight_inputs(env)).failures
    assert "create secret generic sessions-auth" in failure.reason
    # Declaring the Secret that the Pods mount is accepted even if the generated Secret exists.
    put_password(fake, "sessions-auth", "hunter2")
    assert PreflightProvider().check({}, preflight_inputs(env, credentials=MINE)).failures == []


def test_replica_and_failover_become_each_other(env: GroupEnv) -> None:
    env.create()
    assert PreflightProvider().check({}, preflight_inputs(env, architecture="failover")).failures == []


def test_what_a_paused_one_can_not_do_is_refused_before_anything_is_written(env: GroupEnv, fake: FakeApi) -> None:
    env.create(persistent=True)
    run_preflight(env, paused=True)
    env.sets.scale(0)
    env.update(persistent=True, paused=True)
    before, asked = preflight_inputs(env, paused=True), len(fake.seen)
    (failure,) = PreflightProvider().check(before, preflight_inputs(env, architecture="failover")).failures
    assert "`architecture` from replica to failover in the update that resumes" in failure.reason
    assert {method for method, _ in fake.seen[asked:]} == {"GET"}
    assert PreflightProvider().check(before, preflight_inputs(env)).failures == []


def test_a_set_of_sentinels_has_objects_and_nothing_else(env: GroupEnv, fake: FakeApi) -> None:
    objects = [{"apiVersion": "v1", "kind": "ConfigMap", "name": "watchers-sentinel"}]
    inputs = preflight_inputs(env, architecture="sentinel", instance="watchers-sentinel", objects=objects)
    assert PreflightProvider().check({}, inputs).failures == []
    PreflightProvider().create(inputs)
    assert not [path for path in fake.objects if "watchers" in path]
    fake.put(f"{NAMESPACE}/configmaps/watchers-sentinel", owned("acme/valkey/dev/sessions"))
    assert "already exist in namespace" in PreflightProvider().check({}, inputs).failures[0].reason


# --- before members go ------------------------------------------------------------------------------------------------


@pytest.mark.core
def test_the_role_moves_off_a_member_that_goes(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create(primary_ordinal=2.0)
    with Writer(env.dataset) as writer:
        writer.await_more()
        assert run_preflight(env, replicas=1.0)
        writer.await_more()
    told = capsys.readouterr().err
    assert "to do: remove s0-2\n" in told
    assert "to do: switch over from s0-2 to s0-0" in told
    assert env.roles()[FIRST] == "master"
    assert writer.lost(FIRST) == []
    assert env.endpoint_pods("rw") == ("sessions-s0-0",)


@pytest.mark.parametrize(("changed", "heir"), [((SECOND, THIRD), SECOND), ((THIRD,), None)], ids=["most", "one"])
def test_after_half_a_change_of_the_architecture_the_role_goes_to_who_decides_alike(
    env: GroupEnv, changed: tuple[Member, ...], heir: Member | None
) -> None:
    """`up` was interrupted while it changed Pods: by the Lease of some of them the others don't go."""
    env.create(primary_ordinal=2.0)
    for member in changed:
        containers = [{"name": "agent", "env": [{"name": "VALKEY_AUTOMATIC_FAILOVER", "value": "10"}]}]
        env.fake.objects[f"{NAMESPACE}/pods/sessions-{member}"].setdefault("spec", {})["containers"] = containers
    if heir is None:
        with pytest.raises(BlockedError, match="`architecture` has not reached all Pods"):
            run_preflight(env, replicas=1.0)
    else:
        assert run_preflight(env, replicas=1.0)
    assert env.roles()[heir or THIRD] == "master"


def test_nothing_moves_where_the_primary_stays(env: GroupEnv) -> None:
    env.create()
    assert run_preflight(env, replicas=1.0)
    assert env.roles() == {FIRST: "master", SECOND: "slave", THIRD: "slave"}


def test_no_member_goes_while_none_that_stays_is_in_sync(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scale_in, "SCALE_IN_TIMEOUT_S", 1.0)
    env.create(primary_ordinal=2.0)
    env.dataset.kill(FIRST)
    with pytest.raises(BlockedError, match="no replica was removed") as raised:
        run_preflight(env, replicas=0.0)
    assert "`replicas: 0`" in str(raised.value)
    assert env.dataset.replication_info(THIRD)["role"] == "master"


def test_who_stays_and_follows_nobody_is_attached_before_others_go(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its agent found nobody to follow when it started, and may not heal while `up` is at work."""
    monkeypatch.setattr(scale_in, "SCALE_IN_TIMEOUT_S", 10.0)
    env.create(primary_ordinal=2.0)
    env.dataset.kill(FIRST)
    env.dataset.start(FIRST)
    assert run_preflight(env, replicas=0.0)
    assert env.dataset.replication_info(FIRST)["role"] == "master"


def test_members_come_and_go(env: GroupEnv) -> None:
    env.create()
    run_preflight(env, replicas=1.0)
    env.sets.scale(2)
    outs = env.update(replicas=1.0)
    assert outs["phase"] == "Ready"
    assert env.endpoint_pods("ro") == ("sessions-s0-1",)
    assert env.changes(replicas=1.0) is False
    env.sets.scale(3)
    outs = env.update(replicas=2.0)
    assert outs["phase"] == "Ready"
    assert env.endpoint_pods("ro") == ("sessions-s0-1", "sessions-s0-2")


# --- before all go ----------------------------------------------------------------------------------------------------


@pytest.mark.core
def test_everything_is_brought_to_rest_before_the_pods_go(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create(persistent=True)
    env.dataset.write(FIRST, "kept")
    assert run_preflight(env, paused=True)
    told = capsys.readouterr().err
    assert "to do: stop all 3 Pods; the data stays on their 3 volumes" in told
    assert "caught up: all 3 Pods can stop" in told
    # Also who is given the role while the others stop takes no write.
    assert not any(takes_writes(env, member) for member in (FIRST, SECOND, THIRD))
    assert json.loads(env.fake.objects[DECLARED]["data"]["declared.json"])["paused"] is True
    # Taken back before a Pod went, all goes on.
    assert run_preflight(env)
    assert "to do: cancel an unfinished pause" in capsys.readouterr().err
    assert takes_writes(env, FIRST)
    assert json.loads(env.fake.objects[DECLARED]["data"]["declared.json"])["paused"] is False
    assert not run_preflight(env), "and then there is nothing to do"


def test_without_a_log_servers_are_told_to_save_before_they_stop(env: GroupEnv) -> None:
    """By `Preflight`: an agent may learn of it too late, or not at all, and nothing else is on the disk."""
    env.create(persistent=True)
    assert run_preflight(env, paused=True, settings={"appendonly": "no", "shutdown-on-sigterm": "save"})
    for member in (FIRST, SECOND, THIRD):
        assert env.dataset.ask(member, "CONFIG", "GET", "shutdown-on-sigterm") == ["shutdown-on-sigterm", "save"]


def test_servers_whose_log_is_not_written_yet_are_not_stopped(env: GroupEnv) -> None:
    env.create(persistent=True)
    with pytest.raises(BlockedError, match="s0-0: AOF is not enabled yet"):
        run_preflight(env, paused=True, settings={"appendonly": "yes", "shutdown-on-sigterm": "default"})
    assert takes_writes(env, FIRST)
    assert json.loads(env.fake.objects[DECLARED]["data"]["declared.json"])["paused"] is False


def test_a_primary_that_was_silent_for_a_moment_is_held_too(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    env.create(persistent=True)
    seen, silent = pause.serving_primary, iter((True,))
    monkeypatch.setattr(pause, "serving_primary", lambda *of: None if next(silent, False) else seen(*of))
    assert run_preflight(env, paused=True)
    assert not takes_writes(env, FIRST)


def test_the_resource_waits_for_the_last_pod_and_says_paused(env: GroupEnv) -> None:
    env.create(persistent=True)
    run_preflight(env, paused=True)
    env.sets.scale(0)
    outs = env.update(persistent=True, paused=True)
    assert (outs["phase"], outs["primary"]) == ("Paused", "sessions-s0-0")
    assert env.fake.objects[STATUS]["data"]["phase"] == "Paused"
    assert env.changes(persistent=True, paused=True) is False


def test_clients_of_a_paused_one_are_led_to_nobody(env: GroupEnv) -> None:
    """Other Pods get its addresses, and would be sent the password. Only the endpoints know of the last failover."""
    env.create(persistent=True)
    env.sets.scale(0)
    moved = Endpoint(SECOND, "sessions-s0-1", "", env.dataset.servers[SECOND].address, PORT)
    write_endpoints(connect(env.fake.kubeconfig, None), "valkey", "sessions", DesiredEndpoints(rw=(moved,)))
    outs = env.update(persistent=True, paused=True)
    assert outs["primary"] == "sessions-s0-1"
    assert env.endpoint_pods("rw") == env.endpoint_pods("ro") == ()
    assert env.changes(persistent=True, paused=True) is False
    assert env.update(persistent=True, paused=True)["primary"] == "sessions-s0-1", "it is known still"
    env.sets.scale(3)
    outs = env.update(persistent=True)
    assert env.endpoint_pods("rw") == (outs["primary"],)
    assert len(env.endpoint_pods("ro")) == 2
