"""The spec keys `users` and `connectionSecret`: their validation, and their translation into rules and records."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Annotated

from pydantic import Field

from valkeyctl.dataplane.auth.acl import DEFAULT, DEFAULT_COMMAND_RULES, SENTINEL_CHANNEL_GUARD
from valkeyctl.dataplane.auth.users import UserSpec, name_problem, rules_problem, word_problem
from valkeyctl.kube.records.desired_state import ConnectionSecretSpec

from ..config.acl_rules import CONFIG_GET, PUBLISH, RESETS, Part, grants_access, hello_problem, parse_selectors
from ..names import namespace_problem, user_connection_secret_name
from .validation import SECRET_KEY, Model, ObjectName, Problem, SecretKey, SecretKeyName, checked, matching, unique

#: A category, or a command with an optional subcommand. The server decides whether it exists.
COMMAND = r"@[\w-]+|\w[\w.-]*(\|[\w.-]+)?"
_NOT_A_COMMAND = 'must be one command, subcommand or category without + or -, such as get, "client|setname" or "@read"'
CommandList = Sequence[Annotated[str, matching(COMMAND, _NOT_A_COMMAND)]]
PatternList = Sequence[Annotated[str, checked(word_problem)]]


class UserPasswords(Model):
    """A reference to a user's passwords in a Kubernetes Secret."""

    name: ObjectName | None = Field(
        default=None,
        description="Name of a Secret in the instance's namespace. Defaults to `<instance>-users`.",
        examples=["app-passwords"],
    )
    keys: Sequence[SecretKeyName] = Field(
        default=(),
        description="Keys in the Secret, of which at least one must exist. Defaults to the user's name. Each value is "
        "a valid password, or `#` followed by the SHA-256 hash of one in hexadecimal.",
        examples=[["current", "previous"]],
    )


class ConnectionSecret(Model):
    """A Secret with the address, the credentials and the CA that an application needs."""

    namespaces: Sequence[Annotated[str, checked(namespace_problem)]] = Field(
        default=(),
        description="Existing namespaces that get a copy of the Secret. Removing one from the list deletes its copy.",
        examples=[["shop"]],
    )


class UserCommands(Model):
    """The commands that a user may run."""

    allow: CommandList = Field(
        default=(),
        description="Commands, subcommands and categories to allow.",
        examples=[["@read", "set", "client|setname"]],
    )
    deny: CommandList = Field(
        default=(),
        description="Commands, subcommands and categories to deny. Takes precedence over `allow`.",
        examples=[["@dangerous"]],
    )


class UserKeys(Model):
    """The keys that a user may access, as glob patterns."""

    read_write: PatternList = Field(
        default=(), description="Patterns of keys that the user may read and write.", examples=[["app:*"]]
    )
    read_only: PatternList = Field(
        default=(), description="Patterns of keys that the user may read.", examples=[["shared:*"]]
    )
    write_only: PatternList = Field(
        default=(), description="Patterns of keys that the user may write.", examples=[["audit:*"]]
    )


class UserChannels(Model):
    """The Pub/Sub channels that a user may access."""

    patterns: PatternList = Field(
        default=(),
        description="Glob patterns of channels on which the user may publish and subscribe. `*` excludes publishing "
        "on `__sentinel__:hello`. In `failover`, any other pattern that would allow that is refused.",
        examples=[["notifications:*"]],
    )


