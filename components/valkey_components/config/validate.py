"""Validation and normalization of the names and values under `config`."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated

from pydantic import AfterValidator, PlainValidator

from valkeyctl.dataplane.memory_budget import OUTPUT_BUFFER_LIMIT, buffer_limits
from valkeyctl.dataplane.settings import OBSOLETE_DIRECTIVES

from ..args.modules import CREDENTIAL, CREDENTIAL_REASON, config_text
from ..args.validation import Problem, did_you_mean, fail, memory_bytes, raise_problems
from .reserved import UNLISTED_DIRECTIVES, fixed_values, reserved_reason
from .versions import RELEASES, SUPPORTED, catalog_of, is_newer_than_catalog, minor_version_of

#: Minimum memory limit of a server. It covers the backlog and a few clients, without any keys.
MIN_SERVER_MEMORY = "32Mi"

#: Minimum memory limit of an agent. Its heap and its bundle need over 40 MiB, and a reconcile more for the plan.
MIN_AGENT_MEMORY = "64Mi"


#: A value under `config`. Lists are for settings with several entries, such as `save`.
ConfigValue = str | int | bool | tuple[str | int, ...] | list[str | int]

_CLIENT_CLASSES = ("normal", "replica", "pubsub")
#: Directive → the range to which the server silently clamps it. The catalog has the wider range that it accepts.
CLAMPED_RANGES = {"hz": (1, 500), "repl-backlog-size": (16384, 2**63 - 1)}
#: Valkey 8 allocates about 640 bytes for each database, so this many take a third of `MIN_SERVER_MEMORY`. Every version
#: also visits each database in `INFO`, which the agent polls.
MAX_DATABASES = 16384
#: Directive → the range that is accepted, if it is narrower than in the catalog.
NARROWER_RANGES = {**CLAMPED_RANGES, **dict.fromkeys(("databases", "cluster-databases"), (1, MAX_DATABASES))}
_KEYSPACE_EVENT_FLAGS = "Ag$lshzxeKEtmdn"
#: The server ignores case and splits a line at spaces, so any other name could stand for a reserved directive.
_DIRECTIVE_NAME = re.compile(r"[a-z][a-z0-9-]*")

#: Directive → why its additional values in a newer version are rejected.
_NEWER_NOTES = {"rdbcompression": ", because the agents cannot rank a compressed file's data in a failover"}

#: Legacy directive name → current name.
LEGACY_NAMES = {
    "aof_rewrite_cpulist": "aof-rewrite-cpulist",
    "bgsave_cpulist": "bgsave-cpulist",
    "bio_cpulist": "bio-cpulist",
    "server_cpulist": "server-cpulist",
    "hash-max-ziplist-entries": "hash-max-listpack-entries",
    "hash-max-ziplist-value": "hash-max-listpack-value",
    "list-max-ziplist-size": "list-max-listpack-size",
    "zset-max-ziplist-entries": "zset-max-listpack-entries",
    "zset-max-ziplist-value": "zset-max-listpack-value",
    "lua-time-limit": "busy-reply-threshold",
    "masterauth": "primaryauth",
    "masteruser": "primaryuser",
    "slaveof": "replicaof",
    "cluster-slave-no-failover": "cluster-replica-no-failover",
    "cluster-slave-validity-factor": "cluster-replica-validity-factor",
    "min-slaves-max-lag": "min-replicas-max-lag",
    "min-slaves-to-write": "min-replicas-to-write",
    "repl-ping-slave-period": "repl-ping-replica-period",
    "slave-announce-ip": "replica-announce-ip",
    "slave-announce-port": "replica-announce-port",
    "slave-ignore-maxmemory": "replica-ignore-maxmemory",
    "slave-lazy-flush": "replica-lazy-flush",
    "slave-priority": "replica-priority",
    "slave-read-only": "replica-read-only",
    "slave-serve-stale-data": "replica-serve-stale-data",
}
#: Alias → the name that reaches the server. With two names for one setting, an agent would reset the one that was
#: removed from `config` and so undo the other. Valkey 8.0 has only the `slowlog` names.
ALIASES = {
    **LEGACY_NAMES,
    "commandlog-execution-slower-than": "slowlog-log-slower-than",
    "commandlog-slow-execution-max-len": "slowlog-max-len",
}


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
                note = _NEWER_NOTES.get(name, "") if newer else ""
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


def value_problem(name: str, kind: str, value: str) -> str:
    """Return why the server would reject `value`, or "" if there is no known reason."""
    word, *rest = kind.split(" ")
    rest = [str(limit) for limit in NARROWER_RANGES.get(name, rest)]
    checks: dict[str, Callable[[str, list[str]], str]] = {
        "bool": lambda v, _: "" if v.lower() in ("yes", "no") else "must be true or false",
        "enum": _enum_problem,
        "int": _int_problem,
        "memory": _memory_problem,
        "memory-or-percent": lambda v, _: "" if re.fullmatch(r"\d{1,2}%|100%", v) else _memory_problem(v, []),
        "special": lambda v, _: _SPECIAL_CHECKS[name](v) if name in _SPECIAL_CHECKS else "",
    }
    return checks[word](value, rest) if word in checks else ""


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


def _enum_problem(value: str, words: list[str]) -> str:
    if value.lower() in (word.lower() for word in words):
        return ""
    return f"must be one of {', '.join(words)}{did_you_mean(value, words)}"


def _int_problem(value: str, limits: list[str]) -> str:
    if not re.fullmatch(r"-?\d{1,19}", value):
        return "must be an integer"
    return _limits_problem(int(value), limits)


def _memory_problem(value: str, limits: list[str]) -> str:
    try:
        return _limits_problem(memory_bytes(value), limits)
    except ValueError as error:
        return str(error)


def _limits_problem(value: int, limits: list[str]) -> str:
    if not limits or int(limits[0]) <= value <= int(limits[1]):
        return ""
    # Omit a maximum that is only the limit of the server's integer type.
    if int(limits[1]) >= 2**31 - 1 and value < int(limits[0]):
        return f"must be at least {limits[0]}"
    return f"must be {limits[0]} to {limits[1]}"


def _save_problem(value: str) -> str:
    words = value.split()
    numbers = all(re.fullmatch(r"[0-9]{1,9}", word) for word in words)
    if len(words) % 2 == 0 and numbers and all(int(seconds) for seconds in words[::2]):
        return ""
    return 'must be pairs of seconds and changes, such as "900 1 300 10", or "" to disable RDB snapshots'


def _buffer_limit_problem(value: str) -> str:
    words = value.split()
    usage = 'must be "<class> <hard limit> <soft limit> <soft seconds>", such as "replica 256mb 64mb 60"'
    if not words or len(words) % 4:
        return usage
    for index in range(0, len(words), 4):
        name, hard, soft, seconds = words[index : index + 4]
        if name not in (*_CLIENT_CLASSES, "slave"):  # The server accepts the legacy name of `replica`.
            return (
                f"unknown client class {name}; must be one of "
                f"{', '.join(_CLIENT_CLASSES)}{did_you_mean(name, _CLIENT_CLASSES)}"
            )
        if _memory_problem(hard, []) or _memory_problem(soft, []) or not re.fullmatch(r"[0-9]{1,9}", seconds):
            return usage
    return ""


def _percentiles_problem(value: str) -> str:
    words = value.split()
    valid = all(re.fullmatch(r"\d{1,3}(\.\d+)?", word) and float(word) <= 100 for word in words)
    return "" if valid else 'must be percentiles from 0 to 100, such as "50 99 99.9"'


def _events_problem(value: str) -> str:
    return (
        "" if set(value) <= set(_KEYSPACE_EVENT_FLAGS) else f"must contain only the characters {_KEYSPACE_EVENT_FLAGS}"
    )


_SPECIAL_CHECKS: dict[str, Callable[[str], str]] = {
    "save": _save_problem,
    "client-output-buffer-limit": _buffer_limit_problem,
    "latency-tracking-info-percentiles": _percentiles_problem,
    "notify-keyspace-events": _events_problem,
}


def canonical(name: str, value: str, *, kind: str, defaults: Mapping[str, str]) -> str:
    """Normalize a value that `check` accepts to the form that `CONFIG GET` returns.

    `defaults` are the server's defaults. They supply the client classes that `client-output-buffer-limit` omits.

    For example, `100mb` becomes a number of bytes, and `YES` becomes `yes`. `valkeyctl.dataplane.info` handles the
    remaining differences of directives with their own syntax, such as the order of flag letters.
    """
    word, *words = kind.split(" ")
    if name == OUTPUT_BUFFER_LIMIT:
        return _format_buffer_limits({**buffer_limits(defaults.get(name, "")), **buffer_limits(value)})
    if word == "enum":
        return next((known for known in words if known.lower() == value.lower()), value.lower())
    return _NORMALIZERS[word](value)


def _bytes_or_percent(value: str) -> str:
    if not value.endswith("%"):
        return str(memory_bytes(value))
    percent = int(value[:-1])
    return f"{percent}%" if percent else "0"


#: Kind of directive → function that normalizes its value.
_NORMALIZERS: dict[str, Callable[[str], str]] = {
    "bool": str.lower,
    "int": lambda value: str(int(value)),
    "memory": lambda value: str(memory_bytes(value)),
    "memory-or-percent": _bytes_or_percent,
    "special": lambda value: " ".join(value.split()),
    "text": str,
}


def _format_buffer_limits(classes: Mapping[str, tuple[str, ...]]) -> str:
    return " ".join(
        f"{name} {memory_bytes(hard)} {memory_bytes(soft)} {int(seconds)}"
        for name, (hard, soft, seconds) in classes.items()
    )
