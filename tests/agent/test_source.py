"""Replication from a real Redis 7.0 and the cutover, with real agents and the real update flow."""

import json
import os
from pathlib import Path
from typing import Any, cast

import pytest
import valkey

from tests.agent.following import SOURCE_PASSWORD, FollowingPods, new_instance, source_input, source_server
from tests.agent.group_pods import FIRST, INSTANCE, SECOND, THIRD
from tests.agent.killed_update import KilledError
from tests.agent.pods import NAMESPACE, eventually
from tests.dataplane.background import Background
from tests.dataplane.servers import NEWEST, PORT, Server
from tests.support.certificates import Authority
from tests.support.consent import printed_code
from valkeyctl.cli.collect import overview
from valkeyctl.cli.lookup import find_instances
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.leases.primary import read_primary_lease
from valkeyctl.operations.steps.primary import lease as lease_mode
from valkeyctl.operations.topology.source import reports
from valkeyctl.providers.assignment import PrimaryAssignmentProvider

LIBRARY = """#!lua name=lib
redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}"""


class SourceWriter(Background):
    """A client that keeps incrementing a key on the source."""

    def __init__(self, source: Server) -> None:
        super().__init__()
        self._source = source

    def _run(self) -> None:
        with self._source.client() as client:
            while not self._ending.wait(0.01):
                client.incr("counter")


@pytest.fixture(autouse=True)
def _fail_sooner(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reports, "PROBLEM_TIMEOUT_S", 2.5)


def run(source: Server, *command: str | bytes | int) -> Any:
    with source.client() as client:
        return client.execute_command(*command)


def info(source: Server, section: str) -> dict[str, Any]:
    with source.client() as client:
        return cast("dict[str, Any]", client.info(section))


def failure(pods: FollowingPods, source: dict[str, Any] | None, **more: Any) -> str:
    with pytest.raises(ValkeyctlError) as raised:
        pods.pulumi_up(source, **more)
    return str(raised.value)


def arrives(pods: FollowingPods, source: Server, key: str) -> None:
    """Write a key to the source, and wait until every member has it."""
    run(source, "SET", key, "value")
    eventually(lambda: all(pods.has_keys(member, {key: "value"}) for member in pods.pods), pods)


def holder(pods: FollowingPods) -> Member | None:
    lease = read_primary_lease(pods.api, NAMESPACE, INSTANCE)
    return lease.holder.member if lease and lease.holder else None


def assert_no_password(pods: FollowingPods) -> None:
    objects = {path: body for path, body in pods.fake.objects.items() if "/secrets/" not in path}
    files = [path.read_text() for pod in pods.pods.values() for path in (pod.folder / "run").glob("*.conf")]
    settings = str(pods.execute(FIRST, "CONFIG", "GET", "*"))
    assert SOURCE_PASSWORD not in "".join((json.dumps([objects, pods.outputs]), pods.logs(), settings, *files))


