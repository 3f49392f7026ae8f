"""`hold`, `config set` and `override end` against real servers without agents, and their effect on an update."""

import json
from contextlib import ExitStack
from dataclasses import replace

import pytest
from click.testing import CliRunner

from tests.integration.cli.load_command import OPERATOR, add_operator
from tests.integration.providers.replication_env import FIRST, SECOND, STATUS, group_env
from tests.support.overrides import put_overrides, setting
from valkeyctl.cli.main import app
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.leases.reconcile import hold
from valkeyctl.kube.records.desired_state import read_desired_state, write_desired_state
from valkeyctl.kube.records.history import parse_history
from valkeyctl.kube.records.overrides import read_overrides

LIVE = {"maxmemory": str(40 * MIB), "maxmemory-policy": "noeviction"}
FILL = "for n = 1, 20 do server.call('SETRANGE', 'key' .. n, 500000, 'x') end"


@pytest.fixture
def env(fake, monkeypatch):
    monkeypatch.setattr("valkeyctl.cli.overrides.setting.APPLY_TIMEOUT_S", 0.2)
    with group_env(fake, monkeypatch, 1) as created:
        add_operator(created.group, cluster=False)
        for name, value in LIVE.items():
            apply_as_agents(created, name, value)
        text = "".join(f'{name} "{value}"\n' for name, value in LIVE.items())
        fake.put("/api/v1/namespaces/valkey/configmaps/sessions-config", {"data": {"live.conf": text}})
        created.more = {"credentials": OPERATOR, "settings": {"live": LIVE}}
        created.create()
        yield created


@pytest.fixture
def run(env, tmp_path):
    (tmp_path / "kubeconfig").write_text(env.fake.kubeconfig)

    def invoke(command):
        transport = [] if command.startswith("hold") else ["--transport", "direct"]
        arguments = [*command.split(), "-n", "valkey", "--kubeconfig", str(tmp_path / "kubeconfig"), *transport]
        return CliRunner().invoke(app, arguments, catch_exceptions=False)

    return invoke


def apply_as_agents(env, name, value):
    for member in (FIRST, SECOND):
        env.group.execute(member, "CONFIG", "SET", name, value)


def recorded(env):
    return read_overrides(connect(env.fake.kubeconfig, None), "valkey", "sessions").entries


def test_refused_setting_is_not_recorded(env, run):
    env.group.execute(FIRST, "EVAL", FILL, 0)
    for arguments, cause in {
        "hz 20 --for 1h": "Pass `--yes`",
        "hz 20 --for 169h --yes": "168h",
        "hz 10 --for 1h --yes": "without an override",
        "requirepass hunter2 --for 1h --yes": "reserved",
        "locale-collate nowhere --for 1h --yes": "rejected the config",
        "maxmemory 5mb --for 1h --yes --allow-data-loss": "does not fit",
        "maxmemory-policy allkeys-lru --for 1h --yes": "--allow-data-loss",
    }.items():
        result = run(f"config set sessions {arguments}")
        assert (result.exit_code > 0, cause in result.stderr, recorded(env)) == (True, True, ()), result.stderr
        assert "hunter2" not in result.output

    api = connect(env.fake.kubeconfig, None)
    write_desired_state(api, "valkey", replace(read_desired_state(api, "valkey", "sessions"), release="0.9.0"))
    for command in ("config set sessions hz 20", "hold sessions"):
        assert "would ignore" in run(f"{command} --for 1h --yes").stderr
    assert recorded(env) == ()


def test_success_is_observed_and_an_update_keeps_or_adopts_the_setting(env, run):
    command = "config set sessions maxmemory 50mb --for 12h --reason import --yes"
    assert "not all members have it" in run(command).stderr
    apply_as_agents(env, "maxmemory", 50 * MIB)
    assert "on 2 members" in run(command).stdout
    assert "by on-call: import" in run("status sessions").stdout

    assert not env.changes()
    env.update()
    assert [one.name for one in recorded(env)] == ["maxmemory"]
    env.update(settings={"live": {**LIVE, "maxmemory": str(50 * MIB)}})
    assert recorded(env) == ()
    messages = [entry.message for entry in parse_history(env.fake.objects[STATUS]["data"])]
    assert any(message.endswith(": import") for message in messages)
    assert any("adopted" in message for message in messages)


