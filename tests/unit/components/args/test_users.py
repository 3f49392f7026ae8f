"""Tests of the spec key `users`: its translation into ACL rules, and its refusals."""

from typing import Any

import pytest
from pydantic import ValidationError

from tests.support.specs import IN_MEMORY
from valkey_components import ClusterArgs, FailoverArgs
from valkey_components.args.instance_rules import name_problems
from valkey_components.args.users import user_specs, user_warnings
from valkey_components.args.validation import format_errors
from valkey_components.manifests.rbac import user_rules
from valkeyctl.dataplane.auth.acl import DEFAULT_COMMAND_RULES, DEFAULT_RULES, SENTINEL_CHANNEL_GUARD, allows_all_writes
from valkeyctl.dataplane.auth.users import UserSpec

BUILT_IN = " ".join(("~*", "&*", *DEFAULT_COMMAND_RULES))


def specs(*users: dict[str, Any], **more: Any) -> dict[str, UserSpec]:
    args = ClusterArgs.model_validate(IN_MEMORY | {"users": list(users), **more})
    return {user.name: user for user in user_specs("sessions", args.users)}


def error_of(*users: dict[str, Any], **more: Any) -> str:
    with pytest.raises(ValidationError) as raised:
        specs(*users, **more)
    (line,) = format_errors(raised.value, ClusterArgs, "")
    return line


def test_rules_are_generated_in_order_with_permissions_last() -> None:
    alice = {
        "name": "alice",
        "passwordSecret": {"name": "logins", "keys": ["new", "old"]},
        "commands": {"allow": ["@read", "client|setname"], "deny": ["keys"]},
        "keys": {"readWrite": ["app:*"], "readOnly": ["shared:*"], "writeOnly": ["log:*"]},
        "channels": {"patterns": ["news:*"]},
        "permissions": "+info\n(+get ~other)",
    }
    rules = "~app:* %R~shared:* %W~log:* &news:* +@read +client|setname -keys +info (+get ~other)"
    assert specs(alice)["alice"] == UserSpec(name="alice", secret="logins", keys=("new", "old"), rules=rules)  # noqa: S106


def test_patterns_that_the_server_rejects_after_a_wildcard_are_dropped() -> None:
    user = {"name": "a", "keys": {"readWrite": ["*"], "readOnly": ["x"]}, "channels": {"patterns": ["*", "y"]}}
    assert specs(user)["a"].rules == "~* &*"


def test_agent_may_read_only_the_secrets_that_are_in_use() -> None:
    users = specs(
        {"name": "plain"},
        {"name": "own", "passwordSecret": {"name": "logins"}},
        {"name": "disabled", "enabled": False, "passwordSecret": {"name": "unused"}},
        {"name": "open", "nopass": True},
        {"name": "locked", "resetpass": True},
    )
    assert (users["plain"].keys, users["own"].keys) == (("plain",), ("own",))
    (rule,) = user_rules(users.values())
    assert (rule["verbs"], rule["resourceNames"]) == (["get", "watch"], ["logins", "sessions-users"])
    assert user_rules(specs().values()) == (), "a rule without names would allow every Secret"


def test_default_keeps_the_built_in_rules_that_its_entry_does_not_replace() -> None:
    built_in = " ".join(DEFAULT_RULES)

    def default(**entry: Any) -> str:
        return specs({"name": "default", **entry})["default"].rules

    assert specs()["default"].rules == default(enabled=False) == built_in
    assert default(commands={"deny": ["flushall"]}) == built_in.replace("-publish", "-flushall -publish")
    assert default(keys={"readWrite": ["app:*"]}) == built_in.replace("~*", "~app:*")
    assert default(commands={"allow": ["@read"]}) == "~* &* +@read"


@pytest.mark.parametrize(
    ("entry", "exact"),
    [
        ({"nopass": True, "permissions": "+PING"}, "resetkeys resetchannels -@all +PING"),
        ({"permissions": "+config|get"}, "resetkeys resetchannels -@all +config|get"),
        ({"permissions": "(+get ~a)"}, "resetkeys resetchannels -@all (+get ~a)"),
        ({"permissions": "%R~a"}, "resetkeys resetchannels -@all %R~a"),
        ({"permissions": "-@all +@read"}, "resetkeys resetchannels -@all +@read"),
        ({"permissions": "AllKeys allcommands"}, "resetchannels AllKeys allcommands"),
        ({"commands": {"allow": ["get"]}, "keys": {}, "permissions": "+info"}, "resetchannels +info"),
    ],
)
def test_grant_on_top_of_the_built_in_rules_is_refused(entry: dict[str, Any], exact: str) -> None:
    error = error_of({"name": "default", **entry})
    assert error.startswith("users[0].permissions ")
    assert f'permissions: "{exact}"' in error
    assert specs({"name": "default", **entry, "permissions": exact})["default"].rules.count(exact) == 1


@pytest.mark.parametrize(
    "entry",
    [
        {"permissions": "~* &* +@all"},
        {"permissions": "-flushall -@scripting"},
        {"commands": {"allow": ["get"]}, "keys": {"readOnly": ["a"]}, "channels": {}, "permissions": "+info"},
        {"enabled": False, "permissions": "+ping"},
    ],
)
def test_permissions_with_one_meaning_are_accepted_for_default(entry: dict[str, Any]) -> None:
    assert entry["permissions"] in specs({"name": "default", **entry})["default"].rules


