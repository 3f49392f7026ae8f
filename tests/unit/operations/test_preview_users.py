"""Tests of the preview lines for ACL users."""

from typing import Any

from tests.unit.operations.changes import change
from valkey_components import ClusterArgs
from valkey_components.args.users import user_specs
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.preflight.preview import describe_changes

APP = {"name": "app", "commands": {"allow": ["get", "set"]}}


def preview(before: list[dict[str, Any]], after: list[dict[str, Any]]) -> list[str]:
    olds, news = (
        {"users": encode(user_specs("sessions", ClusterArgs.model_validate({"users": users}).users))}
        for users in (before, after)
    )
    return list(describe_changes(change(olds, news)))


def test_added_changed_and_removed_users_are_listed() -> None:
    source = "password from Secret sessions-users"
    changed = {"name": "app", "commands": {"allow": ["get", "del"]}, "passwordSecret": {"keys": ["a", "b"]}}
    assert preview([APP, {"name": "old"}], [changed, {"name": "new", "nopass": True, "permissions": "+ping"}]) == [
        f"change user app: {source} (app) -> {source} (a, b); remove rule +set; add rule +del",
        "add user new: any password (nopass); rules: +ping",
        "remove user old, and close its connections",
    ]


def test_order_of_users_is_no_change_but_order_of_rules_is() -> None:
    assert preview([APP, {"name": "b"}], [{"name": "b"}, APP]) == []
    assert preview([APP], [{**APP, "commands": {"allow": ["set", "get"]}}]) == ["change user app: reorder the rules"]


def test_entry_for_default_changes_the_built_in_user() -> None:
    denied = {"name": "default", "commands": {"deny": ["flushall"]}}
    assert preview([], [denied]) == ["change user default: add rule -flushall"]
    (line,) = preview([], [{"name": "default", "enabled": False}])
    assert "close its connections" in line
    assert line.endswith("-> disabled")
