"""Settings that users bring from an existing valkey.conf."""

import pulumi
import pytest
import yaml
from pydantic import ValidationError

from tests.support.specs import IN_MEMORY
from tests.unit.components.recording import declare
from valkey_components import ClusterArgs, ReplicaArgs
from valkey_components.args.instance_rules import config_warnings
from valkey_components.config.render import config_data, settings_input
from valkeyctl.agent.files import BASE, LIVE
from valkeyctl.dataplane.directives.reserved import fixed_values
from valkeyctl.dataplane.settings import directive, is_partly_reported, same_value

TLS = {"networking": {"tls": {"certificate": {"secretName": "tls"}}}}


@pytest.mark.parametrize("model", [ClusterArgs, ReplicaArgs])
@pytest.mark.parametrize("tls", [False, True])
def test_reserved_setting_with_the_value_in_use_changes_nothing(
    model: type[ClusterArgs | ReplicaArgs], *, tls: bool
) -> None:
    fixed, spec = fixed_values(cluster=model.cluster_mode, tls=tls), TLS if tls else {}
    files = config_data(model.model_validate(IN_MEMORY | {**spec, "config": fixed}))
    assert files == config_data(model.model_validate(IN_MEMORY | spec))
    rendered = [line for line in (files[BASE] + files[LIVE]).splitlines() if line.partition(" ")[0] in fixed]
    assert len(rendered) > 10
    assert set(rendered) <= {directive(name, value) for name, value in fixed.items()}


def test_other_reserved_settings_are_listed_in_one_message() -> None:
    with pytest.raises(ValidationError) as raised:
        ReplicaArgs.model_validate(
            IN_MEMORY | {"config": {"port": 6379, "bind": "127.0.0.1", "logfile": "/log", "requirepass": "hunter2"}}
        )
    (error,) = raised.value.errors()
    assert "delete them" in error["msg"]
    assert error["input"] == ["bind", "logfile", "requirepass"]
    assert "hunter2" not in error["msg"]


def test_legacy_names_are_translated() -> None:
    args = ReplicaArgs(
        persistence=False, config={"slave-lazy-flush": False, "client-output-buffer-limit": "slave 2mb 1mb 60"}
    )
    live = settings_input(args)["live"]
    assert live["replica-lazy-flush"] == "no"
    assert "replica 2097152 1048576 60" in live["client-output-buffer-limit"]


@pytest.mark.parametrize(
    ("alias", "name"),
    [
        ("lua-time-limit", "busy-reply-threshold"),
        ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    ],
)
def test_renaming_a_setting_changes_nothing(alias: str, name: str) -> None:
    assert config_data(ReplicaArgs(persistence=False, config={alias: 77})) == config_data(
        ReplicaArgs(persistence=False, config={name: 77})
    )
    with pytest.raises(pulumi.RunError, match=f"another name for {name}"):
        ReplicaArgs(persistence=False, config={alias: 77, name: 78})


def test_list_of_reserved_settings_includes_the_names_that_the_user_wrote() -> None:
    with pytest.raises(pulumi.RunError, match=r"(?s)masterauth.*slave-read-only"):
        ReplicaArgs(
            persistence=False, config={"masterauth": "hunter2", "slave-read-only": False, "slave-priority": 100}
        )


@pytest.mark.parametrize("version", ["8.1", "9.1"])
def test_suggestion_for_rename_command_is_a_valid_spec(version: str) -> None:
    spec = {"version": version, "persistence": {"size": "1Gi"}}
    disabled = ['FLUSHALL ""', 'FLUSHDB ""', 'KEYS ""', 'CONFIG ""', 'DEBUG ""', 'SHUTDOWN ""']
    with pytest.raises(ValidationError) as raised:
        ReplicaArgs.model_validate(IN_MEMORY | {**spec, "config": {"rename-command": disabled}})
    suggestion = yaml.safe_load(raised.value.errors()[0]["msg"].split("`")[1])
    (user,) = ReplicaArgs.model_validate(IN_MEMORY | {**spec, **suggestion}).users
    assert (user.name, len(user.commands.deny)) == ("default", len(disabled))


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [("dynamic-hz", "yes", "ignores it"), ("maxmemory", "0", "OOM-killed"), ("databases", "16", "cluster-databases")],
)
def test_unsafe_or_ineffective_setting_is_accepted_with_a_warning(name: str, value: str, expected: str) -> None:
    args = ClusterArgs(persistence=False, config={name: value})
    (warning,) = config_warnings(args)
    assert f"config.{name}" in warning
    assert expected in warning
    assert "dynamic-hz" not in config_data(args)[LIVE]
    assert list(config_warnings(ClusterArgs(persistence=False))) == []


@pytest.mark.parametrize(("config", "count"), [({}, 1), ({"maxmemory": 0}, 1), ({"maxmemory": "1gb"}, 0)])
def test_unbounded_memory_gets_a_warning(config: dict[str, object], count: int) -> None:
    warnings = declare(resources={"requests": {"cpu": "1"}}, config=config).warnings
    assert ["exhaust the memory" in warning for warning in warnings] == [True] * count


def test_new_key_events_are_not_drift_although_the_server_hides_them() -> None:
    name = "notify-keyspace-events"
    assert same_value(name, "AKEn", "AKE")
    assert is_partly_reported(name, "AKEn")
    assert not same_value(name, "Kn", "K")
    assert not is_partly_reported(name, "Kn")