class User(Model):
    """An ACL user. It has only the permissions that its entry grants, except for `default`."""

    name: Annotated[str, checked(name_problem)] = Field(
        description="User name. Names that start with `_` are reserved. An entry for `default` changes the built-in "
        "user: `commands.allow`, `keys` and `channels` each replace that part of its permissions.",
        examples=["app"],
    )
    enabled: bool = Field(
        default=True, description="Whether the user can authenticate. Disabling a user closes its connections."
    )
    password_secret: UserPasswords | None = Field(
        default=None,
        description="Secret with the user's passwords. Changes to the Secret take effect without `pulumi up`. "
        "Defaults to the key with the user's name in the Secret `<instance>-users`. For `default`, use `auth`.",
        examples=[{"name": "app-passwords", "keys": ["current", "previous"]}],
    )
    connection_secret: ConnectionSecret | None = Field(
        default=None,
        description="Creates the connection Secret `<instance>-connection-<user>`, with the first password of "
        "`passwordSecret.keys`. Set it to `{}` for no copies.",
        examples=[{"namespaces": ["shop"]}],
    )
    certificate: bool = Field(
        default=False,
        description="Replaces the user's password with a login by `networking.tls.clientAuth.certificateUser`.",
    )
    nopass: bool = Field(default=False, description="Lets anyone authenticate as this user, with any password.")
    resetpass: bool = Field(
        default=False, description="Gives the user no password, so that no client can authenticate as it."
    )
    commands: UserCommands = Field(
        default=UserCommands(),
        description="Commands that the user may run.",
        examples=[{"allow": ["@all"], "deny": ["@dangerous"]}],
    )
    keys: UserKeys | None = Field(default=None, description="Keys that the user may access.")
    channels: UserChannels | None = Field(default=None, description="Pub/Sub channels that the user may access.")
    permissions: Annotated[str, checked(lambda value: rules_problem(value.split()))] = Field(
        default="",
        description="Additional [ACL rules](https://valkey.io/topics/acl/), which are applied last. They may include "
        "selectors, but no passwords. For `default`, rules that grant anything are refused unless the entry replaces "
        "all built-in permissions.",
        examples=["(+get ~shared:*)"],
    )

    def _problems(self) -> Iterator[Problem]:
        sources = {
            "passwordSecret": self.password_secret,
            "certificate": self.certificate,
            "nopass": self.nopass,
            "resetpass": self.resetpass,
        }
        chosen = [key for key, value in sources.items() if value]
        name_is_key = self.reads_secret and not (self.password_secret or UserPasswords()).keys
        if len(chosen) > 1:
            reason = f"{' and '.join(chosen)} are mutually exclusive; keep one"
            yield Problem((chosen[-1],), sources[chosen[-1]], reason)
        elif self.name == DEFAULT and self.password_secret:
            yield Problem(("passwordSecret",), None, "the password of default is set by auth.passwordSecret")
        elif self.name == DEFAULT and self.connection_secret:
            yield Problem(("connectionSecret",), None, "is not supported for default; set it on the instance instead")
        elif self.nopass and self.connection_secret:
            yield Problem(("connectionSecret",), None, "needs a password, or clients connect as default; remove nopass")
        elif self.name == DEFAULT and self.resetpass:
            yield Problem(("resetpass",), self.resetpass, "is not supported for default; set enabled: false")
        elif self.name == DEFAULT and self.certificate:
            yield Problem(("certificate",), self.certificate, "is not supported for default; add another user")
        elif name_is_key and not re.fullmatch(SECRET_KEY, self.name):
            yield Problem(("name",), self.name, "is not a valid Secret key; set passwordSecret.keys")
        if self.name == DEFAULT and self.enabled:
            yield from _mixed_rules_problems(self)

    @property
    def reads_secret(self) -> bool:
        """Whether the user's passwords come from `passwordSecret`, or from its default."""
        return self.enabled and not (self.certificate or self.nopass or self.resetpass or self.name == DEFAULT)


Users = Annotated[Sequence[User], unique("name")]


def _mixed_rules_problems(default: User) -> Iterator[Problem]:
    """Yield a problem if the `permissions` of `default` grant something on top of its built-in rules.

    In an ACL file, `+ping` allows only `PING`. Added to the built-in rules, it would allow all data commands. Either
    reading could be meant, so the error has the line for each.
    """
    if not grants_access(default.permissions):
        return
    root = parse_selectors(default.permissions)[0]
    given = {Part.KEYS: default.keys, Part.CHANNELS: default.channels, Part.COMMANDS: default.commands.allow}
    inherited = [part for part in Part if not given[part] and not root.replaces(part)]
    if not inherited:
        return
    built_in = _default_rules(default)

    def line(rules: Iterable[str]) -> str:
        return f"permissions: {json.dumps(' '.join((*rules, *default.permissions.split())), ensure_ascii=False)}"

    reason = (
        f"would be added to the built-in {', '.join(inherited)} of default, unlike in an ACL file; write one of these:"
        f"\n      to grant only what the entry names: {line(RESETS[part] for part in inherited)}"
        f"\n      to keep the built-in permissions too: {line(rule for part in inherited for rule in built_in[part])}"
    )
    yield Problem(("permissions",), default.permissions, reason)


def user_warnings(users: Sequence[UserSpec]) -> Iterator[str]:
    """Yield a warning for each enabled user that may run `CONFIG GET`, which ACL rules cannot limit to a setting."""
    for user in users:
        if user.enabled and any(selector.allows(CONFIG_GET) for selector in parse_selectors(user.rules)):
            yield (
                f"user {user.name} may run CONFIG GET, which returns the replication password and so gives access to "
                "all data. Deny config|get. For Spring Session, see docs/how-to/connect.md#use-spring-session"
            )


