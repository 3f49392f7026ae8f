"""`Preflight` of a replication group: validation, scale-in and pause, with real servers and a fake API server."""

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
import valkey

from tests.dataplane.replication_group import Writer
from tests.dataplane.servers import PORT
from tests.integration.operations.group_preflight import preflight_inputs
from tests.integration.providers.replication_env import (
    DECLARED,
    FIRST,
    PASSWORD,
    SECOND,
    THIRD,
    GroupEnv,
    group_env,
)
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.endpointslices import DesiredEndpoints, write_endpoints
from valkeyctl.operations.steps.scale_in import replicas as scale_in
from valkeyctl.providers.preflight import PreflightProvider

NAMESPACE = "/api/v1/namespaces/valkey"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/valkey/endpointslices"


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as created:
        yield created


def create_with_volumes(env: GroupEnv) -> None:
    env.create(persistent=True)
    for path, pod in env.fake.objects.items():
        if "/pods/" in path:
            pod["spec"]["volumes"] = [{"name": "data", "persistentVolumeClaim": {}}]


def run_preflight(env: GroupEnv, **more: Any) -> bool:
    """Run `Preflight` as `pulumi up` does, and return whether its diff found changes."""
    inputs = preflight_inputs(env, **more)
    checked = PreflightProvider().check({}, inputs)
    assert [failure.reason for failure in checked.failures] == []
    # Old and new inputs are equal, as after an interrupted update.
    if not PreflightProvider().diff("valkey/sessions", checked.inputs, checked.inputs).changes:
        return False
    PreflightProvider().update("valkey/sessions", checked.inputs, checked.inputs)
    return True


def takes_writes(env: GroupEnv, member: Member) -> bool:
    """Return whether `PUBLISH` succeeds. It times out while writes are paused."""
    with env.group.client(member) as client:
        client.connection_pool.connection_kwargs["socket_timeout"] = 0.5
        with suppress(valkey.TimeoutError):
            client.publish("channel", "x")
            return True
    return False


@pytest.mark.parametrize("path", [f"{LEASES}/sessions-primary", f"{SLICES}/sessions-rw", f"{SLICES}/sessions-ro"])
def test_objects_of_another_stack_are_refused(env: GroupEnv, fake: FakeApi, path: str) -> None:
    fake.put(path, owned("acme/valkey/dev/sessions"))
    assert "already exist in namespace" in PreflightProvider().check({}, preflight_inputs(env)).failures[0].reason


@pytest.mark.core
@pytest.mark.parametrize(("architecture", "before"), [(None, "replica"), ("failover", "cluster")])
def test_change_to_or_from_cluster_is_refused_in_preview(
    env: GroupEnv, fake: FakeApi, architecture: str | None, before: str
) -> None:
    env.create()
    if before == "cluster":
        stored = json.loads(fake.objects[DECLARED]["data"]["declared.json"])
        del stored["architecture"]
        fake.objects[DECLARED]["data"]["declared.json"] = json.dumps(stored)
    (failure,) = PreflightProvider().check({}, preflight_inputs(env, architecture=architecture)).failures
    assert f"cannot change sessions from {before} to {architecture or 'cluster'}" in failure.reason
    assert "create a new instance" in failure.reason
    assert "{instance: sessions, follow: true}" in failure.reason


USER_SECRET = {"secretName": "mine", "key": "password"}
GENERATED_SECRET = {"secretName": "sessions-auth", "key": "password"}


def put_password(fake: FakeApi, secret: str, password: str) -> None:
    fake.put(f"{NAMESPACE}/secrets/{secret}", {"data": {"password": b64encode(password.encode()).decode()}})


def test_other_password_secret_must_exist_only_by_the_update(
    env: GroupEnv, fake: FakeApi, capsys: pytest.CaptureFixture[str]
) -> None:
    env.create()
    inputs = preflight_inputs(env, client_secret=USER_SECRET)
    assert PreflightProvider().check({}, inputs).failures == []
    assert "has no Secret 'mine'" in capsys.readouterr().err
    with pytest.raises(SecretMissingError, match="mine"):
        PreflightProvider().update("valkey/sessions", preflight_inputs(env), inputs)

    put_password(fake, "mine", "hunter2")
    assert PreflightProvider().check({}, inputs).failures == []
    assert "switch to the password in Secret mine" in capsys.readouterr().err
    PreflightProvider().update("valkey/sessions", preflight_inputs(env), inputs)


def test_password_is_not_generated_for_running_servers(env: GroupEnv, fake: FakeApi) -> None:
    env.create()
    put_password(fake, "mine", PASSWORD)
    for member in (FIRST, SECOND, THIRD):
        volumes = fake.objects[f"{NAMESPACE}/pods/sessions-{member}"]["spec"]["volumes"]
        volumes[:] = [{"name": "secret", "secret": {"secretName": "mine"}}]
    fake.remove(f"{NAMESPACE}/secrets/sessions-auth")
    (failure,) = PreflightProvider().check({}, preflight_inputs(env, client_secret=GENERATED_SECRET)).failures
    assert "create secret generic sessions-auth" in failure.reason
    # Declaring the Secret that the Pods mount is accepted even if the generated Secret exists.
    put_password(fake, "sessions-auth", "hunter2")
    assert PreflightProvider().check({}, preflight_inputs(env, client_secret=USER_SECRET)).failures == []


