"""Tests of the preview's line on what a client without a password may do."""

from typing import Any
from unittest.mock import Mock

from tests.unit.operations.changes import change
from valkey_components.args.users import User, user_specs
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.check import chain
from valkeyctl.operations.check.open_users import preview_open_users

OPEN = {"name": "default", "nopass": True}


def props(*users: dict[str, Any]) -> dict[str, Any]:
    return {"users": encode(user_specs("sessions", [User.model_validate(user) for user in users]))}


def lines(olds: dict[str, Any], news: dict[str, Any]) -> list[str]:
    engine = Mock()
    rows = [row for row in chain.SAFETY_CHECKS if row.run is preview_open_users]
    chain.run(chain.CHECK, change(olds, news, engine), rows)
    return [call.args[0] for call in engine.log_planned.call_args_list]


def test_new_instance_shows_the_rules_of_each_user_without_a_password() -> None:
    default, probe = lines({}, props(OPEN, {"name": "probe", "nopass": True, "permissions": "+ping"}, {"name": "app"}))
    assert all(fact in default for fact in ("without a password", "user default", "~* &* +@all -@admin"))
    assert "(" not in default
    assert probe.endswith("user probe, with the rules: +ping")


def test_removing_the_password_shows_the_rules_that_do_not_change() -> None:
    (line,) = lines(props(), props(OPEN))
    assert "+@all" in line


def test_unchanged_disabled_and_protected_users_are_not_shown() -> None:
    assert lines(props(OPEN), props(OPEN)) == []
    assert lines({}, props({**OPEN, "enabled": False})) == []
    assert lines({}, props()) == []


def test_built_in_rules_that_the_entry_resets_are_not_shown() -> None:
    (line,) = lines({}, props({**OPEN, "permissions": "resetkeys resetchannels nocommands +ping"}))
    assert line.endswith("with the rules: resetkeys resetchannels nocommands +ping")
    (line,) = lines({}, props({**OPEN, "permissions": "resetkeys"}))
    assert "with the rules: &* +@all -@admin" in line
