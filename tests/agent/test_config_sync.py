"""`ConfigSync` with real servers: settings and passwords are applied without a restart, or rejected atomically."""

import json
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import valkey

from tests.agent.config_sync_env import CONFIG_MAPS, NAMESPACE, ROTATION, SyncEnv, SyncPod
from tests.dataplane.servers import PORT, VERSIONS
from tests.support.passwords import SYSTEM_PASSWORDS
from tests.unit.agent.fakes import eventually
from tests.unit.kube.fake_api import FakeApi
from valkey_components.config.versions import image_of
from valkeyctl.agent.config.live import MIN_REPLICAS
from valkeyctl.agent.files import DEFAULTS, LIVE, AppliedConfig
from valkeyctl.dataplane.auth.acl import REPLICATION
from valkeyctl.kube.labels import MEMORY_LIMIT_FILE
from valkeyctl.kube.records.desired_state import KEY

POLICY = "maxmemory-policy"


@pytest.fixture
def env(fake: FakeApi, tmp_path: Path, version: str) -> Iterator[SyncEnv]:
    with SyncEnv(fake, tmp_path, version) as created:
        yield created


@pytest.mark.core
def test_changed_setting_is_applied_live_and_removed_one_is_reset(env: SyncEnv) -> None:
    env.start({POLICY: "allkeys-lru", "slowlog-max-len": "77"})
    pod = env.pod
    assert (pod.config_get(POLICY), pod.config_get("slowlog-max-len")) == ("allkeys-lru", "77")
    process = pod.process
    env.write_config_map({POLICY: "volatile-ttl", "client-output-buffer-limit": "replica 100mb 50mb 60"})
    eventually(lambda: pod.config_get(POLICY) == "volatile-ttl", lambda: env.logs)
    assert pod.config_get("slowlog-max-len") == "128", "a removed setting must return to its default"
    assert "slave 104857600 52428800 60" in pod.config_get("client-output-buffer-limit")
    eventually(lambda: pod.config_in_file(POLICY) == "volatile-ttl")
    assert pod.config_in_file("slowlog-max-len") is None
    assert process is not None
    assert process.poll() is None, "the server must not restart"
    pod.restart()
    assert (pod.config_get(POLICY), pod.config_get("slowlog-max-len")) == ("volatile-ttl", "128")


@pytest.mark.core
def test_directive_that_the_server_does_not_list_is_named_and_blocks_no_other(env: SyncEnv) -> None:
    env.start({POLICY: "allkeys-lru"})
    pod = env.pod
    env.write_config_map({POLICY: "noeviction"}, raw={"dynamic-hz": "no"})
    eventually(lambda: "postponed dynamic-hz" in env.logs, lambda: env.logs)
    assert pod.config_get(POLICY) == "noeviction"

    # A Pod that has started with the directive in its file. Once the spec drops it, there is no default to restore.
    applied = AppliedConfig(pod.environment.run)
    applied.write_live(f'{applied.live}dynamic-hz "no"\n')
    env.data = {
        LIVE: env.data[LIVE].replace('dynamic-hz "no"\n', "").replace("noeviction", "volatile-ttl"),
        DEFAULTS: json.dumps({"dynamic-hz": "yes"}),
    }
    env.fake.put(f"{CONFIG_MAPS}/sessions-config", {"metadata": {}, "data": env.data})
    eventually(lambda: pod.config_get(POLICY) == "volatile-ttl", lambda: env.logs)
    assert not env.events()


@pytest.mark.core
def test_rejected_change_is_reported_and_not_partly_applied(env: SyncEnv) -> None:
    env.start({POLICY: "allkeys-lru"})
    pod = env.pod
    env.write_config_map({POLICY: "noeviction", "hz": "33"}, raw={"slowlog-max-len": "many"})
    eventually(env.events, lambda: env.logs)
    event = env.events()[0]
    assert (event["type"], event["reason"]) == ("Warning", "ConfigRejected")
    assert event["involvedObject"]["name"] == pod.environment.pod
    assert event["involvedObject"]["namespace"] == NAMESPACE
    assert "'slowlog-max-len'" in event["message"], "the Event must quote the server's error"
    assert (pod.config_get(POLICY), pod.config_get("hz")) == ("allkeys-lru", "10")
    assert (pod.config_in_file(POLICY), pod.config_in_file("hz")) == ("allkeys-lru", None)
    pod.restart()
    assert pod.config_get(POLICY) == "allkeys-lru", "a restart must not apply the rejected change"
    env.write_config_map({POLICY: "noeviction", "hz": "33"})
    eventually(lambda: (pod.config_get(POLICY), pod.config_get("hz")) == ("noeviction", "33"), lambda: env.logs)
    assert len(env.events()) == 1, "the rejection must be reported only once"


