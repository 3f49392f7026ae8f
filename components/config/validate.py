"""Validation and normalization of the `config` key: reserved directives, `maxmemory`, names and values."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from fnmatch import fnmatchcase

from valkeyctl.dataplane.info import BUFFERS

from ..args.validation import Problem, memory_bytes, nearest

# ----------------------------------------------------------------------------------------------------------------------
# Reserved directives: those that the component manages, each with the reason why `config` cannot set it.

_OWNED: tuple[tuple[str, str], ...] = (
    # Networking.
    ("port bind bind-source-addr unixsocket unixsocketgroup unixsocketperm", "clients, peers and probes rely on it"),
    ("protected-mode", "the server is reached from other Pods, and a password protects it"),
    ("cluster-port", "each cluster has its own, so that no node finds another cluster at a former address"),
    (
        "tls-port tls-cluster tls-replication tls-*-file tls-*-file-pass tls-ca-cert-dir tls-auto-reload-interval",
        "write tls beside config",
    ),
    ("rdma-*", "Pods are reached over TCP"),
    # Topology and replication.
    ("cluster-enabled cluster-config-file cluster-config-save-behavior", "it makes the instance a cluster"),
    ("cluster-allow-replica-migration cluster-migration-barrier", "a replica stays with the shard that declares it"),
    ("cluster-replica-no-failover", "the cluster heals itself by failing over"),
    ("cluster-blacklist-ttl", "a node that left is forgotten within the server's own minute"),
    ("replicaof", "shards and replicas are declared, not configured"),
    ("cluster-announce-* replica-announce-ip replica-announce-port", "each Pod announces its own name and address"),
    ("cluster-preferred-endpoint-type", "it follows from how clients reach the Pods"),
    ("availability-zone", "it follows from the node that the Pod runs on"),
    ("replica-read-only", "a write on a replica is lost"),
    (
        "repl-diskless-sync repl-diskless-sync-delay repl-diskless-load",
        "replicas are synchronised at once, without a file",
    ),
    ("replica-ignore-disk-write-errors", "a replica stays a copy when its disk is full, and says so"),
    ("rdb-del-sync-files", "a server that keeps nothing must not start with what it once copied"),
    ("repl-backlog-ttl", "it is by their place in the stream that copies are compared"),
    ("import-mode", "it is for moving data into an instance, not for running one"),
    # Authentication and ACL.
    ("requirepass primaryauth primaryuser", "a password never stands in a stack config; name a Secret under auth"),
    ("aclfile user tls-auth-clients-user", "users aren't available yet"),
    ("rename-command", "probes and `pulumi up` need the commands under their names"),
    ("enable-debug-command enable-module-command enable-protected-configs", "it opens the host to whoever can log in"),
    # Files and the process.
    ("dir dbfilename appendfilename appenddirname", "the files are on the volume mounted at /data"),
    ("logfile syslog-*", "the log goes to standard output, where Kubernetes keeps it"),
    ("include", "the configuration is one file, this one"),
    ("loadmodule", "modules aren't available yet"),
    ("daemonize supervised pidfile", "Kubernetes runs the process"),
    ("oom-score-adj oom-score-adj-values", "Kubernetes sets it from the requests and limits"),
    ("shutdown-on-sigterm shutdown-on-sigint shutdown-timeout", "a stopping primary first hands over to its replica"),
)

#: Valid directives that `CONFIG GET` does not list. They are candidates for spelling suggestions.
DIRECTIVES = ("include", "loadmodule", "rename-command", "user")


#: Directives that are also reserved in a replication group. These entries take precedence, because their reasons are
#: more specific.
_OWNED_BY_DATASETS: tuple[tuple[str, str], ...] = (
    ("cluster-*", "it is a cluster's; only `architecture: cluster` has it"),
    ("min-replicas-to-write", "write minReplicasToWrite beside config"),
    ("min-replicas-max-lag", "write minReplicasMaxLagSeconds beside config"),
    ("replica-priority", "who is promoted is chosen by who has most of the data"),
)


def owned_reason(name: str, *, cluster: bool = True) -> str:
    """Return why `config` cannot set `name`, or "" if it can. `cluster` is whether the servers run in cluster mode."""
    table = _OWNED if cluster else (*_OWNED_BY_DATASETS, *_OWNED)
    return next((reason for patterns, reason in table if any(fnmatchcase(name, p) for p in patterns.split())), "")


def owned_table() -> tuple[tuple[str, str], ...]:
    """Return `(directive or glob pattern, reason)` for each reserved directive, for the generated reference."""
    return _patterns(_OWNED)


def owned_by_datasets() -> tuple[tuple[str, str], ...]:
    """Return the entries that are reserved in a replication group in addition to those of `owned_table`."""
    return _patterns(_OWNED_BY_DATASETS)


def _patterns(table: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    return tuple((pattern, reason) for patterns, reason in table for pattern in patterns.split())


# ----------------------------------------------------------------------------------------------------------------------
# Memory sizing.

#: Default `maxmemory`, as a percentage of the memory limit.
#:
#: The rest is headroom for memory that `maxmemory` does not bound: copy-on-write pages during a fork (up to the whole
#: dataset if every key is rewritten), replica and client buffers, the replication backlog, fragmentation, and the
#: server itself. A persistent instance needs more, because it forks for every AOF rewrite, most often under the
#: heaviest writes. An in-memory instance forks only for a full sync.
SHARE_IN_MEMORY = 75
SHARE_PERSISTENT = 60

#: Minimum memory limit of a server. It covers the backlog and a few clients, without any keys.
LEAST_LIMIT = "32Mi"


def default_maxmemory(limit_bytes: int, *, persistent: bool) -> int:
    """Return the default `maxmemory` in bytes for a container memory limit."""
    return limit_bytes * (SHARE_PERSISTENT if persistent else SHARE_IN_MEMORY) // 100


def replica_buffer(limit_bytes: int, maxmemory: int) -> int:
    """Return the replica output buffer limit in bytes: half of the memory above `maxmemory`, and never 0 (unlimited).

    A primary keeps buffering for an unresponsive replica until it times out after a minute. The other half covers all
    other overhead. Slot migration uses a separate buffer with the same limit.
    """
    return max(1, (limit_bytes - maxmemory) // 2)


#: Minimum memory limit of an agent. A reconcile needs 40 MiB with all modules imported, plus memory for the plan.
LEAST_AGENT_LIMIT = "64Mi"


# ----------------------------------------------------------------------------------------------------------------------
# Validation of the names and values under `config`.

#: A value under `config`. Lists are for settings with several entries, such as `save`.
ConfigValue = str | int | bool | tuple[str | int, ...] | list[str | int]

_CLASSES = ("normal", "replica", "pubsub")
_EVENTS = "Ag$lshzxeKEtmdn"

#: Legacy directive name → current name. Only the current names are accepted.
WIRE_WORDS = {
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


def plain(config: object) -> tuple[dict[str, str], list[Problem]]:
    """Convert the values of `config` to strings. Return them, and a problem for each value that is invalid.

    Booleans become "yes" or "no", and lists are joined with spaces. Control characters are rejected, because a line
    break would inject another directive into `valkey.conf`.
    """
    if not isinstance(config, Mapping):
        return {}, [Problem((), config, "must be a mapping of the server's settings")]
    texts: dict[str, str] = {}
    problems: list[Problem] = []
    for name, value in config.items():
        text = _text(value)
        if text is None:
            reason = "must be text, a whole number, true or false, or a list of texts"
            problems.append(Problem((str(name),), value, reason))
        elif re.search(r"[\x00-\x1f\x7f\u0085\u2028\u2029]", text):
            problems.append(Problem((str(name),), value, "has a line break or another control character"))
        else:
            texts[str(name)] = text
    return texts, problems


def check(
    config: Mapping[str, str], settings: Mapping[str, str], server: str, *, cluster: bool = True
) -> Iterator[Problem]:
    """Yield one problem for each setting that is reserved, unknown, has a legacy name or has an invalid value.

    Args:
        config: The settings to check, as returned by `plain`.
        settings: Map from each directive that the server supports to its kind; see `versions.SETTINGS`.
        server: Name of the server for messages, such as "Valkey 9.1".
        cluster: Whether the server runs in cluster mode.
    """
    for name, value in config.items():
        reason = owned_reason(WIRE_WORDS.get(name, name), cluster=cluster)
        if reason:
            yield Problem((name,), value, f"is set by the component: {reason}")
        elif name not in settings:
            yield Problem((name,), value, _unknown_setting(name, settings, server))
        elif name in WIRE_WORDS:
            yield Problem((name,), value, f"call it {WIRE_WORDS[name]}")
        elif problem := value_problem(name, settings[name], value):
            yield Problem((name,), value, problem)


def value_problem(name: str, kind: str, value: str) -> str:
    """Return why the server would reject `value`, or "" if there is no known reason."""
    word, *rest = kind.split(" ")
    checks: dict[str, Callable[[str, list[str]], str]] = {
        "bool": lambda v, _: "" if v.lower() in ("yes", "no") else "must be true or false",
        "enum": _enum_problem,
        "int": _int_problem,
        "memory": _memory_problem,
        "memory-or-percent": lambda v, _: "" if re.fullmatch(r"\d{1,2}%|100%", v) else _memory_problem(v, []),
        "special": lambda v, _: _GRAMMARS[name](v) if name in _GRAMMARS else "",
    }
    return checks[word](value, rest) if word in checks else ""


def _text(value: object) -> str | None:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, str):
        return value
    if isinstance(value, list | tuple):
        parts = [str(part) for part in value if isinstance(part, str | int) and not isinstance(part, bool)]
        return " ".join(parts) if len(parts) == len(value) else None
    return None


def _unknown_setting(name: str, settings: Mapping[str, str], server: str) -> str:
    # Reserved directives are suggested too, so that a user who misspelled one then learns why it cannot be set.
    candidates = [name for name in (*settings, *DIRECTIVES) if name not in WIRE_WORDS]
    return f"{server} has no such setting{nearest(name, candidates)}"


def _enum_problem(value: str, words: list[str]) -> str:
    if value.lower() in (word.lower() for word in words):
        return ""
    return f"must be one of {', '.join(words)}{nearest(value, words)}"


def _int_problem(value: str, limits: list[str]) -> str:
    if not re.fullmatch(r"-?\d{1,19}", value):
        return "must be a whole number"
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
    return 'must be pairs of seconds and changes, like "900 1 300 10", or "" for no snapshots'


def _buffer_limit_problem(value: str) -> str:
    words = value.split()
    usage = 'must be "<class> <hard limit> <soft limit> <soft seconds>", like "replica 256mb 64mb 60"'
    if not words or len(words) % 4:
        return usage
    for index in range(0, len(words), 4):
        name, hard, soft, seconds = words[index : index + 4]
        if name not in _CLASSES:
            return f"has no client class {name}: {', '.join(_CLASSES)}{nearest(name, _CLASSES)}"
        if _memory_problem(hard, []) or _memory_problem(soft, []) or not re.fullmatch(r"[0-9]{1,9}", seconds):
            return usage
    return ""


def _percentiles_problem(value: str) -> str:
    words = value.split()
    valid = all(re.fullmatch(r"\d{1,3}(\.\d+)?", word) and float(word) <= 100 for word in words)
    return "" if valid else 'must be percentiles from 0 to 100, like "50 99 99.9"'


def _events_problem(value: str) -> str:
    return "" if set(value) <= set(_EVENTS) else f"must be letters out of {_EVENTS}"


_GRAMMARS: dict[str, Callable[[str], str]] = {
    "save": _save_problem,
    "client-output-buffer-limit": _buffer_limit_problem,
    "latency-tracking-info-percentiles": _percentiles_problem,
    "notify-keyspace-events": _events_problem,
}


# ----------------------------------------------------------------------------------------------------------------------
# Normalization of values to the form that `CONFIG GET` returns, so that desired and actual values can be compared.
#
# For example, `100mb` becomes a number of bytes, and `YES` becomes `yes`. `valkeyctl.dataplane.info` handles the
# remaining differences of directives with their own syntax, such as the order of flag letters.


def canonical(name: str, value: str, *, kind: str, defaults: Mapping[str, str]) -> str:
    """Normalize a value that `check` accepts to the form that `CONFIG GET` returns.

    `defaults` are the server's defaults. They supply the client classes that `client-output-buffer-limit` omits.
    """
    word, *words = kind.split(" ")
    if name == BUFFERS:
        return _buffers({**_classes(defaults.get(name, "")), **_classes(value)})
    if word == "enum":
        return next((known for known in words if known.lower() == value.lower()), value)
    return _SPELLINGS[word](value)


def _bytes_or_percent(value: str) -> str:
    return f"{int(value[:-1])}%" if value.endswith("%") else str(memory_bytes(value))


#: Kind of directive → function that normalizes its value.
_SPELLINGS: dict[str, Callable[[str], str]] = {
    "bool": str.lower,
    "int": lambda value: str(int(value)),
    "memory": lambda value: str(memory_bytes(value)),
    "memory-or-percent": _bytes_or_percent,
    "special": lambda value: " ".join(value.split()),
    "text": str,
}


def _classes(value: str) -> dict[str, tuple[str, ...]]:
    """Parse `client-output-buffer-limit` into a map from client class to (hard limit, soft limit, seconds)."""
    words = value.replace("slave", "replica").split()
    return {words[index]: tuple(words[index + 1 : index + 4]) for index in range(0, len(words), 4)}


def _buffers(classes: Mapping[str, tuple[str, ...]]) -> str:
    return " ".join(
        f"{name} {memory_bytes(hard)} {memory_bytes(soft)} {int(seconds)}"
        for name, (hard, soft, seconds) in classes.items()
    )