def test_update_keeps_a_setting_that_was_made_after_its_preflight(env):
    put_overrides(env.fake, setting("maxmemory", 50 * MIB, 40 * MIB))
    apply_as_agents(env, "maxmemory", 50 * MIB)
    env.update(settings={"live": {**LIVE, "maxmemory": str(45 * MIB)}})
    assert recorded(env) == (setting("maxmemory", 50 * MIB, 45 * MIB),), "its expiry returns to the new spec"
    assert not any("adopted" in entry.message for entry in parse_history(env.fake.objects[STATUS]["data"]))


def test_update_does_not_call_an_expired_setting_adopted(env):
    put_overrides(env.fake, setting("maxmemory", 50 * MIB, 40 * MIB, expired=True))
    apply_as_agents(env, "maxmemory", 45 * MIB)
    env.update(settings={"live": {**LIVE, "maxmemory": str(45 * MIB)}})
    assert recorded(env) == ()
    assert not any("adopted" in entry.message for entry in parse_history(env.fake.objects[STATUS]["data"]))


def test_setting_is_refused_if_an_update_begins_while_the_question_is_open(env, run, monkeypatch):
    with ExitStack() as update:
        lease = hold(connect(env.fake.kubeconfig, None), "valkey", "sessions", owner="", purpose="`pulumi up`")
        monkeypatch.setattr("valkeyctl.cli.overrides.setting.confirm", lambda *_, **__: update.enter_context(lease))
        result = run("config set sessions hz 20 --for 1h")
    assert ("is working on the instance" in result.stderr, recorded(env)) == (True, ())


def test_maxclients_can_be_raised_while_the_servers_reject_connections(env, run):
    with env.group.client(FIRST) as first, env.group.client(SECOND) as second:
        for client in (first, second):
            client.config_set("maxclients", 1)
        result = run("config set sessions maxclients 500 --for 1h --yes")
    assert "skipped the dry run" in result.stderr
    assert "not confirmed on s0-0" in result.stderr, "there is no agent to apply it"
    assert [one.name for one in recorded(env)] == ["maxclients"]


def test_expired_setting_is_in_force_while_a_server_has_it_and_its_end_needs_consent(env, run):
    def in_status():
        return [one["subject"] for one in json.loads(run("status sessions --json").stdout)[0]["overrides"]]

    put_overrides(env.fake, setting("maxmemory", 40 * MIB, 5 * MIB, expired=True))
    apply_as_agents(env, "maxmemory", 5 * MIB)
    assert in_status() == []
    apply_as_agents(env, "maxmemory", 40 * MIB)
    apply_as_agents(env, "maxmemory-policy", "allkeys-lru")
    env.group.execute(FIRST, "EVAL", FILL, 0)
    assert in_status() == ["maxmemory"]
    assert "will evict" in run("override end sessions maxmemory --yes").stderr
    assert recorded(env)
    assert run("override end sessions maxmemory --yes --allow-data-loss").exit_code == 0
    assert recorded(env) == ()


def test_hold_refuses_a_repair_by_an_update_until_it_is_ended(env, run):
    held = run("hold sessions --for 1h --yes")
    assert "These stay on" in held.stderr
    assert "`valkeyctl override end sessions hold -n valkey`" in held.stdout
    assert not env.changes(), "an instance that needs no update does not block its stack"
    env.group.execute(SECOND, "REPLICAOF", "NO", "ONE")
    for call in (env.changes, env.update):
        with pytest.raises(Exception, match="on hold"):
            call()
    assert env.roles()[SECOND] == "master"
    status = run("status sessions").stdout
    assert ("after the hold" in status, "`pulumi up` would:" in status) == (True, False), status
    assert "Pass one of: hold" in run("override end sessions hz --yes").stderr
    assert run("override end sessions hold --yes").exit_code == 0
    env.update()
    assert sorted(env.roles().values()) == ["master", "slave"]