@pytest.mark.core
def test_manual_change_to_managed_setting_is_reverted(env: SyncEnv) -> None:
    env.start({POLICY: "allkeys-lru"})
    with env.pod.admin() as client:
        client.config_set(POLICY, "noeviction")
        client.config_set("cluster-allow-replica-migration", "yes")
        client.config_set("slowlog-max-len", "5")
        client.config_set("primaryauth", "wrong")
    eventually(lambda: env.pod.config_get(POLICY) == "allkeys-lru", lambda: env.logs)
    assert env.pod.config_get("cluster-allow-replica-migration") == "no"
    assert env.pod.config_get("slowlog-max-len") == "5", "unmanaged settings must be left alone"
    eventually(lambda: env.pod.config_get("primaryauth") == SYSTEM_PASSWORDS[REPLICATION], lambda: env.logs)
    eventually(lambda: all(name in str(env.events()) for name in (POLICY, "primaryauth")), env.events)
    assert {(event["type"], event["reason"]) for event in env.events()} == {("Warning", "DriftReverted")}
    (message,) = (event["message"] for event in env.events() if POLICY in event["message"])
    assert f"{POLICY} from 'noeviction' to 'allkeys-lru'" in message
    assert "valkeyctl config set sessions" in message
    assert SYSTEM_PASSWORDS[REPLICATION] not in env.logs + str(env.events())


def test_directives_of_a_pause_are_kept_until_it_ends(env: SyncEnv) -> None:
    def publish(*, paused: bool) -> None:
        data = {KEY: json.dumps({"paused": paused})}
        env.fake.put(f"/api/v1/namespaces/{NAMESPACE}/configmaps/sessions-declared", {"metadata": {}, "data": data})

    publish(paused=True)
    env.start({})
    for _ in range(3):  # Each repair of `primaryauth` proves one more drift check.
        with env.pod.admin() as client:
            client.config_set("primaryauth", "wrong")
            client.config_set("cluster-replica-no-failover", "yes")
        eventually(lambda: env.pod.config_get("primaryauth") != "wrong", lambda: env.logs)
        assert env.pod.config_get("cluster-replica-no-failover") == "yes"
    publish(paused=False)
    eventually(lambda: env.pod.config_get("cluster-replica-no-failover") == "no", lambda: env.logs)


def test_maxmemory_follows_the_actual_limit_of_the_container(env: SyncEnv) -> None:
    """`memory.sh` records the limit, which admission lowers before the start, and a resize changes later."""
    limit_file = env.pod.folder / "run" / "memory-limit"
    env.pod.spec_memory_limit = 256 << 20
    limit_file.write_text(f"{100 << 20}\n")
    env.start({"maxmemory": "150mb"})
    assert env.pod.config_in_file("maxmemory") == env.pod.config_get("maxmemory") == str(70 << 20)
    assert env.pod.config_get("maxmemory") == str(70 << 20)
    limit_file.write_text(f"{256 << 20}\n")
    eventually(lambda: env.pod.config_get("maxmemory") == str(150 << 20), lambda: env.logs)
    assert env.events() == [], "a resize is not a manual change"


def test_maxmemory_rises_after_a_resize_is_announced_and_falls_before_one(env: SyncEnv) -> None:
    def resize(limit_mib: int) -> None:
        (env.pod.folder / "run" / "memory-limit").write_text(f"{limit_mib << 20}\n")

    def await_maxmemory(mebibytes: int) -> None:
        eventually(lambda: env.pod.config_in_file("maxmemory") == str(mebibytes << 20), lambda: env.logs)
        assert env.pod.config_get("maxmemory") == str(mebibytes << 20)

    env.pod.spec_memory_limit = 256 << 20
    env.start({"maxmemory": "150mb"})
    resize(512)
    env.write_config_map({"maxmemory": "300mb"}, limit="512Mi")
    eventually(lambda: "postponed maxmemory" in env.logs, lambda: env.logs)
    await_maxmemory(150)
    (env.pod.folder / MEMORY_LIMIT_FILE).write_text(str(512 << 20))
    await_maxmemory(300)

    # This is above the default for its limit, to which a resize by someone else would lower it.
    env.write_config_map({"maxmemory": "95mb"}, limit="128Mi")
    await_maxmemory(95)
    resize(128)
    env.pod.restart()
    await_maxmemory(95)


