"""`ConfigSync` with real servers and overrides: settings for a while, their expiry, and a hold."""

import time

import pytest
import valkey

from tests.agent.config_sync_env import SyncEnv
from tests.support.overrides import override, put_overrides, setting
from tests.unit.agent.fakes import eventually
from valkeyctl.agent import counters
from valkeyctl.agent.config.overrides import WAITING_REASON, read_stored_overrides
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.kube.records.overrides import OverrideKind

POLICY = "maxmemory-policy"
CACHE = {POLICY: "allkeys-lru", "maxmemory": "8mb"}
#: More than the two drift checks after which a manual change is reverted.
REVERT_S = 2.5
KEYS = 600


@pytest.fixture
def env(fake, tmp_path):
    with SyncEnv(fake, tmp_path, "9.1") as created:
        yield created


def await_value(env, name, value):
    eventually(lambda: env.pod.config_get(name) == env.pod.config_in_file(name) == str(value), lambda: env.logs)


def waiting():
    return counters.REGISTRY.get_sample_value("valkey_agent_overrides_waiting")


def fill(env):
    """Write about 12 MiB."""
    with env.pod.admin() as client:
        for number in range(KEYS):
            client.set(f"key:{number}", "x" * 20_000)


@pytest.mark.core
def test_higher_maxmemory_outlasts_its_expiry_until_the_data_fits(env):
    env.start(CACHE)
    put_overrides(env.fake, setting("maxmemory", 200 * MIB, 8 * MIB), setting("hz", 20))
    await_value(env, "maxmemory", 200 * MIB)
    assert f"slave {28 * MIB} 0 0" in env.pod.config_get("client-output-buffer-limit"), "half of what is left"
    fill(env)

    put_overrides(env.fake, setting("maxmemory", 200 * MIB, 8 * MIB, expired=True), setting("hz", 20, expired=True))
    eventually(lambda: env.pod.config_get("hz") == "10" and env.events(), lambda: env.logs)
    assert [event["reason"] for event in env.events()] == [WAITING_REASON]
    with env.pod.admin() as client:
        assert (env.pod.config_get("maxmemory"), client.dbsize(), waiting()) == (str(200 * MIB), KEYS, 1)
        client.flushall()
    await_value(env, "maxmemory", 8 * MIB)
    assert waiting() == 0


def test_new_pod_and_restarted_server_start_with_the_setting(env):
    night = setting(POLICY, "noeviction", "allkeys-lru")
    put_overrides(env.fake, night, setting("loadmodule", "/tmp/module.so"))  # noqa: S108 - never loaded
    env.start(CACHE)
    assert "applied" not in env.logs, "the server must have had the setting from its start"
    assert (env.pod.config_get(POLICY), env.pod.config_in_file("loadmodule")) == ("noeviction", None)
    put_overrides(env.fake, night, setting("hz", 20))
    await_value(env, "hz", 20)
    env.pod.restart()
    assert (env.pod.config_get(POLICY), env.pod.config_get("hz")) == ("noeviction", "20")
    assert read_stored_overrides(env.pod.environment).settings[-1].name == "hz", "a restarted agent has the new record"


def test_spec_replaces_only_the_setting_that_it_changes(env):
    env.start(CACHE)
    put_overrides(env.fake, setting("maxmemory", 20 * MIB, 8 * MIB), setting("hz", 20))
    await_value(env, "hz", 20)
    env.write_config_map({**CACHE, "maxmemory": "30mb", "timeout": "7"})
    await_value(env, "maxmemory", 30 * MIB)
    assert (env.pod.config_get("hz"), env.pod.config_get("timeout")) == ("20", "7")


def test_setting_outlasts_a_conflicting_spec_that_was_checked_before_it(env):
    env.start(CACHE)
    put_overrides(env.fake, setting("maxmemory", 20 * MIB, 8 * MIB))
    await_value(env, "maxmemory", 20 * MIB)
    fill(env)
    env.write_config_map({**CACHE, "maxmemory": "10mb", "timeout": "7"})
    await_value(env, "timeout", 7)
    with env.pod.admin() as client:
        assert (env.pod.config_get("maxmemory"), client.dbsize()) == (str(20 * MIB), KEYS)


def test_expired_policy_waits_only_while_the_server_is_full(env):
    env.start(CACHE)
    put_overrides(env.fake, setting(POLICY, "noeviction", "allkeys-lru"))
    await_value(env, POLICY, "noeviction")
    with pytest.raises(valkey.ResponseError, match="maxmemory"):
        fill(env)
    put_overrides(env.fake, setting(POLICY, "noeviction", "allkeys-lru", expired=True))
    eventually(env.events, lambda: env.logs)
    assert env.pod.config_get(POLICY) == "noeviction"
    with env.pod.admin() as client:
        client.flushall()
    await_value(env, POLICY, "allkeys-lru")


def test_hold_keeps_manual_changes_until_it_expires(env):
    hold = override(OverrideKind.HOLD)
    put_overrides(env.fake, hold)
    env.start({**CACHE, "timeout": "7"})
    time.sleep(1)  # The first load of the ACL follows the settings.
    with env.pod.admin() as client:
        client.config_set("timeout", 600)
        client.execute_command("ACL", "SETUSER", "helper")
        put_overrides(env.fake, hold, setting("hz", 20))
        await_value(env, "hz", 20)
        time.sleep(REVERT_S)
        assert (env.pod.config_get("timeout"), "helper" in client.acl_users(), env.events()) == ("600", True, [])

        put_overrides(env.fake, override(OverrideKind.HOLD, expired=True))
        await_value(env, "timeout", 7)
        eventually(lambda: "helper" not in client.acl_users(), lambda: env.logs)


@pytest.mark.parametrize(
    ("name", "manual", "in_spec"), [("maxmemory", "200mb", 8 * MIB), (POLICY, "noeviction", "allkeys-lru")]
)
def test_hold_keeps_no_manual_change_whose_later_revert_would_evict_keys(env, name, manual, in_spec):
    put_overrides(env.fake, override(OverrideKind.HOLD))
    env.start(CACHE)
    with env.pod.admin() as client:
        client.config_set(name, manual)
    await_value(env, name, in_spec)
    eventually(env.events, lambda: env.logs)
    assert "valkeyctl config set" in env.events()[0]["message"]
