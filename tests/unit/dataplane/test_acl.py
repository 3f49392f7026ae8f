"""Tests that keep the ACL rules of `_operator` in step with the commands in the source code."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import valkeyctl
from tests.support.cluster_commands import CLUSTER_COMMANDS_SINCE_9
from valkeyctl.dataplane.auth import acl

GRANTED = {
    *acl.CLUSTER_COMMANDS,
    *CLUSTER_COMMANDS_SINCE_9,
    *acl.GROUP_COMMANDS,
    *acl.ROLLOUT_COMMANDS,
    *acl.PAUSE_COMMANDS,
    *acl.TOP_COMMANDS,
    *acl.TOP_COMMANDS_SINCE_9_2,
    *acl.AGENT_COMMANDS,
    *acl.BACKUP_COMMANDS,
    *acl.TRACKING_COMMANDS,
    *acl.BACKUP_COMMANDS_IN_CLUSTER,
    *acl.RESTORE_COMMANDS,
    *("set", "rename"),  # The rules with which `_restore` builds keys allow them.
    *acl.SOURCE_COMMANDS,
    "debug",  # A Job runs it on its own scratch server, which has no users.
    *acl.SENTINEL_COMMANDS,
    *acl.SENTINEL_ROTATION_COMMANDS,
}
#: Commands whose subcommands have their own ACL names.
CONTAINERS = {
    "acl",
    "client",
    "cluster",
    "command",
    "commandlog",
    "config",
    "function",
    "hotkeys",
    "latency",
    "memory",
    "module",
    "script",
    "sentinel",
    "slowlog",
}
#: Uppercase words that begin a tuple without being a command that needs a permission.
NOT_COMMANDS = {
    "added",
    "auth",
    "auth2",
    "force",
    "get",
    "importing",
    "inprog",
    "master",
    "migrating",
    "node",
    "takeover",
}
#: Commands that no tuple names: `MIGRATE` sends two to its target.
SENT_ELSEWHERE = {"restore-asking", "select"}
#: Commands that a restore sends for each key, from encoded templates.
SENT_ELSEWHERE |= {"dump", "pexpiretime", "pttl", "restore"}
#: A command whose subcommand is too short to be recognized.
SENT_ELSEWHERE |= {"client|id"}
#: Commands that only Lua scripts run.
SENT_ELSEWHERE |= {*acl.KEY_SIZE_COMMANDS, "object|freq", "persist"}


def commands_in_source() -> Iterator[str]:
    """Yield the ACL name of each command tuple in the product, such as `config|set` for `("CONFIG", "SET", ...)`."""
    for path in Path(valkeyctl.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Tuple) and node.elts:
                name, subcommand, *_ = (*map(_keyword, node.elts), "")
                if name in CONTAINERS and subcommand:
                    yield f"{name}|{subcommand}"
                elif name and name not in CONTAINERS | NOT_COMMANDS:
                    yield name


def _keyword(node: ast.expr) -> str:
    text = node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""
    return text.lower() if re.fullmatch(r"[A-Z][A-Z2-]{2,}(_RO)?", text) else ""


def test_every_command_in_the_source_is_granted() -> None:
    needed = set(commands_in_source()) - {"hello", "reset"}  # No ACL rule applies to them.
    assert needed - GRANTED == set(), "add the command to a list in valkeyctl/dataplane/auth/acl.py"


def test_every_granted_command_is_used() -> None:
    assert GRANTED - set(commands_in_source()) - SENT_ELSEWHERE == set()


@pytest.mark.parametrize("cluster", [True, False])
def test_acl_file_has_hashes_that_acl_list_parsing_finds(*, cluster: bool) -> None:
    digest = acl.password_hash(b"very-secret")
    rules = acl.server_rules(cluster=cluster)
    text = acl.render_users(acl.User(name, (digest, digest), rules[name]) for name in rules)
    assert "very-secret" not in text
    assert "nopass" not in text
    assert text.count(digest) == len(rules)
    assert acl.listed_hashes(text.encode().splitlines()) == {(name, digest) for name in rules}
