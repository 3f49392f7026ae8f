"""The slow commands, clients and keys of `valkeyctl top`, on real servers with the ACL rules of `_operator`."""

import json
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import valkey

from tests.dataplane.servers import PORT, eventually
from tests.integration.cli.load_command import OPERATOR, add_operator, valkeyctl
from tests.integration.providers.cluster_env import running
from tests.integration.providers.replication_env import FIRST, PASSWORD, SECOND, GroupEnv, group_env
from tests.support.core import each_version
from tests.unit.kube.fake_api import FakeApi
from valkey_components.config.versions import image_of, is_at_least
from valkeyctl.cli.load import keys

pytestmark = pytest.mark.slow
FILL = "for n = 1, ARGV[1] do server.call('SET', KEYS[1] .. n, string.rep('x', ARGV[2]), unpack(ARGV, 3)) end"


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch, version: str) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 1, version) as created:
        add_operator(created.group, cluster=False)
        created.create(credentials=OPERATOR)
        yield created


@each_version
def test_slow_commands_and_clients_are_those_of_applications(env: GroupEnv, tmp_path: Path) -> None:
    group = env.group
    # The slow log has whole seconds, so a Pod that was just created could seem newer than its commands.
    pod = {"metadata": {"name": "web-1", "namespace": "shop", "creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": {}}
    env.fake.put("/api/v1/pods/web-1", {**pod, "status": {"phase": "Running", "podIP": "127.0.0.1"}})
    for member in (FIRST, SECOND):
        group.execute(member, "CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 1000)
        group.execute(member, "ACL", "SETUSER", "shop", "on", f">{PASSWORD}", "~*", "+@all")
    valkeyctl(env.fake, tmp_path, "top")  # Its commands are now in the logs, and its connections are closed.
    with ExitStack() as stack:
        connect = partial(valkey.Valkey, group.servers[FIRST].address, PORT, username="shop", password=PASSWORD)
        writer, waiter = (stack.enter_context(connect(single_connection_client=True)) for _ in range(2))
        for number in range(3):
            writer.sadd(f"private:{number}", *(f"member-{item:040}" for item in range(20_000)))
        assert writer.wait(1, 20_000) == 1
        waiter.connection.send_command("BLPOP", "jobs", 0)
        eventually(lambda: writer.info("clients")["blocked_clients"] == 1)

        load = json.loads(valkeyctl(env.fake, tmp_path, "top", "--json").stdout)
        printed = valkeyctl(env.fake, tmp_path, "top", "--show-arguments").stdout

    slowest = load["slowCommands"][0]
    assert (slowest["command"], slowest["count"], slowest["pods"]) == ("SADD", 3, ["sessions-s0-0"])
    assert slowest["clients"] == ["shop/web-1"]
    assert slowest["maxSeconds"] < slowest["totalSeconds"]
    assert not {"CONFIG GET", "SLOWLOG GET", "CLIENT LIST", "REPLCONF"} & {
        one["command"] for one in load["slowCommands"]
    }
    (shop,) = (one for one in load["clients"] if one["user"] == "shop")
    assert (shop["client"], shop["connections"], shop["blocked"]) == ("shop/web-1", 2, 1)
    assert shop["library"].startswith("valkey-py ")
    assert {one["user"] for one in load["clients"]} <= {"shop", "default"}
    assert (load["keys"], "private" in json.dumps(load)) == (None, False)
    assert "private:" in printed
    assert max(map(len, printed.splitlines())) < 160


@each_version
def test_named_clients_of_a_pod_are_told_apart_and_can_be_closed(env: GroupEnv, tmp_path: Path) -> None:
    group = env.group
    group.execute(FIRST, "CONFIG", "SET", "slowlog-log-slower-than", 20_000)
    connect = partial(valkey.Valkey, group.servers[FIRST].address, PORT, password=PASSWORD)
    with connect(client_name="checkout") as checkout, connect(client_name="report") as report:
        ids = {"checkout": checkout.client_id(), "report": report.client_id()}
        report.execute_command("DEBUG", "SLEEP", 0.5)
        load = json.loads(valkeyctl(env.fake, tmp_path, "top", "--json").stdout)
        printed = valkeyctl(env.fake, tmp_path, "top").stdout
        shown = {one["name"]: one["largest"] for one in load["clients"] if one["name"]}
        assert shown == {name: {"pod": "sessions-s0-0", "id": id_} for name, id_ in ids.items()}
        slowest = load["slowCommands"][0]
        assert (slowest["clients"], slowest["connection"]) == (["127.0.0.1 (report)"], shown["report"])

        command = printed.partition("valkeyctl connect sessions -n valkey --pod <pod> -- ")[2].splitlines()[0]
        assert group.execute(FIRST, *command.replace("<ID>", str(ids["report"])).split()) == 1
        assert {one["name"] for one in checkout.client_list()} & ids.keys() == {"checkout"}


@pytest.mark.core
@pytest.mark.slow
@each_version
def test_most_accessed_key_is_found_without_an_eviction_policy(env: GroupEnv, tmp_path: Path, version: str) -> None:
    """Only Valkey 9.2 and later can. For the others, a note gives the alternatives."""
    is_supported = is_at_least(image_of(version), 9, 2)
    if is_supported:
        env.group.execute(FIRST, "CONFIG", "SET", "hotkeys-top-k", 16)

    def names_the_key() -> bool:
        with env.group.client(FIRST) as client:
            client.set("celebrity", "v")
            client.mget(["celebrity"] * 5000 + [f"rare:{number}" for number in range(10_000)])
        output = valkeyctl(env.fake, tmp_path, "top", "--keys").stdout
        assert ("hotkeys-top-k" in output) is not is_supported
        table = output.partition("most accessed keys")[2]
        assert "rare:" not in table
        return "celebrity" in table

    if is_supported:
        eventually(names_the_key)
    else:
        assert not names_the_key()


@each_version
def test_keys_are_sampled_on_the_replica(env: GroupEnv, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    group = env.group

    def sample() -> dict:
        return json.loads(valkeyctl(env.fake, tmp_path, "top", "--keys", "--duration", "1m", "--json").stdout)["keys"]

    assert (sample()["sampled"], sample()["prefixes"]) == (0, [])
    assert "Sampled 0 of 0 keys" in valkeyctl(env.fake, tmp_path, "top", "--keys").stdout
    with group.client(FIRST) as client:
        client.eval(FILL, 1, ":1:django.contrib.sessions.cache", 8000, 500, "EX", 3600)
        client.eval(FILL, 1, "celery-task-meta-", 12000, 100)
        client.rpush(b"queue\x1b[2J", *(["x" * 100] * 5000))
        client.set("", "the empty name")
        client.execute_command("SELECT", 3)
        client.xadd("events", {"a": "b"})
        assert client.wait(1, 20_000) == 1

    report = sample()
    assert (report["sampled"], report["total"], report["pods"]) == (20_003, 20_003, ["sessions-s0-1"])
    assert [(one["prefix"], one["keys"], one["withoutTtl"]) for one in report["prefixes"][:2]] == [
        (":1:django.contrib.sessions.", 8000, 0),
        ("celery-task-meta-", 12000, 1),
    ]
    assert (report["largest"][0]["key"], report["largest"][0]["type"]) == ("queue\\x1b[2J", "list")
    assert [one["database"] for one in report["largest"] if one["type"] == "stream"] == [3]
    assert (report["hottest"], "allkeys-lfu" in report["notes"][-1]) == (None, True)
    assert "cmdstat_scan" not in str(group.execute(FIRST, "INFO", "commandstats"))

    group.execute(FIRST, "CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0, "lfu-decay-time", 0)
    group.execute(FIRST, "EVAL", "for n = 1, 300 do server.call('GET', KEYS[1]) end", 1, "celery-task-meta-7")
    assert "hottest keys" in valkeyctl(env.fake, tmp_path, "top", "--keys").stdout
    assert sample()["hottest"][0]["frequency"] == 255

    group.kill(SECOND)
    monkeypatch.setattr(keys, "_MAX_KEYS", 5000)
    report = sample()
    assert (report["pods"], report["total"]) == (["sessions-s0-0"], 20_003)
    assert 5000 <= report["sampled"] < 6000
    assert [one["keys"] for one in report["prefixes"][:2]] == pytest.approx([8000, 12000], rel=0.1)
    assert group.execute(FIRST, "ACL", "LOG") == []

    group.execute(FIRST, "ACL", "SETUSER", "_operator", "-select")
    refused = valkeyctl(env.fake, tmp_path, "top", "--keys")
    assert (refused.exit_code, "pulumi up" in refused.stderr) == (1, True), refused.stderr


@each_version
def test_long_names_are_marked_and_any_duration_works(env: GroupEnv, tmp_path: Path) -> None:
    with env.group.client(FIRST) as client:
        client.mset({"a" * 1000: "x", "b" * 128: "x"})
        assert client.wait(1, 20_000) == 1
    report = json.loads(valkeyctl(env.fake, tmp_path, "top", "--keys", "--duration", "999999999h", "--json").stdout)
    assert [one["key"] for one in report["keys"]["largest"]] == ["a" * 128 + "...", "b" * 128]


@each_version
def test_every_shard_of_a_cluster_is_sampled(fake: FakeApi, version: str, tmp_path: Path) -> None:
    with running(fake, version) as env:
        env.publish()
        add_operator(env.fleet, cluster=True)
        outs = env.create(credentials=OPERATOR)
        primaries = [env.primary(outs, shard) for shard in range(3)]
        with valkey.ValkeyCluster(env.fleet.servers[primaries[0]].address, PORT, password=PASSWORD) as client:
            client.mset_nonatomic({f"user:{number}:cart": "x" for number in range(3000)})
            client.set("report", "x" * 100_000)

        def sample() -> dict:
            return json.loads(valkeyctl(fake, tmp_path, "top", "--keys", "--duration", "1m", "--json").stdout)["keys"]

        eventually(lambda: sample()["sampled"] == 3001)
        report = sample()
        assert len(report["pods"]) == 3
        assert not {f"sessions-{member}" for member in primaries} & set(report["pods"])
        assert report["largest"][0]["key"] == "report"
        assert {one["prefix"]: one["keys"] for one in report["prefixes"]} == {"user:": 3000, "": 1}


@each_version
def test_small_sample_of_a_cluster_finds_a_prefix_with_a_hash_tag(
    fake: FakeApi, version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running(fake, version) as env:
        env.publish()
        add_operator(env.fleet, cluster=True)
        outs = env.create(credentials=OPERATOR)
        with valkey.ValkeyCluster(env.fleet.servers[env.primary(outs, 0)].address, PORT, password=PASSWORD) as client:
            client.mset_nonatomic({f"session:{number}": "x" * 20 for number in range(20_000)})
            client.eval(FILL, 1, "bull:{emails}:", 20_000, 1000)
            client.eval(FILL, 1, "video:{1}:", 200, 10_000)

        def sample() -> dict:
            return json.loads(valkeyctl(fake, tmp_path, "top", "--keys", "--duration", "1m", "--json").stdout)["keys"]

        eventually(lambda: sample()["sampled"] == 40_200)
        monkeypatch.setattr(keys, "_MAX_KEYS", 3000)
        report = sample()
        assert (report["total"], report["sampled"] < 5000) == (40_200, True)
        estimates = {one["prefix"]: one["keys"] for one in report["prefixes"]}
        assert list(estimates) == ["bull:{emails}:", "video:{1}:", "session:"]
        assert list(estimates.values()) == pytest.approx([20_000, 200, 20_000], rel=0.05)
