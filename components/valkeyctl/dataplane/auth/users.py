"""The ACL users of a spec: their record, its validation, and the hashes of their passwords. Pure.

A record refers to passwords by Secret and key, so it may appear in Pulumi's state and in a ConfigMap.
Source of the rule syntax: https://valkey.io/topics/acl/.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane.auth.acl import Rules, User, password_hash

SYSTEM_PREFIX = "_"
MAX_NAME_LENGTH = 128
_TEMPORARY_USER = f"{SYSTEM_PREFIX}dry-run"
#: An ACL file separates users by newlines and rules by spaces, and has no quoting.
_WORD = re.compile(r"[^\s\x00-\x1f\x7f]+")
_AUTHENTICATION_FLAGS = ("on", "off", "nopass", "resetpass", "reset")
_PASSWORD_PREFIXES = (">", "<", "#", "!")
_PRE_HASHED = re.compile(rb"#([0-9a-fA-F]{64})\s*")


def word_problem(word: str) -> str:
    """Return why `word` cannot be part of a line in an ACL file, or ""."""
    return "" if _WORD.fullmatch(word) else "must not be empty, or contain whitespace or control characters"


def name_problem(name: str) -> str:
    """Return why a spec cannot have a user of this name, or ""."""
    if name.startswith(SYSTEM_PREFIX):
        return f"must not start with {SYSTEM_PREFIX}, which is reserved for system users"
    if len(name) > MAX_NAME_LENGTH:
        return f"must have at most {MAX_NAME_LENGTH} characters"
    return word_problem(name)


def rules_problem(words: Sequence[str]) -> str:
    """Return why `words` are not just rules about permissions, or "". The result never quotes a password."""
    in_selector = False
    for word in words:
        if problem := _rule_problem(word):
            return problem
        in_selector = (in_selector or word.startswith("(")) and not word.endswith(")")
    # Valkey 8.1 and 9.1 crash on such a line in an ACL file.
    return "must close the parenthesis of each selector" if in_selector else ""


def _rule_problem(rule: str) -> str:
    if rule.lstrip("(").startswith(_PASSWORD_PREFIXES):
        return "must not contain a password or a hash; use passwordSecret"
    if rule.lower() in _AUTHENTICATION_FLAGS:
        return f"must not contain the rule {rule}; use the keys enabled, nopass and resetpass"
    return word_problem(rule)


@dataclass(frozen=True, kw_only=True)
class UserSpec:
    """A user of the spec. Raises ValueError for a value that could add a line or a password to an ACL file.

    Attributes:
        nopass: Any password authenticates the user.
        secret: The Secret with the user's passwords, or None if the user has none.
        keys: The keys of the passwords in `secret`.
        rules: The ACL rules for commands, keys and channels, separated by spaces.
    """

    name: str
    enabled: bool = True
    nopass: bool = False
    secret: str | None = None
    keys: tuple[str, ...] = ()
    rules: str = ""

    def __post_init__(self) -> None:
        if problem := name_problem(self.name):
            raise ValueError(f"the name {problem}")
        rules = self.rules.split(" ") if self.rules else ()
        if problem := rules_problem(rules):
            raise ValueError(f"the rules of user {self.name} {problem}")

    @property
    def permissions(self) -> Rules:
        """The rules, after one that makes them independent of `acl-pubsub-default`."""
        return ("resetchannels", *self.rules.split())

    def to_user(self, hashes: Sequence[str] = ()) -> User:
        """Return the user's entry in an ACL file, given the `hashes` of its passwords."""
        if self.nopass:
            return User(self.name, (), ("nopass", *self.permissions), self.enabled)
        return User(self.name, tuple(hashes), self.permissions, self.enabled)


def dry_run_commands(user: UserSpec) -> list[tuple[str, ...]]:
    """Return a pipeline that applies the user's rules to a temporary user, describes that one, and deletes it.

    The temporary user is disabled and has no password. The replies are in the order of `ACL SETUSER`, `ACL GETUSER` and
    `ACL DELUSER`.
    """
    return [
        ("ACL", "SETUSER", _TEMPORARY_USER, "reset", *user.permissions),
        ("ACL", "GETUSER", _TEMPORARY_USER),
        ("ACL", "DELUSER", _TEMPORARY_USER),
    ]


def is_hash(value: bytes) -> bool:
    """Return whether a Secret's value is the hash of a password instead of the password."""
    return _PRE_HASHED.fullmatch(value) is not None


def _hash_of(value: bytes) -> str:
    """Return the hex SHA-256 hash of the password in a Secret's value. `#` and 64 hex digits is already a hash."""
    match = _PRE_HASHED.fullmatch(value)
    return match[1].decode().lower() if match else password_hash(value)


def password_hashes(user: UserSpec, values: Mapping[str, bytes]) -> tuple[str, ...]:
    """Return the distinct hashes of the user's passwords among a Secret's `values`. Empty values are skipped."""
    return tuple(dict.fromkeys(_hash_of(values[key]) for key in user.keys if values.get(key)))