def test_sentinel_set_is_only_checked_for_ownership(env: GroupEnv, fake: FakeApi) -> None:
    objects = [{"apiVersion": "v1", "kind": "ConfigMap", "name": "watchers-sentinel"}]
    inputs = preflight_inputs(env, architecture="sentinel", instance="watchers-sentinel", objects=objects)
    assert PreflightProvider().check({}, inputs).failures == []
    PreflightProvider().create(inputs)
    assert not [path for path in fake.objects if "watchers" in path]
    fake.put(f"{NAMESPACE}/configmaps/watchers-sentinel", owned("acme/valkey/dev/sessions"))
    assert "already exist in namespace" in PreflightProvider().check({}, inputs).failures[0].reason


@pytest.mark.core
def test_scale_in_switches_over_from_departing_primary(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    env.create(primary_ordinal=2.0)
    with Writer(env.group) as writer:
        writer.await_more()
        assert run_preflight(env, replicas=1.0)
        writer.await_more()
    output = capsys.readouterr().err
    assert "to do: remove s0-2\n" in output
    assert "to do: switch over from s0-2 to s0-0" in output
    assert env.roles()[FIRST] == "master"
    assert writer.lost(FIRST) == []
    assert env.endpoint_pods("rw") == ("sessions-s0-0",)


@pytest.mark.parametrize(("changed", "target"), [((SECOND, THIRD), SECOND), ((THIRD,), None)], ids=["most", "one"])
def test_scale_in_switches_over_only_within_same_failover_mode(
    env: GroupEnv, changed: tuple[Member, ...], target: Member | None
) -> None:
    """After an interrupted architecture change, only some Pods use Lease failover."""
    env.create(primary_ordinal=2.0)
    for member in changed:
        containers = [{"name": "server", "env": [{"name": "VALKEY_AUTOMATIC_FAILOVER", "value": "10"}]}]
        env.fake.objects[f"{NAMESPACE}/pods/sessions-{member}"].setdefault("spec", {})["containers"] = containers
    if target is None:
        with pytest.raises(BlockedError, match="`architecture` has not reached all Pods"):
            run_preflight(env, replicas=1.0)
    else:
        assert run_preflight(env, replicas=1.0)
    assert env.roles()[target or THIRD] == "master"


def test_scale_in_is_blocked_without_remaining_in_sync_replica(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scale_in, "SCALE_IN_TIMEOUT_S", 1.0)
    env.create(primary_ordinal=2.0)
    env.group.kill(FIRST)
    with pytest.raises(BlockedError, match="no replica was removed") as raised:
        run_preflight(env, replicas=0.0)
    assert "`replicas: 0`" in str(raised.value)
    assert env.group.replication_info(THIRD)["role"] == "master"


def test_scale_in_first_attaches_detached_remaining_replica(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    """The replica started without a primary, and its agent cannot reconcile during the update."""
    monkeypatch.setattr(scale_in, "SCALE_IN_TIMEOUT_S", 10.0)
    env.create(primary_ordinal=2.0)
    env.group.kill(FIRST)
    env.group.start(FIRST)
    assert run_preflight(env, replicas=0.0)
    assert env.group.replication_info(FIRST)["role"] == "master"


@pytest.mark.core
def test_pause_stops_writes_before_pods_are_deleted(env: GroupEnv, capsys: pytest.CaptureFixture[str]) -> None:
    create_with_volumes(env)
    env.group.write(FIRST, "kept")
    assert run_preflight(env, paused=True)
    output = capsys.readouterr().err
    assert "to do: stop all 3 Pods; the data stays on their 3 volumes" in output
    assert "caught up: all 3 Pods can stop" in output
    # Replicas are paused too, in case one is promoted while the others stop.
    assert not any(takes_writes(env, member) for member in (FIRST, SECOND, THIRD))
    assert json.loads(env.fake.objects[DECLARED]["data"]["declared.json"])["paused"] is True
    # Reverting before any Pod has stopped resumes writes.
    assert run_preflight(env)
    assert "to do: cancel an unfinished pause" in capsys.readouterr().err
    assert takes_writes(env, FIRST)
    assert json.loads(env.fake.objects[DECLARED]["data"]["declared.json"])["paused"] is False
    assert not run_preflight(env), "a second run has no changes"


def test_pause_without_aof_enables_save_on_shutdown(env: GroupEnv) -> None:
    """`Preflight` sets the directive itself, because an agent may apply it too late."""
    create_with_volumes(env)
    assert run_preflight(env, paused=True, settings={"appendonly": "no", "shutdown-on-sigterm": "save"})
    for member in (FIRST, SECOND, THIRD):
        assert env.group.execute(member, "CONFIG", "GET", "shutdown-on-sigterm") == ["shutdown-on-sigterm", "save"]


def test_paused_group_has_no_endpoints_and_keeps_its_primary(env: GroupEnv) -> None:
    """Stale endpoints would send the password to Pods that reuse the IPs.

    Only the EndpointSlice records the last failover.
    """
    create_with_volumes(env)
    env.sets.scale(0)
    moved = Endpoint(SECOND, "sessions-s0-1", "", env.group.servers[SECOND].address, PORT)
    write_endpoints(connect(env.fake.kubeconfig, None), "valkey", "sessions", DesiredEndpoints(rw=(moved,)))
    outs = env.update(persistent=True, paused=True)
    assert outs["primary"] == "sessions-s0-1"
    assert env.endpoint_pods("rw") == env.endpoint_pods("ro") == ()
    assert env.changes(persistent=True, paused=True) is False
    assert env.update(persistent=True, paused=True)["primary"] == "sessions-s0-1", "the primary is remembered"
    env.sets.scale(3)
    outs = env.update(persistent=True)
    assert env.endpoint_pods("rw") == (outs["primary"],)
    assert len(env.endpoint_pods("ro")) == 2