def test_min_replicas_to_write_is_postponed_until_replicas_exist(fake: FakeApi, tmp_path: Path, version: str) -> None:
    """`min-replicas-to-write` is set in the same update that adds the replicas, which may take minutes to start."""
    with SyncEnv(fake, tmp_path, version, members=2) as env:
        env.start({})
        primary, other = env.pods
        env.write_config_map({MIN_REPLICAS: "1", "hz": "44"})
        eventually(lambda: primary.config_get("hz") == "44", lambda: env.logs)
        with primary.client(env.password) as client:
            assert client.set("key", "value")
        primary.restart()
        with primary.client(env.password) as client:
            assert client.set("key", "value"), "the setting must stay postponed after a container restart"
            with other.admin() as replica:
                replica.execute_command("REPLICAOF", primary.address, PORT)
            eventually(lambda: {item.config_get(MIN_REPLICAS) for item in env.pods} == {"1"}, lambda: env.logs)
            assert client.set("key", "another")
            eventually(lambda: primary.config_in_file(MIN_REPLICAS) == "1")
            # Once applied, the setting stays in force even if the replica goes away.
            other.kill()
            env.write_config_map({MIN_REPLICAS: "1", "hz": "55"})
            eventually(lambda: primary.config_get("hz") == "55", lambda: env.logs)
            with pytest.raises(valkey.ResponseError, match="NOREPLICAS"):
                client.set("key", "lost")


def test_older_server_applies_only_the_settings_it_supports(fake: FakeApi, tmp_path: Path) -> None:
    with SyncEnv(fake, tmp_path, "8.1") as env:
        env.start({POLICY: "allkeys-lru", "log-format": "logfmt", "io-threads": "2"})
        pod, newest = env.pod, image_of("9.1")
        # Three things that need 9.1: a new value, a setting that became mutable, and a new setting.
        newer = {"log-format": "json", "io-threads": "3", "cluster-slot-migration-log-max-len": "9"}
        env.write_config_map({POLICY: "volatile-ttl", **newer}, image=newest)
        eventually(lambda: pod.config_get(POLICY) == "volatile-ttl", lambda: env.logs)
        eventually(lambda: pod.config_in_file(POLICY) == "volatile-ttl")
        assert (pod.config_get("log-format"), pod.config_get("io-threads")) == ("logfmt", "2")
        pod.restart()
        assert (pod.config_get(POLICY), pod.config_get("log-format")) == ("volatile-ttl", "logfmt")
        env.write_config_map({POLICY: "noeviction"}, image=newest)
        eventually(lambda: pod.config_get(POLICY) == "noeviction", lambda: env.logs)
        assert pod.config_get("log-format") == "legacy"
        assert env.events() == []
        # The restart may interrupt a pass of the sync loop.
        assert "WARNING" not in env.logs.replace("WARNING config: cannot query the server", "")
        # A value that no version accepts still causes the whole change to be rejected.
        env.write_config_map({POLICY: "allkeys-lru"}, raw={"slowlog-max-len": "many"}, image=newest)
        eventually(env.events, lambda: env.logs)
        assert pod.config_get(POLICY) == "noeviction"


def test_emptied_configmap_or_secret_changes_nothing(env: SyncEnv) -> None:
    env.start({POLICY: "allkeys-lru"})
    env.fake.put(f"/api/v1/namespaces/{NAMESPACE}/configmaps/sessions-config", {"metadata": {}, "data": {}})
    env.fake.put(f"/api/v1/namespaces/{NAMESPACE}/secrets/sessions-auth", {"metadata": {}, "data": {}})
    eventually(lambda: "keeping the current password" in env.logs)
    time.sleep(1)
    assert env.pod.config_get(POLICY) == "allkeys-lru"
    assert env.pod.is_serving()


