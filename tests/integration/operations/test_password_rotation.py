"""`auth.rotate` and lost system Secrets, with real servers and Sentinels, `ConfigSync`, and a fake API server."""

import shutil
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import valkey

from tests.agent.config_sync_env import INSTANCE, NAMESPACE, ROTATION, SECRET, SYSTEM_SECRET, SyncEnv, SyncPod
from tests.dataplane.servers import PORT, VERSIONS
from tests.integration.components import sentinel_pod as script
from tests.support.passwords import SYSTEM_PASSWORDS, mount_secret, secret_object
from tests.unit.agent.fakes import eventually
from tests.unit.kube import pod_builders
from tests.unit.kube.conftest import fake
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.changes import assignment
from valkeyctl.agent.failover.sentinel.client import copy_passwords, remove_expired_passwords
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.auth.acl import DEFAULT, INSTANCE_USERS, OPERATOR, REPLICATION, SENTINEL, password_hash
from valkeyctl.dataplane.auth.system_secret import EXPIRES_KEY, SystemSecret, decode_data
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.records.desired_state import ConnectionSecretSpec
from valkeyctl.kube.secrets import generate_password
from valkeyctl.operations.steps.auth import secret_switch
from valkeyctl.operations.steps.auth.rotation import PasswordRotation, is_rotation_due

__all__ = ["fake"]

pytestmark = pytest.mark.core


@pytest.fixture
def env(fake: FakeApi, tmp_path: Path) -> Iterator[SyncEnv]:
    """Two ready servers whose Pods mount the system Secret."""
    with SyncEnv(fake, tmp_path, VERSIONS[0], members=2) as created:
        created.start({})
        for server in created.pods:
            pod = pod_builders.pod(0, server.member.ordinal, podIP=server.address)
            pod["spec"]["volumes"].append({"name": "system", "secret": {"secretName": "sessions-system"}})
            pod["spec"]["containers"] = [{"name": "server", "ports": [{"name": "valkey", "containerPort": PORT}]}]
            fake.put(f"{pod_builders.PODS}/{server.environment.pod}", pod)
        yield created


def rotation_of(fake: FakeApi, **changes: Any) -> PasswordRotation:
    api = connect(fake.kubeconfig, None)
    return replace(
        PasswordRotation(
            api, "direct", NAMESPACE, INSTANCE, sentinels=False, client_secret=SECRET.rpartition("/")[2], engine=Mock()
        ),
        **changes,
    )


def current_passwords(fake: FakeApi) -> dict[str, bytes]:
    system = decode_data(fake.objects[SYSTEM_SECRET])
    return {DEFAULT: decode_data(fake.objects[SECRET])["password"], **{user: system[user] for user in INSTANCE_USERS}}


def accepted_users(address: str, port: int, passwords: dict[str, bytes]) -> set[str]:
    """Return the users that can authenticate with their entry of `passwords`."""
    accepted: set[str] = set()
    for user, password in passwords.items():
        try:
            connect_authenticated(address, port, (password,), 5.0, user=user).close()
        except PermissionError:
            continue
        accepted.add(user)
    return accepted


def stop_agent(pod: SyncPod) -> None:
    pod.stopping.set()
    assert pod.thread is not None
    pod.thread.join(10)


def test_new_passwords_are_valid_before_they_are_published_and_old_ones_expire(env: SyncEnv) -> None:
    old = current_passwords(env.fake)
    rotation_of(env.fake).rotate("first")
    new = current_passwords(env.fake)
    assert set(new.values()).isdisjoint(old.values())
    for pod in env.pods:
        assert accepted_users(pod.address, PORT, new) == set(new)
    eventually(lambda: env.logs.count("rotation finished") == len(new) * len(env.pods), lambda: env.logs)
    for pod in env.pods:
        with pod.admin() as client:
            assert client.acl_log() == []
        assert pod.config_get_bytes("primaryauth") == new[REPLICATION]
        assert accepted_users(pod.address, PORT, old) == set()
    rotation_of(env.fake).rotate("first")
    rotation_of(env.fake).rotate(None)
    assert current_passwords(env.fake) == new, "only a new token causes a rotation"
    rotation_of(env.fake).rotate("second")
    newest = current_passwords(env.fake)
    rotation_of(env.fake).rotate("first")
    assert new != newest == current_passwords(env.fake), "a revert to a used token must not lock the applications out"


