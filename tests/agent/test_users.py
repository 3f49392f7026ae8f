"""ACL users on real servers: the agent applies the spec and the Secrets without a restart, and reverts ACL drift."""

import base64
import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import valkey

from tests.agent.config_sync_env import CONFIG_MAPS, NAMESPACE, SyncEnv, SyncPod
from tests.dataplane.servers import PORT
from tests.support.core import each_version
from tests.unit.agent.fakes import eventually
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.config import acl
from valkeyctl.agent.config.users import AppliedUsers, initialize_users
from valkeyctl.agent.files import USERS, AppliedConfig
from valkeyctl.agent.log import Log
from valkeyctl.dataplane.auth.acl import ADMIN, DEFAULT_RULES, REPLICATION, password_hash
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.kube.api import client as kube_client
from valkeyctl.kube.labels import SECRET_MISSING_REASON

APP = UserSpec(name="app", secret="logins", keys=("blue", "green"), rules="~app:* +get +set +ping")  # noqa: S106
OPEN = UserSpec(name="open", nopass=True, rules="+ping")
DEFAULT = UserSpec(name="default", rules=" ".join(DEFAULT_RULES))


@pytest.fixture
def env(fake: FakeApi, tmp_path: Path, version: str) -> Iterator[SyncEnv]:
    """A running server with the user `APP`, whose password is `one`."""
    with SyncEnv(fake, tmp_path, version) as created:
        created.users = [APP, DEFAULT]
        write_secret(created, blue="one")
        created.start({})
        eventually(lambda: accepts(created.pod, "app", "one"), lambda: created.logs)
        yield created


def write_secret(env: SyncEnv, **values: str) -> None:
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    env.fake.put(f"/api/v1/namespaces/{NAMESPACE}/secrets/logins", {"metadata": {}, "data": data})


def write_users(env: SyncEnv, *users: UserSpec) -> None:
    env.users = users
    env.write_config_map({})


def connect(pod: SyncPod, user: str, password: str) -> valkey.Valkey:
    """Log in, and try once more if the server closes the connection instead of answering.

    That happens to a login in the moment at which the agent removes its user, or disables it or `default`.
    """
    options: dict[str, Any] = {"lib_name": None, "lib_version": None, "single_connection_client": True}
    log_in = partial(valkey.Valkey, pod.address, PORT, username=user, password=password, decode_responses=True)
    try:
        return log_in(**options)
    except valkey.AuthenticationError:  # A subclass of ConnectionError, but an answer.
        raise
    except valkey.ConnectionError:
        return log_in(**options)


def accepts(pod: SyncPod, user: str, password: str) -> bool:
    try:
        connect(pod, user, password).close()
    except valkey.AuthenticationError:
        return False
    return True


def connect_admin(pod: SyncPod) -> valkey.Valkey:
    return connect(pod, ADMIN, AppliedConfig(pod.environment.run).passwords(ADMIN).current.decode())


def as_admin(pod: SyncPod, command: str) -> Any:
    with connect_admin(pod) as client:
        client.response_callbacks.clear()
        return client.execute_command(*command.split())


def messages(env: SyncEnv, reason: str) -> list[str]:
    return [event["message"] for event in env.events() if (event["type"], event["reason"]) == ("Warning", reason)]


@pytest.mark.core
def test_users_are_added_changed_and_removed_live(env: SyncEnv) -> None:
    pod = env.pod
    with connect(pod, "app", "one") as app:
        assert app.set("app:key", "value")
        with pytest.raises(valkey.exceptions.NoPermissionError):
            app.get("other")
        write_users(env, replace(APP, rules="~* +get"), DEFAULT, OPEN)
        eventually(lambda: accepts(pod, "open", "anything"), lambda: env.logs)
        assert app.get("other") is None
        assert as_admin(pod, "CLIENT LIST").count("user=app") == 1
    pod.restart()
    assert accepts(pod, "app", "one"), "the server must start with its users"
    write_users(env, DEFAULT, OPEN)
    eventually(lambda: not accepts(pod, "app", "one"), lambda: env.logs)
    # The fixture's short interval can report the password as missing before the Secret's watch has started.
    assert {event["reason"] for event in env.events()} <= {SECRET_MISSING_REASON}, "a change of the spec is not drift"


