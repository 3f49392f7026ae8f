"""`Preflight` with fewer databases or modules than before, with real servers and a fake API server."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.dataplane.replication_group import ReplicationGroup
from tests.dataplane.servers import PORT, Fleet, eventually
from tests.integration.operations.group_preflight import preflight_inputs
from tests.integration.operations.rollout_env import rollout_envs
from tests.integration.providers.replication_env import FIRST, SECOND, STATUS, GroupEnv, common_inputs, group_env
from tests.support import example_module
from tests.support.consent import new_code, printed_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.preflight_checks import refusals
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.connection.client import Client, Credentials, DirectDialer
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.observe.contents import scan_module_types
from valkeyctl.providers.preflight import PreflightProvider

Props = dict[str, Any]


def start(revision: str, **settings: str) -> Props:
    return {"start": {"image": "valkey/valkey:9.1.2", "settings": settings}, "workload_revision": revision}


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    """A formed primary and replica with 16 databases. No dry-run Job can run here."""
    monkeypatch.setattr("valkeyctl.operations.apply.preparation.sequence.dry_run_config", Mock())
    with group_env(fake, monkeypatch, 1) as one:
        one.create()
        yield one


def databases(env: GroupEnv, count: int, **more: Any) -> Props:
    revision = "r1" if count == 16 else "r2"
    return preflight_inputs(env, **start(revision, databases=str(count)), settings={"appendonly": "yes"}, **more)


def run(servers: Fleet | ReplicationGroup, member: Member, database: int, *command: str) -> object:
    with servers.client(member) as client, client.client() as connection:
        connection.execute_command("SELECT", database)
        return connection.execute_command(*command)


def restart(env: GroupEnv, member: Member, **options: str) -> None:
    server = env.group.servers[member]
    server.kill()
    server.options = {**server.options, **options}
    server.start()
    server.await_ping()


def test_database_with_keys_or_clients_is_refused_and_higher_ones_can_go(env: GroupEnv) -> None:
    for key in "abc":
        run(env.group, FIRST, 9, "SET", key, "1")
    refusal = refusals(databases(env, 16), databases(env, 9, consent=new_code(Loss.UNCHECKED_DATABASES, "9")))
    assert "cannot lower `databases` from 16 to 9" in refusal
    assert "database 9 has 3 keys" in refusal
    assert "at least 10" in refusal
    assert refusals(databases(env, 16), databases(env, 10)) == ""

    with env.group.client(SECOND) as client, client.client() as connection:
        connection.execute_command("SELECT", 12)
        assert "database 12 has 1 client" in refusals(databases(env, 16), databases(env, 10))


def test_update_refuses_keys_written_after_the_preview_or_after_a_killed_update(env: GroupEnv) -> None:
    olds, news = databases(env, 16), databases(env, 4)
    PreflightProvider().update("id", olds, news)
    run(env.group, FIRST, 9, "SET", "a", "1")
    with pytest.raises(Exception, match="database 9 has 1 key"):
        PreflightProvider().update("id", olds, news)
    # Pulumi has saved the inputs of the first update, but no Pod was replaced.
    assert "database 9 has 1 key" in refusals(news, news)
    assert "database 9 has 1 key" in refusals({}, news), "the state is lost"
    run(env.group, FIRST, 9, "FLUSHDB")
    assert PreflightProvider().diff("id", news, news).changes, "the AOFs need another rewrite"


def test_aof_of_an_emptied_database_does_not_change_another_one(env: GroupEnv) -> None:
    for member in (FIRST, SECOND):
        run(env.group, member, 0, "CONFIG", "SET", "appendonly", "yes")
        eventually(lambda member=member: "'aof_rewrite_in_progress': 0" in str(run(env.group, member, 0, "INFO")))
    run(env.group, FIRST, 0, "SET", "kept", "1")
    run(env.group, FIRST, 9, "SET", "other", "1")
    run(env.group, FIRST, 9, "FLUSHDB")
    eventually(lambda: env.group.replication_info(SECOND)["master_repl_offset"] == offset_of_primary(env))

    PreflightProvider().update("id", databases(env, 16), databases(env, 4))
    env.group.servers[FIRST].kill()
    for member in (SECOND, FIRST):
        restart(env, member, databases="4", appendonly="yes")
        assert run(env.group, member, 0, "KEYS", "*") in (["kept"], [b"kept"])


def offset_of_primary(env: GroupEnv) -> object:
    return env.group.replication_info(FIRST)["master_repl_offset"]


def test_one_server_per_shard_must_respond(env: GroupEnv) -> None:
    olds, news = databases(env, 16), databases(env, 4)
    env.group.servers[SECOND].kill()
    assert refusals(olds, news) == "", "a revert of a higher number must pass while the new Pod is broken"
    env.group.servers[FIRST].kill()
    assert "no server of s0 responds" in refusals(olds, news)
    assert refusals(olds, {**news, "consent": printed_code(refusals(olds, news))}) == ""


def test_update_records_what_its_servers_provide(env: GroupEnv, fake: FakeApi) -> None:
    def recorded() -> int:
        return json.loads(fake.objects[STATUS]["data"]["loadRequirements"])["databases"]

    PreflightProvider().update("id", databases(env, 16), databases(env, 4))
    assert recorded() == 16
    env.update(settings={"restart": {"databases": "4"}})
    assert recorded() == 4
    PreflightProvider().update("id", databases(env, 4), databases(env, 32))
    assert recorded() == 32


def test_module_with_keys_is_refused_until_they_are_deleted(env: GroupEnv, tmp_path: Path) -> None:
    path = str(example_module.compile_module(tmp_path))
    restart(env, FIRST, **{"enable-module-command": "yes"})
    run(env.group, FIRST, 0, "REPLICAOF", "NO", "ONE")
    run(env.group, FIRST, 0, "MODULE", "LOAD", path, example_module.WITH_TYPE)
    run(env.group, FIRST, 3, "EVAL", "for i = 1, 12000 do redis.call('SET', i, i) end", "0")
    run(env.group, FIRST, 3, example_module.CREATE, "typed")
    olds, news = preflight_inputs(env, modules=[path], **start("r1")), preflight_inputs(env, **start("r2"))
    assert "database 3 of s0-0 has keys of the module type example-t" in refusals(olds, news)
    assert refusals(olds, {**news, "modules": ["/modules/libexample-2.so"]}) == "", "it may be a newer build"

    # The scan needs no more than the rules of the system user.
    rules = acl.server_rules(cluster=False)[acl.OPERATOR]
    run(env.group, FIRST, 0, "ACL", "SETUSER", acl.OPERATOR, "on", ">secret", *rules)
    server = env.group.servers[FIRST]
    endpoint = Endpoint(FIRST, "sessions-s0-0", server.host, server.address, PORT, 0)
    with closing(Client(endpoint, DirectDialer(Credentials(acl.OPERATOR, "secret")), 60)) as client:
        assert [name for batch in scan_module_types(client, 3) for name in batch] == ["example-t"]

    run(env.group, FIRST, 3, "DEL", "typed")
    assert refusals(olds, news) == ""


def test_cluster_databases_are_checked_in_every_shard(fake: FakeApi) -> None:
    for env in rollout_envs(fake, 2, 0, options={"cluster-databases": "4"}):
        run(env.fleet, Member(0, 0), 2, "SET", "b", "1")
        run(env.fleet, Member(1, 0), 2, "SET", "a", "1")
        inputs = {**common_inputs(fake, 0), "objects": [], "shards": 2.0, "persistent": True}
        olds = {**inputs, **start("r1", **{"cluster-databases": "4"})}
        refusal = refusals(olds, {**inputs, "workload_revision": "r2"})
        assert "cannot lower `cluster-databases` from 4 to 1" in refusal
        assert "database 2 has 2 keys" in refusal
        assert refusals(olds, {**inputs, **start("r2", **{"cluster-databases": "3"})}) == ""
