"""An evaluation of a user's ACL rules without a server. Pure.

A user may run a command if any of its selectors allows both the command and its arguments. The rules outside all
parentheses form the root selector. Source: https://valkey.io/topics/acl/. `tests/dataplane/test_declared_users.py`
compares the results with those of real servers.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.dataplane.auth.acl import HELLO_CHANNEL

#: The names by which a rule can refer to each command.
CONFIG_GET = ("config|get", "config", "@admin", "@dangerous", "@slow", "@all")
PUBLISH = ("publish", "@pubsub", "@fast", "@all")
#: A rule can also allow a command for one first argument only.
_PUBLISH_HELLO = (*PUBLISH, f"publish|{HELLO_CHANNEL}")

_ALIASES = {"allcommands": "+@all", "nocommands": "-@all", "allchannels": "&*", "allkeys": "~*"}
_SELECTOR_OR_RULE = re.compile(r"\((?P<selector>.*?)\)(?!\S)|\S+")
#: An item of a character class. Unlike in `fnmatch`, a backslash escapes a character, and a range can end with `]`.
_CLASS_ITEM = r"\\.|[^\]]-.|[^\]]"
_GLOB_TOKEN = re.compile(rf"\[(?P<negated>\^?)(?P<items>(?:{_CLASS_ITEM})*)\]?|\\?.")


class Part(StrEnum):
    """One of the independent kinds of permission in a selector."""

    KEYS = "keys"
    CHANNELS = "channels"
    COMMANDS = "commands"


#: The rules that deny and that allow everything of a part, whatever precedes them.
RESETS = {Part.KEYS: "resetkeys", Part.CHANNELS: "resetchannels", Part.COMMANDS: "-@all"}
_WILDCARDS = {Part.KEYS: "~*", Part.CHANNELS: "&*", Part.COMMANDS: "+@all"}


@dataclass(frozen=True)
class Selector:
    """A sequence of rules, which apply from left to right."""

    rules: tuple[str, ...]

    def allows(self, names: Collection[str]) -> bool:
        """Return whether the last rule that refers to a command by one of its `names` allows it."""
        for rule in reversed(self.rules):
            if rule[0] in "+-" and rule[1:].lower() in names:
                return rule[0] == "+"
        return False

    def replaces(self, part: Part) -> bool:
        """Return whether the rules decide a part of the permissions regardless of any rules before them."""
        return any(rule.lower() in (RESETS[part], _WILDCARDS[part]) for rule in self.rules)

    def resets(self, part: Part) -> bool:
        """Return whether the rules revoke everything that earlier rules grant in a part of the permissions."""
        return any(rule.lower() == RESETS[part] for rule in self.rules)

    @property
    def channels(self) -> list[str]:
        """The glob patterns of the allowed channels."""
        patterns: list[str] = []
        for rule in self.rules:
            if rule.lower() == "resetchannels":
                patterns.clear()
            elif rule.startswith("&"):
                patterns.append(rule[1:])
        return patterns


def parse_selectors(rules: str, *, all_channels_by_default: bool = False) -> list[Selector]:
    """Return the selectors of a user's rules, starting with the root selector.

    `all_channels_by_default` stands for `acl-pubsub-default allchannels`. It does not affect the root selector, whose
    channels `UserSpec.permissions` resets.
    """
    initial = ["&*"] if all_channels_by_default else []
    root: list[str] = []
    others: list[list[str]] = []
    for match in _SELECTOR_OR_RULE.finditer(rules):
        if match["selector"] is not None:
            others.append([*initial, *match["selector"].split()])
        elif match[0].lower() == "clearselectors":
            others.clear()
        else:
            root.append(match[0])
    return [Selector(tuple(_ALIASES.get(rule.lower(), rule) for rule in words)) for words in (root, *others)]


def grants_access(rules: str) -> bool:
    """Return whether any of the rules allows a command, a key or a channel."""
    return any(rule.startswith(("+", "~", "%", "&")) for one in parse_selectors(rules) for rule in one.rules)


def hello_problem(rules: str, *, all_channels_by_default: bool) -> str:
    """Return how the rules could allow `PUBLISH` on the Sentinels' channel and what to write instead, or ""."""
    root, *others = parse_selectors(rules, all_channels_by_default=all_channels_by_default)
    # The server removes quotes inside a selector, and decodes the escapes in them. The details differ by version.
    if any('"' in rule or "'" in rule for selector in others for rule in selector.rules):
        return f"has quotes in a selector, which could hide a permission to publish on {HELLO_CHANNEL}; remove them"
    publishers = (selector for selector in (root, *others) if selector.allows(_PUBLISH_HELLO))
    for pattern in (pattern for selector in publishers for pattern in selector.channels):
        if glob_matches(pattern, HELLO_CHANNEL):
            return (
                f'may publish on {HELLO_CHANNEL} through the channel pattern "{pattern}", and could thus obtain the '
                'password of the Sentinels. Use a pattern that excludes that channel, such as "orders:*" or "[^_]*:*", '
                'or deny publish. For all other channels, use "*" outside a selector'
            )
    return ""


def glob_matches(pattern: str, text: str) -> bool:
    """Return whether a glob pattern of Valkey matches the ASCII `text`.

    A character class with non-ASCII characters counts as a match of the remaining text. The server compares its bytes,
    whose order depends on the CPU architecture.
    """
    remainders = {text}
    for token in _GLOB_TOKEN.finditer(pattern):
        if token[0] == "*":
            remainders = {rest[start:] for rest in remainders for start in range(len(rest) + 1)}
        elif token["items"] and not token["items"].isascii():
            return any(remainders)
        else:
            remainders = {rest[1:] for rest in remainders if rest and _token_matches(token, rest[0])}
    return "" in remainders


def _token_matches(token: re.Match[str], character: str) -> bool:
    if token["items"] is None:
        return token[0] == "?" or token[0][-1] == character
    is_listed = any(_item_matches(item, character) for item in re.findall(_CLASS_ITEM, token["items"]))
    return is_listed != bool(token["negated"])


def _item_matches(item: str, character: str) -> bool:
    if item.startswith("\\"):
        return item[-1] == character
    low, high = sorted((item[0], item[-1]))
    return low <= character <= high