def test_follows_through_restarts_and_a_rollout_and_resumes_a_killed_cutover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with source_server(tmp_path) as source, new_instance("9.1", 2) as pods:
        large = os.urandom(8 << 20).hex()  # More than the socket buffers hold.
        for command in (("SET", "large", large), ("SET", "ttl", "1", "EX", 3600), ("FUNCTION", "LOAD", LIBRARY)):
            run(source, *command)
        run(source, "COPY", "ttl", "other", "DB", 3)
        spec = source_input(source)
        pods.pulumi_up(spec)
        assert f"synchronized with {source.address}:{PORT} (Redis 7.0" in capsys.readouterr().err
        assert (pods.outputs["phase"], pods.primaries(), holder(pods)) == ("Ready", [], None)
        for member in pods.pods:
            assert pods.has_keys(member, {"large": large})
            assert pods.execute(member, "FCALL_RO", "one", 0) == 1
            assert "db3:keys=1,expires=1" in str(pods.execute(member, "INFO", "keyspace"))
        with pytest.raises(valkey.ReadOnlyError):
            pods.execute(FIRST, "SET", "key", "value")
        assert PrimaryAssignmentProvider().diff("id", pods.outputs, pods.inputs).changes is False
        status = overview(find_instances(pods.api, NAMESPACE, INSTANCE)[0], "direct")
        assert status.source is not None
        assert (status.phase, status.source.link, status.source.lag, status.source.keys) == ("Ready", "up", 0, 3)
        # The source has one replica, without an address at which its Sentinels could promote it.
        replication = info(source, "replication")
        assert (replication["connected_slaves"], replication["slave0"]["port"]) == (1, 65536)

        pods.pods[FIRST].kill_agent()
        pods.pods[FIRST].start_agent()
        pods.execute(SECOND, "REPLICAOF", "127.0.0.1", 2)
        arrives(pods, source, "after an agent restart and drift")
        assert info(source, "stats")["sync_full"] == 1

        pods.kill_pod(FIRST)
        pods.start_pod(FIRST, empty=True)
        arrives(pods, source, "after the loss of the first Pod")
        eventually(lambda: pods.addresses_behind_rw() == (pods.pods[SECOND].address,), pods)

        pods.declare("r2")
        pods.pulumi_up(spec)
        assert (pods.replaced, pods.primaries(), holder(pods)) == ([THIRD, SECOND, FIRST], [], None)
        assert info(source, "stats")["sync_full"] == 1
        assert_no_password(pods)

        with SourceWriter(source):
            assert "still accepts writes" in failure(pods, None, timeout_s=4.0)
        assert "cut over from" in capsys.readouterr().err
        arrives(pods, source, "after a refused cutover")

        def die(*_arguments: object, **_options: object) -> None:
            raise KilledError

        with monkeypatch.context() as patch, pytest.raises(KilledError):  # noqa: PT012 - the patch must end here
            patch.setattr(lease_mode, "assign_holder", die)
            pods.pulumi_up(None)
        counter = run(source, "GET", "counter")
        assert not {"config|set", "replicaof", "client|pause", "client|kill"} & {
            name.removeprefix("cmdstat_") for name in info(source, "commandstats")
        }
        source.kill()
        pods.pulumi_up(None)
        assert "finish the cutover" in capsys.readouterr().err
        (primary,) = pods.primaries()
        assert (holder(pods), pods.execute(primary, "GET", "counter")) == (primary, counter)

        keys = pods.fill()
        pods.kill_pod(primary)
        eventually(lambda: pods.settled() and holder(pods) != primary, pods)
        assert pods.has_keys(pods.primaries()[0], keys)
        assert "only a new, empty instance" in failure(pods, spec)


@pytest.mark.core
@pytest.mark.slow
def test_cutover_waits_for_writes_but_not_for_expiry(tmp_path: Path) -> None:
    with source_server(tmp_path, NEWEST) as source, new_instance(NEWEST, 0) as pods:
        pods.pulumi_up(source_input(source))
        run(source, "EVAL", "for n = 1, 12000 do server.call('set', n, 1, 'px', 5 * n) end", 0)
        with SourceWriter(source):
            assert "still accepts writes" in failure(pods, None, timeout_s=4.0)
        pods.pulumi_up(None, timeout_s=10.0)
        assert pods.execute(FIRST, "GET", "counter") == run(source, "GET", "counter")
        assert info(source, "keyspace")["db0"]["expires"]


