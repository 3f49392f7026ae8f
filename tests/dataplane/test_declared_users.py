"""The permissions of a spec's users on real servers, compared with what the validation and the policy pack expect."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import valkey
from hypothesis import assume, example, given, settings
from hypothesis import strategies as st
from pydantic import ValidationError

from policies.checks.permissions import extra_commands
from tests.dataplane.scaling import formed_spec
from tests.dataplane.servers import PORT, Fleet
from tests.support.budget import examples
from tests.support.core import VERSION_PARAMS
from tests.support.specs import IN_MEMORY
from tests.unit.policies.stack_files import monitoring_example
from valkey_components import FailoverArgs
from valkey_components.args.users import User, user_specs
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.model import Member

pytestmark = pytest.mark.core
APP = "app"
FORGE = ("PUBLISH", acl.HELLO_CHANNEL, "forged")


@dataclass(frozen=True)
class Server:
    """A server with an unrestricted `default` user, and the user `APP`."""

    address: str
    acl_file: Path

    def run(self, *command: str, user: str = acl.DEFAULT) -> Any:
        """Return the unparsed reply to a command."""
        with valkey.Valkey(self.address, PORT, username=user, password=user, decode_responses=True) as client:
            client.response_callbacks.clear()
            return client.execute_command(*command)

    def load(self, rules: str) -> bool:
        """Give `APP` these rules through the ACL file, as an agent does. Return whether they are valid."""
        self.acl_file.write_text(f"user {APP} on nopass resetchannels {rules}\n")
        try:
            self.run("ACL", "LOAD")
        except valkey.ResponseError:
            return False
        return True

    def allows(self, *command: str) -> bool:
        """Return whether `APP` may run a command."""
        return self.run("ACL", "DRYRUN", APP, *command) == "OK"


@pytest.fixture(scope="module", params=VERSION_PARAMS)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    acl_file = tmp_path_factory.mktemp("acl") / "users.acl"
    acl_file.touch()
    with Fleet(formed_spec(1, 0), request.param, {"aclfile": str(acl_file)}) as fleet:
        fleet.start()
        yield Server(fleet.servers[Member(0, 0)].address, acl_file)


def rules_of(entry: dict[str, Any]) -> str:
    """Return the rules for an entry of `users`."""
    app, _default = user_specs("sessions", [User.model_validate({**entry, "name": APP})])
    return app.rules


def is_refused(permissions: str, **spec: Any) -> bool:
    """Return whether a `failover` instance refuses a user with these rules."""
    try:
        FailoverArgs.model_validate(IN_MEMORY | {"users": [{"name": APP, "permissions": permissions}], **spec})
    except ValidationError:
        return True
    return False


RULES = st.sampled_from(
    (
        *("+PUBLISH", "+@pubsub", "+@fast", "+@all", "AllCommands", "+subscribe", "+publish|orders:new"),
        *("+publish|__SENTINEL__:hello", "-publish", "-@pubsub", "-@fast", "-@slow", "nocommands"),
        *("&*", "allchannels", "&**", "&*:*", "&orders:*", "&[^_]*:*", "&__SENTINEL__:*", "ResetChannels"),
    )
)
SELECTORS = st.lists(RULES, max_size=4).map(lambda rules: f"({' '.join(rules)})")
PERMISSIONS = st.lists(RULES | RULES | SELECTORS | st.just("clearselectors"), min_size=2, max_size=6).map(" ".join)
GLOB_PARTS = st.sampled_from((*"**?[]^-\\_:aoz!", "[^", "[a-z]", "__sentinel__", "hello"))


@settings(max_examples=examples(quick=60, full=3000), deadline=None)
@given(permissions=PERMISSIONS, pubsub_default=st.sampled_from(("resetchannels", "allchannels")))
@example(permissions="+@pubsub &*:*", pubsub_default="resetchannels")
@example(permissions="+@pubsub &[^_]*:* (+psubscribe &*:*)", pubsub_default="resetchannels")
@example(permissions="+publish|__SENTINEL__:hello &*", pubsub_default="resetchannels")
@example(permissions='("+publish" "&\\x2a")', pubsub_default="resetchannels")
@example(permissions='+publish &"*"', pubsub_default="resetchannels")
@example(permissions="(+publish &*) clearselectors", pubsub_default="resetchannels")
@example(permissions="(+@all ~a)", pubsub_default="resetchannels")
@example(permissions="(+@all ~a)", pubsub_default="allchannels")
def test_user_is_refused_exactly_if_it_could_forge_a_hello(
    server: Server, permissions: str, pubsub_default: str
) -> None:
    ordinary = (("PUBLISH", "orders:new", "m"), ("PUBLISH", "_", "m"), ("PSUBSCRIBE", "*"))
    server.run("CONFIG", "SET", "acl-pubsub-default", pubsub_default)
    try:
        assume(server.load(permissions))
        as_written = [server.allows(*command) for command in ordinary]
        assert server.load(rules_of({"permissions": permissions}))
    finally:
        server.run("CONFIG", "SET", "acl-pubsub-default", "resetchannels")
    assert is_refused(permissions, config={"acl-pubsub-default": pubsub_default}) == server.allows(*FORGE)
    assert [server.allows(*command) for command in ordinary] == as_written


@settings(max_examples=examples(quick=60, full=5000), deadline=None)
@given(pattern=st.lists(GLOB_PARTS, max_size=7).map("".join))
@example(pattern="[^_]*:*")
@example(pattern="[!_]*")
@example(pattern="[z-A]*")
@example(pattern="[a-]]*")
@example(pattern="\\_*[o")
@example(pattern="[é_]*")
@example(pattern="orders:[é]*")
def test_channel_pattern_is_refused_exactly_if_it_matches_the_hello_channel(server: Server, pattern: str) -> None:
    permissions = f"(+publish &{pattern})"
    assert server.load(permissions)
    assert is_refused(permissions) == server.allows(*FORGE)


@pytest.mark.parametrize("permissions", ["+@all ~* &*", "allchannels +@all -@pubsub +publish clearselectors"])
def test_user_with_all_channels_cannot_forge_a_hello_from_a_script(server: Server, permissions: str) -> None:
    publish = ("EVAL", "return server.call('PUBLISH', ARGV[1], 'forged')", "0")
    assert not is_refused(permissions)
    assert server.load(rules_of({"permissions": permissions}))
    assert server.run(*publish, "orders:new", user=APP) == 0
    with pytest.raises(valkey.ResponseError, match="channel"):
        server.run(*publish, acl.HELLO_CHANNEL, user=APP)


def test_sharded_message_does_not_reach_the_subscribers_of_the_hello_channel(server: Server) -> None:
    """The guard therefore leaves `SPUBLISH` alone."""
    server.run("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
    with valkey.Valkey(server.address, PORT, single_connection_client=True) as sentinel:
        sentinel.execute_command("SUBSCRIBE", acl.HELLO_CHANNEL)
        assert server.run("SPUBLISH", acl.HELLO_CHANNEL, "forged") == 0
        assert server.run(*FORGE) == 1


def test_policy_pack_reports_exactly_the_commands_that_default_lacks(server: Server) -> None:
    """If this fails for a new version of Valkey, update `policies/commands.py`."""
    names = server.run("COMMAND", "LIST")
    with_subcommands = {name.partition("|")[0] for name in names if "|" in name}
    commands = set(names) - with_subcommands
    assert server.load(" ".join(acl.DEFAULT_RULES))
    denied: set[str] = set()
    for name, arity, *_ in server.run("COMMAND", "INFO", *commands):
        words = name.split("|")
        arguments = ["0"] * (abs(arity) - len(words))
        if not server.allows(*words, *arguments):
            denied.add(name)
    assert {name for name in commands if extra_commands(f"+{name}")} == denied
    for category in server.run("ACL", "CAT"):
        members = set(server.run("ACL", "CAT", category))
        assert set(extra_commands(f"+@{category}")) & commands == members & denied, category


def test_documented_monitoring_user_reads_statistics_and_slow_commands_only(server: Server) -> None:
    (entry,) = monitoring_example("yaml")["users"]
    assert server.load(rules_of(entry))
    server.run("CONFIG", "SET", "slowlog-log-slower-than", "0", "primaryauth", "replication-password")
    server.run("ECHO", "v" * 200)
    slow_log = str(server.run("SLOWLOG", "GET", "128", user=APP))
    assert f"'{'v' * 128}..." in slow_log
    assert "replication-password" not in slow_log
    for command in ("PING", "CLIENT SETNAME a", "CLIENT LIST", "CLUSTER INFO", "LATENCY LATEST", "SLOWLOG LEN"):
        server.run(*command.split(), user=APP)
    info = server.run("INFO", user=APP)
    assert all(f"\n{field}:" in info for field in ("maxmemory", "maxmemory_policy", "maxclients"))
    for command in ("GET k", "SET k v", "SCAN 0", "CONFIG GET maxclients", "SLOWLOG RESET"):
        assert not server.allows(*command.split())

    assert not server.load(rules_of({**entry, "permissions": "+config|get|maxclients"}))
    assert server.load(rules_of({**entry, "permissions": "+config|get"}))
    assert "replication-password" in server.run("CONFIG", "GET", "primaryauth", user=APP)


def corrections_of_default(entry: dict[str, Any]) -> list[str]:
    """Return the rules of `default` for each line that the refusal of its `entry` offers."""
    with pytest.raises(ValidationError) as raised:
        User.model_validate({**entry, "name": acl.DEFAULT})
    offered = re.findall(r'permissions: (".*")', raised.value.errors()[0]["msg"])
    users = (User.model_validate({**entry, "name": acl.DEFAULT, "permissions": json.loads(one)}) for one in offered)
    return [user_specs("sessions", [user])[0].rules for user in users]


@pytest.mark.parametrize("permissions", ["+PING", "+get ~public:*", "-@all +@read %R~a &news", "(+get ~a)"])
def test_corrected_permissions_of_default_mean_what_they_mean_in_an_acl_file(server: Server, permissions: str) -> None:
    assert server.load(permissions)
    expected = server.run("ACL", "GETUSER", APP)
    exact, _ = corrections_of_default({"nopass": True, "permissions": permissions})
    assert server.load(exact)
    assert server.run("ACL", "GETUSER", APP) == expected
    assert not server.allows("FLUSHALL")
    assert not server.allows("GET", "private")


def test_default_that_adds_a_command_keeps_its_access_and_its_denials(server: Server) -> None:
    _, extended = corrections_of_default({"commands": {"deny": ["flushall"]}, "permissions": "+config|get"})
    assert server.load(extended)
    for command in (("CONFIG", "GET", "hz"), ("SET", "a", "b"), ("PUBLISH", "news", "a"), ("ROLE",)):
        assert server.allows(*command), command
    for command in (("FLUSHALL",), ("CONFIG", "SET", "hz", "1"), FORGE):
        assert not server.allows(*command), command
