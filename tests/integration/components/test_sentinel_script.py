"""sentinel.sh with real Sentinels of each minor version: the state kept across restarts, and the ACL rules."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import valkey

from tests.integration.components.sentinel_pod import (
    CLIENT_PASSWORD,
    HOST,
    NAME,
    OPERATOR_PASSWORD,
    SentinelPod,
)
from tests.support.core import each_version
from valkey_components.manifests.sentinel import sentinel_id
from valkeyctl.dataplane.auth.acl import OPERATOR, SENTINEL


@pytest.fixture
def pod(tmp_path: Path) -> Iterator[SentinelPod]:
    created = SentinelPod(tmp_path / "pod", "9.1")
    yield created
    created.stop()


OTHER, OTHER_ID = "sessions-sentinel-1.sessions-sentinel.data.svc", "b" * 40
VALID_STATE = [
    f"sentinel monitor {NAME} {HOST.format(0)} 6379 2",
    f"sentinel down-after-milliseconds {NAME} 2000",
    f"sentinel config-epoch {NAME} 7",
    f"sentinel leader-epoch {NAME} 8",
    f"sentinel known-replica {NAME} {HOST.format(1)} 6379",
    f"sentinel known-sentinel {NAME} {OTHER} 26379 {OTHER_ID}",
    "sentinel current-epoch 8",
]


@pytest.mark.core
def test_valid_saved_state_is_kept_and_credentials_are_rewritten(pod: SentinelPod) -> None:
    pod.state_file.write_text("\n".join(VALID_STATE) + "\n")
    config = pod.render_config()
    assert [line for line in VALID_STATE if line not in config] == []
    assert f"sentinel auth-user {NAME} {SENTINEL}" in config
    assert f"sentinel myid {sentinel_id(pod.pod, 'data')}" in config
    assert f"sentinel announce-ip {pod.host}" in config
    assert "sentinel resolve-hostnames yes" in config
    assert "sentinel announce-hostnames yes" in config
    # A second run must accept the output of the first unchanged.
    assert pod.render_config() == config


@pytest.mark.parametrize(
    "version",
    [
        # Stale Pod IP addresses.
        f"sentinel known-replica {NAME} 10.0.0.7 6379",
        f"sentinel known-replica {NAME} fd00::7 6379",
        f"sentinel known-sentinel {NAME} 10.0.0.8 26379 {OTHER_ID}",
        # Servers of other instances.
        f"sentinel known-replica {NAME} sessions-s0-1.elsewhere-headless.data.svc 6379",
        f"sentinel known-replica {NAME} sessions-s0-1.sessions-headless.data.svc.elsewhere.example 6379",
        f"sentinel monitor {NAME} sessions-s0-1.sessions-headless.elsewhere.svc 6379 2",
        # Foreign Sentinels, and this Sentinel itself.
        f"sentinel known-sentinel {NAME} elsewhere-sentinel-0.elsewhere-sentinel.data.svc 26379 {'c' * 40}",
        f"sentinel known-sentinel {NAME} sessions-sentinel-0.sessions-sentinel.data.svc 26379 {'c' * 40}",
        f"sentinel known-sentinel {NAME} {OTHER} 26379 {sentinel_id('sessions-sentinel-0', 'data')}",
        # Primaries monitored by IP address or under an invalid name, and settings of unknown primaries.
        "sentinel monitor other 10.0.0.9 6379 2",
        "sentinel config-epoch other 3",
        f"sentinel monitor a*b {HOST.format(0)} 6379 2",
        "sentinel parallel-syncs unknown 3",
        # Old IDs, passwords and users, scripts, and directives that are not Sentinel state.
        f"sentinel myid {'d' * 40}",
        f'sentinel auth-pass {NAME} "former"',
        f"sentinel auth-user {NAME} former",
        'sentinel sentinel-pass "former"',
        f"sentinel notification-script {NAME} /bin/true",
        "user former on nopass ~* &* +@all",
        'requirepass "former"',
        "port 1",
        # A second primary under the same name.
        VALID_STATE[0].replace("s0-0", "s0-2"),
        # Malformed lines.
        f"sentinel config-epoch {NAME} many",
        f"sentinel failover-timeout {NAME} 1 2",
        "sentinel current-epoch x",
        f"sentinel monitor {NAME} {HOST.format(2)} 6379 2 3",
        "sentinel",
        "\x00\x01",
    ],
)
def test_invalid_or_foreign_saved_line_is_dropped(pod: SentinelPod, version: str) -> None:
    pod.state_file.write_text("\n".join([*VALID_STATE, version]) + "\n")
    config = pod.render_config()
    assert version not in config
    assert [valid for valid in VALID_STATE if valid not in config] == []


@pytest.mark.parametrize("primary_name", ["", "redis-master"])
def test_owner_is_kept_only_under_its_current_name(pod: SentinelPod, primary_name: str) -> None:
    pod.primary_name = primary_name
    own = {name: VALID_STATE[0].replace(NAME, name) for name in (NAME, "redis-master", "former")}
    shared = VALID_STATE[0].replace("sessions", "carts")
    pod.state_file.write_text("\n".join([*own.values(), shared]) + "\n")
    monitored = [line for line in pod.render_config() if line.startswith("sentinel monitor")]
    assert monitored == [own[primary_name or NAME], shared]


@pytest.mark.parametrize("password", ["", "two\nlines"])
def test_script_fails_on_empty_or_multiline_password(pod: SentinelPod, password: str) -> None:
    (pod.folder / "secrets" / SENTINEL).write_text(password)
    with pytest.raises(subprocess.CalledProcessError):
        pod.render_config()
    assert not pod.state_file.exists()


@pytest.mark.core
@each_version
def test_sentinel_keeps_id_and_epochs_across_restarts(tmp_path: Path, version: str) -> None:
    pod = SentinelPod(tmp_path / "pod", version)
    pod.state_file.write_text("\n".join(VALID_STATE) + "\n")
    try:
        # None of those names resolves here, as when all Pods start at once.
        for _ in range(2):
            pod.start()
            assert pod.execute("SENTINEL", "MYID") == sentinel_id(pod.pod, "data")
            reply = pod.execute("SENTINEL", "MASTER", NAME)
            assert isinstance(reply, list)
            monitored = dict(zip(reply[::2], reply[1::2], strict=True))
            assert (monitored["config-epoch"], monitored["quorum"]) == ("7", "2")
            assert monitored["num-slaves"] == "1"
            assert monitored["num-other-sentinels"] == "1"
            pod.stop()
            assert "sentinel current-epoch 8" in pod.state_file.read_text()
    finally:
        pod.stop()


@pytest.mark.core
@each_version
def test_client_user_has_read_only_access(tmp_path: Path, version: str) -> None:
    pod = SentinelPod(tmp_path / "pod", version)
    try:
        assert pod.probe() == 1
        pod.start()
        assert pod.probe() == 0
        # Monitor by IP address, because Pod hostnames do not resolve here.
        assert pod.execute("SENTINEL", "MONITOR", "other", "127.0.0.1", 1, 1) == "OK"
        as_client = {"user": None, "password": CLIENT_PASSWORD}
        for command in ("GET-MASTER-ADDR-BY-NAME", "GET-PRIMARY-ADDR-BY-NAME"):
            assert pod.execute("SENTINEL", command, "other", **as_client) == ["127.0.0.1", "1"]  # type: ignore[arg-type]
        assert pod.execute("SENTINEL", "REPLICAS", "other", **as_client) == []  # type: ignore[arg-type]
        # Some client libraries send this on every new connection.
        assert pod.execute("CLIENT", "TRACKING", "ON", "OPTIN", **as_client) == "OK"  # type: ignore[arg-type]
        with pod.client(None, CLIENT_PASSWORD) as client, client.pubsub() as subscription:
            subscription.subscribe("+switch-master")
            assert subscription.get_message(timeout=5)
        for forbidden in (
            ("SENTINEL", "REMOVE", "other"),
            ("SENTINEL", "FAILOVER", "other"),
            ("SENTINEL", "MONITOR", "forged", "127.0.0.1", "2", "1"),
            ("SENTINEL", "SET", "other", "quorum", "9"),
            ("PUBLISH", "__sentinel__:hello", "forged"),
            ("SENTINEL", "CONFIG", "GET", "*"),
            ("ACL", "LIST"),
            ("SHUTDOWN",),
        ):
            with pytest.raises(valkey.exceptions.NoPermissionError):
                pod.execute(*forbidden, **as_client)  # type: ignore[arg-type]
        for user, password in (
            (None, OPERATOR_PASSWORD),
            (OPERATOR, CLIENT_PASSWORD),
            (SENTINEL, CLIENT_PASSWORD),
            (SENTINEL, OPERATOR_PASSWORD),
            (OPERATOR, ""),
        ):
            with pytest.raises((valkey.exceptions.AuthenticationError, valkey.exceptions.ResponseError)):
                pod.execute("PING", user=user, password=password)
    finally:
        pod.stop()


def test_saved_state_is_kept_only_for_the_current_cluster_domain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pod = SentinelPod(tmp_path, "9.1", host="sessions-sentinel-0.sessions-sentinel.data.svc.k8s.example")
    environment = {**pod.environment("true"), "CLUSTER_DOMAIN": "k8s.example"}
    monkeypatch.setattr(pod, "environment", lambda _program: environment)
    monitor = f"sentinel monitor {NAME} {HOST.format(0)}.k8s.example 6379 2"
    former = f"sentinel known-replica {NAME} {HOST.format(1)} 6379"
    pod.state_file.write_text(f"{monitor}\n{former}\n")
    lines = pod.render_config()
    assert monitor in lines
    assert former not in lines