def test_rotation_waits_for_every_server_and_resumes_with_the_same_passwords(env: SyncEnv) -> None:
    old, stale = current_passwords(env.fake), env.pods[1]
    stop_agent(stale)
    with pytest.raises(DeadlineExceededError, match="sessions-s0-1: its agent has not applied them"):
        rotation_of(env.fake, timeout_s=1).rotate("first")
    assert current_passwords(env.fake) == old
    assert is_rotation_due(env.fake.objects[SYSTEM_SECRET], None), "it is completed even if the token is removed"
    staged = SystemSecret.from_object(env.fake.objects[SYSTEM_SECRET])
    stale.stopping.clear()
    stale.start_sync(env.fake)
    rotation_of(env.fake).rotate("first")
    assert current_passwords(env.fake) == {user: staged.staged(user) for user in old}


def test_password_of_the_user_is_not_rotated(env: SyncEnv) -> None:
    old = current_passwords(env.fake)
    rotation_of(env.fake, client_secret=None).rotate("first")
    assert [user for user, password in current_passwords(env.fake).items() if password == old[user]] == [DEFAULT]


def test_old_and_new_pods_accept_both_passwords_until_a_switch_of_the_secret_finishes(env: SyncEnv) -> None:
    fake, new_pod = env.fake, env.pods[1]
    api = connect(fake.kubeconfig, None)
    connection = ConnectionSecretSpec(name="sessions-connection", user=DEFAULT, password_keys=("password",))
    inputs = assignment({"namespace": NAMESPACE, "instance": INSTANCE})
    before, after = (
        replace(inputs, connection_secrets=(replace(connection, password_secret=name),))
        for name in ("sessions-auth", "sessions-other")
    )
    fake.put(SECRET.replace("-auth", "-connection"), secret_object({"password": "first"}))
    fake.put(SECRET.replace("-auth", "-other"), secret_object({"password": "second"}))
    fake.remove(SECRET)

    def accepted(pod: SyncPod) -> list[bytes]:
        return [one for one in (b"first", b"second") if accepted_users(pod.address, PORT, {DEFAULT: one})]

    secret_switch.begin(after, before, api)
    stop_agent(new_pod)
    new_pod.stopping.clear()
    new_pod.start_sync(fake, "sessions-other")
    rotation_of(fake, client_secret=None).rotate("unrelated")
    time.sleep(2 * ROTATION.grace_s)
    assert [accepted(pod) for pod in env.pods] == [[b"first", b"second"]] * 2

    stop_agent(env.pod)  # A rollout would have replaced it, so it must keep the new password.
    secret_switch.finish(after, api, Mock())
    eventually(lambda: accepted(new_pod) == [b"second"], lambda: env.logs)


@pytest.mark.parametrize("expired", [False, True])
def test_new_pod_accepts_the_previous_passwords_until_they_expire(env: SyncEnv, *, expired: bool) -> None:
    old, pod = current_passwords(env.fake), env.pod
    rotation_of(env.fake).rotate("first")
    stop_agent(pod)
    pod.kill()
    shutil.rmtree(pod.folder / "run")
    (pod.folder / "run").mkdir()
    data = {key: value.decode() for key, value in decode_data(env.fake.objects[SYSTEM_SECRET]).items()}
    mount_secret(pod.folder / "system", {**data, EXPIRES_KEY: "1"} if expired else data)
    (pod.folder / "password").write_bytes(current_passwords(env.fake)[DEFAULT])
    pod.start()
    assert accepted_users(pod.address, PORT, old) == (set() if expired else set(old))


def test_running_servers_adopt_the_replacement_of_a_deleted_secret(env: SyncEnv) -> None:
    env.fake.remove(SYSTEM_SECRET)
    env.write_system_secret({user: generate_password() for user in SYSTEM_PASSWORDS})
    rotation_of(env.fake).adopt_regenerated()
    new = current_passwords(env.fake)
    assert [accepted_users(pod.address, PORT, new) for pod in env.pods] == [set(new)] * 2