def hello_channel_problems(users: Sequence[User], config: Mapping[str, object]) -> Iterator[Problem]:
    """Yield a problem for each enabled user that could forge the Sentinels' messages, given the `config` (ADR 16)."""
    all_channels = "allchannels" in str(config.get("acl-pubsub-default")).lower()
    for index, user in enumerate(users):
        if user.enabled and (problem := hello_problem(_guarded_rules(user), all_channels_by_default=all_channels)):
            yield Problem(("users", index), user.name, f"user {user.name} {problem}")


def user_specs(instance: str, users: Sequence[User]) -> tuple[UserSpec, ...]:
    """Return the records of all users except the system users, sorted by name. They always include `default`."""
    by_name = {DEFAULT: User(name=DEFAULT)} | {user.name: user for user in users}
    return tuple(_user_spec(instance, user) for _, user in sorted(by_name.items()))


def connection_secret_specs(
    instance: str, users: Sequence[User], default: ConnectionSecret, password: SecretKey, *, certificates: bool = False
) -> tuple[ConnectionSecretSpec, ...]:
    """Return the records of the connection Secrets, starting with that of `default`, which has `password`.

    `certificates` is whether each has a generated client certificate.
    """
    settings = {DEFAULT: default} | {user.name: user.connection_secret for user in users if user.connection_secret}
    specs = {user.name: user for user in user_specs(instance, users)}
    if specs[DEFAULT].enabled and not specs[DEFAULT].nopass:
        specs[DEFAULT] = replace(specs[DEFAULT], secret=password.name, keys=(password.key,))
    return tuple(
        ConnectionSecretSpec(
            name=user_connection_secret_name(instance, user),
            user=user,
            namespaces=tuple(sorted(set(secret.namespaces))),
            password_secret=specs[user].secret,
            password_keys=specs[user].keys,
            certificate=certificates or None,
        )
        for user, secret in settings.items()
    )


def _user_spec(instance: str, user: User) -> UserSpec:
    passwords = user.password_secret or UserPasswords()
    return UserSpec(
        name=user.name,
        enabled=user.enabled,
        nopass=user.nopass,
        secret=(passwords.name or f"{instance}-users") if user.reads_secret else None,
        keys=tuple(passwords.keys or (user.name,)) if user.reads_secret else (),
        rules=_guarded_rules(user),
    )


def _guarded_rules(user: User) -> str:
    """Return all rules of a user. If they allow `PUBLISH` on every channel, that of the Sentinels is excluded."""
    generated = _remaining_default_rules(user) if user.name == DEFAULT else _rules(user)
    rules = " ".join((*generated, *user.permissions.split()))
    root = parse_selectors(rules)[0]
    if root.allows(PUBLISH) and "*" in root.channels:
        # The guard comes last, so that no rule can undo it.
        return " ".join((rules, *SENTINEL_CHANNEL_GUARD))
    return rules


def _rules(user: User) -> list[str]:
    return [
        *_key_rules(user.keys or UserKeys()),
        *_channel_rules(user.channels or UserChannels()),
        *_prefixed("+", user.commands.allow),
        *_prefixed("-", user.commands.deny),
    ]


def _default_rules(user: User) -> dict[Part, list[str]]:
    """Return the rules of `default` for each part: the built-in ones, unless its entry replaces them."""
    keys = _key_rules(user.keys) if user.keys else ["~*"]
    channels = _channel_rules(user.channels) if user.channels else ["&*"]
    allowed = _prefixed("+", user.commands.allow) or DEFAULT_COMMAND_RULES
    denied = _prefixed("-", user.commands.deny)
    return {Part.KEYS: keys, Part.CHANNELS: channels, Part.COMMANDS: [*allowed, *denied]}


def _remaining_default_rules(user: User) -> list[str]:
    """Return the rules of `default` without the parts that its `permissions` reset.

    Those parts have no effect, but a preview that starts with `~* +@all` reads as if the user could do everything.
    """
    root = parse_selectors(user.permissions)[0]
    return [rule for part, rules in _default_rules(user).items() if not root.resets(part) for rule in rules]


def _key_rules(keys: UserKeys) -> list[str]:
    # The server rejects any pattern after `~*`.
    if "*" in keys.read_write:
        return ["~*"]
    return [*_prefixed("~", keys.read_write), *_prefixed("%R~", keys.read_only), *_prefixed("%W~", keys.write_only)]


def _channel_rules(channels: UserChannels) -> list[str]:
    return ["&*"] if "*" in channels.patterns else _prefixed("&", channels.patterns)


def _prefixed(prefix: str, values: Sequence[str]) -> list[str]:
    return [f"{prefix}{value}" for value in values]
