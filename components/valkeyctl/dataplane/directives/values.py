"""The aliases of directives, and the validation and normalization of their values."""

import re
from collections.abc import Callable, Mapping

from valkeyctl.dataplane.memory_budget import OUTPUT_BUFFER_LIMIT, buffer_limits
from valkeyctl.dataplane.spelling import did_you_mean

_MEMORY = re.compile(r"(\d+)(b|kb?|mb?|gb?)?", re.IGNORECASE | re.ASCII)
_MEMORY_UNITS = {"b": 1, "k": 10**3, "kb": 2**10, "m": 10**6, "mb": 2**20, "g": 10**9, "gb": 2**30}
#: Minimum size of memory or a volume. A smaller value means that the unit is missing.
MIN_BYTES = 2**20
#: The largest memory value that the server can represent.
MAX_MEMORY = 2**63 - 1
_CLIENT_CLASSES = ("normal", "replica", "pubsub")
#: Directive → the range to which the server silently clamps it. The catalog has the wider range that it accepts.
CLAMPED_RANGES = {"hz": (1, 500), "repl-backlog-size": (16384, 2**63 - 1)}
#: Valkey 8 allocates about 640 bytes for each database, so this many take a third of `MIN_SERVER_MEMORY`. Every version
#: also visits each database in `INFO`, which the agent polls.
MAX_DATABASES = 16384
#: Directive → the range that is accepted, if it is narrower than in the catalog.
NARROWER_RANGES = {**CLAMPED_RANGES, **dict.fromkeys(("databases", "cluster-databases"), (1, MAX_DATABASES))}
#: `p` needs Valkey 9.2. An older server rejects it in the dry run.
_KEYSPACE_EVENT_FLAGS = "Ag$lshzxeKEtmdnp"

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


def memory_bytes(text: str) -> int:
    """Parse a `valkey.conf` memory value, such as "100mb", "1gb" or "1048576", into bytes.

    As in Valkey, k, m and g are powers of 1000, and kb, mb and gb are powers of 1024. Raises ValueError if the value is
    invalid or too large.
    """
    match = _MEMORY.fullmatch(text)
    if not match:
        hint = " (Valkey has no Mi or Gi; mb and gb are powers of 1024)" if text.endswith("i") else ""
        raise ValueError(f"must be a Valkey memory value, such as 100mb, 1gb or 1048576{hint}")
    value = int(match[1]) * _MEMORY_UNITS[(match[2] or "b").lower()]
    if value > MAX_MEMORY:
        raise ValueError("is too large for a Valkey memory value")
    return value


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
