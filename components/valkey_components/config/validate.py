"""Validation of the names and values under `config`."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated

from pydantic import AfterValidator, PlainValidator

from valkeyctl.dataplane.directives.reserved import UNLISTED_DIRECTIVES, fixed_values, reserved_reason
from valkeyctl.dataplane.directives.values import ALIASES, LEGACY_NAMES, value_problem
from valkeyctl.dataplane.settings import OBSOLETE_DIRECTIVES
from valkeyctl.dataplane.spelling import did_you_mean

from ..args.modules import CREDENTIAL, CREDENTIAL_REASON, config_text
from ..args.validation import Problem, fail, raise_problems
from .versions import RELEASES, SUPPORTED, catalog_of, is_at_least, is_newer_than_catalog, minor_version_of

#: Minimum memory limit of a server. It covers the backlog and a few clients, without any keys.
MIN_SERVER_MEMORY = "32Mi"

#: Minimum memory limit of an agent. Its heap and its bundle need over 40 MiB, and a reconcile more for the plan.
MIN_AGENT_MEMORY = "64Mi"


#: A value under `config`. Lists are for settings with several entries, such as `save`.
ConfigValue = str | int | bool | tuple[str | int, ...] | list[str | int]

#: The server ignores case and splits a line at spaces, so any other name could stand for a reserved directive.
_DIRECTIVE_NAME = re.compile(r"[a-z][a-z0-9-]*")

#: Directive → why the additional values of Valkey 9.2 are rejected.
_NOTES = {"rdbcompression": ", because the agents cannot rank a compressed file's data in a failover"}


def _value_text(value: object) -> str:
    """Validate a value of `config`, and return it as a string. The items of a list are joined with spaces."""
    if isinstance(value, str | int):
        return config_text(value)
    if not isinstance(value, list | tuple) or not all(type(part) in (str, int) for part in value):
        fail("must be a string, an integer, a boolean or a list of strings")
    return " ".join(map(config_text, value))


def _without_aliases(config: Mapping[str, str]) -> dict[str, str]:
    twice = (name for name in config if ALIASES.get(name) in config)
    raise_problems(Problem((name,), config[name], f"is another name for {ALIASES[name]}; delete one") for name in twice)
    return {ALIASES.get(name, name): value for name, value in config.items()}


#: The key `config`. After validation, it has only strings, and none of the `ALIASES`.
Config = Annotated[Mapping[str, Annotated[ConfigValue, PlainValidator(_value_text)]], AfterValidator(_without_aliases)]


def check(config: Mapping[str, str], image: str, *, cluster: bool = True, tls: bool = False) -> Iterator[Problem]:
    """Yield a problem for each setting that is unknown or has an invalid value, and one for all that are reserved.

    Args:
        config: The settings to check, as `Config` has validated them.
        image: The server image. If it is newer than the catalog, unknown names and choices are left to the dry run.
        cluster: Whether the server runs in cluster mode.
        tls: Whether the server accepts only TLS.
    """
    fixed = fixed_values(cluster=cluster, tls=tls)
    settings = catalog_of(image).kinds
    newer = is_newer_than_catalog(image)
    reserved: dict[str, str] = {}
    for name, value in config.items():
        if name == "rename-command" and (commands := _disabled_commands(value)):
            entry = f"users: [{{name: default, commands: {{deny: [{', '.join(commands)}]}}}}]"
            yield Problem((name,), value, f"is reserved; for the same effect, replace it with `{entry}`")
        elif reason := reserved_reason(name, cluster=cluster):
            if value.lower() != fixed.get(name):
                reserved[name] = reason
        elif name in settings:
            has_choices = settings[name].startswith("enum ") or name == "notify-keyspace-events"
            if not (newer and has_choices) and (problem := value_problem(name, settings[name], value)):
                note = _NOTES.get(name, "") if is_at_least(image, 9, 2) else ""
                yield Problem((name,), value, problem + note)
        elif name not in OBSOLETE_DIRECTIVES and (problem := _unknown_name_problem(name, image)):
            yield Problem((name,), value, problem)
    if len(reserved) == 1:
        yield from (Problem((name,), config[name], f"is reserved: {reason}") for name, reason in reserved.items())
    elif reserved:
        lines = "".join(f"\n      {_with_alias(name)}: {reason}" for name, reason in reserved.items())
        yield Problem((), list(reserved), f"the component manages these settings; delete them:{lines}")


def _with_alias(name: str) -> str:
    """Return the name together with its alias, because the user may have written either one."""
    return next((f"{name} (or {alias})" for alias, target in ALIASES.items() if target == name), name)


def is_applied(name: str, settings: Mapping[str, str], *, cluster: bool) -> bool:
    """Return whether a setting that `check` accepts reaches the server. Reserved and obsolete ones do not."""
    return (name in settings or name not in OBSOLETE_DIRECTIVES) and not reserved_reason(name, cluster=cluster)


def _disabled_commands(value: str) -> list[str]:
    """Return the commands in a `rename-command` value such as `FLUSHALL ""`, or [] unless it only disables them."""
    words = value.lower().split()
    disables = len(words) % 2 == 0 and all(word in ('""', "''") for word in words[1::2])
    return words[::2] if disables else []


def _unknown_name_problem(name: str, image: str) -> str:
    if is_newer_than_catalog(image):
        if not _DIRECTIVE_NAME.fullmatch(name):
            return "must be a name of lowercase letters, digits and hyphens"
        return CREDENTIAL_REASON if CREDENTIAL.search(name) else ""
    minor = minor_version_of(image)
    server = f"Valkey {minor} has" if minor in RELEASES else f"{SUPPORTED} have"
    # Reserved directives are suggested too, so that a user who misspelled one then learns why it cannot be set.
    candidates = [name for name in (*catalog_of(image).kinds, *UNLISTED_DIRECTIVES) if name not in LEGACY_NAMES]
    return f"{server} no such setting{did_you_mean(name, candidates)}"