@pytest.mark.parametrize(
    "entry", [{"commands": {"deny": ["PUBLISH"]}}, {"permissions": "-@pubsub"}, {"channels": {"patterns": ["a"]}}]
)
def test_restricting_publish_removes_the_selector_that_would_allow_it(entry: dict[str, Any]) -> None:
    assert "(" not in specs({"name": "default", **entry})["default"].rules


@pytest.mark.parametrize("name", ["default", "app"])
@pytest.mark.parametrize(
    ("commands", "guarded"),
    [
        ({"allow": ["@all"], "deny": ["@admin"]}, True),
        ({"allow": ["@pubsub"]}, True),
        ({"allow": ["PUBLISH"]}, True),
        ({"allow": ["subscribe"]}, False),
        ({"allow": ["@all"], "deny": ["@pubsub"]}, False),
    ],
)
def test_all_channels_exclude_the_channel_of_the_sentinels(
    name: str, commands: dict[str, list[str]], *, guarded: bool
) -> None:
    rules = specs({"name": name, "commands": commands, "channels": {"patterns": ["*"]}})[name].rules
    assert (" ".join(SENTINEL_CHANNEL_GUARD) in rules) is guarded


@pytest.mark.parametrize(
    ("user", "path", "fact"),
    [
        ({"name": "_operator"}, "name", "reserved"),
        ({"name": "a on nopass\nuser b"}, "name", "whitespace"),
        ({"name": "a@b"}, "name", "passwordSecret.keys"),
        ({"keys": {"readOnly": ["x +@all"]}}, "keys.readOnly[0]", "whitespace"),
        ({"channels": {"patterns": ["x\n"]}}, "channels.patterns[0]", "whitespace"),
        ({"commands": {"allow": ["get nopass"]}}, "commands.allow[0]", "one command"),
        ({"commands": {"deny": ["-get"]}}, "commands.deny[0]", "without + or -"),
        ({"commands": {"allow": "get"}}, "commands.allow", "must be a list"),
        ({"permissions": "+get >hunter2"}, "permissions", "passwordSecret"),
        ({"permissions": "(#hunter2)"}, "permissions", "passwordSecret"),
        ({"permissions": "(+get ~a) (+set ~b"}, "permissions", "parenthesis"),
        ({"permissions": "NOPASS"}, "permissions", "use the keys"),
        ({"permissions": "+get\0"}, "permissions", "control characters"),
        ({"nopass": True, "passwordSecret": {"name": "x"}}, "nopass", "mutually exclusive"),
        ({"nopass": True, "resetpass": True}, "resetpass", "mutually exclusive"),
        ({"nopass": True, "connectionSecret": {}}, "connectionSecret", "needs a password"),
        ({"password": "hunter2"}, "password", "passwordSecret"),
        ({"name": "default", "passwordSecret": {"name": "x"}}, "passwordSecret", "auth.passwordSecret"),
        ({"name": "default", "resetpass": True}, "resetpass", "enabled: false"),
    ],
)
def test_invalid_user_is_refused(user: dict[str, Any], path: str, fact: str) -> None:
    line = error_of({"name": "app", **user})
    assert line.startswith(f"users[0].{path} ")
    assert fact in line
    assert "hunter2" not in line


@pytest.mark.parametrize("name", ["default", "app"])
def test_pattern_that_matches_the_hello_channel_is_refused_only_with_sentinels(name: str) -> None:
    user = {"name": name, "commands": {"allow": ["@pubsub"]}, "channels": {"patterns": ["news", "*:*"]}}
    with pytest.raises(ValidationError) as raised:
        FailoverArgs.model_validate(IN_MEMORY | {"users": [user]})
    (line,) = format_errors(raised.value, FailoverArgs, "")
    assert all(fact in line for fact in ("users[0]", f"user {name}", '"*:*"', '"[^_]*:*"'))
    assert "&*:*" in specs(user)[name].rules
    assert FailoverArgs.model_validate(IN_MEMORY | {"users": [{**user, "enabled": False}]})


def test_duplicate_name_is_refused() -> None:
    assert error_of({"name": "app"}, {"name": "app"}) == "users[1].name = (hidden): is listed twice"


def test_generated_secret_cannot_hold_the_password_of_a_user() -> None:
    args = ClusterArgs.model_validate(
        IN_MEMORY | {"users": [{"name": "a", "passwordSecret": {"name": "sessions-system"}}]}
    )
    (problem,) = name_problems("sessions", args)
    assert problem.path == ("users", 0, "passwordSecret", "name")


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ({}, True),
        ({"commands": {"deny": ["KEYS"]}, "channels": {"patterns": ["a"]}}, True),
        ({"permissions": f"{BUILT_IN} +monitor"}, True),
        ({"commands": {"deny": ["select"]}}, False),
        ({"commands": {"allow": ["@write"]}}, False),
        ({"keys": {"readWrite": ["a"]}}, False),
        ({"permissions": "resetkeys"}, False),
    ],
)
def test_default_that_could_not_replay_an_aof_is_recognized(entry: dict[str, Any], *, expected: bool) -> None:
    assert allows_all_writes(specs({"name": "default", **entry})["default"].permissions) is expected


@pytest.mark.parametrize(
    ("permissions", "warned"),
    [("", False), ("+CONFIG|get", True), ("allcommands", True), ("(+config) -@admin", True), ("+@all -config", False)],
)
def test_access_to_the_replication_password_gets_a_warning(permissions: str, *, warned: bool) -> None:
    default = specs({"name": "default", "permissions": f"{BUILT_IN} {permissions}"})["default"]
    assert any(user_warnings([default])) is warned