def test_disabling_a_user_closes_its_connections(env: SyncEnv) -> None:
    pod = env.pod
    # Authenticate the observer first: until AUTH, a connection belongs to `default` and would be closed too.
    with connect_admin(pod) as admin, connect(pod, "app", "one"), connect(pod, "default", env.password.decode()):

        def connected_users() -> set[str]:
            clients: Any = admin.client_list()
            return {client["user"] for client in clients}

        assert connected_users() >= {"app", "default"}
        write_users(env, replace(APP, enabled=False), replace(DEFAULT, enabled=False))
        eventually(lambda: connected_users().isdisjoint({"app", "default"}), lambda: env.logs)
    assert not accepts(pod, "app", "one")
    assert not accepts(pod, "default", env.password.decode())


@pytest.mark.core
def test_lockout_lasts_until_it_is_ended_explicitly(env: SyncEnv) -> None:
    def declare(**data: str) -> None:
        env.fake.put(f"{CONFIG_MAPS}/sessions-declared", {"metadata": {}, "data": data})

    pod, mounted = env.pod, env.pod.environment.desired_state_file.with_name("lockout")
    mounted.write_text("true")
    pod.restart()
    assert not accepts(pod, "app", "one"), "a new Pod has only the mount"
    declare(lockout="false")
    eventually(lambda: accepts(pod, "app", "one"), lambda: env.logs)

    mounted.write_text("false")
    # The lockout also closes connections that have not authenticated yet, because their user is `default`.
    with connect(pod, "app", "one"), connect_admin(pod) as admin:
        admin.response_callbacks.clear()
        declare(lockout="true")
        eventually(lambda: "user=app" not in str(admin.execute_command("CLIENT", "LIST")), lambda: env.logs)
        declare()
        write_users(env, APP, DEFAULT, OPEN)
        eventually(lambda: "open" in str(admin.execute_command("ACL", "USERS")), lambda: env.logs)
    pod.restart()
    disabled = {line.split()[1] for line in as_admin(pod, "ACL LIST") if line.split()[2] == "off"}
    assert disabled == {"app", "default", "open"}
    declare(lockout="false")
    eventually(lambda: accepts(pod, "app", "one"), lambda: env.logs)


@pytest.mark.core
def test_changed_secret_is_applied_and_an_emptied_one_is_reported(env: SyncEnv) -> None:
    pod, hashed = env.pod, f"#{password_hash(b'two').upper()}\n"
    write_secret(env, blue="one", green=hashed)
    eventually(lambda: accepts(pod, "app", "two"), lambda: env.logs)
    assert accepts(pod, "app", "one")
    assert not accepts(pod, "app", hashed)

    injection = "x\nuser intruder on nopass +@all"
    write_secret(env, green=injection)
    eventually(lambda: accepts(pod, "app", injection), lambda: env.logs)
    assert not any(accepts(pod, *login) for login in (("app", "one"), ("app", "two"), ("intruder", "any")))

    write_secret(env)
    eventually(lambda: messages(env, "PasswordMissing"), lambda: env.logs)
    assert accepts(pod, "app", injection)
    assert password_hash(b"one") not in env.logs + str(env.events())


@each_version
def test_disabled_default_loses_no_transaction_on_a_replica_or_in_the_aof(
    fake: FakeApi, tmp_path: Path, version: str
) -> None:
    with SyncEnv(fake, tmp_path, version, members=2) as env:
        primary, replica = env.pods
        primary.extra = ("--appendonly", "yes", "--appendfsync", "always")
        env.start({})
        as_admin(replica, f"REPLICAOF {primary.address} {PORT}")
        eventually(lambda: "master_link_status:up" in as_admin(replica, "INFO"))
        write_users(env, replace(DEFAULT, enabled=False), replace(OPEN, rules="~* +@all"))
        # Poll the logs, because disabling `default` would close a connection that is about to authenticate.
        eventually(lambda: len(re.findall("applied the ACL: .*open", env.logs)) == len(env.pods), lambda: env.logs)
        assert all(accepts(pod, "open", "any") for pod in env.pods)
        primary.stopping.set()  # The spec has no AOF, so the agent would turn it off.
        as_admin(primary, "CONFIG SET appendonly yes")
        eventually(
            lambda: all(f"aof_rewrite_{state}:0" in as_admin(primary, "INFO") for state in ("in_progress", "scheduled"))
        )
        with connect(primary, "open", "any") as client:
            client.pipeline().set("a", 1).set("b", 2).execute()
        eventually(lambda: as_admin(replica, "DBSIZE") == 2)
        assert "sync_partial_ok:0" in as_admin(primary, "INFO"), "the replication link must stay open"
        primary.restart()
        assert as_admin(primary, "DBSIZE") == 2