@pytest.mark.parametrize(
    ("version", "anonymous"),
    [(VERSIONS[0], False), (VERSIONS[0], True), pytest.param(VERSIONS[-1], False, marks=pytest.mark.slow)],
)
def test_sentinel_changes_its_passwords_without_a_restart(
    fake: FakeApi, tmp_path: Path, version: str, *, anonymous: bool
) -> None:
    name, secrets = "sessions-sentinel", f"/api/v1/namespaces/{NAMESPACE}/secrets"
    old = {DEFAULT: script.CLIENT_PASSWORD, OPERATOR: script.OPERATOR_PASSWORD, SENTINEL: script.SENTINEL_PASSWORD}
    fake.put(f"{secrets}/{name}", secret_object({"password": old[DEFAULT]}))
    fake.put(f"{secrets}/{name}-system", secret_object({user: old[user] for user in (OPERATOR, SENTINEL)}))
    labels = {"app.kubernetes.io/name": "valkey-sentinel"}
    fake.put(f"{pod_builders.SETS}/{name}", {"metadata": {}, "spec": {"selector": {"matchLabels": labels}}})
    sentinel = script.SentinelPod(tmp_path, version, anonymous=anonymous)
    manifest = pod_builders.pod(0, podIP=sentinel.address)
    owners = [{"kind": "StatefulSet", "name": name, "controller": True}]
    manifest["metadata"] |= {"name": f"{name}-0", "labels": labels, "ownerReferences": owners}
    manifest["status"]["containerStatuses"][0]["name"] = "sentinel"
    fake.put(f"{pod_builders.PODS}/{name}-0", manifest)

    def accepted(passwords: dict[str, str]) -> set[str]:
        return accepted_users(
            sentinel.address, sentinel.port, {user: text.encode() for user, text in passwords.items()}
        )

    try:
        sentinel.start()
        sentinel.execute("SENTINEL", "MONITOR", "other", "127.0.0.1", 1, 1)
        with connect_authenticated(sentinel.address, sentinel.port, (old[OPERATOR].encode(),), 5.0) as link:
            copy_passwords(link, "other", [password_hash(b"application")])
        rotation_of(fake, target=name, sentinels=True, client_secret=name, sentinel_port=sentinel.port).rotate("first")
        assert accepted({DEFAULT: "application"})
        data = {
            **decode_data(fake.objects[f"{secrets}/{name}-system"]),
            DEFAULT: decode_data(fake.objects[f"{secrets}/{name}"])["password"],
        }
        new = {user: data[user].decode() for user in old}
        assert accepted(new) == accepted(old) == set(old)
        outgoing = {"sentinel sentinel-pass", "sentinel auth-pass other"}
        state = sentinel.state_file.read_text().replace('"', "")  # Only recent releases quote the values.
        assert {f"{option} {new[SENTINEL]}" for option in outgoing} <= set(state.splitlines())
        assert new[SENTINEL] not in (tmp_path / "log").read_text()

        # A Sentinel that restarts within the grace period accepts the same passwords.
        sentinel.stop()
        mount_secret(tmp_path / "secrets", {key: value.decode() for key, value in data.items()})
        sentinel.start()
        assert accepted(new) == accepted(old) == set(old)

        expired = SystemSecret({**data, EXPIRES_KEY: str(int(time.time())).encode()})
        with connect_authenticated(sentinel.address, sentinel.port, (data[OPERATOR],), 5.0) as link:
            assert remove_expired_passwords(link, expired)
        assert (accepted(new), accepted(old)) == (set(new), {DEFAULT} if anonymous else set())
        with valkey.Valkey(sentinel.address, sentinel.port) as client:
            if anonymous:
                assert client.execute_command("SENTINEL", "MYID")
            with pytest.raises(valkey.exceptions.NoPermissionError if anonymous else valkey.AuthenticationError):
                client.execute_command("SENTINEL", "FAILOVER", "other")
    finally:
        sentinel.stop()


def test_shared_sentinel_accepts_the_current_passwords_of_each_instance(tmp_path: Path) -> None:
    sentinel, own = script.SentinelPod(tmp_path, VERSIONS[0]), script.CLIENT_PASSWORD
    steps = (
        ("orders", ["one"], {"one"}),
        ("carts", ["one", "two", own], {"one", "two"}),
        ("orders", ["three"], {"one", "two", "three"}),
        ("carts", [], {"three"}),
    )
    try:
        sentinel.start()
        address = (sentinel.address, sentinel.port)
        with connect_authenticated(*address, (script.OPERATOR_PASSWORD.encode(),), 5.0) as link:
            for name, passwords, expected in steps:
                copy_passwords(link, name, [password_hash(password.encode()) for password in passwords])
                known = (own, "one", "two", "three")
                assert {one for one in known if accepted_users(*address, {DEFAULT: one.encode()})} == {own, *expected}
                assert not accepted_users(*address, {f"_copies.{name}": b"one", OPERATOR: b"one"})
    finally:
        sentinel.stop()