@pytest.mark.core
@pytest.mark.slow
def test_single_member_over_tls_with_an_acl_user(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca", parent=Authority(tmp_path / "root"))
    certificate, key = map(str, authority.pair("old.example"))
    tls = {"tls_port": "7390", "tls_cert_file": certificate, "tls_key_file": key, "tls_ca_cert_file": str(authority.ca)}
    with (
        source_server(tmp_path / "source", cluster=False, **tls) as source,
        new_instance("8.1", 0, lease=False, appendonly="yes") as pods,
    ):
        run(source, "ACL", "SETUSER", "mover", "on", f">{SOURCE_PASSWORD}", "+info", "+replconf", "+psync")
        large = os.urandom(8 << 20).hex()
        run(source, "SET", "large", large)
        pods.store_secret("old-tls", authority.secret("mover") | {"ca.crt": authority.pem})
        ca = {"secretName": "old-tls", "key": "ca.crt"}
        spec = source_input(source, port=7390, username="mover", tls=True, ca=ca, certificate_secret="old-tls")  # noqa: S106
        assert "certificate verify failed" in failure(pods, spec)

        spec["server_name"] = "old.example"
        pods.pulumi_up(spec)
        assert pods.has_keys(FIRST, {"large": large})

        pods.kill_pod(FIRST)
        pods.start_pod(FIRST)
        arrives(pods, source, "after a restart")
        assert pods.primaries() == []
        eventually(lambda: pods.addresses_behind_rw() == (pods.pods[FIRST].address,), pods)
        assert run(source, "ACL", "LOG") == []

        source.kill()
        message = failure(pods, None)
        assert "cannot connect" in message
        assert pods.primaries() == []
        pods.pulumi_up(None, consent=printed_code(message))
        assert pods.primaries() == [FIRST]
        assert pods.has_keys(FIRST, {"large": large, "after a restart": "value"})


def test_unusable_sources_are_reported_before_any_sync_and_can_be_given_up(tmp_path: Path) -> None:
    with (
        source_server(tmp_path / "redis") as redis,
        source_server(tmp_path / "cluster", cluster=True) as cluster,
        source_server(tmp_path / "newer", "9.1") as newer,
        new_instance("8.1", 0, maxmemory="4mb") as pods,
    ):
        pods.store_secret("wrong", {"password": "not the password"})
        run(redis, "ACL", "SETUSER", "reader", "on", f">{SOURCE_PASSWORD}", "+info")
        cases = {
            "WRONGPASS": source_input(redis, password={"secretName": "wrong", "key": "password"}),
            "NOAUTH": source_input(redis, password=None),
            "has no Secret 'absent'": source_input(redis, password={"secretName": "absent", "key": "password"}),
            "+psync": source_input(redis, username="reader"),
            "cluster mode": source_input(cluster),
            "cannot read the RDB format of Valkey 9.1": source_input(newer),
        }
        for expected, spec in cases.items():
            assert expected in failure(pods, spec)
        run(redis, "SET", "large", "x" * (8 << 20))
        assert "does not fit into `maxmemory`" in failure(pods, source_input(redis))
        assert [info(server, "stats")["sync_full"] for server in (redis, cluster, newer)] == [0, 0, 0]
        assert_no_password(pods)

        pods.pulumi_up(None)
        assert pods.primaries() == [FIRST]


def test_data_on_a_volume_is_not_overwritten(tmp_path: Path) -> None:
    with source_server(tmp_path) as source, new_instance("9.1", 1, lease=False) as pods:
        for command in (("REPLICAOF", "NO", "ONE"), ("SET", "mine", "value"), ("REPLICAOF", "127.0.0.1", "1")):
            pods.execute(SECOND, *command)
        for _ in range(2):  # The first attempt must leave no record that admits the second.
            assert "s0-1 has 1 key" in failure(pods, source_input(source))
        assert pods.has_keys(SECOND, {"mine": "value"})
        assert info(source, "stats")["sync_full"] == 0


def test_follows_with_dual_channel_replication_on_both_sides(tmp_path: Path) -> None:
    dual = {"dual-channel-replication-enabled": "yes", "repl-diskless-sync": "yes"}
    with source_server(tmp_path, "9.1") as source, new_instance("9.1", 0, lease=False, **dual) as pods:
        run(source, "CONFIG", "SET", *(word for setting in dual.items() for word in setting))
        run(source, "SET", "first", "value")
        pods.pulumi_up(source_input(source))
        run(source, "SET", "second", "value")
        eventually(lambda: pods.has_keys(FIRST, {"first": "value", "second": "value"}), pods)