@pytest.mark.core
def test_password_rotation_under_load_causes_no_errors(fake: FakeApi, tmp_path: Path, version: str) -> None:
    second = b" \"\\x'\n\xff\x00 "
    with SyncEnv(fake, tmp_path, version, members=2) as env:
        env.start({})
        primary, replica = env.pods
        first = env.password
        with replica.admin() as client:
            client.execute_command("REPLICAOF", primary.address, primary.environment.client_port)
        with replica.client(first) as client:
            eventually(lambda: client.info("replication")["master_link_status"] == "up")
        stop, failures, writes = threading.Event(), list[Exception](), [0]

        def is_within_grace() -> bool:
            """Return whether the old password must be valid. Later clients are expected to have reread the Secret."""
            return time.monotonic() < changed_at + ROTATION.grace_s

        def write_over_new_connection() -> None:
            try:
                with primary.client(first) as short_lived:
                    short_lived.incr("coming")
            except valkey.AuthenticationError, valkey.ResponseError:
                if is_within_grace():
                    raise

        def load() -> None:
            """Write over one persistent connection, and over new connections that use the old password."""
            with primary.client(first) as persistent:
                while not stop.is_set():
                    try:
                        persistent.incr("staying")
                        if is_within_grace():
                            write_over_new_connection()
                    except valkey.ValkeyError as error:
                        failures.append(error)
                    writes[0] += 1

        changed_at = float("inf")
        loader = threading.Thread(target=load, daemon=True)
        loader.start()
        changed_at = time.monotonic()
        env.write_secret(second)
        env.write_system_secret({user: user.encode() + second for user in SYSTEM_PASSWORDS})
        eventually(lambda: accepts(primary, second) and accepts(replica, second), lambda: env.logs)
        eventually(lambda: replica.config_get_bytes("primaryauth") == REPLICATION.encode() + second, lambda: env.logs)
        eventually(lambda: not accepts(primary, first) and not accepts(replica, first), lambda: env.logs)
        assert time.monotonic() - changed_at >= ROTATION.grace_s
        stop.set()
        loader.join(10)
        assert failures == []
        assert writes[0] > 0
        with replica.client(second) as client:
            reported = client.info("replication")
            assert reported["master_link_status"] == "up"
            assert int(reported["master_sync_in_progress"]) == 0
        with primary.client(second) as client:
            count = client.get("staying")
        with primary.admin() as client:
            assert client.execute_command("CLIENT", "KILL", "TYPE", "replica") == 1
            assert client.info("stats")["sync_full"] == 1, "the rotation must not cause a full sync"
        # The replica must reconnect with the new password, because the old one is gone.
        with replica.client(second) as client:
            eventually(lambda: client.info("replication")["master_link_status"] == "up", lambda: env.logs)
            assert client.execute_command("GET", "staying") == count
        for pod in env.pods:
            pod.restart()
            assert accepts(pod, second)
            assert not accepts(pod, first)
        for secret in (first, second):
            assert secret.decode(errors="replace") not in env.logs
            for pod in env.pods:
                assert secret not in (pod.folder / "run" / "users.acl").read_bytes()


def test_old_password_stays_valid_until_all_members_have_new_one(fake: FakeApi, tmp_path: Path) -> None:
    with SyncEnv(fake, tmp_path, VERSIONS[0], members=2) as env:
        env.start({})
        updated, stale = env.pods
        first = env.password
        # Stop the second member's sync thread, so that it keeps the old password.
        stale.stopping.set()
        assert stale.thread is not None
        stale.thread.join(10)
        env.write_secret(b"second")
        env.write_system_secret({**SYSTEM_PASSWORDS, REPLICATION: b"second"})
        eventually(lambda: accepts(updated, b"second"), lambda: env.logs)
        time.sleep(ROTATION.grace_s + 1)
        assert accepts(updated, first)
        assert updated.config_get("primaryauth") == SYSTEM_PASSWORDS[REPLICATION], "the stale member lacks the new one"
        stale.stopping.clear()
        stale.start_sync(fake)
        eventually(lambda: not accepts(updated, first) and not accepts(stale, first), lambda: env.logs)
        assert updated.config_get_bytes("primaryauth") == b"second"


def accepts(pod: SyncPod, password: bytes) -> bool:
    try:
        with pod.client(password) as client:
            return bool(client.ping())
    except valkey.ValkeyError:
        return False


def test_zone_that_is_recorded_late_is_applied_and_is_never_drift(env: SyncEnv) -> None:
    env.start({POLICY: "allkeys-lru"})
    pod = env.pod
    (pod.folder / "zones").write_text(json.dumps({"node1": "north", "192.0.2.1": "north"}))
    eventually(lambda: pod.config_get("availability-zone") == "north", lambda: env.logs)
    # An update sets a new zone before the mount has it. The other directive shows that a drift check has run.
    pod.admin().config_set("availability-zone", "south", POLICY, "noeviction")
    eventually(env.events)
    assert (pod.config_get(POLICY), pod.config_get("availability-zone")) == ("allkeys-lru", "south")
    assert "availability-zone" not in str(env.events())