@pytest.mark.core
@pytest.mark.parametrize(
    ("commands", "fact"),
    [
        (["ACL SETUSER extra on nopass ~* &* +@all", "ACL SAVE"], "removed user extra"),
        (["ACL SETUSER app +@all >backdoor"], "updated user app"),
        ([f"ACL DELUSER {REPLICATION}"], f"created user {REPLICATION}"),
        (["CONFIG SET requirepass backdoor"], "updated user default"),
    ],
    ids=["added and saved", "changed", "system user deleted", "requirepass"],
)
def test_acl_drift_is_reverted_with_an_event(env: SyncEnv, commands: list[str], fact: str) -> None:
    before = as_admin(env.pod, "ACL LIST")
    for command in commands:
        as_admin(env.pod, command)
    eventually(lambda: messages(env, "DriftReverted"), lambda: env.logs)
    assert as_admin(env.pod, "ACL LIST") == before
    (message,) = messages(env, "DriftReverted")
    assert message.endswith(fact)


def test_user_that_is_saved_just_before_acl_load_is_removed(env: SyncEnv) -> None:
    write, saves = acl.write_acl_file, ["ACL SAVE"]

    def write_then_save(environment: Any) -> str:
        text = write(environment)
        if saves and accepts(env.pod, "extra", "any"):
            as_admin(env.pod, saves.pop())
        return text

    with patch.object(acl, "write_acl_file", write_then_save):
        as_admin(env.pod, "ACL SETUSER extra on nopass ~* &* +@all")
        eventually(lambda: not saves and messages(env, "DriftReverted"), lambda: env.logs)
    assert not accepts(env.pod, "extra", "any")


@pytest.mark.core
def test_acl_drift_is_reported_when_it_is_reverted_together_with_a_planned_change(env: SyncEnv) -> None:
    pod = env.pod
    pod.stopping.set()
    assert pod.thread is not None
    pod.thread.join()
    as_admin(pod, "ACL SETUSER extra on nopass +@all")
    AppliedUsers(pod.environment).write_specs((replace(APP, rules="+ping"), DEFAULT))
    pod.stopping.clear()
    pod.start_sync(env.fake)
    eventually(lambda: messages(env, "DriftReverted"), lambda: env.logs)
    assert messages(env, "DriftReverted")[0].endswith("ACL: removed user extra")


@pytest.mark.core
@pytest.mark.parametrize(
    ("user", "fact"),
    [
        ({"name": "typo", "rules": "+gte"}, "user typo: ERR Error in ACL SETUSER modifier '+gte'"),
        ({"name": "a", "rules": "+get\nuser intruder on nopass +@all"}, "invalid"),
        ({"name": "a", "rules": "(+get"}, "parenthesis"),
        ({"name": "a on nopass"}, "invalid"),
        ({"name": "_operator", "nopass": True}, "reserved"),
    ],
    ids=["unknown command", "line in the rules", "open selector", "rules in the name", "system user"],
)
def test_invalid_users_in_the_configmap_change_nothing(env: SyncEnv, user: dict[str, Any], fact: str) -> None:
    before = as_admin(env.pod, "ACL LIST")
    data = {**env.data, USERS: json.dumps([{"name": "valid"}, user])}
    env.fake.put(f"{CONFIG_MAPS}/sessions-config", {"metadata": {}, "data": data})
    eventually(lambda: messages(env, "ConfigRejected"), lambda: env.logs)
    assert fact in messages(env, "ConfigRejected")[0]
    env.pod.restart()
    assert as_admin(env.pod, "ACL LIST") == before
    write_secret(env, blue="two")
    eventually(lambda: accepts(env.pod, "app", "two"), lambda: env.logs)


def test_new_pod_reads_the_passwords_before_its_server_starts(env: SyncEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    pod, api = env.pod, kube_client.connect(env.fake.kubeconfig, None)
    monkeypatch.setattr("valkeyctl.agent.config.users.connect", lambda *_: api)
    pod.stopping.set()
    assert pod.thread is not None
    pod.thread.join()
    (pod.environment.run / "users.hashes").unlink()

    env.fake.fault = lambda _method, path: 403 if "/secrets/" in path else None
    initialize_users(pod.environment, Log(to=pod.log))
    pod.restart()
    assert not accepts(pod, "app", "one"), "the server starts, and the user has no password"

    env.fake.fault = lambda _method, _path: None
    initialize_users(pod.environment, Log(to=pod.log))
    pod.restart()
    assert accepts(pod, "app", "one")
