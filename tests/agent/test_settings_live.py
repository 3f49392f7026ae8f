"""`ConfigSync` with real servers: settings and passwords are applied without a restart, or rejected atomically."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import valkey

from components.config.versions import image_of
from tests.agent.sync_scene import NAMESPACE, PACE, Place, Scene, eventually
from tests.core import core_on
from tests.dataplane.servers import PORT, VERSIONS
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.agent.config import render
from valkeyctl.agent.config.live import MIN_REPLICAS
from valkeyctl.agent.env import Environment

POLICY = "maxmemory-policy"


@pytest.fixture(params=VERSIONS)
def version(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def fake() -> Iterator[FakeApi]:
    server = FakeApi()
    yield server
    server.close()


@pytest.fixture
def scene(fake: FakeApi, tmp_path: Path, version: str) -> Iterator[Scene]:
    with Scene(fake, tmp_path, version) as created:
        yield created


@core_on("9.1")
def test_a_changed_setting_is_live_and_in_the_file_and_a_removed_one_goes_back_to_its_default(scene: Scene) -> None:
    scene.start({POLICY: "allkeys-lru", "slowlog-max-len": "77"})
    place = scene.place
    assert (place.told(POLICY), place.told("slowlog-max-len")) == ("allkeys-lru", "77")
    process = place.process
    scene.declare({POLICY: "volatile-ttl", "client-output-buffer-limit": "replica 100mb 50mb 60"})
    eventually(lambda: place.told(POLICY) == "volatile-ttl", lambda: scene.logs)
    assert place.told("slowlog-max-len") == "128", "the server's default, where it was taken out"
    assert "slave 104857600 52428800 60" in place.told("client-output-buffer-limit")
    eventually(lambda: place.written(POLICY) == "volatile-ttl")
    assert place.written("slowlog-max-len") is None
    assert process is not None
    assert process.poll() is None, "no restart"
    place.restart()
    assert (place.told(POLICY), place.told("slowlog-max-len")) == ("volatile-ttl", "128")


@pytest.mark.parametrize("reference", [":{major}.0.1", f"@sha256:{'a' * 64}"], ids=["neighbour", "digest"])
def test_a_removed_setting_goes_back_to_its_default_whatever_the_image_tells(scene: Scene, reference: str) -> None:
    scene.start({POLICY: "allkeys-lru", "slowlog-max-len": "77"})
    scene.declare({}, image=f"valkey/valkey{reference.format(major=scene.line[0])}")
    eventually(lambda: scene.place.told("slowlog-max-len") == "128", lambda: scene.logs)
    assert scene.place.told(POLICY) == "noeviction"
    assert "the default of this version is unknown" not in scene.logs


@core_on("9.1")
def test_what_the_server_refuses_is_reported_in_its_words_and_nothing_of_it_is_in_effect(scene: Scene) -> None:
    scene.start({POLICY: "allkeys-lru"})
    place = scene.place
    scene.declare({POLICY: "noeviction", "hz": "33"}, raw={"slowlog-max-len": "many"})
    eventually(scene.events, lambda: scene.logs)
    event = scene.events()[0]
    assert (event["type"], event["reason"]) == ("Warning", "ConfigRejected")
    assert event["involvedObject"]["name"] == place.environment.pod
    assert event["involvedObject"]["namespace"] == NAMESPACE
    assert "'slowlog-max-len'" in event["message"], "the server's own words name the setting"
    assert (place.told(POLICY), place.told("hz")) == ("allkeys-lru", "10")
    assert (place.written(POLICY), place.written("hz")) == ("allkeys-lru", None)
    place.restart()
    assert place.told(POLICY) == "allkeys-lru", "nor does it come in by a restart"
    scene.declare({POLICY: "noeviction", "hz": "33"})
    eventually(lambda: (place.told(POLICY), place.told("hz")) == ("noeviction", "33"), lambda: scene.logs)
    assert len(scene.events()) == 1, "said once"


@core_on("9.1")
def test_what_was_changed_by_hand_is_set_back(scene: Scene) -> None:
    scene.start({POLICY: "allkeys-lru"})
    eventually(lambda: "settings are up to date" in scene.logs)
    with scene.place.client(scene.password) as client:
        client.config_set(POLICY, "noeviction")
        client.config_set("cluster-allow-replica-migration", "yes")
        client.config_set("slowlog-max-len", "5")
        client.config_set("primaryauth", "wrong")
    eventually(lambda: scene.place.told(POLICY) == "allkeys-lru", lambda: scene.logs)
    assert scene.place.told("cluster-allow-replica-migration") == "no"
    assert scene.place.told("slowlog-max-len") == "5", "what nobody declares is everybody's own business"
    eventually(lambda: scene.place.told("primaryauth") == scene.password.decode(), lambda: scene.logs)
    assert "reverted a manual change" in scene.logs
    assert scene.password.decode() not in scene.logs


def test_more_memory_than_the_pod_has_waits_for_the_next_pod(scene: Scene) -> None:
    scene.variables["SERVER_MEMORY_LIMIT"] = str(100 << 20)
    scene.start({"maxmemory": "50mb"})
    scene.declare({"maxmemory": "200mb", "hz": "44"})
    eventually(lambda: scene.place.told("hz") == "44", lambda: scene.logs)
    assert scene.place.told("maxmemory") == str(50 << 20)
    scene.place.restart()
    assert scene.place.told("maxmemory") == str(50 << 20)
    assert "is too high for this Pod's memory limit" in scene.logs


def test_a_primary_needs_replicas_to_write_only_once_it_has_them(fake: FakeApi, tmp_path: Path, version: str) -> None:
    """`min-replicas-to-write` is set in the same update that adds the replicas, which may take minutes to start."""
    with Scene(fake, tmp_path, version, members=2) as scene:
        scene.start({})
        primary, other = scene.places
        scene.declare({MIN_REPLICAS: "1", "hz": "44"})
        eventually(lambda: primary.told("hz") == "44", lambda: scene.logs)
        with primary.client(scene.password) as client:
            assert client.set("key", "value")
        primary.restart()
        with primary.client(scene.password) as client:
            assert client.set("key", "value"), "nor after a start in the same Pod"
            with other.client(scene.password) as replica:
                replica.execute_command("REPLICAOF", primary.address, PORT)
            eventually(lambda: {item.told(MIN_REPLICAS) for item in scene.places} == {"1"}, lambda: scene.logs)
            assert client.set("key", "another")
            eventually(lambda: primary.written(MIN_REPLICAS) == "1")
            # Once applied, the setting stays in force even if the replica goes away.
            other.kill()
            scene.declare({MIN_REPLICAS: "1", "hz": "55"})
            eventually(lambda: primary.told("hz") == "55", lambda: scene.logs)
            with pytest.raises(valkey.ResponseError, match="NOREPLICAS"):
                client.set("key", "lost")


def test_a_server_that_is_older_than_declared_takes_all_that_it_can(fake: FakeApi, tmp_path: Path) -> None:
    with Scene(fake, tmp_path, "8.1") as scene:
        scene.start({POLICY: "allkeys-lru", "log-format": "logfmt", "io-threads": "2"})
        place, newest = scene.place, image_of("9.1")
        # Three things that need 9.1: a new value, a setting that became mutable, and a new setting.
        newer = {"log-format": "json", "io-threads": "3", "cluster-slot-migration-log-max-len": "9"}
        scene.declare({POLICY: "volatile-ttl", **newer}, image=newest)
        eventually(lambda: place.told(POLICY) == "volatile-ttl", lambda: scene.logs)
        eventually(lambda: place.written(POLICY) == "volatile-ttl")
        assert (place.told("log-format"), place.told("io-threads")) == ("logfmt", "2")
        place.restart()
        assert (place.told(POLICY), place.told("log-format")) == ("volatile-ttl", "logfmt")
        scene.declare({POLICY: "noeviction"}, image=newest)
        eventually(lambda: place.told(POLICY) == "noeviction", lambda: scene.logs)
        assert place.told("log-format") == "legacy"
        assert scene.events() == []
        assert "WARNING" not in scene.logs
        # A value that no version accepts still causes the whole change to be rejected.
        scene.declare({POLICY: "allkeys-lru"}, raw={"slowlog-max-len": "many"}, image=newest)
        eventually(scene.events, lambda: scene.logs)
        assert place.told(POLICY) == "noeviction"


def test_a_changed_configmap_waits_for_a_server_that_is_down(scene: Scene) -> None:
    scene.start({POLICY: "allkeys-lru"})
    scene.place.kill()
    scene.declare({POLICY: "noeviction"})
    eventually(lambda: "cannot query the server" in scene.logs)
    assert scene.place.written(POLICY) == "allkeys-lru"
    scene.place.start()
    eventually(lambda: scene.place.told(POLICY) == "noeviction", lambda: scene.logs)


def test_a_file_that_could_not_be_written_follows_the_server_all_the_same(
    fake: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write, failures = render.write, list[Exception]()

    def fail_first(environment: Environment) -> None:
        if failures:
            raise failures.pop()
        write(environment)

    monkeypatch.setattr(render, "write", fail_first)
    with Scene(fake, tmp_path, VERSIONS[0]) as scene:
        scene.start({POLICY: "allkeys-lru"})
        eventually(lambda: "settings are up to date" in scene.logs)
        for policy, fails in (("noeviction", True), ("volatile-ttl", False), ("allkeys-random", True)):
            failures += [render.RenderError("no room")] * fails
            scene.declare({POLICY: policy})
            eventually(lambda policy=policy: scene.place.written(POLICY) == policy, lambda: scene.logs)
            assert scene.place.told(POLICY) == policy
            assert failures == []
        assert scene.logs.count("configuration files: no room") == 2, "told each time"


def test_an_emptied_configmap_or_secret_changes_nothing(scene: Scene) -> None:
    scene.start({POLICY: "allkeys-lru"})
    scene.fake.put(f"/api/v1/namespaces/{NAMESPACE}/configmaps/sessions-config", {"metadata": {}, "data": {}})
    scene.fake.put(f"/api/v1/namespaces/{NAMESPACE}/secrets/sessions-auth", {"metadata": {}, "data": {}})
    eventually(lambda: "keeping the current password" in scene.logs)
    time.sleep(1)
    assert scene.place.told(POLICY) == "allkeys-lru"
    assert scene.place.serves()


@core_on("9.1")
@pytest.mark.parametrize("second", [b"second", b" \"\\x'\n\xff\x00 "], ids=["letters", "any bytes"])
def test_a_changed_password_is_taken_under_load_and_nobody_is_locked_out(
    fake: FakeApi, tmp_path: Path, version: str, second: bytes
) -> None:
    with Scene(fake, tmp_path, version, members=2) as scene:
        scene.start({})
        primary, replica = scene.places
        first = scene.password
        with replica.client(first) as client:
            client.execute_command("REPLICAOF", primary.address, primary.environment.client_port)
        with replica.client(first) as client:
            eventually(lambda: client.info("replication")["master_link_status"] == "up")
        ended, failures, written = threading.Event(), list[Exception](), [0]

        def load() -> None:
            """Write over one persistent connection, and over new connections that use the old password."""
            with primary.client(first) as staying:
                while not ended.is_set():
                    try:
                        staying.incr("staying")
                        if time.monotonic() < until[0]:
                            with primary.client(first) as coming:
                                coming.incr("coming")
                    except valkey.ValkeyError as error:
                        failures.append(error)
                    written[0] += 1

        until = [float("inf")]
        loader = threading.Thread(target=load, daemon=True)
        loader.start()
        changed_at = time.monotonic()
        scene.keep(second)
        eventually(lambda: accepts(primary, second) and accepts(replica, second), lambda: scene.logs)
        # The old password stays valid for at least `grace_s`. Later clients are expected to have reread the Secret.
        until[0] = changed_at + PACE.grace_s / 2
        eventually(lambda: replica.found("primaryauth") == second, lambda: scene.logs)
        eventually(lambda: not accepts(primary, first) and not accepts(replica, first), lambda: scene.logs)
        assert time.monotonic() - changed_at >= PACE.grace_s
        ended.set()
        loader.join(10)
        assert failures == []
        assert written[0] > 0
        with replica.client(second) as client:
            reported = client.info("replication")
            assert reported["master_link_status"] == "up"
            assert int(reported["master_sync_in_progress"]) == 0
        with primary.client(second) as client:
            count = client.get("staying")
            assert client.execute_command("CLIENT", "KILL", "TYPE", "replica") == 1
            assert client.info("stats")["sync_full"] == 1, "replication was never begun anew"
        # The replica must reconnect with the new password, because the old one is gone.
        with replica.client(second) as client:
            eventually(lambda: client.info("replication")["master_link_status"] == "up", lambda: scene.logs)
            assert client.execute_command("GET", "staying") == count
        for place in scene.places:
            place.restart()
            assert accepts(place, second)
            assert not accepts(place, first)
        for secret in (first, second):
            assert secret.decode(errors="replace") not in scene.logs
            for place in scene.places:
                assert secret not in (place.folder / "run" / "users.acl").read_bytes()


def test_the_former_password_stays_while_a_member_has_not_heard_of_the_new_one(fake: FakeApi, tmp_path: Path) -> None:
    with Scene(fake, tmp_path, VERSIONS[0], members=2) as scene:
        scene.start({})
        updated, stale = scene.places
        first = scene.password
        # Stop the second member's sync thread, so that it keeps the old password.
        stale.stopping.set()
        assert stale.thread is not None
        stale.thread.join(10)
        scene.keep(b"second")
        eventually(lambda: accepts(updated, b"second"), lambda: scene.logs)
        time.sleep(PACE.grace_s + 1)
        assert accepts(updated, first)
        assert updated.found("primaryauth") == b"first", "the deaf one would refuse the new one"
        stale.stopping.clear()
        stale.sync(fake, scene.variables)
        eventually(lambda: not accepts(updated, first) and not accepts(stale, first), lambda: scene.logs)
        assert updated.found("primaryauth") == b"second"


def accepts(place: Place, password: bytes) -> bool:
    try:
        with place.client(password) as client:
            return bool(client.ping())
    except valkey.ValkeyError:
        return False
